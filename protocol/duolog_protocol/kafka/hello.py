"""Encodes ApiVersions, a client's first request in Kafka's protocol.

With this module, a client can send that request without importing the general encoders for Kafka's
protocol.
"""

import struct
from typing import Final

from ..apis import API_VERSIONS

HELLO_VERSION: Final = 3
"""First version of ApiVersions with tagged fields and features (Kafka 2.4)."""
_OFFER_TAG: Final = 0x3FFF
"""A tag that Kafka does not use, and therefore skips (KIP-482)."""


def kafka_hello(client_id: str, software: str, version: str, tail: bytes) -> bytes:
    """Return ApiVersions with the correlation id 0 and without its length. It ends with `tail`."""
    name = client_id.encode()
    header = struct.pack(">hhih", API_VERSIONS.key, HELLO_VERSION, 0, len(name)) + name + b"\0"
    texts = [_varint(len(each) + 1) + each.encode() for each in (software, version)]
    tags = b"\1" + _varint(_OFFER_TAG) + _varint(len(tail)) + tail if tail else b"\0"
    return b"".join([header, *texts, tags])


def _varint(value: int) -> bytes:
    return bytes([value] if value < 0x80 else [value & 0x7F | 0x80, value >> 7])
