"""The watches of a client, and the requests that register them again after a reconnect.

The module does no I/O. It stores the one-shot watches by kind and path, and the persistent ones by
path. As on the server, an event removes the one-shot watches that it triggers. A persistent watch
receives each event once and in order, even if the server sends some of them again; the module
`zk_resume` removes those duplicates.

Source: ZooKeeper's `ZKWatchManager`.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from typing import Final, NamedTuple

from duolog_protocol.types import EventType, KeeperState, WatcherType
from duolog_protocol.zk.zk_messages import SetWatchesRequest

from .resume import Position

MAX_SET_WATCHES_BYTES: Final = 128 * 1024


class WatchedEvent(NamedTuple):
    """An event of a watch. With the type `NONE` it is about the session; see `state`."""

    type: EventType
    state: KeeperState
    path: str
    zxid: int = -1
    """zxid of the transaction that caused it; -1 if the client created the event itself, and with
    ZooKeeper 3.8."""


Watcher = Callable[[WatchedEvent], object]
Delivery = tuple[Watcher, WatchedEvent]


class WatchKind(Enum):
    """Subject of a one-shot watch: the data, the existence or the children of a znode."""

    DATA = "data"
    EXIST = "exist"
    CHILD = "child"


_FIRED_BY: Final[dict[EventType, tuple[WatchKind, ...]]] = {
    EventType.CREATED: (WatchKind.DATA, WatchKind.EXIST),
    EventType.CHANGED: (WatchKind.DATA, WatchKind.EXIST),
    EventType.DELETED: (WatchKind.DATA, WatchKind.EXIST, WatchKind.CHILD),
    EventType.CHILD: (WatchKind.CHILD,),
}
_REMOVED_WITH: Final[dict[WatcherType, tuple[WatchKind, ...]]] = {
    WatcherType.CHILDREN: (WatchKind.CHILD,),
    WatcherType.DATA: (WatchKind.DATA, WatchKind.EXIST),
    WatcherType.ANY: tuple(WatchKind),
}


class PersistentWatch:
    """One watcher of one path, and its position in the sequence of events."""

    __slots__ = ("after_zxid", "armed", "chunk", "path", "position", "recursive", "watcher")

    def __init__(self, path: str, watcher: Watcher, *, recursive: bool, after_zxid: int) -> None:
        self.path = path
        self.recursive = recursive
        self.watcher = watcher
        self.after_zxid = after_zxid
        """Receive the events after this zxid; -1: those after the watch was armed."""
        self.position: Position[WatchedEvent] = Position(after_zxid)
        self.armed = False
        """The server has confirmed the watch. It is registered again after a reconnect."""
        self.chunk = 0
        """Number of the last request that registered it again."""

    def go_back(self, zxid: int) -> WatchedEvent:
        """Continue at the lower zxid of a server that has lost data. Returns COMPACTED."""
        self.after_zxid = zxid
        self.position = Position(zxid)
        return _gap(self, zxid)


class WatchRegistry:
    """All watches of one client."""

    def __init__(self) -> None:
        self._one_shot: dict[WatchKind, dict[str, list[Watcher]]] = {kind: {} for kind in WatchKind}
        self._persistent: dict[str, list[PersistentWatch]] = {}
        self._recursive: dict[str, list[PersistentWatch]] = {}
        self._pending: set[PersistentWatch] = set()
        """Watches with `after_zxid` whose request is outstanding on this connection, including
        cancelled ones. The events that the server sends for them can repeat events of other
        watches."""
        self._chunk = 0
        """Number of the registration request that the server is answering."""
        self.has_replay = True
        """Whether the server sends missed events. Otherwise a watch gets COMPACTED for them."""

    # ---- one-shot ------------------------------------------------------------------------------

    def add(self, kind: WatchKind, path: str, watcher: Watcher) -> None:
        """Add a one-shot watch. A watcher that was added twice is called once."""
        watchers = self._one_shot[kind].setdefault(path, [])
        if watcher not in watchers:
            watchers.append(watcher)

    def forget(self, path: str, watcher: Watcher) -> None:
        """Remove a one-shot watcher from a path. Idempotent."""
        for table in self._one_shot.values():
            watchers = table.get(path)
            if watchers is not None and watcher in watchers:
                watchers.remove(watcher)
                if not watchers:
                    del table[path]

    def has_any(self, path: str) -> bool:
        """Return whether a path has a watch of any kind."""
        is_persistent = path in self._persistent or path in self._recursive
        return is_persistent or any(path in each for each in self._one_shot.values())

    # ---- persistent ----------------------------------------------------------------------------

    def add_persistent(self, watch: PersistentWatch) -> None:
        """Add a persistent watch before its request is sent.

        Its events are held until `on_armed`.
        """
        table = self._recursive if watch.recursive else self._persistent
        table.setdefault(watch.path, []).append(watch)
        watch.position.hold()

    def on_armed(self, watch: PersistentWatch, zxid: int) -> list[Delivery]:
        """Record the response to its request. Returns the held events, in order."""
        watch.armed = True
        events = watch.position.release(zxid)
        if not self.has_replay and watch.after_zxid < zxid:
            events = [_gap(watch, zxid)]
        return [] if watch.after_zxid < 0 else [(watch.watcher, event) for event in events]

    def on_pending(self, watch: PersistentWatch, pending: bool) -> None:
        """Record that the request for a watch with `after_zxid` was sent, or was answered."""
        if pending:
            self._pending.add(watch)
        else:
            self._pending.discard(watch)

    def remove_persistent(self, watch: PersistentWatch) -> bool:
        """Remove a persistent watch. Returns whether it was the last of its kind on its path.

        Idempotent. The events that it has requested still arrive.
        """
        table = self._recursive if watch.recursive else self._persistent
        watches = table.get(watch.path, [])
        if watch not in watches:
            return False
        watches.remove(watch)
        if watches:
            return False
        del table[watch.path]
        return True

    def is_wanted(self, watch: PersistentWatch) -> bool:
        """Return whether the watch was added and not removed. Its response may arrive later."""
        table = self._recursive if watch.recursive else self._persistent
        return watch in table.get(watch.path, ())

    def is_last(self, watch: PersistentWatch) -> bool:
        """Return whether there is no other watch of its kind on its path."""
        table = self._recursive if watch.recursive else self._persistent
        return all(other is watch for other in table.get(watch.path, ()))

    # ---- events from the server --------------------------------------------------------------

    def on_event(self, event: WatchedEvent) -> list[Watcher]:
        """Return the watchers to call for an event now. The one-shot ones are removed."""
        found: list[Watcher] = []
        for kind in _FIRED_BY.get(event.type, ()):
            found += self._one_shot[kind].pop(event.path, ())
        replaying = bool(self._pending)
        for watch in self._persistent_for(event):
            key = (event.type, event.path)
            position = watch.position
            if not self.has_replay:
                found += [watch.watcher] if position.take_once(event.zxid) else []
            elif position.take(event, event.zxid, key, replaying=replaying, chunk=self._chunk):
                found.append(watch.watcher)
        return list(dict.fromkeys(found))

    def implied_by(self, event: WatchedEvent) -> list[Delivery]:
        """Remove and return the watches on children that an event of a recursive watch triggers.

        In ZooKeeper 3.8, a recursive watch replaces these watches on its path (ZOOKEEPER-4466).
        """
        if self.has_replay or event.type not in (EventType.CREATED, EventType.DELETED):
            return []
        parent = event.path.rpartition("/")[0] or "/"
        if parent not in self._recursive or parent == event.path:
            return []
        implied = event._replace(type=EventType.CHILD, path=parent)
        return [(each, implied) for each in self._one_shot[WatchKind.CHILD].pop(parent, ())]

    def _persistent_for(self, event: WatchedEvent) -> Iterator[PersistentWatch]:
        yield from self._persistent.get(event.path, ())
        if event.type is EventType.COMPACTED:
            yield from self._recursive.get(event.path, ())
        elif event.type is not EventType.CHILD and self._recursive:
            for path in _self_and_ancestors(event.path):
                yield from self._recursive.get(path, ())

    # ---- reconnects ----------------------------------------------------------------------------

    def hold_all(self) -> None:
        """Hold the events of all persistent watches, because a new connection begins.

        The server will send the missed events from the beginning, even if it had begun to send them
        on the last connection.
        """
        self._pending.clear()
        for watch in self._all_persistent():
            watch.position.hold()

    def release_all(self, zxid: int, since_zxid: int = -1) -> list[Delivery]:
        """All watches are registered again, for the events after `since_zxid`.

        Returns the missed events up to `zxid`, in order per watch.
        """
        self._chunk = 0
        has_gap = not self.has_replay and since_zxid < zxid
        return [
            (watch.watcher, event)
            for watch in self._all_persistent()
            if watch.armed
            for event in watch.position.release(zxid, watch.chunk) + [_gap(watch, zxid)] * has_gap
        ]

    def begin_chunk(self, chunk: int) -> None:
        """Record that the request with this number (from 0) of `to_register` is sent now."""
        self._chunk = chunk

    def to_register(self, relative_zxid: int) -> Iterator[SetWatchesRequest]:
        """Yield requests that register all watches again, each of at most MAX_SET_WATCHES_BYTES."""
        tables: tuple[Iterable[str], ...] = (
            self._one_shot[WatchKind.DATA],
            self._one_shot[WatchKind.EXIST],
            self._one_shot[WatchKind.CHILD],
            _armed_paths(self._persistent),
            _armed_paths(self._recursive),
        )
        none: dict[str, list[PersistentWatch]] = {}
        persistent = (none, none, none, self._persistent, self._recursive)

        request = _empty_request(relative_zxid)
        size = chunk = 0
        for at, paths in enumerate(tables):
            for path in paths:
                if size and size + len(path) > MAX_SET_WATCHES_BYTES:
                    yield request
                    request, size = _empty_request(relative_zxid), 0
                    chunk += 1

                # The lists follow the zxid. A character takes up to four bytes in UTF-8.
                request[1 + at].append(path)  # type: ignore[union-attr]
                size += 4 * len(path)
                for watch in persistent[at].get(path, ()):
                    watch.chunk = chunk

        if size:
            yield request

    # ---- removal
    # -----------------------------------------------------------------------------------

    def take_all(self) -> list[tuple[str, Watcher]]:
        """Remove all armed watches, because the session has ended.

        Returns (path, watcher) pairs.
        """
        found: list[tuple[str, Watcher]] = []
        for one_shot in self._one_shot.values():
            for path, watchers in one_shot.items():
                found += [(path, watcher) for watcher in watchers]
            one_shot.clear()
        for watch in self._all_persistent():
            if watch.armed:
                found.append((watch.path, watch.watcher))
                self.remove_persistent(watch)
        return found

    def take_removed(self, path: str, kind: WatcherType) -> list[tuple[EventType, Watcher]]:
        """Remove the watches that the server has removed.

        Returns (event type, watcher) pairs to notify.
        """
        found: list[tuple[EventType, Watcher]] = []
        for each in _REMOVED_WITH.get(kind, ()):
            child = each is WatchKind.CHILD
            event_type = EventType.CHILD_WATCH_REMOVED if child else EventType.DATA_WATCH_REMOVED
            found += [(event_type, watcher) for watcher in self._one_shot[each].pop(path, ())]
        for of_kind, table in (
            (WatcherType.PERSISTENT, self._persistent),
            (WatcherType.PERSISTENT_RECURSIVE, self._recursive),
        ):
            if kind in (of_kind, WatcherType.ANY):
                for watch in list(table.get(path, ())):
                    found.append((EventType.PERSISTENT_WATCH_REMOVED, watch.watcher))
                    self.remove_persistent(watch)
        return found

    @property
    def count(self) -> int:
        """Total number of watches."""
        one_shot = sum(len(each) for table in self._one_shot.values() for each in table.values())
        return one_shot + len(self._all_persistent())

    def _all_persistent(self) -> list[PersistentWatch]:
        return [
            watch
            for table in (self._persistent, self._recursive)
            for watches in table.values()
            for watch in watches
        ]


def _gap(watch: PersistentWatch, zxid: int) -> WatchedEvent:
    return WatchedEvent(EventType.COMPACTED, KeeperState.SYNC_CONNECTED, watch.path, zxid)


def _empty_request(relative_zxid: int) -> SetWatchesRequest:
    return SetWatchesRequest(relative_zxid, [], [], [], [], [], True)


def _armed_paths(table: dict[str, list[PersistentWatch]]) -> Iterator[str]:
    for path, watches in table.items():
        if any(watch.armed for watch in watches):
            yield path


def _self_and_ancestors(path: str) -> Iterator[str]:
    yield path
    while path != "/":
        path = path[: path.rfind("/")] or "/"
        yield path
