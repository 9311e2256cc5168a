"""The threads for blocking file operations on the log directory.

Each kind of work, such as syncs, retention or searches by time, has its own threads, so that no
kind waits for another.

A slow disk only keeps up if it gets many syncs at once, while on a fast disk more threads would
just compete for the CPU. The number of threads that sync files therefore follows the sync time.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.executor import DiskExecutor, run_on_disk

SYNC_THREADS: Final = 4
"""Number of threads for the syncs that clients wait for, on a fast disk."""
MAX_THREADS: Final = 16
"""Maximum number of threads in a `SyncPool`."""
MAX_JOB_FILES: Final = 16
"""Maximum number of logs that one job syncs."""
_MIN_START_TASKS: Final = 6
"""Number of recovered logs per thread that syncs them at startup."""
SAMPLES_COUNT: Final = 32
JOURNAL: Final = "journal"
"""Name of the executor whose jobs are short if the disk is fast."""


class SyncTime:
    """Estimates the latency of the disk as the shortest of the latest syncs.

    A mean would include large writes and the time spent behind the broker's other syncs, so each
    added thread would raise the estimate and cause another thread to be added.
    """

    def __init__(self) -> None:
        self._samples_ms: deque[int] = deque(maxlen=SAMPLES_COUNT)
        self.is_slow = False
        """Whether the estimate is at least 1 ms. Followers read this at every fetch."""

    def add(self, duration_ms: int) -> None:
        self._samples_ms.append(duration_ms)
        self.is_slow = duration_ms > 0 and self.estimate_ms > 0

    @property
    def estimate_ms(self) -> int:
        return min(self._samples_ms, default=0)


class SyncPool:
    """A pool of threads for one kind of sync, which grows as the disk gets slower.

    It uses `base_count` threads, and as many again for each millisecond of sync latency.
    """

    def __init__(
        self,
        new: Callable[[str], DiskExecutor],
        name: str,
        *,
        base_count: int,
        max_count: int = MAX_THREADS,
    ) -> None:
        self._new = new
        self._name = name
        self._base_count = self._allowed_count = base_count
        self._max_count = max_count
        self.executors: list[DiskExecutor] = []
        self._idle: list[DiskExecutor] = []
        self.resize(0)

    def resize(self, sync_ms: int) -> None:
        """Adapt the number of parallel jobs to the sync time. Running jobs continue."""
        self._allowed_count = min(self._base_count * (1 + sync_ms), self._max_count)
        self._grow_to(self._allowed_count)

    def _grow_to(self, count: int) -> None:
        while len(self.executors) < count:
            executor = self._new(f"{self._name} {len(self.executors)}")
            self.executors.append(executor)
            self._idle.append(executor)

    @property
    def lent_count(self) -> int:
        return len(self.executors) - len(self._idle)

    @property
    def has_room(self) -> bool:
        return self.lent_count < self._allowed_count

    def share_of(self, files_count: int) -> int:
        """Return how many of the `files_count` files to sync the next free thread should take."""
        free_count = self._allowed_count - self.lent_count
        return min(-(-files_count // free_count), MAX_JOB_FILES)

    def lend(self) -> DiskExecutor:
        assert self.has_room, (self._name, self._allowed_count)
        return self._idle.pop()

    def take_back(self, executor: DiskExecutor) -> None:
        self._idle.append(executor)

    async def run_all(self, tasks: list[Callable[[], None]]) -> None:
        """Divide tasks among the executors. Raises their first error once all threads are done."""
        await self._run_on(min(self._allowed_count, -(-len(tasks) // MAX_JOB_FILES)), tasks)

    async def run_at_start(self, tasks: list[Callable[[], None]]) -> None:
        """As `run_all`, but assume a slow disk, because no sync has been timed yet."""
        count = min(self._max_count, -(-len(tasks) // _MIN_START_TASKS))
        self._grow_to(count)
        await self._run_on(count, tasks)

    async def _run_on(self, count: int, tasks: list[Callable[[], None]]) -> None:
        def run_share(first: int) -> None:
            for task in tasks[first::count]:
                task()

        jobs = [run_on_disk(self.executors[at], partial(run_share, at)) for at in range(count)]
        for error in await asyncio.gather(*jobs, return_exceptions=True):
            if error is not None:
                raise error


class Workers(NamedTuple):
    """The executor for each kind of disk work. They may all be the same one."""

    upkeep: DiskExecutor
    """Opens, truncates and deletes logs, applies retention, and writes checkpoints."""
    search: DiskExecutor
    """Searches records by time."""
    journal: DiskExecutor
    write_back: SyncPool
    """Syncs the segments whose entries the journal will overwrite, and recovered logs."""
    syncs: SyncPool
    """Syncs the files of logs that don't use the journal."""

    @property
    def syncers(self) -> list[DiskExecutor]:
        """The executors that make appends durable."""
        return [self.journal, *self.write_back.executors, *self.syncs.executors]

    @property
    def is_writing(self) -> bool:
        """Whether an executor that writes has a job."""
        return any(each.pending for each in (self.upkeep, *self.syncers))

    @classmethod
    def shared(cls, disk: DiskExecutor) -> Workers:
        def pool() -> SyncPool:
            return SyncPool(lambda _name: disk, "shared", base_count=1, max_count=1)

        return cls(upkeep=disk, search=disk, journal=disk, write_back=pool(), syncs=pool())

    @classmethod
    def separate(cls, new: Callable[[str], DiskExecutor]) -> Workers:
        """Give each kind of disk work its own threads. `new(name)` creates one executor."""
        return cls(
            syncs=SyncPool(new, "sync", base_count=SYNC_THREADS),
            upkeep=new("upkeep"),
            search=new("search"),
            journal=new(JOURNAL),
            write_back=SyncPool(new, "write-back", base_count=1),
        )
