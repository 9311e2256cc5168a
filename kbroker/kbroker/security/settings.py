"""The security settings of one listener, and the secrets of a broker. Reads no files."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

if TYPE_CHECKING:
    from .pure.iam import IamAccount

PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
IAM: Final = "AWS_MSK_IAM"
"""A mechanism that only test clusters have."""


class UnsignedTokenRules(NamedTuple):
    """What a listener requires of an unsigned OAUTHBEARER token."""

    principal_claim: str
    scope_claim: str
    required_scopes: tuple[str, ...]
    clock_skew_ms: int


class KafkaSecrets:
    """The secrets in Kafka's settings. No flag sets them, and no request describes them."""

    def __init__(self, iam: IamAccount | None = None) -> None:
        self.iam = iam
        """The AWS keys of a test cluster. With them, OAUTHBEARER takes signed URLs."""
        self.stores: dict[tuple[str, str], str] = {}
        """By listener (empty for all) and name of the setting, such as ssl.key.password."""
        self.passwords: dict[tuple[str, str], dict[str, str]] = {}
        """Passwords of users, by listener and mechanism."""
        self.unsigned_tokens: dict[str, UnsignedTokenRules | None] = {}
        """By listener (empty for the others); None if its JAAS section has no OAuth module."""
        self.signed_token_settings: list[str] = []
        """The names of the settings that rule out the unsigned tokens of an OAuth module."""
        self.login: tuple[str, str] | None = None
        """User and password with which this broker logs in to the others."""
        self.zookeeper_login: tuple[str, str] | None = None
        """The same for zkserver."""

    def add_scram_user(
        self, listeners: Mapping[str, object], mechanism: str, user: str, password: str
    ) -> None:
        """Add a user to all listeners, as a stored credential would."""
        for name in listeners:
            self.passwords.setdefault((name, mechanism), {})[user] = password

    def scram_users(self) -> set[tuple[str, str]]:
        """Return the users and mechanisms of `add_scram_user`."""
        pairs = self.passwords.items()
        return {(user, name) for (_, name), users in pairs if name != "PLAIN" for user in users}


class ListenerSecurity(NamedTuple):
    """The effective settings of one listener; `BrokerConfig` describes them."""

    name: str
    protocol: str
    ssl_keystore_location: str
    ssl_key_location: str
    ssl_key_password_file: str
    ssl_truststore_location: str
    ssl_client_auth: str
    ssl_enabled_protocols: str
    ssl_principal_mapping_rules: str
    ssl_endpoint_identification_algorithm: str
    sasl_enabled_mechanisms: str
    sasl_oauthbearer_jwks_endpoint_url: str
    sasl_oauthbearer_expected_audience: str
    sasl_oauthbearer_expected_issuer: str
    sasl_oauthbearer_sub_claim_name: str
    connections_max_reauth_ms: int | str = 0
    """An override is a number, or a list such as `PLAIN:60000,*:3600000`."""

    def max_reauth_ms(self, mechanism: str, default: int) -> int:
        """Return the lifetime of a login with a mechanism. Raises ConfigError."""
        text = str(self.connections_max_reauth_ms)
        pairs = [each.rpartition(":") for each in split(text.upper())]
        if not all(number.isdecimal() for _, _, number in pairs):
            raise ConfigError("connections_max_reauth_ms", text, "must be MS or MECHANISM:MS,...")
        limits = {name or "*": int(number) for name, _, number in pairs}
        return limits.get(mechanism, limits.get("*", default))

    @property
    def has_tls(self) -> bool:
        """Whether connections are encrypted."""
        return self.protocol.endswith("SSL")

    @property
    def mechanisms(self) -> tuple[str, ...]:
        """The SASL mechanisms; empty if the listener has no SASL."""
        has_sasl = self.protocol.startswith("SASL")
        return split(self.sasl_enabled_mechanisms.upper()) if has_sasl else ()

    @property
    def authenticates(self) -> bool:
        """Whether every client must prove its identity."""
        return bool(self.mechanisms) or (self.has_tls and self.ssl_client_auth == "required")


def split(text: str, separator: str = ",") -> tuple[str, ...]:
    """Return the elements of a list in a setting."""
    return tuple(filter(None, map(str.strip, text.split(separator))))


def address_limits(overrides: str) -> dict[str, int]:
    """Return `max.connections.per.ip.overrides` by address. Raises ConfigError."""
    from ipaddress import ip_address

    found: dict[str, int] = {}
    for part in split(overrides):
        address, _, count = part.rpartition(":")
        try:
            found[str(ip_address(address.strip("[]")))] = int(count)
        except ValueError:
            rule = "must be IP_ADDRESS:COUNT"
            raise ConfigError("max_connections_per_ip_overrides", part, rule) from None
    return found


def check_exposure(
    setting: str, host: str, listener: ListenerSecurity, has_unsigned_tokens: bool = False
) -> None:
    """Raise ConfigError unless the listener may have an address other than loopback."""
    alternative = "use SASL_SSL"
    if has_unsigned_tokens:
        problem = "anybody can forge its unsigned OAUTHBEARER tokens"
        alternative = "use SASL_SSL and set sasl.oauthbearer.jwks.endpoint.url"
    elif not listener.authenticates:
        problem = "clients are not authenticated"
    elif not listener.has_tls and {"PLAIN", "OAUTHBEARER"} & set(listener.mechanisms):
        problem = "PLAIN and OAUTHBEARER send secrets without encryption"
    else:
        return
    remedy = (
        f"add --insecure (anybody on the network can then get at the records), or {alternative}"
    )
    rule = f"this is not a loopback address, and {problem}: {remedy}"
    raise ConfigError(setting, host, rule)
