"""Child processes: start, wait until they serve, measure CPU and memory, stop.

Only processes that were started here are ended. Every wait has a time limit.
"""

import contextlib
import json
import os
import selectors
import subprocess
import sys
import time
from collections.abc import Callable, Container
from pathlib import Path
from typing import Any, Final, Self

from .waits import poll

START_S: Final = 60
STOP_S: Final = 20


class NoFigureError(Exception):
    """A measurement failed, so there is no result."""


class StartError(NoFigureError):
    """A process did not start. The message contains its last output."""


class Process:
    """A child process with a log file; it is stopped at the end of the `with` block."""

    def __init__(
        self,
        command: list[str],
        log: Path,
        *,
        speaks: bool = False,
        listens: bool = False,
    ) -> None:
        """Start the process. Its output goes to `log`, except stdout if it `speaks` on a pipe.

        A `Server` passes no command, because it starts later.
        """
        self.log = log
        self._popen: subprocess.Popen[bytes] | None = None
        if command:
            self._spawn(command, speaks=speaks, listens=listens)

    def _spawn(self, command: list[str], *, speaks: bool = False, listens: bool = False) -> None:
        self.command = command
        self.started_at = time.monotonic()
        with self.log.open("ab") as output:
            self._popen = subprocess.Popen(
                command,
                stdin=subprocess.PIPE if listens else subprocess.DEVNULL,
                stdout=subprocess.PIPE if speaks else output,
                stderr=output,
            )

    @property
    def popen(self) -> subprocess.Popen[bytes]:
        assert self._popen is not None, f"the process of {self.log} was never started"
        return self._popen

    @property
    def is_running(self) -> bool:
        """Whether the process exists; it may be suspended."""
        return self._popen is not None and self._popen.poll() is None

    @property
    def pid(self) -> int:
        """Process id."""
        return self.popen.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()

    def terminate(self, timeout_s: float) -> None:
        """Send SIGTERM, and wait for the exit. Raises TimeoutExpired."""
        self.popen.terminate()
        self.popen.wait(timeout_s)

    def stop(self) -> None:
        """Send SIGTERM, and kill the process after `STOP_S`."""
        if self._popen is None:
            return
        try:
            self.terminate(STOP_S)
        except subprocess.TimeoutExpired:
            self.kill()
        for pipe in (self.popen.stdin, self.popen.stdout):
            if pipe is not None:
                pipe.close()

    def kill(self) -> None:
        """Kill the process (SIGKILL)."""
        if self._popen is not None:
            self._popen.kill()
            self._popen.wait()

    def first_line(self, timeout_s: float = START_S) -> str:
        """Return the first line on stdout. Raises StartError."""
        assert self.popen.stdout is not None
        line = bytearray()
        deadline = time.monotonic() + timeout_s
        with selectors.DefaultSelector() as selector:
            selector.register(self.popen.stdout, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(max(0.0, deadline - time.monotonic())):
                    raise self.problem(f"printed nothing for {timeout_s} s")
                byte = os.read(self.popen.stdout.fileno(), 1)
                if not byte:
                    raise self.problem("ended before it printed its address")
                line += byte
        return line.decode()

    def ask(self, line: str) -> str:
        """Send a line to a process that `listens`, and return its next line. Raises StartError."""
        assert self.popen.stdin is not None
        os.write(self.popen.stdin.fileno(), f"{line}\n".encode())
        return self.first_line()

    def wait_for(self, serves: Callable[[], bool], timeout_s: float = START_S) -> None:
        """Wait until `serves()` is true. Otherwise stop the process and raise StartError."""

        def is_ready() -> bool:
            if serves():
                return True
            if not self.is_running:
                raise self.problem(f"ended with status {self.popen.returncode}")
            return False

        try:
            poll(is_ready, timeout_s, lambda: self.problem(f"did not serve within {timeout_s} s"))
        except StartError:
            self.stop()
            raise

    def pin(self, cores: set[int]) -> None:
        """Restrict all threads of the process, and those it starts later, to `cores`."""
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):  # a thread may end at any time
                os.sched_setaffinity(int(thread.name), cores)

    def problem(self, what: str) -> StartError:
        """Return an error that contains the end of the process's log."""
        tail = self.log.read_text(errors="replace")[-2000:]
        return StartError(f"{' '.join(self.command[:6])} {what}\n{tail}")

    def cpu_s(self) -> float:
        """Return the CPU time used so far, user and system, in seconds."""
        return time.clock_gettime(~self.pid << 3 | 2)  # as clock_getcpuclockid(3) on Linux

    def rss_mb(self, field: str = "VmRSS") -> float:
        """Return the resident memory in MB (10^6 bytes); with "VmHWM", its peak."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024 / 1e6
        raise StartError(f"process {self.pid} has ended")


def command_of(module: str, data: Path, port: int, python: str = sys.executable) -> list[str]:
    """Return the command that starts zkserver or kbroker. `python` selects the release."""
    return [python, "-P", "-m", module, "--port", str(port), "--data", str(data)]


class Daemon(Process):
    """A daemon of duolog, which prints its address in its first line."""

    def __init__(self, module: str, data: Path, *more: str, python: str = sys.executable) -> None:
        command = [*command_of(module, data, 0, python), *more]
        super().__init__(command, data.with_suffix(".log"), speaks=True)
        try:
            line = self.first_line()
            self.address: dict[str, Any] = json.loads(line)
            self.port = int(self.address["port"])
        except (StartError, ValueError, KeyError, TypeError) as error:
            self.stop()
            if isinstance(error, StartError):
                raise
            raise self.problem(f"printed {line!r} instead of JSON with a port") from error


def zkserver(data: Path, *more: str) -> Daemon:
    """Start a zkserver on any free port."""
    return Daemon("zkserver", data, *more)


def kbroker(data: Path, zookeeper_port: int, *more: str) -> Daemon:
    """Start a kbroker on any free port."""
    return Daemon("kbroker", data, "--zookeeper", f"127.0.0.1:{zookeeper_port}", *more)


def lines_of(
    command: list[str], *, timeout_s: float, what: str, statuses: Container[int] = (0,)
) -> str:
    """Run a command and return its output on both streams.

    Raises StartError if it takes too long, or if its exit status is not one of `statuses`.
    """
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise StartError(f"{what} took more than {timeout_s} s") from error
    if done.returncode not in statuses:
        raise StartError(f"{what} ended with status {done.returncode}:\n{done.stdout[-2000:]}")
    return done.stdout
