"""Delayed operations: produce requests wait for acknowledgements, fetch requests for data.

`partitions.purgatory` completes each operation exactly once. Source: Kafka `DelayedProduce`,
`DelayedFetch`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final

from duolog_protocol.broker.broker_messages import (
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
    ProducePartition,
    ProducePartitionResponse,
    ProduceResponse,
)
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import StorageError
from duolog_protocol.kafka.conversions import RejectedRecords
from duolog_runtime.disk import DiskExecutor

from ...storage.damage import DamagedReadError
from ..network.response_memory import ResponseMemory
from .follower_news import appended_key
from .replica import READ_COMMITTED, Appended, Read
from .replica_manager import ReplicaManager

Answer = Callable[[Any], None]
"""Sends the response to one request; does nothing if the connection has ended."""
MAX_COLD_READS: Final = 1_000
"""Maximum number of fetches that wait for the disk thread. It is far below the limit of the disk
thread's queue, so that fetches from a stalled disk leave room for syncs and checkpoints."""
_key_of: Final = itemgetter(0, 1)
_new: Final = tuple.__new__


class ColdReads:
    """Reads records that are not in memory, in the disk thread; limits the number of reads.

    `memory` limits the size of fetch responses.
    """

    __slots__ = ("_disk", "_max_pending", "memory", "pending")

    def __init__(
        self,
        disk: DiskExecutor,
        max_pending: int = MAX_COLD_READS,
        memory: ResponseMemory | None = None,
    ) -> None:
        self._disk = disk
        self._max_pending = max_pending
        self.memory = memory or ResponseMemory()
        self.pending = 0

    def submit(
        self,
        work: Callable[[], list[Sequence[Piece]]],
        done: Callable[[list[Sequence[Piece]] | None], None],
        size_bytes: int = 0,
    ) -> None:
        """Read `size_bytes` in the disk thread.

        `done` gets None if the read fails or too many reads wait.
        """
        if self.pending >= self._max_pending:
            done(None)
            return

        def read(pieces: list[Sequence[Piece]] | None, error: BaseException | None) -> None:
            self.pending -= 1
            if isinstance(error, DamagedReadError):
                error.report()
            self.memory.give_back(size_bytes)
            done(pieces)

        self.pending += 1
        self.memory.take(size_bytes)
        try:
            self._disk.submit(work, read)
        except StorageError:
            read(None, None)


class DelayedProduce:
    """A produce request whose batches are appended but not acknowledged."""

    __slots__ = (
        "_acks",
        "_answer",
        "_appended",
        "_done",
        "_has_errors",
        "_partitions",
        "_replicas",
    )

    def __init__(
        self,
        partitions: Sequence[ProducePartition],
        appended: Sequence[Appended],
        acks: int,
        replicas: ReplicaManager,
        answer: Answer,
    ) -> None:
        self._partitions = partitions
        self._acks = acks
        self._appended = appended
        self._replicas = replicas
        self._answer = answer
        self._has_errors = False
        self._done: list[ProducePartitionResponse] = []
        """The answers for the first partitions. No change makes the request check them again."""

    def keys(self) -> list[tuple[str, int]]:
        """Return the partitions whose changes can complete the request."""
        return [*map(_key_of, self._partitions)]

    def try_complete(self, missing_code: int | None = None) -> bool:
        """Answer if every batch is acknowledged or has failed; the others get `missing_code`."""
        done, partitions = self._done, self._partitions
        while (at := len(done)) < len(partitions):
            key, appended = partitions[at][:2], self._appended[at]
            failure, message, offset, _, time_ms, start, leader, _ = appended
            code = failure or self._replicas.acknowledgement(key, appended, self._acks)
            if code == 0:
                result = 0, message, offset, time_ms, start, -1, -1
            elif (code := code or missing_code) is None:
                return False
            else:
                result = int(code), message, -1, time_ms, start, *leader
                self._replicas.append_errors[code] += 1
                self._has_errors = True
            done.append(_new(ProducePartitionResponse, key + result))
        response = _new(ProduceResponse, (tuple(done),))
        self._answer(
            _with_record_errors(response, self._appended) if self._has_errors else response
        )
        return True

    def on_expired(self) -> None:
        """Answer with REQUEST_TIMED_OUT for the batches that are not acknowledged yet."""
        self.try_complete(KafkaErrorCode.REQUEST_TIMED_OUT)


