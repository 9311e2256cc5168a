"""The replicated state: tree, sessions, the secret of session passwords, last applied zxid.

The state depends only on the applied prefix of the log. Only the method `apply` changes it, both in
a running server and during recovery. `apply` uses no clock and no randomness, and cannot fail on a
transaction (Txn) that the module `requests.prepare` has made. A Txn that does not fit the state
means a damaged log or a bug: recovery raises StorageError, a live server stops. Source: ZooKeeper
`DataTree.processTxn`, `ZKDatabase`.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final, assert_never

from duolog_protocol.errors import StorageError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl, EventType, Stat, counter_of, epoch_of
from duolog_protocol.zk.paths import parent_of, path_problem

from ..wire.txns import (
    Body,
    CloseSessionBody,
    CreateBody,
    CreateSessionBody,
    DeleteBody,
    MembersBody,
    MultiBody,
    SetAclBody,
    SetDataBody,
    Txn,
    TxnKind,
    close_session_path_bytes,
)
from .datatree import (
    CONFIG_PATH,
    CONTAINER_TTL,
    READ,
    SYSTEM_PATHS,
    DataTree,
    Node,
    next_version,
    world_perms,
    wrap_int32,
)
from .quota import QUOTA_ROOT, Quotas
from .session_tracker import Session

AclList = tuple[Acl, ...]


Change = tuple[int, int, str, AclList | None, AclList | None]
"""One change, as watches need it: (zxid, event type, path, ACL list of the node, of its parent).

The event type is CREATED, DELETED or CHANGED. An ACL list is None if all clients may read the node;
otherwise only clients with READ permission receive the event (CVE-2024-23944).
"""


class OpResult(NamedTuple):
    """Result of one operation of a multi."""

    kind: int
    path: str | None
    stat: Stat | None


ApplyResult = Node | list[OpResult] | Session | None
"""What the reply to a Txn needs; see `ReplicatedState.apply`."""


def _guard(node: Node) -> AclList | None:
    """Return the ACL that restricts a node's watch events, or None if everyone may read it."""
    return None if node.perms & READ else node.acl


_SET_DATA: Final = TxnKind.SET_DATA
_CREATED: Final = int(EventType.CREATED)
_DELETED: Final = int(EventType.DELETED)
_CHANGED: Final = int(EventType.CHANGED)


