"""Turns an OffsetCommit request into records, an update of the group's offsets, and a response.

A consumer commits the same partitions again and again. The broker therefore caches what these
requests have in common in an object of the class `Layout`: the response, and all bytes of each
record except the offset, its leader epoch and the time. The offsets of a repeated commit are
decoded only when they are read, or when another client or a lower offset follows.

For speed, the build compiles this module with mypyc.
"""

from collections.abc import Callable, Sequence
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.group_messages import (
    OffsetCommitPartition,
    OffsetCommitResponse,
    PartitionResult,
)

from ...coordinator.pure.name_caches import name_cache
from ...coordinator.pure.record_batches import record_ends
from .offset_memory import CommitSource, OffsetMemory
from .offsets_topic_records import (
    NO_TIMESTAMP,
    NO_TOPIC_ID,
    OffsetValue,
    encode_offset_key,
    encode_offset_value,
)

if TYPE_CHECKING:
    from .partition_names import PartitionName, TopicIds

POSITION: Final = Struct(">qi")
"""Offset and leader epoch, as requests and records have them."""
_KEPT_PARTITIONS: Final = 64
_KEPT_NAME_CHARS: Final = 128
_AFTER_POSITION: Final = Struct(">bq")
"""The next fields of a record: the length of its metadata, and the time."""
_EMPTY_METADATA: Final = 1
_PRECISION_MS: Final = 1000
"""Only the last commit in each such period is searched for changed positions."""
_VERSION_BYTES: Final = 2
_HEADERS_COUNT_BYTES: Final = 1


class Layout:
    """What all commits of a group for the same partitions have in common."""

    def __init__(
        self, group_id: str, names: tuple[PartitionName, ...], ids: tuple[bytes, ...]
    ) -> None:
        """`ids` has the topic id of each partition."""
        self.group_id = group_id
        self.names = names
        self.ids = ids
        self.distinct_names = dict.fromkeys(names)
        self.keys: list[bytes] = [encode_offset_key(group_id, *name) for name in names]
        self.response = OffsetCommitResponse(tuple([PartitionResult(*x, 0) for x in names]))
        self.befores: list[bytes] = []
        """The bytes of each record before its position; empty if a topic has no id."""
        self.afters: list[bytes] = []
        """The bytes of each record after its time."""
        if all(ids):
            self._cut_samples()

    def _cut_samples(self) -> None:
        for key, topic_id in zip(self.keys, self.ids, strict=True):
            value = encode_offset_value(OffsetValue(0, 0, "", 0, NO_TIMESTAMP, topic_id))
            (record,) = record_ends([(key, value)])
            start = len(record) - _HEADERS_COUNT_BYTES - len(value) + _VERSION_BYTES
            self.befores.append(record[:start])
            self.afters.append(record[start + POSITION.size + _AFTER_POSITION.size :])


_kept_layout: Final[Callable[..., Layout]] = name_cache(256)(Layout)


class _Series:
    """The times of the changes among commits that have replaced each other unread.

    All these commits come from one client, and only the first one can lower an offset.
    """

    def __init__(self, positions: Sequence[bytes], first_ms: int) -> None:
        self._positions = tuple(positions)
        self._first_positions = positions
        self.first_ms = first_ms
        self.changed_ms = [0] * len(positions)
        """For each partition: when its position last changed after the first commit, or 0."""

    def first_offset(self, at: int) -> int:
        """Return the offset that the first commit has for the partition at this index."""
        offset: int = POSITION.unpack(self._first_positions[at])[0]
        return offset

    def compare(self, positions: Sequence[bytes], time_ms: Any) -> None:
        """Note the positions that differ. `Any` lets compiled code share one object of the time."""
        new, old, changed_ms = tuple(positions), self._positions, self.changed_ms
        for at in range(len(new)):
            if new[at] != old[at]:
                changed_ms[at] = time_ms
        self._positions = new


