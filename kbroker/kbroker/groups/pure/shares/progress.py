"""The stored delivery state of one share group in all its partitions, on the group's coordinator.

The delivery state says which records the group has received and acknowledged. The leader of a
partition changes that state, and the coordinator stores it.

The leader first *claims* the state of its partition from the coordinator, and gets a random token.
It then sends numbered snapshots of the state with that token. A later claim, or a reset of the
group's offsets, invalidates the token, so a former leader cannot change anything.

After an unclean election or a power failure, new records can reuse offsets that the group has
finished. A claim therefore lists the leader epochs of the log. The state can cover no record of an
epoch after that of its last snapshot or reset, so it is cut where the first such epoch begins.

The state is stored under the id of the topic, so a new topic with the same name starts without
state. The group also stores how many partitions each topic has, to recognize those added later.

Source: KIP-932, KIP-320, KAFKA-20742, Kafka `ShareCoordinatorShard`.
"""

from collections.abc import Callable, Iterator
from struct import error as StructError
from typing import Final

from duolog_protocol.broker.share_messages import (
    ShareProgress,
    StoreShareStateRequest,
    StoreShareStateResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode

from ....coordinator.pure.event_log import EventLog
from ....coordinator.pure.record_fields import FieldReader, UnreadableRecordError
from ....metadata.metadata_image import MetadataImage, TopicImage
from ..group_store import GroupStore
from ..offsets_topic_records import KindKey
from .records import (
    PARTITION_KEY,
    TOPIC_KEY,
    PartitionState,
    decode_state,
    encode_state,
    encode_topic,
)

NO_STATE: Final = PartitionState(0, 0, 0, ShareProgress(-1))
_ADDED: Final = NO_STATE._replace(progress=ShareProgress(0))
_RESET_SEQUENCE: Final = 1
"""Identifies an unclaimed state that has the leader epoch in which it was reset."""
MAX_RANGES: Final = 40_000
"""Limit of a snapshot. It exceeds every window, and its record fits into one append."""


class GroupProgress:
    """The topics that the group has been assigned, and the states of their partitions."""

    def __init__(
        self, group_id: str, store: GroupStore, new_uuid: Callable[[], str], log: EventLog
    ) -> None:
        self.names: dict[str, str] = {}
        """The names of the topics, by their ids."""
        self._partition_counts: dict[str, int] = {}
        """By topic id. The records of releases up to 0.12.0 have no count."""
        self._states: dict[str, dict[int, PartitionState]] = {}
        self._missing: set[str] = set()
        """Ids that the image did not have at the last `clean_up`."""
        self._group_id = group_id
        self._store = store
        self._new_uuid = new_uuid
        self._log = log

    def restore(self, version: int, name: str, reader: FieldReader) -> None:
        """Take a record of the replay. Raises UnreadableRecordError."""
        if version == TOPIC_KEY:
            self.names[name] = reader.string()
            if not reader.is_at_end:
                self._partition_counts[name] = reader.i32()
            return
        topic_id, _, number = name.partition(":")
        if not number.isdecimal():
            raise UnreadableRecordError(f"{name[:100]!r} does not identify a partition")
        self._states.setdefault(topic_id, {})[int(number)] = decode_state(reader)

    def start(self, image: MetadataImage) -> None:
        """Count the partitions of the topics that were stored without a count."""
        for topic_id, name in list(self.names.items()):
            topic = image.topics.get(name)
            if topic_id not in self._partition_counts and topic and topic.topic_id == topic_id:
                self.add_topic(topic)

    def stored_keys(self) -> Iterator[bytes]:
        """Yield the keys of all records."""
        for topic_id in self.names:
            yield from self._keys_of(topic_id)

    def state_of(self, topic_id: str, partition: int) -> PartitionState:
        """Return the state of a partition; its start offset is -1 if it has none yet."""
        return self._states.get(topic_id, {}).get(partition, NO_STATE)

    def add_topic(self, topic: TopicImage) -> None:
        """Allow claims of the partitions of a topic.

        The partitions that the group finds at first start at `share.auto.offset.reset`. Those that
        are added later start at offset 0, because all their records are newer than that.
        """
        topic_id = topic.topic_id
        count = len(topic.partitions)
        if count <= self._partition_counts.get(topic_id, 0):
            return

        for partition in range(self._partition_counts.get(topic_id, count), count):
            if self.state_of(topic_id, partition) is NO_STATE:
                self._put(topic_id, partition, _ADDED)

        # The count is written last, so that the next coordinator finishes an interrupted addition.
        self.names[topic_id] = topic.name
        self._partition_counts[topic_id] = count
        key = KindKey(TOPIC_KEY, self._group_id, topic_id)
        self._store.add([(key.encode(), encode_topic(topic.name, count))])

    def remove_topic(self, topic_id: str) -> None:
        """Delete the states of a topic."""
        self._store.add([(key, None) for key in self._keys_of(topic_id)])
        del self.names[topic_id]
        self._partition_counts.pop(topic_id, None)
        self._states.pop(topic_id, None)

    def reset(self, topic: TopicImage, partition: int, start_offset: int) -> None:
        """Replace the state of a partition. Its leader must claim it again."""
        self.add_topic(topic)
        claimed_epoch = self.state_of(topic.topic_id, partition).leader_epoch
        epoch = max(claimed_epoch, topic.partitions[partition].leader_epoch)
        state = PartitionState(epoch, 0, _RESET_SEQUENCE, ShareProgress(start_offset))
        self._put(topic.topic_id, partition, state)

    def store(self, request: StoreShareStateRequest) -> StoreShareStateResponse:
        """Apply a claim or a snapshot. The response is valid once the store has written it."""
        _, topic_id, partition, leader_epoch, claim, sequence, progress, _ = request
        if topic_id not in self.names:
            return StoreShareStateResponse(KafkaErrorCode.GROUP_ID_NOT_FOUND)
        old = self.state_of(topic_id, partition)
        if partition < 0 or len(progress.ranges) > MAX_RANGES:
            return StoreShareStateResponse(KafkaErrorCode.INVALID_REQUEST)
        if leader_epoch < old.leader_epoch:
            return StoreShareStateResponse(KafkaErrorCode.FENCED_LEADER_EPOCH)
        if claim and claim != old.claim:
            return StoreShareStateResponse(KafkaErrorCode.FENCED_STATE_EPOCH)
        if not claim:
            # The coordinator chooses the number, so a late claim cannot revive an earlier one.
            claim, sequence = int(self._new_uuid().replace("-", "")[-15:], 16) + 1, 0
            if old.progress.start_offset >= 0:
                progress = self._surviving_progress(old, request)
        if progress.start_offset < 0:
            return StoreShareStateResponse(KafkaErrorCode.OFFSET_NOT_AVAILABLE)
        if claim != old.claim or sequence > old.sequence:  # else the request is a late copy
            try:
                self._put(
                    topic_id, partition, PartitionState(leader_epoch, claim, sequence, progress)
                )
            except StructError:
                return StoreShareStateResponse(KafkaErrorCode.INVALID_REQUEST)
        return StoreShareStateResponse(0, claim, None if request.claim else progress)

    def _surviving_progress(
        self, old: PartitionState, claim: StoreShareStateRequest
    ) -> ShareProgress:
        """Return the part of a state whose records are still in the log of the new leader."""
        # Releases up to 0.14.0 stored a reset without its epoch, so its offset may be in any one.
        if not old.claim and old.sequence != _RESET_SEQUENCE:
            return old.progress

        later_starts = [start for epoch, start in claim.epoch_starts if epoch > old.leader_epoch]
        if not later_starts:
            return old.progress

        progress = old.progress.before(later_starts[0])
        if progress != old.progress:
            self._log.info(
                "share_progress_truncated",
                group=self._group_id,
                topic=self.names[claim.topic_id],
                partition=claim.partition,
                end_offset=later_starts[0],
            )
        return progress

    def clean_up(self, image: MetadataImage) -> None:
        """Delete the states of the topics that were missing in this call and the previous one.

        The image of a new coordinator may lack a topic that its predecessor knew.
        """
        missing = {
            topic_id
            for topic_id, name in self.names.items()
            if name not in image.unreadable
            and (name not in image.topics or image.topics[name].topic_id != topic_id)
        }
        for topic_id in sorted(missing & self._missing):
            self.remove_topic(topic_id)
        self._missing = missing - self._missing

    def _put(self, topic_id: str, partition: int, state: PartitionState) -> None:
        self._store.add([(self._key_of(topic_id, partition), encode_state(state))])
        self._states.setdefault(topic_id, {})[partition] = state

    def _key_of(self, topic_id: str, partition: int) -> bytes:
        return KindKey(PARTITION_KEY, self._group_id, f"{topic_id}:{partition}").encode()

    def _keys_of(self, topic_id: str) -> Iterator[bytes]:
        """Yield the topic's key last: an interrupted deletion must leave no state without it."""
        for partition in self._states.get(topic_id, ()):
            yield self._key_of(topic_id, partition)
        yield KindKey(TOPIC_KEY, self._group_id, topic_id).encode()
