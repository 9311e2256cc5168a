"""Control plane: creation and reassignment of partitions, and preferred leaders.

Only the controller makes these changes. Other brokers refuse them with NOT_CONTROLLER, as in
Kafka's ZooKeeper mode.

Source: Kafka `ZkAdminManager`, `KafkaController.processReplicaLeaderElection`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

from duolog.zk import ZkClient
from duolog_protocol.broker.admin_messages import (
    ElectionPartition,
    ElectionResult,
    NewPartitions,
    NewReplicas,
    TopicResult,
)
from duolog_protocol.broker.broker_messages import (
    CreateTopicResponse,
    DeleteTopicResponse,
    NewTopicRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error, NoNodeError
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ...controller import planning as decide
from ...controller import znodes
from ...controller.metadata_image import MetadataImage, TopicImage
from ...controller.partition_changes import (
    must_hand_over,
    plan_partitions,
    preferred_elections,
    requested_election,
    with_partitions,
)
from ...controller.planning import Refusal, StateChange
from ...controller.reassignment import missing_replicas, requested_reassignment
from ...controller.topic_names import CONSUMER_OFFSETS, TRANSACTION_STATE
from ...partitions.topic_config import Durability
from ..control_plane import DataPlane
from .broker_settings import BrokerSettings
from .controller_link import ControllerLink
from .registration import Registration
from .topic_defaults import DynamicTopicDefaults
from .znode_writer import ControllerLost

_FACTORS = {
    CONSUMER_OFFSETS: "offsets.topic.replication.factor",
    TRANSACTION_STATE: "transaction.state.log.replication.factor",
}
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
        self._is_rebalance_due = False
        self._published = asyncio.Event()
        """Set when an image is published, and replaced by a new event."""
        self._follow_defaults()

    def _follow_defaults(self) -> None:
        """Apply the defaults of topic settings, which can change at run time."""
        defaults = self._topic_defaults = self._settings.topic_defaults
        self._writer.defaults = decide.ElectionRules(
            defaults.unclean_leader_election_enable,
            defaults.durability is Durability.REPLICATED,
            defaults.min_insync_replicas,
        )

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

    def rebalance_leaders_soon(self) -> None:
        """Give partitions back to their preferred leaders, if this broker is the controller."""
        if self._is_controller:
            self._is_rebalance_due = True
            self._wake.set()

    async def _settle_as_controller(self, image: MetadataImage) -> MetadataImage:
        image = await super()._settle_as_controller(image)
        writer = self._writer
        factors = {topic: int(self._settings.value(name)) for topic, name in _FACTORS.items()}
        image = await writer.write_decided(
            image,
            lambda newest: missing_replicas(
                newest, factors, writer.controller_epoch, writer.defaults
            ),
        )
        if not self._is_rebalance_due:
            return image
        self._is_rebalance_due = False
        return await writer.write_decided(
            image,
            lambda newest: preferred_elections(newest, writer.controller_epoch, writer.defaults),
        )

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

        def elect(image: MetadataImage, at: ElectionPartition) -> StateChange | Refusal:
            writer = self._writer
            return requested_election(
                image, *at, election_type, writer.controller_epoch, writer.defaults
            )

        found = await self._change_states(partitions, elect, timeout_ms)
        return tuple([each for each in found if not (is_for_all and each.error_code == unneeded)])

    async def reassign(
        self, partitions: tuple[NewReplicas, ...], timeout_ms: int
    ) -> tuple[ElectionResult, ...]:
        """See Administration."""
        self._check_may_administer()
        targets = {
            ElectionPartition(each.topic, each.partition): each.replicas for each in partitions
        }

        def begin(image: MetadataImage, at: ElectionPartition) -> StateChange | Refusal | None:
            writer = self._writer
            return requested_reassignment(
                image, *at, targets[at], writer.controller_epoch, writer.defaults
            )

        return tuple(await self._change_states(tuple(targets), begin, timeout_ms))

    async def _change_states(
        self,
        partitions: tuple[ElectionPartition, ...],
        decide_one: Callable[[MetadataImage, ElectionPartition], StateChange | Refusal | None],
        timeout_ms: int,
    ) -> list[ElectionResult]:
        """Write the change that `decide_one` returns for each partition; None needs no write."""
        chosen: dict[ElectionPartition, StateChange | Refusal | None] = {}

        def choose(image: MetadataImage) -> list[StateChange]:
            """Decide each change; after a conflict, keep those that are already written."""
            changes: list[StateChange] = []
            for at in dict.fromkeys(partitions):
                last, state = chosen.get(at), image.partition(*at)
                if (
                    isinstance(last, StateChange)
                    and state
                    and state.leader_epoch == last.leader_epoch
                ):
                    continue  # each of these changes begins a leader epoch
                found = chosen[at] = decide_one(image, at)
                if isinstance(found, StateChange):
                    changes.append(found)
            return changes

        async def write(_partitions: object) -> list[ElectionResult]:
            code, text = 0, None
            try:
                image = await self._writer.write_decided(self._image, choose)
                if image is not self._image:
                    await self._publish(image)
            except (Error, ControllerLost) as error:
                code, text = int(self._code_of(error)), str(error) or type(error).__name__
            return [
                ElectionResult(*at, int(each.error_code), each.message)
                if isinstance(each, Refusal)
                else ElectionResult(*at, code, text)
                for at, each in chosen.items()
            ]

        def late(_partitions: object) -> list[ElectionResult]:
            code, text = KafkaErrorCode.REQUEST_TIMED_OUT, "the request timed out before any change"
            return [ElectionResult(*at, int(code), text) for at in partitions]

        (results,) = await self._one_by_one([partitions], timeout_ms, write, late)
        return results
