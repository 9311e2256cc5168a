"""State of the idempotent producers of one partition; detects duplicate and missing batches.

The state has the epoch and the last five batches of each producer id. The method `check` examines a
batch before it is appended, and changes nothing. The method `replay` updates the state with a batch
that is already in the log, and never refuses a batch. It is used both in normal operation and
during recovery.

The state also has the open transactions, which determine the last stable offset.

No check depends on a clock (KAFKA-8803). The method `expire` removes idle producers. Their idle
time depends on the appends that this broker saw, not on the timestamps in the records.

The method `pack` encodes the whole state for a checkpoint; `storage/FORMAT.md` has the layout. Each
producer keeps its encoded form until its next batch, so that encoding many producers is quick.
Methods that return an iterator do their work in short slices, one for each item.

Source: KIP-98, KIP-890, Kafka `ProducerAppendInfo`, `ProducerStateManager`.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

from duolog_protocol.batches.batch_headers import (
    CONTROL_BIT,
    SEQUENCE_MODULUS,
    TRANSACTIONAL_BIT,
    BatchHeader,
)
from duolog_protocol.batches.markers import MAX_PRODUCER_EPOCH, Marker
from duolog_protocol.error_codes import KafkaErrorCode

REMEMBERED_BATCHES: Final = 5
NO_SEQUENCE: Final = -1
NO_OFFSET: Final = -1
SLICE_COUNT: Final = 5_000
"""Number of producers or snapshot rows that are processed before other work may run."""
MAX_PACKED_ENDED: Final = 1_000
"""Maximum number of ended transactions in a checkpoint. Only a recovery collects more."""
_ACTIVE: Final = -1
"""A checkpoint's idle time for a producer that has appended since the last call of `expire`."""
_COUNTS: Final = Struct(">II")
_ENDED: Final = Struct(">qq")
_HEAD: Final = Struct(">Bqqq")
_HEAD_BYTES: Final[int] = _HEAD.size
_ROW: Final = Struct(">qhiqiqiq")
_ROW_BYTES: Final[int] = _ROW.size
_pack_head: Final = _HEAD.pack
_pack_row: Final = _ROW.pack
_PRODUCER_ID_AT: Final[int] = BatchHeader._fields.index("producer_id")

ProducerEntry = tuple[int, int, int, int, int, int, int, int]
"""producer_id, producer_epoch, last_sequence, last_offset, offset_delta, timestamp_ms,
coordinator_epoch, current_txn_first_offset: one row of a snapshot. `offset_delta` is the last
offset of the batch minus its first offset."""


class Duplicate(NamedTuple):
    """The batch is already in the log: acknowledge it again with its original offsets."""

    base_offset: int
    last_offset: int
    timestamp_ms: int


def next_sequence(sequence: int, count: int = 1) -> int:
    """Return the sequence number `count` after `sequence`; 0 follows 2147483647."""
    return (sequence + count) % SEQUENCE_MODULUS


def _producer_id_of(header: tuple[Any, ...]) -> Any:
    """Return a batch's producer id, typed as `Any` for speed.

    With the type `int`, mypyc would allocate a new object each time the id is a dictionary key.
    """
    return header[_PRODUCER_ID_AT]


class _RecentBatch:
    __slots__ = ("first_sequence", "last_offset", "last_sequence", "offset_delta", "timestamp_ms")

    def __init__(
        self, first_sequence: int, last_offset: int, offset_delta: int, timestamp_ms: int
    ) -> None:
        self.first_sequence = first_sequence
        self.last_sequence = (first_sequence + offset_delta) % SEQUENCE_MODULUS
        self.last_offset = last_offset
        self.offset_delta = offset_delta
        self.timestamp_ms = timestamp_ms

    def contains(self, sequence: int) -> bool:
        """Return whether one of the batch's records has this sequence number."""
        return (sequence - self.first_sequence) % SEQUENCE_MODULUS <= self.offset_delta


