"""`WatchRegistry`: which watchers receive an event, and which watches are registered again."""

from duolog.zk.pure.watches import (
    MAX_SET_WATCHES_BYTES,
    PersistentWatch,
    WatchedEvent,
    Watcher,
    WatchKind,
    WatchRegistry,
)
from duolog_protocol.types import EventType, KeeperState, WatcherType


def event(kind: EventType, path: str, zxid: int = 5) -> WatchedEvent:
    return WatchedEvent(kind, KeeperState.SYNC_CONNECTED, path, zxid)


def names(registry: WatchRegistry, kind: EventType, path: str, zxid: int = 5) -> list[str]:
    return [watcher.__name__ for watcher in registry.on_event(event(kind, path, zxid))]  # type: ignore[attr-defined]


def data(_event: WatchedEvent) -> None: ...
def exist(_event: WatchedEvent) -> None: ...
def child(_event: WatchedEvent) -> None: ...
def lasting(_event: WatchedEvent) -> None: ...
def subtree(_event: WatchedEvent) -> None: ...


def persistent(
    registry: WatchRegistry,
    path: str,
    watcher: Watcher,
    *,
    recursive: bool = False,
    armed_at: int = 1,
) -> PersistentWatch:
    watch = PersistentWatch(path, watcher, recursive=recursive, after_zxid=-1)
    registry.add_persistent(watch)
    assert registry.on_armed(watch, armed_at) == []
    return watch


def full() -> WatchRegistry:
    registry = WatchRegistry()
    registry.add(WatchKind.DATA, "/a", data)
    registry.add(WatchKind.EXIST, "/a", exist)
    registry.add(WatchKind.CHILD, "/a", child)
    persistent(registry, "/a", lasting)
    persistent(registry, "/", subtree, recursive=True)
    return registry


def test_one_shot_watches_fire_once_and_persistent_ones_remain() -> None:
    registry = full()
    assert names(registry, EventType.CHANGED, "/a") == ["data", "exist", "lasting", "subtree"]
    assert names(registry, EventType.CHANGED, "/a", 6) == ["lasting", "subtree"]
    assert names(registry, EventType.CHILD, "/a", 7) == ["child", "lasting"]
    assert names(registry, EventType.CHILD, "/a", 8) == ["lasting"]
    assert names(registry, EventType.CREATED, "/a/b/c", 9) == ["subtree"]


def test_a_deletion_triggers_all_one_shot_watches_of_the_path() -> None:
    registry = full()
    found = names(registry, EventType.DELETED, "/a")
    assert found == ["data", "exist", "child", "lasting", "subtree"]
    assert registry.count == 2


def test_a_watcher_that_was_added_twice_fires_once() -> None:
    registry = WatchRegistry()
    registry.add(WatchKind.DATA, "/a", data)
    registry.add(WatchKind.DATA, "/a", data)
    registry.add(WatchKind.EXIST, "/a", data)
    assert names(registry, EventType.DELETED, "/a") == ["data"]


def test_a_forgotten_watcher_is_not_called() -> None:
    registry = full()
    registry.forget("/a", data)
    registry.forget("/a", data)
    registry.forget("/none", data)
    assert names(registry, EventType.CHANGED, "/a") == ["exist", "lasting", "subtree"]


def test_watches_are_registered_again_in_requests_of_limited_size() -> None:
    registry = full()
    (request,) = registry.to_register(9)
    assert request == (9, ["/a"], ["/a"], ["/a"], ["/a"], ["/"], True)
    for index in range(20_000):
        registry.add(WatchKind.CHILD, f"/{index:0100d}", child)
    requests = list(registry.to_register(9))
    assert len(requests) > 10
    assert sum(len(each.child_watches) for each in requests) == 20_001
    assert all(sum(map(len, each.child_watches)) <= MAX_SET_WATCHES_BYTES for each in requests)


def test_a_watch_that_is_not_armed_yet_survives_the_session() -> None:
    registry = WatchRegistry()
    watch = PersistentWatch("/a", lasting, recursive=False, after_zxid=3)
    registry.add_persistent(watch)
    assert list(registry.to_register(9)) == []
    assert registry.take_all() == []
    assert names(registry, EventType.CHANGED, "/a", 4) == []
    assert [told.zxid for _, told in registry.on_armed(watch, 5)] == [4]


