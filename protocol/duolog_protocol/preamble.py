"""Identifies the client protocol from the first bytes of a connection.

A native client begins with eight bytes: the magic `DUO1`, the version of the framing, flags and two
reserved bytes. Other protocols on the same port differ in their first bytes: TLS, ZooKeeper's
four-letter words, ZooKeeper clients (jute) and Kafka clients.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

MAGIC: Final = b"DUO1"
FRAMING_VERSION: Final = 1
PREAMBLE: Final = MAGIC + bytes([FRAMING_VERSION, 0, 0, 0])
PREAMBLE_BYTES: Final = len(PREAMBLE)
_TLS_HANDSHAKE: Final = 0x16
_LENGTH_FIRST_BYTE_LAST: Final = 0x08
"""A first frame has less than 144 MiB; greater first bytes are those of text or of TLS."""


class Caller(Enum):
    """The kind of client that opened the connection, as its first bytes tell."""

    INCOMPLETE = "fewer than four bytes so far"
    NATIVE = "duolog frames"
    FOUR_LETTER_WORD = "a four-letter word"
    LENGTH_PREFIXED = "a ZooKeeper or Kafka client"
    TLS = "a TLS client"
    STRANGER = "none of ours"


def classify(first: bytes) -> Caller:
    """Identify the client from the first four bytes of a connection."""
    if first[:1] and first[0] == _TLS_HANDSHAKE:
        return Caller.TLS
    if len(first) < len(MAGIC):
        return Caller.INCOMPLETE
    if first[:4] == MAGIC:
        return Caller.NATIVE
    if all(97 <= byte <= 122 for byte in first[:4]):
        return Caller.FOUR_LETTER_WORD
    if first[0] <= _LENGTH_FIRST_BYTE_LAST:
        return Caller.LENGTH_PREFIXED
    return Caller.STRANGER


def preamble_problem(preamble: bytes) -> str | None:
    """Explain what is wrong with a native preamble; None if it is valid."""
    assert len(preamble) == PREAMBLE_BYTES, preamble
    if preamble[:4] != MAGIC:
        return f"the connection begins with {preamble[:4]!r} instead of {MAGIC!r}"
    if preamble[4] != FRAMING_VERSION:
        return f"framing version {preamble[4]} is not supported, only version {FRAMING_VERSION}"
    if any(preamble[5:]):
        return f"preamble flags {preamble[5:].hex()} are not supported"
    return None