class _Producer:
    __slots__ = (
        "batches",
        "coordinator_epoch",
        "current_txn_first_offset",
        "epoch",
        "idle_since_ms",
        "last_marker_ms",
        "last_marker_offset",
        "opened_ms",
        "packed",
        "was_active",
    )

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.batches: list[_RecentBatch] = []
        """The last five batches of this epoch, oldest first."""
        self.coordinator_epoch = -1
        """Coordinator epoch of the producer's last transaction marker."""
        self.last_marker_offset = NO_OFFSET
        self.last_marker_ms = -1
        self.opened_ms = -1
        """Time of the batch that opened the last transaction, for batches without a sequence."""
        self.current_txn_first_offset = NO_OFFSET
        self.idle_since_ms = 0
        """Start of the producer's idle time: the first call of `expire` after its last append.
        Valid only if `was_active` is false."""
        self.was_active = True
        """Whether the producer has appended since the last `expire`, or its idle time is
        unknown."""
        self.packed = b""
        """The producer's cached encoding for a checkpoint; empty if it has changed since."""

    def has_ended_transaction_with(self, sequence: int) -> bool:
        """Return whether a recent batch of an already ended transaction has this sequence number.

        Every remembered batch counts that is not part of the producer's open transaction.
        """
        first_offset = self.current_txn_first_offset
        for batch in self.batches:
            has_ended = first_offset == NO_OFFSET or batch.last_offset < first_offset
            if has_ended and batch.contains(sequence):
                return True
        return False

    def pack(self, producer_id: int) -> bytes:
        """Encode the producer for a checkpoint: a head, and one row for each remembered batch.

        The result is cached until the producer changes. The idle time is stored separately, because
        it changes without an append.
        """
        epoch = self.epoch
        coordinator_epoch = self.coordinator_epoch
        first_offset = self.current_txn_first_offset
        packed: bytes = _pack_head(
            max(len(self.batches), 1), self.last_marker_offset, self.last_marker_ms, self.opened_ms
        )

        for batch in self.batches:
            packed += _pack_row(
                producer_id,
                epoch,
                batch.last_sequence,
                batch.last_offset,
                batch.offset_delta,
                batch.timestamp_ms,
                coordinator_epoch,
                first_offset,
            )

        # A producer known only from a transaction marker still needs a row for its epochs.
        if not self.batches:
            packed += _pack_row(
                producer_id, epoch, NO_SEQUENCE, NO_OFFSET, 0, -1, coordinator_epoch, first_offset
            )

        self.packed = packed
        return packed


