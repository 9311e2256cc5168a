"""Snapshots of the replicated state at exactly one zxid, written in slices while writes continue.

A snapshot holds references to all nodes in order of creation. If a node changes before it was
written, the tree first saves its fields as a tuple (copy-on-write, without a fork or a pause). A
deleted node keeps its fields anyway. The bytes are therefore those of the moment when the snapshot
was created. ZooKeeper's snapshots are fuzzy instead (ZOOKEEPER-3145, -3249, -3125).

The following table gives the byte format. A snapshot is a sequence of items: a head, the sessions,
the nodes and an end. The row of each item has its identifying letter, and then its fields, each
group of fields followed by its type (u16 is an unsigned integer of 16 bits, i32 a signed one of 32
bits, and "u8+bytes" a length followed by that many bytes).

    snapshot = head session* node* end
    each item: u32 length of the rest, then
    head     "H" version u16, zxid u64, sessions u32, nodes u64, secret u8+bytes, level u8
    session  "S" session_id i64, timeout_ms i32
    node     "N" czxid mzxid pzxid u64, ctime mtime i64, version creates aversion i32,
                 ephemeral_owner i64, ttl_ms i64, data length i32 (-1: null), path length u16,
                 acl (as in a Txn), path bytes, data bytes; a long path has its length as in a Txn
    end      "E" nodes u64

`secret` is the secret of the session passwords. `level` is the ensemble's feature level, and exists
only in version 2 of the format. `creates` counts the children that were ever created below a node.
A Txn is a transaction in the log; the module `zkserver.wire.txns` defines its encoding.

Parents come before their children, and sessions before the nodes they own. Chunk boundaries have no
meaning: an item may extend over several chunks. The module `snapshot_loading` reads this format.
"""

import struct
from collections.abc import Iterator
from typing import Any, Final

from duolog_protocol.types import MAX_CHUNK_BYTES

from ..wire.txns import encode_acl, escape
from .datatree import Node
from .state import ReplicatedState

FORMAT_VERSIONS: Final = (1, 2)
"""Version 2 adds the feature level. It is written from level 1 on, because older servers read only
version 1."""
LENGTH: Final = struct.Struct(">I")
HEAD: Final = struct.Struct(">BHQIQB")
SESSION: Final = struct.Struct(">Bqi")
NODE: Final = struct.Struct(">BQQQqqiiiqqiH")
END: Final = struct.Struct(">BQ")
HEAD_TAG, SESSION_TAG, NODE_TAG, END_TAG = b"HSNE"

Row = tuple[Any, ...]


def estimated_bytes(state: ReplicatedState) -> int:
    """Return about the size of a snapshot of this state."""
    return state.tree.data_bytes + len(state.tree.nodes) * (LENGTH.size + NODE.size)


class Snapshot:
    """A view of the state at `zxid`. Close it after use, even if it was not written completely."""

    def __init__(self, state: ReplicatedState) -> None:
        is_alone = not any(isinstance(view, Snapshot) for view in state.tree.views)
        assert is_alone, "another snapshot is still running"
        assert not state.members_are_joint, "the membership is still joint"
        self.zxid = state.last_applied_zxid
        self._tree = state.tree
        self._nodes = list(state.tree.nodes.values())
        self._sessions = [
            (session.session_id, session.opened_timeout_ms) for session in state.sessions.values()
        ]
        self._secret = state.secret
        self._level = state.level
        self._saved: dict[Node, Row] = {}
        state.tree.add_view(self)

    def save(self, node: Node) -> None:
        """Save the fields of a node that the tree is about to change."""
        if node.saved_by is not self and node.czxid <= self.zxid:
            node.saved_by = self
            self._saved[node] = row_of(node)

    def chunks(self, max_bytes: int) -> Iterator[bytes]:
        """Yield the snapshot in chunks of about `max_bytes`. The state may change in between."""
        pieces: list[bytes] = []
        size = 0
        for item in self._items():
            pieces.append(LENGTH.pack(len(item)))
            pieces.append(item)
            size += LENGTH.size + len(item)
            if size >= max_bytes:
                yield from _parts(pieces)
                pieces.clear()
                size = 0
        if pieces:
            yield from _parts(pieces)

    def close(self) -> None:
        """Release the nodes and stop copy-on-write for this snapshot. Idempotent."""
        self._tree.remove_view(self)
        self._nodes = []
        self._sessions = []
        self._saved.clear()

    def _items(self) -> Iterator[bytes]:
        nodes = self._nodes
        count = len(nodes)
        secret = self._secret
        version = FORMAT_VERSIONS[min(self._level, 1)]
        yield (
            HEAD.pack(HEAD_TAG, version, self.zxid, len(self._sessions), count, len(secret))
            + secret
            + (bytes([self._level]) if version > 1 else b"")
        )
        for session_id, timeout_ms in self._sessions:
            yield SESSION.pack(SESSION_TAG, session_id, timeout_ms)
        for node in nodes:
            if node.saved_by is self:
                yield encode_row(self._saved.pop(node))
            else:
                node.saved_by = self
                yield encode_row(row_of(node))
        yield END.pack(END_TAG, count)


def _parts(pieces: list[bytes]) -> Iterator[bytes]:
    """Join pieces to a chunk, or to several if one would be too long."""
    joined = b"".join(pieces)
    if len(joined) <= MAX_CHUNK_BYTES:
        yield joined
        return
    for start in range(0, len(joined), MAX_CHUNK_BYTES):
        yield joined[start : start + MAX_CHUNK_BYTES]


def row_of(node: Node) -> Row:
    """Return the current fields of a node."""
    return (
        node.czxid,
        node.mzxid,
        node.pzxid,
        node.ctime,
        node.mtime,
        node.version,
        node.creates,
        node.aversion,
        node.ephemeral_owner,
        node.ttl_ms,
        node.path,
        node.acl,
        node.data,
    )


def encode_row(row: Row) -> bytes:
    """Return the snapshot item of a node."""
    *numbers, path, acl, data = row
    path_size, raw = escape(path.encode())
    size = -1 if data is None else len(data)
    head = NODE.pack(NODE_TAG, *numbers, size, path_size)
    return b"".join((head, encode_acl(acl), raw, data or b""))
