"""Runs the syncs that the recovery of many logs needs in parallel.

One thread recovers the logs in turn, because they share the checkpoints and the set-aside copies.
On a slow disk, that thread would mostly wait for syncs, which concern only one log each.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from duolog_protocol.errors import LogOfflineError
from duolog_runtime.disk.executor import run_on_disk

from .failures import Failures
from .workers import Workers

Task = Callable[[], None]


class OpeningSyncs:
    """Runs blocking sync tasks: in parallel at the end of `together`, or else immediately."""

    def __init__(self, workers: Workers, failures: Failures) -> None:
        self._workers = workers
        self._failures = failures
        self._is_collecting = False
        self._tasks: list[Task] = []
        self._final_tasks: list[Task] = []
        self._synced_parents: set[str] = set()

    @property
    def synced_parents(self) -> set[str]:
        """The parent directories that are already synced, to pass to `FlushTarget.sync`."""
        return self._synced_parents if self._is_collecting else set()

    def add(self, task: Task) -> None:
        """Run a task that is independent of the others."""
        if self._is_collecting:
            self._tasks.append(task)
        else:
            task()

    def then(self, task: Task) -> None:
        """Run `task` after all sync tasks passed to `add` have succeeded; at once if none waits."""
        if self._tasks:
            self._final_tasks.append(task)
        else:
            task()

    @asynccontextmanager
    async def together(self) -> AsyncIterator[None]:
        """Collect the sync tasks added within the block, and run them in parallel at its end.

        The logs that these tasks sync must not be used until then. Raises StorageError.
        """
        assert not self._is_collecting
        tasks, final_tasks = self._tasks, self._final_tasks
        self._is_collecting = True
        try:
            yield
        finally:
            self._is_collecting = False
            self._tasks, self._final_tasks = [], []
            self._synced_parents = set()

        # Clients of the logs that are open already wait for the other pool.
        await self._workers.write_back.run_at_start([partial(self._run, task) for task in tasks])
        for task in final_tasks:
            await run_on_disk(self._workers.upkeep, partial(self._run, task))

    def _run(self, task: Task) -> None:
        try:
            with self._failures.recording_failed_syncs():
                task()
        except OSError as error:
            raise LogOfflineError(f"{self._failures.directory}: {error}") from error
