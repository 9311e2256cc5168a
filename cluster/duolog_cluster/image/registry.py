"""Configures the schema registry in duolog's container image from `SCHEMA_REGISTRY_*`.

These are the variables of Confluent's and Bitnami's images.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from duolog_runtime.daemon.config import is_injected, require
from duolog_runtime.settings.given import HIDDEN
from duolog_runtime.settings.problems import SettingUsageError
from duolog_runtime.settings.properties import may_protect

from .jaas_logins import jaas_login

_ANONYMOUS: Final = "DUOLOG_REGISTRY_ANONYMOUS"
LOGIN_ADVICE: Final = (
    "every request must supply a broker user's credentials with HTTP Basic authentication; to let "
    f"anonymous requests use the registry's own credentials, set {_ANONYMOUS}=true in its "
    "container"
)
_PREFIX: Final = "SCHEMA_REGISTRY_"
_BROKERS: Final = ("KAFKASTORE_BOOTSTRAP_SERVERS", "KAFKA_BROKERS")
_OF_BROKER: Final = "KAFKA_(CFG_)?((ADVERTISED_)?LISTENERS|PROCESS_ROLES|(NODE|BROKER)_ID)"
_LEVELS: Final = ("SCHEMA_COMPATIBILITY_LEVEL", "AVRO_COMPATIBILITY_LEVEL")


class RegistrySettings(NamedTuple):
    """The result of the variables."""

    flags: list[str]
    """Arguments of `duolog registry`."""
    properties: list[str]
    """Security settings of its client, as NAME=VALUE."""
    without_effect: list[str]
    is_anonymous: bool
    """Whether all requests use the login in `properties`."""


def is_registry(environ: Mapping[str, str]) -> bool:
    """Return whether the container replaces a schema registry.

    A broker can have a registry's variables too, if the services share a file of variables.
    """
    if any(re.fullmatch(_OF_BROKER, name) and value for name, value in environ.items()):
        return False
    names = (*_BROKERS, "KAFKASTORE_CONNECTION_URL")
    return any(environ.get(_PREFIX + each) for each in names)


def registry_settings(environ: Mapping[str, str]) -> RegistrySettings:
    """Convert the variables. Raises ConfigError, also for security that the registry lacks."""
    left = {
        name.removeprefix(_PREFIX): value.strip()
        for name, value in environ.items()
        if name.startswith(_PREFIX) and value.strip() and not is_injected(name, value)
    }

    def take(*names: str) -> str:
        return next(filter(None, [left.pop(each, "") for each in names]), "")

    brokers = take(*_BROKERS)
    rule = (
        "is not supported, because the registry cannot discover brokers through ZooKeeper: list "
        f"them in {_PREFIX}{_BROKERS[0]}"
    )
    require(bool(brokers), f"{_PREFIX}KAFKASTORE_CONNECTION_URL", HIDDEN, rule, SettingUsageError)
    listener = take("LISTENERS") or f"http://0.0.0.0:{take('PORT') or 8081}"
    parts = re.fullmatch(r"(?i)http://\[?([^,\]]*)\]?:([0-9]{1,5})/?", listener)
    rule = "must be a single http://HOST:PORT address; for HTTPS, use the `duolog registry` command"
    require(parts is not None, f"{_PREFIX}LISTENERS", listener, rule)
    assert parts is not None
    topic = take("KAFKASTORE_TOPIC") or "_schemas"
    require(topic == "_schemas", f"{_PREFIX}KAFKASTORE_TOPIC", topic, "must be _schemas")
    # Other containers use the name of the service, which no variable contains.
    flags = ["--host", parts[1] or "0.0.0.0", "--port", parts[2], "--insecure", "--allow-host=*"]
    flags += ["-b", brokers]
    if level := take(*_LEVELS):
        flags += ["--compatibility", level.upper()]
    properties = [
        f"{name.removeprefix('KAFKASTORE_').lower().replace('_', '.')}={left.pop(name)}"
        for name in [*left]
        if re.match("KAFKASTORE_(SSL|SASL|SECURITY)_", name)
    ]
    choice = environ.get(_ANONYMOUS, "").strip().lower()
    require(choice in ("", "true", "false"), _ANONYMOUS, choice, "must be true or false")
    is_anonymous = choice == "true"
    has_login = any(each.startswith("sasl.jaas.config=") for each in properties)
    if is_anonymous and uses_sasl(properties) and not has_login:
        login = jaas_login(take("OPTS"), "KafkaClient")
        rule = f"requires credentials for the brokers: set {_PREFIX}KAFKASTORE_SASL_JAAS_CONFIG"
        if login is None:
            raise SettingUsageError(_ANONYMOUS, choice, rule)
        properties += [f"sasl.username={login[0]}", f"sasl.password={login[1]}"]
    for name, value in left.items():
        is_harmless = name.startswith("ACCESS_CONTROL_") or value.upper() in ("NONE", "FALSE")
        rule = (
            "is not supported, and cannot be ignored because it looks like a security setting: "
            "remove it"
        )
        require(
            is_harmless or not may_protect(name), _PREFIX + name, HIDDEN, rule, SettingUsageError
        )
    return RegistrySettings(
        flags, properties, sorted(_PREFIX + each for each in left), is_anonymous
    )


def uses_sasl(properties: list[str]) -> bool:
    """Return whether the settings of the registry's client ask for SASL."""
    return any(each.lower().startswith(("sasl.", "security.protocol=sasl")) for each in properties)
