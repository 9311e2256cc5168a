"""Identifies the client protocol from the first bytes of a connection.

A client of duolog's own (native) protocol begins with eight bytes: the magic `DUO1`, the version of
the framing, flags and two reserved bytes. Other protocols on the same port differ in their first
bytes: TLS, ZooKeeper's four-letter words, ZooKeeper clients (jute) and Kafka clients.

A client that does not know whether its server is duolog's or Apache's begins with an *offer*. This
is a valid first frame of Kafka's or ZooKeeper's protocol, which also carries the start of a native
connection in bytes that Apache's servers ignore.
"""

from enum import Enum
from typing import Final

MAGIC: Final = b"DUO1"
FRAMING_VERSION: Final = 1
PREAMBLE: Final = MAGIC + bytes([FRAMING_VERSION, 0, 0, 0])
PREAMBLE_BYTES: Final = len(PREAMBLE)
MAX_OFFER_BYTES: Final = 1024
_OFFER_END: Final = MAGIC + b"\r\n\r\n"
"""The empty line makes an HTTP server answer at once."""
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


def offer_tail(native: bytes) -> bytes:
    """Return the last bytes of an offer. `native` has the preamble and the first request."""
    return native + len(native).to_bytes(2, "big") + _OFFER_END


def without_offer(first: bytes) -> bytes | None:
    """Replace an offer by its native bytes; None while the first frame can still become one.

    `first` has all bytes of a client that is `LENGTH_PREFIXED`.
    """
    end = 4 + int.from_bytes(first[:4], "big")
    if len(first) < end <= MAX_OFFER_BYTES:
        return None
    if end > MAX_OFFER_BYTES or not first.endswith(_OFFER_END, 4, end):
        return first
    at = end - len(_OFFER_END) - 2
    native = first[:at][-int.from_bytes(first[at : at + 2], "big") :]
    return native + first[end:] if native.startswith(MAGIC) else first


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
