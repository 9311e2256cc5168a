"""A child process with pipes, for any event loop. On Windows, only the proactor can start one."""

import asyncio
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import IO, Final

assert sys.platform == "win32"

_CHUNK_BYTES: Final = 64 * 1024


class _PipeWriter:
    """Writes on a thread, in order. Data for a process that has ended is dropped."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe
        self._thread = ThreadPoolExecutor(1)
        self._is_closed = False

    def write(self, data: bytes) -> None:
        if not self._is_closed:
            self._thread.submit(self._write, data)

    def _write(self, data: bytes) -> None:
        self._pipe.write(data)
        self._pipe.flush()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._thread.submit(self._pipe.close)
            self._thread.shutdown(wait=False)


class PipedProcess:
    """Offers the part of `asyncio.subprocess.Process` that duolog uses. Threads read its pipes."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str]) -> None:
        self._loop = asyncio.get_running_loop()
        self._process = subprocess.Popen(
            command,
            env=env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,  # such a process ignores Ctrl-C
        )
        assert self._process.stdin is not None
        self.pid = self._process.pid
        self.returncode: int | None = None
        self.stdin = _PipeWriter(self._process.stdin)
        self.stdout = asyncio.StreamReader()
        self.stderr = asyncio.StreamReader()
        self._ended = asyncio.Event()
        threading.Thread(target=self._read_until_end, daemon=True).start()
        arguments = (self._process.stderr, self.stderr)
        threading.Thread(target=self._read, args=arguments, daemon=True).start()

    def kill(self) -> None:
        self._process.kill()

    async def wait(self) -> int:
        await self._ended.wait()
        assert self.returncode is not None
        return self.returncode

    async def communicate(self) -> None:
        self.stdin.close()
        await self.wait()

    def _read(self, pipe: IO[bytes], reader: asyncio.StreamReader) -> None:
        with pipe:
            while data := pipe.read1(_CHUNK_BYTES):  # type: ignore[attr-defined]
                self._call_on_loop(reader.feed_data, data)
        self._call_on_loop(reader.feed_eof)

    def _read_until_end(self) -> None:
        assert self._process.stdout is not None
        self._read(self._process.stdout, self.stdout)
        self._call_on_loop(self._on_end, self._process.wait())

    def _on_end(self, status: int) -> None:
        self.returncode = status
        self.stdin.close()
        self._ended.set()

    def _call_on_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback, *arguments)
