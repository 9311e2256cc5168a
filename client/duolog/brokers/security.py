"""The security settings of `Producer`, `Consumer` and `Admin`, with aiokafka's names."""

import ssl
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.errors import ConfigError
from duolog_runtime.security.token_provider import TokenProvider

if TYPE_CHECKING:
    from duolog_runtime.security.sasl_client import Mechanism

PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")


class Security(NamedTuple):
    """Encryption and login of all connections of one client."""

    ssl_context: ssl.SSLContext | None = None
    mechanism: Mechanism | None = None


NO_SECURITY: Final = Security()


def checked_security(
    security_protocol: str,
    ssl_context: ssl.SSLContext | None,
    sasl_mechanism: str,
    sasl_plain_username: str | None,
    sasl_plain_password: str | None,
    sasl_oauth_token_provider: TokenProvider | None,
) -> Security:
    """Check the settings. Raises ConfigError, also for a setting that would have no effect."""
    user, password = sasl_plain_username, sasl_plain_password
    token_provider = sasl_oauth_token_provider
    protocol = str(security_protocol).upper()
    if protocol not in PROTOCOLS:
        rule = f"must be one of {', '.join(PROTOCOLS)}"
        raise ConfigError("security_protocol", security_protocol, rule)
    if not protocol.endswith("SSL"):
        _refuse_unused('needs security_protocol="SSL" or "SASL_SSL"', ssl_context=ssl_context)
    elif ssl_context is None:
        ssl_context = ssl.create_default_context()
    elif not isinstance(ssl_context, ssl.SSLContext):
        rule = "must be an SSLContext, such as duolog.client_tls_context(ca_file)"
        raise ConfigError("ssl_context", ssl_context, rule)
    if not protocol.startswith("SASL"):
        _refuse_unused(
            'needs security_protocol="SASL_SSL" or "SASL_PLAINTEXT"',
            sasl_plain_username=user,
            sasl_plain_password=password and "***",
            sasl_oauth_token_provider=token_provider and "***",
            sasl_mechanism=None if str(sasl_mechanism).upper() == "PLAIN" else sasl_mechanism,
        )
        return Security(ssl_context)
    from duolog_runtime.security.sasl_client import MECHANISMS, OAuthBearer, password_mechanism

    name = str(sasl_mechanism).upper()
    if name not in MECHANISMS:
        rule = f"must be one of {', '.join(MECHANISMS)}"
        raise ConfigError("sasl_mechanism", sasl_mechanism, rule)
    if name == OAuthBearer.name:
        if token_provider is None or not callable(getattr(token_provider, "token", None)):
            rule = "must be an object with the method token()"
            raise ConfigError("sasl_oauth_token_provider", token_provider and "***", rule)
        _refuse_unused(
            "has no effect with the mechanism OAUTHBEARER",
            sasl_plain_username=user,
            sasl_plain_password=password and "***",
        )
        return Security(ssl_context, OAuthBearer(token_provider))
    _refuse_unused(
        'needs sasl_mechanism="OAUTHBEARER"', sasl_oauth_token_provider=token_provider and "***"
    )
    rule = f"must be a text that is not empty, for the mechanism {name}"
    if not (user and isinstance(user, str)):
        raise ConfigError("sasl_plain_username", user, rule)
    if not (password and isinstance(password, str)):
        raise ConfigError("sasl_plain_password", password and "***", rule)
    return Security(ssl_context, password_mechanism(name, user, password))


def _refuse_unused(rule: str, **settings: object) -> None:
    for name, value in settings.items():
        if value:
            raise ConfigError(name, value, rule)
