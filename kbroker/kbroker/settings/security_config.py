"""The security settings of each listener, and the checks of their combinations. Reads no files."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.errors import ConfigError
from duolog_runtime.config import is_loopback, require
from duolog_runtime.problems import Problems

if TYPE_CHECKING:
    from ..config import BrokerConfig

PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
_AUTHORIZERS: Final = ("", "StandardAuthorizer", "AclAuthorizer", "SimpleAclAuthorizer")


class KafkaSecrets:
    """The secrets in Kafka's settings. No flag sets them, and no request describes them."""

    def __init__(self) -> None:
        self.stores: dict[tuple[str, str], str] = {}
        """By listener (empty for all) and name of the setting, such as ssl.key.password."""
        self.passwords: dict[tuple[str, str], dict[str, str]] = {}
        """Passwords of users, by listener and mechanism."""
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


def listener_security(config: BrokerConfig) -> dict[str, ListenerSecurity]:
    """Return the settings of each listener by its name. Raises ConfigError."""
    protocols = {each: each for each in PROTOCOLS}
    for part in split(config.listener_security_protocol_map.upper()):
        name, _, protocol = map(str.strip, part.partition(":"))
        rule = f"must be NAME:PROTOCOL, with one of {', '.join(PROTOCOLS)}"
        require(protocol in PROTOCOLS, "listener_security_protocol_map", part, rule)
        protocols[name] = protocol
    fields = ListenerSecurity._fields[2:]
    found: dict[str, ListenerSecurity] = {}
    for name in config.opened_listeners():
        given = config.listener_security_protocol_map
        rule = f"has no protocol for the listener {name}: add {name}:PROTOCOL"
        require(name in protocols or not given, "listener_security_protocol_map", given, rule)
        each = ListenerSecurity(
            name, protocols.get(name, "PLAINTEXT"), *[getattr(config, field) for field in fields]
        )
        # KIP-684: a SASL listener requests certificates only by a setting of its own.
        found[name] = each if each.protocol == "SSL" else each._replace(ssl_client_auth="none")
    for part in split(config.listener_overrides, ";"):
        key, _, value = map(str.strip, part.partition("="))
        name, _, setting = key.removeprefix("listener.name.").partition(".")
        name, field = name.upper(), setting.replace(".", "_")
        if name not in found or field not in fields:
            rule = f"must be LISTENER.SETTING, with one of {', '.join(found)} and one of "
            raise ConfigError("listener_overrides", key, rule + ", ".join(fields).replace("_", "."))
        found[name] = found[name]._replace(**{field: value})
    return found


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


def check_security(config: BrokerConfig) -> None:
    """Raise ConfigError unless the security settings are complete and fit together."""
    listeners, problems = listener_security(config), Problems()
    require = problems.require
    for name, host, _ in config.opened_listeners().values():
        with problems:
            _check_listener(config, name, listeners[name])
            if not is_loopback(host) and not config.insecure:
                _check_exposure("listeners" if config.listeners else "host", host, listeners[name])
    if config.metrics_port >= 0 and not config.metrics_host and not config.insecure:
        rule = "is not a loopback address, and metrics need no login: set --metrics-host"
        require(is_loopback(config.host), "host", config.host, rule)
    name = config.authorizer_class_name
    rule = "must be StandardAuthorizer or AclAuthorizer, or empty"
    require(name.rpartition(".")[2] in _AUTHORIZERS, "authorizer_class_name", name, rule)
    for user in split(config.super_users, ";"):
        is_valid = user.startswith("User:") and ",User:" not in user.replace(" ", "")
        require(is_valid, "super_users", user, "must be User:NAME, separated by semicolons")
    if user := config.sasl_inter_broker_user:
        rule = "needs its password in sasl_users_file"
        require(bool(config.sasl_users_file), "sasl_inter_broker_user", user, rule)
        enabled = listeners[config.inter_broker_listener()].mechanisms
        used = config.sasl_mechanism_inter_broker_protocol
        rule = f"must be one of sasl_enabled_mechanisms: {', '.join(enabled)}"
        require(not enabled or used in enabled, "sasl_mechanism_inter_broker_protocol", used, rule)
    for field, minimum in (
        ("authentication_timeout_ms", 1),
        ("connection_failed_authentication_delay_ms", 0),
        ("connections_max_reauth_ms", 0),
        ("controller_quota_window_num", 1),
        ("max_unauthenticated_connections", 1),
        ("quota_window_size_seconds", 1),
        ("sasl_oauthbearer_clock_skew_seconds", 0),
        ("sasl_oauthbearer_jwks_endpoint_refresh_ms", 1),
        ("sasl_server_max_receive_size", 1024),
    ):
        value = getattr(config, field)
        require(value >= minimum, field, value, f"must be at least {minimum}")
    with problems:
        address_limits(config.max_connections_per_ip_overrides)
    problems.check()


def _check_listener(config: BrokerConfig, name: str, listener: ListenerSecurity) -> None:
    needed = f"is required by the listener {name}"
    if listener.has_tls:
        from .security_files import tls_files

        files = tls_files(config, listener)
        require(files.has_identity, "ssl_keystore_location", "", needed)
        for field, text in (
            ("ssl_keystore_location", "keystore_key"),
            ("ssl_truststore_location", "truststore_certificates"),
        ):
            path, other = getattr(listener, field), text.replace("_", ".")
            rule = f"cannot be combined with ssl.{other} at the listener {name}: remove one"
            require(not (path and getattr(files.secrets, text)), field, path, rule)
        mode, rule = listener.ssl_client_auth, "must be one of none, requested, required"
        require(mode in ("none", "requested", "required"), "ssl_client_auth", mode, rule)
        if mode != "none":
            require(files.has_authorities, "ssl_truststore_location", "", needed)
    if listener.protocol.startswith("SASL"):
        rule = f"must be some of {', '.join(MECHANISMS)}; Kerberos is not supported"
        for each in listener.mechanisms or ("",):
            require(each in MECHANISMS, "sasl_enabled_mechanisms", each, rule)
    if "OAUTHBEARER" in listener.mechanisms and not listener.sasl_oauthbearer_jwks_endpoint_url:
        rule = f"{needed}, because tokens must be signed"
        raise ConfigError("sasl_oauthbearer_jwks_endpoint_url", "", rule)


def _check_exposure(setting: str, host: str, listener: ListenerSecurity) -> None:
    if not listener.authenticates:
        problem = "clients are not authenticated"
    elif not listener.has_tls and {"PLAIN", "OAUTHBEARER"} & set(listener.mechanisms):
        problem = "PLAIN and OAUTHBEARER send secrets without encryption"
    else:
        return
    rule = f"is not a loopback address, and {problem}: add --insecure, or use SASL_SSL"
    raise ConfigError(setting, host, rule)
