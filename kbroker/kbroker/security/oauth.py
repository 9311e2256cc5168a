"""Verifies the tokens of OAUTHBEARER with the public keys of their issuer (KIP-768).

The module needs duolog's optional dependency group `oauth`. Its methods block, so the caller runs
them in a thread, one at a time.
"""

import json
from contextlib import suppress
from http.client import HTTPException
from typing import Any, Final, Protocol
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import urlopen

import jwt
from jwt import Key  # an older PyJWT fails here, at the start of the broker

from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import Clock, RealClock
from duolog_runtime.net.name_lookup import require_well_formed

from .pure.sasl import LoggedIn, LoginError
from .settings import split

_SETTING: Final = "sasl_oauthbearer_jwks_endpoint_url"
_ALGORITHMS: Final = {
    "RSA": ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"],
    "EC": ["ES256", "ES384", "ES512"],
    "OKP": ["EdDSA"],
}
"""By type of key. A symmetric key is never accepted, because the key set is public."""
_RETRY_MS: Final = 5_000
"""Minimum time between two loads, so that tokens with unknown keys cannot overload the issuer."""
_TIMEOUT_SECONDS: Final = 3
_MAX_BYTES: Final = 4 * 1024 * 1024


def _usable_keys(key_set: Any) -> list[jwt.PyJWK]:
    """Skip the keys that cannot be loaded, as Kafka does. Raises ValueError if none remains."""
    found = []
    for each in key_set.get("keys", ()):
        with suppress(jwt.PyJWTError, ValueError, LookupError, AttributeError, TypeError):
            if each["kty"] in _ALGORITHMS and each.get("alg") != "none":
                found.append(jwt.PyJWK(each))
    if not found:
        raise ValueError("the key set contains no usable key")
    return found


def _check_times(claims: dict[str, Any], skew_s: int) -> None:
    """Raise PyJWTError unless a token is valid now. PyJWT would use a time that tests freeze."""
    now_s = RealClock().wall_ms() / 1000
    for name in ("iat", "nbf"):
        if int(claims.get(name, 0)) > now_s + skew_s:
            raise jwt.ImmatureSignatureError(f"The token is not yet valid ({name})")
    if int(claims["exp"]) <= now_s - skew_s:
        raise jwt.ExpiredSignatureError


class TokenSettings(Protocol):
    """The part of `BrokerConfig` that a verifier reads."""

    @property
    def sasl_oauthbearer_clock_skew_seconds(self) -> int: ...
    @property
    def sasl_oauthbearer_expected_audience(self) -> str: ...
    @property
    def sasl_oauthbearer_expected_issuer(self) -> str: ...
    @property
    def sasl_oauthbearer_jwks_endpoint_refresh_ms(self) -> int: ...
    @property
    def sasl_oauthbearer_jwks_endpoint_url(self) -> str: ...
    @property
    def sasl_oauthbearer_sub_claim_name(self) -> str: ...


class TokenVerifier:
    """Keeps the keys. If loading them again fails, the previous keys stay in use."""

    def __init__(self, config: TokenSettings, clock: Clock) -> None:
        """Raises ConfigError. A file is read now, a server is asked at the first login."""
        self._config = config
        self._clock = clock
        self._url = config.sasl_oauthbearer_jwks_endpoint_url
        self._keys: list[jwt.PyJWK] = []
        self._problem = ""
        self._retry_ms = self._refresh_ms = clock.now_ms()
        if not self._url.startswith(("https://", "http://", "file:")):
            raise ConfigError(_SETTING, self._url, "must begin with https://, http:// or file:")
        if self._url.startswith("file:"):
            self._load()
            if self._problem:
                raise ConfigError(_SETTING, self._url, self._problem)

    def verify(self, token: str) -> LoggedIn:
        """Return the user of a valid token. Raises LoginError."""
        config = self._config
        try:
            claims = self._claims(token)
            _check_times(claims, config.sasl_oauthbearer_clock_skew_seconds)
            left_ms = int(float(claims["exp"]) * 1000) - self._clock.wall_ms()
        except jwt.ExpiredSignatureError:
            raise LoginError("the token has expired") from None
        except (jwt.PyJWTError, ValueError, TypeError, OverflowError) as error:
            raise LoginError(f"the token is invalid: {error}") from None
        user = claims.get(config.sasl_oauthbearer_sub_claim_name)
        if not isinstance(user, str) or not user.strip():
            raise LoginError(f"the token has no claim {config.sasl_oauthbearer_sub_claim_name}")
        if left_ms <= 0:
            left_ms += config.sasl_oauthbearer_clock_skew_seconds * 1000
        return LoggedIn(user, lifetime_ms=min(max(left_ms, 1), 1 << 42))

    def _claims(self, token: str) -> dict[str, Any]:
        config, header = self._config, jwt.get_unverified_header(token)
        now_ms = self._clock.now_ms()
        if now_ms >= self._retry_ms and (now_ms >= self._refresh_ms or not self._keys_for(header)):
            self._load()
        for key in self._keys_for(header):
            try:
                return jwt.decode(
                    token,
                    Key.load(key.key, header["alg"]),
                    options={
                        "require": ["exp"],
                        "verify_exp": False,
                        "verify_iat": False,
                        "verify_nbf": False,
                    },
                    audience=split(config.sasl_oauthbearer_expected_audience) or None,
                    issuer=config.sasl_oauthbearer_expected_issuer or None,
                )
            except jwt.InvalidSignatureError:
                continue
        if self._problem:
            answer = "Authentication failed: the broker cannot load the issuer's keys"
            raise LoginError(f"{_SETTING} {self._problem}", answer=answer)
        raise LoginError("the token is not signed with any of the issuer's keys")

    def _keys_for(self, header: dict[str, Any]) -> list[jwt.PyJWK]:
        return [
            key
            for key in self._keys
            if header.get("kid") in (None, key.key_id)
            and header.get("alg") in _ALGORITHMS.get(str(key.key_type), ())
            and key.public_key_use in (None, "sig")
        ]

    def _load(self) -> None:
        try:
            require_well_formed(urlsplit(self._url).hostname or "")
            with urlopen(self._url, timeout=_TIMEOUT_SECONDS) as response:
                data = response.read(_MAX_BYTES)
            self._keys = _usable_keys(json.loads(data))
        except (OSError, HTTPException) as error:
            self._problem = f"cannot be read: {error}"
            if isinstance(error, HTTPError):
                error.close()  # it holds the connection
        except jwt.PyJWTError, ValueError, AttributeError, TypeError:
            self._problem = "has no JSON Web Key Set with a usable key"
        else:
            self._problem = ""
            lifetime_ms = self._config.sasl_oauthbearer_jwks_endpoint_refresh_ms
            self._refresh_ms = self._clock.now_ms() + lifetime_ms
        self._retry_ms = self._clock.now_ms() + _RETRY_MS
