"""Permissions of znodes, quotas of subtrees, and the deletion of containers and TTL nodes."""

import random
from contextlib import nullcontext

import pytest

from duolog_protocol.error_codes import ZkErrorCode as Code
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl
from duolog_protocol.zk import zk_messages as zk
from zkserver.requests.config import CoreConfig
from zkserver.requests.prepare import RequestError
from zkserver.tree.quota import QUOTA_ROOT, Limits, parse_limits

from ..core_support import Client, Server, op

BOB = ("digest", "bob:hash")


def acl_of(client: Client, path: str) -> tuple[Acl, ...]:
    return tuple(client.ask(zk.GET_ACL, zk.GetAclRequest(path)).message.acl)


@pytest.mark.parametrize(
    ("perm", "allowed"),
    [(1, "get"), (2, "set"), (4, "create"), (8, "delete"), (16, "set_acl")],
)
def test_each_operation_needs_its_permission(perm: int, allowed: str) -> None:
    server = Server()
    owner, other = server.client((BOB,)), server.client()
    owner.create("/a", acl=(Acl(31, *BOB), Acl(perm, "world", "anyone")))
    owner.create("/a/child")
    codes = {
        "get": other.get("/a").code,
        "set": other.set("/a", b"").code,
        "create": other.create("/a/new").code,
        "delete": other.delete("/a/child").code,
        "set_acl": other.ask(zk.SET_ACL, zk.SetAclRequest("/a", OPEN_ACL_UNSAFE, -1)).code,
    }
    assert codes.pop(allowed) == 0
    assert set(codes.values()) == {Code.NO_AUTH}
    assert other.exists("/a").code == other.get("/a").code, "exists needs READ too"
    for each in (owner, server.client((("super", ""),))):
        assert each.get("/a").code == 0 and each.set("/a", b"").code == 0


def test_pipelined_set_acl_requests_see_the_version_of_the_previous_one() -> None:
    server = Server()
    client = server.client((BOB,))
    client.create("/a")
    client.take()

    private = (Acl(31, *BOB),)
    changes = [(OPEN_ACL_UNSAFE, 0), (private, 1), (OPEN_ACL_UNSAFE, 1)]
    client.send(*[(zk.SET_ACL, zk.SetAclRequest("/a", acl, version)) for acl, version in changes])
    server.sync()

    assert [reply.code for reply in client.replies()] == [0, 0, Code.BAD_VERSION]
    assert acl_of(client, "/a") == private
    assert server.core.state.tree.nodes["/a"].aversion == 2


def test_children_are_hidden_without_read_permission() -> None:
    server = Server()
    owner, other = server.client((BOB,)), server.client()
    owner.create("/a", acl=(Acl(31, *BOB),))
    assert other.children("/a").code == Code.NO_AUTH
    count = other.ask(zk.GET_ALL_CHILDREN_NUMBER, zk.PathRequest("/a"))
    assert count.code == Code.NO_AUTH
    read = zk.MultiReadRequest((zk.ReadOp(zk.MultiKind.GET_DATA, "/a"),))
    (result,) = other.ask(zk.MULTI_READ, read).message.results
    assert result.error_code == Code.NO_AUTH
    check = other.multi(op(zk.MultiKind.CHECK, "/a"))
    assert check.message.results[0].error_code == Code.NO_AUTH


READS = [
    (zk.GET_DATA, zk.GetDataRequest("/a", False), {1}),
    (zk.GET_DATA, zk.GetDataRequest("/a", True), {1}),
    (zk.EXISTS, zk.ExistsRequest("/a", True), {1}),
    (zk.GET_CHILDREN, zk.GetChildrenRequest("/a", False), {1}),
    (zk.GET_ALL_CHILDREN_NUMBER, zk.PathRequest("/a"), {1}),
    (zk.GET_ACL, zk.GetAclRequest("/a"), {1, 16}),
]
"""Each read, with the permissions that allow it."""
each_grant = pytest.mark.parametrize(
    "grant", [Acl(perm, *who) for perm in (1, 2, 4, 8, 16) for who in (BOB, ("world", "anyone"))]
)


