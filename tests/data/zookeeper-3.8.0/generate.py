"""Create the directories next to this file with a real Apache ZooKeeper 3.8.0.

    PYTHONPATH=. python tests/data/zookeeper-3.8.0/generate.py [NAME ...]

The tests do not run this program. Each directory contains the files that the server left when it
was killed (`version-2/`), and `expected.json`: the tree as the server returned it to a client just
before, the sessions that were open, and what clients cannot see (containers and TTLs).
"""

import base64
import hashlib
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from tests.harness.ensembles import Ensemble
from tests.harness.originals import ApacheZooKeeper
from tests.harness.ports import ask
from tests.harness.servers import free_places
from tests.harness.waits import poll
from tests.jute_support import OPEN_ACL, Acl
from tests.oracle.zk.jute_client import JuteConnection

HERE = Path(__file__).resolve().parent
SUPER = "super:secret"
Acls = tuple[Acl, ...]


def digest_id(credential: str) -> str:
    digest = hashlib.sha1(credential.encode()).digest()
    return f"{credential.partition(':')[0]}:{base64.b64encode(digest).decode()}"


class Client(JuteConnection):
    """One session, which sends one request at a time."""

    def __init__(self, port: int, timeout_ms: int = 30_000) -> None:
        super().__init__(port, 20)
        self.connect(timeout_ms)

    def ok(self, name: str, *arguments: Any) -> tuple[Any, ...]:
        """Send a request that must succeed, and return the fields of its reply."""
        reply = self.call(name, *arguments)
        assert reply.error == 0, (name, arguments, reply.error)
        return reply.values

    def create(
        self,
        path: str,
        value: bytes | None = b"",
        acl: Acls = OPEN_ACL,
        flags: int = 0,
        ttl_ms: int = 0,
    ) -> None:
        if flags in (5, 6):
            self.ok("create_ttl", path, value, acl, flags, ttl_ms)
        else:
            self.ok("create_container" if flags == 4 else "create", path, value, acl, flags)

    def set(self, path: str, value: bytes | None) -> None:
        self.ok("set_data", path, value, -1)

    def exists(self, path: str) -> bool:
        return self.call("exists", path, False).error == 0

    def multi(self, *operations: tuple[Any, ...]) -> None:
        self.ok("multi", operations)

    def close(self) -> None:
        self.call("close")
        self.drop()

    def tree(self, path: str = "/") -> Iterator[dict[str, object]]:
        value, stat = self.ok("get_data", path, False)
        acl, _ = self.ok("get_acl", path)
        yield {
            "path": path,
            "data64": None if value is None else base64.b64encode(value).decode(),
            "acl": [list(each) for each in acl],
            "stat": stat._asdict(),
        }
        (names,) = self.ok("get_children", path, False)
        for name in sorted(names):
            yield from self.tree(f"{path if path != '/' else ''}/{name}")


def until(condition: Callable[[], bool], what: str, seconds: float = 40) -> None:
    poll(condition, seconds, lambda: TimeoutError(what), pause_s=0.05)


def flags_of(options: dict[str, str]) -> list[str]:
    """Return the Java flags for a server that soon takes snapshots and knows the super user."""
    options = {
        "zookeeper.preAllocSize": "1",
        "zookeeper.snapCount": "12",
        "zookeeper.DigestAuthenticationProvider.superDigest": digest_id(SUPER),
        **options,
    }
    return ["-Xmx128m", *(f"-D{name}={value}" for name, value in options.items())]


