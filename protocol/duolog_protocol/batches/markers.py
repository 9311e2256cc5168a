"""Transaction markers: the control batches that end a transaction in a partition.

A marker has one record. Its key and its value consist of these fields, separated by `|`, each with
its type:

    key   = version i16 = 0 | type i16: 0 abort, 1 commit
    value = version i16 = 0 | coordinator_epoch i32

Source: Kafka `EndTransactionMarker`, `ControlRecordType`, KIP-98.
"""

from struct import Struct
from typing import Final

from ..checksums import Buffer
from ..tuples import NamedTuple
from .batch_headers import CONTROL_BIT, TRANSACTIONAL_BIT, BatchHeader
from .record_decoding import decode_columns
from .records import BatchBuilder

MAX_PRODUCER_EPOCH: Final = 0x7FFF
_KEY: Final = Struct(">hh")
_VALUE: Final = Struct(">hi")


class Marker(NamedTuple):
    """The end of a producer's transaction."""

    producer_id: int
    producer_epoch: int
    is_committed: bool
    coordinator_epoch: int


def encode_marker(marker: Marker, timestamp_ms: int) -> bytes:
    """Return the control batch of a marker."""
    builder = BatchBuilder()
    builder.append(
        timestamp_ms, _KEY.pack(0, marker.is_committed), _VALUE.pack(0, marker.coordinator_epoch)
    )
    return builder.build(
        producer_id=marker.producer_id,
        producer_epoch=marker.producer_epoch,
        attributes=TRANSACTIONAL_BIT | CONTROL_BIT,
    )


def decode_marker(buffer: Buffer, position: int, header: BatchHeader) -> Marker | None:
    """Return the marker of a batch. Raises CorruptBatchError.

    Returns None for other batches, and if compaction has removed the record of the marker.
    """
    if not header.is_control or header.records_count != 1:
        return None
    columns = decode_columns(buffer, position, header)
    key, value = columns.keys[0] or b"", columns.values[0] or b""
    if len(key) < _KEY.size or len(value) < _VALUE.size:
        return None
    _, kind = _KEY.unpack_from(key)
    if kind not in {0, 1}:
        return None
    _, coordinator_epoch = _VALUE.unpack_from(value)
    return Marker(header.producer_id, header.producer_epoch, bool(kind), coordinator_epoch)
