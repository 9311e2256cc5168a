"""Writes changes of the ISR to ZooKeeper, for the partitions that this broker leads.

The controller and the leader both write the state of a partition. Each write names the version of
the znode that it expects, so the slower one fails and reads the state again.

Versions begin at 0 again if a topic is deleted and created again. A write therefore also checks the
version of `/brokers/topics`, which grows with each new topic.

Source: Kafka `ZkAlterPartitionManager`, KIP-497.
"""

from collections.abc import Mapping

from duolog.zk import ZkClient
from duolog_protocol.errors import (
    BadVersionError,
    BrokerNotAvailableError,
    Error,
    NoNodeError,
    UnknownTopicOrPartitionError,
)
from duolog_protocol.types import Stat, TopicPartition

from ..metadata import znodes
from ..metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage
from .pure.isr_changes import invalid_version, isr_change
from .pure.planning import ElectionRules, StateChange


class IsrWriter:
    """Stores a leader's ISR changes in the state znodes."""

    def __init__(self, zk: ZkClient) -> None:
        self._zk = zk
        self._brokers: Mapping[int, BrokerInfo] = {}
        """The registrations that the replicas know. A new member joins with the broker epoch that
        its leader has checked, even if the controller's image already has a newer one."""
        self._written: dict[TopicPartition, PartitionImage] = {}
        """States that this broker has written and that the image does not have yet."""

    async def write(
        self,
        image: MetadataImage,
        broker_id: int,
        key: TopicPartition,
        isr: tuple[int, ...],
        partition_epoch: int,
        leader_epoch: int,
        defaults: ElectionRules,
    ) -> int:
        """Write an ISR and return the new partition epoch. See `IsrControl.alter_isr`."""
        name = f"{key.topic}-{key.partition}"
        known = image.partition(*key)
        if known is None:
            raise UnknownTopicOrPartitionError(f"{name} does not exist")
        written = self._written.get(key)
        if written is not None and written.state_zxid > known.state_zxid:
            known = written
        leader = broker_id, leader_epoch
        min_isr = defaults.of(image.topics[key.topic]).min_isr
        change = isr_change(key, known, isr, partition_epoch, leader, self._brokers, min_isr)
        try:
            stat = await self._replace(known, change)
        except BadVersionError:
            raise invalid_version(name, partition_epoch) from None
        except NoNodeError:
            raise UnknownTopicOrPartitionError(f"{name} was deleted") from None
        except Error as error:
            raise BrokerNotAvailableError(
                f"the ISR of {name} could not be written: {error}"
            ) from error
        self._written[key] = change.applied_to(known, stat.version, stat.mzxid)
        return stat.version

    async def _replace(self, known: PartitionImage, change: StateChange) -> Stat:
        """Write a state if the znode still has `known`. Raises the errors of `ZkClient`."""
        _, topics = await self._zk.get(znodes.TOPICS)
        _, state = await self._zk.get(change.path)
        if state.czxid > known.state_zxid:
            raise NoNodeError(f"{change.path} belongs to a newer topic")
        transaction = self._zk.transaction()
        transaction.check(znodes.TOPICS, topics.version)
        transaction.set_data(change.path, change.data, change.expected_epoch)
        try:
            stat: Stat = (await transaction.commit())[1]
        except BadVersionError as error:
            if error is not error.results[0]:
                raise
            raise BrokerNotAvailableError(
                "the ISR change conflicted with a concurrent topic creation: retry"
            ) from None
        return stat

    def on_image(self, image: MetadataImage) -> None:
        """Forget the written states that the image has."""
        self._brokers = image.brokers
        for key, written in list(self._written.items()):
            known = image.partition(*key)
            if known is None or known.state_zxid >= written.state_zxid:
                del self._written[key]
