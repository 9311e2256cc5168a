"""Turns the write requests of clients into transactions, and queues these for the log.

A write that fails, for example with NoNode, still takes a zxid and is logged as an error
transaction, as in ZooKeeper. Only a write that raises `UnloggedError`, because it exceeds a limit
or is not supported, is answered without a log entry.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from duolog_protocol.apis import Api
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.zk import zk_messages as zk

from ..wire.txns import Body, TxnKind
from .connection import Connection
from .events import SetDataFields
from .pending import Failure, ReplyContext
from .prepare import Preparer, RequestError, UnloggedError, session_of
from .txn_queue import TxnQueue

type Prepare[Q: NamedTuple] = Callable[[Connection, Q], Body]


def _route[Q: NamedTuple, R: NamedTuple](
    api: Api[Q, R], prepare: Prepare[Q], variant_key: int = 0
) -> dict[int, Prepare[Any]]:
    """Pair an API with its handler, so that the type checker compares their requests."""
    return {variant_key or api.key: prepare}


class Writes:
    """Logs the writes of this server's clients, and those that learners forward."""

    def __init__(
        self, preparer: Preparer, txn_queue: TxnQueue, reconfig: Prepare[zk.ReconfigRequest]
    ) -> None:
        self._txn_queue = txn_queue
        self._preparer = preparer
        self._prepare: dict[int, Prepare[Any]] = {
            **_route(zk.SET_DATA, preparer.set_data),
            **_route(zk.CREATE, preparer.create),
            **_route(zk.CREATE, preparer.create, zk.CREATE2_KEY),
            **_route(zk.DELETE, preparer.delete),
            **_route(zk.SET_ACL, preparer.set_acl),
            **_route(zk.CHECK, preparer.check),
            **_route(zk.MULTI, preparer.multi),
            **_route(zk.RECONFIG, reconfig),
        }

    def __contains__(self, api_key: object) -> bool:
        """Return whether a request is a write."""
        return api_key in self._prepare

    def log(
        self,
        requester: Connection,
        api_key: int,
        correlation_id: int,
        message: object,
        *,
        is_local: bool = True,
    ) -> Failure | None:
        """Log a write at the next zxid. Returns why it fails, or None if it succeeds.

        `is_local`: whether `requester` is a connection of this server, to be answered when the Txn
        is applied. Raises UnloggedError.
        """
        session = session_of(requester)
        if session.closing:
            raise UnloggedError(ZkErrorCode.SESSION_EXPIRED, "the session is being closed")
        context: ReplyContext = None
        failure: Failure | None = None
        try:
            body = self._prepare[api_key](requester, message)
            if isinstance(message, zk.MultiRequest):
                context = kinds_of(message)
        except UnloggedError:
            raise
        except RequestError as error:
            context = failure = error.failure()
            body = (TxnKind.ERROR, error.code)
        txn_queue, session_id = self._txn_queue, session.session_id
        zxid = txn_queue.next_zxid()
        if is_local:
            requester.submitted += 1
            txn_queue.add(zxid, session_id, body, requester, correlation_id, api_key, context)
        else:
            txn_queue.add(zxid, session_id, body, None, correlation_id)
        return failure

    def log_fast_set_data(
        self, requester: Connection, message: SetDataFields, correlation_id: int
    ) -> bool:
        """Log a SetData from a learner. Returns False if it needs the checks of `log`."""
        body = self._preparer.fast_set_data(message)
        if body is None:
            return False
        session_id = session_of(requester).session_id
        self._txn_queue.add_set(session_id, body, None, correlation_id)
        return True


def kinds_of(message: zk.MultiRequest) -> list[int]:
    """Return the kinds of a multi's operations, which are repeated in its reply."""
    return [op.kind for op in message.ops]
