"""The tree of znodes.

This module owns the nodes, their exact Stat and the total size of the tree. It validates nothing:
the module `requests.prepare` has validated every change. Every change is written to the log before
it is applied here, and is durable before a client learns of it. Source: ZooKeeper `DataTree`,
`DataNode`.

The tree has a dict `nodes` of all nodes, and each node has a dict `children`. Both are in order of
creation. That order depends only on the transaction log, survives a snapshot, and puts every parent
before its children. `children` holds full paths, the same string objects as `nodes`: separate names
would take 60 MB more for a million znodes.
"""

from typing import Any, Final, Protocol

from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl, Perms, Stat
from duolog_protocol.zk.paths import parent_of

READ: Final = int(Perms.READ)
WRITE: Final = int(Perms.WRITE)
CREATE: Final = int(Perms.CREATE)
DELETE: Final = int(Perms.DELETE)
ADMIN: Final = int(Perms.ADMIN)
READ_ONLY_ACL: Final = (Acl(READ, "world", "anyone"),)
CONFIG_PATH: Final = "/zookeeper/config"
SYSTEM_PATHS: Final = ("/", "/zookeeper", "/zookeeper/quota", CONFIG_PATH)
"""Built-in znodes. They exist from the start and cannot be deleted."""

_SIGN: Final = 1 << 31
_WRAP: Final = (1 << 32) - 1


def wrap_int32(value: int) -> int:
    """Wrap `value` to a signed 32-bit integer, as Java does on overflow."""
    return ((value + _SIGN) & _WRAP) - _SIGN


def next_version(version: int) -> int:
    """Return the version after a change: it wraps and skips -1, "any version" (ZOOKEEPER-4743)."""
    following = wrap_int32(version + 1)
    return 0 if following == -1 else following


def world_perms(acl: tuple[Acl, ...]) -> int:
    """Return the permissions that an ACL list grants to all clients (`world:anyone`)."""
    perms = 0
    for entry in acl:
        if entry[1] == "world":
            perms |= entry[0]
    return perms


CONTAINER_TTL: Final = -1
"""Value of `Node.ttl_ms` that marks a container."""


class AclTable:
    """Reference-counted ACL lists, each stored once (ZooKeeper `ReferenceCountedACLCache`)."""

    def __init__(self) -> None:
        self._counts: dict[tuple[Acl, ...], list[Any]] = {}

    def take(self, acl: tuple[Acl, ...]) -> tuple[Acl, ...]:
        """Return the shared object for an ACL list and count one more reference to it."""
        if acl is OPEN_ACL_UNSAFE or acl == OPEN_ACL_UNSAFE:
            return OPEN_ACL_UNSAFE
        entry = self._counts.get(acl)
        if entry is None:
            entry = self._counts[acl] = [acl, 0]
        entry[1] += 1
        kept: tuple[Acl, ...] = entry[0]
        return kept

    def drop(self, acl: tuple[Acl, ...]) -> None:
        """Release one reference that `take` has counted."""
        if acl is OPEN_ACL_UNSAFE:
            return
        entry = self._counts[acl]
        entry[1] -= 1
        if not entry[1]:
            del self._counts[acl]

    def counts(self) -> dict[tuple[Acl, ...], int]:
        """Return the number of references to each list; for consistency checks."""
        return {acl: entry[1] for acl, entry in self._counts.items()}


class RunningSnapshot(Protocol):
    """The part of `snapshot.Snapshot` that the tree calls for copy-on-write."""

    def save(self, node: Node) -> None:
        """Save the fields of a node that the tree is about to change."""


class _SeveralSnapshots:
    """Passes each change to several views that are being read at the same time."""

    def __init__(self, views: list[RunningSnapshot]) -> None:
        self._views = views

    def save(self, node: Node) -> None:
        for view in self._views:
            view.save(node)


