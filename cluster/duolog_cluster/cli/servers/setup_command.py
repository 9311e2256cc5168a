"""Runs a command of `--setup`, which seeds a cluster with records or schemas."""

import asyncio
import os
import tempfile
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from duolog_protocol.errors import Error
from duolog_runtime.system.processes import Guard, ProcessTree

_SHOWN_BYTES: Final = 16 * 1024


async def run_setup(command: str, env: Mapping[str, str]) -> str:
    """Run a shell command, and return the end of its output. Raises Error if it fails.

    The command's processes end with this call, also if it is cancelled.
    """
    with tempfile.TemporaryFile() as file, Guard() as guard:
        tree = ProcessTree(command, env=env, guarded_by=guard, in_background=True, output=file)
        with closing(tree):
            status = await asyncio.to_thread(tree.process.wait)
        file.seek(max(file.seek(0, os.SEEK_END) - _SHOWN_BYTES, 0))
        output = file.read(_SHOWN_BYTES).decode(errors="replace").rstrip()
    if status:
        raise Error(f"--setup {command!r} failed with status {status}:\n{output or '(no output)'}")
    return output
