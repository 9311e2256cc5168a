"""The options of `duolog up`, `run` and `server` that create topics and override settings."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.errors import ConfigError, Error, NotControllerError, broker_error

from ...testing.arguments import TOPIC_FORM, converted_settings, kafka_name

if TYPE_CHECKING:
    import argparse

    from duolog import NewTopic

TOPIC_HELP: Final = (
    f"create {TOPIC_FORM}, such as orders:3 or prices:1:cleanup.policy=compact; can be repeated"
)
_RETRY_S: Final = 60
_FIXED: Final = {"data": "use --data", "zookeeper": "use --zk-port", "host": "use `duolog server`"}


def add_start_options(to: argparse.ArgumentParser) -> None:
    """Add --topic, --broker-id and --override."""
    to.add_argument("--topic", action="append", default=[], help=TOPIC_HELP)
    to.add_argument(
        "--broker-id", type=int, metavar="ID", help="id of the first broker; the others follow"
    )
    to.add_argument(
        "--override",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a broker setting, such as log.retention.hours=1 or KAFKA_NUM_PARTITIONS=3; can be "
        "repeated. The flags of `kbroker --help` work too",
    )


def parse_with_settings(found: argparse.ArgumentParser, words: Sequence[str]) -> argparse.Namespace:
    """Parse the arguments of `up` or `run`. The flags of kbroker become elements of --override."""
    own, kept, at = found._option_string_actions, [], 0
    while at < len(words):
        flag, equals, value = words[at].partition("=")
        at += 1
        if not flag.startswith("--") or flag in own or not _is_field(flag):
            kept.append(words[at - 1])
            continue
        if not equals:
            has_value = at < len(words) and not words[at].startswith("--")
            value = words[at] if has_value else "true"
            at += has_value
        kept.append(f"--override={flag[2:]}={value}")
    return found.parse_args(kept)


def _is_field(flag: str) -> bool:
    from kbroker.config import BrokerConfig

    return flag[2:].replace("-", "_") in BrokerConfig.__dataclass_fields__


def broker_settings(options: argparse.Namespace, more: Sequence[str] = ()) -> dict[str, Any]:
    """Convert --override and --broker-id to fields of `BrokerConfig`. Raises ConfigError."""
    found: dict[str, Any] = {}
    if texts := [*more, *options.override]:
        from kbroker.settings.kafka_config import name_and_value

        given = {kafka_name(x.partition("=")[0]): name_and_value("--override", x)[1] for x in texts}
        found, without_effect = converted_settings(given)
        for name in found.keys() & _FIXED.keys():
            raise ConfigError("--override", name, f"is set by this command: {_FIXED[name]}")
        if without_effect:
            print(f"duolog: without effect: {', '.join(without_effect)}", file=sys.stderr)
    return found if options.broker_id is None else found | {"broker_id": options.broker_id}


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
    request = kb.CreateTopicsRequest([new], 30_000, False)

    async def ask(at: BrokerInfo, api: Any, message: Any) -> Any:
        link = await PLAIN_DIALER.open(at)
        try:
            return (await link.call(api, message, broker_error)).message
        finally:
            link.abort()

    async def create() -> Any:
        own = BrokerInfo(-1, host, port, None, 0)
        try:
            return await ask(own, kb.CREATE_TOPICS, request)
        except NotControllerError:
            known = await ask(own, kb.METADATA, kb.MetadataRequest((topic.name,), False, False))
            if known.partitions:
                return None
            for each in known.brokers:
                if each.node_id == known.controller_id:
                    with suppress(Error, OSError):  # the controller may create the topic itself
                        at = BrokerInfo(-1, each.host, each.port, None, 0)
                        return await ask(at, kb.CREATE_TOPICS, request)
            raise

    while True:
        try:
            if (response := await create()) is None:
                break
            (made,) = response.topics
            if made.error_code in (0, Code.TOPIC_ALREADY_EXISTS):
                break
            raise broker_error(made.error_code, f"topic {topic.name}: {made.error_message}")
        except Error as error:
            lacks_brokers = getattr(error, "code", 0) == Code.INVALID_REPLICATION_FACTOR
            may_retry = error.retriable and clock() < end + _RETRY_S
            if not (may_retry or (lacks_brokers and clock() < end)):
                raise
        await asyncio.sleep(0.1)