class Node:
    """One znode."""

    __slots__ = (
        "acl",
        "aversion",
        "children",
        "creates",
        "ctime",
        "czxid",
        "data",
        "encoded_data",
        "encoded_stat",
        "ephemeral_owner",
        "jute_body",
        "mtime",
        "mzxid",
        "path",
        "perms",
        "pzxid",
        "saved_by",
        "ttl_ms",
        "version",
    )

    def __init__(
        self,
        path: str,
        data: bytes | None,
        acl: tuple[Acl, ...],
        ephemeral_owner: int,
        zxid: int,
        wall_ms: int,
        ttl_ms: int = 0,
    ) -> None:
        self.path = path
        self.data = data
        self.acl = acl
        self.perms = 31 if acl is OPEN_ACL_UNSAFE else world_perms(acl)
        """Permissions that the ACL list grants to all clients."""
        self.ephemeral_owner = ephemeral_owner
        """Session id of the owner of an ephemeral node; 0 for any other node."""
        self.ttl_ms = ttl_ms
        """Time to live in ms: the server deletes the node once it has had no children and no change
        for this long. `CONTAINER_TTL`: the server deletes it after its last child. 0: neither."""
        self.czxid = self.mzxid = self.pzxid = zxid
        self.ctime = self.mtime = wall_ms
        self.version = 0
        self.aversion = 0
        self.creates = 0
        """Children ever created: signed 32-bit, wraps, never decreases (ZOOKEEPER-1046)."""
        self.children: dict[str, None] | None = None
        """Full paths of the children in order of creation; None until the first child exists."""
        self.encoded_data: Any = None
        self.encoded_stat: bytes | None = None
        self.jute_body: bytes | None = None
        """Caches of the codecs, cleared by every change of the node."""
        self.saved_by: RunningSnapshot | None = None
        """The running snapshot that already holds this node's fields."""

    def child_count(self) -> int:
        """Return the current number of children."""
        return len(self.children) if self.children is not None else 0

    def stat(self) -> Stat:
        """Return the Stat. Its cversion counts creations plus deletions of children."""
        return Stat._make(self.stat_fields())

    def stat_fields(self) -> tuple[int, ...]:
        """Return the fields of the Stat in wire order, without building a `Stat`."""
        children, data = self.children, self.data
        if children is None:
            count, cversion = 0, 2 * self.creates
        else:
            count = len(children)
            cversion = 2 * self.creates - count
        if cversion >= _SIGN or cversion < -_SIGN:
            cversion = wrap_int32(cversion)
        return (
            self.czxid,
            self.mzxid,
            self.ctime,
            self.mtime,
            self.version,
            cversion,
            self.aversion,
            self.ephemeral_owner,
            len(data) if data is not None else 0,
            count,
            self.pzxid,
        )