def test_events_replayed_for_a_removed_watch_are_not_delivered_to_others() -> None:
    """The server replays them until its response arrives or the connection ends."""
    for end in ("answer", "connection"):
        registry = WatchRegistry()
        persistent(registry, "/a", lasting)
        assert names(registry, EventType.CHANGED, "/a", 4) == ["lasting"]
        cancelled = PersistentWatch("/a", subtree, recursive=False, after_zxid=3)
        registry.add_persistent(cancelled)
        registry.on_pending(cancelled, True)
        registry.remove_persistent(cancelled)
        assert names(registry, EventType.CHANGED, "/a", 4) == []
        if end == "answer":
            registry.on_pending(cancelled, False)
        else:
            registry.hold_all()
            assert registry.release_all(4) == []
        assert names(registry, EventType.CHANGED, "/a", 5) == ["lasting"]
        assert names(registry, EventType.CHANGED, "/a", 5) == ["lasting"], (
            "two changes in one transaction"
        )


def test_take_all_removes_all_watches() -> None:
    registry = full()
    assert {path for path, _ in registry.take_all()} == {"/a", "/"}
    assert registry.count == 0
    assert list(registry.to_register(1)) == []


def test_a_removed_persistent_watch_receives_no_events() -> None:
    registry = WatchRegistry()
    watch = persistent(registry, "/", subtree, recursive=True)
    other = persistent(registry, "/", lasting, recursive=True)
    assert not registry.remove_persistent(watch)
    assert not registry.remove_persistent(watch)
    assert names(registry, EventType.CREATED, "/x") == ["lasting"]
    assert registry.remove_persistent(other)


def test_take_removed_removes_watches_by_type() -> None:
    registry = full()
    found = registry.take_removed("/a", WatcherType.DATA)
    assert found == [
        (EventType.DATA_WATCH_REMOVED, data),
        (EventType.DATA_WATCH_REMOVED, exist),
    ]
    found = registry.take_removed("/a", WatcherType.CHILDREN)
    assert found == [(EventType.CHILD_WATCH_REMOVED, child)]
    found = registry.take_removed("/a", WatcherType.PERSISTENT)
    assert found == [(EventType.PERSISTENT_WATCH_REMOVED, lasting)]
    assert registry.take_removed("/", WatcherType.PERSISTENT) == []
    found = registry.take_removed("/", WatcherType.ANY)
    assert found == [(EventType.PERSISTENT_WATCH_REMOVED, subtree)]
    assert registry.count == 0


def test_compacted_events_go_to_the_persistent_watches_of_the_same_path() -> None:
    registry = full()
    persistent(registry, "/a", subtree, recursive=True)
    assert names(registry, EventType.COMPACTED, "/a") == ["lasting", "subtree"]
    assert names(registry, EventType.COMPACTED, "/a/b", 6) == []
    assert registry.count == 6


def test_events_replayed_for_one_watch_are_not_repeated_for_another() -> None:
    registry = WatchRegistry()
    persistent(registry, "/a", lasting, armed_at=10)
    assert names(registry, EventType.CHANGED, "/a", 12) == ["lasting"]
    late = PersistentWatch("/a", subtree, recursive=True, after_zxid=3)
    registry.add_persistent(late)
    registry.on_pending(late, True)
    assert names(registry, EventType.CHANGED, "/a", 14) == ["lasting"]  # not part of the replay
    for zxid in (5, 9, 12, 14):
        assert names(registry, EventType.CHANGED, "/a", zxid) == []
    registry.on_pending(late, False)
    assert [told.zxid for _, told in registry.on_armed(late, 15)] == [5, 9, 12, 14]
    assert names(registry, EventType.CHANGED, "/a", 16) == ["lasting", "subtree"]


def test_an_event_replayed_by_two_requests_is_delivered_once() -> None:
    registry = WatchRegistry()
    persistent(registry, "/a", subtree, recursive=True)
    for number in range(MAX_SET_WATCHES_BYTES // 400):
        persistent(registry, f"/{number:0100}", lasting)
    persistent(registry, "/a/y", lasting)
    registry.hold_all()
    requests = list(registry.to_register(3))
    last = len(requests) - 1
    assert last > 0
    assert requests[0].persistent_recursive_watches == []
    for chunk, paths in ((last - 1, ["/a/y"]), (last, ["/a/x", "/a/y"])):
        registry.begin_chunk(chunk)
        for path in paths:
            assert registry.on_event(event(EventType.CHANGED, path, 20)) == []
    told = [each.path for watcher, each in registry.release_all(30) if watcher is subtree]
    assert told == ["/a/x", "/a/y"]
