"""The committed offsets of one group.

Only the methods `apply` and `update` of the class `CommittedOffsets` change the offsets. A commit
is pending until its records in `__consumer_offsets` are acknowledged, or until its transaction
ends. The class counts the pending commits of each partition. An offset with a pending commit must
not expire.

Each offset is stored with the id of its topic. Clients therefore never get the offset of a deleted
topic, even before the tombstone of that offset is written.

Source: Kafka `GroupMetadata.offsets`, `GroupMetadataManager.getOffsets`.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

from duolog_protocol.broker.activity_messages import OffsetHistory
from duolog_protocol.broker.group_messages import UNKNOWN_OFFSET, CommittedOffset
from duolog_protocol.error_codes import KafkaErrorCode

from .commits import Commit
from .offset_memory import CommitSource, OffsetMemory
from .offsets_topic_records import NO_LEADER_EPOCH, NO_TOPIC_ID, OffsetValue
from .partition_names import PartitionName, TopicIds


class CommittedOffsets:
    """The committed offsets of one group."""

    __slots__ = ("_changed_ms", "_decoded", "_memory", "_newest", "_pending")

    def __init__(self) -> None:
        self._decoded: dict[PartitionName, OffsetValue] = {}
        self._changed_ms: dict[PartitionName, int] = {}
        self._newest: Commit | None = None
        """The last commit, if `_decoded` lacks it. The next one usually replaces it unread."""
        self._pending: dict[PartitionName, int] = {}
        """Number of pending commits of each partition that has any."""
        self._memory: OffsetMemory | None = None
        """Created on first use: a broker can load many groups that no longer commit."""

    @property
    def _values(self) -> dict[PartitionName, OffsetValue]:
        self._decode()
        return self._decoded

    def _decode(self) -> None:
        if self._newest is not None:
            self._newest.store(self._decoded, self._changed_ms, self._memory or self._new_memory())
            self._newest = None

    def _new_memory(self) -> OffsetMemory:
        self._memory = OffsetMemory()
        return self._memory

    def __bool__(self) -> bool:
        """Whether the group has offsets or pending commits."""
        return bool(self._newest or self._decoded or self._pending)

    def __contains__(self, partition: PartitionName) -> bool:
        """Whether the partition has an offset or a pending commit."""
        return partition in self._values or partition in self._pending

    def apply(self, partition: PartitionName, value: OffsetValue | None) -> None:
        """Set the offset of a partition; None deletes it."""
        if value is None:
            self._values.pop(partition, None)
            self._changed_ms.pop(partition, None)
        else:
            old = self._values.get(partition)
            self._decoded[partition] = value
            if old is None or old.offset != value.offset:
                self._changed_ms[partition] = value.commit_timestamp_ms

    def note_transactional(
        self, partition: PartitionName, new: OffsetValue, source: CommitSource, now_ms: int
    ) -> None:
        """Remember the commit of a transaction, before `apply` sets its offset."""
        old = self._values.get(partition)
        memory = self._memory or self._new_memory()
        memory.on_committed(source, now_ms)
        if old is not None and 0 <= new.offset < old.offset and old.topic_id == new.topic_id:
            memory.on_went_back(partition, old.offset, new.offset, source, now_ms)

    def note_log_starts(self, starts: Mapping[PartitionName, int], now_ms: int) -> int:
        """Remember the offsets that these log starts have passed. Returns the cost of the call."""
        values = self._values
        visited = min(values, starts, key=len)
        for partition in visited:
            value = values.get(partition)
            if value is not None and 0 <= value.offset < starts.get(partition, 0):
                memory = self._memory or self._new_memory()
                memory.on_deleted(partition, value.offset, starts[partition], now_ms)
        return len(visited)

    def history(self, group_id: str, now_ms: int) -> OffsetHistory:
        """Return the recent committers and events. `now_ms` counts from 1970."""
        self._decode()
        return (self._memory or OffsetMemory()).describe(group_id, now_ms)

    def change_times(self) -> Mapping[PartitionName, int]:
        """Return when each offset last changed, in ms since 1970. Repeating it is no change."""
        self._decode()
        return self._changed_ms

    def update(self, commit: Commit) -> None:
        """Set the offsets of several partitions."""
        if self._newest is not None and not commit.replace(self._newest):
            self._decode()
        self._newest = commit
        if not commit.is_repeated:
            self._decode()  # a layout takes more memory than its offsets

    @property
    def count(self) -> int:
        """Number of partitions with an offset."""
        return len(self._values)

    def has_pending(self, partitions: Iterable[PartitionName] | None) -> bool:
        """Return whether any of these partitions has a pending commit. None selects all."""
        if partitions is None:
            return bool(self._pending)
        return not self._pending.keys().isdisjoint(partitions)

    def add_pending(self, partitions: Iterable[PartitionName]) -> None:
        """Add one pending commit to each of these partitions, which are all different."""
        pending = self._pending
        if not pending:
            self._pending = dict.fromkeys(partitions, 1)
            return
        for partition in partitions:
            pending[partition] = pending.get(partition, 0) + 1

    def remove_pending(self, partitions: Collection[PartitionName]) -> None:
        """Remove one pending commit from each partition, after its success or failure."""
        pending = self._pending
        if len(pending) == len(partitions) == sum(pending.values()):
            pending.clear()  # it was the only commit
            return
        for partition in partitions:
            if left := pending.pop(partition) - 1:
                pending[partition] = left

    def get(self, partition: PartitionName) -> OffsetValue | None:
        """Return the committed offset of a partition, None if it has none."""
        return self._values.get(partition)

    def partitions(self) -> list[PartitionName]:
        """Return the sorted partitions with an offset or a pending commit."""
        return sorted(self._values.keys() | self._pending.keys())

    def select(self, is_wanted: Callable[[str, OffsetValue], bool]) -> list[PartitionName]:
        """Return the partitions whose topic and offset match, except those with pending commits."""
        return [
            partition
            for partition, value in self._values.items()
            if is_wanted(partition[0], value) and partition not in self._pending
        ]

    def are_all_among(self, partitions: Iterable[PartitionName]) -> bool:
        """Whether no other partition has an offset or a pending commit."""
        return (self._values.keys() | self._pending.keys()) <= set(partitions)

    def fetch(
        self,
        partitions: Iterable[PartitionName] | None,
        id_of: TopicIds,
        is_unstable: Callable[[str, int], bool],
    ) -> tuple[CommittedOffset, ...]:
        """Return the offsets of these partitions. None selects all partitions with an offset.

        An unstable partition has the error UNSTABLE_OFFSET_COMMIT instead of an offset.
        """
        if partitions is None:
            partitions = sorted(
                key
                for key, value in self._values.items()
                if not is_orphan(value.topic_id, id_of(key[0]))
            )
        return tuple([self._fetch(*each, id_of, is_unstable) for each in partitions])

    def _fetch(
        self, topic: str, number: int, id_of: TopicIds, is_unstable: Callable[[str, int], bool]
    ) -> CommittedOffset:
        if is_unstable(topic, number):
            return no_offset(topic, number, KafkaErrorCode.UNSTABLE_OFFSET_COMMIT)
        value = self._values.get((topic, number))
        if value is None or is_orphan(value.topic_id, id_of(topic)):
            return no_offset(topic, number)
        return CommittedOffset(topic, number, value.offset, value.leader_epoch, value.metadata, 0)


def is_orphan(stored_id: bytes, current_id: bytes | None) -> bool:
    """Return whether the topic of an offset was deleted, and perhaps created again."""
    return stored_id != current_id and (
        current_id is None or NO_TOPIC_ID not in (stored_id, current_id)
    )


def no_offset(topic: str, number: int, error_code: int = 0) -> CommittedOffset:
    """Return the result for a partition without a committed offset, or with an error."""
    return CommittedOffset(topic, number, UNKNOWN_OFFSET, NO_LEADER_EPOCH, "", int(error_code))
