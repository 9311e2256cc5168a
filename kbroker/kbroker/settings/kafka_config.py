"""Creates a `BrokerConfig` from Kafka's settings and from kbroker's own, which have priority.

Messages and logs contain only the names of the settings that kbroker does not use, because their
values can be secrets.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.config import is_injected, is_loopback, load_config, require
from duolog_runtime.logs import Logger
from duolog_runtime.properties import HIDDEN, may_protect, read_java_properties

from ..config import BrokerConfig, field_of
from ..controller.listeners import parse_listeners
from . import jaas_users
from .kafka_settings import DURATIONS, SYNONYMS, row_of
from .security_config import ListenerSecurity, listener_security, split

PREFIX: Final = "KBROKER_"
_FIELDS: Final = BrokerConfig.__dataclass_fields__
_UNSET: Final = {
    ("broker.id", "-1"),
    ("sasl.mechanism.inter.broker.protocol", ""),
    ("sasl.mechanism.inter.broker.protocol", "GSSAPI"),
    ("security.protocol", "PLAINTEXT"),
    ("ssl.client.auth", ""),
}
"""Lines with which templates and images express that a setting is not used."""


class KafkaSettings:
    """Settings under Kafka's names, and their conversion."""

    def __init__(self, given: Mapping[str, str]) -> None:
        """Raises ConfigError."""
        self.given = given
        self.fields: dict[str, str] = {}
        """Texts for the fields of `BrokerConfig`."""
        self.without_effect: list[str] = []
        self.unknown: list[str] = []
        self.has_jaas = False
        self._controllers = split(given.get("controller.listener.names", "").upper())
        overrides = list(split(given.get("listener.overrides", ""), ";"))
        for name, value in given.items():
            if jaas_users.is_jaas(name):
                self.has_jaas = True
            elif (name, value.upper()) in _UNSET:
                self.without_effect.append(name)
            elif name.startswith("listener.name."):
                overrides += self._of_listener(name, value)
            elif field_of(name) in _FIELDS:
                self.fields[field_of(name)] = value.lower() if name == "ssl.client.auth" else value
            else:
                self._classify(name, name, value)
        if overrides:
            self.fields["listener_overrides"] = ";".join(overrides)
        self._convert_names()
        self._convert_listeners()

    def _classify(self, shown: str, name: str, value: str) -> None:
        row = row_of(name)
        if row is None:
            rule = "is not supported, and may protect the broker: correct or remove it"
            require(not may_protect(shown), shown, HIDDEN, rule)
            self.unknown.append(shown)
        elif row.fate == "refused" and value.lower().replace(" ", "") not in ("", *row.harmless):
            raise ConfigError(shown, HIDDEN, f"must be removed; {row.reason}")
        elif row.fate != "converted" or shown != name:
            self.without_effect.append(shown)

    def _of_listener(self, name: str, value: str) -> list[str]:
        """Return a setting of one listener as an element of `listener_overrides`, if it is one."""
        parts = re.fullmatch(r"listener\.name\.(.+)\.((?:ssl|sasl)\..+)", name)
        if parts and field_of(parts[2]) in ListenerSecurity._fields:
            return [f"{field_of(parts[1])}.{parts[2]}={value}"]
        if name.endswith("store.type"):
            self.without_effect.append(name)
        else:
            is_known = parts and ".unverified." not in name
            self._classify(name, parts[2] if parts and is_known else "", value)
        return []

    def _convert_names(self) -> None:
        for name, field in SYNONYMS.items():
            if self.given.get(name):
                self.fields.setdefault(field, self.given[name])
        for name, (field, unit_ms) in DURATIONS.items():
            if (text := self.given.get(name)) is not None:
                is_number = re.fullmatch(r"[+-]?\d{1,10}", text) is not None
                require(is_number, name, text, "must be a whole number")
                self.fields.setdefault(field, str(max(int(text) * unit_ms, -1)))

    def _convert_listeners(self) -> None:
        given, fields = self.given, self.fields
        if host := given.get("advertised.host.name"):
            port = given.get("advertised.port", "0")
            fields.setdefault("advertised_listeners", f"PLAINTEXT://{host}:{port}")
        for field in fields.keys() & {"listeners", "advertised_listeners"}:
            listed = split(fields[field])
            kept = [e for e in listed if e.partition(":")[0].upper() not in self._controllers]
            rule = "has only controller listeners: give each node the roles broker,controller"
            require(bool(kept or not listed), field, fields[field], rule)
            fields[field] = ",".join(kept)
        if "host.name" in given or _is_remote(fields.get("advertised_listeners", "")):
            address = f"{given.get('host.name', '')}:{given.get('port', '9092')}"
            fields.setdefault("listeners", f"PLAINTEXT://{address}")
        if listeners := fields.get("listeners"):
            # Kafka's defaults: a missing line must not open a listener or a mechanism.
            protocols = fields.get("listener_security_protocol_map") or "PLAINTEXT:PLAINTEXT"
            fields["listener_security_protocol_map"] = protocols
            if "SASL" in (listeners + protocols).upper():
                fields.setdefault("sasl_enabled_mechanisms", "GSSAPI")
            if _is_remote(listeners):
                fields.setdefault("insecure", "true")

    def load(self, flags: Sequence[str], environ: Mapping[str, str]) -> BrokerConfig:
        """Return the configuration, and store the users of JAAS. Raises as `load_config` does."""
        (config,) = load_config((BrokerConfig,), flags, environ, PREFIX, inherited=self.fields)
        if config.data == self.fields.get("data"):
            require("," not in config.data, "log.dirs", config.data, "must be a single directory")
        has_host = take_option("--host", flags)[0] or f"{PREFIX}HOST" in environ
        if has_host and is_loopback(config.host) and self.fields.get("insecure") == "true":
            rule = f"does not restrict the listeners {config.listeners}: use --listeners instead"
            require(not _is_remote(config.listeners), "host", config.host, rule)
        for name, value in self.given.items():
            if name.startswith("log.flush.interval."):
                require(config.durability == "fsync", name, value, "needs durability=fsync")
            elif name.startswith("sasl.oauthbearer.allow.unverified.") and value.lower() != "true":
                field = f"sasl_oauthbearer_expected_{name.rpartition('.')[2]}"
                has_tokens = config.sasl_oauthbearer_jwks_endpoint_url
                require(getattr(config, field) or not has_tokens, name, value, f"needs {field}")
        if self.has_jaas:
            users: dict[str, Any] = jaas_users.converted(self.given, config)
            config = replace(config, **users)
        return config

    def is_secured(self, config: BrokerConfig) -> bool:
        """Return whether the settings ask for ACLs, TLS or SASL, also between controllers."""
        pairs = split(config.listener_security_protocol_map.upper().replace(" ", ""))
        protocols = {"SSL": "SSL", "SASL_SSL": "SASL_SSL", "SASL_PLAINTEXT": "SASL_PLAINTEXT"}
        protocols |= dict(each.split(":") for each in pairs)
        used = {protocols.get(name, "PLAINTEXT") for name in self._controllers}
        used |= {each.protocol for each in listener_security(config).values()}
        return bool(config.authorizer_class_name) or used != {"PLAINTEXT"}

    def check_metadata_protection(self, config: BrokerConfig) -> None:
        """Raise ConfigError if zkserver would expose the metadata that KRaft protects."""
        if self.given.get("process.roles") and self.is_secured(config):
            rule = "must be true for a secured KRaft node, because zkserver stores users and ACLs"
            require(config.zookeeper_set_acl, "zookeeper.set.acl", False, rule)

    def report(self, log: Logger) -> None:
        """Log the settings that the broker does not use."""
        if self.without_effect:
            log.info("settings_without_effect", names=sorted(self.without_effect))
        if self.unknown:
            log.warning("unknown_settings_ignored", names=sorted(self.unknown))
        if self.fields.get("insecure") == "true":
            log.warning("listeners_exposed", listeners=self.fields.get("listeners"))


