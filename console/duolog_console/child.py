"""Runs the jobs of `jobs.py` in a child process with limits on CPU time and memory.

A short filter can cost exponential time, and a thread cannot be stopped.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from typing import Any

import msgpack
from aiohttp import web


class Child:
    """The process. It starts with the first job, and again after it has ended."""

    def __init__(self) -> None:
        self._process: asyncio.subprocess.Process | None = None
        self._lock = asyncio.Lock()

    async def run(self, job: str, *arguments: Any, what: str, cpu_seconds: float = 5) -> Any:
        """Return the result of a job. Raises an HTTP error, in which `what` names the job."""
        request = msgpack.packb((job, cpu_seconds, arguments), unicode_errors="backslashreplace")
        async with self._lock:
            try:
                result, problem = await self._exchange(request)
            except (EOFError, ConnectionError):
                await self.aclose()
                problem = f"it needs more than {cpu_seconds:g} s or too much memory"
            except asyncio.CancelledError:
                await self.aclose()  # the next job would receive this job's answer
                raise
        if problem is not None:
            raise web.HTTPBadRequest(text=f"{what} has failed: {problem}")
        return result

    async def _exchange(self, request: bytes) -> Any:
        if self._process is None or self._process.returncode is not None:
            command = [sys.executable, "-P", "-m", "duolog_console.jobs"]
            pipe = asyncio.subprocess.PIPE
            self._process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, start_new_session=True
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