class ReplicatedState:
    """The state that a snapshot holds."""

    def __init__(self) -> None:
        self.tree = DataTree()
        self.tree.add_system_nodes()

        self.sessions: dict[int, Session] = {}
        """Open sessions in order of creation. Their ids ascend, except for imported sessions."""
        self.opening: dict[int, Session] = {}
        """Sessions whose CreateSession is logged but not applied. Applying it moves them."""
        self.secret = b""
        """Key of the session passwords, drawn at random when the first epoch begins."""

        self.last_applied_zxid = 0
        self.members_are_joint = False
        """The last applied membership is joint: decisions need a quorum of the old and of the new
        members. Always false in a snapshot."""
        self.level = 0
        """Feature level of the ensemble."""

        self.ephemeral_count = 0
        self.quotas = Quotas(self.tree)
        self.changes: list[Change] = []
        """Changes that `apply` appends for the watches; `RecentChanges` empties the list."""
        self.on_session_closed: dict[int, Callable[[], None]] = {}
        """Session id -> a reader that wants to see the state right after that session's end."""

    def apply(self, zxid: int, session_id: int, wall_ms: int, body: Body) -> ApplyResult:
        """Apply the next Txn after `last_applied_zxid`.

        Returns what the reply needs: the Node of a create or set, the list of OpResult of a multi,
        the Session of a CreateSession or CloseSession.
        """
        last_zxid = self.last_applied_zxid
        kind = body[0]
        assert zxid == last_zxid + 1 or (kind == TxnKind.NEW_EPOCH and zxid > last_zxid), (
            zxid,
            last_zxid,
            kind,
        )
        self.last_applied_zxid = zxid

        if body[0] == _SET_DATA and not self.quotas.limited:
            # A shortcut for `_apply_set`, the most frequent Txn. The change refers to the node's
            # own path, so that the request's copy of that string can be freed.
            _, path, data, version = body
            node = self.tree.set_data(path, data, version, zxid, wall_ms)
            guard = None if node.perms & READ else node.acl
            self.changes.append((zxid, _CHANGED, node.path, guard, None))
            return node

        if (
            body[0] == TxnKind.CREATE
            or body[0] == TxnKind.CREATE_CONTAINER
            or body[0] == TxnKind.CREATE_TTL
        ):
            return self._apply_create(zxid, session_id, wall_ms, body)
        if body[0] == TxnKind.DELETE:
            return self._apply_delete(zxid, body)
        if body[0] == TxnKind.SET_DATA:
            return self._apply_set(zxid, wall_ms, body)
        if body[0] == TxnKind.MULTI:
            return self._apply_multi(zxid, session_id, wall_ms, body)
        if body[0] == TxnKind.SET_ACL:
            return self._apply_set_acl(body)
        if body[0] == TxnKind.CREATE_SESSION:
            return self._apply_create_session(zxid, session_id, body)
        if body[0] == TxnKind.CLOSE_SESSION:
            return self._apply_close_session(zxid, session_id, body)
        if body[0] == TxnKind.MEMBERS:
            return self._apply_members(zxid, wall_ms, body)

        if body[0] == TxnKind.NEW_EPOCH:
            _, secret = body
            self.secret = secret or self.secret
        elif body[0] == TxnKind.LEVEL:
            _, self.level = body
        elif body[0] == TxnKind.CHECK:
            raise AssertionError(f"a check outside a multi: {body}")
        elif body[0] != TxnKind.ERROR:  # a failed request only consumes its zxid
            assert_never(body)
        return None

    def give(self, session: Session, path: str) -> None:
        """Register an ephemeral node with its owner."""
        session.ephemerals[path] = None
        session.ephemeral_bytes += close_session_path_bytes(path)
        self.ephemeral_count += 1

    def replay(self, txn: Txn) -> None:
        """Apply a Txn from the log. Raises StorageError if it does not fit the state."""
        zxid, session_id, _, wall_ms, body = txn
        last_zxid = self.last_applied_zxid

        # Zxids are consecutive, except that each epoch starts with a NEW_EPOCH Txn at counter 0.
        if body[0] == TxnKind.NEW_EPOCH:
            is_next = counter_of(zxid) == 0 and epoch_of(zxid) > epoch_of(last_zxid)
        else:
            is_next = zxid == last_zxid + 1 and counter_of(zxid) != 0
        if not is_next:
            raise StorageError(f"log record {zxid:#x} does not follow {last_zxid:#x}")

        # These errors would be bugs in a live server, but during recovery they point to a bad log.
        try:
            self.apply(zxid, session_id, wall_ms, body)
        except (AssertionError, KeyError, ValueError) as error:
            raise StorageError(
                f"log record {zxid:#x} cannot be applied to the current state: {error!r}"
            ) from error

    def _apply_set(self, zxid: int, wall_ms: int, body: SetDataBody) -> Node:
        """Set data in a multi or in a tree with quotas; `apply` has a shortcut for the rest."""
        _, path, data, version = body
        old_size_bytes = len(self.tree.nodes[path].data or b"")
        node = self.tree.set_data(path, data, version, zxid, wall_ms)
        self.quotas.on_changed(path, len(data or b"") - old_size_bytes)
        self.changes.append((zxid, _CHANGED, node.path, _guard(node), None))
        return node

    def _apply_set_acl(self, body: SetAclBody) -> Node:
        _, path, acl, aversion = body
        node = self.tree.nodes[path]
        assert aversion == next_version(node.aversion), (path, aversion, node.aversion)
        return self.tree.set_acl(path, acl, aversion)

    def _apply_create(self, zxid: int, session_id: int, wall_ms: int, body: CreateBody) -> Node:
        kind, path, data, acl, ephemeral_or_ttl, parent_creates = body
        owner = 0
        ttl_ms = 0
        if kind == TxnKind.CREATE_TTL:
            ttl_ms = ephemeral_or_ttl
        elif kind == TxnKind.CREATE_CONTAINER:
            ttl_ms = CONTAINER_TTL
        elif ephemeral_or_ttl:
            owner = session_id
        node = Node(path, data, acl, owner, zxid, wall_ms, ttl_ms)

        # Look up the session first, so that a missing one fails before the tree has changed.
        if owner:
            session = self.sessions[owner]
        parent = self.tree.create(node, parent_creates)
        if owner:
            self.give(session, path)
        if self.quotas.limited or path.startswith(QUOTA_ROOT):
            self.quotas.on_created(node)

        # Record the change for the watches. `_guard` is inlined here, because creates are frequent.
        guard = None if node.perms & READ else node.acl
        parent_guard = None if parent.perms & READ else parent.acl
        self.changes.append((zxid, _CREATED, path, guard, parent_guard))
        return node

    def _apply_delete(self, zxid: int, body: DeleteBody) -> Node:
        _, path = body
        node = self.tree.delete(path, zxid)

        owner = node.ephemeral_owner
        if owner:
            session = self.sessions[owner]
            del session.ephemerals[path]
            session.ephemeral_bytes -= close_session_path_bytes(path)
            self.ephemeral_count -= 1

        if self.quotas.limited:
            self.quotas.on_deleted(node)
        self._record_change(zxid, _DELETED, node)
        return node

    def _record_change(self, zxid: int, event_type: int, node: Node) -> None:
        parent = self.tree.nodes[parent_of(node.path)]
        self.changes.append((zxid, event_type, node.path, _guard(node), _guard(parent)))

    def _apply_multi(
        self, zxid: int, session_id: int, wall_ms: int, body: MultiBody
    ) -> list[OpResult]:
        _, operations = body

        # Each stat is taken at once, because a later operation may change the same node.
        results = []
        for operation in operations:
            kind = operation[0]
            if operation[0] == TxnKind.CHECK:  # already verified when the multi was prepared
                results.append(OpResult(kind, None, None))
            elif operation[0] == TxnKind.DELETE:
                self._apply_delete(zxid, operation)
                results.append(OpResult(kind, None, None))
            elif operation[0] == TxnKind.SET_DATA:
                node = self._apply_set(zxid, wall_ms, operation)
                results.append(OpResult(kind, None, node.stat()))
            else:
                node = self._apply_create(zxid, session_id, wall_ms, operation)
                results.append(OpResult(kind, node.path, node.stat()))
        return results

    def _apply_create_session(self, zxid: int, session_id: int, body: CreateSessionBody) -> Session:
        _, timeout_ms = body
        assert session_id == zxid, (session_id, zxid)
        session = self.opening.pop(session_id, None) or Session(session_id, timeout_ms)
        assert session.opened_timeout_ms == timeout_ms, (session.opened_timeout_ms, body)
        self.sessions[session_id] = session
        return session

    def _apply_close_session(self, zxid: int, session_id: int, body: CloseSessionBody) -> Session:
        session = self.sessions[session_id]
        _, _, paths = body
        for path in paths:
            assert path in session.ephemerals, (session_id, path)
            self._apply_delete(zxid, (TxnKind.DELETE, path))

        assert not session.ephemerals, (session_id, list(session.ephemerals))
        del self.sessions[session_id]
        if session_id in self.on_session_closed:
            self.on_session_closed.pop(session_id)()
        return session

    def _apply_members(self, zxid: int, wall_ms: int, body: MembersBody) -> Node:
        """Apply a membership, joint or final, and show its members in `/zookeeper/config`."""
        _, is_joint, data = body
        self.members_are_joint = bool(is_joint)
        node = self.tree.nodes[CONFIG_PATH]
        if node.data == data:
            return node
        set_data: SetDataBody = (TxnKind.SET_DATA, CONFIG_PATH, data, next_version(node.version))
        return self._apply_set(zxid, wall_ms, set_data)

    def check_invariants(self) -> None:
        """Assert that all redundant data agree. O(nodes); for tests and the simulator."""
        nodes = self.tree.nodes
        for path in SYSTEM_PATHS:
            assert path in nodes, path

        # Check each node, and recompute the totals that the state maintains incrementally.
        owned: dict[int, list[str]] = {session_id: [] for session_id in self.sessions}
        child_counts = dict.fromkeys(nodes, 0)
        data_bytes = 0
        for path, node in nodes.items():
            assert node.path == path, (node.path, path)
            assert path_problem(path) is None, path
            assert node.version != -1, path
            zxids = (node.czxid, node.mzxid, node.pzxid)
            assert max(zxids) <= self.last_applied_zxid, (path, zxids, self.last_applied_zxid)
            assert node.czxid <= min(node.mzxid, node.pzxid), (path, zxids)
            data_bytes += len(path) + len(node.data or b"")

            if path != "/":
                parent = nodes.get(parent_of(path))
                assert parent is not None, f"{path} has no parent"
                assert parent.ephemeral_owner == 0, f"{path} is a child of an ephemeral node"
                child_counts[parent.path] += 1
            if node.ephemeral_owner:
                assert node.ephemeral_owner in owned, (path, node.ephemeral_owner)
                owned[node.ephemeral_owner].append(path)
            assert node.perms == world_perms(node.acl), (path, node.perms, node.acl)
            assert (path in self.tree.reapable) == (node.ttl_ms != 0), path

        # The maintained totals must match the recomputed ones.
        acls = Counter(node.acl for node in nodes.values() if node.acl != OPEN_ACL_UNSAFE)
        assert acls == self.tree.acls.counts(), acls
        assert data_bytes == self.tree.data_bytes, (data_bytes, self.tree.data_bytes)
        for path, count in child_counts.items():
            node = nodes[path]
            assert node.child_count() == count, (path, node.child_count(), count)
            # cversion counts creations plus deletions, and deletions are `creates - count`.
            assert node.stat().cversion == wrap_int32(2 * node.creates - count), path

        for session_id, paths in owned.items():
            session = self.sessions[session_id]
            assert sorted(session.ephemerals) == sorted(paths), (session_id, paths)
            expected = sum(map(close_session_path_bytes, paths))
            assert session.ephemeral_bytes == expected, (session_id, session.ephemeral_bytes)
        assert self.ephemeral_count == sum(map(len, owned.values())), self.ephemeral_count
