"""Checks the unsigned tokens of OAUTHBEARER, which are meant for tests. No I/O.

Anybody can write such a token, so it proves no identity. Its times and scopes are still checked,
because tests rely on those errors.

Source: KIP-255, Kafka `OAuthBearerUnsecuredValidatorCallbackHandler`, RFC 7515 appendix A.5.
"""

import json
from base64 import urlsafe_b64decode
from collections.abc import Callable
from typing import Any, Final

from .pure.sasl import LoggedIn, LoginError
from .settings import UnsignedTokenRules

_MAX_LIFETIME_MS: Final = 1 << 42


def check_unsigned(rules: UnsignedTokenRules, wall_ms: Callable[[], int], token: str) -> LoggedIn:
    """Return the user that a valid token names. Raises LoginError."""
    try:
        header, claims, signature = token.split(".")
        if signature or _decode(header)["alg"] != "none":
            raise LoginError("the token is signed, but this listener expects unsigned tokens")
        return _check_claims(rules, wall_ms(), _decode(claims))
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        raise LoginError("the token is not a JSON Web Token with a numeric claim exp") from None


def _decode(part: str) -> dict[str, Any]:
    return {**json.loads(urlsafe_b64decode(part + "=="))}


def _check_claims(rules: UnsignedTokenRules, now_ms: int, claims: dict[str, Any]) -> LoggedIn:
    user = claims.get(rules.principal_claim)
    if not isinstance(user, str) or not user.strip():
        raise LoginError(f"the token has no claim {rules.principal_claim}")

    expiry_ms = round(claims["exp"] * 1000.0)
    issued_ms = round((claims.get("iat") or 0) * 1000.0)
    left_ms = expiry_ms + rules.clock_skew_ms - now_ms
    if left_ms <= 0 or expiry_ms <= issued_ms:
        raise LoginError("the token has expired", user)
    if issued_ms > now_ms + rules.clock_skew_ms:
        raise LoginError("the token is not yet valid (iat)", user)

    # As in Kafka, a text is a single scope.
    scope = claims.get(rules.scope_claim)
    scopes = [str(each).strip() for each in (scope if isinstance(scope, list) else [scope or ""])]
    for required in rules.required_scopes:
        if required not in scopes:
            raise LoginError(f"the token lacks the scope {required}", user)
    return LoggedIn(user, lifetime_ms=min(left_ms, _MAX_LIFETIME_MS))