@each_grant
def test_reads_and_the_parts_of_a_multi_need_their_permission(grant: Acl) -> None:
    server, kind = Server(), zk.MultiKind
    root, bob = admin_of(server), server.client((BOB,))
    root.create("/a", acl=(grant, Acl(31, "digest", "eve:hash")))
    root.create("/a/child")
    for api, request, perms in READS:
        assert bob.ask(api, request).code == (0 if grant.perms in perms else Code.NO_AUTH), api
    assert ("eve:hash" in repr(bob.take())) == (grant.perms == 16)
    for perm, reply in [
        (1, bob.ask(zk.MULTI_READ, zk.MultiReadRequest((zk.ReadOp(kind.GET_DATA, "/a"),)))),
        (1, bob.ask(zk.MULTI_READ, zk.MultiReadRequest((zk.ReadOp(kind.GET_CHILDREN, "/a"),)))),
        (1, bob.multi(op(kind.CHECK, "/a"))),
        (2, bob.multi(op(kind.SET_DATA, "/a"))),
        (4, bob.multi(op(kind.CREATE, "/a/new"))),
        (8, bob.multi(op(kind.DELETE, "/a/child"))),
    ]:
        assert reply.message.results[0].error_code == (0 if perm == grant.perms else Code.NO_AUTH)


@each_grant
def test_each_change_of_a_quota_needs_the_admin_permission_on_its_znode(grant: Acl) -> None:
    server = Server()
    root, bob = admin_of(server), server.client((BOB,))
    root.create("/a", acl=(grant,))
    root.create(f"{QUOTA_ROOT}/a")
    root.create(f"{QUOTA_ROOT}/a/future")
    root.create(limits := f"{QUOTA_ROOT}/a/zookeeper_limits")
    replies = [
        bob.create(f"{QUOTA_ROOT}/a/zookeeper_stats"),
        bob.create(f"{QUOTA_ROOT}/a/future/zookeeper_limits"),
        bob.set(limits, b"count=1"),
        bob.delete(limits),
    ]
    assert {each.code for each in replies} == {0 if grant.perms == 16 else Code.NO_AUTH}


@each_grant
def test_a_reconfig_needs_the_write_permission_on_the_list_of_members(grant: Acl) -> None:
    server = Server()
    admin_of(server).ask(zk.SET_ACL, zk.SetAclRequest("/zookeeper/config", (grant,), -1))
    with nullcontext() if grant.perms == 2 else pytest.raises(RequestError, match="the ACL of"):
        server.core._preparer.require_change_of_members(server.client((BOB,)).connection)


@each_grant
def test_only_readers_get_the_events_of_a_znode(grant: Acl) -> None:
    server = Server()
    root, watchers = admin_of(server), [server.client((BOB,))]
    watchers[0].ask(zk.ADD_WATCH, zk.AddWatchRequest("/a", 0, -1))
    before = server.core.last_applied_zxid
    root.create("/a", acl=(grant,))
    root.set("/a", b"1")
    root.multi(op(zk.MultiKind.SET_DATA, "/a"))
    root.create("/a/child", acl=(grant,))
    root.delete("/a/child")
    # After a reconnect, the server finds missed events by the Stat, or in its history.
    for uses_history, kinds in ((False, range(3)), (True, range(5))):
        for kind in kinds:
            lists = [["/a"] if at == kind else [] for at in range(5)]
            watchers.append(server.client((BOB,)))
            watchers[-1].ask(zk.SET_WATCHES, zk.SetWatchesRequest(before, *lists, uses_history))
    root.delete("/a")
    assert [bool(each.events()) for each in watchers] == [grant.perms == 1] * 9


def test_acl_check_considers_outstanding_changes() -> None:
    """CVE-2026-100235: an earlier request, not durable yet, has removed the permission."""
    server = Server()
    owner, other = server.client((BOB,)), server.client()
    owner.create("/a")
    owner.send((zk.SET_ACL, zk.SetAclRequest("/a", (Acl(31, *BOB),), -1)))
    other.send((zk.SET_DATA, zk.SetDataRequest("/a", b"stolen", -1)))
    server.sync()
    assert other.replies()[-1].code == Code.NO_AUTH
    assert server.core.state.tree.nodes["/a"].data == b""


