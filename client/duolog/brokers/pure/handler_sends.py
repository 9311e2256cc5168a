"""Connects `Consumer.run` to the producers through which a handler sends. No I/O.

Each call of a handler has a `HandlerSends` in its context, which its tasks and threads inherit. A
producer counts the batches with that call's records there, so `run` knows when they are stored.
The producer may have another thread than the consumer. The build compiles this module.
"""

from contextvars import ContextVar
from typing import Any, Final

HANDLER_SENDS: Final[Any] = ContextVar("duolog handler's sends", default=None)


class HandlerSends:
    """The records that one call of a handler has sent. It stands in for the task that sent them."""

    def __init__(self) -> None:
        self.is_open = True
        """The handler has not returned. Later sends of its tasks are their own."""
        self.remaining = 0
        """Number of batches without a result, as in `PendingFlush`."""
        self.producers: list[Any] = []
        """The `ProducerParts` that have taken records."""
        self.has_failures = False
        self.is_watched = True
        """`run` will ask for the failures."""
        self.on_done: Any = None
        """Called in the producer's thread when the last batch has its result."""

    def batch_done(self) -> None:
        """Count a batch that has its result."""
        self.remaining -= 1
        on_done = self.on_done
        if not self.remaining and on_done is not None:
            on_done()

    def done(self) -> bool:
        """Return whether nobody will ask for the failures, as `asyncio.Task.done` would."""
        return not self.is_watched


def caller_of(task: Any) -> Any:
    """Return who makes the current call: a running handler, or else this task or thread."""
    sends: HandlerSends | None = HANDLER_SENDS.get()
    if sends is not None and sends.is_open:
        return sends
    return task
