"""The records that handlers have finished behind an unfinished one, as a bitmap. No I/O.

A commit carries the bitmap as its metadata, so that the partition's next owner skips these records:

    duolog-finished:1:COMMITTED_OFFSET:TOPIC_ID:LEADER_EPOCH:BASE64(ZLIB(BITMAP))

The bitmap is little-endian, and its bit 0 is the committed offset. A record that it lacks comes
again, so forgetting is always safe. Source: Confluent's Parallel Consumer.
"""

import zlib
from binascii import a2b_base64, b2a_base64
from typing import Final

PREFIX: Final = "duolog-finished:1:"
MAX_CHARS: Final = 4_096
"""Kafka's default for `offset.metadata.max.bytes`."""
MAX_BITS: Final = 1 << 20


class FinishedOffsets:
    """A set of offsets of one partition."""

    def __init__(self, topic_id: str = "") -> None:
        self.topic_id = topic_id
        self.leader_epoch = -1
        """Highest epoch of the records so far. After a truncation, new ones have a higher epoch."""
        self._start = self._end = self._bits = 0

    def add(self, offset: int) -> None:
        """Record that the handler of a record has returned."""
        if 0 <= offset - self._start < MAX_BITS:
            self._bits |= 1 << (offset - self._start)
            self._end = max(self._end, offset + 1)

    def is_empty(self) -> bool:
        """Return whether no record is listed."""
        return not self._bits

    def has(self, offset: int) -> bool:
        """Return whether a record is finished."""
        return self._start <= offset < self._end and self._bits >> (offset - self._start) & 1 == 1

    def forget_before(self, offset: int) -> None:
        """Let the bitmap begin at an offset."""
        self._bits, self._start = self._bits_from(offset), offset

    def on_new_epoch(self, leader_epoch: int, offset: int) -> None:
        """Forget the records from an offset on, because a later leader has written it."""
        self.leader_epoch = leader_epoch
        self._bits &= (1 << min(max(offset - self._start, 0), MAX_BITS)) - 1

    def _bits_from(self, offset: int) -> int:
        if offset >= self._start:
            return self._bits >> (offset - self._start)
        return self._bits << (self._start - offset) if self._end - offset <= MAX_BITS else 0

    def encoded(self, committed: int) -> str:
        """Return the metadata for a commit, with as many of the first offsets as fit."""
        bits = self._bits_from(committed)
        data = bits.to_bytes((bits.bit_length() + 7) // 8, "little")
        while data and self.topic_id:
            packed = b2a_base64(zlib.compress(data), newline=False).decode()
            text = f"{PREFIX}{committed}:{self.topic_id}:{self.leader_epoch}:{packed}"
            if len(text) <= MAX_CHARS:
                return text
            data = data[: len(data) * (MAX_CHARS - 100) // len(text)]
        return ""


def decoded(metadata: str, committed: int) -> FinishedOffsets:
    """Return the offsets of a commit; none if its metadata is foreign, damaged or outdated."""
    finished, head = FinishedOffsets(), f"{PREFIX}{committed}:"
    if not metadata.startswith(head):
        return finished
    inflater = zlib.decompressobj()
    try:
        topic_id, epoch, packed = metadata[len(head) :].split(":")
        data = inflater.decompress(a2b_base64(packed), MAX_BITS // 8 + 1)
        finished.topic_id, finished.leader_epoch = topic_id, int(epoch)
    except ValueError, zlib.error:
        return finished
    if inflater.eof:  # the checksum is right
        finished._bits = int.from_bytes(data, "little")
        finished._start, finished._end = committed, committed + 8 * len(data)
    return finished
