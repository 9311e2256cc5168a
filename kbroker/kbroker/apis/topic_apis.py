"""Handlers that describe topics: Metadata, DescribeTopicPartitions, and the settings of topics.

Source: Kafka `KafkaApis`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Mapping
from typing import Final, NamedTuple

from duolog_protocol.broker.broker_messages import (
    DESCRIBE_CONFIGS,
    METADATA,
    BrokerMetadata,
    ConfigEntry,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    MetadataRequest,
    MetadataResponse,
    PartitionMetadata,
    TopicMetadata,
)
from duolog_protocol.broker.cluster_messages import (
    DESCRIBE_TOPIC_PARTITIONS,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    VisibleTopicsRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import ConfigError

from ..controller.control_plane import ControlPlane, require_metadata
from ..controller.failure_detection.failovers import Failovers
from ..controller.pure.partition_pages import MAX_PARTITIONS, page_of
from ..controller.topic_creation import TopicCreation
from ..metadata.metadata_image import EMPTY_IMAGE, NO_LEADER, BrokerInfo, MetadataImage, TopicImage
from ..metadata.topic_rules.topic_config import TopicConfig, documentation
from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS, name_problem
from ..network.addresses import Addresses
from ..network.requests import Handler, RequestContext, route

_RETRIED: Final = (KafkaErrorCode.LEADER_NOT_AVAILABLE, KafkaErrorCode.INVALID_REPLICATION_FACTOR)
"""Results of a creation for which Kafka reports an unknown topic, so that its clients retry."""
_UNKNOWN_SECONDS: Final = 0.07
"""Time for which a topic stays unknown after its first use. librdkafka repeats one question within
50 ms, and clients retry after about 100 ms."""


class TopicApis:
    """Answers the requests that describe topics."""

    def __init__(
        self,
        control: ControlPlane,
        addresses: Addresses,
        *,
        creation: TopicCreation | None,
        topic_defaults: Callable[[], TopicConfig],
        reports_new_topics: bool = False,
        max_page_partitions: int = MAX_PARTITIONS,
        failovers: Failovers | None = None,
        until_started: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`creation` creates missing topics on first use; None disables that.

        `reports_new_topics`: the request that creates a topic also describes it in Kafka's
        protocol. Metadata waits for `until_started`, and for the elections that `failovers`
        expects.
        """
        self._max_page_partitions = max_page_partitions
        self._failovers = failovers
        self._until_started = until_started
        self._control = control
        self._addresses = addresses
        self._creation = creation
        self._reports_new_topics = reports_new_topics
        self._new_topics: set[str] = set()
        self._topic_defaults = topic_defaults
        self.handlers: dict[int, Handler] = {
            **route(METADATA, self.on_metadata),
            **route(DESCRIBE_CONFIGS, self.on_describe_configs),
            **route(DESCRIBE_TOPIC_PARTITIONS, self.on_describe_partitions),
        }

    async def on_metadata(
        self, context: RequestContext[MetadataResponse], request: MetadataRequest
    ) -> None:
        """Describe the cluster. Creates missing topics if client and broker allow it."""
        if self._until_started is not None:
            await self._until_started()
        names = request.topics and tuple(dict.fromkeys(request.topics))
        errors: dict[str, int] = {}
        hidden: Container[str] = ()
        if names and request.allow_auto_topic_creation and self._creation is not None:
            topics = self._control.image.topics
            missing = [name for name in names if name not in topics and name_problem(name) is None]
            is_like_kafka = context.speaks_kafka and not self._reports_new_topics
            if is_like_kafka:
                hidden = self._hide(missing, names)
            if missing:
                errors = await self._creation.create_on_first_use(missing)
            if is_like_kafka:
                errors = {name: code for name, code in errors.items() if code not in _RETRIED}
        await self._control.catch_up(names or ())
        departed: list[BrokerInfo] = []
        if self._failovers is not None and context.speaks_kafka:
            await self._failovers.wait_for_leaders(names)
            departed = self._failovers.departed(names or ())
        image = self._control.image
        context.answer(self._describe(context, image, names, errors, hidden, departed))

    def _hide(self, missing: list[str], names: tuple[str, ...]) -> set[str]:
        """Return the topics of a request that count as unknown, although they are being created.

        Kafka answers before it creates a topic, and programs test for a topic in this way.
        """
        if first := set(missing) - self._new_topics:
            self._new_topics |= first
            reveal = self._new_topics.difference_update
            asyncio.get_running_loop().call_later(_UNKNOWN_SECONDS, reveal, first)
        return self._new_topics.intersection(names)

    def _describe[R: NamedTuple](
        self,
        context: RequestContext[R],
        image: MetadataImage,
        names: tuple[str, ...] | None,
        errors: Mapping[str, int],
        hidden: Container[str],
        departed: list[BrokerInfo],
    ) -> MetadataResponse:
        """Return the response. `errors` has the error codes of topics that were not created.

        The topics in `hidden` count as missing.
        """
        topics: list[TopicMetadata] = []
        partitions: list[PartitionMetadata] = []
        live = image.live_brokers
        for name in image.topics if names is None else names:
            topic = image.topics.get(name)
            if topic is None or name in hidden:
                code = errors.get(name, KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
                if image is EMPTY_IMAGE:  # before its registration, a broker knows no topic
                    code = KafkaErrorCode.BROKER_NOT_AVAILABLE
                if name_problem(name) is not None:
                    code = KafkaErrorCode.INVALID_TOPIC_EXCEPTION
                topics.append(TopicMetadata(int(code), name, "", name in INTERNAL_TOPICS))
                continue
            partitions += self._describe_partitions(len(topics), topic, live)
            topics.append(TopicMetadata(0, name, topic.topic_id, name in INTERNAL_TOPICS))
        return MetadataResponse(
            image.cluster_id,
            self._addresses.controller_for(image, context),
            [
                BrokerMetadata(each.broker_id, *self._addresses.of(each, context), each.rack)
                for each in (*live.values(), *departed)
            ],
            topics,
            partitions,
        )

    def _describe_partitions(
        self, topic_index: int, topic: TopicImage, live: Container[int]
    ) -> list[PartitionMetadata]:
        return [
            PartitionMetadata(
                topic_index,
                0 if partition.leader_id in live else int(KafkaErrorCode.LEADER_NOT_AVAILABLE),
                number,
                partition.leader_id if partition.leader_id in live else NO_LEADER,
                partition.leader_epoch,
                partition.replicas,
                partition.isr,
                tuple([each for each in partition.replicas if each not in live]),
            )
            for number, partition in topic.partitions.items()
        ]

    async def on_describe_partitions(
        self,
        context: RequestContext[DescribeTopicPartitionsResponse],
        request: DescribeTopicPartitionsRequest,
    ) -> None:
        """Describe one page of partitions."""
        require_metadata(self._control.image)
        image, names = self._control.image, dict.fromkeys(each.name for each in request.topics)
        missing = [name for name in names if not image.has_leaders(name)]
        if isinstance(request, VisibleTopicsRequest):  # a delay must not reveal hidden topics
            missing = list(filter(request.is_visible, missing))
        await self._control.catch_up(missing)
        context.answer(page_of(self._control.image, request, self._max_page_partitions))

    async def on_describe_configs(
        self, context: RequestContext[DescribeConfigsResponse], request: DescribeConfigsRequest
    ) -> None:
        """Return the effective settings of topics."""
        require_metadata(self._control.image)
        await self._control.catch_up(request.topics)
        documents = documentation()
        results: list[DescribeConfigsResult] = []
        for name in request.topics:
            topic = self._control.image.topics.get(name)
            if topic is None:
                code = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                results.append(
                    DescribeConfigsResult(name, int(code), f"topic {name!r} does not exist", ())
                )
                continue
            try:
                config = self._topic_defaults().with_overrides(topic.configs)
            except ConfigError as error:  # another tool has written invalid settings
                code = KafkaErrorCode.INVALID_CONFIG
                results.append(DescribeConfigsResult(name, int(code), str(error), ()))
                continue
            settings = config.for_replicas(topic.replicas_count).as_texts()
            entries = tuple(
                [
                    ConfigEntry(each, value, each not in topic.configs, documents.get(each, ""))
                    for each, value in settings.items()
                ]
            )
            results.append(DescribeConfigsResult(name, 0, None, entries))
        context.answer(DescribeConfigsResponse(results))
