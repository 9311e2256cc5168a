"""The queue of administrative requests, such as CreateTopics, which one task executes in order.

The timeout of a request limits only the wait for its response: the work continues, also if the
client disconnects. A long request is executed in several steps, so that the controller can elect
leaders between them.

Source: Kafka `ControllerEventManager`, `DelayedCreatePartitions`.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerNotAvailableError,
    NotControllerError,
)

MIN_WAIT_MS: Final = 1_000
"""Minimum wait for the answer, so that a very short timeout still reports the real result."""
DEFAULT_WAIT_MS: Final = 30_000
"""Wait for the answer to a request without a positive timeout."""
MAX_JOBS: Final = 10_000
STEP_ITEMS: Final = 32
STEP_PARTITIONS: Final = 1_000
"""A step ends with the item that reaches this number of partitions."""
LATE: Final = "the change is not complete yet; it continues unless the broker stops"
INTERRUPTED: Final = "the change was interrupted after a write, so it may still take effect"
STOPPING: Final = "the broker is stopping: send the request again"


class Job[T, R]:
    """One request: a list of items, each of which gets a result."""

    def __init__(
        self,
        items: Sequence[T],
        work: Callable[[Sequence[T]], Awaitable[list[R]]],
        failed: Callable[[T, int, str], R],
        *,
        topics: Iterable[str] = (),
        partitions_of: Callable[[T], int] = lambda _item: STEP_PARTITIONS,
        needs_controller: bool = True,
    ) -> None:
        """`work` processes the items of a step; by default, a step has one item.

        `failed` returns the result for an error code and its text. The request concerns `topics`.
        """
        self.items = items
        self.work = work
        self.failed = failed
        self.topics = frozenset(topics)
        self.needs_controller = needs_controller
        self.has_begun = False
        self.results: list[R] = []
        self.ended = asyncio.Event()
        self._partitions_of = partitions_of

    def next_items(self) -> Sequence[T]:
        """Return the items of the next step."""
        items = self.items[len(self.results) : len(self.results) + STEP_ITEMS]
        partitions_count = 0
        for index, item in enumerate(items):
            partitions_count += max(self._partitions_of(item), 0)
            if partitions_count >= STEP_PARTITIONS:
                return items[: index + 1]
        return items


class AdminQueue:
    """The unfinished requests, oldest first."""

    def __init__(
        self,
        on_added: Callable[[], None],
        code_of: Callable[[Exception], int],
        is_held: Callable[[], bool],
    ) -> None:
        """`code_of` returns the error code for a failed step, or raises if the broker must stop.

        No request is executed or validated while `is_held` returns true.
        """
        self._on_added = on_added
        self._code_of = code_of
        self._is_held = is_held
        self._jobs: deque[Job[Any, Any]] = deque()
        self._is_leaving = False
        self._is_closed = False
        self.writes_count = 0

    def __len__(self) -> int:
        return len(self._jobs)

    async def submit[T, R](
        self, job: Job[T, R], timeout_ms: int = 0, *, validate_only: bool = False
    ) -> tuple[R, ...]:
        """Return the results in the order of the items; REQUEST_TIMED_OUT for unfinished ones.

        A validation waits only while the queue is held, or if an earlier request concerns one of
        its topics. Raises BrokerNotAvailableError if the queue is full. A stopping broker raises
        NotControllerError, because that is the only refusal which Kafka's clients retry.
        """
        if not job.items or (validate_only and self._can_validate_now(job)):
            while len(job.results) < len(job.items):
                await self._advance(job)
            return tuple(job.results)
        if self._is_closed or (self._is_leaving and job.needs_controller):
            raise NotControllerError(STOPPING)
        if len(self._jobs) >= MAX_JOBS:
            raise BrokerNotAvailableError(
                f"{MAX_JOBS} administrative requests are already queued: retry later"
            )
        self._jobs.append(job)
        self._on_added()
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_ms_for(timeout_ms) / 1000):
                await job.ended.wait()
        if job.ended.is_set() and not job.has_begun:
            raise NotControllerError(STOPPING)

        code = int(KafkaErrorCode.REQUEST_TIMED_OUT)
        late = [job.failed(item, code, LATE) for item in job.items[len(job.results) :]]
        return (*job.results, *late)

    def _can_validate_now[T, R](self, job: Job[T, R]) -> bool:
        is_independent = all(job.topics.isdisjoint(each.topics) for each in self._jobs)
        return is_independent and not self._is_held()

    @property
    def can_step(self) -> bool:
        """Whether a request is waiting, and may be executed now."""
        return bool(self._jobs) and not self._is_held()

    async def step(self) -> None:
        """Process the next items of the oldest request."""
        job = self._jobs[0]
        await self._advance(job)
        if len(job.results) == len(job.items):
            self._jobs.popleft().ended.set()

    async def _advance[T, R](self, job: Job[T, R]) -> None:
        items = job.next_items()
        job.has_begun = True
        earlier_writes_count = self.writes_count
        try:
            job.results += await job.work(items)
        except Exception as error:
            code, text = self._code_of(error), text_of(error)
            if self.writes_count > earlier_writes_count:
                code, text = interrupted(error)
            job.results += [job.failed(item, code, text) for item in items]
        await asyncio.sleep(0)  # a step of refusals waits for nothing

    def on_written(self) -> None:
        """Record a write to zkserver. If the current step fails now, it is `interrupted`."""
        self.writes_count += 1

    async def drain(self) -> None:
        """Wait until the requests that are queued now have ended."""
        if self._jobs:
            await self._jobs[-1].ended.wait()

    async def leave(self) -> None:
        """Refuse further requests for the controller, and wait until the queued ones have ended."""
        self._is_leaving = True
        await self.drain()

    async def finish(self) -> None:
        """Refuse all further requests, and wait until the queued ones have ended."""
        self._is_closed = True
        await self.drain()

    def close(self) -> None:
        """Answer the queued requests, and refuse further ones."""
        self._is_closed = True
        while self._jobs:
            self._jobs.popleft().ended.set()


def wait_ms_for(timeout_ms: int) -> int:
    """Return how long a request with this timeout waits for its results."""
    return max(timeout_ms, MIN_WAIT_MS) if timeout_ms > 0 else DEFAULT_WAIT_MS


def interrupted(error: Exception) -> tuple[int, str]:
    """Return the error code and text for a change that has failed after one of its writes.

    Any other code would tell the client that nothing has happened.
    """
    return int(KafkaErrorCode.REQUEST_TIMED_OUT), f"{INTERRUPTED}: {text_of(error)}"


def text_of(error: Exception) -> str:
    """Return the message of an error, or its class if it has none."""
    return str(error) or type(error).__name__
