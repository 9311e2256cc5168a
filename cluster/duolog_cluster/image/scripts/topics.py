"""The replacement for Kafka's script `kafka-topics`."""

import argparse
import re
import sys
from collections.abc import Sequence
from typing import Final

from duolog import Admin, Error, NewTopic
from duolog.values import NewPartitions, PartitionDescription, TopicDescription
from duolog_protocol.broker.admin_messages import ConfigSource, ResourceType
from duolog_protocol.errors import (
    ConfigError,
    InvalidReplicationFactorError,
    TopicAlreadyExistsError,
)

from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...cli.output import error_text, print_line, printable
from ...operations.samples import calls_of, read_resources
from .arguments import ScriptParser, pairs_of

_FILTERS: Final = (
    "--under-replicated-partitions",
    "--unavailable-partitions",
    "--under-min-isr-partitions",
    "--at-min-isr-partitions",
)
_COLLISION: Final = (
    "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') "
    "could collide. To avoid issues it is best to use either, but not both."
)


def run(words: Sequence[str]) -> int:
    """Run the script, and return its exit status."""
    lacking = {
        "--delete-config": "use `duolog topic alter TOPIC -d NAME`",
        "--topic-id": "`duolog topic describe TOPIC` shows the id of a topic",
    }
    parser = ScriptParser("kafka-topics", "topic", lacking)
    parser.add_zookeeper()
    parser.add_actions("--list", "--create", "--describe", "--alter", "--delete")
    parser.add_argument("--topic", help="a name; except with --create, a regular expression")
    parser.add_argument("--partitions", type=int, default=-1)
    parser.add_argument("--replication-factor", type=int, default=-1)
    parser.add_argument("--replica-assignment", type=_assignment, metavar="ID:ID,ID:ID,...")
    parser.add_argument("--config", action="append", default=[], metavar="NAME=VALUE")
    parser.add_flags("--if-exists", "--if-not-exists", "--exclude-internal")
    parser.add_flags("--topics-with-overrides", *_FILTERS)
    options = parser.parse(words)
    for flag in ("--topics-with-overrides", *_FILTERS):  # --delete would ignore the filter
        if options.action != "describe" and getattr(options, flag[2:].replace("-", "_")):
            parser.error(f"{flag} needs --describe")
    if options.topic is None and options.action not in ("list", "describe"):
        parser.error(f"--{options.action} needs --topic")
    if options.action == "alter" and (options.config or options.replication_factor != -1):
        parser.error(
            "--alter changes only --partitions: see -c and -r in `duolog help topic alter`"
        )
    if options.action == "alter" and options.partitions == -1:
        parser.error("--alter needs --partitions")
    try:
        run_async(_run(options))
    except Error as error:
        print(f"Error while executing topic command : {error_text(error)}")
        if isinstance(error.__cause__, TopicAlreadyExistsError):  # scripts search for this name
            print(f"org.apache.kafka.common.errors.TopicExistsException: {error}", file=sys.stderr)
        return 1
    return 0


def _assignment(text: str) -> list[list[int]]:
    return [[int(each) for each in part.split(":")] for part in text.split(",")]


async def _run(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        if options.action == "create":
            await _create(admin, options)
            return
        topics = await _selected(admin, options)
        if options.action == "list":
            print("\n".join(each.name for each in topics))
        elif not topics and options.topic is not None and not options.if_exists:
            raise Error(f"Topic '{options.topic}' does not exist as expected")
        elif options.action == "describe":
            await _describe(admin, options, topics)
        elif options.action == "delete":
            for each in topics:  # as in Kafka, a pattern may match internal topics and others
                await admin.delete_topics(each.name)
        else:
            for each in topics:
                await _grow(admin, options, each)


async def _selected(admin: Admin, options: argparse.Namespace) -> list[TopicDescription]:
    text = ".*" if options.topic is None else options.topic
    try:
        pattern = re.compile(text.replace(",", "|").replace(" ", "").strip("\"'"))
    except re.error as error:
        raise ConfigError("--topic", text, f"is no regular expression: {error}") from error
    names = [each for each in await admin.list_topics() if pattern.fullmatch(each)]
    topics = await admin.describe_topics(names) if names else []
    return [each for each in topics if not (each.is_internal and options.exclude_internal)]


async def _create(admin: Admin, options: argparse.Namespace) -> None:
    name, factor = options.topic, options.replication_factor
    if "." in name or "_" in name:
        print(_COLLISION)
    replicas = dict(enumerate(options.replica_assignment or ())) or None
    configs = {k.strip(): v.strip() for k, v in pairs_of("--config", options.config).items()}
    try:
        await admin.create_topics(NewTopic(name, options.partitions, factor, replicas, configs))
    except TopicAlreadyExistsError as error:
        if not options.if_not_exists:
            raise Error(f"Topic '{name}' already exists.") from error
    except InvalidReplicationFactorError as error:
        if factor <= (count := len((await admin.describe_cluster()).brokers)):
            raise
        raise Error(
            f"Unable to replicate the partition {factor} time(s): The target replication factor "
            f"of {factor} cannot be reached because only {count} broker(s) are registered or some "
            "brokers have all their log directories cordoned."
        ) from error
    else:
        print_line(f"Created topic {name}.")


async def _grow(admin: Admin, options: argparse.Namespace, topic: TopicDescription) -> None:
    old, new = len(topic.partitions), options.partitions
    if new == old:
        raise Error(f"Topic already has {old} partition(s).")
    if new < old:
        raise Error(
            f"The topic {topic.name} currently has {old} partition(s); {new} would not be an "
            "increase."
        )
    replicas = options.replica_assignment[old:] if options.replica_assignment else None
    await admin.create_partitions({topic.name: NewPartitions(new, replicas)})


async def _describe(
    admin: Admin, options: argparse.Namespace, topics: list[TopicDescription]
) -> None:
    filters = [each for each in _FILTERS if getattr(options, each[2:].replace("-", "_"))]
    resources = await read_resources(
        calls_of(admin), ResourceType.TOPIC, [each.name for each in topics]
    )
    for topic in topics:
        configs = sorted(resources[topic.name].configs)
        own = [f"{x.name}={x.value}" for x in configs if x.source != ConfigSource.DEFAULT_CONFIG]
        if not filters and (own or not options.topics_with_overrides):
            print(
                f"Topic: {topic.name}\tTopicId: {topic.topic_id}\t"
                f"PartitionCount: {len(topic.partitions)}\t"
                f"ReplicationFactor: {len(topic.partitions[0].replicas)}\t"
                f"Configs: {printable(','.join(own))}"
            )
        min_isr = next((int(x.value or 1) for x in configs if x.name == "min.insync.replicas"), 1)
        for each in () if options.topics_with_overrides else topic.partitions:
            if not filters or _conditions(each, min_isr) & {*filters}:
                print(
                    f"\tTopic: {topic.name}\tPartition: {each.partition}\t"
                    f"Leader: {'none' if each.leader_id < 0 else each.leader_id}\t"
                    f"Replicas: {','.join(map(str, each.replicas))}\t"
                    f"Isr: {','.join(map(str, each.isr))}\tElr: \tLastKnownElr: "
                )


def _conditions(partition: PartitionDescription, min_isr: int) -> set[str]:
    """Return the filters that select a partition."""
    count, is_offline = len(partition.isr), partition.leader_id < 0
    holds = (
        count < len(partition.replicas),
        is_offline,
        is_offline or count < min_isr,
        count == min_isr,
    )
    return {flag for flag, is_true in zip(_FILTERS, holds, strict=True) if is_true}
