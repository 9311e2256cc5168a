"""The type of `sasl_oauth_token_provider`. Unlike `sasl_client`, every client imports this."""

from collections.abc import Awaitable
from typing import Protocol


class TokenProvider(Protocol):
    """Source of OAuth tokens, as in aiokafka. A method `extensions` may return a dict (KIP-342)."""

    def token(self) -> Awaitable[str] | str:
        """Return a valid token. Each login calls this method."""
