"""Starts and ends child processes, so that none outlives its owner, even a killed one.

There are three kinds. A `ProcessTree` is any command with all that it starts: a process group on
POSIX, and a job object on Windows. `start_daemon` starts a server. `start_piped` starts a helper
that reads requests from stdin, and ends by itself when that closes.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import IO, Any, Final, Self

from duolog_protocol.errors import Error

from . import full_path, guard
from .owner import ORPHAN_SECONDS
from .python_child import interpreter
from .signals import KILL

if sys.platform == "win32":
    import shutil

    from .owner import STDIN_VARIABLE
    from .windows.piped_process import PipedProcess
    from .windows.processes import CREATE_SUSPENDED, Job
else:
    from asyncio.subprocess import Process as PipedProcess

__all__ = [
    "Guard",
    "PipedProcess",
    "ProcessTree",
    "share_lock_with_guards",
    "signal_piped",
    "start_daemon",
    "start_piped",
]

_REPORT_AND_RUN: Final = 'echo $$ >&0; exec "$@" </dev/null'
"""Shell script that writes its process group to the guard, whose pipe it has in place of stdin."""

_shared_locks: list[int] = []


def share_lock_with_guards(descriptor: int) -> None:
    """Let later guards inherit a locked file, which then stays locked until they have ended."""
    _shared_locks.append(descriptor)


class Guard:
    """A process that cleans up at `close`, or when this process ends in any way."""

    def __init__(self, *, grace_s: float = 0.0, directory: str = "") -> None:
        """The guard ends the trees that were started with it, and then deletes `directory`.

        `grace_s` is the time from SIGTERM to SIGKILL.
        """
        command = [interpreter(), "-I", "-S", guard.__file__, str(grace_s)]
        if directory:
            command.append(full_path(directory))
        options: dict[str, Any] = {"start_new_session": True, "pass_fds": _shared_locks}
        if sys.platform == "win32":
            options = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
        if not directory:  # otherwise the end of the owner's output shows that the data is gone
            options["stdout"] = subprocess.DEVNULL
        self._process = subprocess.Popen(
            command, bufsize=0, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, **options
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Clean up, and wait for that. Idempotent."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait()

    def dismiss(self) -> None:
        """End the guard at once, because nothing is left to clean up."""
        self._process.kill()
        self.close()

    def _add_group(self, group: int) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(b"%d\n" % group)

    def _report_own_group(self) -> None:
        """Runs in a new child before its command, because the parent can be killed at any time."""
        self._add_group(os.getpid())


class ProcessTree:
    """A command with the processes that it starts.

    On POSIX, the terminal sends no signals to the tree. On Windows, it shares the console, and so
    gets Ctrl-C directly.
    """

    def __init__(
        self,
        command: str | Sequence[str],
        *,
        env: Mapping[str, str],
        cwd: str | None = None,
        guarded_by: Guard | None = None,
        in_background: bool = False,
        output: IO[bytes] | None = None,
    ) -> None:
        """Start a command; a text is one for the shell. Raises OSError.

        A command `in_background` needs a guard, and has no input. On POSIX a shell starts it, so a
        missing program ends with status 127, and no hook of `os.register_at_fork` runs.
        `output` is a file for both stdout and stderr.
        """
        options: dict[str, Any] = {"env": env, "cwd": cwd, "stdout": output, "stderr": output}
        options["shell"] = isinstance(command, str)
        self.process: subprocess.Popen[bytes]
        if sys.platform == "win32":
            if in_background:
                options["stdin"] = subprocess.DEVNULL
            if not isinstance(command, str):
                # Windows itself finds no script such as `npm.cmd`.
                program = shutil.which(command[0], path=env.get("PATH"))
                command = [program or command[0], *command[1:]]
            # The process must be in the job before it can start another one.
            self.process = subprocess.Popen(command, creationflags=CREATE_SUSPENDED, **options)
            try:
                self._job = Job(ends_with_owner=guarded_by is not None)
                self._job.add(self.process.pid)
            except OSError:
                self.process.kill()
                raise
        else:
            if in_background:
                assert guarded_by is not None
                words = ["/bin/sh", "-c", command] if isinstance(command, str) else command
                command = ["/bin/sh", "-c", _REPORT_AND_RUN, "sh", *words]
                options |= {"shell": False, "stdin": guarded_by._process.stdin}
            elif guarded_by is not None:
                options["preexec_fn"] = guarded_by._report_own_group
            self.process = subprocess.Popen(command, start_new_session=True, **options)

    def send_signal(self, number: int) -> None:
        """Signal all processes. On Windows, each signal except SIGINT kills them."""
        if sys.platform != "win32":
            guard.signal_group(self.process.pid, number)
        elif number != signal.SIGINT:
            self._job.kill(128 + number)

    def has_processes(self) -> bool:
        """Return whether the command, or on POSIX one of its descendants, still runs."""
        return self.process.poll() is None or guard.signal_group(self.process.pid, 0)

    def close(self) -> None:
        """Release the tree. On Windows, this kills what is left of a guarded one. Idempotent."""
        if sys.platform == "win32":
            self._job.close()


async def start_daemon(
    command: Sequence[str], *, env: Mapping[str, str]
) -> tuple[PipedProcess, Callable[[], None]]:
    """Start a server with pipes for stdout and stderr, which Ctrl-C does not reach.

    Returns the process, and a function to call after its end. On POSIX, a guard ends it with this
    process. On Windows, it must notice that its stdin closes (see the module `owner`).
    """
    if sys.platform == "win32":
        process = PipedProcess(command, {**env, STDIN_VARIABLE: "1"})
        return process, process.stdin.close
    own_guard = Guard(grace_s=ORPHAN_SECONDS)
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
    except BaseException:
        own_guard.dismiss()
        raise
    own_guard._add_group(process.pid)
    return process, own_guard.dismiss


async def start_piped(command: Sequence[str], *, env: Mapping[str, str]) -> PipedProcess:
    """Start a process with pipes for stdin, stdout and stderr, which Ctrl-C does not reach."""
    if sys.platform == "win32":
        return PipedProcess(command, env)
    pipe = subprocess.PIPE
    return await asyncio.create_subprocess_exec(
        *command, env=env, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
    )


def signal_piped(process: PipedProcess, number: int) -> None:
    """Send a signal to a running daemon. Raises Error if Windows has no substitute for it."""
    if sys.platform != "win32":
        os.kill(process.pid, number)
    elif number == KILL:
        process.kill()
    elif number in (signal.SIGINT, signal.SIGTERM):
        process.stdin.write(b"stop\n")
    else:
        raise Error(f"Windows cannot send signal {number}: a process can only be stopped or killed")
