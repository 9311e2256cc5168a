"""The client's side of a SASL login at a broker, with re-authentication (KIP-368).

Clients use this module, and so do brokers when they connect to each other. It logs in again before
the SASL session expires. On a connection with duolog's own (native) protocol, other requests
continue during that new login.
"""

import asyncio
import ssl
from typing import TYPE_CHECKING, Final

from duolog_protocol.broker import sasl_messages as sasl
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    AuthenticationFailedError,
    BrokerError,
    Error,
    TlsError,
    broker_error,
)
from duolog_protocol.remedies import ManualPage

from ..net.connection import ClientLink
from ..supervision import spawn

if TYPE_CHECKING:
    from .sasl_client import Mechanism

RENEWAL_SHARE: Final = 0.8
"""Part of a session's lifetime after which the next login starts."""
MIN_RENEWAL_MS: Final = 50
"""Limits the rate of logins with a token that is about to expire."""
_NO_SASL: Final = (KafkaErrorCode.ILLEGAL_SASL_STATE, KafkaErrorCode.UNSUPPORTED_VERSION)


async def log_in(link: ClientLink, mechanism: Mechanism) -> None:
    """Authenticate a connection after ApiVersions. A later login that fails aborts the link.

    Raises AuthenticationFailedError, TransportError.
    """
    lifetime_ms = await _authenticate(link, mechanism)
    if lifetime_ms > 0 and not link.closed:
        link.renewal = spawn(_renew(link, mechanism, lifetime_ms), name="login")


async def _renew(link: ClientLink, mechanism: Mechanism, lifetime_ms: int) -> None:
    try:
        while lifetime_ms > 0:
            await asyncio.sleep(max(lifetime_ms * RENEWAL_SHARE, MIN_RENEWAL_MS) / 1000)
            lifetime_ms = await _authenticate(link, mechanism)
    except Error as error:
        link.abort(error)


async def _authenticate(link: ClientLink, mechanism: Mechanism) -> int:
    """Log in once. Returns the lifetime of the session in ms; 0 means unlimited."""
    lifetime_ms = 0

    async def exchange(token: bytes) -> bytes:
        nonlocal lifetime_ms
        request = sasl.SaslAuthenticateRequest(token)
        answer = (await link.call(sasl.SASL_AUTHENTICATE, request, broker_error, 0)).message
        if answer.error_code:
            raise broker_error(answer.error_code, answer.error_message or "")
        lifetime_ms = answer.session_lifetime_ms
        return bytes(answer.token)

    link.endpoint.hold(True)
    try:
        request = sasl.SaslHandshakeRequest(mechanism.name)
        offer = (await link.call(sasl.SASL_HANDSHAKE, request, broker_error, 0)).message
        if offer.error_code:
            offered = " or ".join(offer.mechanisms)
            raise broker_error(offer.error_code, f"the mechanism is not enabled: use {offered}")
        await mechanism.run(exchange)
    except BrokerError as error:
        if error.retriable:
            raise
        reason = str(error)
        if error.code in _NO_SASL:
            reason = "this listener has no SASL: use the security protocol PLAINTEXT or SSL"
        text = f"the login at {link.peer} with {mechanism.name} has failed: {reason}"
        raise AuthenticationFailedError(text) from error
    link.write(link.endpoint.hold(False))
    return lifetime_ms


_TLS_GUIDE: Final = ManualPage("troubleshooting/connections.md")
_TLS_HINTS: Final = {
    # Unlike Java, OpenSSL also takes a certificate with its issuer's name for self-signed.
    "signed certificate": "a certificate needs another subject than its authority",
    "issuer certificate": (
        "if an intermediate CA issued it, append that to the server's certificate file"
    ),
    "invalid CA certificate": "reissue its CA's certificate with CA:TRUE and keyCertSign",
}
"""By the end of OpenSSL's reason."""


def tls_failure(address: str, cause: BaseException | None) -> TlsError | None:
    """Explain why TLS has ended a new connection; None if `cause` is no refusal of either side."""
    if isinstance(cause, ssl.SSLCertVerificationError):
        hints = [text for end, text in _TLS_HINTS.items() if cause.verify_message.endswith(end)]
        hint = hints[0] if hints else f"see {_TLS_GUIDE}"
        return TlsError(
            f"the certificate of {address} is refused ({cause.verify_message}): check the CA file "
            f"of this client, and the names and dates in the certificate; {hint}"
        )
    reason = (getattr(cause, "reason", None) or "") if isinstance(cause, ssl.SSLError) else ""
    if "ALERT" in reason:
        alert = reason.partition("ALERT_")[2].replace("_", " ").lower()
        remedy = "check this client's certificate; it needs one from a CA that the server trusts"
        if alert in ("protocol version", "handshake failure"):
            remedy += ", and both need a common TLS version and cipher"
        return TlsError(f"{address} has refused TLS ({alert}): {remedy}")
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return TlsError(
            f"{address} has no TLS: use the security protocol PLAINTEXT or SASL_PLAINTEXT "
            "(both are unencrypted), or the port of a TLS listener"
        )
    return None
