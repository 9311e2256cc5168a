"""The tree as it will be after all outstanding transactions are applied.

A transaction (Txn) is outstanding from the moment when it is queued for the log until it is durable
and applied to the tree. New requests are validated against this view, so they need not wait for
outstanding Txns. The view is an overlay: it stores only the nodes that may differ from the tree,
and never changes replicated state.

Source: ZooKeeper `PrepRequestProcessor.outstandingChanges`, `ChangeRecord`.
"""

from typing import Final

from duolog_protocol.zk.paths import parent_of

from ..tree.datatree import Node, world_perms
from ..tree.quota import Usage, quota_problem
from ..tree.state import ReplicatedState
from ..wire.txns import Body, CreateBody, SetDataBody, TxnKind, close_session_path_bytes


class OutstandingNode:
    """The properties of a node after all outstanding Txns, as far as validation needs them."""

    __slots__ = (
        "acl",
        "aversion",
        "child_count",
        "creates",
        "data_bytes",
        "ephemeral_owner",
        "exists",
        "is_new",
        "perms",
        "ttl_ms",
        "version",
    )

    def __init__(self, node: Node) -> None:
        self.exists = True
        self.is_new = False
        """Whether an outstanding Create made this entry. The tree may then have no node at this
        path, or an older one whose Delete is outstanding."""
        self.ttl_ms = node.ttl_ms
        """See `Node.ttl_ms`. Always 0 if `is_new`: only the deletion of expired nodes uses the
        value, and skips new nodes."""
        self.version = node.version
        self.aversion = node.aversion
        self.creates = node.creates
        """Number of children ever created: the suffix of the next sequential child."""
        children = node.children
        self.child_count = len(children) if children is not None else 0
        self.ephemeral_owner = node.ephemeral_owner
        self.acl = node.acl
        self.perms = node.perms
        """Permissions that `acl` grants to all clients."""
        data = node.data
        self.data_bytes = len(data) if data is not None else 0

    def copy(self) -> OutstandingNode:
        """Return an independent copy."""
        twin = OutstandingNode.__new__(OutstandingNode)
        for name in OutstandingNode.__slots__:
            setattr(twin, name, getattr(self, name))
        return twin


_ABSENT: Final = Node("", None, (), 0, 0, 0)
MAX_KEPT_ENTRIES: Final = 4_096
"""Maximum number of entries kept while nothing is outstanding; they take 1 MB."""


