"""Finds the users of each listener, and the login of the broker, in Kafka's JAAS settings.

Errors never show a password. Source: Kafka's `JaasContext`.
"""

from collections.abc import Mapping
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.settings.given import HIDDEN
from duolog_runtime.settings.jaas import FILE_SETTING, LoginModule, users_of
from duolog_runtime.settings.problems import SettingErrors, SettingUsageError

from ..security.settings import KafkaSecrets
from .broker_config import BrokerConfig, listener_security

PLAIN_MODULE: Final = "org.apache.kafka.common.security.plain.PlainLoginModule"
OAUTH_MODULE: Final = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
_MODULES: Final = (
    PLAIN_MODULE,
    "org.apache.kafka.common.security.scram.ScramLoginModule",
    OAUTH_MODULE,
)

Inline = Mapping[tuple[str, str], tuple[str, LoginModule]]
"""Listener and mechanism -> name of the setting and its module."""


class JaasFile(NamedTuple):
    """The file of `java.security.auth.login.config`."""

    path: str
    sections: Mapping[str, list[LoginModule]]

    @property
    def has_server(self) -> bool:
        """Whether a section is meant for a broker's listeners."""
        return any(name.endswith("KafkaServer") for name in self.sections)


def add_users(
    config: BrokerConfig,
    inline: Inline,
    file: JaasFile,
    secrets: KafkaSecrets,
    *,
    uses_client: bool,
) -> None:
    """Add the users and the broker's logins to `secrets`. Raises ConfigError.

    `uses_client`: whether the section `Client` has the login for zkserver.
    """
    problems, listeners = SettingErrors(), listener_security(config)
    path, sections = file
    for module in sections.get("Client", ()) if uses_client else ():
        if "username" in module.options and not secrets.zookeeper_login:
            secrets.zookeeper_login = module.options["username"], module.options.get("password", "")
    for name, listener in listeners.items():
        section = sections.get(f"{name.lower()}.KafkaServer") or sections.get("KafkaServer", [])
        for mechanism in listener.mechanisms:
            setting, modules = FILE_SETTING, section
            if (name, mechanism) in inline:
                setting, *modules = inline[name, mechanism]
            if not modules:
                rule = f"the file has no KafkaServer section for the listener {name}: add it"
                problems.require(not path or bool(config.sasl_users_file), setting, path, rule)
                continue
            try:
                _check_modules(setting, modules)
            except ConfigError as error:
                problems.add(error)
                continue
            users = users_of(each for each in modules if each.class_name == PLAIN_MODULE)
            if mechanism == "PLAIN":
                secrets.passwords[name, mechanism] = users
                is_usable = bool(users or config.sasl_users_file or listener.mechanisms[1:])
                rule = f'defines no users for the listener {name}: add user_NAME="PASSWORD"'
                problems.require(is_usable, setting, HIDDEN, rule, SettingUsageError)
            logins = [each.options for each in modules if "username" in each.options]
            used = config.inter_broker_listener(), config.sasl_mechanism_inter_broker_protocol
            if logins and (name, mechanism) == used and not config.sasl_inter_broker_user:
                secrets.login = logins[0]["username"], logins[0].get("password", "")
    if secrets.login and config.sasl_mechanism_inter_broker_protocol != "PLAIN":
        # Kafka's brokers cannot log in unless `kafka-storage --add-scram` has stored this user.
        user, password = secrets.login
        secrets.add_scram_user(
            listeners, config.sasl_mechanism_inter_broker_protocol, user, password
        )
    problems.check()


def _check_modules(setting: str, modules: list[LoginModule]) -> None:
    for each in modules:
        if each.class_name not in _MODULES:
            rule = (
                f"uses the unsupported login module {each.class_name}: use one of "
                f"{', '.join(_MODULES)}"
            )
            raise SettingUsageError(setting, HIDDEN, rule)