def mixed(client: Client) -> None:
    """All kinds of changes that need only one session."""
    client.create("/app", b"application")
    client.create("/app/config", None)
    client.create("/app/größe-日本", "größe".encode())
    for index in range(4):
        client.create("/app/queue-", b"item %d" % index, flags=2)
    client.ok("delete", "/app/queue-0000000003", -1)
    for index in range(5):
        client.set("/app/config", b"version %d" % index)
    client.set("/", b"root data")
    client.call("create", "/app", b"", OPEN_ACL, 0)  # NodeExists: an error Txn
    client.multi(
        ("create", "/multi", b"", OPEN_ACL, 0),
        ("create2", "/multi/a", b"a", OPEN_ACL, 0),
        ("set_data", "/app", b"set in a multi", -1),
        ("check", "/app/config", 5),
        ("delete", "/multi/a", -1),
        ("create2", "/multi/s-", b"s", OPEN_ACL, 2),
    )
    client.multi(("create", "/never", b"", OPEN_ACL, 0), ("delete", "/missing", -1))
    client.create("/gone", b"")
    client.create("/gone/child", b"x")
    client.ok("delete", "/gone/child", -1)
    client.ok("delete", "/gone", -1)
    client.ok("create2", "/two", b"made by create2", OPEN_ACL, 0)
    client.ok("set_acl", "/two", (Acl(1, "world", "anyone"), Acl(31, "ip", "127.0.0.1")), -1)


def plain(client: Client, port: int) -> None:
    mixed(client)
    client.create("/zookeeper/quota/app", b"")
    client.create("/zookeeper/quota/app/zookeeper_limits", b"count=100,bytes=100000")
    client.create("/zookeeper/quota/app/zookeeper_stats", b"count=0,bytes=0")
    for index in range(3):
        client.create(f"/app/late-{index}", b"after the quota")
    client.ok("delete", "/app/late-1", -1)


def sessions(client: Client, port: int) -> list[Client]:
    others = [Client(port, timeout) for timeout in (10_000, 10_000, 1_000)]
    client.create("/members", b"")
    for index, other in enumerate(others):
        other.create(f"/members/{index}", b"member", flags=1)
        for _ in range(3):
            other.create("/members/seq-", b"", flags=3)
    others[0].ok("delete", "/members/seq-0000000002", -1)
    others[1].close()
    until(lambda: not client.exists("/members/2"), "expiry of a session")
    others[0].create("/members/1", b"taken over", flags=1)
    late = Client(port, 9_000)
    late.create("/members/late", b"", flags=1)
    for index in range(4):
        client.set("/members", b"round %d" % index)
    return [others[0], late]


def types(client: Client, port: int) -> None:
    client.create("/container", b"kept", flags=4)
    client.create("/container/child", b"")
    client.create("/emptied", b"", flags=4)
    client.create("/emptied/child", b"")
    client.ok("delete", "/emptied/child", -1)
    client.create("/short", b"", flags=5, ttl_ms=300)
    client.create("/long", b"ttl", flags=5, ttl_ms=987_654_321)
    client.create("/long-", b"ttl", flags=6, ttl_ms=(1 << 40) - 1)
    until(lambda: not client.exists("/emptied") and not client.exists("/short"), "the reaper")
    for index in range(14):
        client.set("/long", b"round %d" % index)
    client.multi(
        ("create_container", "/container2", b"", OPEN_ACL, 4),
        ("create_ttl", "/ttl2", b"", OPEN_ACL, 5, 86_400_000),
    )
    client.create("/container2/child", b"")


def permissions(client: Client, port: int) -> None:
    owner = Client(port)
    owner.ok("auth", 0, "digest", b"ann:secret")
    bob = digest_id("bob:b")
    owner.create("/private", b"p", (Acl(31, "auth", ""),))
    owner.create("/private/deep", b"q", (Acl(31, "auth", ""), Acl(1, "digest", bob)))
    owner.create("/net", b"n", (Acl(5, "ip", "10.0.0.0/8"), Acl(31, "world", "anyone")))
    owner.ok("set_acl", "/net", (Acl(1, "world", "anyone"), Acl(16, "digest", bob)), -1)
    for index in range(12):
        client.set("/net", b"round %d" % index)
    client.ok("set_acl", "/net", (Acl(3, "world", "anyone"), Acl(16, "digest", bob)), -1)
    owner.close()


