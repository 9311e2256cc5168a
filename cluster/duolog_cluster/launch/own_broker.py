"""Examines and changes topics through the listener of a node's own broker.

`Admin` would connect to the advertised addresses, which a container often cannot reach.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from duolog_protocol.apis import Api
from duolog_protocol.broker import admin_messages as am
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error, NotControllerError, broker_error
from kbroker.metadata.metadata_image import BrokerInfo
from kbroker.network.dialer import PLAIN_DIALER

from .topic_differences import StoredTopic

if TYPE_CHECKING:
    from duolog import NewTopic

_TIMEOUT_MS = 30_000


class OwnBroker:
    """The broker of this process. Each method raises Error, often a retriable one at the start."""

    def __init__(self, host: str, port: int) -> None:
        self._address = BrokerInfo(-1, host, port, None, 0)

    async def is_unregistered(self) -> bool:
        """Return whether the broker answers, but has yet to join its cluster."""
        with suppress(Error):
            return not (await self._metadata()).brokers
        return False

    async def create(self, topic: NewTopic) -> bool:
        """Create a topic. Returns false if it exists."""
        if (await self._metadata(topic.name)).partitions:
            return False
        configs = [kb.TopicConfig(k, str(v)) for k, v in (topic.topic_configs or {}).items()]
        new = kb.NewTopicRequest(*topic[:3], (), tuple(configs))
        request = kb.CreateTopicsRequest([new], _TIMEOUT_MS, False)
        (made,) = (await self._ask_controller(kb.CREATE_TOPICS, request)).topics
        if made.error_code == KafkaErrorCode.TOPIC_ALREADY_EXISTS:
            return False
        _check(topic.name, made.error_code, made.error_message)
        return True

    async def describe(self, name: str) -> StoredTopic:
        """Return the size and the settings of a topic."""
        request = kb.DescribeConfigsRequest((name,))
        (described,) = (await _ask(self._address, kb.DESCRIBE_CONFIGS, request)).results
        _check(name, described.error_code, described.error_message)
        partitions = (await self._metadata(name)).partitions
        _check(name, 0 if partitions else KafkaErrorCode.LEADER_NOT_AVAILABLE, "it is not ready")
        return StoredTopic(
            partitions_count=len(partitions),
            replicas_counts=frozenset(len(partition.replicas) for partition in partitions),
            settings={entry.name: entry.value for entry in described.entries},
        )

    async def has_records(self, name: str, partitions_count: int) -> bool:
        """Return whether a topic may have records. Only this broker's own partitions are known."""
        if len((await self._metadata()).brokers) > 1:
            return True
        lookups = [
            kb.ListOffsetsPartition(name, number, -1, kb.LATEST_TIMESTAMP)
            for number in range(partitions_count)
        ]
        request = kb.ListOffsetsRequest(-1, 0, tuple(lookups))
        ends = (await _ask(self._address, kb.LIST_OFFSETS, request)).partitions
        for end in ends:
            _check(name, end.error_code, f"partition {end.partition} has no leader")
        return any(end.offset for end in ends)

    async def alter(self, name: str, settings: Mapping[str, str]) -> None:
        """Change settings of a topic."""
        operation = int(am.ConfigOperation.SET)
        changes = tuple(am.ConfigChange(key, operation, value) for key, value in settings.items())
        resource = am.AlteredResource(int(am.ResourceType.TOPIC), name, changes)
        request = am.AlterConfigsRequest((resource,), validate_only=False, is_replacing=False)
        (result,) = (await _ask(self._address, am.ALTER_CONFIGS, request)).resources
        _check(name, result.error_code, result.error_message)

    async def grow(self, name: str, partitions_count: int) -> None:
        """Add partitions to a topic."""
        new = am.NewPartitions(name, partitions_count, None)
        request = am.CreatePartitionsRequest((new,), _TIMEOUT_MS, validate_only=False)
        (result,) = (await self._ask_controller(am.CREATE_PARTITIONS, request)).topics
        _check(name, result.error_code, result.error_message)

    async def _metadata(self, *topics: str) -> kb.MetadataResponse:
        return await _ask(self._address, kb.METADATA, kb.MetadataRequest(topics, False, False))

    async def _ask_controller[Q: NamedTuple, R: NamedTuple](self, api: Api[Q, R], message: Q) -> R:
        try:
            return await _ask(self._address, api, message)
        except NotControllerError:
            known = await self._metadata()
            for broker in known.brokers:
                if broker.node_id == known.controller_id:
                    with suppress(Error, OSError):  # the controller's node may do the work itself
                        address = BrokerInfo(-1, broker.host, broker.port, None, 0)
                        return await _ask(address, api, message)
            raise


async def _ask[Q: NamedTuple, R: NamedTuple](at: BrokerInfo, api: Api[Q, R], message: Q) -> R:
    link = await PLAIN_DIALER.open(at)
    try:
        return (await link.call(api, message, broker_error)).message
    finally:
        link.abort()


def _check(topic: str, code: int, text: str | None) -> None:
    if code:
        raise broker_error(code, f"topic {topic}: {text}")
