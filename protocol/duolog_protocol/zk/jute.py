"""Jute: the encoding of ZooKeeper's client protocol.

The table shows each type of jute (left) and its bytes (right), with a comment after `;`. u8 is one
byte, and i32 and i64 are signed integers of 32 and 64 bits.

    boolean = u8                      ; 0 is false, every other value is true
    int     = i32                     ; big-endian, as all integers
    long    = i64
    ustring = i32 bytes               ; its length, then UTF-8; -1 is null
    buffer  = i32 bytes               ; -1 is null
    vector  = i32 items               ; its count; -1 is null
    record  = its fields, in order, without tags

This module owns the primitives and the two records that many messages share, Stat and ACL. The
reader refuses a length or a count that exceeds the rest of the record before it allocates anything,
so allocation is bounded by the number of received bytes. Source: ZooKeeper `BinaryInputArchive`,
`BinaryOutputArchive`, `zookeeper.jute`.
"""

import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from ..errors import DecodeError
from ..types import Acl, Stat

INT_BYTES: Final = 4
STAT: Final = struct.Struct(">qqqqiiiqiiq")
"""Layout of a Stat: 68 bytes."""
NULL: Final = b"\xff\xff\xff\xff"
"""Encoding of a null ustring, buffer or vector."""

MAX_ACL_COUNT: Final = 64
MAX_SCHEME_BYTES: Final = 64
MAX_ID_BYTES: Final = 1024
_SCHEMES_WITH_REQUIRED_ID: Final = frozenset({"world", "digest", "ip", "sasl"})
"""Schemes for which ZooKeeper 3.8.0 fails on a null id. Entries of other schemes are validated
later."""
_MIN_ACL_BYTES: Final = 3 * INT_BYTES
_PERMS_ALL: Final = 31

_INT: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")
_unpack_int = _INT.unpack_from
_unpack_long = _LONG.unpack_from
pack_int: Final[Callable[[int], bytes]] = _INT.pack


class JuteReader:
    """Reads the fields of the record `buffer[position:end]`. Every method raises DecodeError."""

    __slots__ = ("buffer", "end", "position")

    def __init__(self, buffer: bytes, position: int, end: int) -> None:
        self.buffer = buffer
        self.position = position
        self.end = end

    def take(self, size: int) -> int:
        """Advance by `size` bytes and return their start position."""
        start = self.position
        if size < 0 or size > self.end - start:
            raise DecodeError(f"a field of {size} bytes where {self.end - start} are left")
        self.position = start + size
        return start

    def boolean(self) -> bool:
        """Read one byte; as in Java, every value except 0 is true."""
        return self.buffer[self.take(1)] != 0

    def int32(self) -> int:
        """Read an i32."""
        value: int = _unpack_int(self.buffer, self.take(INT_BYTES))[0]
        return value

    def int64(self) -> int:
        """Read an i64."""
        value: int = _unpack_long(self.buffer, self.take(8))[0]
        return value

    def data(self) -> bytes | None:
        """Read a buffer."""
        size = self.int32()
        if size == -1:
            return None
        start = self.take(size)
        return self.buffer[start : start + size]

    def text(self) -> str | None:
        """Read a ustring.

        As in Java, invalid UTF-8 becomes U+FFFD. No valid path contains this character, so such a
        path never names an existing znode.
        """
        raw = self.data()
        return None if raw is None else raw.decode("utf-8", "replace")

    def path(self) -> str:
        """Read a ustring that must not be null."""
        found = self.text()
        if found is None:
            raise DecodeError("the path is null")
        return found

    def count(self, min_item_bytes: int) -> int:
        """Read the count of a vector; -1 is null."""
        count = self.int32()
        left = self.end - self.position
        if count > left // min_item_bytes:
            raise DecodeError(f"a vector of {count} where {left} bytes are left")
        return max(count, -1)  # in Java, every negative count is null

    def vector[T](self, item: Callable[[], T], min_item_bytes: int) -> list[T]:
        """Read a vector; null becomes an empty list."""
        return [item() for _ in range(self.count(min_item_bytes))]

    def acl(self) -> tuple[Acl, ...] | None:
        """Read an ACL list and drop undefined bits of `perms`."""
        count = self.count(_MIN_ACL_BYTES)
        if count < 0:
            return None
        if count > MAX_ACL_COUNT:
            raise DecodeError(f"an ACL list of {count} entries is over the limit {MAX_ACL_COUNT}")
        return tuple([self._acl_entry() for _ in range(count)])

    def _acl_entry(self) -> Acl:
        perms = self.int32()
        scheme = self.text() or ""
        identity = self.text()
        if identity is None:
            if scheme in _SCHEMES_WITH_REQUIRED_ID:
                raise DecodeError(f"the id of an ACL entry of scheme {scheme} is null")
            identity = ""  # kazoo writes null for the empty id of the scheme auth
        if len(scheme.encode()) > MAX_SCHEME_BYTES or len(identity.encode()) > MAX_ID_BYTES:
            raise DecodeError(
                f"an ACL entry may have {MAX_SCHEME_BYTES} bytes of scheme and {MAX_ID_BYTES} of id"
            )
        return Acl(perms & _PERMS_ALL, scheme, identity)


def encode_bytes(value: bytes | None) -> bytes:
    """Encode a buffer."""
    return NULL if value is None else pack_int(len(value)) + value


def encode_text(value: str | None) -> bytes:
    """Encode a ustring."""
    return NULL if value is None else encode_bytes(value.encode())


def encode_texts(values: Sequence[str]) -> bytes:
    """Encode a vector of ustrings."""
    pieces = [pack_int(len(values))]
    for value in values:
        raw = value.encode()
        pieces.append(pack_int(len(raw)))
        pieces.append(raw)
    return b"".join(pieces)


def jute_hello(request: tuple[int, int, int, bytes, bool], tail: bytes) -> bytes:
    """Encode a `ConnectRequest` without its length. A server ignores the `tail` after it."""
    *numbers, password, is_read_only = request
    return struct.pack(">iqiq", 0, *numbers) + encode_bytes(password) + bytes([is_read_only]) + tail


def encode_stat(stat: Stat) -> bytes:
    """Encode a Stat."""
    return STAT.pack(*stat)


def encode_acl(acl: Iterable[Acl]) -> bytes:
    """Encode a vector of ACL entries."""
    entries = [
        pack_int(perms) + encode_text(scheme) + encode_text(identity)
        for perms, scheme, identity in acl
    ]
    return pack_int(len(entries)) + b"".join(entries)