SCENARIOS: dict[str, tuple[Callable[[Client, int], list[Client] | None], dict[str, str]]] = {
    "plain": (plain, {}),
    "sessions": (sessions, {}),
    "types": (
        types,
        {"zookeeper.extendedTypesEnabled": "true", "znode.container.checkIntervalMs": "500"},
    ),
    "acls": (permissions, {}),
    "gzip": (plain, {"zookeeper.snapshot.compression.method": "gz"}),
    "snappy": (plain, {"zookeeper.snapshot.compression.method": "snappy"}),
    "no-digest": (plain, {"zookeeper.digest.enabled": "false"}),
    "no-close-txn": (sessions, {"zookeeper.closeSessionTxn.enabled": "false"}),
}
TTLS = {
    "/container": -1,
    "/container2": -1,
    "/long": 987_654_321,
    "/long-0000000004": (1 << 40) - 1,
    "/ttl2": 86_400_000,
}


def keep(version_2: Path, target: Path, expected: dict[str, object]) -> None:
    """Copy the files of the server, with only a few of the zeros at the end of the logs."""
    shutil.rmtree(target, ignore_errors=True)
    (target / "version-2").mkdir(parents=True)
    for each in sorted(version_2.iterdir()):
        raw = each.read_bytes()
        if each.name.startswith("log."):
            raw = raw.rstrip(b"\0") + bytes(16)
        (target / "version-2" / each.name).write_bytes(raw)
    lines = json.dumps(expected, indent=1, ensure_ascii=False)
    (target / "expected.json").write_text(lines + "\n")
    size = sum(each.stat().st_size for each in target.rglob("*") if each.is_file())
    print(f"{target.name}: {size} bytes", *(p.name for p in sorted(target.rglob("*.*"))))


def listing(port: int, client: Client, open_sessions: list[Client]) -> dict[str, object]:
    nodes = list(client.tree())
    for node in nodes:
        node["ttl_ms"] = TTLS.get(str(node["path"]), 0)
    _, _, rest = ask(port, "srvr").partition("Zxid: ")
    return {
        "zxid": int(rest.split()[0], 16),
        "sessions": sorted([each.session_id, each.timeout_ms] for each in open_sessions),
        "nodes": nodes,
    }


def standalone(name: str) -> None:
    steps, options = SCENARIOS[name]
    with (
        tempfile.TemporaryDirectory() as folder,
        ApacheZooKeeper(
            Path(folder), settings={"tickTime": 500}, flags=flags_of(options)
        ) as server,
    ):
        server.run()
        version_2 = Path(folder) / "data" / "version-2"
        client = Client(server.port)
        client.ok("auth", 0, "digest", SUPER.encode())
        others = steps(client, server.port) or []
        until(lambda: len(list(version_2.glob("snapshot.*"))) > 1, "a second snapshot")
        client.create("/last", b"written after the last snapshot")
        expected = listing(server.port, client, [client, *others])
        server.kill()
        keep(version_2, HERE / name, expected)


def ensemble() -> None:
    """Three servers and a change of the leader, so that there are several epochs."""
    settings = {"tickTime": 500, "initLimit": 20, "syncLimit": 20}
    make = partial(ApacheZooKeeper, settings=settings, flags=flags_of({}))
    with (
        tempfile.TemporaryDirectory() as folder,
        Ensemble(make, Path(folder), free_places(3)) as members,
    ):
        servers = members.servers
        client = Client(servers[0].port)
        mixed(client)
        client.close()
        servers[2].kill()  # the leader, because it has the highest id
        until(lambda: servers[1].glance().mode == "leader", "the next leader")
        until(lambda: servers[0].glance().mode == "follower", "its follower")
        client = Client(servers[0].port)
        client.ok("auth", 0, "digest", SUPER.encode())
        other = Client(servers[1].port)
        other.create("/member", b"m", flags=1)
        client.ok("sync", "/")
        client.create("/last", b"in the second epoch")
        expected = listing(servers[0].port, client, [client, other])
        version_2 = servers[0].log_directory
        expected["epoch"] = int((version_2 / "currentEpoch").read_text())
        members.kill()
        keep(version_2, HERE / "ensemble", expected)


def main() -> None:
    os.umask(0o022)
    for name in sys.argv[1:] or [*SCENARIOS, "ensemble"]:
        if name == "ensemble":
            ensemble()
        else:
            standalone(name)


if __name__ == "__main__":
    main()
