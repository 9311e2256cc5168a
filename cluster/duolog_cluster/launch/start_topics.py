"""Gives a cluster the topics that were named at its start.

A missing topic is created, and an existing one is changed or refused; see `topic_differences`.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from duolog_protocol.broker.broker_messages import LATEST_TIMESTAMP
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error
from duolog_protocol.types import TopicPartition

from .topic_differences import StoredTopic, TopicDifferences

if TYPE_CHECKING:
    from duolog import Admin, NewTopic

_RETRY_S: Final = 60


class _Topics(Protocol):
    """The calls with which a start examines and changes an existing topic. Each raises Error."""

    async def describe(self, name: str) -> StoredTopic: ...

    async def has_records(self, name: str, partitions_count: int) -> bool: ...

    async def alter(self, name: str, settings: Mapping[str, str]) -> None: ...

    async def grow(self, name: str, partitions_count: int) -> None: ...


class _AdminTopics:
    """`_Topics` for a launcher that reaches all brokers."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin

    async def describe(self, name: str) -> StoredTopic:
        (topic,) = await self._admin.describe_topics(name)
        settings = (await self._admin.describe_configs(name))[name]
        return StoredTopic(
            partitions_count=len(topic.partitions),
            replicas_counts=frozenset(len(partition.replicas) for partition in topic.partitions),
            settings={key: setting.value for key, setting in settings.items()},
        )

    async def has_records(self, name: str, partitions_count: int) -> bool:
        partitions = [TopicPartition(name, number) for number in range(partitions_count)]
        ends = await self._admin.list_offsets(dict.fromkeys(partitions, LATEST_TIMESTAMP))
        return any(end.offset for end in ends.values())

    async def alter(self, name: str, settings: Mapping[str, str]) -> None:
        await self._admin.alter_configs({name: settings})

    async def grow(self, name: str, partitions_count: int) -> None:
        await self._admin.create_partitions({name: partitions_count})


async def _changes_of(topics: _Topics, wanted: NewTopic) -> TopicDifferences:
    """Return what must change in an existing topic. Raises TopicConflictError, Error."""
    stored = await topics.describe(wanted.name)
    differences = TopicDifferences(wanted, stored)
    has_records = differences.needs_empty_topic and await topics.has_records(
        wanted.name, stored.partitions_count
    )
    differences.require_harmless(has_records=has_records)
    return differences


async def _apply(topics: _Topics, name: str, differences: TopicDifferences) -> None:
    if differences.settings:
        await topics.alter(name, differences.settings)
    if differences.partitions_count:
        await topics.grow(name, differences.partitions_count)


async def update_topics(admin: Admin, wanted: Sequence[NewTopic]) -> list[NewTopic]:
    """Change the topics that exist, and return the others. After a refusal, none has changed."""
    names = await admin.list_topics()
    topics = _AdminTopics(admin)
    changes = {x.name: await _changes_of(topics, x) for x in wanted if x.name in names}
    for name, differences in changes.items():
        await _apply(topics, name, differences)
    return [topic for topic in wanted if topic.name not in names]


async def provide_topics(
    client_settings: dict[str, Any], wanted: Sequence[NewTopic], *, may_change: bool
) -> None:
    """Create the missing topics, and with `may_change` update the others. Raises Error."""
    from duolog import Admin

    async with Admin(**client_settings) as admin:
        if may_change:
            missing = await update_topics(admin, wanted)
        else:
            names = await admin.list_topics()
            missing = [topic for topic in wanted if topic.name not in names]
        if missing:
            await admin.create_topics(missing)


async def provide_topic_at(host: str, port: int, topic: NewTopic, wait_s: float) -> None:
    """Create or update a topic through one address, while the cluster starts. Raises Error.

    `wait_s` is the maximum time to wait for enough brokers. It counts from the broker's
    registration, which can wait for a rebuild.
    """
    from .own_broker import OwnBroker

    broker = OwnBroker(host, port)
    clock = asyncio.get_running_loop().time
    end = clock() + wait_s
    while True:
        try:
            if not await broker.create(topic):
                await _apply(broker, topic.name, await _changes_of(broker, topic))
            return
        except Error as error:
            if error.retriable and await broker.is_unregistered():
                end = clock() + wait_s
            lacks_brokers = getattr(error, "code", 0) == KafkaErrorCode.INVALID_REPLICATION_FACTOR
            may_retry = error.retriable and clock() < end + _RETRY_S
            if not (may_retry or (lacks_brokers and clock() < end)):
                raise
        await asyncio.sleep(0.1)
