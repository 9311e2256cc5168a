"""Processes the requests that learners (followers and observers) forward to the leader.

The leader validates each request with the identities of its client, logs it, and answers with its
zxid before it proposes the transaction. It also remembers which learner each session is connected
to, so that requests from a connection that the client has left are refused.

Source: ZooKeeper `LearnerHandler` (REQUEST, PING, REVALIDATE), `setOwner` and
`SessionMovedException`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.errors import DecodeError, Error, RemoteProtocolError
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.zk_messages import MAX_FRAME_BYTES

from ..tree.session_tracker import Session
from ..tree.state import ReplicatedState
from ..wire.long_requests import decode_fields
from ..wire.quorum_messages import (
    MAX_FAILURE_BYTES,
    MAX_FAILURES,
    Answers,
    LongRequest,
    RequestFailure,
    Requests,
    SessionTaken,
)
from ..wire.txns import CloseReason
from ..wire.zk_codec import REFUSED, Refusal
from ..wire.zk_decoder import NativeDecoder
from ..zab.peer_events import PeerLinkId
from .connection import Codec, Connection
from .ensemble_events import CheckLeadership, EnsembleEffect, SendToLearner
from .events import Request
from .pending import Failure
from .prepare import UnloggedError
from .sessions import Sessions
from .txn_queue import TxnQueue
from .writes import Writes

_MESSAGE_CHARS: Final = MAX_FAILURE_BYTES // 4
_NO_CODEC: Final[Codec] = None  # type: ignore[assignment]  # no reply is encoded with it


class LearnerRequests:
    """Handles forwarded requests during one term as leader."""

    def __init__(
        self,
        state: ReplicatedState,
        txn_queue: TxnQueue,
        sessions: Sessions,
        writes: Writes,
    ) -> None:
        self._state = state
        self._txn_queue = txn_queue
        self._sessions = sessions
        self._writes = writes
        self._owners: dict[int, PeerLinkId] = {}
        """Session id -> link of the learner that the client is connected to.

        A session that is not listed is connected to the leader itself, or not connected. Requests
        that a learner forwards for it are refused: they come from a connection that the client has
        left.
        """
        self._decoder = _new_decoder()
        self._effects: list[EnsembleEffect] = []

    def take_effects(self) -> list[EnsembleEffect]:
        """Return the messages to send, in order. They must be sent before the records logged since
        the last call."""
        effects, self._effects = self._effects, []
        return effects

    def forget(self, link: PeerLinkId) -> None:
        """Remove a learner whose link has ended."""
        for session_id in [each for each, owner in self._owners.items() if owner is link]:
            del self._owners[session_id]

    def on_connected_to_leader(self, session_id: int) -> None:
        """Record that a session's client has connected to the leader itself."""
        self._set_owner(session_id, None)

    def on_closed(self, session_id: int) -> None:
        """Remove a session that was closed."""
        self._owners.pop(session_id, None)

    def log_forwarded(self, link: PeerLinkId, message: Requests | LongRequest, now_ms: int) -> None:
        """Log the requests of a message. Raises RemoteProtocolError if it is invalid; then nothing
        is logged."""
        if isinstance(message, Requests):
            number, session_id, identities, frames = message
            requests = self._decode(frames)
        else:
            number, session_id, identities, api_key, fields = message
            requests = [_decode_long(api_key, fields)]
        requester = Connection(_NO_CODEC, "", link, identities)
        requester.session = self._session(session_id)
        answers = _Answers(link, number, self._effects)
        for api_key, correlation_id, body in requests:
            if api_key == zk.SYNC.key:
                answers.answer_later(partial(self._answer_sync, link))
                continue
            try:
                failure = self._log_one(requester, link, api_key, correlation_id, body, now_ms)
            except UnloggedError as error:
                answers.refuse(self._txn_queue.last_logged_zxid, error)
            else:
                answers.add(self._txn_queue.last_logged_zxid, failure)
        answers.flush()

    def _decode(self, frames: bytes) -> list[Request]:
        decoder = self._decoder
        try:
            requests = decoder.feed(frames)
        except Error as error:
            self._decoder = _new_decoder()
            raise RemoteProtocolError(
                f"forwarded requests could not be decoded: {error}"
            ) from error
        if decoder.pending_bytes:
            raise RemoteProtocolError("the last forwarded request is incomplete")
        return requests

    def _session(self, session_id: int) -> Session | None:
        """Return the session with this id, even if its CreateSession is not applied yet."""
        state = self._state
        return state.sessions.get(session_id) or state.opening.get(session_id)

    def _log_one(
        self,
        requester: Connection,
        link: PeerLinkId,
        api_key: int,
        correlation_id: int,
        message: Any,
        now_ms: int,
    ) -> Failure | None:
        if isinstance(message, Refusal):
            raise UnloggedError(message.code or ZkErrorCode.MARSHALLING_ERROR, message.message)
        if isinstance(message, zk.ConnectRequest):
            if message.session_id:
                self._reopen(link, message, now_ms)
            else:
                opened = self._sessions.log_open(message.timeout_ms, correlation_id, now_ms)
                self._owners[opened.session_id] = link
            return None
        session = requester.session
        if session is None or session.closing:
            raise UnloggedError(ZkErrorCode.SESSION_EXPIRED, "the session has expired")
        if self._owners.get(session.session_id) is not link:
            raise UnloggedError(ZkErrorCode.SESSION_MOVED, "the session moved to another server")
        if api_key == zk.CLOSE_SESSION.key:
            self._sessions.log_close(session, CloseReason.CLOSED, correlation_id)
            return None
        writes = self._writes
        if api_key == zk.SET_DATA.key and writes.log_fast_set_data(
            requester, message, correlation_id
        ):
            return None
        if api_key not in writes:
            raise UnloggedError(
                ZkErrorCode.UNIMPLEMENTED,
                f"requests with API key {api_key} cannot be forwarded to the leader",
            )
        return writes.log(requester, api_key, correlation_id, message, is_local=False)

    def _reopen(self, link: PeerLinkId, message: zk.ConnectRequest, now_ms: int) -> None:
        session = self._sessions.reopen(
            message.session_id, message.password, message.timeout_ms, None, now_ms
        )
        if session is None:
            text = f"session {message.session_id:#x} does not exist or has expired"
            raise UnloggedError(ZkErrorCode.SESSION_EXPIRED, text)
        self._set_owner(session.session_id, link)

    def _set_owner(self, session_id: int, link: PeerLinkId | None) -> None:
        old = self._owners.pop(session_id, None)
        if old is not None and old is not link:
            self._effects.append(SendToLearner(old, SessionTaken(session_id)))
        if link is not None:
            self._owners[session_id] = link

    def _answer_sync(self, link: PeerLinkId, number: int) -> None:
        """Answer a sync, after a quorum has confirmed the leader. Everything that was acknowledged
        before the sync is in the log by now."""
        zxid = self._txn_queue.last_logged_zxid
        self._effects.append(SendToLearner(link, Answers(number, (zxid,), ())))