def test_digests_are_masked_without_admin_permission() -> None:
    server = Server()
    owner, other = server.client((BOB,)), server.client()
    owner.create("/a", acl=(Acl(31, *BOB), Acl(1, "world", "anyone")))
    assert acl_of(owner, "/a")[0].id == "bob:hash"
    assert acl_of(other, "/a")[0].id == "bob:x"


def test_set_acl_checks_aversion_and_equal_lists_are_shared() -> None:
    server = Server()
    client = server.client((BOB,))
    mine = (Acl(31, *BOB), Acl(31, *BOB), Acl(1, "world", "anyone"))
    client.create("/a", acl=mine)
    client.create("/b", acl=mine)
    assert acl_of(client, "/a") == mine[1:], "duplicates are dropped"
    nodes = server.core.state.tree.nodes
    assert nodes["/a"].acl is nodes["/b"].acl
    stale = client.ask(zk.SET_ACL, zk.SetAclRequest("/a", OPEN_ACL_UNSAFE, 3))
    assert stale.code == Code.BAD_VERSION
    assert client.ask(zk.SET_ACL, zk.SetAclRequest("/a", OPEN_ACL_UNSAFE, 0)).code == 0
    assert nodes["/a"].acl is OPEN_ACL_UNSAFE
    assert client.ask(zk.SET_ACL, zk.SetAclRequest("/none", OPEN_ACL_UNSAFE, 0)).code == (
        Code.NO_NODE
    )
    client.delete("/b")
    assert len(server.core.state.tree.acls.counts()) == 1, "only the list of /zookeeper/config"
    assert acl_of(bob_of(server.restart()), "/a") == OPEN_ACL_UNSAFE


def bob_of(server: Server) -> Client:
    return server.client((BOB,))


def test_length_of_an_acl_list_is_limited() -> None:
    client = Server(CoreConfig(max_acl_entries=2)).client((BOB,))
    two = (Acl(31, *BOB), Acl(1, "world", "anyone"))
    assert client.create("/two", acl=two).code == 0
    three = client.create("/three", acl=(*two, Acl(1, "ip", "127.0.0.1")))
    assert three.code == Code.INVALID_ACL


@pytest.mark.parametrize(
    ("text", "limits"),
    [
        (b"count=5,bytes=-1", Limits(5, -1, -1, -1)),
        (b"count=-1,bytes=10", Limits(-1, 10, -1, -1)),
        (b"count=1,bytes=2=;byteHardLimit=3;countHardLimit=4", Limits(1, 2, 4, 3)),
        (b"", Limits()),
        (None, Limits()),
        (b"count=many,\xff=,bytes=" + b"9" * 50, Limits()),
        (b"count=--5,bytes=5-", Limits()),
        (b"count=7" + b"," * 2000 + b"bytes=8", Limits(7)),
    ],
)
def test_parse_limits(text: bytes | None, limits: Limits) -> None:
    assert parse_limits(text) == limits


def set_quota(client: Client, path: str, limits: bytes) -> None:
    at = QUOTA_ROOT
    for name in path.strip("/").split("/"):
        at = f"{at}/{name}"
        client.create(at)
    assert client.create(f"{QUOTA_ROOT}{path}/zookeeper_limits", limits).code == 0
    assert client.create(f"{QUOTA_ROOT}{path}/zookeeper_stats", b"").code == 0


def admin_of(server: Server) -> Client:
    return server.client((("super", ""),))


def usage(client: Client, path: str) -> bytes:
    data: bytes = client.get(f"{QUOTA_ROOT}{path}/zookeeper_stats").message.data
    return data


def test_usage_follows_all_changes_and_survives_a_restart() -> None:
    server = Server()
    client = admin_of(server)
    client.create("/a", b"12345")
    client.create("/a/b", b"1")
    set_quota(client, "/a", b"count=100,bytes=100")
    assert usage(client, "/a") == b"count=2,bytes=6"
    client.create("/a/b/c", b"22")
    client.set("/a", b"")
    client.create("/elsewhere", b"xxx")
    stat = client.get(f"{QUOTA_ROOT}/a/zookeeper_stats").message.stat
    assert usage(client, "/a") == b"count=3,bytes=3"
    assert stat.version == 0, "updates of the usage must not change the version"
    client.delete("/a/b/c")
    assert usage(client, "/a") == b"count=2,bytes=1"
    assert usage(admin_of(server.restart()), "/a") == b"count=2,bytes=1"


