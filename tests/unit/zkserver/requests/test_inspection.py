"""The lists that operators can request from the core: content, order and maximum length."""

from typing import Any, cast

import pytest

from duolog_protocol.types import EventType
from zkserver.requests.connection import Codec, Connection
from zkserver.requests.inspection import CoreInspection, bounded
from zkserver.requests.watches import CHILD, DATA, PERSISTENT, RECURSIVE, Watches
from zkserver.tree.session_tracker import Session
from zkserver.tree.state import ReplicatedState


class EventCodec:
    """Encodes an event as its path."""

    def event(self, zxid: int, event_type: int, path: str) -> bytes:
        return path.encode()


class WatchedState:
    """A state with sessions and watches."""

    def __init__(self) -> None:
        self.state = ReplicatedState()
        self.watches = Watches()
        self.inspection = CoreInspection(self.state, self.watches)

    def session(self, session_id: int, *, deadline_ms: int = 1000) -> Connection:
        session = Session(session_id, 4000)
        session.bucket_ms = deadline_ms
        connection = Connection(cast(Codec, EventCodec()), f"peer:{session_id}")
        connection.session, session.connection = session, connection
        self.state.sessions[session_id] = session
        return connection


def test_sessions_are_listed_by_their_deadline() -> None:
    world = WatchedState()
    for session_id, deadline_ms in ((1, 3000), (2, 2000), (3, 3000)):
        world.session(session_id, deadline_ms=deadline_ms)
    assert world.inspection.session_deadlines(3) == ([(2000, [2]), (3000, [1, 3])], True)
    assert world.inspection.session_deadlines(2) == ([(2000, [2]), (3000, [1])], False)


def test_ephemerals_are_listed_by_session() -> None:
    world = WatchedState()
    for session_id, paths in ((1, ["/a", "/b"]), (2, []), (3, ["/c"])):
        connection = world.session(session_id)
        assert connection.session is not None
        connection.session.ephemerals = dict.fromkeys(paths)
    assert world.inspection.ephemerals(3) == ([(1, ["/a", "/b"]), (3, ["/c"])], True)
    assert world.inspection.ephemerals(2) == ([(1, ["/a", "/b"])], False)
    assert world.inspection.ephemerals(1) == ([(1, ["/a"])], False)


def test_watches_are_listed_by_session_and_by_path_without_duplicates() -> None:
    world = WatchedState()
    first, second = world.session(1), world.session(2)
    for kind, path, connection in (
        (DATA, "/a", first),
        (CHILD, "/a", first),
        (CHILD, "/a", second),
        (PERSISTENT, "/b", second),
        (RECURSIVE, "/a", second),
        (RECURSIVE, "/c", first),
    ):
        world.watches.add(kind, path, connection)
    inspection = world.inspection
    assert inspection.watches_by_session(9) == ([(1, ["/a", "/c"]), (2, ["/a", "/b"])], True)
    assert inspection.watches_by_path(9) == ([("/a", [1, 2]), ("/b", [2]), ("/c", [1])], True)
    assert inspection.watches_by_path(1) == ([("/a", [1])], False)
    assert inspection.watch_summary() == (2, 5, 6)
    world.watches.remove_connection(second)
    assert inspection.watch_summary() == (1, 3, 3)


def test_events_are_counted_by_kind_and_by_connection() -> None:
    world = WatchedState()
    first, second = world.session(1), world.session(2)
    for connection in (first, second):
        world.watches.add(DATA, "/a", connection)
    world.watches.add(CHILD, "/", first)
    changes = [
        (7, EventType.CHANGED, "/a", None, None),
        (8, EventType.CREATED, "/b", None, None),
    ]
    to_flush: dict[Connection, None] = {}
    world.watches.fire(changes, to_flush)
    fired: Any = {
        kind: (each.count, each.total) for kind, each in world.inspection.notified_counts.items()
    }
    assert fired == {
        EventType.CREATED: (0, 0),
        EventType.DELETED: (0, 0),
        EventType.CHANGED: (1, 2),
        EventType.CHILD: (1, 1),
    }
    assert (first.event_count, second.event_count) == (2, 1)


@pytest.mark.parametrize("limit", range(1, 8))
def test_length_of_a_list_is_limited(limit: int) -> None:
    groups: list[tuple[str, list[int]]] = [("a", [1, 2]), ("b", []), ("c", [3]), ("d", [4, 5, 6])]
    whole = [value for _, values in groups for value in values]
    taken, complete = bounded(groups, limit)
    assert [value for _, values in taken for value in values] == whole[:limit]
    assert complete == (limit >= len(whole))


def test_limited_list_reads_at_most_one_more_value() -> None:
    read: list[int] = []

    def values() -> Any:
        for value in range(1000):
            read.append(value)
            yield value

    assert not bounded([("a", values())], 3).complete
    assert len(read) <= 4
