"""CRC-32C (Castagnoli), the checksum of record batches and of duolog's own files.

`fastcrc` computes it at memory speed (60 ns for 100 bytes, 15 to 90 µs for 1 MiB) and reads buffers
without a copy. If `fastcrc` is not installed, a table-driven implementation in Python gives the
same results, thousands of times slower. Source: RFC 3720 appendix B.4, Kafka `Crc32C`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Final

Buffer = bytes | bytearray | memoryview

_POLYNOMIAL: Final = 0x82F63B78


@cache
def _table() -> list[int]:
    entries = []
    for byte in range(256):
        entry = byte
        for _ in range(8):
            entry = entry >> 1 ^ (_POLYNOMIAL if entry & 1 else 0)
        entries.append(entry)
    return entries


def crc32c_by_table(data: Buffer, value: int = 0) -> int:
    """Compute CRC-32C in pure Python. `value` is the checksum of the preceding bytes."""
    table = _table()
    crc = value ^ 0xFFFFFFFF
    for byte in memoryview(data):
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


crc32c: Callable[..., int]
"""CRC-32C of a buffer. The optional second argument is the checksum of the preceding bytes."""

try:
    from fastcrc import crc32 as _crc32
except ImportError:
    crc32c = crc32c_by_table
else:
    crc32c = _crc32.iscsi
