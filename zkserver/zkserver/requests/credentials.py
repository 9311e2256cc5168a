"""Handles AUTH and SASL requests, and rejects clients that skip a required authentication.

Such a request gives its connection a new identity for ACL checks. As in ZooKeeper, the identity
applies from the moment when the request is read. The reply is sent only after the replies to
earlier requests. This module changes the identities of connections. The module `access.auth`
verifies the credentials.

Source: ZooKeeper `ZooKeeperServer.processPacket`, `processSasl`, `AuthenticationHelper`.
"""

from random import Random
from typing import Final

from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.remedies import ManualPage
from duolog_protocol.zk import zk_messages as zk

from ..access.auth import AuthFailed, AuthProviders, SaslFailure
from ..access.sasl_digest import ExchangeState, SaslFailed
from ..wire.zk_codec import REFUSED, Refusal
from .connection import Connection
from .events import Request
from .waiting_requests import ANSWERED

_ALWAYS_TAKEN: Final = frozenset({API_VERSIONS.key, zk.CONNECT.key})
_FAILURE_CODES: Final = {
    SaslFailure.CLOSE: ZkErrorCode.AUTH_FAILED,
    SaslFailure.CLOSE_REQUIRED: ZkErrorCode.SESSION_CLOSED_REQUIRE_SASL_AUTH,
}


class Credentials:
    """Handles Auth and SASL requests, and rejects clients that are not authenticated as
    required."""

    def __init__(self, providers: AuthProviders, rng: Random) -> None:
        """`rng` generates the SASL nonces."""
        self._providers = providers
        self.failed_count = 0
        """Number of credentials that failed verification."""
        self._rng = rng

    def handles(self, api_key: int) -> bool:
        """Return whether this is an Auth or SASL request."""
        return api_key in (zk.AUTH.key, zk.SASL_KEY)

    def authenticate(self, connection: Connection, request: Request) -> Request:
        """Add an identity to the connection. Returns the reply, in the form of a request."""
        _, correlation_id, message = request
        if isinstance(message, zk.SaslToken):
            return self._take_sasl_token(connection, correlation_id, message.token or b"")
        scheme, credential = message
        try:
            held = connection.identities
            connection.identities = self._providers.authenticate(scheme, credential, held)
        except AuthFailed as error:
            self.failed_count += 1
            return REFUSED, correlation_id, Refusal(ZkErrorCode.AUTH_FAILED, str(error), True, 0)
        return ANSWERED, correlation_id, [connection.codec.empty(correlation_id, 0)]

    def admit(self, connection: Connection, requests: list[Request]) -> list[Request]:
        """Return the requests of one read that may be processed.

        If the client is not authenticated as the settings require, its first request is replaced by
        a refusal and the requests behind it are dropped. Only called if the settings require
        authentication.
        """
        admitted: list[Request] = []
        for request in requests:
            api_key, correlation_id, message = request
            unanswered = isinstance(message, Refusal) and not message.code
            if self.handles(api_key):
                admitted.append(self.authenticate(connection, request))
            elif (
                unanswered
                or api_key in _ALWAYS_TAKEN
                or self._providers.accepts(connection.identities)
            ):
                admitted.append(request)
            else:
                code = ZkErrorCode.SESSION_CLOSED_REQUIRE_SASL_AUTH
                refusal = Refusal(
                    code,
                    "this server requires authentication, and the client has not "
                    "authenticated with an accepted scheme: see "
                    f"{ManualPage('troubleshooting/zookeeper.md#a-request-is-rejected')}",
                    True,
                    0,
                )
                admitted.append((REFUSED, correlation_id, refusal))
                break
        return admitted

    def _take_sasl_token(
        self, connection: Connection, correlation_id: int, token: bytes
    ) -> Request:
        exchange = connection.sasl
        if exchange is None:
            exchange = connection.sasl = self._providers.sasl_exchange(self._rng)
        if exchange is None:  # as in ZooKeeper when the JAAS file has no section Server
            return self._sasl_reply(connection, correlation_id, None)
        try:
            reply = exchange.step(token)
            if exchange.state is ExchangeState.DONE:
                held = connection.identities
                connection.identities = self._providers.sasl_done(exchange.user, held)
        except (SaslFailed, AuthFailed) as error:
            self.failed_count += 1
            code = _FAILURE_CODES.get(self._providers.sasl_failure())
            if code is None:
                return self._sasl_reply(connection, correlation_id, None)
            return REFUSED, correlation_id, Refusal(code, f"SASL: {error}", True, 0)
        return self._sasl_reply(connection, correlation_id, reply)

    def _sasl_reply(
        self, connection: Connection, correlation_id: int, token: bytes | None
    ) -> Request:
        codec = connection.codec
        reply = codec.reply(zk.SASL_KEY, correlation_id, 0, zk.SaslToken(token))
        return ANSWERED, correlation_id, [reply]
