"""Delayed operations: produce requests wait for acknowledgements, fetch requests for data.

`partitions.purgatory` completes each operation exactly once. Source: Kafka `DelayedProduce`,
`DelayedFetch`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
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

from ..network.response_memory import ResponseMemory
from .follower_news import appended_key
from .replica import READ_COMMITTED, Appended, Read
from .replica_manager import ReplicaManager

Answer = Callable[[Any], None]
"""Sends the response to one request; does nothing if the connection has ended."""
MAX_COLD_READS: Final = 1_000
"""Maximum number of fetches that wait for the disk thread. It is far below the limit of the disk
thread's queue, so that fetches from a stalled disk leave room for syncs and checkpoints."""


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

        def read(pieces: list[Sequence[Piece]] | None, _error: BaseException | None) -> None:
            self.pending -= 1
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

    __slots__ = ("_acks", "_answer", "_appended", "_partitions", "_replicas")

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

    def keys(self) -> list[tuple[str, int]]:
        """Return the partitions whose changes can complete the request."""
        return [(each.topic, each.partition) for each in self._partitions]

    def try_complete(self) -> bool:
        """Answer if every batch is acknowledged or has failed."""
        if len(self._appended) == 1 and not self._appended[0].error_code:  # the usual request
            (done,), key = self._appended, self._partitions[0][:2]
            code = self._replicas.acknowledgement(key, done, self._acks)
            if code is None:
                return False
            if code == 0:
                offsets = done.base_offset, done.log_append_time_ms, done.log_start_offset
                self._answer(
                    ProduceResponse((ProducePartitionResponse(*key, 0, None, *offsets, -1, -1),))
                )
                return True
        codes = self._codes()
        if None in codes:
            return False
        self._respond(codes)
        return True

    def on_expired(self) -> None:
        """Answer with REQUEST_TIMED_OUT for the batches that are not acknowledged yet."""
        self._respond(
            [KafkaErrorCode.REQUEST_TIMED_OUT if code is None else code for code in self._codes()]
        )

    def _codes(self) -> list[int | None]:
        acknowledgement, acks = self._replicas.acknowledgement, self._acks
        return [
            appended.error_code
            or acknowledgement((partition.topic, partition.partition), appended, acks)
            for partition, appended in zip(self._partitions, self._appended, strict=True)
        ]

    def _respond(self, codes: Sequence[int | None]) -> None:
        response = produce_response(self._partitions, self._appended, codes)
        if any(codes):
            self._replicas.append_errors.update([code for code in codes if code])
            response = _with_record_errors(response, self._appended)
        self._answer(response)


def produce_response(
    partitions: Sequence[ProducePartition],
    appended: Sequence[Appended],
    codes: Sequence[int | None],
) -> ProduceResponse:
    """Return the response with the given error code of each partition."""
    return ProduceResponse(
        tuple(
            [
                ProducePartitionResponse(
                    partition.topic,
                    partition.partition,
                    int(code or 0),
                    each.message,
                    -1 if code else each.base_offset,
                    each.log_append_time_ms,
                    each.log_start_offset,
                    *(each.leader if code else (-1, -1)),
                )
                for partition, each, code in zip(partitions, appended, codes, strict=True)
            ]
        )
    )


def _with_record_errors(response: ProduceResponse, appended: Sequence[Appended]) -> ProduceResponse:
    """Add the errors of single records, if there are any."""
    errors = {
        (partition.topic, partition.partition): each.record_errors
        for partition, each in zip(response.partitions, appended, strict=True)
        if each.record_errors
    }
    return RejectedRecords(response.partitions, errors) if errors else response


