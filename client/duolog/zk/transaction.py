"""`Transaction` and `MultiRead`: several operations in one request.

Owns the conversion of operations to a multi request, and of its results to values or exceptions, as
in kazoo's `TransactionRequest`.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, Final, Self

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.errors import Error, RolledBackError, ZkError, zk_error
from duolog_protocol.types import OPEN_ACL_UNSAFE, CreateMode
from duolog_protocol.zk import zk_messages as zk

from ..arguments import Acls, acl_entries, flag, znode_version
from ..errors import IllegalOperationError
from .keeper import SessionKeeper
from .pure.request_check import check_data

NO_TTL: Final = -1


def create_request(
    path: str,
    data: bytes | None,
    acl: Acls | None,
    *,
    ephemeral: bool,
    sequence: bool,
    container: bool = False,
    ttl: float | None = None,
) -> zk.CreateRequest:
    """Return a create request; `ttl` is in seconds.

    Raises TypeError for data that is not bytes, and ValueError for an invalid combination.
    """
    check_data(data)
    ephemeral, sequence = flag("ephemeral", ephemeral), flag("sequence", sequence)
    granted = acl_entries(acl) if acl is not None else OPEN_ACL_UNSAFE
    if flag("container", container):
        if ephemeral or sequence or ttl is not None:
            raise ValueError("a container znode cannot be ephemeral or sequential or have a ttl")
        return zk.CreateRequest(path, data, granted, CreateMode.CONTAINER, NO_TTL)
    if ttl is None:
        mode = CreateMode((1 if ephemeral else 0) | (2 if sequence else 0))
        return zk.CreateRequest(path, data, granted, mode, NO_TTL)
    if ephemeral:
        raise ValueError("an ephemeral znode cannot have a ttl")
    ttl_ms = round(ttl * 1000)
    if ttl_ms < 1:
        raise ValueError(f"ttl must be at least 0.001 s, got {ttl} s")
    mode = CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL if sequence else CreateMode.PERSISTENT_WITH_TTL
    return zk.CreateRequest(path, data, granted, mode, ttl_ms)


class _Stage(Enum):
    OPEN = auto()
    """No operation was applied."""
    SENT = auto()
    UNKNOWN = auto()
    """A commit got no response. The program may repeat it, as it may repeat any other write."""
    APPLIED = auto()


class Transaction:
    """Operations that the server applies together or not at all. Created by `ZkClient.transaction`.

        async with zk.transaction() as transaction:
            transaction.check("/shop", 3)
            transaction.set_data("/state", b"new")

    At the end of the block the operations are committed; if one fails, its error is raised. Without
    the context manager, call `commit`, which returns the results. A transaction is applied once.
    """

    def __init__(self, keeper: SessionKeeper) -> None:
        self._keeper = keeper
        self._ops: list[zk.MultiOp] = []
        self._stage = _Stage.OPEN
        self.results: list[Any] = []
        """Results of the last `commit`."""

    async def __aenter__(self) -> Self:
        self._check_open()
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_exc: object) -> None:
        """Commit, unless the block has done so itself or has raised an exception.

        Raises the error of the failed operation.
        """
        if exc_type is None and self._stage is _Stage.OPEN:
            await self.commit()

    def _check_open(self) -> None:
        if self._stage is not _Stage.OPEN:
            raise IllegalOperationError(
                "the transaction was committed, and would apply its operations again: "
                "create a new one"
            )

    def create(
        self,
        path: str,
        value: bytes | None = b"",
        acl: Acls | None = None,
        ephemeral: bool = False,
        sequence: bool = False,
        include_data: bool = False,
        *,
        container: bool = False,
        ttl: float | None = None,
    ) -> Transaction:
        """Create a znode. The result is its path; with `include_data` it is (path, Stat)."""
        made = create_request(
            self._keeper.real(path, sequence=sequence),
            value,
            self._keeper.default_acl if acl is None else acl,
            ephemeral=ephemeral,
            sequence=sequence,
            container=container,
            ttl=ttl,
        )
        kind = zk.MultiKind.CREATE2 if flag("include_data", include_data) else zk.MultiKind.CREATE
        return self._add(zk.MultiOp(kind, *made, -1))

    def delete(self, path: str, version: int = -1) -> Transaction:
        """Delete a znode. The result is True."""
        real = self._keeper.real(path)
        return self._add(zk.MultiOp(zk.MultiKind.DELETE, real, None, None, 0, NO_TTL, version))

    def set_data(self, path: str, value: bytes | None, version: int = -1) -> Transaction:
        """Replace the data of a znode. The result is its new Stat."""
        check_data(value)
        real = self._keeper.real(path)
        return self._add(zk.MultiOp(zk.MultiKind.SET_DATA, real, value, None, 0, NO_TTL, version))

    def check(self, path: str, version: int) -> Transaction:
        """Require that a znode exists and has this version; -1 matches any. The result is True."""
        real = self._keeper.real(path)
        return self._add(zk.MultiOp(zk.MultiKind.CHECK, real, None, None, 0, NO_TTL, version))

    def _add(self, op: zk.MultiOp) -> Transaction:
        self._check_open()
        if type(op.version) is not int:
            op = op._replace(version=znode_version(op.version))
        self._ops.append(op)
        return self

    def copy(self) -> Transaction:
        """Return a new transaction with the same operations."""
        other = Transaction(self._keeper)
        other._ops = list(self._ops)
        return other

    def __len__(self) -> int:
        """Return the number of operations."""
        return len(self._ops)

    async def commit(
        self, *, timeout: float | None = None, session_id: int | None = None
    ) -> list[Any]:
        """Apply all operations or none, and return one result per operation.

        If an operation fails, this raises its ZkError. The attribute `results` of that exception
        has one error per operation, RolledBackError for the others. With `session_id` the
        operations are applied only in this session; if it has ended, raises SessionExpiredError.
        Cancellation does not withdraw a request that was sent.
        """
        if self._stage is not _Stage.UNKNOWN:
            self._check_open()
        request = zk.MultiRequest(tuple(self._ops))
        stage_before, self._stage = self._stage, _Stage.SENT
        try:
            response = await self._keeper.call(zk.MULTI, request, timeout, session_id=session_id)
        except BaseException as error:
            is_definite = isinstance(error, Error) and error.definite
            self._stage = stage_before if is_definite else _Stage.UNKNOWN
            raise

        self.results = [
            self._result(op, result) for op, result in zip(self._ops, response.results, strict=True)
        ]
        if failure := _failure_of(self.results):
            self._stage = stage_before
            failure.results = self.results
            raise failure
        self._stage = _Stage.APPLIED
        return self.results

    def _result(self, op: zk.MultiOp, result: zk.MultiResult) -> Any:
        if result.kind == -1:
            code = result.error_code or ZkErrorCode.RUNTIME_INCONSISTENCY
            return zk_error(code, "" if code == ZkErrorCode.RUNTIME_INCONSISTENCY else op.path)
        if op.kind == zk.MultiKind.CREATE:
            return self._keeper.shown(result.path or "")
        if op.kind == zk.MultiKind.CREATE2:
            return self._keeper.shown(result.path or ""), result.stat
        if op.kind == zk.MultiKind.SET_DATA:
            return result.stat
        return True


def _failure_of(results: Sequence[Any]) -> ZkError | None:
    """Return the error that made a transaction fail, or None if it succeeded."""
    errors = [each for each in results if isinstance(each, ZkError)]
    causes = [each for each in errors if not isinstance(each, RolledBackError)]
    return next(iter(causes or errors), None)


class MultiRead:
    """Several reads that all show the state at the same zxid. Created by `ZkClient.multi_read`.

    (data, stat), names = await zk.multi_read().get("/a").get_children("/b").commit()
    """

    def __init__(self, keeper: SessionKeeper) -> None:
        self._keeper = keeper
        self._ops: list[zk.ReadOp] = []

    def get(self, path: str) -> MultiRead:
        """Read a znode. The result is (data, Stat)."""
        self._ops.append(zk.ReadOp(zk.MultiKind.GET_DATA, self._keeper.real(path)))
        return self

    def get_children(self, path: str) -> MultiRead:
        """List the children of a znode. The result is a list of names."""
        self._ops.append(zk.ReadOp(zk.MultiKind.GET_CHILDREN, self._keeper.real(path)))
        return self

    async def commit(self, *, timeout: float | None = None) -> list[Any]:
        """Execute the reads and return their results.

        The result of a failed read is its ZkError.
        """
        request = zk.MultiReadRequest(tuple(self._ops))
        response = await self._keeper.call(zk.MULTI_READ, request, timeout, reads=True)
        return [
            _read_result(op, result) for op, result in zip(self._ops, response.results, strict=True)
        ]


def _read_result(op: zk.ReadOp, result: zk.ReadResult) -> Any:
    if result.kind == -1:
        return zk_error(result.error_code or ZkErrorCode.RUNTIME_INCONSISTENCY, op.path)
    if op.kind == zk.MultiKind.GET_DATA:
        return result.data, result.stat
    joined = result.joined_names or b""
    return joined.decode().split("/") if joined else []
