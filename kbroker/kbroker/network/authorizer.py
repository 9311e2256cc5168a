"""The access control of one client connection: checks login, ACLs and quotas for each request."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple

from duolog_protocol.broker.acl_types import AclOperation, AclResourceType
from duolog_protocol.broker.sasl_messages import SASL_APIS
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, DecodeError, RemoteProtocolError
from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec
from duolog_runtime.net.connection import ServerLink, TlsRejectedError

from ..security.pure.charges import charge
from ..security.pure.check import DENIED, NATIVE, Check
from ..security.pure.permissions import LOGIN_APIS, authorize
from ..security.pure.rules import ANONYMOUS, Rights
from ..security.pure.znodes import kafka_name
from ..security.settings import ListenerSecurity
from .client_codecs import Call, ClientCodec, ClientFrame, NativeCodec
from .client_requests import Request
from .limited_log import one_line
from .login import Login
from .requests import Handler
from .security_state import SecurityState

MAX_REQUESTS_BEFORE_LOGIN: Final = 32
MAX_CONNECTION_DELAY_MS: Final = 1_000
"""A connection that would wait longer for the quota of its address is closed (KIP-612)."""


class ConnectionAuthorizer:
    """Stands between a connection and the handlers."""

    def __init__(
        self,
        security: SecurityState,
        listener: ListenerSecurity,
        link: ServerLink,
        address: str,
        resume: Callable[[], None],
    ) -> None:
        """`resume` continues with the requests that have waited for `is_held` to become false."""
        self._security = security
        self._listener = listener
        self._link = link
        self._address = address
        self._resume = resume
        self.rights: Rights | None = None
        """None until the client has logged in."""
        self._login = Login(security, link, listener) if listener.mechanisms else None
        self._is_logging_in = False
        self._early_count = 0
        self._unmute: asyncio.TimerHandle | None = None
        self._unmute_ms = self._muted_version = 0
        if listener.protocol == "PLAINTEXT":
            self._admit(ANONYMOUS)
        else:
            security.begin_login(address, link)
            link.endpoint.raise_limit(security.config.sasl_server_max_receive_size)

    @property
    def is_held(self) -> bool:
        """Whether the next request must wait: for a quota, a step of the login, or the rules."""
        return self._unmute is not None or self._is_logging_in or not self._security.is_loaded

    @property
    def allows_fast_paths(self) -> bool:
        """Whether a request that was allowed before needs no check: see `fast_paths`."""
        login = self._login
        if login is None:
            return True
        if login.expects_bare_token:
            return False
        return login.expiry_ms is None or self._security.clock.now_ms() < login.expiry_ms

    def on_connected(self) -> None:
        """Charge a new connection to the quota of its address."""
        bucket = self._security.rules.quotas.of_address(self._address)
        if bucket is None:
            return
        now_ms = self._security.clock.now_ms()
        delay_ms = bucket.take(1, now_ms)
        if delay_ms <= MAX_CONNECTION_DELAY_MS:
            self.mute(delay_ms)
        else:
            bucket.take(-1, now_ms)
            self._link.abort(RemoteProtocolError("the connection_creation_rate quota was exceeded"))

    def on_secured(self) -> None:
        """Identify the client after the TLS handshake."""
        try:
            user = self._security.tls[self._listener].user_of(self._link)
        except RemoteProtocolError as error:
            self._link.close(error)
            return
        if self._login is None:
            self._security.counts["successful_authentication"] += 1
            self._admit(user)

    def accepts(self, count: int) -> bool:
        """Count received frames. Closes the connection after too many before the login."""
        if self.rights is None:
            self._early_count += count
            if self._early_count > MAX_REQUESTS_BEFORE_LOGIN:
                self._link.abort(RemoteProtocolError("too many requests before authentication"))
        return not self._link.closed

    def on_rules_changed(self) -> None:
        """Forget the decisions. A change of quotas ends a pause, which may be far too long now."""
        if self.rights is not None:
            self.rights.forget()
        if self._unmute is not None and self._muted_version != self._security.rules.quotas.version:
            self._unmute.cancel()
            self._unmute, self._unmute_ms = None, 0

    def on_closed(self, reason: BaseException | None) -> None:
        """Cancel the timers."""
        self._security.password_logins.remove(self._link)
        self._security.end_login(self._address, self._link)
        if self._unmute is not None:
            self._unmute.cancel()
        if self.rights is None and isinstance(reason, TlsRejectedError):
            self._security.counts["failed_authentication"] += 1

    def _admit(self, user: str) -> None:
        security = self._security
        security.end_login(self._address, self._link)
        on_denied = partial(_log_denial, security, self._link.peer)
        self.rights = Rights(security.rules, user, self._address, on_denied)
        self.rights.may_replicate |= security.lets_replicate(self._listener, user)
        self.rights.is_broker = partial(security.is_broker, self._listener, user)
        self._link.endpoint.raise_limit(security.config.socket_request_max_bytes)

    def mute(self, delay_ms: int) -> None:
        """Start no request for this time (KIP-219)."""
        end_ms = self._security.clock.now_ms() + delay_ms
        if delay_ms and end_ms > self._unmute_ms and not self._link.closed:
            if self._unmute is not None:
                self._unmute.cancel()
            self._unmute_ms, self._muted_version = end_ms, self._security.rules.quotas.version
            self._unmute = self._security.loop.call_later(delay_ms / 1000, self._on_unmuted)
            self._security.counts.update(throttled=1, throttle_ms=delay_ms)

    def _on_unmuted(self) -> None:
        self._unmute = None
        self._resume()

    # ---- requests ------------------------------------------------------------------------------

    def read(self, codec: ClientCodec, frame: ClientFrame) -> Call | list[Piece]:
        """Decode a request. Raises DecodeError if the client must log in first."""
        login = self._login
        if login is None:
            return codec.read(frame)
        if login.expects_bare_token:
            assert isinstance(codec, KafkaCodec) and len(frame) == 3
            return codec.read_token(frame)
        if self.rights is None:
            problem = f"this listener requires a login with {self._listener.protocol}"
        elif login.expiry_ms is not None and self._security.clock.now_ms() >= login.expiry_ms:
            problem = "the session has expired, because the client did not re-authenticate in time"
        else:
            return codec.read(frame)
        if not isinstance(codec, KafkaCodec):
            call = codec.read(frame)
            if isinstance(call, list) or call.key in LOGIN_APIS:
                return call
            if self.rights is None:  # after an expiry, the client retries on a new connection
                self._link.write(codec.error(call, KafkaErrorCode.ILLEGAL_SASL_STATE, problem))
        elif len(frame) == 3 and codec.key_of(frame) in LOGIN_APIS:
            return codec.read(frame)
        self._security.counts["failed_authentication" if self.rights is None else "expired"] += 1
        raise DecodeError(problem)

    def run(self, handler: Handler, request: Request) -> Awaitable[None] | None:
        """Pass the permitted part of a request to its handler. Raises BrokerError."""
        call, security, rights = request.call, self._security, self.rights
        version = call.header[0].version if isinstance(call, KafkaCall) else NATIVE
        if call.key in LOGIN_APIS:
            if self._login is None or call.key not in SASL_APIS:
                if self._login is not None and self._login.is_exchanging and version != NATIVE:
                    text = f"unexpected {call.name} request during authentication"
                    raise BrokerError(text, KafkaErrorCode.ILLEGAL_SASL_STATE)
                return handler(request, call.message)
            self._is_logging_in = True
            return self._log_in(self._login, request, version)
        assert rights is not None, call.name
        check = Check(call.key, version, call.message, rights, security.topics)
        request.principal, rights.denial = rights.principal, None
        try:
            authorize(check)
        finally:
            if rights.denial is not None:
                _remember_denial(request, *rights.denial)
        is_reduced = check.request is not call.message
        is_charged = False
        if security.rules.quotas.by_entity and rights.user != security.rules.users.broker_user:
            is_charged = charge(check, security.rules.quotas, call.client_id, security.clock.now_ms)
            self.mute(check.throttle_ms)
        request.needs_authorizer = is_reduced or is_charged or check.response is not None
        if check.edits or check.amend or check.throttle_ms:
            request.encoder = _EditingEncoder(request.encoder, check, self)
        waiting = handler(request, check.request) if check.response is None else None
        if is_reduced and getattr(call.message, "acks", None) == 0:
            request.close("produce with acks=0 failed: topic authorization failed")
        elif check.response is not None:
            request.answer(check.response)
        return waiting

    async def _log_in(self, login: Login, request: Request, version: int) -> None:
        try:
            await login.answer(request, version)
        except BaseException:
            self._link.close()
            raise
        if self.rights is None and login.user is not None:
            self._admit(login.user)
        self._is_logging_in = False
        self._resume()


class _EditingEncoder:
    """Encodes the response of one request with the edits and the throttle time of its check."""

    __slots__ = ("_authorizer", "_check", "_codec")

    def __init__[Q: NamedTuple](
        self, codec: Any, check: Check[Q], authorizer: ConnectionAuthorizer
    ) -> None:
        self._codec: KafkaCodec | NativeCodec = codec
        self._check = check
        self._authorizer = authorizer

    def response(self, call: Any, message: Any) -> list[Piece]:
        check = self._check
        is_muted = check.throttle_ms > 0
        for edit in reversed(check.edits):
            message = edit(message)
        if not is_muted:
            self._authorizer.mute(check.throttle_ms)
        if isinstance(self._codec, KafkaCodec):
            return self._codec.response(call, message, check.throttle_ms, check.amend)
        return self._codec.response(call, message, check.throttle_ms)

    def error(self, call: Any, code: int, text: str) -> list[Piece]:
        check = self._check
        if check.on_refused is not None:
            check.on_refused()
        if isinstance(self._codec, KafkaCodec):
            return self._codec.error(call, code, text, check.throttle_ms, check.amend)
        return self._codec.error(call, code, text)


def _remember_denial(
    request: Request, operation: AclOperation, kind: AclResourceType, name: str
) -> None:
    # Tools find out by trial what they may show. Those denials would bury the others.
    is_trial = request.call.name == "Fetch" and not request.call.message.max_wait_ms
    if kind in DENIED and not (is_trial or request.call.name.startswith(("Describe", "List"))):
        group_id = getattr(request.call.message, "group_id", "") or ""
        request.refusals.add(
            request,
            request.call.name,
            DENIED[kind][0],
            topic=name if kind is AclResourceType.TOPIC else "",
            group_id=name if kind is AclResourceType.GROUP else group_id,
            message=f"{request.principal} needs {operation.name} on {kind.name.lower()} {name!r}",
        )


def _log_denial(
    security: SecurityState,
    peer: str,
    principal: str,
    operation: AclOperation,
    kind: AclResourceType,
    name: str,
) -> None:
    security.counts["denied"] += 1
    if security.log.omits("access_denied"):
        return
    advice = {}
    if operation == AclOperation.CLUSTER_ACTION:
        advice["advice"] = "if this principal is a broker, add it to super.users on all brokers"
    security.log.write(
        "warning",
        "access_denied",
        principal=one_line(principal),
        operation=kafka_name(operation),
        resource=one_line(f"{kafka_name(kind)}:{name}"),
        peer=peer,
        **advice,
    )
