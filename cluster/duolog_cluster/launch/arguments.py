"""Parses and checks the broker settings and topics that a user gives to a cluster.

The pytest fixtures and the commands `duolog run`, `duolog up` and `duolog server` all use it, so
they accept the same spellings.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.daemon.config import (
    converted,
    given_values,
    is_loopback,
    take_flag,
    whole_number,
)
from duolog_runtime.settings.problems import SettingUsageError, UsageError

from ..units import without_unit

if TYPE_CHECKING:
    from duolog import NewTopic

TOPIC_FORM: Final = "NAME[:PARTITIONS[:REPLICAS]][:SETTING=VALUE,...]"
_TOPIC: Final = r"([\w.-]+)(?::([1-9]\d{0,5})?(?::([1-9]\d{0,3})?)?)?(?::([a-z].*))?"
_OF_CONTAINERS: Final = ("zookeeper.connect", "process.roles", "controller.quorum.voters")
"""Settings that connect a container to others. These clusters have their own zkservers."""
_FIXED: Final = {
    "data": "use --data",
    "zookeeper": "use --zk-port",
    "host": "to accept other machines, use --listeners PLAINTEXT://0.0.0.0:9092 --insecure",
}
_OF_EACH_SERVER: Final = ("data", "data_directory", "port", "zookeeper", "server_id", "servers")


def check_names(given: Mapping[str, Any], known: Collection[str], advice: str) -> None:
    """Raise ConfigError for an unknown name, with a similar name or else the advice."""
    for name, value in given.items():
        if name not in known:
            from difflib import get_close_matches

            similar = get_close_matches(name, known, n=1, cutoff=0.8)
            hint = f"did you mean {similar[0]}?" if similar else advice
            raise SettingUsageError(name, value, f"is unknown; {hint}")


def checked_settings(daemon: str, given: object, *configs: type) -> dict[str, Any]:
    """Return the settings with `.` and `-` in their names replaced by `_`. Raises ConfigError."""
    found = {re.sub("[.-]", "_", name): value for name, value in _named(daemon, given).items()}
    defaults = {each.name: each.default for config in configs for each in fields(config)}
    check_names(found, defaults, f"see `{daemon} --help`")
    for name, value in found.items():
        if isinstance(value, str) and isinstance(default := defaults[name], int | float):
            raise ConfigError(name, value, f"must be a value such as {default}, without quotes")
    return converted(configs, found, f"the settings of {daemon}")


def _named(argument: str, given: object) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        raise ConfigError(argument, given, "must be a dict of names and values")
    return {str(name): value for name, value in given.items()}


def text_of(value: object) -> str:
    """Return a value as Kafka's settings write it."""
    if isinstance(value, list | tuple):
        return ",".join(map(text_of, value))
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def kafka_name(name: str) -> str:
    """Convert a flag, a field or the variable of an image to Kafka's name of the setting."""
    bare = re.sub("^(KAFKA_CFG_|KAFKA_|KBROKER_|--)", "", name.strip())
    if "." in bare:
        return bare.lower()  # the name of a listener in it can contain `_` and `-`
    return re.sub("_{1,3}", lambda run: "._-"[len(run[0]) - 1], bare.lower().replace("-", "_"))


def broker_fields(given: object) -> dict[str, Any]:
    """Convert settings to fields of `BrokerConfig`.

    A value with the name of a field gets the type of that field. Raises ConfigError.
    """
    from kbroker.settings.broker_config import BrokerConfig

    named, kept, texts = _named("broker_settings", given), {}, {}
    defaults = {each.name: each.default for each in fields(BrokerConfig)}
    has_controllers = "controller.listener.names" in map(kafka_name, named)
    for name, value in named.items():
        field = re.sub("[.-]", "_", name)
        is_number_as_text = isinstance(value, str) and isinstance(defaults.get(field), int | float)
        if field in defaults and not (is_number_as_text or has_controllers):
            kept[field] = value
        else:
            texts[kafka_name(name)] = text_of(value)
    from_texts, _ = converted_settings(texts)
    return from_texts | converted((BrokerConfig,), kept, "broker_settings")


def converted_settings(
    texts: Mapping[str, str], flags: Sequence[str] = ()
) -> tuple[dict[str, Any], list[str]]:
    """Convert Kafka's names and texts to fields, and also return the names without effect.

    `flags` of kbroker override the texts.
    """
    if not texts:
        return {}, []
    from kbroker.settings.broker_config import BrokerConfig
    from kbroker.settings.kafka_config import KafkaSettings

    settings = KafkaSettings({k: v for k, v in texts.items() if k not in _OF_CONTAINERS})
    known = [each.name.replace("_", ".") for each in fields(BrokerConfig)]
    # The value of an unknown setting can be a secret.
    check_names(dict.fromkeys(settings.unknown, "..."), known, "see `kbroker --help`")
    if settings.has_jaas:
        rule = (
            "is only supported by `duolog server`; use --secure with `duolog up`, or security= and "
            "users= with a test fixture"
        )
        raise SettingUsageError("sasl.jaas.config", "...", rule)
    config = settings.load(flags if "data" in settings.fields else ["--data=unused", *flags], {})
    found = {field: getattr(config, field) for field in settings.fields}
    return found, [*settings.without_effect, *[each for each in texts if each in _OF_CONTAINERS]]


