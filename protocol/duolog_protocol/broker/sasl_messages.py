"""Native messages for SASL authentication of kbroker's clients.

API keys and fields are those of Kafka 4.4, newest version. SaslHandshake selects a mechanism; each
SaslAuthenticate message contains one token of that mechanism.
"""

from typing import Final, NamedTuple

from ..apis import AnyApi
from ..derived_schema import DerivedApi


class SaslHandshakeRequest(NamedTuple):
    """Select a mechanism."""

    mechanism: str


class SaslHandshakeResponse(NamedTuple):
    """The error is UNSUPPORTED_SASL_MECHANISM if the broker does not support the mechanism."""

    error_code: int
    mechanisms: tuple[str, ...]
    """Mechanisms that the broker supports."""


class SaslAuthenticateRequest(NamedTuple):
    """The client's next token."""

    token: bytes


class SaslAuthenticateResponse(NamedTuple):
    """The server's next token, empty if there is none."""

    error_code: int
    error_message: str | None
    token: bytes
    session_lifetime_ms: int
    """Time after which the client must authenticate again (KIP-368); 0 means never."""


SASL_HANDSHAKE: Final[AnyApi] = DerivedApi(
    17, "SaslHandshake", SaslHandshakeRequest, SaslHandshakeResponse
)
SASL_AUTHENTICATE: Final[AnyApi] = DerivedApi(
    36, "SaslAuthenticate", SaslAuthenticateRequest, SaslAuthenticateResponse
)
SASL_APIS: Final[dict[int, AnyApi]] = {api.key: api for api in (SASL_HANDSHAKE, SASL_AUTHENTICATE)}
