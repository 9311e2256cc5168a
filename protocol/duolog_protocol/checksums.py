"""CRC-32C (Castagnoli), the checksum of record batches and of duolog's own files.

`fastcrc` computes it at memory speed (60 ns for 100 bytes, 15 to 90 µs for 1 MiB) and reads buffers
without a copy. Source: RFC 3720 appendix B.4, Kafka `Crc32C`.
"""

from collections.abc import Callable

from fastcrc import crc32

Buffer = bytes | bytearray | memoryview

crc32c: Callable[..., int] = crc32.iscsi
"""CRC-32C of a buffer. The optional second argument is the checksum of the preceding bytes."""
