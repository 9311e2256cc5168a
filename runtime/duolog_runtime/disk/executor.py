"""The disk executor: runs blocking file operations outside of the event loop.

An executor owns one thread. Jobs run one at a time in the order of their submission, and their
`done` callbacks are called in that order in the owner's event loop. The executor knows nothing
about files; a job is a function. The owner implements group commit itself: it collects new records
while one job appends and syncs, and its next job writes all of them.

If the executor's thread and the event loop are both idle, a job costs one wake-up of each
(DESIGN.md has the measured times). Jobs that are complete at the same time wake the event loop
once.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, Protocol

from duolog_protocol.errors import StorageError

MAX_PENDING: Final = 10_000
"""Maximum number of waiting jobs. Owners combine their work, so there are normally only a few."""
QUICK_SECONDS: Final = 0.001
"""Maximum mean duration of the last jobs for which the event loop waits in `QuickDisk`."""
MAX_WAIT_SECONDS: Final = 0.02
"""Maximum time for which the event loop waits for one job."""
SLOW_SECONDS: Final = 0.01
SLOW_FACTOR: Final = 100
"""After a job of `SLOW_SECONDS`, the event loop stops waiting for this multiple of its time."""

_Done = Callable[[Any, BaseException | None], None]
_Job = tuple[Callable[[], Any], _Done]
_Completion = tuple[_Done, Any, BaseException | None]


class DiskQueueFullError(StorageError):
    """Too many jobs are waiting for this log directory. This job was not accepted."""

    retriable = True


class DiskClosedError(StorageError):
    """The executor was closed before the job started. The job was not and will not be executed."""


class DiskExecutor(Protocol):
    """Runs file operations in order. Only the thread that created it may call its methods."""

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        """Run `work` after all earlier jobs, then call `done` in the owner's event loop.

        `done` is called exactly once: with the result and None, or with None and the exception of
        `work`. It is not called before `submit` returns, unless the executor documents this.

        Raises a StorageError if the job is not accepted; `done` is then never called.
        """
        ...

    @property
    def pending(self) -> int:
        """Number of jobs whose `done` was not called yet."""
        ...

    def close(self) -> None:
        """Wait for the running job and reject all waiting ones with DiskClosedError. Idempotent.

        All `done` callbacks have been called when this returns. It blocks until the running job
        ends, and a sync cannot be interrupted; so write all data before the call.
        """
        ...


class WaitableDisk(DiskExecutor, Protocol):
    """An executor for whose jobs the event loop can wait."""

    def submit_and_wait[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        """Submit the only job, and call `done` at once if it ends within `MAX_WAIT_SECONDS`."""
        ...


async def run_on_disk[T](disk: DiskExecutor, work: Callable[[], T]) -> T:
    """Run `work` on a disk executor and return its result.

    Cancellation does not cancel `work`; its result is lost.
    """
    outcome: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    def done(result: T | None, error: BaseException | None) -> None:
        if outcome.cancelled():
            return
        if error is not None:
            outcome.set_exception(error)
        else:
            outcome.set_result(result)  # type: ignore[arg-type]  # T itself may be Optional

    disk.submit(work, done)
    return await outcome


class DiskThread:
    """An executor with one thread, which starts with the first job."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, name: str, max_pending: int = MAX_PENDING
    ) -> None:
        self._loop = loop
        self._name = name
        self._max_pending = max_pending
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._completions: deque[_Completion] = deque()
        self._wake_scheduled = False
        self._is_awaited = False
        self._awaited_ends: SimpleQueue[None] = SimpleQueue()
        self._closed = False
        """Written by the owner and read by the thread, which then rejects jobs."""
        self._pending = 0
        self._thread: threading.Thread | None = None

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        if self._closed:
            raise DiskClosedError(f"{self._name} is closed")
        if self._pending >= self._max_pending:
            raise DiskQueueFullError(
                f"the queue of {self._name} is full: {self._pending} jobs are waiting"
            )
        if self._thread is None:
            self._thread = self._start_thread()
        self._pending += 1
        self._jobs.put((work, done))

    def _start_thread(self) -> threading.Thread:
        # A daemon thread, because the end of the process must not wait for a blocked disk.
        thread = threading.Thread(target=self._run, name=self._name, daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            raise StorageError(
                f"cannot start the thread {self._name!r}: raise the thread limit (ulimit -u, "
                "systemd's TasksMax, or the container's pids limit)"
            ) from error
        return thread

    def submit_and_wait[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        """See `WaitableDisk`."""
        while not self._awaited_ends.empty():  # of a job that ended just after its wait
            self._awaited_ends.get()
        self._is_awaited = self._wake_scheduled = True  # the thread need not wake the event loop
        try:
            self.submit(work, done)
            with suppress(Empty):
                self._awaited_ends.get(timeout=MAX_WAIT_SECONDS)
        finally:
            self._is_awaited = False
            self._deliver()

    @property
    def pending(self) -> int:
        return self._pending

    def close(self, timeout_s: float | None = None) -> None:
        """Close the executor, but wait at most `timeout_s` for the running job.

        After a timeout `done` callbacks are called only if the job ends while the event loop still
        runs.
        """
        if self._closed:
            return
        self._closed = True
        if self._thread is not None:
            self._jobs.put(None)
            self._thread.join(timeout_s)
            if self._thread.is_alive():
                return
        self._deliver()
        assert self._pending == 0, self._pending

    def _run(self) -> None:
        get, completions = self._jobs.get, self._completions
        while (job := get()) is not None:
            work, done = job
            try:
                if self._closed:
                    raise DiskClosedError(f"{self._name} is closed")
                completions.append((done, work(), None))
            except BaseException as error:  # all exceptions are passed to the owner
                completions.append((done, None, error))
            del job, work, done  # so that an idle thread keeps no buffers alive
            if self._is_awaited:
                self._awaited_ends.put(None)
            # The flag is set after the append and cleared before the deque is emptied. If it is
            # already set here, the scheduled `_deliver` will therefore find this completion.
            if not self._wake_scheduled:
                self._wake_scheduled = True
                try:
                    self._loop.call_soon_threadsafe(self._deliver)
                except RuntimeError:  # the event loop is closed; close() calls `done`
                    return self._refuse_rest()
        return None

    def _refuse_rest(self) -> None:
        while (job := self._jobs.get()) is not None:
            self._completions.append((job[1], None, DiskClosedError("the event loop is closed")))

    def _deliver(self) -> None:
        self._wake_scheduled = False
        completions = self._completions
        left_count = len(completions)  # a chain of fast jobs must not keep the event loop here
        try:
            while completions and left_count:
                left_count -= 1
                done, result, error = completions.popleft()
                self._pending -= 1
                done(result, error)
        finally:
            # after an exception of `done`, which the event loop reports
            if completions and left_count and not self._loop.is_closed():
                self._loop.call_soon(self._deliver)


class QuickDisk:
    """An executor for whose jobs the event loop waits while they are quick.

    On a fast disk, waking the loop through its sockets takes longer than a durable write. The write
    still runs in the thread, so a stalled disk holds the loop for at most `MAX_WAIT_SECONDS`. A job
    that ends in time calls `done` before `submit` returns.
    """

    def __init__(self, thread: WaitableDisk, now_s: Callable[[], float] = time.monotonic) -> None:
        self.thread = thread
        """For the jobs of which the owner knows that they are long."""
        self._now_s = now_s
        self._mean_s = 2 * QUICK_SECONDS
        self._slow_until_s = 0.0
        self._is_running = False
        self._closed = False

    @property
    def is_quick(self) -> bool:
        """Whether the event loop would wait for the next job."""
        if self._is_running or self._closed or self.thread.pending:
            return False
        return self._mean_s <= QUICK_SECONDS and self._now_s() >= self._slow_until_s

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        if not self.is_quick:
            self.thread.submit(lambda: self._timed(work), done)
            return
        self._is_running = True  # a chain of jobs must not keep the event loop here
        try:
            self.thread.submit_and_wait(lambda: self._timed(work), done)
        finally:
            self._is_running = False

    def _timed[T](self, work: Callable[[], T]) -> T:
        start_s = self._now_s()
        try:
            return work()
        finally:
            end_s = self._now_s()
            took_s = end_s - start_s
            self._mean_s += (took_s - self._mean_s) / 8
            if took_s >= SLOW_SECONDS:
                self._slow_until_s = max(self._slow_until_s, end_s + SLOW_FACTOR * took_s)

    @property
    def pending(self) -> int:
        return self.thread.pending

    def close(self) -> None:
        self._closed = True
        self.thread.close()


class DiskThreads:
    """Creates executors with a thread each, and closes them together."""

    def __init__(self, loop: asyncio.AbstractEventLoop, owner: str) -> None:
        self._loop = loop
        self._owner = owner
        self._threads: list[DiskThread] = []

    def new(self, name: str) -> DiskThread:
        self._threads.append(DiskThread(self._loop, f"{name} {self._owner}"))
        return self._threads[-1]

    def close(self) -> None:
        """Close all executors, the newest first."""
        while self._threads:
            self._threads.pop().close()


class InlineDisk:
    """An executor without a thread, for simulations and unit tests.

    With `immediate`, `submit` runs the job and calls `done`; jobs submitted by `done` run
    afterwards, so that the order is kept. Without it, `run_work()` runs the next job, `deliver()`
    calls the next `done`, and `run_pending()` does both until no job is left. Tests can thus
    simulate a crash between the two steps.

    Only an `Exception` is passed to `done`. A simulated power failure is a BaseException and
    reaches the caller.
    """

    def __init__(self, *, immediate: bool = True, max_pending: int = MAX_PENDING) -> None:
        self._immediate = immediate
        self._max_pending = max_pending
        self._jobs: deque[_Job] = deque()
        self._completions: deque[_Completion] = deque()
        self._running = False
        self._closed = False

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        if self._closed:
            raise DiskClosedError("the disk executor is closed")
        if self.pending >= self._max_pending:
            raise DiskQueueFullError(f"the disk queue is full: {self.pending} jobs are waiting")
        self._jobs.append((work, done))
        if self._immediate and not self._running:
            self.run_pending()

    def submit_and_wait[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        """See `WaitableDisk`."""
        self.submit(work, done)
        self.run_work()
        self.deliver()

    @property
    def pending(self) -> int:
        return len(self._jobs) + len(self._completions)

    def run_work(self) -> bool:
        """Run the next job and store its result. Returns False if there is none."""
        if not self._jobs:
            return False
        work, done = self._jobs.popleft()
        try:
            self._completions.append((done, work(), None))
        except Exception as error:  # passed to the owner, as by DiskThread
            self._completions.append((done, None, error))
        return True

    def deliver(self) -> bool:
        """Call the next `done`. Returns False if there is none."""
        if not self._completions:
            return False
        done, result, error = self._completions.popleft()
        done(result, error)
        return True

    def run_pending(self) -> None:
        """Run all jobs and call their `done`, including jobs submitted meanwhile."""
        assert not self._running, "run_pending inside a completion"
        self._running = True
        try:
            while self.deliver() or self.run_work():
                pass
        finally:
            self._running = False

    def abandon(self) -> None:
        """Drop all jobs without calling `done`, to simulate the end of the process."""
        self._closed = True
        self._jobs.clear()
        self._completions.clear()

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        while self._jobs:
            self._completions.append(
                (self._jobs.popleft()[1], None, DiskClosedError("the disk executor is closed"))
            )
        while self.deliver():
            pass
