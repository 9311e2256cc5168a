"""Create plans for `zkload_native`: encoded requests, and the expected contents of their replies.

The plan contains everything that the generator needs, so that it needs no code for paths or
messages.

    plan    = "DZL1" dialect:u8 nodes hello setup verify farewell connections
    dialect = 0 native frames | 1 ZooKeeper's jute
    nodes   = count:u32 *(path:text before:text after:text)
    hello, setup, verify, farewell = ops
    connections = count:u32 *ops                   ; the requests that each connection repeats
    ops     = count:u32 *(kind:u8 node:u32 correlation_at:u32 request:text)
    text    = size:u32 bytes

All integers are big-endian. `correlation_at` is the position in the request at which the generator
writes a u32; 0xffffffff means none. `hello` is sent on every connection, `setup` and `verify` only
on the first. A znode has the data `before` when it is created, and `after` once it was set.
"""

import random
import struct
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from tests.harness.native import find_correlation_id

from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.preamble import PREAMBLE
from duolog_protocol.types import Acl
from duolog_protocol.zk import zk_messages as zk

_U32: Final = struct.Struct(">I")
_OP: Final = struct.Struct(">BII")
_NOWHERE: Final = 0xFFFFFFFF
_INVERTED: Final = bytes(range(255, -1, -1))
SESSION_TIMEOUT_MS: Final = 30_000
OPEN_ACL: Final = (Acl(31, "world", "anyone"),)
RING: Final = 1024
"""Number of requests that a connection repeats."""


class Kind(IntEnum):
    """Kind of a request, which determines the expected reply."""

    VERSIONS = 0
    CONNECT = 1
    CREATE = 2
    GET = 3
    SET = 4
    FINAL_GET = 5
    CLOSE = 6


class Node(NamedTuple):
    """A znode of the benchmark."""

    path: str
    before: bytes
    after: bytes


class Op(NamedTuple):
    """An encoded request."""

    kind: Kind
    node: int
    correlation_at: int
    request: bytes


class Dialect(Protocol):
    """Encodes requests for one protocol."""

    number: int

    def hello(self) -> list[Op]:
        """Return the requests that open a session."""

    def create(self, node: int, path: str, data: bytes) -> Op:
        """Create a persistent znode with an open ACL."""

    def get(self, node: int, path: str, kind: Kind) -> Op:
        """Read data and Stat, without a watch."""

    def set(self, node: int, path: str, data: bytes) -> Op:
        """Replace the data, whatever its version."""

    def close(self) -> Op:
        """Close the session."""


class Native:
    """duolog's native frames, encoded by the project's own codec."""

    number = 0

    def _op(self, kind: Kind, node: int, api: AnyApi, message: object, before: bytes = b"") -> Op:
        def encode(correlation_id: int) -> bytes:
            return before + b"".join(api.encode_request(correlation_id, message, 0))

        request, correlation_at = find_correlation_id(encode)
        return Op(kind, node, correlation_at, request)

    def hello(self) -> list[Op]:
        versions = ApiVersionsRequest("zkload-native", "1")
        connect = zk.ConnectRequest(0, SESSION_TIMEOUT_MS, 0, b"", False)
        return [
            self._op(Kind.VERSIONS, 0, API_VERSIONS, versions, PREAMBLE),
            self._op(Kind.CONNECT, 0, zk.CONNECT, connect),
        ]

    def create(self, node: int, path: str, data: bytes) -> Op:
        message = zk.CreateRequest(path, data, OPEN_ACL, 0, -1)
        return self._op(Kind.CREATE, node, zk.CREATE, message)

    def get(self, node: int, path: str, kind: Kind) -> Op:
        return self._op(kind, node, zk.GET_DATA, zk.GetDataRequest(path, False))

    def set(self, node: int, path: str, data: bytes) -> Op:
        return self._op(Kind.SET, node, zk.SET_DATA, zk.SetDataRequest(path, data, -1))

    def close(self) -> Op:
        return self._op(Kind.CLOSE, 0, zk.CLOSE_SESSION, zk.Empty())


