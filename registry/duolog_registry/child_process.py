"""A child process that answers requests in msgpack, and limits its own CPU time and memory.

Even a small schema, record or filter from a user can take exponential time to process. A thread
could not be stopped in that case, but a process can.
"""

import asyncio
import contextlib
import os
import signal
from typing import Any, Final

import msgpack

from duolog_protocol.errors import Error
from duolog_runtime.supervision import spawn
from duolog_runtime.system.processes import PipedProcess, start_piped
from duolog_runtime.system.python_child import ended_at_start, not_executed, python_command
from duolog_runtime.system.signals import KILL

from .child_requests import OWN_FAILURE_STATUS, READY

_KEPT_BYTES: Final = 4096
_EXIT_SECONDS: Final = 1.0
"""Maximum wait for the exit status of a child that has closed its pipes."""
_SIGNALS_OF_OTHERS: Final = (KILL, signal.SIGTERM, signal.SIGINT)
"""The child's own limits end it with other signals."""


class ChildFailedError(Error):
    """A child process could not answer, through no fault of the request."""


class ChildProcess:
    """The process. It starts with the first request, and again after it has ended."""

    def __init__(self, module: str, *arguments: str) -> None:
        self._module = module
        self._arguments = arguments
        self._stderr: asyncio.Task[bytes] | None = None
        self._process: PipedProcess | None = None
        self._lock = asyncio.Lock()

    async def ask(self, message: Any, cpu_seconds: float) -> tuple[Any, str | None]:
        """Return the result, and the problem if there is one. The latter may name the limit.

        Raises ChildStartError, ChildFailedError.
        """
        request = msgpack.packb(message, unicode_errors="backslashreplace")
        async with self._lock:
            try:
                result, problem = await self._exchange(request)
            except EOFError, ConnectionError:
                await self._check_exit()
                return None, f"it needs more than {cpu_seconds:g} s or too much memory"
            except asyncio.CancelledError:
                await self.aclose()  # the next request would receive this one's answer
                raise
        return result, problem

    async def _check_exit(self) -> None:
        """Close a child that has ended. Raises ChildFailedError unless a limit was the cause."""
        assert self._process is not None and self._stderr is not None
        status = 0
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_EXIT_SECONDS):
                    status = await self._process.wait()
        finally:
            await self.aclose()

        if status == OWN_FAILURE_STATUS:
            stderr = (await self._stderr).decode(errors="replace")
            reason = stderr.strip().rpartition("\n")[2]
            raise ChildFailedError(f"the process {self._module} has failed: {reason}")
        if -status in _SIGNALS_OF_OTHERS:
            raise ChildFailedError(
                f"the process {self._module} was killed by {signal.Signals(-status).name}: try "
                "again, and check that the machine has enough memory"
            )

    async def _exchange(self, request: bytes) -> Any:
        if self._process is None or self._process.returncode is not None:
            self._process = await self._start()
        writer, reader = self._process.stdin, self._process.stdout
        assert writer is not None and reader is not None
        writer.write(len(request).to_bytes(4) + request)
        size = int.from_bytes(await reader.readexactly(4))
        return msgpack.unpackb(await reader.readexactly(size))

    async def _start(self) -> PipedProcess:
        """Return a process that has loaded its modules."""
        await self.aclose()
        command = python_command(self._module, *self._arguments)
        try:
            process = self._process = await start_piped(command.words, env=command.env)
        except OSError as error:
            raise not_executed(self._module, error) from error
        assert process.stdout is not None and process.stderr is not None
        stderr = self._stderr = spawn(_pass_on(process.stderr), name="copy stderr")
        try:
            await process.stdout.readuntil(READY)
        except EOFError:
            status = await process.wait()
            await self.aclose()
            raise ended_at_start(self._module, status, await stderr) from None
        return process

    async def aclose(self) -> None:
        """End the process. Idempotent."""
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            assert self._stderr is not None
            await asyncio.wait([self._stderr])  # a stream allows only one reader
            await process.communicate()


async def _pass_on(stderr: asyncio.StreamReader) -> bytes:
    """Copy a child's stderr to that of this process, and return its end."""
    kept = b""
    while data := await stderr.read(_KEPT_BYTES):
        kept = (kept + data)[-_KEPT_BYTES:]
        with contextlib.suppress(OSError):
            os.write(2, data)
    return kept
