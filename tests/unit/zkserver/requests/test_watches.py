"""Watches: which events they fire, their order relative to replies, and missed events."""

from duolog_protocol.error_codes import ZkErrorCode as Code
from duolog_protocol.types import Acl, AddWatchMode, EventType, WatcherType
from duolog_protocol.zk import zk_messages as zk
from zkserver.requests.config import CoreConfig

from ..core_support import CHANGED, CHILD, CREATED, DELETED, Client, Reply, Seen, Server, op

RECURSIVE = AddWatchMode.PERSISTENT_RECURSIVE
PERSISTENT = AddWatchMode.PERSISTENT


def take_events(client: Client) -> list[tuple[int, str]]:
    return [(each.type, each.path) for each in client.take() if isinstance(each, Seen)]


def add_watch(client: Client, path: str, mode: int, after_zxid: int = -1) -> Reply:
    return client.ask(zk.ADD_WATCH, zk.AddWatchRequest(path, mode, after_zxid))


def test_watch_fires_once_and_before_the_reply_to_the_change() -> None:
    client = Server().client()
    client.create("/a")
    client.get("/a", watch=True)
    client.take()
    changed = client.set("/a", b"1")
    event, reply = client.take()
    assert event == Seen(changed.zxid, CHANGED, "/a") and isinstance(reply, Reply)
    client.set("/a", b"2")
    assert take_events(client) == []


def test_event_precedes_a_read_of_the_changed_data() -> None:
    server = Server()
    reader, writer = server.client(), server.client()
    writer.create("/a")
    reader.get("/a", watch=True)
    reader.take()
    writer.send((zk.SET_DATA, zk.SetDataRequest("/a", b"new", -1)))
    reader.send((zk.GET_DATA, zk.GetDataRequest("/a", False)))
    assert [type(each) for each in reader.take()] == [Reply], "the change is not durable yet"
    server.sync()
    reader.get("/a")
    assert [type(each) for each in reader.take()] == [Seen, Reply]


def test_events_of_each_kind_of_watch() -> None:
    server = Server()
    watcher, writer = server.client(), server.client()
    watcher.exists("/a", watch=True)
    watcher.children("/", watch=True)
    watcher.take()
    writer.create("/a")
    assert take_events(watcher) == [(CREATED, "/a"), (CHILD, "/")]
    watcher.get("/a", watch=True)
    watcher.children("/a", watch=True)
    watcher.take()
    writer.set("/a", b"")
    assert take_events(watcher) == [(CHANGED, "/a")]
    watcher.get("/a", watch=True)
    watcher.take()
    writer.delete("/a")
    assert take_events(watcher) == [(DELETED, "/a")], "two watches must produce one event"


def test_failed_requests_and_acl_changes_fire_no_events() -> None:
    server = Server()
    watcher, writer = server.client(), server.client()
    writer.create("/a")
    watcher.get("/a", watch=True)
    watcher.get("/missing", watch=True)
    watcher.take()
    writer.set("/a", b"", 7)
    writer.multi(op(zk.MultiKind.SET_DATA, "/a", b""), op(zk.MultiKind.CHECK, "/a", version=9))
    writer.ask(zk.SET_ACL, zk.SetAclRequest("/a", (Acl(31, "world", "anyone"),), -1))
    writer.create("/missing")
    assert take_events(watcher) == [], "a failed get must not add a watch"


def test_multi_fires_an_event_for_each_change() -> None:
    server = Server()
    watcher, writer = server.client(), server.client()
    add_watch(watcher, "/", RECURSIVE)
    watcher.take()
    done = writer.multi(
        op(zk.MultiKind.CREATE, "/a"),
        op(zk.MultiKind.SET_DATA, "/a", b"1"),
        op(zk.MultiKind.DELETE, "/a"),
    )
    assert watcher.take() == [
        Seen(done.zxid, CREATED, "/a"),
        Seen(done.zxid, CHANGED, "/a"),
        Seen(done.zxid, DELETED, "/a"),
    ]


def test_persistent_watches_stay_and_recursive_ones_fire_no_child_events() -> None:
    server = Server()
    one, deep, writer = server.client(), server.client(), server.client()
    writer.create("/a")
    add_watch(one, "/a", PERSISTENT)
    add_watch(deep, "/a", RECURSIVE)
    one.take()
    deep.take()
    writer.create("/a/b")
    writer.set("/a/b", b"")
    writer.set("/a", b"")
    writer.delete("/a/b")
    writer.create("/x")
    assert take_events(one) == [(CHILD, "/a"), (CHANGED, "/a"), (CHILD, "/a")]
    expected = [(CREATED, "/a/b"), (CHANGED, "/a/b"), (CHANGED, "/a"), (DELETED, "/a/b")]
    assert take_events(deep) == expected
    assert add_watch(one, "/a", 7).code == Code.BAD_ARGUMENTS


