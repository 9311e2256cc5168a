"""Runs the libraries of the formats in a child process with limits on CPU time and memory.

A small schema or record can cost a library exponential time, and a thread cannot be stopped.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from typing import Any, Final

import msgpack

from .errors import Code, RegistryError
from .schemas import Schema

CPU_SECONDS: Final = 5.0


class Worker:
    """The child process. It starts with the first call, and again after it has ended."""

    def __init__(self, cpu_seconds: float = CPU_SECONDS) -> None:
        self._cpu_seconds = cpu_seconds
        self._process: asyncio.subprocess.Process | None = None
        self._lock = asyncio.Lock()

    async def call(self, name: str, schema: Schema, *arguments: Any) -> Any:
        """Run a call of `formats.__main__`. Raises RegistryError."""
        request = msgpack.packb((name, schema, *arguments), unicode_errors="backslashreplace")
        async with self._lock:
            try:
                result, problem = await self._exchange(request)
            except (EOFError, ConnectionError):
                await self.aclose()
                problem = f"it needs more than {self._cpu_seconds:g} s or too much memory"
            except asyncio.CancelledError:
                await self.aclose()  # the next call would receive this call's answer
                raise
        if problem is not None:
            raise RegistryError(Code.INVALID_SCHEMA, f"Invalid {_subject(name, schema)}: {problem}")
        return result

    async def _exchange(self, request: bytes) -> Any:
        if self._process is None or self._process.returncode is not None:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                "duolog_registry.formats",
                str(self._cpu_seconds),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                start_new_session=True,
            )
        writer, reader = self._process.stdin, self._process.stdout
        assert writer is not None and reader is not None
        writer.write(len(request).to_bytes(4) + request)
        size = int.from_bytes(await reader.readexactly(4))
        return msgpack.unpackb(await reader.readexactly(size))

    async def aclose(self) -> None:
        """End the process. Idempotent."""
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()


def _subject(call: str, schema: Schema) -> str:
    return f"{schema.type} {'record' if call in ('encode', 'decode') else 'schema'}"