def _is_remote(listeners: str) -> bool:
    return not all(is_loopback(e.host) for e in parse_listeners("listeners", listeners).values())


def name_and_value(flag: str, text: str) -> tuple[str, str]:
    """Split the argument NAME=VALUE of a flag. Raises ConfigError."""
    name, equals, value = text.partition("=")
    require(bool(name and equals), flag, HIDDEN, "must be NAME=VALUE")
    return name.strip().lower(), value.strip()


def take_option(flag: str, words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the values of a repeatable option, and all other words."""
    values, others, rest = [], [], iter(words)
    for word in rest:
        name, equals, value = word.partition("=")
        if name == flag:
            values.append(value if equals else next(rest, ""))
        else:
            others.append(word)
    return values, others


def separate(
    words: Sequence[str], environ: Mapping[str, str]
) -> tuple[dict[str, str], list[str], dict[str, str]]:
    """Return Kafka's settings, and the remaining flags and variables. Raises ConfigError.

    The settings come from the file in the first word, from variables, and from `--override`.
    """
    overrides, flags = take_option("--override", words)
    given: dict[str, str] = {}
    if flags and not flags[0].startswith("-"):
        given = read_java_properties("file", flags.pop(0))
    remaining = dict(environ)
    for variable, value in environ.items():
        field = variable.removeprefix(PREFIX).lower()
        is_other = variable.startswith(PREFIX) and field not in _FIELDS
        if is_other and not is_injected(variable, value) and row_of(field.replace("_", ".")):
            given[field.replace("_", ".")] = remaining.pop(variable)
            if field.endswith("host_name"):  # kbroker's own variables never imply --insecure
                given.setdefault("insecure", "false")
    return given | dict(name_and_value("--override", each) for each in overrides), flags, remaining
