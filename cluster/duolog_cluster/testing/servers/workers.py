"""Starts and stops *workers*: processes of the tested program that chaos mode may kill."""

import asyncio
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.system.processes import Guard, ProcessTree
from duolog_runtime.system.signals import KILL

from ..member import POLL_SECONDS
from ..variables import environment_with

_STOP_SECONDS: Final = 5.0


class _Worker:
    def __init__(self, command: str | list[str], env: Mapping[str, str], cwd: str | None) -> None:
        self._command, self._env, self._cwd = command, env, cwd
        self.name = command if isinstance(command, str) else command[-1]
        self._start()

    def _start(self) -> None:
        self._guard = Guard()
        try:
            self._tree = ProcessTree(
                self._command,
                env=self._env,
                cwd=self._cwd,
                guarded_by=self._guard,
                in_background=True,
            )
        except OSError:
            self._guard.dismiss()
            raise
        self.process = self._tree.process
        self.is_killed = False

    def signal(self, number: int) -> None:
        self._tree.send_signal(number)

    def release(self) -> None:
        self.signal(KILL)
        self._guard.dismiss()
        self.process.wait()
        self._tree.close()

    def start_again(self) -> None:
        self.release()
        self._start()


class Workers:
    """The workers of one cluster. `kill` is for any thread, the rest for the cluster's loop."""

    def __init__(self, addresses: Callable[[], Mapping[str, str]]) -> None:
        """`addresses` returns the environment variables of the cluster."""
        self._addresses = addresses
        self._workers: list[_Worker] = []
        self.were_used = False

    async def start_worker(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
    ) -> None:
        """Start a process that chaos may kill and start again. It ends with the cluster.

        A text is a command of the shell. The process gets the addresses of the cluster and `env` in
        its environment. Raises ConfigError.
        """
        if not command:
            raise ConfigError("worker", command, "must be a command")
        words = command if isinstance(command, str) else [*map(str, command)]
        variables = {**environment_with(self._addresses()), **(env or {})}
        try:
            self._workers.append(_Worker(words, variables, None if cwd is None else str(cwd)))
        except OSError as error:
            raise ConfigError("worker", command, f"cannot start: {error}") from error
        self.were_used = True

    async def stop_workers(self) -> None:
        """End the workers with SIGTERM, or after 5 s with SIGKILL. Idempotent."""
        workers, self._workers = self._workers, []
        for each in workers:
            each.signal(signal.SIGTERM)
        with suppress(TimeoutError):
            async with asyncio.timeout(_STOP_SECONDS):
                await _until_ended(workers)
        for each in workers:
            each.release()

    @property
    def is_running(self) -> bool:
        """Whether a worker runs."""
        return any(not x.is_killed and x.process.poll() is None for x in self._workers)

    def worker_failures(self) -> list[str]:
        """Return a line for each worker that has failed by itself."""
        return [
            f"the worker {each.name!r} has ended with status {each.process.returncode}"
            for each in self._workers
            if each.process.poll() and not each.is_killed
        ]

    def kill(self) -> bool:
        """Send SIGKILL to the running workers. Returns whether there was one."""
        running = [x for x in self._workers if not x.is_killed and x.process.poll() is None]
        for each in running:
            each.is_killed = True
            each.signal(KILL)
        return bool(running)

    async def until_ended(self) -> None:
        """Wait for the end of the killed workers."""
        await _until_ended([each for each in self._workers if each.is_killed])

    def start_again(self) -> None:
        """Start the killed workers again."""
        for each in self._workers:
            if each.is_killed:
                each.start_again()


async def _until_ended(workers: Sequence[_Worker]) -> None:
    while any(each.process.poll() is None for each in workers):  # noqa: ASYNC110 - no child watcher
        await asyncio.sleep(POLL_SECONDS)
