"""The replacement for Kafka's script `kafka-configs`.

It manages quotas, SCRAM users, and the settings of topics, brokers and groups.
"""

import argparse
import re
from collections.abc import Sequence
from typing import Final

from duolog import Admin, ConfigError, Error, QuotaEntity
from duolog_protocol.broker.admin_messages import (
    DESCRIBE_RESOURCES,
    ConfigResource,
    ConfigSource,
    DescribedConfig,
    DescribeResourcesRequest,
    ResourceType,
)
from duolog_protocol.errors import UnknownTopicOrPartitionError, broker_error_about
from duolog_runtime.settings.properties import read_java_properties

from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...cli.output import print_line
from ...operations.samples import calls_of, read_resources
from .arguments import ScriptParser, double_text, find_brokers
from .zookeeper import store_passwords

_DEFAULT: Final = "<default>"
_QUOTAS: Final = {"user": "user-principal", "client": "client-id", "ip": "ip"}
"""The kinds of entities with quotas, in the order of `QuotaEntity`, and their names in output."""
_KINDS: Final = ("topic", "broker", "group", *_QUOTAS)
_OWN_SOURCES: Final = {
    "topic": ConfigSource.TOPIC_CONFIG,
    "group": ConfigSource.DYNAMIC_GROUP_CONFIG,
    "broker": ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG,
}
Entity = dict[str, str | None]
"""Kind -> name; None means all of the kind."""
Changes = dict[str, str | None]


def run(words: Sequence[str]) -> int:
    """Run the script, and return its exit status. Raises Error."""
    lacking = {
        "--bootstrap-controller": "use --bootstrap-server HOST:PORT",
        "--broker-logger": "`duolog help server` has the flag for the log level",
        "--client-metrics": "kbroker collects no metrics of clients; `duolog top` shows traffic",
    }
    parser = ScriptParser("kafka-configs", "cluster settings", lacking)
    parser.add_zookeeper()
    parser.add_actions("--describe", "--alter")
    kinds = [f"{each}s" for each in _KINDS]
    parser.add_argument("--entity-type", action="append", default=[], choices=kinds)
    parser.add_argument("--entity-name", action="append", default=[], dest="names")
    parser.add_argument("--entity-default", action="append_const", const=_DEFAULT, dest="names")
    for kind in _KINDS:
        parser.add_argument(f"--{kind}", metavar="NAME")
        if kind not in ("topic", "group"):
            parser.add_argument(
                f"--{kind}-defaults", dest=kind, action="store_const", const=_DEFAULT
            )
    parser.add_argument("--add-config", action="append", default=[], metavar="NAME=VALUE,...")
    parser.add_argument("--add-config-file", metavar="FILE")
    parser.add_argument("--delete-config", action="append", default=[], metavar="NAME,...")
    parser.add_flags("--all", "--force")
    options = parser.parse_flags(words)
    names = iter(options.names)
    entity: Entity = {each[:-1]: next(names, None) for each in options.entity_type}
    entity |= {each: name for each in _KINDS if (name := getattr(options, each)) is not None}
    if next(names, None) is not None or not (len(entity) == 1 or {*entity} == {"user", "client"}):
        parser.error("give one --entity-type with at most one name, or users and clients")
    if not re.fullmatch(f"[0-9]{{1,9}}|{_DEFAULT}", entity.get("broker") or "0"):
        parser.error("the name of a broker must be its id")
    changes = _changes(options)
    if options.action == "alter" and (None in entity.values() or not changes):
        parser.error("--alter needs the name of an entity, and --add-config or --delete-config")
    only_adds = options.action == "alter" and None not in changes.values()
    if options.zookeeper and only_adds and _has_scram(changes):
        user, added = _passwords(entity, changes)
        if run_async(store_passwords(options.zookeeper, options.connection, user, added)):
            print_line(f"Completed updating config for user {user}.")
            return 0
    find_brokers(options.zookeeper, options.connection)
    run_async(_run(options, entity, changes))
    return 0


def _changes(options: argparse.Namespace) -> Changes:
    """Parse `a=1,b=[2,3]`. An error shows no value, which can be a password."""
    deleted = [name.strip() for each in options.delete_config for name in each.split(",")]
    changes: Changes = dict.fromkeys(deleted)
    if options.add_config_file:
        changes |= read_java_properties("--add-config-file", options.add_config_file)
    for text in options.add_config:
        for part in re.findall(r"(?:\[[^\]]*\]|[^,])+", text):
            name, equals, value = map(str.strip, part.partition("="))
            if not equals:
                raise ConfigError("--add-config", "...", "must be NAME=VALUE,NAME=[VALUE,VALUE]")
            changes[name] = value.removeprefix("[").removesuffix("]")
    return changes


async def _run(options: argparse.Namespace, entity: Entity, changes: Changes) -> None:
    kind, name = next(iter(entity.items()))
    async with admin_of(options.connection) as admin:
        if options.action == "describe":
            if kind in _QUOTAS:
                await _describe_quotas(admin, entity)
            else:
                await _describe(admin, kind, name, shows_all=options.all)
            return
        assert name is not None, entity
        if kind == "topic":
            await admin.alter_configs({name: changes})
        elif kind == "group":
            await admin.alter_group_configs({name: changes})
        elif kind == "broker":
            await admin.alter_broker_configs({None if name == _DEFAULT else int(name): changes})
        elif _has_scram(changes):
            await _alter_user(admin, entity, changes)
        else:
            owner = QuotaEntity(*map(entity.get, _QUOTAS))
            await admin.alter_client_quotas(owner, {n: _rate(n, x) for n, x in changes.items()})
    if name == _DEFAULT:
        print(f"Completed updating default config for {kind}s in the cluster.")
    else:
        print_line(f"Completed updating config for {kind} {name}.")


