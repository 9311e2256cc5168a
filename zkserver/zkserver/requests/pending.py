"""Represents a write whose transaction is logged but not yet applied, and encodes its reply."""

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.zk import zk_messages as zk

from ..tree.datatree import Node
from ..tree.state import ApplyResult
from ..wire.txns import Body
from .connection import Connection


class Failure(NamedTuple):
    """Why a write failed, kept until its error Txn is applied.

    Keeping the exception instead would hold the request and the stack frames in memory.
    """

    code: int
    message: str
    failed_at: int = -1
    """In a multi, the index of the operation that failed; otherwise -1."""
    op_count: int = 0
    """Number of operations in the multi."""


ReplyContext = Failure | list[int] | zk.SyncRequest | zk.ConnectRequest | None
"""What a reply needs: the `Failure` of an error Txn, the kinds of a multi's operations, or the
request of a sync or of a forwarded Connect. Otherwise None."""

PendingFields = tuple[int, int, int, Body | None, Connection | None, int, int, ReplyContext, int]
"""The fields of a `Pending`. They are stored as a plain tuple: creating a `Pending` costs as much
as encoding its record."""


class Pending(NamedTuple):
    """A Txn that is logged and not yet applied, and the connection that waits for its reply."""

    zxid: int
    session_id: int
    wall_ms: int
    body: Body | None
    """None for a sync, which is answered once everything up to `zxid` is applied."""
    connection: Connection | None
    correlation_id: int
    api_key: int
    context: ReplyContext
    size_bytes: int


def append_reply(connection: Connection, write: Pending, result: ApplyResult) -> None:
    """Append the reply to a write that was applied. `result` is the return value of `apply`."""
    zxid = write.zxid
    correlation_id = write.correlation_id
    api_key = write.api_key

    if isinstance(write.context, Failure):
        _append_failure(connection, write, write.context)
    elif api_key in (zk.SET_DATA.key, zk.SET_ACL.key):
        assert isinstance(result, Node), write
        connection.codec.append_stat(connection.out, correlation_id, zxid, result)
    elif api_key in (zk.CREATE.key, zk.CREATE2_KEY):
        assert isinstance(result, Node), write
        created = zk.CreateResponse(result.path, result.stat())
        connection.reply(zk.CREATE, correlation_id, zxid, created, api_key)
    elif api_key == zk.RECONFIG.key:
        assert isinstance(result, Node), write
        members = zk.GetDataResponse(result.stat(), result.data)
        connection.reply(zk.RECONFIG, correlation_id, zxid, members)
    elif api_key == zk.MULTI.key:
        assert isinstance(write.context, list) and isinstance(result, list), write
        results = [
            zk.MultiResult(kind, 0, op.path, op.stat)
            for kind, op in zip(write.context, result, strict=True)
        ]
        connection.reply(zk.MULTI, correlation_id, zxid, zk.MultiResponse(results))
    else:
        assert api_key in {zk.DELETE.key, zk.CHECK.key}, write
        connection.out.append(connection.codec.empty(correlation_id, zxid))


def _append_failure(connection: Connection, write: Pending, failure: Failure) -> None:
    """Append the reply to a write that failed. A multi gets a result for each operation."""
    if failure.failed_at < 0:
        connection.out.append(
            connection.codec.error(write.correlation_id, failure.code, write.zxid, failure.message)
        )
        return

    # As in ZooKeeper, the operations before the failed one report 0, although they were not
    # applied. The kind -1 marks each result as an error.
    skipped = int(ZkErrorCode.RUNTIME_INCONSISTENCY)
    codes = [0] * failure.failed_at + [int(failure.code)]
    codes += [skipped] * (failure.op_count - len(codes))
    reply = zk.MultiResponse([zk.MultiResult(-1, code, path=None, stat=None) for code in codes])
    connection.reply(zk.MULTI, write.correlation_id, write.zxid, reply)