class DataTree:
    """All znodes. Only the replicated state changes them, through methods that cannot fail."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.acls = AclTable()
        self.reapable: dict[str, Node] = {}
        """Containers and TTL nodes, which the server itself may delete."""
        self.data_bytes = 0
        """Total size of all nodes: the characters of their paths plus the bytes of their data."""
        self.snapshot: RunningSnapshot | None = None
        """The running snapshot. It saves a node before each change of that node."""
        self.views: list[RunningSnapshot] = []
        """The views behind `snapshot`. A digest can be computed while a snapshot is written."""

    def add_view(self, view: RunningSnapshot) -> None:
        """Let a view save each node before it changes."""
        self._set_views([*self.views, view])

    def remove_view(self, view: RunningSnapshot) -> None:
        """Undo `add_view`. Idempotent."""
        self._set_views([other for other in self.views if other is not view])

    def _set_views(self, views: list[RunningSnapshot]) -> None:
        self.views = views
        self.snapshot = _SeveralSnapshots(views) if len(views) > 1 else next(iter(views), None)

    def add_system_nodes(self) -> None:
        """Create the built-in znodes of an empty tree, with the same Stat as in ZooKeeper 3.8.0.

        Built-in children do not count as creations, so `/` shows cversion -1. All clients may write
        below `/zookeeper/quota`, but none may write `/zookeeper/config`, whose aversion is -1.
        """
        assert not self.nodes, len(self.nodes)
        for path in SYSTEM_PATHS:
            acl = READ_ONLY_ACL if path == CONFIG_PATH else OPEN_ACL_UNSAFE
            self.put(Node(path, b"", acl, 0, 0, 0))
        self.nodes[CONFIG_PATH].aversion = -1

    def put(self, node: Node) -> None:
        """Insert a node whose parent exists."""
        path = node.path
        self.insert(node, None if path == "/" else self.nodes[parent_of(path)])

    def insert(self, node: Node, parent: Node | None) -> None:
        """Insert a node below `parent`, which is None for the root only."""
        path = node.path
        assert path not in self.nodes, path
        if node.acl is not OPEN_ACL_UNSAFE:
            node.acl = self.acls.take(node.acl)
        self.nodes[path] = node
        data = node.data
        self.data_bytes += len(path) + (len(data) if data is not None else 0)
        if node.ttl_ms:
            self.reapable[path] = node
        if parent is not None:
            children = parent.children
            if children is None:
                parent.children = {path: None}
            else:
                children[path] = None

    def create(self, node: Node, creates: int) -> Node:
        """Insert a new node, update its parent's Stat and return the parent.

        `creates` is the parent's `creates` after this creation.
        """
        path = node.path
        parent = self.nodes[path[: path.rfind("/")] or "/"]
        assert parent.ephemeral_owner == 0, (path, parent.ephemeral_owner)
        if self.snapshot is not None:
            self.snapshot.save(parent)
        assert creates == wrap_int32(parent.creates + 1), (path, creates, parent.creates)
        self.insert(node, parent)
        parent.creates = creates
        parent.pzxid = node.czxid
        parent.encoded_data = parent.encoded_stat = parent.jute_body = None
        return parent

    def delete(self, path: str, zxid: int) -> Node:
        """Delete a node without children and return it."""
        node = self.nodes.pop(path)
        assert not node.children, (path, len(node.children or ()))
        parent = self.nodes[parent_of(path)]
        if self.snapshot is not None:
            self.snapshot.save(parent)
        self.acls.drop(node.acl)
        self.data_bytes -= len(path) + (len(node.data) if node.data is not None else 0)
        if node.ttl_ms:
            del self.reapable[path]
        assert parent.children is not None, path
        del parent.children[path]
        parent.pzxid = zxid
        self._forget_encoded(parent)
        return node

    def set_data(
        self, path: str, data: bytes | None, version: int, zxid: int, wall_ms: int
    ) -> Node:
        """Replace the data of a node. `version` is the new data version."""
        node = self.nodes[path]
        if self.snapshot is not None:
            self.snapshot.save(node)
        old = node.data
        before = len(old) if old is not None else 0
        after = len(data) if data is not None else 0
        if after != before:
            self.data_bytes += after - before
        node.data = data
        node.version = version
        node.mzxid = zxid
        node.mtime = wall_ms
        node.encoded_data = node.encoded_stat = node.jute_body = None
        return node

    def set_acl(self, path: str, acl: tuple[Acl, ...], aversion: int) -> Node:
        """Replace the ACL list of a node. `aversion` is the new ACL version."""
        node = self.nodes[path]
        if self.snapshot is not None:
            self.snapshot.save(node)
        kept = self.acls.take(acl)
        self.acls.drop(node.acl)
        node.acl = kept
        node.perms = world_perms(kept)
        node.aversion = aversion
        self._forget_encoded(node)
        return node

    def set_usage(self, node: Node, data: bytes) -> None:
        """Write the usage of a quota into its znode without changing version, mtime or mzxid."""
        self.set_data(node.path, data, node.version, node.mzxid, node.mtime)

    @staticmethod
    def _forget_encoded(node: Node) -> None:
        node.encoded_data = node.encoded_stat = node.jute_body = None
