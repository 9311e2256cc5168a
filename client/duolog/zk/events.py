"""`WatchStream`: the events of a persistent watch as an async iterator.

This module owns the buffer of limited size between the connection and the program that iterates. If
the program is too slow and the buffer overflows, the iteration raises an error.
"""

import asyncio
from collections import deque
from functools import partial
from typing import Final, Self

from duolog_protocol.errors import (
    AuthFailedError,
    Error,
    SessionExpiredError,
    WatchOverflowError,
)
from duolog_protocol.types import AddWatchMode, EventType, KeeperState, WatcherType
from duolog_protocol.zk import zk_messages as zk

from .keeper import SessionKeeper
from .pure.watches import PersistentWatch, WatchedEvent

MAX_BUFFERED_EVENTS: Final = 10_000
_ENDS: Final[dict[KeeperState, type[Error]]] = {
    KeeperState.EXPIRED: SessionExpiredError,
    KeeperState.AUTH_FAILED: AuthFailedError,
}


class WatchStream:
    """The events of a persistent watch, as an async iterator.

        async with zk.events("/a", recursive=True) as events:
            async for event in events: ...

    The context manager arms the watch on entry; without it the first iteration does. Each event is
    returned once, in the order of the transactions. After a reconnect zkserver sends the events
    that were missed. If it no longer has all of them, and always with Apache ZooKeeper, the next
    event has the type COMPACTED: everything below the path may have changed up to its zxid.
    Read the znodes again in this case; the events after it are complete.

    The iteration ends when the client is closed or the watch is removed. It raises
    SessionExpiredError if the session has expired; a new stream with `after_zxid=stream.zxid` then
    continues without a gap. It raises WatchOverflowError if the reader is more than 10,000 events
    behind.
    """

    def __init__(
        self, keeper: SessionKeeper, path: str, *, recursive: bool, after_zxid: int | None
    ) -> None:
        self._keeper = keeper
        self._after_zxid = -1 if after_zxid is None else after_zxid
        self._watch = PersistentWatch(
            path, self._on_event, recursive=recursive, after_zxid=self._after_zxid
        )
        self._events: deque[WatchedEvent] = deque()
        self._news = asyncio.Event()
        self._arming: asyncio.Lock = asyncio.Lock()
        self._end: Error | None = None
        self._closed = False
        self.zxid = self._watch.after_zxid
        """zxid of the last event returned, or at which the watch was armed. Pass it as `after_zxid`
        to continue with another stream."""

    async def __aenter__(self) -> Self:
        """Arm the watch: all later changes are reported. Cancellation removes it again."""
        try:
            await self._arm()
        except BaseException:
            if self._watch.armed:
                self.close()
            raise
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove the watch and end the iteration. Idempotent."""
        was_armed = self._watch.armed
        last = self._keeper.watches.remove_persistent(self._watch)
        if last and was_armed:
            self._remove_at_server()
        self._closed = True
        self._news.set()

    def _remove_at_server(self) -> None:
        recursive = self._watch.recursive
        kind = WatcherType.PERSISTENT_RECURSIVE if recursive else WatcherType.PERSISTENT
        self._keeper.remove_at_server(self._watch.path, kind)

    async def _arm(self) -> None:
        """Arm the watch if it is not armed yet.

        Each attempt uses a new PersistentWatch, because a cancelled one may still get its response.
        If the response has already arrived, cancellation leaves the watch armed.
        """
        async with self._arming:
            if self._watch.armed or self._closed or self._end is not None:
                return
            registry = self._keeper.watches
            watch = self._watch = PersistentWatch(
                self._watch.path,
                self._on_event,
                recursive=self._watch.recursive,
                after_zxid=self._after_zxid,
            )
            mode = AddWatchMode.PERSISTENT_RECURSIVE if watch.recursive else AddWatchMode.PERSISTENT
            path = self._keeper.real(watch.path)
            request = zk.AddWatchRequest(path, mode, watch.after_zxid)

            def arm(_code: int, zxid: int) -> None:
                if not registry.is_wanted(watch):
                    if registry.is_last(watch):
                        self._remove_at_server()
                    return
                if watch.after_zxid < 0:
                    self.zxid = max(self.zxid, zxid)
                elif watch.after_zxid > zxid and self._keeper.session.has_begun_anew:
                    self.zxid = zxid
                    self._on_event(watch.go_back(zxid))
                for watcher, event in registry.on_armed(watch, zxid):
                    watcher(event)

            registry.add_persistent(watch)
            try:
                await self._keeper.call(
                    zk.ADD_WATCH,
                    request,
                    None,
                    reads=True,
                    arm=arm,
                    on_pending=partial(registry.on_pending, watch)
                    if watch.after_zxid >= 0
                    else None,
                )
            except BaseException:
                if not watch.armed:
                    registry.remove_persistent(watch)
                raise

    def _on_event(self, event: WatchedEvent) -> None:
        if event.type is EventType.PERSISTENT_WATCH_REMOVED:
            self._closed = True
        elif event.type is EventType.NONE:
            error = _ENDS.get(event.state)
            if error is not None:
                self._end = error(
                    f"the session has ended, and the watch on {self._watch.path} with it"
                )
            self._closed = True
        elif len(self._events) >= MAX_BUFFERED_EVENTS or self._watch.position.overflowed:
            self._end = WatchOverflowError(
                f"the reader of {self._watch.path} is over {MAX_BUFFERED_EVENTS} events behind: "
                "read the znodes again"
            )
            self.close()
        else:
            self._events.append(event)
        self._news.set()

    def _take_received(self) -> list[WatchedEvent] | None:
        """Return the buffered events without waiting; None if the watch has ended."""
        if self._closed:
            return None
        events = list(self._events)
        self._events.clear()
        return events

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchedEvent:
        """Return the next event. After a cancellation the next call returns it."""
        await self._arm()
        while not self._events:
            if self._end is not None:
                raise self._end
            if self._closed:
                raise StopAsyncIteration
            self._news.clear()
            await self._news.wait()
        event = self._events.popleft()
        self.zxid = max(self.zxid, event.zxid)
        return event
