"""Answers the SASL requests of one connection, with which a client logs in.

The client first chooses a mechanism with SaslHandshake. It then sends SaslAuthenticate requests
until it is logged in. If its login has an expiry time, the client can log in again on the same
connection with another SaslHandshake. It must then use the same user and mechanism (KIP-368).

After a failed login, the broker sends the error response and closes the connection. A client that
has sent version 0 of Kafka's SaslHandshake is a special case: it sends its SASL tokens without a
request header, and gets no response if the login fails.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from duolog_protocol.broker.sasl_messages import (
    SASL_HANDSHAKE,
    SaslAuthenticateResponse,
    SaslHandshakeResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.net.connection import ServerLink

from ..security.pure.sasl import Exchange, LoggedIn, LoginError
from ..security.pure.users import HASHES
from ..security.settings import ListenerSecurity
from .client_requests import Request
from .limited_log import one_line
from .security_state import SecurityState


class Login:
    """Answers SaslHandshake and SaslAuthenticate, one request at a time."""

    def __init__(
        self, security: SecurityState, link: ServerLink, listener: ListenerSecurity
    ) -> None:
        self._security = security
        self._link = link
        self._listener = listener
        self._enabled = listener.mechanisms
        self._exchanges = security.mechanisms[listener.name]
        self._mechanism = ""
        self.is_exchanging = False
        self._exchange: Exchange | None = None
        self.expects_bare_token = False
        self.user: str | None = None
        self.expiry_ms: int | None = None
        """End of the session, in monotonic ms; None means never."""

    async def answer(self, request: Request, version: int) -> None:
        """Answer a request. `user` is set when the login has succeeded."""
        is_handshake = request.call.key == SASL_HANDSHAKE.key
        security, message = self._security, request.call.message
        # The delay counts from now, so that it hides the work for a known user.
        failure_s = (
            security.loop.time() + security.config.connection_failed_authentication_delay_ms / 1000
        )
        code = KafkaErrorCode.ILLEGAL_SASL_STATE
        if self.user is not None and self.expiry_ms is None:
            request.refuse(
                code, "the connection is already authenticated, and its session does not expire"
            )
            return
        try:
            if is_handshake == self.is_exchanging:
                raise LoginError(
                    f"unexpected {request.call.name} request at this stage of authentication"
                )
            if is_handshake:
                code = KafkaErrorCode.UNSUPPORTED_SASL_MECHANISM
                self._choose(message.mechanism)
                self.expects_bare_token = version == 0
                request.answer(SaslHandshakeResponse(0, self._enabled))
            else:
                code = KafkaErrorCode.SASL_AUTHENTICATION_FAILED
                request.answer(await self._step(message.token))
        except LoginError as error:
            self._record("failed", user=one_line(error.user), reason=one_line(error))
            await asyncio.sleep(failure_s - security.loop.time())
            request.answer(
                SaslHandshakeResponse(int(code), self._enabled)
                if is_handshake
                else SaslAuthenticateResponse(int(code), one_line(error.answer), b"", 0)
            )
            self._link.close()

    def _choose(self, mechanism: str) -> None:
        allowed = (self._mechanism,) if self._mechanism else self._enabled
        if mechanism not in allowed:
            raise LoginError(
                f"the mechanism must be {' or '.join(allowed)}, not {mechanism[:20]!r}"
            )
        self._mechanism, self.is_exchanging = mechanism, True

    async def _step(self, token: bytes) -> SaslAuthenticateResponse:
        if len(token) > self._security.config.sasl_server_max_receive_size:
            raise LoginError("the message is larger than sasl_server_max_receive_size")
        try:
            if self._exchange is None:
                self._exchange = self._exchanges.begin(self._mechanism, token)
                step = next(self._exchange)
            else:
                step = self._exchange.send(token)
            while not isinstance(step, bytes):
                step = self._exchange.send(await self._in_thread(step))
        except StopIteration as end:
            return self._finish(end.value)
        return SaslAuthenticateResponse(0, "", step, 0)

    async def _in_thread(self, work: Callable[[], Any]) -> Any:
        async with self._security.slow_steps[self._mechanism]:
            if self._link.closed:
                raise LoginError("the connection was closed")
            return await asyncio.to_thread(work)

    def _finish(self, result: LoggedIn) -> SaslAuthenticateResponse:
        if self.user not in (None, result.user):
            raise LoginError(
                "a connection cannot change its user when it re-authenticates", result.user
            )
        self._record("successful", user=one_line(result.user))
        self.user, self._exchange = result.user, None
        if self._mechanism == "PLAIN" or self._mechanism in HASHES:
            self._security.password_logins.add(self._link, (self._listener.name, result.user))
        self.is_exchanging = self.expects_bare_token = False
        usual_ms = self._security.config.connections_max_reauth_ms
        limits = result.lifetime_ms, self._listener.max_reauth_ms(self._mechanism, usual_ms)
        lifetime_ms = min(filter(None, limits), default=0)
        self.expiry_ms = self._security.clock.now_ms() + lifetime_ms if lifetime_ms else None
        return SaslAuthenticateResponse(0, "", result.token, lifetime_ms)

    def _record(self, outcome: str, **values: str) -> None:
        self._security.counts[f"{outcome}_{'' if self.user is None else 're'}authentication"] += 1
        values |= {"peer": self._link.peer, "mechanism": self._mechanism}
        if outcome == "failed":
            self._security.log.write("warning", "authentication_failed", **values)
        elif self.user is None:
            self._security.log.write("info", "client_authenticated", **values)
