"""Represents a write whose transaction is logged but not yet applied, and encodes its reply."""

from __future__ import annotations

from typing import Any

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.txns import Body

from .connection import Codec, Connection


class Failure(NamedTuple):
    """Why a write failed, kept until its error Txn is applied. The exception itself is not kept,
    because it would keep the request and stack frames in memory."""

    code: int
    message: str
    failed_at: int = -1
    """In a multi, the index of the operation that failed; otherwise -1."""
    op_count: int = 0
    """Number of operations in the multi."""


PendingFields = tuple[int, int, int, Body | None, Connection | None, int, int, Any, int]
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
    context: Any
    """For an error Txn its Failure, for a multi the kinds of its operations, for a sync its
    request, otherwise None."""
    size_bytes: int


def append_reply(connection: Connection, each: Pending, result: Any) -> None:
    """Append the reply to a write that was applied. `result` is the return value of `apply`."""
    codec, out = connection.codec, connection.out
    if isinstance(each.context, Failure):
        out.append(_failure_reply(codec, each))
    elif each.api_key in (zk.SET_DATA.key, zk.SET_ACL.key):
        codec.append_stat(out, each.correlation_id, each.zxid, result)
    else:
        out.append(_write_reply(codec, each, result))


def _write_reply(codec: Codec, each: Pending, result: Any) -> bytes:
    zxid, correlation_id = each.zxid, each.correlation_id
    if each.api_key in (zk.CREATE.key, zk.CREATE2_KEY):
        reply: Any = zk.CreateResponse(result.path, result.stat())
        return codec.reply(each.api_key, correlation_id, zxid, reply)
    if each.api_key == zk.RECONFIG.key:
        reply = zk.GetDataResponse(result.stat(), result.data)
        return codec.reply(each.api_key, correlation_id, zxid, reply)
    if each.api_key == zk.MULTI.key:
        results = [
            zk.MultiResult(kind, 0, op.path, op.stat)
            for kind, op in zip(each.context, result, strict=True)
        ]
        return codec.reply(each.api_key, correlation_id, zxid, zk.MultiResponse(results))
    assert each.api_key in {zk.DELETE.key, zk.CHECK.key}, each
    return codec.empty(correlation_id, zxid)


def _failure_reply(codec: Codec, each: Pending) -> bytes:
    """Encode the reply to a write that failed. A multi gets a result for each operation."""
    failure: Failure = each.context
    if failure.failed_at < 0:
        return codec.error(each.correlation_id, failure.code, each.zxid, failure.message)
    after = int(ZkErrorCode.RUNTIME_INCONSISTENCY)
    codes = [0] * failure.failed_at + [int(failure.code)]
    codes += [after] * (failure.op_count - len(codes))
    reply = zk.MultiResponse([zk.MultiResult(-1, code, None, None) for code in codes])
    return codec.reply(zk.MULTI.key, each.correlation_id, each.zxid, reply)