def test_only_hard_quotas_reject_writes() -> None:
    server = Server()
    client = admin_of(server)
    client.create("/a", b"")
    set_quota(client, "/a", b"count=1,bytes=1=;byteHardLimit=10;countHardLimit=3")
    assert client.create("/a/1", b"12345").code == 0
    assert client.create("/a/2", b"12345").code == 0
    assert client.create("/a/3", b"").code == Code.QUOTA_EXCEEDED
    assert client.set("/a", b"x").code == Code.QUOTA_EXCEEDED
    assert client.set("/a/1", b"1234").code == 0
    assert client.set("/a", b"x").code == 0
    multi = client.multi(op(zk.MultiKind.DELETE, "/a/2"), op(zk.MultiKind.CREATE, "/a/4"))
    assert [each.error_code for each in multi.message.results] == [0, 0]


def test_hard_quota_includes_outstanding_changes() -> None:
    server = Server()
    client = admin_of(server)
    client.create("/a")
    set_quota(client, "/a", b"count=-1,bytes=-1=;countHardLimit=4")
    create = zk.CreateRequest("/a/n", b"", OPEN_ACL_UNSAFE, 2, -1)
    client.take()
    client.send(*[(zk.CREATE, create)] * 6)
    server.sync()
    assert [each.code for each in client.replies()] == [0] * 3 + [Code.QUOTA_EXCEEDED] * 3


def test_quotas_can_be_disabled_and_deleted() -> None:
    client = admin_of(Server(CoreConfig(enforce_quota=False)))
    client.create("/a")
    set_quota(client, "/a", b"count=-1,bytes=-1=;countHardLimit=1")
    assert client.create("/a/b").code == 0
    client = admin_of(Server())
    client.create("/a")
    set_quota(client, "/a", b"count=-1,bytes=-1=;countHardLimit=1")
    assert client.create("/a/b").code == Code.QUOTA_EXCEEDED
    client.delete(f"{QUOTA_ROOT}/a/zookeeper_limits")
    assert client.create("/a/b").code == 0


@pytest.mark.parametrize("seed", range(8))
def test_usage_equals_a_count_of_the_subtree(seed: int) -> None:
    rng = random.Random(seed)
    server = Server()
    client = admin_of(server)
    client.create("/a")
    client.create("/a/deep")
    set_quota(client, "/a", b"count=9,bytes=9")
    set_quota(client, "/a/deep", b"count=9,bytes=9")
    for _ in range(150):
        paths = [each for each in server.core.state.tree.nodes if each.startswith("/a")]
        path = rng.choice(paths)
        data = bytes(rng.randrange(20))
        rng.choice(
            [
                lambda p=path, d=data: client.create(f"{p}/n", d, flags=2),
                lambda p=path, d=data: client.set(p, d),
                lambda p=path: client.delete(p) if p.count("/") > 2 else None,
            ]
        )()
    nodes = server.core.state.tree.nodes
    for top, others in (("/a/deep", ""), ("/a", "/a/deep")):
        own = [
            node
            for path, node in nodes.items()
            if (path + "/").startswith(top + "/")
            and not (others and (path + "/").startswith(others + "/"))
        ]
        # Nodes below the inner quota count only there, except for the one that existed when the
        # outer quota was created.
        count = len(own) + (1 if others else 0)
        size = sum(len(node.data or b"") for node in own)
        assert usage(client, top) == f"count={count},bytes={size}".encode(), top


