"""Maps each record key to its newest offset, for the compaction of a log.

The first pass of a compaction fills the map from the dirty (not yet compacted) part of the log.

The map grows with the number of keys, up to a limit. If the map is full, the current compaction
ends at the first record that did not fit, and the next compaction continues there.

Source: Kafka `SkimpyOffsetMap`.
"""

from typing import Final

from duolog_protocol.batches.batch_headers import HEADER_BYTES, BatchHeader, CorruptBatchError
from duolog_protocol.batches.batch_walks import WalkSteps, chunks_of, new_walk, walk_in_steps
from duolog_protocol.batches.record_walk import SLOT_BYTES, KeyTable, Walk

BYTES_PER_KEY: Final = SLOT_BYTES * 3 // 2
"""Memory for each key of a full map, in which a third of the slots is free."""
RECORD_COST_BYTES: Final = 200
"""Number of bytes whose copy takes as long as the lookup of one key."""


class OffsetMap:
    """Maps keys to offsets; `add` is called in the order of the offsets."""

    __slots__ = ("_first_offset", "_table")

    def __init__(self, max_keys: int, first_offset: int) -> None:
        """Create a map for at most `max_keys` keys, which ignores records below `first_offset`."""
        assert max_keys > 0, max_keys
        self._table = KeyTable(min(max_keys, 1 << 32))
        self._first_offset = first_offset

    def add(self, data: bytes, position: int, header: BatchHeader) -> WalkSteps[int | None]:
        """Add the records of a batch. If the map becomes full, return the first missing offset.

        Raises CorruptBatchError before any change: a record that consumers cannot read must not
        replace another one.
        """
        chunks = chunks_of(data, position, header, keep=True)
        if not isinstance(chunks, tuple):  # a single chunk is checked before its keys are added
            yield from walk_in_steps(new_walk(header), chunks)
        walk, base = new_walk(header, has_columns=True), header.base_offset - self._first_offset
        for size_bytes in walk_in_steps(walk, chunks):
            count = self._table.put(walk.keys, walk.offset_deltas, base)
            if count < len(walk.keys):
                return header.base_offset + walk.offset_deltas[count]
            yield size_bytes + count * RECORD_COST_BYTES
        return None

    def add_small(self, data: bytes, position: int, header: BatchHeader) -> int | None:
        """As `add`, for a small, uncompressed batch, which is not worth dividing into steps."""
        walk = new_walk(header, has_columns=True)
        try:
            walk.feed(data[position + HEADER_BYTES : position + header.size_bytes], True)
        except ValueError as error:
            raise CorruptBatchError(f"invalid record batch: {error}") from error
        deltas = walk.offset_deltas
        count = self._table.put(walk.keys, deltas, header.base_offset - self._first_offset)
        return header.base_offset + deltas[count] if count < len(deltas) else None

    def is_replaced(self, header: BatchHeader) -> bool:
        """Return whether every record of this batch is known to have a newer one with its key."""
        first = header.base_offset - self._first_offset
        return self._table.are_replaced(first, first + header.last_offset_delta)

    def newest(self, walk: Walk, base_offset: int) -> bytearray:
        """Return a byte for each record in `walk`: 1 if it is the newest record of its key."""
        return self._table.newest(walk.keys, walk.offset_deltas, base_offset - self._first_offset)