def test_watches_end_with_their_connection() -> None:
    server = Server()
    watcher = server.client()
    watcher.exists("/a", watch=True)
    add_watch(watcher, "/", RECURSIVE)
    assert server.core.status().watch_count == 2
    watcher.lose()
    assert server.core.status().watch_count == 0


def test_watches_are_checked_and_removed_by_type() -> None:
    server = Server()
    client, writer = server.client(), server.client()
    writer.create("/a")
    client.get("/a", watch=True)
    client.children("/a", watch=True)
    add_watch(client, "/a", PERSISTENT)

    def ask(api: object, watcher_type: int) -> int:
        return client.ask(api, zk.WatchesRequest("/a", watcher_type)).code

    assert ask(zk.CHECK_WATCHES, WatcherType.DATA) == 0
    assert ask(zk.CHECK_WATCHES, WatcherType.PERSISTENT_RECURSIVE) == Code.NO_WATCHER
    assert ask(zk.REMOVE_WATCHES, WatcherType.DATA) == 0
    assert ask(zk.REMOVE_WATCHES, WatcherType.DATA) == Code.NO_WATCHER
    assert ask(zk.REMOVE_WATCHES, 6) == Code.BAD_ARGUMENTS
    client.take()
    writer.set("/a", b"")
    assert take_events(client) == [(CHANGED, "/a")], "the persistent watch must remain"
    assert ask(zk.REMOVE_WATCHES, WatcherType.ANY) == 0
    assert server.core.status().watch_count == 0


def test_number_of_watches_is_limited() -> None:
    client = Server(CoreConfig(max_watches_per_connection=3)).client()
    for path in ("/a", "/b", "/c", "/a"):
        client.exists(path, watch=True)
    assert client.server.core.status().watch_count == 3
    assert client.exists("/d", watch=True).code == Code.QUOTA_EXCEEDED
    assert client.exists("/e", watch=True).code == Code.QUOTA_EXCEEDED
    assert client.server.over_watch_limit == [client.connection], "reported once"


def test_a_cache_may_watch_the_data_and_the_children_of_a_million_znodes() -> None:
    assert CoreConfig().max_watches_per_connection >= 2 * 1_000_000


def test_exists_needs_read_permission_and_then_sets_no_watch() -> None:
    server = Server()
    owner, stranger = server.client((("digest", "bob:x"),)), server.client()
    owner.create("/secret", acl=(Acl(31, "digest", "bob:x"),))
    assert owner.exists("/secret").code == 0
    assert stranger.exists("/secret", watch=True).code == Code.NO_AUTH
    assert server.core.status().watch_count == 0


def test_events_need_read_permission() -> None:
    """CVE-2024-23944: a recursive watch must not reveal paths that the client cannot read."""
    server = Server()
    owner = server.client((("digest", "bob:x"),))
    stranger, admin = server.client(), server.client((("super", ""),))
    for client in (owner, stranger, admin):
        add_watch(client, "/", RECURSIVE)
        client.take()
    private = (Acl(31, "digest", "bob:x"),)
    owner.create("/secret", acl=private)
    owner.set("/secret", b"")
    owner.delete("/secret")
    received = [(CREATED, "/secret"), (CHANGED, "/secret"), (DELETED, "/secret")]
    assert take_events(owner) == received
    assert take_events(admin) == received
    assert take_events(stranger) == []


def reconnect(client: Client) -> Client:
    client.lose()
    again = Client(client.server)
    again.connect(session_id=client.session_id, password=client.password)
    again.take()
    return again


def set_watches(client: Client, zxid: int, *, resume: bool, **lists: list[str]) -> list[object]:
    names = ("data", "exist", "child", "persistent", "recursive")
    request = zk.SetWatchesRequest(zxid, *[lists.get(name, []) for name in names], resume)
    client.ask(zk.SET_WATCHES, request)
    return client.take()


