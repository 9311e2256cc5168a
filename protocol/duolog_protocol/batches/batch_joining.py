"""Joins consecutive small batches of a fetch response into large, uncompressed ones.

A producer that sends slowly leaves one record in each batch. Tools that work on whole batches would
then pay their cost per batch for every record. A joined batch has the same records at the same
offsets. A batch that is damaged, or unusual in any way, stays as it is.

The build compiles this module with mypyc.
"""

from collections.abc import Iterator
from typing import Any, Final

from ..checksums import Buffer
from .batch_headers import (
    CODEC_MASK,
    CONTROL_BIT,
    HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MIN_BATCH_LENGTH,
    TRANSACTIONAL_BIT,
    BatchHeader,
    check_crc,
    read_header,
)
from .compression import decompress_small
from .record_walk import Walk, renumbered
from .varints import VARINT

_SMALL_BYTES: Final = 2048
_MAX_BATCH_COUNT: Final = 1000
_MAX_JOINED_BYTES: Final = 256 * 1024
_MAX_GROWTH: Final = 8
"""A batch that decompression enlarges more than this stays compressed, to bound the memory."""
_TIME_END_MS: Final = 1 << 53
_VARINTS: Final = list(VARINT)
_NO_HEADER: Final = bytes(HEADER_BYTES)


class Stretch:
    """A stored batch, or several that were joined. It is at `position` in `data`."""

    def __init__(self, data: Any, position: int, header: BatchHeader, is_joined: bool) -> None:
        self.data = data
        self.position = position
        self.header: Any = header
        self.is_joined = is_joined
        """The checksums are correct. `data` has no valid header, and the records are plain."""
        self.stored_codec = header.attributes & CODEC_MASK
        self.stored_bytes = LOG_OVERHEAD_BYTES + header.batch_length


def joined_batches(records: Buffer, end_offset: int) -> Iterator[Stretch]:
    """Yield the complete batches, with the small ones before `end_offset` joined.

    Markers between them are dropped, so no transaction may be aborted. Raises CorruptBatchError.
    """
    data = b""
    position = 0
    while len(records) - position >= HEADER_BYTES:
        header = read_header(records, position)
        stretch = Stretch(records, position, header, False)
        if position + stretch.stored_bytes > len(records):
            return
        if stretch.stored_bytes <= _SMALL_BYTES and not header.attributes & CONTROL_BIT:
            data = data or bytes(records)
            stretch = _joined(data, position, header, end_offset) or stretch
        position += stretch.stored_bytes
        yield stretch


def _joined(data: bytes, start: int, first: BatchHeader, end_offset: int) -> Stretch | None:
    """Join the batches from `start` on; None unless there are at least two."""
    pieces: list[bytes] = [_NO_HEADER]
    position = start
    next_offset = first.base_offset
    max_timestamp = first.max_timestamp
    record_count = 0
    size_bytes = 0

    while len(pieces) <= _MAX_BATCH_COUNT and size_bytes < _MAX_JOINED_BYTES:
        if next_offset >= end_offset:
            break
        try:
            header = read_header(data, position)
            end = position + LOG_OVERHEAD_BYTES + header.batch_length
            if header.base_offset != next_offset or end > min(len(data), position + _SMALL_BYTES):
                break
            check_crc(data, position, header)
            if not header.attributes & CONTROL_BIT:
                piece = _moved_records(data[position + HEADER_BYTES : end], header, first)
                pieces.append(piece)
                size_bytes += len(piece)
                record_count += header.records_count
                max_timestamp = max(max_timestamp, header.max_timestamp)
        except ValueError:  # the caller's own steps name what is wrong with this batch
            break
        position = end
        next_offset += header.last_offset_delta + 1

    if len(pieces) <= 2:
        return None
    joined = first._replace(
        batch_length=MIN_BATCH_LENGTH + size_bytes,
        attributes=first.attributes & TRANSACTIONAL_BIT,
        last_offset_delta=next_offset - first.base_offset - 1,
        max_timestamp=max_timestamp,
        records_count=record_count,
    )
    stretch = Stretch(b"".join(pieces), 0, joined, True)
    stretch.stored_codec = first.attributes & CODEC_MASK
    stretch.stored_bytes = position - start
    return stretch


def _moved_records(stored: bytes, header: BatchHeader, first: BatchHeader) -> bytes:
    """Return a batch's records relative to the first batch. Raises ValueError if they can't be."""
    attributes = header.attributes
    has_all_offsets = header.records_count == header.last_offset_delta + 1
    is_alike = attributes == first.attributes and not attributes & ~(CODEC_MASK | TRANSACTIONAL_BIT)
    if not (is_alike and has_all_offsets and 0 <= header.base_timestamp < _TIME_END_MS):
        raise ValueError("the batch is unusual")

    plain: bytes | None = stored
    if attributes & CODEC_MASK:
        limit_bytes = _MAX_GROWTH * (HEADER_BYTES + len(stored))
        plain = decompress_small(attributes & CODEC_MASK, stored, limit_bytes)
    if plain is None:
        raise ValueError("the batch is damaged, or large")

    Walk(header.records_count, header.last_offset_delta, header.base_timestamp, False).feed(
        plain, True
    )
    later_ms = header.base_timestamp - first.base_timestamp
    return renumbered(plain, header.base_offset - first.base_offset, later_ms, _VARINTS)
