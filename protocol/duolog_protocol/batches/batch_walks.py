"""Passes the records of a batch to the per-record loops, one decompressed chunk at a time.

These loops are in the module `record_walk`. They validate records, or select them for compaction.

A compressed batch of a megabyte can decompress to gigabytes. The generators here therefore yield
after each chunk, so that their caller can let other work run. They hold only a limited number of
bytes in memory.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final

from ..checksums import Buffer
from ..errors import InvalidRecordError
from .batch_headers import (
    CODEC_MASK,
    HEADER_BYTES,
    LOG_APPEND_TIME,
    LOG_OVERHEAD_BYTES,
    BatchHeader,
    CorruptBatchError,
)
from .compression import CHUNK_BYTES, Codec, decompress_in_chunks
from .record_walk import Walk

type WalkSteps[T] = Generator[int, None, T]
"""Work in short steps, with a result. A step yields the number of bytes that it has processed."""
Chunks = Iterable[tuple[bytes, bool]]
"""Uncompressed records in pieces, each with whether it is the last. Iteration raises ValueError."""

_KEPT_CHUNKS: Final = 64


class WalkedBatch(bytes):
    """A batch with the result of the broker's `walk_ahead`."""

    result: Walk | str
    """The completed walk, or the reason why the batch is invalid."""
    error_class: type[Exception] = InvalidRecordError


def finish[T](steps: WalkSteps[T]) -> T:
    """Run all steps and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


def chunks_of(batch: Buffer, position: int, header: BatchHeader, *, keep: bool = False) -> Chunks:
    """Return the records of the batch at `position`. The result can be iterated several times.

    With `keep`, a batch of usual size is decompressed only once.
    """
    start, end = position + HEADER_BYTES, position + LOG_OVERHEAD_BYTES + header.batch_length
    codec = header.attributes & CODEC_MASK if header.records_count else 0
    if not codec and end - start <= CHUNK_BYTES:
        return ((bytes(batch[start:end]), True),)
    return _Stream(codec, memoryview(batch)[start:end], _KEPT_CHUNKS if keep else 0)


class _Stream:
    """The chunks of a batch that is large or compressed."""

    def __init__(self, codec: int, data: memoryview, max_kept: int) -> None:
        self._codec = codec
        self._data = data
        self._max_kept = max_kept
        self._kept: list[tuple[bytes, bool]] = []

    def __iter__(self) -> Iterator[tuple[bytes, bool]]:
        return iter(self._kept) if self._kept else self._decompress()

    def _decompress(self) -> Iterator[tuple[bytes, bool]]:
        kept: list[tuple[bytes, bool]] = []
        chunks = decompress_in_chunks(Codec(self._codec), self._data)
        chunk = next(chunks, b"")
        for following in chunks:
            if len(kept) < self._max_kept:
                kept.append((chunk, False))
            yield chunk, False
            chunk = following
        if len(kept) < self._max_kept:
            self._kept = [*kept, (chunk, True)]
        yield chunk, True


def new_walk(header: BatchHeader, *, has_columns: bool = False) -> Walk:
    """Return a walk for the records of a batch."""
    return Walk(header.records_count, header.last_offset_delta, header.base_timestamp, has_columns)


def walk_in_steps(walk: Walk, chunks: Chunks) -> WalkSteps[None]:
    """Pass one chunk to the walk in each step. Raises CorruptBatchError."""
    try:
        for chunk, is_last in chunks:
            walk.feed(chunk, is_last)
            yield len(chunk)
    except ValueError as error:
        raise CorruptBatchError(f"invalid record batch: {error}") from error


def find_time(
    batch: Buffer, position: int, header: BatchHeader, timestamp_ms: int, start_offset: int
) -> tuple[int, int] | None:
    """Find the first record from `start_offset` on with `timestamp_ms` or later.

    Returns its timestamp and offset. As in Kafka, a transaction marker counts as a record. Raises
    CorruptBatchError.
    """
    return finish(find_time_in_steps(batch, position, header, timestamp_ms, start_offset))


def find_time_in_steps(
    batch: Buffer, position: int, header: BatchHeader, timestamp_ms: int, start_offset: int
) -> WalkSteps[tuple[int, int] | None]:
    """As `find_time`, in steps."""
    walk = new_walk(header, has_columns=True)
    is_append_time = header.timestamp_type == LOG_APPEND_TIME
    for size_bytes in walk_in_steps(walk, chunks_of(batch, position, header)):
        if is_append_time or walk.max_timestamp >= timestamp_ms:
            for created_ms, delta in zip(walk.timestamps, walk.offset_deltas, strict=True):
                found_ms = header.max_timestamp if is_append_time else created_ms
                if found_ms >= timestamp_ms and header.base_offset + delta >= start_offset:
                    return found_ms, header.base_offset + delta
        yield size_bytes
    return None