def test_missed_events_need_read_permission() -> None:
    server = Server()
    owner, stranger = server.client((("digest", "bob:x"),)), server.client((("ip", "10.0.0.7"),))
    zxid = server.core.last_applied_zxid
    owner.create("/secret", acl=(Acl(31, "digest", "bob:x"),))
    owner.create("/open")
    for client, paths in (owner, ["/secret", "/open"]), (stranger, ["/open"]):
        received = set_watches(client, zxid, resume=True, recursive=["/"])
        assert [each.path for each in received if isinstance(each, Seen)] == paths


def test_set_watches_detects_missed_changes_by_stat_as_zookeeper_does() -> None:
    server = Server()
    client, writer = server.client(), server.client()
    for path in ("/same", "/changed", "/gone", "/parent", "/quiet"):
        writer.create(path)
    zxid = server.core.last_applied_zxid
    writer.set("/changed", b"")
    writer.delete("/gone")
    writer.create("/new")
    writer.create("/parent/child")
    client = reconnect(client)
    *events, reply = set_watches(
        client,
        zxid,
        resume=False,
        data=["/same", "/changed", "/gone"],
        exist=["/new", "/still-missing"],
        child=["/parent", "/quiet", "/gone"],
        persistent=["/changed"],
        recursive=["/"],
    )
    assert [(each.type, each.path) for each in events] == [
        (CHANGED, "/changed"),
        (DELETED, "/gone"),
        (CREATED, "/new"),
        (CHILD, "/parent"),
        (DELETED, "/gone"),
    ]
    assert isinstance(reply, Reply)
    writer.set("/same", b"")
    writer.create("/still-missing")
    writer.create("/quiet/child")
    received = take_events(client)
    assert (CHANGED, "/same") in received and (CREATED, "/still-missing") in received
    assert (CHILD, "/quiet") in received


def test_resumed_watch_receives_every_missed_event_once() -> None:
    server = Server()
    client, writer = server.client(), server.client()
    writer.create("/a")
    zxid = server.core.last_applied_zxid
    zxids = [
        writer.set("/a", b"1").zxid,
        writer.create("/a/b").zxid,
        writer.delete("/a/b").zxid,
        writer.delete("/a").zxid,
        writer.create("/a").zxid,
    ]
    client = reconnect(client)
    *events, _ = set_watches(client, zxid, resume=True, persistent=["/a"])
    assert events == [
        Seen(zxids[0], CHANGED, "/a"),
        Seen(zxids[1], CHILD, "/a"),
        Seen(zxids[2], CHILD, "/a"),
        Seen(zxids[3], DELETED, "/a"),
        Seen(zxids[4], CREATED, "/a"),
    ]
    *events, _ = set_watches(reconnect(client), zxid, resume=True, recursive=["/a"])
    assert [each.path for each in events] == ["/a", "/a/b", "/a/b", "/a", "/a"]
    *events, _ = set_watches(reconnect(client), zxids[2], resume=True, data=["/a"], exist=["/x"])
    assert events == [Seen(zxids[3], DELETED, "/a")], "a one-shot watch must fire once"


def test_watch_can_start_at_an_earlier_zxid() -> None:
    server = Server()
    client = server.client()
    zxids = [client.create(f"/n{number}").zxid for number in range(4)]
    client.take()
    add_watch(client, "/", RECURSIVE, zxids[1])
    assert client.take()[:-1] == [Seen(zxids[2], CREATED, "/n2"), Seen(zxids[3], CREATED, "/n3")]


def test_compacted_event_if_the_history_is_too_short() -> None:
    server = Server(CoreConfig(max_history_events=3))
    client = server.client()
    zxids = [client.create(f"/n{number}").zxid for number in range(6)]
    client.take()
    add_watch(client, "/", RECURSIVE, zxids[2])
    assert [each.path for each in client.take()[:-1]] == ["/n3", "/n4", "/n5"]
    add_watch(client, "/", RECURSIVE, zxids[1])
    event, _ = client.take()
    assert (event.type, event.path) == (EventType.COMPACTED, "/")
    *events, _ = set_watches(
        reconnect(client), zxids[0], resume=True, recursive=["/"], data=["/n1"], child=["/"]
    )
    assert [(each.type, each.path) for each in events] == [
        (EventType.COMPACTED, "/"),
        (CHANGED, "/n1"),
        (CHILD, "/"),
    ]


def test_history_survives_a_restart() -> None:
    server = Server()
    client = server.client()
    zxid = client.create("/a").zxid
    changed = client.set("/a", b"").zxid
    again = Client(server.restart())
    again.connect()
    again.take()
    add_watch(again, "/a", PERSISTENT, zxid)
    assert again.take()[0] == Seen(changed, CHANGED, "/a")
