"""The sizes with which both kinds of consumers limit their memory. No I/O."""

from typing import Any, Final

from duolog_protocol.batches.batch_headers import CODEC_MASK, LOG_OVERHEAD_BYTES, BatchHeader
from duolog_protocol.batches.record_decoding import Record

DECODED_RECORD_BYTES: Final = 250
DECODED_HEADER_BYTES: Final = 150
"""Estimated memory of the objects of a record and of a header, without their data."""
MIN_RESULT_BYTES: Final = 32 * 1024 * 1024
MIN_RESPONSE_BYTES: Final = 8 * 1024 * 1024
_KEY: Final[int] = Record._fields.index("key")
_VALUE: Final[int] = Record._fields.index("value")
_HEADERS: Final[int] = Record._fields.index("headers")


def max_response_bytes(fetch_max_bytes: int, wanted_bytes: int = 0) -> int:
    """Return the size to ask of one broker. Other settings may need `wanted_bytes`.

    Several brokers can answer when the buffer is nearly full, so each gets only a part of it.
    """
    return min(fetch_max_bytes, max(fetch_max_bytes // 4, MIN_RESPONSE_BYTES, wanted_bytes))


def max_result_bytes(fetch_max_bytes: int) -> int:
    """Return the decoded size at which the result of one call for records ends."""
    return max(fetch_max_bytes, MIN_RESULT_BYTES)


def decoded_size(header: BatchHeader, records: list[Any]) -> int:
    """Estimate the memory of one or more records that were decoded from a batch, in bytes."""
    header_count = len(records[0][_HEADERS])
    size_bytes = len(records) * (DECODED_RECORD_BYTES + header_count * DECODED_HEADER_BYTES)
    if not header.attributes & CODEC_MASK:
        return size_bytes + LOG_OVERHEAD_BYTES + header.batch_length
    for record in records:
        size_bytes += len(record[_KEY] or b"") + len(record[_VALUE] or b"")
        if record[_HEADERS]:
            for name, value in record[_HEADERS]:
                size_bytes += len(name) + len(value or b"")
    return size_bytes
