"""Validates write requests and turns them into transactions (Txns).

This is the counterpart of ZooKeeper's `PrepRequestProcessor`.

Requests are validated against the tree plus all outstanding Txns, which are those that are queued
for the log or logged, but not yet applied. The order of the checks decides which error a client
gets, and follows ZooKeeper. This module changes no replicated state.

The validation raises one of two exceptions. After a `RequestError`, the write fails, but it still
takes a zxid and is logged as an error Txn. After an `UnloggedError`, nothing is logged; it means
that the request exceeds a limit or is not supported.
"""

from collections.abc import Iterable
from typing import Final

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl, CreateMode
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.paths import parent_of, path_problem
from duolog_protocol.zk.zk_messages import MultiKind, MultiOp

from ..access.auth import InvalidAcl, acl_allows, resolve_acl
from ..tree.datatree import (
    ADMIN,
    CONFIG_PATH,
    CREATE,
    DELETE,
    READ,
    SYSTEM_PATHS,
    WRITE,
    next_version,
    wrap_int32,
)
from ..tree.quota import Usage, is_usage_path, subject_of
from ..tree.session_tracker import Session
from ..tree.state import ReplicatedState
from ..wire.txns import (
    CLOSE_SESSION_BYTES,
    HEADER_BYTES,
    MAX_TTL_MS,
    Body,
    CheckBody,
    CloseSessionBody,
    CreateBody,
    CreateKind,
    DeleteBody,
    MembersBody,
    MultiBody,
    OperationBody,
    SetAclBody,
    SetDataBody,
    TxnKind,
    close_session_path_bytes,
    encode_acl,
    encode_body,
)
from ..wire.zk_codec import MAX_ERROR_CHARS
from .config import MAX_ACL_BYTES, CoreConfig
from .connection import Connection
from .events import CreateFields, DeleteFields, SetDataFields
from .outstanding import Outstanding, OutstandingNode
from .pending import Failure