class ProducerStates:
    """The producers of one partition, least recently active first."""

    __slots__ = (
        "_ended",
        "_open",
        "_producers",
        "forgotten_count",
        "idle_changes_count",
        "max_producer_ids",
    )

    def __init__(self, max_producer_ids: int = 2**31 - 1) -> None:
        assert max_producer_ids > 0, max_producer_ids
        self.max_producer_ids = max_producer_ids
        """Maximum number of producers; above it, the least recently active one is removed."""
        self.forgotten_count = 0
        """Number of producers that were removed because of `max_producer_ids`."""
        self.idle_changes_count = 0
        """Number of calls of `expire` that have changed an idle time or removed a producer."""
        self._producers: dict[int, _Producer] = {}
        self._open: dict[int, None] = {}
        """First offsets of the open transactions, ascending."""
        self._ended: list[tuple[int, int]] = []
        """Marker offset and first offset of the transactions whose marker may be above the high
        watermark, ascending."""

    def __len__(self) -> int:
        return len(self._producers)

    def __contains__(self, producer_id: int) -> bool:
        return producer_id in self._producers

    # ---- decide --------------------------------------------------------------------------------

    def check(self, header: BatchHeader) -> Duplicate | KafkaErrorCode | None:
        """Check a client's batch before it is appended. Returns None if it may be appended.

        An older epoch is refused with INVALID_PRODUCER_EPOCH. The first sequence of a new epoch
        must be 0, and the next one in the same epoch must follow without a gap. A batch with the
        same sequence numbers as one of the last five is a duplicate. Any other batch is refused
        with OUT_OF_ORDER_SEQUENCE_NUMBER. A producer with an open transaction must not write
        outside it. An unknown producer passes, because only `rejected_batches` can judge it.
        """
        producer_id: Any = _producer_id_of(header)
        epoch = header.producer_epoch
        sequence = header.base_sequence
        producer = self._producers.get(producer_id)
        if producer is None:
            return None

        if epoch < producer.epoch:
            return KafkaErrorCode.INVALID_PRODUCER_EPOCH
        if producer.current_txn_first_offset != NO_OFFSET and not header.is_transactional:
            return KafkaErrorCode.INVALID_TXN_STATE
        if epoch != producer.epoch:
            return None if sequence == 0 else KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER

        batches = producer.batches
        expected = (batches[-1].last_sequence + 1) % SEQUENCE_MODULUS if batches else 0
        if sequence == expected:
            return None

        # When librdkafka aborts a transaction, it reuses the sequence numbers of batches whose
        # response it has missed. The new batch is no retry, although it looks like one. This error
        # makes the producer abort, and continue in a new epoch (KIP-360).
        if header.is_transactional and producer.has_ended_transaction_with(sequence):
            return KafkaErrorCode.UNKNOWN_PRODUCER_ID

        # A retry must get the offsets of its first copy.
        last_sequence = next_sequence(sequence, header.last_offset_delta)
        for batch in batches:
            if batch.first_sequence == sequence and batch.last_sequence == last_sequence:
                return Duplicate(
                    batch.last_offset - batch.offset_delta, batch.last_offset, batch.timestamp_ms
                )
        return KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER

    def check_epochs(self, header: BatchHeader, marker: Marker | None) -> KafkaErrorCode | None:
        """Check the epochs of a coordinator's batch: a transaction marker, or committed offsets."""
        producer = self._producers.get(header.producer_id)
        if producer is None:
            return None
        if header.producer_epoch < producer.epoch:
            return KafkaErrorCode.INVALID_PRODUCER_EPOCH
        if marker is not None and marker.coordinator_epoch < producer.coordinator_epoch:
            return KafkaErrorCode.TRANSACTION_COORDINATOR_FENCED
        return None

    def is_late_marker(self, marker: Marker) -> bool:
        """Return whether a transaction marker arrives after the producer's next transaction began.

        Such a marker would end the wrong transaction. In version 2 of transactions (KIP-890), a
        marker has the producer epoch of the next transaction, so it is late if a transaction is
        open in that epoch. The highest epoch is exempt, because no transaction can follow it.
        """
        epoch = marker.producer_epoch
        return epoch < MAX_PRODUCER_EPOCH and self.is_in_transaction(marker.producer_id, epoch)

    def is_fenced(self, producer_id: int, epoch: int) -> bool:
        """Return whether the partition knows a newer epoch of the producer."""
        producer = self._producers.get(producer_id)
        return producer is not None and epoch < producer.epoch

    # ---- replay --------------------------------------------------------------------------------

    def replay(self, header: BatchHeader) -> None:
        """Update a producer's state with a batch that is in the log, live or during recovery.

        A new epoch discards the remembered batches of the producer, but not its open transaction:
        only a transaction marker ends that.
        """
        producer_id: Any = _producer_id_of(header)
        if producer_id < 0:
            return

        # Removing and adding the producer keeps the dictionary ordered by the last append.
        producers = self._producers
        producer = producers.pop(producer_id, None)
        if producer is None:
            producer = _Producer(header.producer_epoch)
        elif producer.epoch != header.producer_epoch:
            producer.epoch = header.producer_epoch
            producer.batches = []
        producers[producer_id] = producer

        # The producer's idle time starts over, and its cached encoding is out of date.
        producer.was_active = True
        producer.packed = b""

        # A transaction's first batch opens it, and its marker ends it.
        if header.attributes & (TRANSACTIONAL_BIT | CONTROL_BIT):
            self._replay_transaction(producer, header)

        # The last batches are remembered to recognize retries. Coordinators write no sequences.
        sequence = header.base_sequence
        delta = header.last_offset_delta
        if sequence != NO_SEQUENCE:
            last_offset = header.base_offset + delta
            producer.batches.append(
                _RecentBatch(sequence, last_offset, delta, header.max_timestamp)
            )
            if len(producer.batches) > REMEMBERED_BATCHES:
                del producer.batches[0]

        if len(producers) > self.max_producer_ids:
            self._forget_idlest()

    def _replay_transaction(self, producer: _Producer, header: BatchHeader) -> None:
        first_offset = producer.current_txn_first_offset
        if header.is_control:
            producer.last_marker_offset = header.base_offset
            producer.last_marker_ms = header.max_timestamp
            producer.current_txn_first_offset = NO_OFFSET
            if first_offset != NO_OFFSET:
                del self._open[first_offset]
                self._ended.append((header.base_offset, first_offset))
        elif first_offset == NO_OFFSET and header.records_count:
            # Compaction keeps an empty batch for its sequence, but may remove its marker.
            producer.current_txn_first_offset = header.base_offset
            producer.opened_ms = header.max_timestamp
            self._open[header.base_offset] = None

    def replay_marker(self, header: BatchHeader, coordinator_epoch: int) -> int:
        """Record a marker. Returns the first offset of its transaction, -1 if none was open."""
        producer = self._producers.setdefault(header.producer_id, _Producer(header.producer_epoch))
        first_offset = producer.current_txn_first_offset
        producer.coordinator_epoch = coordinator_epoch
        self.replay(header)
        return first_offset

    def expire(self, now_ms: int, producer_id_expiration_ms: int) -> int:
        """Remove the producers that were idle for `producer_id_expiration_ms`; returns how many.

        Idle time counts from the first call after the last append, so that `replay` needs no clock.
        A producer is therefore removed late by less than two intervals between calls, and never
        early. A producer with an open transaction is kept. Checkpoints store the times, so `now_ms`
        must continue after a restart: a jump between two runs counts as idle time.
        """
        expired = []
        has_changed = False
        for producer_id, producer in self._producers.items():
            # The idle time starts over after an append, and if the clock was set back.
            if producer.was_active or producer.idle_since_ms > now_ms:
                has_changed = True
                producer.was_active = False
                producer.idle_since_ms = now_ms
            elif (
                now_ms - producer.idle_since_ms >= producer_id_expiration_ms
                and producer.current_txn_first_offset == NO_OFFSET
            ):
                expired.append(producer_id)

        for producer_id in expired:
            del self._producers[producer_id]
        if has_changed or expired:
            # This shows that the checkpoint is out of date, although the log has not grown.
            self.idle_changes_count += 1
        return len(expired)

    # ---- transactions --------------------------------------------------------------------------

    @property
    def first_open_transaction_offset(self) -> int | None:
        """First offset of the oldest open transaction; None if there is none."""
        return next(iter(self._open), None)

    def last_stable_offset(self, high_watermark: int) -> int:
        """Return the offset below which all transactions have a marker below the high watermark."""
        if not self._open and not self._ended:
            return high_watermark
        self.on_high_watermark(high_watermark)
        first_open = next(iter(self._open), high_watermark)
        return min(high_watermark, first_open, *[first for _, first in self._ended])

    def on_high_watermark(self, high_watermark: int) -> None:
        """Forget the transactions whose marker is below the high watermark."""
        if self._ended:
            del self._ended[: bisect_left(self._ended, (high_watermark, NO_OFFSET))]

    def has_transaction_idle_since(self, wall_ms: int) -> bool:
        """Return whether some open transaction has had no batch since the time `wall_ms`."""
        if not self._open:
            return False

        for producer in self._producers.values():
            last_ms = producer.batches[-1].timestamp_ms if producer.batches else producer.opened_ms
            if producer.current_txn_first_offset != NO_OFFSET and 0 <= last_ms < wall_ms:
                return True
        return False

    def is_in_transaction(self, producer_id: int, epoch: int) -> bool:
        """Return whether the producer has an open transaction in this epoch."""
        producer = self._producers.get(producer_id)
        return (
            producer is not None
            and producer.epoch == epoch
            and producer.current_txn_first_offset != NO_OFFSET
        )

    def last_marker_offset(self, producer_id: int) -> int:
        """Return the offset of a producer's last transaction marker; -1 if none is known."""
        producer = self._producers.get(producer_id)
        return NO_OFFSET if producer is None else producer.last_marker_offset

    def last_timestamp_ms(self, producer_id: int) -> int:
        """Return the timestamp of a known producer's last batch or last transaction marker."""
        producer = self._producers[producer_id]
        if producer.batches and producer.batches[-1].last_offset > producer.last_marker_offset:
            return producer.batches[-1].timestamp_ms
        return producer.last_marker_ms

    # ---- for compaction ------------------------------------------------------------------------

    def last_batches(self, durable_end_offset: int = 2**63 - 1) -> dict[int, tuple[int, int]]:
        """Map producer ids to the last offset of the newest batch (-1 if unknown) and the epoch.

        Compaction keeps these batches, even without records: a restart restores the sequence
        numbers from them. A producer without sequence numbers, as in `__consumer_offsets`, has its
        last marker instead. A batch below `durable_end_offset` is preferred, because a power
        failure would make it the newest again.
        """
        last_batches: dict[int, tuple[int, int]] = {}
        for producer_id, producer in self._producers.items():
            batches = producer.batches
            offset = batches[-1].last_offset if batches else producer.last_marker_offset
            for batch in batches:
                if batch.last_offset < durable_end_offset:
                    offset = batch.last_offset
            last_batches[producer_id] = offset, producer.epoch
        return last_batches

    # ---- snapshots and checkpoints -------------------------------------------------------------

    def snapshot(self) -> list[ProducerEntry]:
        """Return the rows of a producer snapshot: each producer's recent batches, oldest first."""
        rows: list[ProducerEntry] = []
        for producer_id, producer in self._producers.items():
            transaction_fields = (producer.coordinator_epoch, producer.current_txn_first_offset)
            rows.extend(
                (
                    producer_id,
                    producer.epoch,
                    batch.last_sequence,
                    batch.last_offset,
                    batch.offset_delta,
                    batch.timestamp_ms,
                    *transaction_fields,
                )
                for batch in producer.batches
            )

            # A producer known only from a transaction marker still needs a row for its epochs. The
            # four fields that describe a batch get placeholders.
            if not producer.batches:
                rows.append(
                    (
                        producer_id,
                        producer.epoch,
                        NO_SEQUENCE,
                        NO_OFFSET,
                        0,
                        -1,
                        *transaction_fields,
                    )
                )
        return rows

    def packed_snapshot(self) -> list[bytes]:
        """Return the rows of a producer snapshot, encoded as in its file, in several chunks."""
        packed = self._packed_producers()
        pieces = []
        for start in range(0, len(packed), SLICE_COUNT):  # reuses the memory of the short copies
            rows = [producer[_HEAD_BYTES:] for producer in packed[start : start + SLICE_COUNT]]
            pieces.append(b"".join(rows))
        return pieces

    def prepare_pack(self) -> Iterator[None]:
        """Encode the changed producers ahead of a checkpoint, yielding so that appends can run."""
        changed = [key for key, producer in self._producers.items() if not producer.packed]
        yield None
        for start in range(0, len(changed), SLICE_COUNT):
            for producer_id in changed[start : start + SLICE_COUNT]:
                producer = self._producers.get(producer_id)
                if producer is not None:
                    producer.pack(producer_id)
            yield None

    def pack(self) -> bytes:
        """Encode the state of all producers for a checkpoint. `unpacking` decodes it."""
        idle_times = [
            _ACTIVE if producer.was_active else producer.idle_since_ms
            for producer in self._producers.values()
        ]
        ended = self._ended[-MAX_PACKED_ENDED:]
        pieces = [_COUNTS.pack(len(idle_times), len(ended))]
        pieces += [_ENDED.pack(marker_offset, first) for marker_offset, first in ended]
        pieces.append(Struct(f">{len(idle_times)}q").pack(*idle_times))
        pieces += self._packed_producers()
        return b"".join(pieces)

    def _packed_producers(self) -> list[bytes]:
        return [producer.packed or producer.pack(key) for key, producer in self._producers.items()]

    def unpacking(self, data: bytes) -> Iterator[None]:
        """Load the state from a checkpoint, yielding often so that other work can run.

        `data` comes from `pack`. It starts with the numbers of producers and of recently ended
        transactions. Then come those transactions, the idle time of each producer, and the
        producers. An ended transaction is needed because it holds back the last stable offset until
        the high watermark passes its marker.
        """
        yield from self._clearing()
        producers_count, ended_count = _COUNTS.unpack_from(data)
        position = _COUNTS.size + ended_count * _ENDED.size
        self._ended = list(_ENDED.iter_unpack(data[_COUNTS.size : position]))

        idle_times = Struct(f">{producers_count}q")
        idle_since = idle_times.unpack_from(data, position)
        position += idle_times.size

        # Each producer is a head and a row per recent batch. Its first byte counts the rows.
        rows_count = 0
        for idle_since_ms in idle_since:
            end = position + _HEAD_BYTES + data[position] * _ROW_BYTES
            self._unpack_producer(data[position:end], idle_since_ms)
            rows_count += data[position]
            position = end
            if rows_count >= SLICE_COUNT:
                rows_count = 0
                yield None

        assert position == len(data), (position, len(data))
        self._find_open_transactions()

    def _unpack_producer(self, packed: bytes, idle_since_ms: int) -> None:
        producer = None
        for row in _ROW.iter_unpack(packed[_HEAD_BYTES:]):
            producer = self._load_row(row)
        assert producer is not None, packed

        _, marker_offset, marker_ms, opened_ms = _HEAD.unpack_from(packed)
        producer.last_marker_offset = marker_offset
        producer.last_marker_ms = marker_ms
        producer.opened_ms = opened_ms
        producer.was_active = idle_since_ms == _ACTIVE
        producer.idle_since_ms = idle_since_ms
        producer.packed = packed

    def load(self, entries: Sequence[ProducerEntry]) -> None:
        """Replace the state of all producers with a snapshot, without yielding to other work."""
        for _ in self.loading(entries):
            pass

    def loading(self, entries: Sequence[ProducerEntry]) -> Iterator[None]:
        """Replace the state of all producers with a snapshot, yielding so that other work can run.

        A snapshot that Kafka wrote has one row per producer, and therefore only its last batch.
        """
        yield from self._clearing()
        for start in range(0, len(entries), SLICE_COUNT):
            if start:
                yield None
            for row in entries[start : start + SLICE_COUNT]:
                self._load_row(row)
        self._find_open_transactions()

    def _load_row(self, row: ProducerEntry) -> _Producer:
        producer_id, epoch, last_sequence, last_offset, delta, time_ms, coordinator, first = row
        producer = self._producers.get(producer_id)
        if producer is None or producer.epoch != epoch:
            producer = self._producers[producer_id] = _Producer(epoch)
        producer.coordinator_epoch = coordinator
        producer.current_txn_first_offset = first
        producer.packed = b""

        if last_sequence != NO_SEQUENCE:
            first_sequence = (last_sequence - delta) % SEQUENCE_MODULUS
            producer.batches.append(_RecentBatch(first_sequence, last_offset, delta, time_ms))
            if len(producer.batches) > REMEMBERED_BATCHES:
                del producer.batches[0]
        return producer

    def _clearing(self) -> Iterator[None]:
        """Forget all producers, yielding often so that other work can run.

        The list of open transactions is kept, so they still limit the last stable offset.
        """
        while len(self._producers) > SLICE_COUNT:
            for _ in range(SLICE_COUNT):
                self._producers.popitem()
            yield None
        self._producers.clear()
        self._ended.clear()

    def _find_open_transactions(self) -> None:
        first_offsets = {producer.current_txn_first_offset for producer in self._producers.values()}
        self._open = dict.fromkeys(sorted(first_offsets - {NO_OFFSET}))

    def _forget_idlest(self) -> None:
        """Remove the least recently active producer that has no open transaction."""
        for producer_id, producer in self._producers.items():
            if producer.current_txn_first_offset == NO_OFFSET:
                del self._producers[producer_id]
                self.forgotten_count += 1
                return
