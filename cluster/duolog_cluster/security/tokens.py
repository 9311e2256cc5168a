"""An identity provider for tests: signs OAuth tokens, and publishes its key in a file."""

import json
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import RealClock

AUDIENCE: Final = "kafka"
TOKEN_SECONDS: Final = 3600


def _now_s() -> int:
    """Return the time of the brokers, which a test cannot freeze."""
    return RealClock().wall_ms() // 1000


class Issuer(ABC):
    """Signs the tokens that a broker with `broker_settings` accepts."""

    broker_settings: dict[str, Any]

    @abstractmethod
    def token(self, user: str, seconds: int = TOKEN_SECONDS) -> str:
        """Return a token that expires after `seconds`, which can be negative."""


class TokenIssuer(Issuer):
    """Signs JSON Web Tokens."""

    def __init__(self, directory: Path) -> None:
        """Raises ConfigError if the library for tokens is missing."""
        try:
            from jwt import Key
            from jwt.algorithms import ECAlgorithm
        except ImportError as error:
            rule = 'this mechanism requires PyJWT 2.16 or newer: pip install -U "pyjwt[crypto]"'
            raise ConfigError("sasl_mechanism", "OAUTHBEARER", rule) from error
        from cryptography.hazmat.primitives.asymmetric import ec

        private = ec.generate_private_key(ec.SECP256R1())
        self._key = Key.load(private, "ES256")
        public = ECAlgorithm.to_jwk(private.public_key(), as_dict=True)
        path = directory.absolute() / "jwks.json"
        path.write_text(json.dumps({"keys": [{**public, "kid": "1", "alg": "ES256"}]}))
        self.broker_settings = {
            "sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            "sasl_oauthbearer_jwks_endpoint_url": path.as_uri(),
            "sasl_oauthbearer_expected_audience": AUDIENCE,
        }

    def token(self, user: str, seconds: int = TOKEN_SECONDS) -> str:
        """Return a token that expires after `seconds`, which can be negative."""
        import jwt

        now = _now_s()
        claims = {"sub": user, "aud": AUDIENCE, "iat": now + min(seconds, 0), "exp": now + seconds}
        return jwt.encode(claims, self._key, headers={"kid": "1"})


class UserTokens:
    """The tokens of one user, in the forms that clients request."""

    def __init__(self, issuer: Issuer, user: str, seconds: int = TOKEN_SECONDS) -> None:
        self._issuer = issuer
        self._user = user
        self._seconds = seconds

    async def token(self) -> str:
        """Return a new token, for duolog and aiokafka."""
        return self._issuer.token(self._user, self._seconds)

    def __call__(self, _config: str | None) -> tuple[str, float, str]:
        """Return a new token with its expiry and its user, for confluent-kafka."""
        expiry_s = _now_s() + self._seconds
        return self._issuer.token(self._user, self._seconds), expiry_s, self._user
