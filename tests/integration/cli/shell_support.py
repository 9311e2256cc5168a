"""The `duolog` command, run in the process of the test."""

import asyncio
import io
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from duolog_cluster.__main__ import main
from duolog_cluster.testing.cluster import Cluster


class Done(NamedTuple):
    """The result of a command."""

    code: int
    out: str
    errors: str


def without_notices(errors: str) -> str:
    """Return stderr without the notices of a command that had to wait on a busy machine."""
    lines = errors.splitlines(keepends=True)
    return "".join([each for each in lines if not each.startswith("duolog: waiting for ")])


class Shell:
    """Runs commands against one cluster."""

    def __init__(
        self,
        cluster: Cluster,
        capsys: pytest.CaptureFixture[str],
        monkeypatch: pytest.MonkeyPatch,
        scratch: Path,
    ) -> None:
        self.cluster = cluster
        self.scratch = scratch
        self._capsys = capsys
        self._monkeypatch = monkeypatch

    async def try_(self, *words: str, given: bytes = b"") -> Done:
        source = self.scratch / "stdin"
        source.write_bytes(given)
        with source.open("rb") as stream:
            self._monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(stream))
            self._capsys.readouterr()
            code = await asyncio.to_thread(main, words)
        out, errors = self._capsys.readouterr()
        return Done(code, out, without_notices(errors))

    async def __call__(self, *words: str, given: bytes = b"") -> str:
        done = await self.try_(*words, given=given)
        assert done.code == 0, (words, done)
        return done.out

    async def fails(self, *words: str, given: bytes = b"") -> str:
        done = await self.try_(*words, given=given)
        assert done.code == 1, (words, done)
        assert done.errors.startswith("duolog: ") and done.errors.count("\n") == 1, done
        return done.errors
