"""A hash of the replicated state at exactly one zxid, computed in slices while writes continue.

It covers the same fields as a snapshot, and uses the same copy-on-write. The items' hashes are
added up, so their order, which can differ between imports, doesn't matter. The sum is then hashed
with the secret of the session passwords, so that nobody can use it to test a guess of a znode's
data. Source: etcd's `HashKV`; ZooKeeper's `NodeHashMap` for the sum.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from .datatree import Node
from .snapshot import SESSION, SESSION_TAG, Row, encode_row, row_of
from .state import ReplicatedState

SLICE_BYTES: Final = 64 * 1024
_DIGEST_BYTES: Final = 16


class StateDigest:
    """Hashes the state at `zxid`. Call `advance` until it returns the digest, or call `close`."""

    def __init__(self, state: ReplicatedState) -> None:
        self.zxid = state.last_applied_zxid
        self.node_count = len(state.tree.nodes)
        self._tree = state.tree
        self._secret = state.secret
        self._nodes = list(state.tree.nodes.values())
        self._sessions = list(state.sessions.values())
        self._saved: dict[Node, Row] = {}
        self._sum = 0
        state.tree.add_view(self)

    def save(self, node: Node) -> None:
        """Save the fields of a node that the tree is about to change."""
        if node.czxid <= self.zxid and node not in self._saved:
            self._saved[node] = row_of(node)

    def advance(self) -> bytes | None:
        """Hash the next slice. Return the digest after the last one."""
        size_bytes = 0
        for item in self._take_items():
            self._sum += int.from_bytes(blake2b(item, digest_size=_DIGEST_BYTES).digest(), "big")
            size_bytes += len(item)
            if size_bytes >= SLICE_BYTES:
                return None

        self.close()
        content = b"%x %x %b" % (self.zxid, self._sum, self._secret)
        return blake2b(content, digest_size=_DIGEST_BYTES).digest()

    def close(self) -> None:
        """Release the nodes and stop copy-on-write. Idempotent."""
        self._tree.remove_view(self)
        self._nodes.clear()
        self._saved.clear()

    def _take_items(self) -> Iterator[bytes]:
        while self._sessions:
            session = self._sessions.pop()
            yield SESSION.pack(SESSION_TAG, session.session_id, session.opened_timeout_ms)
        while self._nodes:
            node = self._nodes.pop()
            yield encode_row(self._saved.get(node) or row_of(node))


def digest_of(state: ReplicatedState) -> bytes:
    """Return the digest of a state at once. Blocks."""
    view = StateDigest(state)
    digest = None
    while digest is None:
        digest = view.advance()
    return digest
