"""Decides whether a broker setting may get a value at run time.

Source: Kafka `DynamicBrokerConfig`, KIP-226.
"""

import re
from hmac import compare_digest
from typing import Final

from duolog_protocol.broker.admin_messages import ConfigType
from duolog_protocol.errors import ConfigError
from duolog_runtime.settings.given import HIDDEN

from ..metadata.setting_types import InvalidSettingError, UnknownSettingError, nearest_name
from ..security.settings import ListenerSecurity, address_limits
from .broker_config import BrokerConfig, field_of, listener_security
from .catalog import BrokerSetting, catalog
from .kafka_settings import TABLE

_PREFIX: Final = r"^listener\.name\.([^.]+)\.(?:(?:plain|oauthbearer|gssapi|scram-sha-\d+)\.)?"
_STORE: Final = r"(ssl\.(?:(?:key|trust)store\.(?:location|type|password)|key\.password))"
_STATIC: Final = "Cannot update these configs dynamically"
"""Kafka's words, which tools look for."""


def definition_of(name: str) -> BrokerSetting | None:
    """Return the definition of a setting, whose name may have the prefix of a listener."""
    return catalog().get(name) or catalog().get(re.sub(_PREFIX, "", name))


def type_of(name: str) -> ConfigType:
    """Return the type of a setting."""
    definition = definition_of(name)
    return ConfigType.STRING if definition is None else definition.rule.config_type


def check_dynamic(name: str, text: str) -> None:
    """Raise ConfigError unless a setting can get this value at run time."""
    definition = definition_of(name)
    if definition is None:
        if any(name in row.others.split() for row in TABLE):
            raise InvalidSettingError(name, HIDDEN, _STATIC)
        raise UnknownSettingError("broker", name, nearest_name(name, list(catalog())))
    shown = HIDDEN if definition.rule.config_type is ConfigType.PASSWORD else text
    if definition.row and definition.row.refuses(text) and not name.endswith(".sasl.jaas.config"):
        raise InvalidSettingError(name, shown, definition.row.reason)
    if re.search(_STORE, name):
        advice = (
            "replace the file at its current path, which the broker then reloads, or restart the "
            "broker with the new value"
        )
        raise InvalidSettingError(name, shown, f"{_STATIC}: {advice}")
    if not definition.is_dynamic:
        raise InvalidSettingError(name, shown, f"{_STATIC}: restart the broker with the new value")
    if definition.field and name not in catalog():
        raise InvalidSettingError(
            name, shown, "This setting applies to all listeners: remove the listener prefix"
        )
    definition.rule.parse(name, text)
    if name == "max.connections.per.ip.overrides":
        try:
            address_limits(text)
        except ConfigError:
            raise InvalidSettingError(name, text, "must be IP_ADDRESS:COUNT[,...]") from None


def reloaded_listener(config: BrokerConfig, name: str, text: str) -> ListenerSecurity | None:
    """Return the listener if a change repeats a setting of its stores, which orders a reload."""
    parts = re.fullmatch(_PREFIX + _STORE, name)
    listener = listener_security(config).get(parts[1].upper()) if parts else None
    if parts is None or listener is None or not listener.has_tls:
        return None
    if name.endswith(".type"):  # the content of the file decides
        return listener
    if name.endswith(".location"):
        present = getattr(listener, field_of(parts[2]))
    else:
        stores = config.kafka_secrets.stores if config.kafka_secrets else {}
        present = stores.get((listener.name, parts[2]), stores.get(("", parts[2]), ""))
    return listener if compare_digest(present.encode(), text.strip().encode()) else None


def check_stores(config: BrokerConfig, listener: ListenerSecurity) -> None:
    """Raise ConfigError unless the listener can load its files as they are now. Blocks."""
    from duolog_runtime.security.tls_context import server_tls_context

    from ..security.files import tls_files

    server_tls_context(tls_files(config.kafka_secrets, listener))