def _rate(name: str, text: str | None) -> float | None:
    try:
        return None if text is None else float(text)
    except ValueError as error:
        raise ConfigError(name, "...", "must be a number") from error


def _has_scram(changes: Changes) -> bool:
    return any(each.upper().startswith("SCRAM-") for each in changes)


def _passwords(entity: Entity, changes: Changes) -> tuple[str, dict[str, tuple[str, int]]]:
    """Return the user, and the password and the iterations of each added mechanism."""
    user = entity.get("user")
    is_scram = all(each.upper().startswith("SCRAM-") for each in changes)
    is_one_user = len(entity) == 1 and user != _DEFAULT
    if not (user and is_one_user and is_scram):
        raise Error("SCRAM settings need the name of one user, and no other setting beside them")
    added = {}
    for mechanism, text in changes.items():
        if text is not None:
            if not (parts := re.fullmatch("(?:iterations=([0-9]{1,9}),)?password=(.+)", text)):
                raise ConfigError(mechanism, "...", "must be [iterations=N,password=TEXT]")
            added[mechanism.upper()] = parts[2], int(parts[1] or 4096)
    return user, added


async def _alter_user(admin: Admin, entity: Entity, changes: Changes) -> None:
    user, added = _passwords(entity, changes)
    if deleted := {each.upper() for each in changes} - added.keys():
        if (
            added
            or deleted != (await admin.describe_users()).get(user, dict.fromkeys(deleted)).keys()
        ):
            raise Error(
                "only all mechanisms of a user can be deleted together: delete the user (see "
                "`duolog help user delete`), and then add the other one again"
            )
        await admin.delete_user(user)
    for mechanism, (password, iterations) in added.items():
        await admin.set_password(user, password, mechanisms=mechanism, iterations=iterations)


async def _describe_quotas(admin: Admin, entity: Entity) -> None:
    for owner, quotas in (await admin.describe_client_quotas()).items():
        parts = {kind: name for kind, name in zip(_QUOTAS, owner, strict=True) if name is not None}
        if parts.keys() == entity.keys() and all(entity[x] in (None, parts[x]) for x in parts):
            names = [
                f"the default {_QUOTAS[kind]}" if name == _DEFAULT else f"{_QUOTAS[kind]} '{name}'"
                for kind, name in parts.items()
            ]
            values = ", ".join(f"{name}={double_text(x)}" for name, x in sorted(quotas.items()))
            print_line(f"Quota configs for {', '.join(names)} are {values}")
    if [*entity] == ["user"]:
        for user, mechanisms in (await admin.describe_users()).items():
            if entity["user"] in (None, user):
                values = ", ".join(f"{name}=iterations={n}" for name, n in mechanisms.items())
                print_line(f"SCRAM credential configs for user-principal '{user}' are {values}")


async def _describe(admin: Admin, kind: str, name: str | None, *, shows_all: bool) -> None:
    scope = "All" if shows_all else "Dynamic"
    if kind == "broker" and name != _DEFAULT:
        calls = calls_of(admin)
        for broker_id in await calls.broker_ids(None if name is None else int(name), None):
            resource = ConfigResource(int(ResourceType.BROKER), str(broker_id), None)
            request = DescribeResourcesRequest((resource,), True, False)
            (described,) = (await calls.node(broker_id, DESCRIBE_RESOURCES, request, None))[0]
            if described.error_code:
                raise broker_error_about(described.error_code, f"broker {broker_id}")
            print(f"{scope} configs for broker {broker_id} are:")
            for config in sorted(described.configs):
                if shows_all or config.source == ConfigSource.DYNAMIC_BROKER_CONFIG:
                    print_line(f"  {_line(config)}")
        if name is not None:
            return
    if kind == "broker":
        names = [""]
    elif name is not None:
        names = [name]
    elif kind == "topic":
        names = await admin.list_topics()
    else:
        names = [each.group_id for each in await admin.list_consumer_groups()]
    resources = await read_resources(calls_of(admin), ResourceType[kind.upper()], names)
    for described in resources.values():
        if described.error_code:
            error = broker_error_about(described.error_code, f"{kind} {described.name!r}")
            if not isinstance(error, UnknownTopicOrPartitionError):
                raise error
            print_line(
                f"The topic '{described.name}' doesn't exist and doesn't have dynamic config."
            )
            continue
        if kind == "broker":
            print("Default configs for brokers in the cluster are:")
        else:
            print_line(f"{scope} configs for {kind} {described.name} are:")
        for config in sorted(described.configs):
            if shows_all or config.source == _OWN_SOURCES[kind]:
                print_line(f"  {_line(config)}")


def _line(config: DescribedConfig) -> str:
    def pair(name: str, value: str | None) -> str:
        return f"{name}={'null' if value is None else value}"

    sources = {int(x): x.name.replace("TOPIC_", "DYNAMIC_TOPIC_") for x in ConfigSource}
    synonyms = [f"{sources.get(x.source, 'UNKNOWN')}:{pair(*x[:2])}" for x in config.synonyms]
    sensitive = str(config.is_sensitive).lower()
    return f"{pair(*config[:2])} sensitive={sensitive} synonyms={{{', '.join(synonyms)}}}"
