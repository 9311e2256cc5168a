"""Topics and settings with which `up`, `run` and `server` start."""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.errors import ConfigError, Error, broker_error

if TYPE_CHECKING:
    import argparse

    from duolog import NewTopic

TOPIC_HELP: Final = "create NAME[:PARTITIONS[:REPLICAS[:CLEANUP_POLICY]]]; can be repeated"
_RETRY_S: Final = 60
_FIXED: Final = {"data", "zookeeper", "broker_id", "host", "port", "listeners"}


def add_start_options(to: argparse.ArgumentParser) -> None:
    """Add --topic and --override."""
    to.add_argument("--topic", action="append", default=[], help=TOPIC_HELP)
    to.add_argument(
        "--override",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a broker setting under Kafka's name, such as log.retention.hours=1; can be repeated",
    )


def topic_of(text: str) -> NewTopic:
    """Parse the argument of --topic. Raises ConfigError."""
    from duolog import NewTopic

    parts = re.fullmatch(r"([\w.-]+)(?::([1-9]\d{0,5})(?::([1-9]\d{0,3})(?::([\w,]+))?)?)?", text)
    if parts is None:
        rule = "must be NAME[:PARTITIONS[:REPLICAS[:CLEANUP_POLICY]]], such as orders:3"
        raise ConfigError("topic", text, rule)
    configs = {"cleanup.policy": parts[4]} if parts[4] else None
    return NewTopic(parts[1], int(parts[2] or -1), int(parts[3] or -1), topic_configs=configs)


def broker_settings(texts: Sequence[str]) -> dict[str, Any]:
    """Convert the arguments of --override to fields of `BrokerConfig`. Raises ConfigError."""
    if not texts:
        return {}
    from kbroker.settings.kafka_config import KafkaSettings, name_and_value

    settings = KafkaSettings(dict(name_and_value("--override", each) for each in texts))
    if settings.unknown:
        raise ConfigError("--override", settings.unknown[0], "is unknown; see `kbroker --help`")
    if fixed := (_FIXED & settings.fields.keys()) or ["sasl.jaas.config"] * settings.has_jaas:
        raise ConfigError("--override", min(fixed), "is set by this command: use `duolog server`")
    if settings.without_effect:
        print(f"duolog: without effect: {', '.join(settings.without_effect)}", file=sys.stderr)
    config = settings.load(["--data", "unused"], {})
    return {field: getattr(config, field) for field in settings.fields}


async def create_topics(client_settings: dict[str, Any], topics: Sequence[NewTopic]) -> None:
    """Create the topics that are missing. Raises Error."""
    if topics:
        from duolog import Admin

        async with Admin(**client_settings) as admin:
            existing = await admin.list_topics()
            if missing := [each for each in topics if each.name not in existing]:
                await admin.create_topics(missing)


async def create_topic_at(host: str, port: int, topic: NewTopic, wait_s: float) -> None:
    """Create a missing topic through one address, while the cluster starts. Raises Error.

    A container often cannot reach the address that it advertises. `wait_s` is the maximum time to
    wait for enough brokers.
    """
    from duolog_protocol.broker import broker_messages as kb
    from duolog_protocol.error_codes import KafkaErrorCode as Code
    from kbroker.controller.metadata_image import BrokerInfo
    from kbroker.server.network.dialer import PLAIN_DIALER

    clock = asyncio.get_running_loop().time
    end = clock() + wait_s
    configs = [kb.TopicConfig(k, str(v)) for k, v in (topic.topic_configs or {}).items()]
    new = kb.NewTopicRequest(*topic[:3], (), tuple(configs))
    while True:
        link = await PLAIN_DIALER.open(BrokerInfo(-1, host, port, None, 0))
        try:
            request = kb.CreateTopicsRequest([new], 30_000, False)
            (made,) = (await link.call(kb.CREATE_TOPICS, request, broker_error)).message.topics
            if made.error_code in (0, Code.TOPIC_ALREADY_EXISTS):
                break
            raise broker_error(made.error_code, f"topic {topic.name}: {made.error_message}")
        except Error as error:
            lacks_brokers = getattr(error, "code", 0) == Code.INVALID_REPLICATION_FACTOR
            may_retry = error.retriable and clock() < end + _RETRY_S
            if not (may_retry or (lacks_brokers and clock() < end)):
                raise
        finally:
            link.abort()
        await asyncio.sleep(0.1)