class _Answers:
    """Collects the answers to one `Requests` message and sends them in as few messages as
    possible."""

    def __init__(self, link: PeerLinkId, first_number: int, effects: list[EnsembleEffect]) -> None:
        self._link = link
        self._number = first_number
        self._effects = effects
        self._zxids: list[int] = []
        self._failures: list[RequestFailure] = []

    def add(self, zxid: int, failure: Failure | None) -> None:
        """Answer the next request with the zxid of its Txn."""
        if failure is not None:
            self._fail(RequestFailure(0, True, *_short(failure)))
        self._zxids.append(zxid)

    def refuse(self, zxid: int, error: UnloggedError) -> None:
        """Refuse the next request. The client gets the error after `zxid` is applied."""
        self._fail(RequestFailure(0, False, int(error.code), error.message[:_MESSAGE_CHARS], -1, 0))
        self._zxids.append(zxid)

    def answer_later(self, answer: Callable[[int], None]) -> None:
        """Answer the next request only after a quorum has confirmed the leader."""
        self.flush()
        self._effects.append(CheckLeadership(partial(answer, self._number)))
        self._number += 1

    def _fail(self, failure: RequestFailure) -> None:
        if len(self._failures) == MAX_FAILURES:
            self.flush()
        self._failures.append(failure._replace(position=len(self._zxids)))

    def flush(self) -> None:
        """Send the collected answers."""
        if self._zxids:
            answers = Answers(self._number, tuple(self._zxids), tuple(self._failures))
            self._effects.append(SendToLearner(self._link, answers))
            self._number += len(self._zxids)
            self._zxids, self._failures = [], []


def _new_decoder() -> NativeDecoder:
    decoder = NativeDecoder(MAX_FRAME_BYTES)
    decoder.known_peer = True
    return decoder


def _decode_long(api_key: int, fields: bytes) -> Request:
    try:
        return api_key, 0, decode_fields(api_key, fields)
    except DecodeError as error:
        return REFUSED, 0, Refusal(ZkErrorCode.MARSHALLING_ERROR, str(error), True)


def _short(failure: Failure) -> tuple[int, str, int, int]:
    code, message, failed_at, op_count = failure
    return int(code), message[:_MESSAGE_CHARS], failed_at, op_count