def _with_record_errors(response: ProduceResponse, appended: Sequence[Appended]) -> ProduceResponse:
    """Add the errors of single records, if there are any."""
    errors = {
        (partition.topic, partition.partition): each.record_errors
        for partition, each in zip(response.partitions, appended, strict=True)
        if each.record_errors
    }
    return RejectedRecords(response.partitions, errors) if errors else response


class DelayedFetch:
    """A fetch request that waits for `min_bytes`.

    It reads all partitions of the request. `consumer_fetches` and `follower_fetches` restrict it to
    the partitions with changes.
    """

    __slots__ = (
        "_answer",
        "_cold_reads",
        "_counted",
        "_errors",
        "_missing_bytes",
        "_only_stable",
        "_read_partition",
        "_request",
    )

    def __init__(
        self,
        request: FetchRequest,
        replicas: ReplicaManager,
        cold_reads: ColdReads,
        answer: Answer,
    ) -> None:
        self._request = request
        self._missing_bytes = request.min_bytes
        if request.min_bytes > request.max_bytes:
            self._missing_bytes = min(request.min_bytes, max(request.max_bytes, 1))
        self._counted: dict[FetchPartition, FetchPartition] = {}
        """For each position: the offset and the room after the records that were counted."""
        self._only_stable = request.isolation_level == READ_COMMITTED
        self._read_partition: Callable[[FetchPartition, int, bool, bool], Read] = replicas.read
        if request.replica_id >= 0:
            self._read_partition = lambda position, limit, is_first, _: replicas.read_as_follower(
                request.replica_id, position, limit, min_one_batch=is_first
            )
        elif request.rack_id:
            self._read_partition = partial(replicas.read, near=replicas.brokers_in(request.rack_id))
        self._cold_reads = cold_reads
        self._answer = answer
        self._errors = replicas.read_errors

    def keys(self) -> list[Hashable]:
        """Return the partitions whose changes can complete the request.

        A follower reads up to the end of the log, so it waits for appends, and not for a higher
        high watermark (KAFKA-9952).
        """
        keys = [each[:2] for each in self._request.partitions]
        return [appended_key(key) for key in keys] if self._request.replica_id >= 0 else [*keys]

    def try_complete(self) -> bool:
        """Answer if `min_bytes` are available, a partition has an error, or none is requested."""
        if not self._request.partitions:
            self._missing_bytes = 0
        return self._answer_if_enough(self._request.partitions)

    def on_expired(self) -> None:
        """Answer with the available records."""
        self._missing_bytes = 0
        self._answer_if_enough(())

    def _positions(self) -> Sequence[FetchPartition]:
        """Return the positions to read, in the order in which they get room in the response."""
        return self._request.partitions

    def _on_idle(self, _position: FetchPartition, _read: Read, /) -> bool:
        """Return whether `_send` does not need this position, which is at the end of the log."""
        return False

    def _room_bytes(self) -> int:
        """Return the maximum size of the records in the response."""
        request = self._request
        return self._cold_reads.memory.room_bytes(request.min_bytes, request.max_bytes)

    def _count(self, changed: Iterable[FetchPartition]) -> bool:
        """Count the records that are new since the last call. Returns whether the wait is over."""
        for position in changed:
            rest = self._counted.get(position, position)
            topic, partition, epoch, _, _, _, room = rest
            limit = max(min(room, self._missing_bytes), 0)
            read = self._read_partition(
                rest, limit, room > 0 or rest is position, self._only_stable
            )
            found = read.slice
            if found is None:
                if read.needs_answer:
                    return True
                continue
            # A batch that does not fit counts with its part within the limit, as in Kafka.
            size_bytes = max(found.size_bytes, limit) if read.has_more else found.size_bytes
            self._missing_bytes -= size_bytes if rest is position else min(size_bytes, room)
            if self._missing_bytes <= 0 or found.has_next_segment:
                return True
            self._counted[position] = FetchPartition(
                topic, partition, epoch, found.end_offset, -1, -1, room - size_bytes
            )
        return False

    def _answer_if_enough(self, changed: Iterable[FetchPartition]) -> bool:
        """Answer if the wait is over. Only the `changed` positions can have ended it."""
        is_over = self._missing_bytes <= 0
        # A follower gets each record at once, because a producer may wait for it.
        if not is_over and self._request.min_bytes > 1 and self._request.replica_id < 0:
            if not self._count(changed):
                return False
            is_over = True
        left, is_empty = self._room_bytes(), True
        positions: list[FetchPartition] = []
        reads: list[Read] = []
        for position in self._positions():
            limit = position.partition_max_bytes
            limit = limit if 0 <= limit <= left else max(min(limit, left), 0)
            read = self._read_partition(position, limit, is_empty, self._only_stable)
            if read.slice is not None:
                left -= read.slice.size_bytes
                is_empty, is_over = False, True
            elif read.needs_answer:
                is_over = True
            elif not read.has_more and self._on_idle(position, read):
                continue
            positions.append(position)
            reads.append(read)
        if is_over:
            self._respond(positions, reads)
        return is_over

    def _respond(self, positions: list[FetchPartition], reads: list[Read]) -> None:
        """Answer from memory or page cache if possible, else after a read in the disk thread."""
        pieces: list[Sequence[Piece]] = []
        for read in reads:
            cached = () if read.slice is None else read.slice.read_cached()
            if cached is None:
                self._respond_from_disk(positions, reads)
                return
            pieces.append(cached)
        self._on_read(positions, reads, pieces)

    def _respond_from_disk(self, positions: list[FetchPartition], reads: list[Read]) -> None:
        def read_all() -> list[Sequence[Piece]]:
            return [() if read.slice is None else read.slice.read() for read in reads]

        size_bytes = sum([0 if read.slice is None else read.slice.size_bytes for read in reads])
        self._cold_reads.submit(read_all, partial(self._on_read, positions, reads), size_bytes)

    def _on_read(
        self,
        positions: list[FetchPartition],
        reads: list[Read],
        pieces: list[Sequence[Piece]] | None,
    ) -> None:
        if pieces is None:
            code = int(KafkaErrorCode.KAFKA_STORAGE_ERROR)
            reads = [read._replace(error_code=code, slice=None) for read in reads]
            pieces = [()] * len(reads)
        for read in reads:
            found, replica = read.slice, read.replica
            if found is not None and replica is not None:
                replica.sent_bytes += found.size_bytes
                replica.sent_count += found.end_offset - found.start_offset
            elif read.error_code:
                self._errors[read.error_code] += 1
        self._send(positions, [*map(partition_response, positions, reads, pieces)])

    def _send(
        self, _positions: Sequence[FetchPartition], found: list[FetchPartitionResponse], /
    ) -> None:
        self._answer(FetchResponse(0, tuple(found)))


def partition_response(
    partition: FetchPartition, read: Read, pieces: Sequence[Piece]
) -> FetchPartitionResponse:
    """Return the response for one partition. Record batches are passed on unchanged."""
    code, end, start, _, leader, diverging, _, stable, aborted, preferred, _ = read
    leader_id, epoch = leader if code else (-1, -1)
    stable = end if stable is None else stable
    records = pieces[0] if len(pieces) == 1 else b"".join(pieces)
    rest = code, end, stable, start, aborted, preferred, diverging, leader_id, epoch, records
    return _new(FetchPartitionResponse, partition[:2] + rest)
