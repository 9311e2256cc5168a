"""Encoded answers to the positions of consumers, which all connections share.

Consumers that follow a topic ask for the same positions. An answer without records is valid until
its partition changes. An answer with records is kept only while the fetches that waited for these
records are answered. All answers come from `ReplicaManager.read`.
"""

from __future__ import annotations

from collections.abc import Collection
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from ..network.lanes import MAX_FRAME_BYTES, UnusualError
from .lane import Form, pack_int32

if TYPE_CHECKING:
    from duolog_protocol.broker.broker_messages import FetchPartition
    from duolog_protocol.types import TopicPartition

    from ...partitions.purgatory import Purgatory
    from ..replication.replica import Read
    from ..replication.replica_manager import ReplicaManager

_MAX_ANSWERS: Final = 8
"""Maximum number of kept answers of one partition, for each isolation level."""
_NO_PREFERRED_REPLICA: Final = -1
_pack_offsets: Final = Struct(">ihqqq").pack


def encode_answer(form: Form, number: int, offsets: tuple[int, int, int], size_bytes: int) -> bytes:
    """Encode a partition without an error up to its records.

    `offsets` are the high watermark, the last stable offset and the log start offset.
    """
    high_watermark, stable, start = offsets
    head: bytes = _pack_offsets(number, 0, high_watermark, stable, start)
    no_aborted = form.length(0)
    return head + no_aborted + pack_int32(_NO_PREFERRED_REPLICA) + form.length(size_bytes)


class Answer:
    """The answer to one position."""

    def __init__(self, encoded: bytes, read: Read, size_bytes: int) -> None:
        self.encoded = encoded
        self.read = read
        self.size_bytes = size_bytes
        """Size of the records."""


class Watched:
    """One partition, with its kept answers and the fetches that wait for it."""

    def __init__(self, owner: SharedAnswers, key: tuple[str, int]) -> None:
        self._owner = owner
        self.key: Any = key
        self.answers: list[dict[bytes, Answer]] = [{}, {}]
        """By isolation level and encoded position."""
        self.fetches: dict[object, None] = {}

    def forget_answers(self) -> None:
        """Let the next fetch read the partition again."""
        for each in self.answers:
            each.clear()

    def on_changed(self, _key: object) -> None:
        """See `purgatory.Listener`."""
        self.forget_answers()
        if self.fetches:
            self._owner.wake(self.fetches)


class SharedAnswers:
    """The watched partitions of a broker."""

    def __init__(self, replicas: ReplicaManager, purgatory: Purgatory) -> None:
        self._replicas = replicas
        self._purgatory = purgatory
        self._topics: dict[str, dict[int, Watched]] = {}
        self._woken: dict[object, None] = {}
        self._with_records: list[Watched] | None = None
        """The partitions with kept records; None unless woken fetches are being answered."""
        replicas.notifier.listen(self)

    def watched(self, topic: str, number: int) -> Watched:
        """Return a partition. Raises UnusualError if this broker has no replica of it."""
        partitions = self._topics.get(topic)
        found = None if partitions is None else partitions.get(number)
        if found is None:
            if self._replicas.get((topic, number)) is None:
                raise UnusualError
            found = self._topics.setdefault(topic, {})[number] = Watched(self, (topic, number))
        return found

    def read(
        self, watched: Watched, position: FetchPartition, encoded: bytes, level: int, form: Form
    ) -> Answer:
        """Read a position. Raises UnusualError unless all its records are few and in memory."""
        replica = self._replicas.get(watched.key)
        offset: int = position.fetch_offset
        if replica is None or not replica.has_in_memory(offset):
            raise UnusualError
        limit = min(max(position.partition_max_bytes, 0), MAX_FRAME_BYTES)
        read = self._replicas.read(position, limit, False, level != 0)
        if read.needs_answer or read.has_more or read.aborted or read.last_stable_offset is None:
            raise UnusualError
        records = b"" if read.slice is None else b"".join(read.slice.buffers)
        offsets = (read.high_watermark, read.last_stable_offset, read.log_start_offset)
        head = encode_answer(form, position.partition, offsets, len(records))
        answer = Answer(head + records + form.no_tags, read, len(records))
        kept = watched.answers[level]
        if len(kept) >= _MAX_ANSWERS:
            kept.clear()
        if not records:
            kept[encoded] = answer
            self._purgatory.notify_once(watched.key, watched)
        elif self._with_records is not None:
            kept[encoded] = answer
            self._with_records.append(watched)
            self._purgatory.notify_once(watched.key, watched)
        return answer

    def wake(self, fetches: dict[object, None]) -> None:
        """Try to answer waiting fetches, once for all changes of this turn of the event loop."""
        is_first = not self._woken
        self._woken.update(fetches)
        if is_first:
            self._replicas.defer(self._answer_woken)

    def _answer_woken(self) -> None:
        woken, self._woken = self._woken, {}
        with_records: list[Watched] = []
        self._with_records = with_records
        try:
            for fetch in woken:
                self._purgatory.on_changed(fetch)
        finally:
            self._with_records = None
            for each in with_records:
                each.forget_answers()

    def on_partitions_changed(self, keys: Collection[TopicPartition]) -> None:
        """Do nothing: consumers wait for the high watermark."""

    def on_dropped(self, key: TopicPartition) -> None:
        """Forget a deleted log, and wake its fetches."""
        partitions = self._topics.get(key.topic, {})
        watched = partitions.pop(key.partition, None)
        if not partitions:
            self._topics.pop(key.topic, None)
        if watched is not None:
            self._purgatory.cancel_notice(key, watched)
            watched.on_changed(key)