def test_unused_containers_and_expired_ttl_nodes_are_deleted() -> None:
    server = Server()
    client = server.client(timeout_ms=40_000)
    client.create("/unused", flags=4)
    client.create("/used", flags=4)
    client.create("/used/child")
    client.create("/short", flags=5, ttl_ms=90_000)
    client.create("/parent", flags=5, ttl_ms=1)
    client.create("/parent/child")
    assert client.create("/seq-", flags=6, ttl_ms=1 << 39).message.path == "/seq-0000000004"
    client.exists("/used", watch=True)
    client.take()

    def alive() -> set[str]:
        return {path for path in server.core.state.tree.nodes if not path.startswith("/zoo")}

    def wait(seconds: int) -> None:
        for _ in range(seconds // 10):
            server.pass_time(10_000)
            client.ask(zk.PING, zk.Empty())

    all_paths = alive()
    wait(70)
    assert alive() == all_paths
    client.delete("/used/child")
    client.set("/short", b"touched")
    wait(70)
    assert "/used" not in alive() and "/short" in alive() and "/unused" in alive()
    assert [each.path for each in client.events()] == ["/used"]
    wait(100)
    assert "/short" not in alive()
    wait(200)
    assert "/unused" not in alive()
    assert {"/parent", "/parent/child", "/seq-0000000004"} <= alive()
    assert server.restart().core.state.tree.reapable.keys() == {"/parent", "/seq-0000000004"}


def test_container_with_an_outstanding_child_is_not_deleted() -> None:
    server = Server()
    client = server.client(timeout_ms=40_000)
    client.create("/c", flags=4)
    client.create("/c/x")
    client.delete("/c/x")
    create = zk.CreateRequest("/c/new", b"", OPEN_ACL_UNSAFE, 0, -1)
    server.now_ms += 61_000
    client.send((zk.CREATE, create))
    assert server.core._preparer.reap("/c") is None
    server.sync()
    assert client.exists("/c/new").code == 0


@pytest.mark.parametrize("text", [b"count=--5", b"count=-", b"=", b"count=\xd9\xa3", b"count=1e9"])
def test_malformed_quota_does_not_break_recovery(text: bytes) -> None:
    """Any client can write the znodes of a quota, and `apply` parses their text."""
    server = Server()
    client = admin_of(server)
    client.create("/a")
    set_quota(client, "/a", b"count=10")
    client.set(f"{QUOTA_ROOT}/a/zookeeper_stats", text)
    client.set(f"{QUOTA_ROOT}/a/zookeeper_limits", text)
    assert client.create("/a/b", b"1").code == 0
    assert client.delete("/a/b").code == 0
    assert server.restart().core.last_applied_zxid > 0


def test_multi_can_create_at_most_one_usage_znode() -> None:
    client = admin_of(Server())
    client.create(f"{QUOTA_ROOT}/a")
    client.create(f"{QUOTA_ROOT}/b")
    ops = [op(zk.MultiKind.CREATE, f"{QUOTA_ROOT}/{each}/zookeeper_stats") for each in "ab"]
    assert client.multi(*ops).code == Code.BAD_ARGUMENTS
    assert client.multi(ops[0]).code == 0


def test_size_of_an_expanded_acl_list_is_limited() -> None:
    many = tuple(("digest", f"{number:03}" + "u" * 300) for number in range(60))
    client = Server().client(many)
    auth = (Acl(31, "auth", ""), Acl(1, "world", "anyone"))
    assert client.create("/long", acl=auth).code == Code.INVALID_ACL
    some = tuple(("digest", f"{number:03}" + "u" * 100) for number in range(64))
    client = Server().client(some)
    assert client.create("/a", acl=auth).code == 0
    assert len(acl_of(client, "/a")) == 65


def test_nodes_with_outstanding_changes_are_not_deleted_automatically() -> None:
    server = Server()
    client = server.client(timeout_ms=40_000)
    client.create("/c", flags=4)
    client.create("/c/x")
    client.delete("/c/x")
    client.create("/ttl", flags=5, ttl_ms=1)
    again = (op(zk.MultiKind.DELETE, "/c"), op(zk.MultiKind.CREATE, "/c", b"mine"))
    client.send(
        (zk.MULTI, zk.MultiRequest(again)), (zk.SET_DATA, zk.SetDataRequest("/ttl", b"", -1))
    )
    for path in ("/c", "/ttl"):
        assert server.core._preparer.reap(path) is None, path
    server.sync()
    assert client.get("/c").message.data == b"mine"
    assert client.exists("/ttl").code == 0