class RequestError(Exception):
    """The request fails. A failed write is logged as an error Txn."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    def failure(self) -> Failure:
        """Return what is needed for the reply."""
        return Failure(self.code, self.message[:MAX_ERROR_CHARS])


class UnloggedError(RequestError):
    """The request fails and is not logged."""


_NO_SESSION: Final = 0
_FLAGS: Final[dict[int, tuple[CreateKind, bool, bool]]] = {
    CreateMode.PERSISTENT: (TxnKind.CREATE, False, False),
    CreateMode.EPHEMERAL: (TxnKind.CREATE, True, False),
    CreateMode.PERSISTENT_SEQUENTIAL: (TxnKind.CREATE, False, True),
    CreateMode.EPHEMERAL_SEQUENTIAL: (TxnKind.CREATE, True, True),
    CreateMode.CONTAINER: (TxnKind.CREATE_CONTAINER, False, False),
    CreateMode.PERSISTENT_WITH_TTL: (TxnKind.CREATE_TTL, False, False),
    CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL: (TxnKind.CREATE_TTL, False, True),
}
"""Mode -> (kind of Txn, ephemeral, sequential)."""


class Preparer:
    """Creates Txn bodies from requests, and adds their changes to the outstanding ones."""

    def __init__(
        self, config: CoreConfig, state: ReplicatedState, acl_schemes: frozenset[str]
    ) -> None:
        """ACL entries may use only the schemes in `acl_schemes` (`AuthProviders.schemes`)."""
        self._config = config
        self._acl_schemes = acl_schemes
        self._max_data_bytes = config.max_data_bytes

        # Paths within this size need no exact check. A character takes at most four bytes.
        self._plain_path_chars = config.max_path_bytes // 4

        self._state = state
        self._limited = state.quotas.limited
        self.is_config_protected = False
        """Whether only a reconfig may change `/zookeeper/config`. That is so in an ensemble, where
        the feature level also limits what may be logged."""
        self.outstanding = Outstanding(state)

    def rebuild(self, txns: Iterable[tuple[int, Body]]) -> None:
        """Rebuild the overlay from the tree and the outstanding Txns, as (session_id, body)."""
        self.outstanding.clear()
        for session_id, body in txns:
            self.outstanding.add(session_id, body)

    def fast_set_data(self, message: SetDataFields) -> SetDataBody | None:
        """Prepare an ordinary SetData. Returns None if the general path, `set_data`, must decide.

        This shortcut serves the most frequent write. It must decline every request that a rule of
        `_set_data` could reject; `test_shortcuts.py` compares the two paths.
        """
        path, data, version = message
        view = self.outstanding
        entry = view.entries.get(path)
        if entry is None:
            entry = view.find(path)
            if entry is None:
                return None

        new_version = entry.version + 1
        size_bytes = 0 if data is None else len(data)
        # Only a certain success is handled here. A version of -1 matches any version.
        if (
            not entry.exists
            or not entry.perms & WRITE  # not writable by everyone, so the ACL must be checked
            or version not in (-1, entry.version)
            or size_bytes > self._max_data_bytes
            or not 0 <= new_version <= 0x7FFFFFFF  # the version has wrapped around
            or self._limited  # some subtree has a quota
            or "/zookeeper/" in path  # the members and the quotas have rules of their own
        ):
            return None

        # Later requests must be validated against this write, even before it is applied.
        entry.version = new_version
        entry.data_bytes = size_bytes
        return (TxnKind.SET_DATA, path, data, new_version)

    def _set_data(
        self, view: Outstanding, connection: Connection, path: str, data: bytes | None, version: int
    ) -> SetDataBody:
        """Apply the rules of SetData. A new rule also needs a condition in `fast_set_data`."""
        if data is not None and len(data) > self._max_data_bytes:
            raise _data_too_long(path, data, self._max_data_bytes)
        if view.find(path) is None:  # an existing node has a legal path
            _require_legal(path)
        entry = _require(view, path)

        if path == CONFIG_PATH and self.is_config_protected:
            text = f"{path} lists the members of the ensemble; use reconfig to change them"
            raise RequestError(ZkErrorCode.BAD_ARGUMENTS, text)
        _require_perm(entry, WRITE, path, connection)
        _require_quota_rights(view, path, connection)

        if self._limited and self._config.enforce_quota:
            size_bytes = len(data) if data is not None else 0
            _require_quota(view, path, Usage(0, size_bytes - entry.data_bytes))

        _require_version(entry, version, path)
        return (TxnKind.SET_DATA, path, data, next_version(entry.version))

    def set_data(self, connection: Connection, message: SetDataFields) -> SetDataBody:
        """Prepare a SetData. Raises RequestError, UnloggedError."""
        view = self.outstanding
        path, data, version = message
        body = self._set_data(view, connection, path, data, version)
        view.add_set_data(view.entries[path], body)
        return body

    def create(self, connection: Connection, message: CreateFields) -> CreateBody:
        """Prepare a create. Raises RequestError, UnloggedError."""
        body = self._create(self.outstanding, connection, *message)
        self.outstanding.add(session_of(connection).session_id, body)
        return body

    def delete(self, connection: Connection, message: DeleteFields) -> DeleteBody:
        """Prepare a delete. Raises RequestError."""
        path, version = message
        body = self._delete(self.outstanding, connection, path, version)
        self.outstanding.add(session_of(connection).session_id, body)
        return body

    def set_acl(self, connection: Connection, message: zk.SetAclRequest) -> SetAclBody:
        """Prepare a SetAcl. Raises RequestError, UnloggedError."""
        path, acl, version = message
        _require_legal(path)
        resolved_acl = self._legal_acl(connection, acl)
        entry = _require(self.outstanding, path)
        _require_perm(entry, ADMIN, path, connection)
        if version not in (-1, entry.aversion):
            text = (
                f"version mismatch: the ACL of {path} has version {entry.aversion}, not {version}"
            )
            raise RequestError(ZkErrorCode.BAD_VERSION, text)

        body: SetAclBody = (TxnKind.SET_ACL, path, resolved_acl, next_version(entry.aversion))
        self.outstanding.add(_NO_SESSION, body)
        return body

    def check(self, connection: Connection, message: zk.CheckRequest) -> MultiBody:
        """Prepare a lone check as a multi of one operation, so that its result has a zxid."""
        path, version = message
        return (TxnKind.MULTI, (self._check(self.outstanding, connection, path, version),))

    def multi(self, connection: Connection, message: zk.MultiRequest) -> MultiBody:
        """Prepare a multi, whose operations either all succeed or all fail.

        Raises MultiError with the index of the failed operation, and UnloggedError.
        """
        ops = message.ops
        limit = self._config.max_multi_ops
        if limit and len(ops) > limit:
            text = f"a multi of {len(ops)} operations exceeds the limit of {limit}"
            raise UnloggedError(ZkErrorCode.BAD_ARGUMENTS, text)

        # Each operation must see the effects of the previous ones, but a failure must leave no
        # trace. They are therefore staged in a temporary overlay on top of the shared one.
        session = session_of(connection)
        staged = Outstanding(self._state, self.outstanding)
        bodies: list[OperationBody] = []
        for op in ops:
            try:
                body = self._operation(staged, connection, op)
            except UnloggedError:
                raise
            except RequestError as error:
                raise MultiError(error.code, error.message, len(bodies), len(ops)) from None
            staged.add(session.session_id, body)
            bodies.append(body)

        # Creating a quota walks a whole subtree, and a multi is applied without a pause.
        if sum(map(counts_a_subtree, ops)) > 1:
            text = "a multi may create only one quota"
            raise UnloggedError(ZkErrorCode.BAD_ARGUMENTS, text)

        # This Txn must fit into the log, and so must the one that will close the session.
        multi_body: MultiBody = (TxnKind.MULTI, tuple(bodies))
        size_bytes = HEADER_BYTES + len(encode_body(multi_body))
        max_bytes = self._config.max_txn_bytes
        if size_bytes > max_bytes:
            text = f"a transaction of {size_bytes} bytes exceeds the limit of {max_bytes}"
            raise UnloggedError(ZkErrorCode.REQUEST_TOO_LARGE, text)
        self._check_close_size(staged, session)

        self.outstanding.add(session.session_id, multi_body)
        return multi_body

    def require_change_of_members(self, connection: Connection) -> None:
        """Raise RequestError unless the client may write `/zookeeper/config`."""
        entry = _require(self.outstanding, CONFIG_PATH)
        _require_perm(entry, WRITE, CONFIG_PATH, connection)

    def change_members(self, data: bytes, *, is_joint: bool) -> MembersBody:
        """Prepare a change of the members of the ensemble."""
        # Applying the change will rewrite `/zookeeper/config`, so the overlay must show that too.
        node = self._state.tree.nodes[CONFIG_PATH]
        if node.data != data:
            set_data: SetDataBody = (
                TxnKind.SET_DATA,
                CONFIG_PATH,
                data,
                next_version(node.version),
            )
            self.outstanding.add(_NO_SESSION, set_data)
        return (TxnKind.MEMBERS, int(is_joint), data)

    def close_session(self, session: Session, reason: int) -> CloseSessionBody:
        """Prepare the end of a session, including the ephemerals that are still outstanding."""
        paths = dict(session.ephemerals)
        for path, is_created in self.outstanding.ephemerals.get(session.session_id, {}).items():
            paths.pop(path, None)
            if is_created:
                paths[path] = None

        body: CloseSessionBody = (TxnKind.CLOSE_SESSION, reason, tuple(paths))
        self.outstanding.add(session.session_id, body)
        return body

    def reap(self, path: str) -> DeleteBody | None:
        """Prepare the deletion of a container or TTL node, or return None if it has changed."""
        # The node was chosen from the applied tree, but outstanding writes may since have deleted,
        # recreated or updated it, or given it a child.
        entry = self.outstanding.find(path)
        node = self._state.tree.nodes.get(path)
        if entry is None or node is None or entry.is_new:
            return None
        if entry.child_count or not entry.ttl_ms or entry.version != node.version:
            return None

        body: DeleteBody = (TxnKind.DELETE, path)
        self.outstanding.add(_NO_SESSION, body)
        return body

    def _operation(self, view: Outstanding, connection: Connection, op: MultiOp) -> OperationBody:
        kind, path, data, acl, flags, ttl_ms, version = op
        if kind == MultiKind.SET_DATA:
            return self._set_data(view, connection, path, data, version)
        if kind in (MultiKind.CREATE, MultiKind.CREATE2):
            return self._create(view, connection, path, data, acl, flags, ttl_ms)
        if kind == MultiKind.DELETE:
            return self._delete(view, connection, path, version)
        if kind == MultiKind.CHECK:
            return self._check(view, connection, path, version)
        raise UnloggedError(ZkErrorCode.UNIMPLEMENTED, f"a multi does not support operation {kind}")

    def _create(
        self,
        view: Outstanding,
        connection: Connection,
        path: str,
        data: bytes | None,
        acl: tuple[Acl, ...] | None,
        flags: int,
        ttl_ms: int,
    ) -> CreateBody:
        """Validate a create. The checks follow ZooKeeper's order, so clients get the same error."""
        if data is not None and len(data) > self._max_data_bytes:
            raise _data_too_long(path, data, self._max_data_bytes)

        mode = _FLAGS.get(flags)
        if mode is None:
            raise RequestError(ZkErrorCode.BAD_ARGUMENTS, f"unknown create flags {flags}")
        kind, is_ephemeral, is_sequential = mode
        if kind == TxnKind.CREATE_TTL and not 0 < ttl_ms <= MAX_TTL_MS:
            text = f"the TTL must be from 1 to {MAX_TTL_MS} ms, not {ttl_ms}"
            raise RequestError(ZkErrorCode.BAD_ARGUMENTS, text)

        # For now, check only enough of the path to find the parent.
        last_slash = path.rfind("/")
        if last_slash < 0 or "\0" in path:
            raise RequestError(ZkErrorCode.BAD_ARGUMENTS, f"{path!r} is not an absolute path")
        resolved_acl = self._legal_acl(connection, acl)
        parent_path = path[:last_slash] or "/"
        parent = _require(view, parent_path)
        _require_perm(parent, CREATE, parent_path, connection)

        # The full check needs the sequence number: "/queue/" is legal only with that suffix.
        if is_sequential:
            path = f"{path}{parent.creates:010d}"
        _require_legal(path)
        _require_quota_rights(view, path, connection)
        if len(path) > self._plain_path_chars:
            self._require_path_length(path)

        if view.find(path) is not None:
            raise RequestError(ZkErrorCode.NODE_EXISTS, f"{path} exists")
        if parent.ephemeral_owner:
            raise RequestError(
                ZkErrorCode.NO_CHILDREN_FOR_EPHEMERALS,
                f"{parent_path} is an ephemeral node, so it cannot have children",
            )
        if self._state.quotas.limited and self._config.enforce_quota:
            _require_quota(view, path, Usage(1, len(data) if data is not None else 0))

        if is_ephemeral:
            session = session_of(connection)
            self._check_close_size(view, session, close_session_path_bytes(path))

        # This counter supplies the parent's next sequence number.
        parent_creates = wrap_int32(parent.creates + 1)
        if kind == TxnKind.CREATE:
            return (kind, path, data, resolved_acl, int(is_ephemeral), parent_creates)
        if kind == TxnKind.CREATE_TTL:
            return (kind, path, data, resolved_acl, ttl_ms, parent_creates)
        return (kind, path, data, resolved_acl, 0, parent_creates)

    def _require_path_length(self, path: str) -> None:
        size_bytes = len(path.encode())
        limit = self._config.max_path_bytes
        if size_bytes > limit:
            text = f"a path of {size_bytes} bytes exceeds the limit of {limit}"
            raise UnloggedError(ZkErrorCode.BAD_ARGUMENTS, text)

    def _delete(
        self, view: Outstanding, connection: Connection, path: str, version: int
    ) -> DeleteBody:
        if "/" not in path or "\0" in path or path in SYSTEM_PATHS:
            raise RequestError(ZkErrorCode.BAD_ARGUMENTS, f"{path!r} cannot be deleted")

        # The permission to delete a node comes from its parent's ACL.
        parent_path = parent_of(path)
        parent = _require(view, parent_path)
        _require_perm(parent, DELETE, parent_path, connection)

        entry = _require(view, path)
        _require_quota_rights(view, path, connection)
        _require_version(entry, version, path)
        if entry.child_count:
            raise RequestError(
                ZkErrorCode.NOT_EMPTY,
                f"cannot delete {path}, because it has children",
            )
        return (TxnKind.DELETE, path)

    def _check(
        self, view: Outstanding, connection: Connection, path: str, version: int
    ) -> CheckBody:
        _require_legal(path)
        entry = _require(view, path)
        _require_perm(entry, READ, path, connection)
        _require_version(entry, version, path)
        return (TxnKind.CHECK, path, version)

    def _check_close_size(self, view: Outstanding, session: Session, extra_bytes: int = 0) -> None:
        """Check that a single CloseSession Txn can still delete all of the session's ephemerals."""
        session_id = session.session_id
        size_bytes = CLOSE_SESSION_BYTES + view.ephemeral_bytes_of(session_id) + extra_bytes
        if size_bytes > self._config.max_txn_bytes:
            raise UnloggedError(
                ZkErrorCode.QUOTA_EXCEEDED,
                f"session {session_id:#x} has too many ephemeral nodes: deleting them would take "
                f"a transaction of {size_bytes} bytes, which exceeds the limit of "
                f"{self._config.max_txn_bytes}",
            )

    def _legal_acl(self, connection: Connection, acl: tuple[Acl, ...] | None) -> tuple[Acl, ...]:
        """Return the ACL to store, with duplicates removed and `auth` resolved to identities."""
        if acl == OPEN_ACL_UNSAFE:
            return OPEN_ACL_UNSAFE
        if acl is not None and len(acl) > self._config.max_acl_entries:
            text = (
                f"the ACL has {len(acl)} entries, which exceeds the limit of "
                f"{self._config.max_acl_entries}"
            )
            raise UnloggedError(ZkErrorCode.INVALID_ACL, text)

        try:
            resolved_acl = resolve_acl(acl, connection.identities, self._acl_schemes)
        except InvalidAcl as error:
            raise RequestError(ZkErrorCode.INVALID_ACL, str(error)) from None

        # Measure only now, because one `auth` entry can expand into many identities.
        size_bytes = len(encode_acl(resolved_acl))
        if size_bytes > MAX_ACL_BYTES:
            text = f"an ACL list of {size_bytes} bytes exceeds the limit of {MAX_ACL_BYTES}"
            raise UnloggedError(ZkErrorCode.INVALID_ACL, text)
        return resolved_acl