class Commit:
    """The offsets of one request."""

    def __init__(
        self,
        layout: Layout,
        positions: Sequence[bytes],
        metadata: list[str] | None,
        now_ms: int,
        expire_ms: int,
    ) -> None:
        """`positions` has a `POSITION` for each partition. Without `metadata`, all is empty."""
        self.layout = layout
        self.is_repeated = False
        """Whether the next commit probably has the same layout."""
        self.source: CommitSource | None = None
        """The client; None if it is unknown."""
        self._positions = positions
        self._metadata = metadata
        self._now_ms = now_ms
        self._expire_ms = expire_ms
        self._series: _Series | None = None

    def replace(self, previous: Commit) -> bool:
        """Take over the times of an unread commit. Returns false if that must be stored first."""
        if previous.layout is not self.layout or previous.source is not self.source:
            return False
        if self._may_go_back_from(previous):
            return False
        series = previous._series
        if series is None:
            series = _Series(previous._positions, previous._now_ms)
        elif previous._now_ms // _PRECISION_MS != self._now_ms // _PRECISION_MS:
            series.compare(previous._positions, previous._now_ms)
        self._series = series
        return True

    def _may_go_back_from(self, previous: Commit) -> bool:
        """Big-endian positions have the order of their offsets, unless an offset is negative."""
        new: tuple[Any, ...] = tuple(self._positions)
        old: tuple[Any, ...] = tuple(previous._positions)
        for at in range(len(new)):  # noqa: SIM110 compiled code builds no iterator
            if new[at] < old[at]:
                return True
        return False

    def store(
        self,
        values: dict[PartitionName, OffsetValue],
        changed_ms: dict[PartitionName, int],
        memory: OffsetMemory,
    ) -> None:
        """Put the offsets into `values`, and the times of those that differ into `changed_ms`."""
        source = self.source
        if source is not None:
            memory.on_committed(source, self._now_ms)
        series = self._series
        if series is not None:
            series.compare(self._positions, self._now_ms)
        first_ms: Any = self._now_ms if series is None else series.first_ms
        names: tuple[Any, ...] = self.layout.names
        for at, name in enumerate(names):
            old, new = values.get(name), self._value(at)
            values[name] = new
            if old is None:
                changed_ms[name] = first_ms
            else:
                old_offset, new_offset = old.offset, new.offset
                if old_offset != new_offset:
                    changed_ms[name] = first_ms
                first_offset = new_offset if series is None else series.first_offset(at)
                is_lower = 0 <= first_offset < old_offset
                if is_lower and source is not None and old.topic_id == new.topic_id:
                    memory.on_went_back(name, old_offset, first_offset, source, first_ms)
            if series is not None and series.changed_ms[at]:
                changed_ms[name] = series.changed_ms[at]

    def values(self) -> dict[PartitionName, OffsetValue]:
        """Return the offset of each partition."""
        return {name: self._value(at) for at, name in enumerate(self.layout.names)}

    def _value(self, at: int) -> OffsetValue:
        offset, epoch = POSITION.unpack(self._positions[at])
        text = "" if self._metadata is None else self._metadata[at]
        return OffsetValue(offset, epoch, text, self._now_ms, self._expire_ms, self.layout.ids[at])

    def ends(self) -> list[bytes]:
        """Return the `record_ends`. Raises struct.error if a time does not fit into its field."""
        layout = self.layout
        if not layout.befores or self._expire_ms != NO_TIMESTAMP or self._metadata is not None:
            values = [encode_offset_value(self._value(at)) for at in range(len(layout.keys))]
            return record_ends(zip(layout.keys, values, strict=True))
        time: bytes = _AFTER_POSITION.pack(_EMPTY_METADATA, self._now_ms)
        befores, afters = layout.befores, layout.afters
        return [
            b"".join([befores[at], position, time, afters[at]])
            for at, position in enumerate(self._positions)
        ]


class Repetition:
    """Requests of one connection that differ only in their offsets, while the metadata stays."""

    def __init__(self) -> None:
        self.positions: Sequence[bytes] = ()
        """The `POSITION` of each partition in the current request."""
        self.layout: Layout | None = None
        self.source: CommitSource | None = None


def prepare_commit(
    group_id: str,
    partitions: Sequence[OffsetCommitPartition],
    id_of: TopicIds,
    now_ms: int,
    expire_ms: int,
    repetition: Repetition | None = None,
    source: CommitSource | None = None,
) -> Commit:
    """Return the change for a request. Raises struct.error if a number does not fit."""
    if repetition is not None:
        if repetition.layout is None:
            repetition.layout = _layout(group_id, partitions, id_of)
        commit = Commit(repetition.layout, repetition.positions, None, now_ms, expire_ms)
        commit.is_repeated = True
        commit.source = source
        return commit
    positions = [POSITION.pack(each.offset, each.leader_epoch) for each in partitions]
    texts: list[str] = [each.metadata or "" for each in partitions]
    layout = _layout(group_id, partitions, id_of)
    commit = Commit(layout, positions, texts if any(texts) else None, now_ms, expire_ms)
    commit.source = source
    return commit


def _layout(group_id: str, partitions: Sequence[OffsetCommitPartition], id_of: TopicIds) -> Layout:
    by_topic = {topic: id_of(topic) or NO_TOPIC_ID for topic in {x.topic for x in partitions}}
    names = tuple([(each.topic, each.partition) for each in partitions])
    ids = tuple([by_topic[each.topic] for each in partitions])
    is_kept = len(names) <= _KEPT_PARTITIONS and len(group_id) <= _KEPT_NAME_CHARS
    return _kept_layout(group_id, names, ids) if is_kept else Layout(group_id, names, ids)
