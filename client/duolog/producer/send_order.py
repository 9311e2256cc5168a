"""Keeps the records of a topic in the order of their calls, while their serializers are awaited."""

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_OWN_LIMIT: Final = ContextVar[asyncio.Timeout | None]("duolog serializer", default=None)


class SendOrder:
    """The calls of `send` whose records are not in a batch yet."""

    def __init__(self) -> None:
        self.waiting: dict[str, OrderedDict[asyncio.Event, None]] = {}
        """The calls of each topic that has some, from the oldest one."""
        self._limits: dict[asyncio.Timeout, None] = {}
        """The time limits of the calls that wait for their serializers or for earlier calls."""

    @property
    def has_calls_to_await(self) -> bool:
        """Whether calls are waiting. False in a serializer, which would wait for itself."""
        return bool(self.waiting) and _OWN_LIMIT.get() not in self._limits

    @contextmanager
    def serializing(self, limit: asyncio.Timeout) -> Iterator[None]:
        """Mark the block in which a call awaits its serializers, under this time limit."""
        outer = _OWN_LIMIT.get()
        _OWN_LIMIT.set(limit)
        self._limits[limit] = None
        try:
            yield
        finally:
            del self._limits[limit]
            _OWN_LIMIT.set(outer)

    def expire(self) -> None:
        """End the time limits of all calls now, which cancels their serializers."""
        for limit in self._limits:
            if not limit.expired():
                limit.reschedule(0)

    async def until_added(self) -> None:
        """Wait until the calls so far have added their records, or have failed."""
        for topic in list(self.waiting):
            with self.place(topic) as is_first:
                await is_first.wait()

    @contextmanager
    def place(self, topic: str) -> Iterator[asyncio.Event]:
        """Yield an event that is set when all earlier blocks for this topic have ended."""
        calls = self.waiting.setdefault(topic, OrderedDict())
        is_first = asyncio.Event()
        if not calls:
            is_first.set()
        calls[is_first] = None
        try:
            yield is_first
        finally:
            del calls[is_first]
            if calls:
                next(iter(calls)).set()
            else:
                del self.waiting[topic]