class Jute:
    """ZooKeeper's client protocol (`zookeeper.jute`)."""

    number = 1

    def _op(self, kind: Kind, node: int, code: int, *fields: bytes) -> Op:
        def encode(xid: int) -> bytes:
            return text(struct.pack(">Ii", xid, code) + b"".join(fields))

        request, correlation_at = find_correlation_id(encode)
        return Op(kind, node, correlation_at, request)

    def hello(self) -> list[Op]:
        fields = struct.pack(">iqiq", 0, 0, SESSION_TIMEOUT_MS, 0) + text(bytes(16)) + b"\0"
        return [Op(Kind.CONNECT, 0, _NOWHERE, text(fields))]

    def create(self, node: int, path: str, data: bytes) -> Op:
        acl = struct.pack(">ii", 1, 31) + text(b"world") + text(b"anyone")
        return self._op(
            Kind.CREATE, node, 1, text(path.encode()), text(data), acl, struct.pack(">i", 0)
        )

    def get(self, node: int, path: str, kind: Kind) -> Op:
        return self._op(kind, node, 4, text(path.encode()), b"\0")

    def set(self, node: int, path: str, data: bytes) -> Op:
        return self._op(Kind.SET, node, 5, text(path.encode()), text(data), struct.pack(">i", -1))

    def close(self) -> Op:
        return self._op(Kind.CLOSE, 0, -11)


def text(value: bytes) -> bytes:
    """Return bytes after their length, as in a plan and in jute."""
    return _U32.pack(len(value)) + value


def _ops(ops: list[Op]) -> bytes:
    rows = [_OP.pack(op.kind, op.node, op.correlation_at) + text(op.request) for op in ops]
    return _U32.pack(len(rows)) + b"".join(rows)


def make_nodes(rng: random.Random, keys: int, size_bytes: int, root: str) -> list[Node]:
    """Create a parent and `keys` children, whose two data values differ in every byte."""
    nodes = [Node(root, b"", b"")]
    for key in range(keys):
        before = rng.randbytes(size_bytes)
        nodes.append(Node(f"{root}/k{key:05}", before, before.translate(_INVERTED)))
    return nodes


def encode_plan(
    dialect: Dialect,
    *,
    mix: dict[Kind, int],
    connections: int = 8,
    keys: int = 1000,
    size_bytes: int = 100,
    seed: int | None = None,
) -> bytes:
    """Encode a plan. Each connection uses random keys, and kinds of requests weighted by `mix`."""
    rng = random.Random(seed)
    nodes = make_nodes(rng, keys, size_bytes, f"/bench-{rng.randrange(1 << 48):012x}")
    places = range(1, len(nodes))
    gets = [dialect.get(place, nodes[place].path, Kind.GET) for place in places]
    sets = [dialect.set(place, nodes[place].path, nodes[place].after) for place in places]
    sources = {Kind.GET: gets, Kind.SET: sets}

    def ring() -> list[Op]:
        kinds = rng.choices(list(mix), weights=list(mix.values()), k=RING)
        return [rng.choice(sources[kind]) for kind in kinds]

    return _plan(
        dialect,
        nodes,
        _creates(dialect, nodes),
        _reads(dialect, nodes),
        [ring() for _ in range(connections)],
    )


def encode_tree(dialect: Dialect, count: int, size_bytes: int = 100) -> tuple[bytes, bytes]:
    """Encode a plan that creates `count` znodes in parents of 1,000, and a plan that reads them."""
    rng = random.Random()
    nodes: list[Node] = []
    for start in range(0, count, 1000):
        nodes += make_nodes(rng, min(1000, count - start), size_bytes, f"/d{start // 1000:04}")
    return (
        _plan(dialect, nodes, _creates(dialect, nodes), [], [[]]),
        _plan(dialect, nodes, [], _reads(dialect, nodes), [[]]),
    )


def _creates(dialect: Dialect, nodes: list[Node]) -> list[Op]:
    return [dialect.create(place, each.path, each.before) for place, each in enumerate(nodes)]


def _reads(dialect: Dialect, nodes: list[Node]) -> list[Op]:
    """Return the final reads of all znodes but the parents, which have no data."""
    return [
        dialect.get(at, each.path, Kind.FINAL_GET) for at, each in enumerate(nodes) if each.before
    ]


def _plan(
    dialect: Dialect, nodes: list[Node], setup: list[Op], verify: list[Op], rings: list[list[Op]]
) -> bytes:
    rows = [text(each.path.encode()) + text(each.before) + text(each.after) for each in nodes]
    parts = [
        b"DZL1",
        bytes([dialect.number]),
        _U32.pack(len(nodes)) + b"".join(rows),
        *map(_ops, (dialect.hello(), setup, verify, [dialect.close()])),
        _U32.pack(len(rings)),
        *map(_ops, rings),
    ]
    return b"".join(parts)
