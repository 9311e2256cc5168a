"""Stops the start if a JVM option for Kafka's security would be ignored by this broker.

Kafka's scripts pass options such as `-Djavax.net.ssl.trustStore` to the JVM. kbroker has no JVM,
and would be less secure than its operator expects if it ignored such an option silently.
"""

from typing import TYPE_CHECKING, Final

from duolog_runtime.settings.given import HIDDEN, GivenSettings
from duolog_runtime.settings.jaas import FILE_SETTING
from duolog_runtime.settings.problems import SettingErrors, SettingUsageError
from duolog_runtime.settings.properties import may_protect

from ..security.settings import split
from .broker_config import listener_security

if TYPE_CHECKING:
    from .broker_config import BrokerConfig

_ALLOWED_URLS: Final = "org.apache.kafka.sasl.oauthbearer.allowed.urls"
_OF_CLIENTS: Final = (
    "javax.net.ssl.keystore",
    "org.apache.kafka.sasl.oauthbearer.allowed.files",
)
_HONOURED: Final = {
    ("zookeeper.sasl.client", "true"),
    ("zookeeper.sasl.client", "false"),
    ("zookeeper.sasl.enabled", "false"),
}


def check_jvm_options(config: BrokerConfig, jvm: GivenSettings) -> None:
    """Raise ConfigError for each option that could protect Kafka and has no effect here."""
    problems = SettingErrors()
    for name, value, shown, problem in jvm.entries.values():
        if problem:
            problems.require(False, shown, HIDDEN, problem, SettingUsageError)
        elif name == _ALLOWED_URLS:
            for each in listener_security(config).values():
                url = each.sasl_oauthbearer_jwks_endpoint_url
                is_allowed = "OAUTHBEARER" not in each.mechanisms or url in split(value)
                rule = f"must contain the JWKS URL of the listener {each.name}"
                problems.require(is_allowed or value == "*", shown, HIDDEN, rule, SettingUsageError)
        elif name.startswith("javax.net.ssl.truststore"):
            rule = (
                "has no effect on kbroker: use ssl.truststore.location or the SSL_CERT_FILE "
                "environment variable instead"
            )
            problems.require(not _trusts_the_system(config), shown, HIDDEN, rule, SettingUsageError)
        elif not name.startswith((FILE_SETTING, *_OF_CLIENTS)):
            rule = (
                "is not supported, and cannot be ignored because it looks like a security "
                "setting: use kbroker's own settings"
            )
            is_honoured = (name, value.lower()) in _HONOURED
            problems.require(
                is_honoured or not may_protect(name), shown, HIDDEN, rule, SettingUsageError
            )
    problems.check()


def _trusts_the_system(config: BrokerConfig) -> bool:
    """Return whether the broker opens a TLS connection for which it has no authorities."""
    listeners = listener_security(config)
    if (own := listeners.get(config.inter_broker_listener())) and own.has_tls:
        from ..security.files import tls_files

        if not tls_files(config.kafka_secrets, own).has_authorities:
            return True
    urls = [each.sasl_oauthbearer_jwks_endpoint_url.lower() for each in listeners.values()]
    return any(each.startswith("https:") for each in urls) or (
        config.zookeeper_ssl_client_enable and not config.zookeeper_ssl_truststore_location
    )