class DelayedFetch:
    """A fetch request of a consumer or a follower that waits for `min_bytes`."""

    __slots__ = ("_answer", "_cold_reads", "_errors", "_partitions", "_read_partition", "_request")

    def __init__(
        self,
        request: FetchRequest,
        replicas: ReplicaManager,
        cold_reads: ColdReads,
        answer: Answer,
    ) -> None:
        self._request = request
        self._partitions: Sequence[FetchPartition] = request.partitions
        self._read_partition = replicas.read
        if request.replica_id >= 0:
            self._read_partition = partial(replicas.read_as_follower, request.replica_id)
        elif request.isolation_level == READ_COMMITTED:
            self._read_partition = partial(replicas.read, only_stable=True)
        if request.rack_id and request.replica_id < 0:
            near = replicas.brokers_in(request.rack_id)
            self._read_partition = partial(self._read_partition, near=near)
        self._cold_reads = cold_reads
        self._answer = answer
        self._errors = replicas.read_errors

    def keys(self) -> list[Hashable]:
        """Return the partitions whose changes can complete the request.

        A follower reads up to the end of the log, so it waits for appends, and not for a higher
        high watermark (KAFKA-9952).
        """
        keys = [(each.topic, each.partition) for each in self._partitions]
        return [appended_key(key) for key in keys] if self._request.replica_id >= 0 else [*keys]

    def try_complete(self) -> bool:
        """Answer if `min_bytes` are available, a partition has an error, or none is requested."""
        reads, size_bytes, must_answer = self._read()
        if size_bytes < self._request.min_bytes and not must_answer and self._partitions:
            return False
        self._respond(reads)
        return True

    def on_expired(self) -> None:
        """Answer with the available records."""
        self._respond(self._read()[0])

    def _read(self) -> tuple[list[Read], int, bool]:
        left = self._request.max_bytes
        left = min(left, self._cold_reads.memory.left_bytes)
        size_bytes, must_answer = 0, False
        reads: list[Read] = []
        for partition in self._partitions:
            limit = min(left, partition.partition_max_bytes)
            found = self._read_partition(partition, max(limit, 0), min_one_batch=size_bytes == 0)
            if found.slice is not None:
                size_bytes += found.slice.size_bytes
                left -= found.slice.size_bytes
                must_answer = must_answer or found.slice.has_next_segment
            elif found.error_code or found.diverging is not None or found.preferred_replica >= 0:
                must_answer = True
            reads.append(found)
        return reads, size_bytes, must_answer

    def _respond(self, reads: list[Read]) -> None:
        """Answer from memory or page cache if possible, else after a read in the disk thread."""
        pieces: list[Sequence[Piece]] = []
        for read in reads:
            cached = () if read.slice is None else read.slice.read_cached()
            if cached is None:
                self._respond_from_disk(reads)
                return
            pieces.append(cached)
        self._send(reads, pieces)

    def _respond_from_disk(self, reads: list[Read]) -> None:
        def read_all() -> list[Sequence[Piece]]:
            return [() if read.slice is None else read.slice.read() for read in reads]

        def done(pieces: list[Sequence[Piece]] | None) -> None:
            if pieces is None:
                code = KafkaErrorCode.KAFKA_STORAGE_ERROR
                failed = [read._replace(error_code=int(code), slice=None) for read in reads]
                self._send(failed, [()] * len(reads))
            else:
                self._send(reads, pieces)

        size_bytes = sum([0 if read.slice is None else read.slice.size_bytes for read in reads])
        self._cold_reads.submit(read_all, done, size_bytes)

    def _send(self, reads: list[Read], pieces: Sequence[Sequence[Piece]]) -> None:
        for read in reads:
            if read.slice is not None and read.replica is not None:
                read.replica.sent_bytes += read.slice.size_bytes
                read.replica.sent_count += read.slice.end_offset - read.slice.start_offset
            elif read.error_code:
                self._errors[read.error_code] += 1
        self._answer(
            FetchResponse(0, tuple(map(partition_response, self._partitions, reads, pieces)))
        )


def partition_response(
    partition: FetchPartition, read: Read, pieces: Sequence[Piece]
) -> FetchPartitionResponse:
    """Return the response for one partition. Record batches are passed on unchanged."""
    leader_id, leader_epoch = read.leader if read.error_code else (-1, -1)
    return FetchPartitionResponse(
        partition.topic,
        partition.partition,
        read.error_code,
        read.high_watermark,
        read.high_watermark if read.last_stable_offset is None else read.last_stable_offset,
        read.log_start_offset,
        read.aborted,
        read.preferred_replica,
        read.diverging,
        leader_id,
        leader_epoch,
        pieces[0] if len(pieces) == 1 else b"".join(pieces),
    )
