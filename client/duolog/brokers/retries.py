"""The retry loop for requests to brokers.

Each error has flags, such as `retriable`, that decide whether the request is retried. The module
`duolog_protocol.reactions` sets these flags for each error code.

The producer's sender, the consumer's fetcher and the state machines of group members do not use
this loop, because they must not block between two attempts. They read the same flags, and schedule
their next attempt themselves.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from duolog_protocol.apis import AnyApi
from duolog_protocol.errors import (
    ConcurrentTransactionsError,
    Error,
    RequestTimeoutError,
    TransportError,
)

from ..backoff import Backoff
from ..clock import Clock
from .connection import ClusterSettings
from .problems import FailureLog
from .timers import Timers

CONCURRENT_RETRY_MS: Final = 20
"""Delay before a retry while the coordinator completes the previous transaction (KAFKA-5477)."""
GRACE_MS: Final = 20
"""Time after its limit in which an attempt can raise its own error, which names the broker."""


class RetryingClient(Protocol):
    """The part of `ClusterClient` that `retry` uses."""

    settings: ClusterSettings
    clock: Clock
    timers: Timers
    backoff: Backoff
    problems: FailureLog
    failure: BaseException | None
    is_started: bool

    def request_refresh(self) -> None:
        """Start to refresh the metadata."""
        ...

    async def refreshed(self) -> None:
        """Wait for the requested refresh."""
        ...


def is_read(api: AnyApi) -> bool:
    """Return whether the requests of an API change nothing."""
    return api.name.startswith(("Describe", "List", "Read", "Metadata"))


async def retry[T](
    cluster: RetryingClient,
    attempt: Callable[[int], Awaitable[T]],
    *,
    timeout_ms: int | None,
    late: str = "",
    is_repeatable: bool = True,
    is_final: Callable[[Error], bool] = lambda _error: False,
    lets_attempt_finish: bool = False,
) -> T:
    """Await `attempt(its time limit in ms)` until it returns, or raises an error that is final.

    An attempt that may have been executed is repeated only if it `is_repeatable`. After
    `timeout_ms` (None: unlimited), raises RequestTimeoutError with the text `late` and the last
    error; without such a text, raises that error itself. With `lets_attempt_finish`, that time only
    ends the retries, and each attempt needs a limit of its own.
    """
    clock, request_ms = cluster.clock, cluster.settings.request_timeout_ms
    deadline_ms = clock.now_ms() + (timeout_ms or 0)
    last: Error | None = None
    failures, limit_ms = 0, request_ms if timeout_ms is None else timeout_ms
    total_ms = None if timeout_ms is None or lets_attempt_finish else timeout_ms + GRACE_MS
    try:
        with cluster.timers.limit(total_ms):
            while True:
                if cluster.failure is not None:
                    raise cluster.failure
                if last is not None and limit_ms <= 0:
                    break
                try:
                    return await attempt(max(limit_ms, 1))
                except Error as error:
                    failures += 1
                    is_safe = is_repeatable or error.definite
                    if not (error.retriable and is_safe) or is_final(error):
                        raise
                    if last is None or not isinstance(error, RequestTimeoutError):
                        last = error  # the last attempt had little time, so its timeout says less
                    delay_ms = cluster.backoff.delay_ms(failures)
                    if isinstance(error, ConcurrentTransactionsError):
                        delay_ms = min(delay_ms, CONCURRENT_RETRY_MS * failures)
                    if needs_refresh := error.refresh_metadata and cluster.is_started:
                        cluster.request_refresh()
                    if not isinstance(error, TransportError):  # `Connections` reports those
                        cluster.problems.on_failure(type(error), error)
                await asyncio.sleep(delay_ms / 1000)
                if needs_refresh:
                    left_ms = deadline_ms - clock.now_ms() if lets_attempt_finish else None
                    with cluster.timers.limit(left_ms):
                        await cluster.refreshed()
                if timeout_ms is not None:
                    limit_ms = deadline_ms - clock.now_ms()
    except TimeoutError:
        if timeout_ms is None:
            raise
    if last is not None and not late:
        raise last
    why = "" if last is None else f": {last}"
    text = f"{late or 'no broker answered'} within {timeout_ms} ms{why}"
    raise RequestTimeoutError(text) from last
