"""The aborted transactions of one log, whose records `read_committed` consumers skip.

The index is in memory, with 32 bytes per transaction. Its file is written and synced before each
snapshot or checkpoint of the producer state, so the file has all transactions that were aborted
before their offsets. Recovery reads later ones from the log, together with the producer state. A
log that never had an aborted transaction has no such file.

Source: Kafka `TransactionIndex`, KIP-98.
"""

from bisect import bisect_left
from collections.abc import Callable
from contextlib import closing
from struct import Struct
from typing import Final

from duolog_protocol.broker.broker_messages import AbortedTransaction
from duolog_protocol.checksums import crc32c
from duolog_runtime.disk.files import Files

from ..directory.text_files import StateFile
from ..file_names import ABORTED_TRANSACTIONS_FILE, KAFKA_TRANSACTION_INDEX_SUFFIX

_VERSION: Final = 1
_PREFIX: Final = Struct(">hI")
_ENTRY: Final = Struct(">qqqq")
"""Producer id, first offset, offset of the marker, last stable offset after the marker."""
_BLOCK_BYTES: Final = 256 * _ENTRY.size


class AbortedIndex:
    """The aborted transactions of a log. The entries are in the order of their markers."""

    __slots__ = ("_directory", "_entries", "_file", "_files", "_lowest")

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._entries = bytearray()
        self._lowest: dict[int, int] = {}
        """Cache of the lowest first offset in each complete block of entries, by its position."""
        self._file = StateFile(files, f"{directory}/{ABORTED_TRANSACTIONS_FILE}")

    @property
    def last_marker_offset(self) -> int:
        """Offset of the marker of the last transaction; -1 if the index is empty."""
        if not self._entries:
            return -1
        offset: int = _ENTRY.unpack_from(self._entries, len(self._entries) - _ENTRY.size)[2]
        return offset

    def add(
        self, producer_id: int, first_offset: int, marker_offset: int, stable_offset: int
    ) -> None:
        """Add an aborted transaction, with the last stable offset after its marker."""
        self._entries += _ENTRY.pack(producer_id, first_offset, marker_offset, stable_offset)
        self._file.on_changed()

    def overlapping(self, start_offset: int, end_offset: int) -> tuple[AbortedTransaction, ...]:
        """Return the transactions that overlap [start_offset, end_offset)."""
        entries = self._entries
        if not entries:
            return ()
        found: list[AbortedTransaction] = []
        position = self._position(start_offset)
        while position < len(entries):
            # A long transaction keeps the stable offset low, so many later entries can follow.
            is_block = position % _BLOCK_BYTES == 0 and position + _BLOCK_BYTES <= len(entries)
            if is_block and self._lowest_in_block(position) >= end_offset:
                position += _BLOCK_BYTES - _ENTRY.size
            producer_id, first_offset, _, stable_offset = _ENTRY.unpack_from(entries, position)
            if first_offset < end_offset:
                found.append(AbortedTransaction(producer_id, first_offset))
            if stable_offset >= end_offset:
                break
            position += _ENTRY.size
        return tuple(found)

    def _lowest_in_block(self, position: int) -> int:
        if position not in self._lowest:
            block = self._entries[position : position + _BLOCK_BYTES]
            self._lowest[position] = min([entry[1] for entry in _ENTRY.iter_unpack(block)])
        return self._lowest[position]

    def marker_offsets(self) -> frozenset[int]:
        """Return the offsets of the markers of all transactions."""
        return frozenset([entry[2] for entry in _ENTRY.iter_unpack(self._entries)])

    def truncate_from_end(self, offset: int) -> None:
        """Remove the transactions whose marker is at `offset` or after it."""
        position = self._position(offset)
        if position < len(self._entries):
            del self._entries[position:]
            self._lowest.clear()
            self._file.on_changed()

    def truncate_from_start(self, offset: int, *, durably: bool = False) -> None:
        """Remove the transactions whose marker is below `offset`.

        With `durably`, it raises OSError, after which the index is as before.
        """
        position = self._position(offset)
        if position:
            if durably:
                self._writing(self._entries[position:])()
            else:
                self._file.on_changed()
            del self._entries[:position]
            self._lowest.clear()

    def _position(self, offset: int) -> int:
        """Return the position of the first entry whose marker is at `offset` or after it."""
        entries = self._entries
        positions = range(0, len(entries), _ENTRY.size)
        index = bisect_left(positions, offset, key=lambda at: _ENTRY.unpack_from(entries, at)[2])
        return index * _ENTRY.size

    def save(self) -> None:
        """Make the index durable if it has changed. Raises OSError."""
        if (save := self.saving()) is not None:
            save()

    def saving(self) -> Callable[[], None] | None:
        """Return a call with which another thread saves the index; None if it has not changed."""
        return None if self._file.is_current else self._writing(self._entries)

    def _writing(self, entries: bytearray) -> Callable[[], None]:
        return self._file.writing(_PREFIX.pack(_VERSION, crc32c(entries)) + entries)

    def load(self) -> bool:
        """Read the file. Raises OSError.

        Returns false if the index must be rebuilt: the file is damaged, or Kafka wrote the log.
        """
        names = self._files.list(self._directory)
        if ABORTED_TRANSACTIONS_FILE in names:
            with closing(self._files.open(self._file.path)) as file:
                data = file.pread(file.size(), 0)
            entries = data[_PREFIX.size :]
            if data[: _PREFIX.size] == _PREFIX.pack(_VERSION, crc32c(entries)):
                self._entries = bytearray(entries)
                return True
        elif not any(name.endswith(KAFKA_TRANSACTION_INDEX_SUFFIX) for name in names):
            return True
        self._file.on_changed()
        return False
