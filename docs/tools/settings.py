"""The pages of the daemons' settings, from the fields of their settings classes."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from duolog_runtime.daemon.config import Setting, by_subject, field_docs
from kbroker.controller.dynamic_settings.config_control import MAX_CONFIGURED_GROUPS
from kbroker.metadata import group_config
from kbroker.metadata.setting_types import INT32_MAX, INT64_MAX, Rule, rule_of_field, text_of
from kbroker.metadata.topic_rules.topic_config import RULES, TopicConfig, documentation
from kbroker.settings.broker_config import TOPIC_DEFAULTS, BrokerConfig, field_of
from kbroker.settings.catalog import catalog
from kbroker.settings.kafka_settings import DURATIONS, SYNONYMS, TABLE
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

from .markdown import UndocumentedError, code, codes, contents, inline, page, table

_KAFKAS_NAME: Final = re.compile(r" \(Kafka: `([^`]+)`\)(?=\.$)")
_ZOOKEEPERS_NAMES: Final = re.compile(r" \(ZooKeeper: (`[^`]+`(?:, `[^`]+`)*)\)(?=\.$)")
_TOPIC_SETTINGS: Final = {field_of(broker): topic for topic, broker in TOPIC_DEFAULTS.items()}
_TIMES: Final = {"day": 86_400_000, "hour": 3_600_000, "minute": 60_000, "second": 1_000}
_SIZES: Final = {"GiB": 2**30, "MiB": 2**20, "KiB": 2**10}
_OWN: Final = {"server_id", "server_version"}
"""Fields of `CoreConfig` that can differ between the servers of an ensemble."""
_LARGEST: Final = {INT64_MAX: "2^63 - 1", INT32_MAX: "2^31 - 1"}
_PROPERTIES: Final = "[`server.properties`](../use/existing-settings.md)"
_ZOO_CFG: Final = "[`zoo.cfg`](../use/existing-zookeeper-settings.md)"
_UNITS: Final = (
    "A setting that ends in `-ms` also takes a unit, such as `30s`, `5m`, `2h` or `7d`. One that "
    "ends in `-bytes` takes a unit such as `64MiB`. A switch is turned on with `--NAME` and off "
    "with `--no-NAME`. The descriptions name other settings by their keys in the TOML file."
)


def pages() -> dict[str, str]:
    """Return the pages of both daemons."""
    return {
        "kbroker-settings.md": _kbroker(),
        "other-kafka-settings.md": _others_of_kafka(),
        "zkserver-settings.md": _zkserver(),
    }


def grouped(*classes: type[Any]) -> dict[str, list[tuple[Setting, str]]]:
    """Return the settings with their descriptions, by the subjects of the first class."""
    subjects: Mapping[str, str] = classes[0].SUBJECTS
    found: dict[str, list[tuple[Setting, str]]] = {title: [] for title in subjects}
    for each in classes:
        docs = field_docs(each)
        for title, settings in by_subject(each, subjects).items():
            for setting in settings:
                if not title:
                    place = f"{classes[0].__name__}.SUBJECTS"
                    raise UndocumentedError(f"{setting.name} has no subject: add it to {place}")
                if setting.field not in docs:
                    raise UndocumentedError(f"{setting.name} has no docstring")
                found[title].append((setting, " ".join(docs[setting.field].split())))
    return found


def _sources(daemon: str, name: str, value: str, original: tuple[str, str]) -> str:
    rows = [
        ("flag", code(f"--{name.replace('_', '-')} {value}")),
        ("environment variable", code(f"{daemon.upper()}_{name.upper()}={value}")),
        ("TOML file of `--config FILE`", code(f"{name} = {value}")),
        (original[0], code(f"{original[1]}={value}")),
    ]
    return (
        "A setting has up to four forms. If several give a value, the first of these counts.\n\n"
        + table(("Form", "Example"), rows)
    )


def _default(name: str, value: object) -> str:
    """Return a default, and for a large time or size also its value in a larger unit."""
    if isinstance(value, tuple):
        value = ",".join(value)
    text = "" if value is None else text_of(value)
    if not text.isdecimal():
        return code(text) if text else "none"
    number = int(text)
    if number in _LARGEST:
        return _LARGEST[number]
    factor = {"ms": 1, "seconds": 1_000, "minutes": 60_000}.get(re.split("[._]", name)[-1])
    units = _TIMES if factor else _SIZES if name.endswith(("bytes", "size")) else {}
    for unit, size in units.items():
        count, rest = divmod(number * (factor or 1), size)
        if count and not rest and size != factor:
            return f"`{number}`<br>{count} {unit}{'s' if factor and count > 1 else ''}"
    return code(number)


def _values(rule: Rule, text: str, clamps: str | None = None) -> str:
    """Return the limits of a setting, unless they are obvious or its description has them."""
    if rule.choices:
        return (
            "" if all(code(x) in text for x in rule.choices) else f"Values: {codes(rule.choices)}."
        )
    low, high = rule.low, rule.high
    found = ""
    if high is not None and high < INT32_MAX:
        found = f"At most {high}." if clamps == "low" else f"Range: {low} to {high}."
    elif low is not None and low > 1:
        found = f"At least {low}."
    if clamps == "high":
        return f"{found} A larger value counts as {_LARGEST[int(high or 0)]}."
    return f"{found} A negative value counts as 0." if (clamps, low) == ("low", 0) else found


def _joined(*sentences: str) -> str:
    return " ".join(" ".join(sentences).split())


# ---- kbroker -----------------------------------------------------------------------------------


def _kbroker() -> str:
    subjects = grouped(BrokerConfig)
    head = ("Flag, and Kafka's name", "Default", "Meaning")
    return page(
        "Settings of kbroker",
        "This page lists the settings of [brokers](#broker-settings), [topics](#topic-settings) "
        "and [groups](#group-settings).",
        "## Broker settings",
        contents(subjects),
        _sources("kbroker", "num_partitions", "3", (_PROPERTIES, "num.partitions")),
        _UNITS,
        "The broker does not start with a number outside the range of its setting; the error names "
        "the limit. A number above 2^63 - 1 counts as 2^63 - 1.",
        "A setting marked **dynamic** can change while the broker runs, with "
        "[`duolog cluster settings`](commands/cluster.md#duolog-cluster-settings) or "
        "`kafka-configs.sh`. Such a value is stored in zkserver, and overrides all these forms.",
        *(
            f"### {title}\n\n{table(head, [_broker_row(*each) for each in settings])}"
            for title, settings in subjects.items()
        ),
        "## Topic settings",
        "Topics have every setting of Apache Kafka 3.9, with the same name, type, limits and "
        "default, and also `durability`. Set them with [`duolog topic`](commands/topic.md) "
        "and `-c NAME=VALUE`, or with any client of Kafka. An invalid setting is refused with "
        "`INVALID_CONFIG`. A topic without its own value follows the broker's setting.",
        table(("Name, and the broker's name", "Default", "Meaning"), _topic_rows()),
        "## Group settings",
        "A group with `group.protocol=consumer` and a share group can override settings of the "
        "broker, also before the group exists: `kafka-configs.sh --alter --entity-type groups "
        "--entity-name GROUP --add-config NAME=VALUE`. "
        f"At most {MAX_CONFIGURED_GROUPS:,} groups can have settings.",
        table(("Name, and the broker's name", "Default", "Meaning"), _group_rows()),
    )


def _is_dynamic(name: str) -> bool:
    return name in catalog() and catalog()[name].is_dynamic


def _others_of_kafka() -> str:
    lines = ["| Settings | Result | Note |", "| --- | --- | --- |"]
    for row in TABLE:
        names = [
            f"**`{x}`**" if _is_dynamic(x) else f"`{x}`" for x in row.names + row.others.split()
        ]
        unless = f"; accepted: `{'`, `'.join(row.harmless)}`" if row.harmless else ""
        lines.append(f"| {', '.join(names)} | {row.fate} | {row.reason}{unless} |")
    return page(
        "Other settings of Kafka",
        "The table has the broker settings of Kafka 3.9 and 4.4 that are not "
        "[settings of kbroker](kbroker-settings.md). A setting in bold has the same result "
        "when it is changed at run time. A pattern applies only to a name that no row lists, and "
        "the first matching one counts. An unknown "
        "name that looks like a security setting stops the start. A misspelt "
        "`inter.broker.listener.name` does so only if a listener is secured.",
        "\n".join(lines),
    )


def _broker_row(setting: Setting, text: str) -> tuple[str, str, str]:
    dotted, names = setting.name.replace("_", "."), []
    if named := _KAFKAS_NAME.search(text):
        names, text = [named[1]], text.replace(named[0], "")
    elif "(Kafka:" in text:
        raise UndocumentedError(f"the docstring of {setting.name} must end with (Kafka: `NAME`)")
    others = SYNONYMS | {name: field for name, (field, _) in DURATIONS.items()}
    names += [name for name, field in others.items() if field == setting.name and name not in names]
    declared = BrokerConfig.__dataclass_fields__[setting.field]
    rule = rule_of_field(declared)._replace(choices=setting.choices)
    if topic := _TOPIC_SETTINGS.get(setting.name):
        text = f"{documentation()[topic]} This is the default of the topic setting `{topic}`."
        rule = RULES[topic]
    limits = _values(rule, text, declared.metadata.get("clamps"))
    return (
        "<br>".join(map(code, [setting.flag, *names])),
        _default(setting.name, setting.default),
        _joined(inline(text), limits, "**Dynamic.**" if _is_dynamic(dotted) else ""),
    )


def _topic_rows() -> Iterator[tuple[str, str, str]]:
    for name, default in TopicConfig().as_texts().items():
        text, names = documentation()[name], [name]
        if TOPIC_DEFAULTS.get(name, name) != name:
            names.append(TOPIC_DEFAULTS[name])
        meaning = _joined(inline(text), _values(RULES[name], text))
        yield "<br>".join(map(code, names)), _default(name, default), meaning


def _group_rows() -> Iterator[tuple[str, str, str]]:
    broker = BrokerConfig(data="/")
    for name, setting in group_config.SETTINGS.items():
        if setting.is_internal:
            continue
        kind, _, rest = name.partition(".")
        names, default = [name], setting.default
        limits = _values(setting.rule, setting.documentation)
        if hasattr(broker, field := field_of(f"group.{name}")):
            names, default = [name, f"group.{name}"], getattr(broker, field)
            limits = f"Range: the broker's `group.{kind}.min.{rest}` to `group.{kind}.max.{rest}`."
        meaning = _joined(inline(setting.documentation), limits)
        yield "<br>".join(map(code, names)), _default(name, default), meaning


# ---- zkserver ----------------------------------------------------------------------------------


def _zkserver() -> str:
    subjects = grouped(ServerConfig, CoreConfig)
    head = ("Flag, and ZooKeeper's name", "Default", "Meaning")
    return page(
        "Settings of zkserver",
        contents(subjects),
        _sources("zkserver", "tick_ms", "3000", (_ZOO_CFG, "tickTime")),
        _UNITS,
        "The server reads its settings at the start. A setting marked **shared** must have the "
        "same value on all servers of an ensemble. The value of a maximum is itself allowed. Some "
        "of ZooKeeper's names only show the closest equivalent, and have no effect in `zoo.cfg`.",
        *(
            f"## {title}\n\n{table(head, [_zkserver_row(*each) for each in settings])}"
            for title, settings in subjects.items()
        ),
    )


def _zkserver_row(setting: Setting, text: str) -> tuple[str, str, str]:
    names = [code(setting.flag)]
    if named := _ZOOKEEPERS_NAMES.search(text):
        names, text = names + named[1].split(", "), text.replace(named[0], "")
    is_shared = setting.field in CoreConfig.__dataclass_fields__.keys() - _OWN
    choices = f"Values: {codes(setting.choices)}." if setting.choices else ""
    return (
        "<br>".join(names),
        "required" if setting.required else _default(setting.name, setting.default),
        _joined(inline(text), choices, "**Shared.**" if is_shared else ""),
    )
