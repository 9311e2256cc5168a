"""Stores the watches of all connections, and finds those that a change fires.

There are one-shot data and child watches, persistent ones, and persistent recursive ones. The table
shows which watches a change of the path p fires, and with which event. "Recursive" means the
recursive watches on p and on all its ancestors.

    change            watches that fire                            event
    p is created      data and persistent on p; recursive          CREATED p
    p is deleted      data, child and persistent on p; recursive   DELETED p
    p gets new data   data and persistent on p; recursive          CHANGED p

After those events, the creation or deletion of p also fires the child watches and the persistent
watches on the parent of p, with the event CHILD for the parent. Recursive watches never get a CHILD
event (ZOOKEEPER-4475).

A connection gets one event per change and path, even if it has several watches on that path.

Source: ZooKeeper `WatchManager`, and `PathParentIterator` for recursive watches.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from duolog_protocol.types import EventType
from duolog_protocol.zk.paths import parent_of

from ..access.auth import acl_allows
from ..tree.datatree import READ
from ..tree.state import AclList, Change
from .connection import Connection
from .tally import Tally

DATA: Final = 0
CHILD: Final = 1
PERSISTENT: Final = 2
RECURSIVE: Final = 3
_CREATED: Final = int(EventType.CREATED)
_DELETED: Final = int(EventType.DELETED)
_CHANGED: Final = int(EventType.CHANGED)
_CHILDREN: Final = int(EventType.CHILD)

Watchers = dict[Connection, None]
"""Connections in the order of registration. Not a set: its order would depend on addresses."""


def parts_of(path: str) -> int:
    """Return how many extra watches a long path counts as, so that the limit also bounds memory."""
    return len(path) // 4096


class Watches:
    """All watches of one server."""

    def __init__(self) -> None:
        self._tables: tuple[dict[str, Watchers], ...] = ({}, {}, {}, {})
        self.count = 0
        self.notified_counts: Final = {
            kind: Tally() for kind in (_CREATED, _DELETED, _CHANGED, _CHILDREN)
        }
        """Number of connections notified per event, by event type."""

    def add(self, kind: int, path: str, connection: Connection) -> None:
        """Register a watch, unless the connection already has it."""
        if (kind, path) in connection.watched:
            return
        connection.watched[kind, path] = None
        connection.watch_parts += parts_of(path)
        self._tables[kind].setdefault(path, {})[connection] = None
        self.count += 1

    def has(self, kind: int, path: str, connection: Connection) -> bool:
        """Return whether a connection has a watch."""
        return (kind, path) in connection.watched

    def remove(self, kind: int, path: str, connection: Connection) -> bool:
        """Remove a watch. Returns whether it existed."""
        if (kind, path) not in connection.watched:
            return False
        del connection.watched[kind, path]
        connection.watch_parts -= parts_of(path)
        self._drop(kind, path, connection)
        self.count -= 1
        return True

    def remove_connection(self, connection: Connection) -> None:
        """Remove all watches of a connection that has ended (ZOOKEEPER-1382)."""
        for kind, path in connection.watched:
            self._drop(kind, path, connection)
        self.count -= len(connection.watched)
        connection.watched.clear()
        connection.watch_parts = 0

    def _drop(self, kind: int, path: str, connection: Connection) -> None:
        table = self._tables[kind]
        watchers = table[path]
        del watchers[connection]
        if not watchers:
            del table[path]

    def take_node_watchers(self, path: str, *, deleted: bool) -> Watchers:
        """Return the watchers of a created, changed or deleted node. Removes one-shot watches."""
        data, child, persistent, recursive = self._tables
        watchers: Watchers = {}
        if path in data:
            watchers.update(self._take(DATA, path))
        if deleted and path in child:
            watchers.update(self._take(CHILD, path))
        if path in persistent:
            watchers.update(persistent[path])

        # A recursive watch fires for its own node and for everything below it.
        if recursive:
            ancestor = path
            while True:
                if ancestor in recursive:
                    watchers.update(recursive[ancestor])
                if ancestor == "/":
                    break
                ancestor = parent_of(ancestor)
        return watchers

    def take_child_watchers(self, parent: str) -> Watchers:
        """Return the watchers of a node whose children have changed. Removes one-shot watches."""
        watchers: Watchers = {}
        if parent in self._tables[CHILD]:
            watchers.update(self._take(CHILD, parent))
        if parent in self._tables[PERSISTENT]:
            watchers.update(self._tables[PERSISTENT][parent])
        return watchers

    def _take(self, kind: int, path: str) -> Watchers:
        watchers = self._tables[kind].pop(path)
        parts = parts_of(path)
        for connection in watchers:
            del connection.watched[kind, path]
            connection.watch_parts -= parts
        self.count -= len(watchers)
        return watchers

    def fire(self, changes: Iterable[Change], to_flush: dict[Connection, None]) -> None:
        """Append the events of changes that were just applied to the watchers' `out`.

        Must be called before any reply that contains these changes. Adds the connections to
        `to_flush`.
        """
        for zxid, event_type, path, guard, parent_guard in changes:
            watchers = self.take_node_watchers(path, deleted=event_type == _DELETED)
            if watchers:
                count = _send_event(watchers, zxid, event_type, path, guard, to_flush)
                self.notified_counts[event_type].add(count)

            # Creating or deleting a node also changes its parent's list of children.
            if event_type != _CHANGED:
                parent = parent_of(path)
                watchers = self.take_child_watchers(parent)
                if watchers:
                    count = _send_event(watchers, zxid, _CHILDREN, parent, parent_guard, to_flush)
                    self.notified_counts[_CHILDREN].add(count)

    @property
    def path_count(self) -> int:
        """Number of watched paths; a path counts once for each kind of watch on it."""
        return sum(map(len, self._tables))

    def by_path(self) -> Iterator[tuple[str, Watchers]]:
        """Yield every watched path once, with all its watchers."""
        for kind, table in enumerate(self._tables):
            earlier_tables = self._tables[:kind]
            for path in table:
                if not any(path in other for other in earlier_tables):
                    watchers: Watchers = {}
                    for other in self._tables[kind:]:
                        watchers.update(other.get(path, {}))
                    yield path, watchers

    def check_invariants(self) -> None:
        """Check that watches and connections agree. For tests and the simulator."""
        count = 0
        for kind, table in enumerate(self._tables):
            for path, watchers in table.items():
                assert watchers, (kind, path)
                for connection in watchers:
                    assert (kind, path) in connection.watched, (kind, path, connection)
                    assert not connection.closed, (path, connection)
                    count += 1
        assert count == self.count, (count, self.count)


def _send_event(
    watchers: Watchers,
    zxid: int,
    event_type: int,
    path: str,
    guard: AclList | None,
    to_flush: dict[Connection, None],
) -> int:
    """Append an event to the output of its watchers, and return how many were notified.

    `guard` is the node's ACL, or None if everyone may read the node. Clients without read
    permission don't get the event (CVE-2024-23944).
    """
    encoded: dict[type, bytes] = {}
    notified_count = 0
    for connection in watchers:
        if guard is not None and not acl_allows(guard, READ, connection.identities):
            continue

        # Encode the event only once per protocol, however many watchers there are.
        codec_type = type(connection.codec)
        event = encoded.get(codec_type)
        if event is None:
            event = connection.codec.event(zxid, event_type, path)
            encoded[codec_type] = event

        connection.out.append(event)
        connection.event_count += 1
        notified_count += 1
        to_flush[connection] = None
    return notified_count