class Outstanding:
    """An overlay of the tree.

    All changes pass through the overlay, so an entry stays correct after its Txn is applied.
    Entries are removed together, when nothing is outstanding. If the outstanding Txns were only
    SetData, the entries stay, because the next SetData can reuse them.
    """

    def __init__(self, state: ReplicatedState, base: Outstanding | None = None) -> None:
        """Create an empty overlay of the tree, or of `base`.

        A multi is validated in an overlay of `base`, so that `base` is unchanged if one of the
        operations fails. If all succeed, the caller adds the whole multi to `base`.
        """
        self._state = state
        self._nodes = state.tree.nodes
        self._sessions = state.sessions
        self._base = base
        self.entries: dict[str, OutstandingNode] = {}
        self.ephemerals: dict[int, dict[str, bool]] = {}
        """Session id -> path -> whether the ephemeral is created (true) or deleted, in the order of
        the last change."""
        self._ephemeral_bytes: dict[int, int] = {}
        self._usage: dict[str, Usage] = {}
        """Path with a quota -> usage of its subtree."""
        self._only_sets = True
        """Whether the outstanding Txns change nothing but data and versions."""

    def find(self, path: str) -> OutstandingNode | None:
        """Return the entry of a node, or None if the node does not exist after the outstanding
        Txns. A change of the entry changes the overlay."""
        entry = self.entries.get(path)
        if entry is None:
            if self._base is not None:
                below = self._base.find(path)
                if below is None:
                    return None
                entry = below.copy()
            else:
                node = self._nodes.get(path)
                if node is None:
                    return None
                entry = OutstandingNode(node)
            self.entries[path] = entry
        return entry if entry.exists else None

    def add(self, session_id: int, body: Body) -> None:
        """Add the changes of a Txn that was validated against this overlay. `session_id` owns the
        ephemerals that the Txn creates."""
        if body[0] == TxnKind.SET_DATA:
            _, path, _, _ = body
            entry = self.find(path)
            assert entry is not None, path
            self.add_set_data(entry, body)
            return

        self._only_sets = False
        if body[0] in (TxnKind.CREATE, TxnKind.CREATE_CONTAINER, TxnKind.CREATE_TTL):
            self._add_create(session_id, body)
        elif body[0] == TxnKind.DELETE:
            _, path = body
            self._add_delete(path)
        elif body[0] == TxnKind.SET_ACL:
            _, path, acl, aversion = body
            entry = self.find(path)
            assert entry is not None, path
            entry.acl = acl
            entry.perms = world_perms(acl)
            entry.aversion = aversion
        elif body[0] == TxnKind.MULTI:
            _, operations = body
            for operation in operations:
                self.add(session_id, operation)
        elif body[0] == TxnKind.CLOSE_SESSION:
            _, _, paths = body
            for path in paths:
                self._add_delete(path)

    def add_set_data(self, entry: OutstandingNode, body: SetDataBody) -> None:
        """Add a SetData of the node that `entry` describes."""
        _, path, data, version = body
        size = len(data) if data is not None else 0
        entry.version = version
        if self._state.quotas.limited:
            self._add_usage(path, Usage(0, size - entry.data_bytes))
        entry.data_bytes = size

    def _add_create(self, session_id: int, body: CreateBody) -> None:
        kind, path, data, acl, ephemeral_or_ttl, creates = body
        owner = session_id if kind == TxnKind.CREATE and ephemeral_or_ttl else 0
        parent = self.find(parent_of(path))
        assert parent is not None, path
        parent.creates = creates
        parent.child_count += 1
        entry = OutstandingNode(_ABSENT)
        entry.acl = acl
        entry.perms = world_perms(acl)
        entry.ephemeral_owner = owner
        entry.data_bytes = len(data) if data is not None else 0
        entry.is_new = True
        self.entries[path] = entry
        if owner:
            self._add_ephemeral(owner, path, created=True)
        if self._state.quotas.limited:
            self._add_usage(path, Usage(1, entry.data_bytes))

    def _add_delete(self, path: str) -> None:
        parent = self.find(parent_of(path))
        entry = self.find(path)
        assert parent is not None, path
        assert entry is not None, path
        parent.child_count -= 1
        entry.exists = False
        if entry.ephemeral_owner:
            self._add_ephemeral(entry.ephemeral_owner, path, created=False)
        if self._state.quotas.limited:
            self._add_usage(path, Usage(-1, -entry.data_bytes))

    def _add_ephemeral(self, owner: int, path: str, *, created: bool) -> None:
        paths = self.ephemerals.setdefault(owner, {})
        paths.pop(path, None)
        paths[path] = created
        size = close_session_path_bytes(path)
        self._ephemeral_bytes[owner] = self.ephemeral_bytes_of(owner) + (size if created else -size)

    def _add_usage(self, path: str, more: Usage) -> None:
        subject = self._state.quotas.covering(path)
        if subject is not None:
            used = self._usage_of(subject)
            if used is not None:
                self._usage[subject] = Usage(
                    used.nodes + more.nodes, used.data_bytes + more.data_bytes
                )

    def _usage_of(self, subject: str) -> Usage | None:
        found = self._usage.get(subject)
        if found is not None:
            return found
        base = self._base
        return self._state.quotas.usage(subject) if base is None else base._usage_of(subject)

    def quota_problem(self, path: str, more: Usage) -> str | None:
        """Return why adding `more` to `path` would exceed a quota, or None if it would not."""
        quotas = self._state.quotas
        subject = quotas.covering(path)
        used = self._usage_of(subject) if subject is not None else None
        if subject is None or used is None:
            return None
        return quota_problem(subject, quotas.limits(subject), used, more)

    def ephemeral_bytes_of(self, session_id: int) -> int:
        """Return how much the ephemerals of a session add to the size of its CloseSession
        record."""
        found = self._ephemeral_bytes.get(session_id)
        if found is not None:
            return found
        if self._base is not None:
            return self._base.ephemeral_bytes_of(session_id)
        session = self._sessions.get(session_id)
        return session.ephemeral_bytes if session is not None else 0

    def drop_applied(self) -> None:
        """Remove the entries after all Txns are applied, unless the next SetData can reuse them."""
        if (
            not self._only_sets
            or len(self.entries) > MAX_KEPT_ENTRIES
            or self._state.quotas.limited  # applied Txns change quota usage without this overlay
        ):
            self.clear()

    def clear(self) -> None:
        """Remove all entries."""
        self.entries.clear()
        self.ephemerals.clear()
        self._ephemeral_bytes.clear()
        self._usage.clear()
        self._only_sets = True

    def check_against_tree(self) -> None:
        """Check that the remaining entries match the tree, when nothing is outstanding. For
        tests."""
        for path, entry in self.entries.items():
            fresh = OutstandingNode(self._nodes[path])
            for name in OutstandingNode.__slots__:
                kept, there = getattr(entry, name), getattr(fresh, name)
                assert kept == there, (path, name, kept, there)
        assert not self.ephemerals, self.ephemerals
        assert not self._usage, self._usage