class MultiError(RequestError):
    """The whole multi fails because one of its operations fails."""

    def __init__(self, code: int, message: str, index: int, count: int) -> None:
        super().__init__(code, message)
        self.index = index
        """Index of the operation that failed."""
        self.count = count
        """Number of operations in the multi."""

    def failure(self) -> Failure:
        """Return what is needed for the reply."""
        return Failure(self.code, self.message[:MAX_ERROR_CHARS], self.index, self.count)


def counts_a_subtree(op: MultiOp) -> bool:
    """Return whether the operation creates a quota. Applying it walks the whole subtree."""
    return op.kind in (MultiKind.CREATE, MultiKind.CREATE2) and is_usage_path(op.path)


def session_of(connection: Connection) -> Session:
    """Return the session of a connection that must have one."""
    session = connection.session
    assert session is not None, connection
    return session


def _require(view: Outstanding, path: str) -> OutstandingNode:
    entry = view.find(path)
    if entry is None:
        raise RequestError(ZkErrorCode.NO_NODE, f"{path} does not exist")
    return entry


def _require_legal(path: str) -> None:
    problem = path_problem(path)
    if problem is not None:
        raise RequestError(ZkErrorCode.BAD_ARGUMENTS, problem)


def _require_perm(entry: OutstandingNode, perm: int, path: str, connection: Connection) -> None:
    if not entry.perms & perm and not acl_allows(entry.acl, perm, connection.identities):
        raise RequestError(ZkErrorCode.NO_AUTH, f"the ACL of {path} does not allow this operation")


def _require_quota_rights(view: Outstanding, path: str, connection: Connection) -> None:
    """A quota can stop all writes, so it needs ADMIN on its znode or the nearest existing one."""
    if (subject := subject_of(path)) is not None:
        while (entry := view.find(subject)) is None:
            subject = parent_of(subject)
        _require_perm(entry, ADMIN, subject, connection)


def _require_quota(view: Outstanding, path: str, added: Usage) -> None:
    problem = view.quota_problem(path, added)
    if problem is not None:
        raise RequestError(ZkErrorCode.QUOTA_EXCEEDED, problem)


def _require_version(entry: OutstandingNode, version: int, path: str) -> None:
    if version not in (-1, entry.version):
        text = f"version mismatch: {path} has version {entry.version}, not {version}"
        raise RequestError(ZkErrorCode.BAD_VERSION, text)


def _data_too_long(path: str, data: bytes, limit: int) -> UnloggedError:
    return UnloggedError(
        ZkErrorCode.REQUEST_TOO_LARGE,
        f"{len(data)} bytes of data for {path!r} exceed the limit of {limit}",
    )
