"""The most recent changes of the tree, from which a client resumes its watches.

ZooKeeper loses the events of a persistent watch while the client is disconnected. Here a client
with duolog's own (native) protocol sends the last zxid that it has seen and receives every later
event in order, or the error `compacted` if those changes are no longer kept. This module
owns a bounded list of changes, which replay of the log at start-up fills as well.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import EventType
from duolog_protocol.zk.paths import parent_of

from .state import AclList, Change

_CREATED: Final = int(EventType.CREATED)
_DELETED: Final = int(EventType.DELETED)
_CHANGED: Final = int(EventType.CHANGED)
_CHILDREN: Final = int(EventType.CHILD)
_LONG_CHARS: Final = 4096

Missed = tuple[int, int, str, AclList | None]
"""(zxid, event type, path, ACL list of the node or None if all clients may read it)."""


class RecentChanges:
    """The most recent changes, oldest first."""

    def __init__(self, max_count: int, complete_after_zxid: int, new: list[Change]) -> None:
        """Read new changes from the list `new`, to which others append them in zxid order."""
        self._max_count = max_count
        self.complete_after_zxid = complete_after_zxid
        """Every change with a higher zxid is kept."""
        self._new = new
        self._changes: deque[Change] = deque()
        self._long_count = 0
        """Number of further changes as which the long paths count, so that memory is limited."""

    def take_new(self) -> None:
        """Take over the new changes, and drop the oldest. Call this before any query."""
        kept = self._changes
        kept.extend(self._new)
        self._long_count += sum([len(each[2]) // _LONG_CHARS for each in self._new])
        self._new.clear()
        while len(kept) + self._long_count > self._max_count and kept:
            self.complete_after_zxid, _, path, *_ = kept.popleft()
            self._long_count -= len(path) // _LONG_CHARS

    def __len__(self) -> int:
        """Return the number of changes that are kept."""
        return len(self._changes)

    def since(self, zxid: int) -> Iterator[Change]:
        """Yield the changes after `zxid` in order, as far as they are kept."""
        for each in self._changes:
            if each[0] > zxid:
                yield each

    def knows_all_since(self, zxid: int) -> bool:
        """Return whether every change after `zxid` is kept."""
        return zxid >= self.complete_after_zxid


class WatchedPaths(NamedTuple):
    """The paths that a client watches, by kind of watch."""

    data: Sequence[str] = ()
    exist: Sequence[str] = ()
    child: Sequence[str] = ()
    persistent: Sequence[str] = ()
    recursive: Sequence[str] = ()


class MissedEvents:
    """The missed events of one request, and its one-shot watches that did not fire."""

    def __init__(self, data: list[str], exist: list[str], child: list[str]) -> None:
        self.events: list[Missed] = []
        self.data = data
        self.exist = exist
        self.child = child
        """Paths of the one-shot watches that did not fire, by kind of watch."""


class Gap:
    """The changes while a client was disconnected: from the last zxid it has seen until now."""

    def __init__(self, recent_changes: RecentChanges, after_zxid: int) -> None:
        recent_changes.take_new()
        self._recent_changes = recent_changes
        self._after_zxid = after_zxid
        self.is_compacted = not recent_changes.knows_all_since(after_zxid)
        """Whether some of these changes are no longer kept."""

    def events(self, watched: WatchedPaths) -> MissedEvents:
        """Return the events that watches on these paths would have produced, in order.

        A one-shot watch produces at most one event. Several watches on one path produce the same
        event only once.
        """
        assert not self.is_compacted, self._after_zxid
        data = dict.fromkeys(watched.data)
        exist = dict.fromkeys(watched.exist)
        child = dict.fromkeys(watched.child)
        persistent = set(watched.persistent)
        recursive = set(watched.recursive)

        missed: list[Missed] = []
        for zxid, event_type, path, guard, parent_guard in self._recent_changes.since(
            self._after_zxid
        ):
            is_watched = path in persistent or (bool(recursive) and _is_below(path, recursive))
            if path in data and event_type != _CREATED:
                del data[path]
                is_watched = True
            if path in exist and event_type == _CREATED:
                del exist[path]
                is_watched = True
            if path in child and event_type == _DELETED:
                del child[path]
                is_watched = True
            if is_watched:
                missed.append((zxid, event_type, path, guard))
            if event_type != _CHANGED:
                parent = parent_of(path)
                is_watched = parent in persistent
                if parent in child:
                    del child[parent]
                    is_watched = True
                if is_watched:
                    missed.append((zxid, _CHILDREN, parent, parent_guard))
        found = MissedEvents(list(data), list(exist), list(child))
        found.events = missed
        return found


def _is_below(path: str, tops: set[str]) -> bool:
    while path not in tops:
        if path == "/":
            return False
        path = parent_of(path)
    return True
