"""`EntryIndex`: the current names of the entries of a long `Queue`.

Listing all entries for each `get` would take quadratic time to empty a queue. Caching the list, as
kazoo does, would miss a new entry with a higher priority.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from heapq import heappop, heappush
from typing import Final

from duolog_protocol.types import EventType, Stat
from duolog_protocol.zk.paths import name_of, parent_of

from ..zk.client import ZkClient

SEQUENCE_DIGITS: Final = 10
MAX_STALE_NAMES: Final = 16
"""If more indexed entries than this were deleted, listing the queue again is faster than trying to
read each."""
MAX_REQUESTS: Final = 512
NAMES_PER_REQUEST: Final = 6
"""One `exists` request costs as many bytes as this many names in a list of children."""


def new_index(zk: ZkClient, path: str) -> EntryIndex:
    """Return the index that suits the client's server."""
    if zk._keeper.watches.has_replay:
        return _WatchedIndex(zk, path)
    return _CountedIndex(zk, path)


class EntryIndex(ABC):
    """The sorted names of a queue's entries. Closes itself when it is empty or misses a change."""

    def __init__(self, zk: ZkClient, path: str) -> None:
        self._zk = zk
        self._path = path
        self._names: set[str] = set()
        self._heap: list[str] = []
        """A min-heap of `_names`. A deleted name stays in it until that name reaches the top."""

    @abstractmethod
    async def begin(self) -> None:
        """Start following the queue's changes. Call this before listing the entries for `fill`."""

    @abstractmethod
    async def update_during[T](self, read: Awaitable[T]) -> T:
        """Await `read` and return its result, while bringing the index up to date.

        The update covers every entry that was added to the queue before this call.
        """

    def fill(self, names: list[str]) -> None:
        """Replace the content of the index with a sorted list of names."""
        self._names = set(names)
        self._heap = list(names)

    def first(self) -> str | None:
        """Return the name of the first entry, or None if the index is closed."""
        while self._heap and self._heap[0] not in self._names:
            heappop(self._heap)
        if not self._heap:
            self.close()
            return None
        return self._heap[0]

    def discard(self, name: str) -> None:
        """Record that an entry no longer exists."""
        self._names.discard(name)

    def _add(self, name: str) -> None:
        self._names.add(name)
        heappush(self._heap, name)

    def close(self) -> None:
        """Empty the index and stop tracking changes to the queue. Idempotent."""
        self.fill([])


class _WatchedIndex(EntryIndex):
    """An index that learns of new and deleted entries from a recursive watch."""

    def __init__(self, zk: ZkClient, path: str) -> None:
        super().__init__(zk, path)
        self._loop = asyncio.get_running_loop()
        self._events = zk.events(path, recursive=True)

    async def begin(self) -> None:
        await self._events.__aenter__()

    async def update_during[T](self, read: Awaitable[T]) -> T:
        return await read  # the events precede its response

    def first(self) -> str | None:
        events = self._events._take_received()
        if events is None or any(each.type is EventType.COMPACTED for each in events):
            self.close()
            return None
        for event in events:
            if event.path == self._path or parent_of(event.path) != self._path:
                continue
            if event.type is EventType.CREATED:
                self._add(name_of(event.path))
            elif event.type is EventType.DELETED:
                self.discard(name_of(event.path))
        return super().first()

    def close(self) -> None:
        self._events.close()
        super().close()

    def __del__(self) -> None:
        """Remove the watch of a queue that was used without `async with`."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._events.close)


def _created_count(parent: Stat) -> int:
    """Return how many children were ever created under a znode: its next sequence number.

    `cversion` is creations plus deletions, and `num_children` is creations minus deletions.
    """
    return (parent.cversion + parent.num_children) // 2


class _CountedIndex(EntryIndex):
    """An index that computes the names of new entries from the Stat of the queue's znode.

    In ZooKeeper 3.8, a recursive watch and the program's watches on the same path would replace
    each other (ZOOKEEPER-4466).
    """

    _parent: Stat | None = None
    _prefix = ""
    """Name of the newest listed entry, without its sequence number."""

    async def begin(self) -> None:
        self._parent = await self._zk.exists(self._path)

    def fill(self, names: list[str]) -> None:
        super().fill(names)
        newest = max(names, key=lambda name: name[-SEQUENCE_DIGITS:], default="")
        self._prefix = newest[:-SEQUENCE_DIGITS]

    async def update_during[T](self, read: Awaitable[T]) -> T:
        result, is_current = await asyncio.gather(read, self._update(), return_exceptions=True)
        if is_current is not True:  # the request for a new list reports a lasting error
            self.close()
        if isinstance(result, BaseException):
            raise result
        return result

    async def _update(self) -> bool:
        """Add the queue's new entries to the index, deriving their names from sequence numbers.

        Returns False if that is not enough, and the caller must list the queue's children again.
        """
        old, new = self._parent, await self._zk.exists(self._path)
        if old is None or new is None or (old.czxid, old.ctime) != (new.czxid, new.ctime):
            return False
        start, end = _created_count(old), _created_count(new)
        if not 0 <= end - start <= min(len(self._names) // NAMES_PER_REQUEST, MAX_REQUESTS):
            return False
        names = [f"{self._prefix}{number:0{SEQUENCE_DIGITS}d}" for number in range(start, end)]
        found = await asyncio.gather(*[self._zk.exists(f"{self._path}/{each}") for each in names])
        if not all(found) or not self._names:  # another task may have closed the index
            return False
        for name in names:
            self._add(name)
        self._parent = new
        return len(self._names) - new.num_children <= MAX_STALE_NAMES