def command_fields(
    overrides: Sequence[str], flags: Sequence[str]
) -> tuple[dict[str, Any], list[str]]:
    """Convert --override and the flags of kbroker to fields of `BrokerConfig`. Raises ConfigError.

    Also returns notes for the user.
    """
    if not (overrides or flags):
        return {}, []
    from kbroker.settings.broker_config import BrokerConfig
    from kbroker.settings.kafka_config import PREFIX, name_and_value

    texts = {kafka_name(x.partition("=")[0]): name_and_value("--override", x)[1] for x in overrides}
    values, without_effect = converted_settings(texts, flags)
    notes = [f"without effect: {', '.join(without_effect)}"] if without_effect else []
    if values.get("insecure") and "insecure" not in texts and "--insecure" not in flags:
        notes.append(f"WARNING: as in Kafka, {values['listeners']} is open to the network")
    values |= given_values((BrokerConfig,), flags, {}, PREFIX)
    for name in values.keys() & _FIXED.keys():
        is_flag = any(flag.partition("=")[0] == f"--{name}" for flag in flags)
        option = f"--{name}" if is_flag else "--override"
        problem = "cannot be used here" if is_flag else f"cannot change {name}"
        rule = f"{option} {problem}, because this command sets it: {_FIXED[name]}"
        raise UsageError(option, name, rule)
    notes += _unserved_addresses(values)
    return values, notes


def _unserved_addresses(settings: Mapping[str, Any]) -> list[str]:
    """Return a warning for each listener on loopback that advertises another address.

    That is no error, because a tunnel or the file of host names can lead there.
    """
    if not (text := settings.get("advertised_listeners")):
        return []
    from kbroker.metadata.listeners import parse_listeners

    opened = parse_listeners("listeners", settings.get("listeners", ""))
    warnings = []
    for name, each in parse_listeners("advertised_listeners", text).items():
        listens_on_loopback = name not in opened or is_loopback(opened[name].host)
        if listens_on_loopback and not is_loopback(each.host):
            warnings.append(
                f"WARNING: the broker advertises {each}, but listens only on loopback. Clients "
                "cannot connect unless that address is forwarded to loopback; --listeners "
                f"{each._replace(host='0.0.0.0')} --insecure opens the broker to the network"
            )
    return warnings


def take_broker_flag(words: Sequence[str]) -> tuple[str, int]:
    """Return the result of `take_flag` for the settings of kbroker."""
    from kbroker.settings.broker_config import BrokerConfig

    return take_flag((BrokerConfig,), words)


def variable_fields(environ: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the settings that the daemons read from KBROKER_* and ZKSERVER_*. Raises ConfigError.

    The directories and addresses, which a cluster chooses for each server, are left out.
    """
    if not any(name.startswith(("KBROKER_", "ZKSERVER_")) for name in environ):
        return {}, {}
    from kbroker.settings.broker_config import BrokerConfig
    from kbroker.settings.kafka_config import PREFIX, separate
    from zkserver.config import ServerConfig
    from zkserver.requests.config import CoreConfig

    texts, _, own = separate([], environ)
    broker = converted_settings(texts)[0] | given_values((BrokerConfig,), (), own, PREFIX)
    zk = given_values((ServerConfig, CoreConfig), (), environ, "ZKSERVER_")
    for name in _OF_EACH_SERVER:
        broker.pop(name, None)
        zk.pop(name, None)
    return broker, zk


def topic_of(text: str) -> NewTopic:
    """Parse the text of a topic, such as orders:3. Raises ConfigError."""
    from duolog import NewTopic

    parts = re.fullmatch(_TOPIC, text)
    if parts is None:
        raise ConfigError("topic", text, f"must be {TOPIC_FORM}, such as orders:3")
    settings = [each for each in re.split(r"[,:](?=[a-z][\w.]*=)", parts[4] or "") if each]
    if settings and "=" not in settings[0]:
        settings[0] = f"cleanup.policy={settings[0]}"
    pairs = [setting.partition("=") for setting in settings]
    configs = {name: without_unit(name, value) for name, _, value in pairs} or None
    return NewTopic(parts[1], int(parts[2] or -1), int(parts[3] or -1), topic_configs=configs)


def checked_topics(given: object) -> list[NewTopic]:
    """Return the topics of a dict or of a list of texts. Raises ConfigError."""
    from duolog import NewTopic

    if isinstance(given, list | tuple | set) and all(isinstance(x, str | NewTopic) for x in given):
        return [topic_of(each) if isinstance(each, str) else each for each in given]
    if isinstance(given, Mapping) and all(isinstance(x, int | Mapping) for x in given.values()):
        return [_topic(name, each) for name, each in given.items()]
    rule = (
        "must map names to numbers of partitions, such as {'orders': 3}, or to settings, such as "
        "{'orders': {'partitions': 3, 'cleanup.policy': 'compact'}}"
    )
    raise ConfigError("topics", given, rule)


def _topic(name: str, given: int | Mapping[str, Any]) -> NewTopic:
    from duolog import NewTopic

    settings = {"partitions": given} if isinstance(given, int) else dict(given)
    sizes = [
        _count(f"{key} of {name}", settings.pop(key, -1)) for key in ("partitions", "replicas")
    ]
    texts = {key.replace("_", "."): text_of(value) for key, value in settings.items()}
    configs = {key: without_unit(key, text) for key, text in texts.items()}
    return NewTopic(name, sizes[0], sizes[1], topic_configs=configs or None)


def _count(name: str, value: object) -> int:
    if (number := whole_number(value, {})) is None:
        raise ConfigError(name, value, "must be a whole number")
    return number
