"""Control plane: creation of partitions, and leader elections on request.

Only the controller makes these changes. Other brokers refuse them with NOT_CONTROLLER, as in
Kafka's ZooKeeper mode.

Source: Kafka `ZkAdminManager`, `KafkaController.processReplicaLeaderElection`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

from duolog.zk import ZkClient
from duolog_protocol.admin_messages import (
    ElectionPartition,
    ElectionResult,
    NewPartitions,
    TopicResult,
)
from duolog_protocol.broker_messages import (
    CreateTopicResponse,
    DeleteTopicResponse,
    NewTopicRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error, NoNodeError
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..controller import planning as decide
from ..controller import znodes
from ..controller.metadata_image import MetadataImage, TopicImage
from ..controller.partition_changes import (
    must_hand_over,
    plan_partitions,
    requested_election,
    with_partitions,
)
from ..controller.planning import Refusal, StateChange
from .broker_settings import BrokerSettings
from .control_plane import DataPlane
from .controller_link import ControllerLink
from .registration import Registration
from .topic_defaults import DynamicTopicDefaults
from .znode_writer import ControllerLost

_LATE = "the request timed out before the partitions of this topic were created"


class PartitionControl(ControllerLink):
    """Adds the changes of partitions to `ControllerLink`."""

    def __init__(
        self,
        zk: ZkClient,
        registration: Registration,
        data_plane: DataPlane,
        settings: BrokerSettings,
        *,
        default_partitions: int,
        known_cluster_id: str | None,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        on_identity: Callable[[int, str], Awaitable[None]],
    ) -> None:
        super().__init__(
            zk,
            registration,
            DynamicTopicDefaults(data_plane, settings),
            settings.topic_defaults,
            default_partitions=default_partitions,
            known_cluster_id=known_cluster_id,
            clock=clock,
            rng=rng,
            log=log,
            on_identity=on_identity,
            broker_timeout_ms=int(settings.value("broker.session.timeout.ms")),
        )
        self._settings = settings
        self._published = asyncio.Event()
        """Set when an image is published, and replaced by a new event."""
        self._follow_defaults()

    def _follow_defaults(self) -> None:
        """Apply the defaults of topic settings, which can change at run time."""
        self._topic_defaults = self._settings.topic_defaults
        is_allowed = self._topic_defaults.unclean_leader_election_enable
        self._writer.is_unclean_election_allowed = is_allowed
        self._writer.default_durability = self._topic_defaults.durability.value

    async def _publish(self, image: MetadataImage) -> bool:
        is_complete = await super()._publish(image)
        published, self._published = self._published, asyncio.Event()
        published.set()
        return is_complete

    async def wait_for(self, is_reached: Callable[[MetadataImage], bool]) -> None:
        """Wait until `is_reached` is true for the image. The caller sets a timeout."""
        while not is_reached(self._image):
            await self._published.wait()

    # ---- stopping ------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Have other brokers lead the partitions of this broker, which is about to stop.

        Returns when this broker has left every ISR that has another member. The caller sets a
        timeout. Raises the errors of `ZkClient`.
        """
        if self._broker_epoch == -1 or not must_hand_over(self._image, self.broker_id):
            return
        me = self._registration
        data = me.encode(self._clock.wall_ms(), is_stopping=True)
        await self._zk.set(znodes.broker_path(me.broker_id), data, -1)
        await self.wait_for(lambda image: not must_hand_over(image, me.broker_id))
        self._log.info("leaderships_handed_over", broker_id=me.broker_id)

    # ---- topics --------------------------------------------------------------------------------

    async def create_topics(
        self, requests: tuple[NewTopicRequest, ...], timeout_ms: int, validate_only: bool
    ) -> tuple[CreateTopicResponse, ...]:
        """See ControlPlane. A replication factor of -1 means `default.replication.factor`."""
        default = int(self._settings.value("default.replication.factor"))
        return await super().create_topics(
            tuple(
                [
                    each._replace(replication_factor=default)
                    if each.replication_factor == -1 and not each.assignments
                    else each
                    for each in requests
                ]
            ),
            timeout_ms,
            validate_only,
        )

    async def delete_topics(
        self, names: tuple[str, ...], timeout_ms: int
    ) -> tuple[DeleteTopicResponse, ...]:
        """See ControlPlane."""
        if self._settings.value("delete.topic.enable") == "true":
            return await super().delete_topics(names, timeout_ms)
        self._check_may_administer()
        code, text = KafkaErrorCode.TOPIC_DELETION_DISABLED, "delete.topic.enable is false"
        return tuple([DeleteTopicResponse(name, "", int(code), text) for name in names])

    # ---- partitions ----------------------------------------------------------------------------

    async def create_partitions(
        self, requests: tuple[NewPartitions, ...], timeout_ms: int, validate_only: bool
    ) -> tuple[TopicResult, ...]:
        """See Administration."""
        self._check_may_administer()
        names = [request.topic for request in requests]

        async def create(request: NewPartitions) -> TopicResult:
            if names.count(request.topic) > 1:
                code, text = KafkaErrorCode.INVALID_REQUEST, "Duplicate topic in request."
                return TopicResult(request.topic, int(code), text)
            try:
                refusal = await self._create_partitions(request, validate_only)
            except (Error, ControllerLost) as error:
                text = str(error) or type(error).__name__
                return TopicResult(request.topic, self._code_of(error), text)
            if refusal is not None:
                return TopicResult(request.topic, int(refusal.error_code), refusal.message)
            return TopicResult(request.topic, 0, None)

        def late(request: NewPartitions) -> TopicResult:
            return TopicResult(request.topic, int(KafkaErrorCode.REQUEST_TIMED_OUT), _LATE)

        return tuple(await self._one_by_one(requests, timeout_ms, create, late))

    async def _create_partitions(
        self, request: NewPartitions, validate_only: bool
    ) -> Refusal | None:
        name = request.topic
        topic = self._image.topics.get(name)
        try:
            data, stat = await self._zk.get(znodes.topic_path(name))
        except NoNodeError:
            topic = None
        if topic is None:
            code = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            return Refusal(code, f"The topic '{name}' does not exist.")
        if znodes.decode_topic(name, data).is_reassigned:
            return Refusal(
                KafkaErrorCode.REASSIGNMENT_IN_PROGRESS,
                f"A partition reassignment is in progress for the topic '{name}'.",
            )
        added = plan_partitions(request, topic, self._image)
        if isinstance(added, Refusal) or validate_only:
            return added if isinstance(added, Refusal) else None
        topic = with_partitions(topic, added)
        replicas = {number: each.replicas for number, each in topic.partitions.items()}
        await self._writer.write_partitions(name, topic.topic_id, replicas, stat.version)
        return await self._open_partitions(topic, len(added))

    async def _open_partitions(self, topic: TopicImage, added: int) -> Refusal | None:
        """Elect leaders for new partitions, and open the replicas of this broker."""
        self._image = decide.apply_topic(self._image, topic)
        image = await self._writer.write_elections(self._image)
        if not await self._publish(image):
            return Refusal(
                KafkaErrorCode.REQUEST_TIMED_OUT,
                f"the partitions of topic {topic.name!r} are created, but the broker could not "
                "open all of them: it has no disk space or no file descriptors left, and retries",
            )
        self._log.info("partitions_created", topic=topic.name, partitions=added)
        return None

    # ---- elections -----------------------------------------------------------------------------

    async def elect_leaders(
        self, partitions: tuple[ElectionPartition, ...] | None, election_type: int, timeout_ms: int
    ) -> tuple[ElectionResult, ...]:
        """See Administration."""
        self._check_may_administer()
        unneeded = KafkaErrorCode.ELECTION_NOT_NEEDED
        is_for_all = partitions is None
        if partitions is None:
            partitions = tuple(
                [
                    ElectionPartition(topic.name, number)
                    for topic in self._image.topics.values()
                    for number in topic.partitions
                ]
            )

        def result(at: ElectionPartition, code: int, text: str | None) -> ElectionResult:
            return ElectionResult(at.topic, at.partition, int(code), text)

        async def elect(wanted: tuple[ElectionPartition, ...]) -> list[ElectionResult]:
            chosen: dict[ElectionPartition, StateChange | Refusal] = {}

            def choose(image: MetadataImage) -> list[StateChange]:
                """Decide each election; after a conflict, keep those that are already written."""
                for at in wanted:
                    epoch = self._writer.controller_epoch
                    found = requested_election(image, *at, election_type, epoch)
                    is_done = isinstance(found, Refusal) and found.error_code == unneeded
                    if not (is_done and isinstance(chosen.get(at), StateChange)):
                        chosen[at] = found
                return [
                    each
                    for each in chosen.values()
                    if isinstance(each, StateChange)
                    and image.topics[each.topic].partitions[each.partition].partition_epoch
                    == each.expected_epoch
                ]

            failure: tuple[int, str | None] = 0, None
            try:
                image = await self._writer.write_decided(self._image, choose)
                if image is not self._image:
                    await self._publish(image)
            except (Error, ControllerLost) as error:
                failure = self._code_of(error), str(error) or type(error).__name__
            return [
                result(at, each.error_code, each.message)
                if isinstance(each, Refusal)
                else result(at, *failure)
                for at, each in chosen.items()
            ]

        def late(wanted: tuple[ElectionPartition, ...]) -> list[ElectionResult]:
            text = "the request timed out before the election"
            return [result(at, KafkaErrorCode.REQUEST_TIMED_OUT, text) for at in wanted]

        (found,) = await self._one_by_one([partitions], timeout_ms, elect, late)
        return tuple([each for each in found if not (is_for_all and each.error_code == unneeded)])
