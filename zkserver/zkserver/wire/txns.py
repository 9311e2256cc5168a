"""The transactions (Txns) of zkserver, and their encoding as records in its log.

The first line below lists the fields of a record. The other lines give the type and the meaning of
each field before the body. u64 is an unsigned integer of 64 bits, i16 a signed one of 16 bits, and
so on.

    record = zxid session_id correlation_id wall_ms kind body
    zxid           u64     epoch << 32 | counter
    session_id     i64     session of the request; 0 for the server itself
    correlation_id u32
    wall_ms        i64     wall clock of the leader, written once
    kind           i16     a `TxnKind`

A Txn contains results, not the request: the version after the change, the path with its sequence
number, the ephemeral nodes that a closed session deletes. Applying it cannot fail and does not read
a clock, so every server and every recovery builds the same tree (ZooKeeper `*Txn`, ZOOKEEPER-3145).

In memory a body is a plain tuple that starts with its kind. Creating an instance of a class would
cost more time than the rest of a write. The type checker narrows a body when `body[0]` itself is
compared with a kind, so do that first, and then unpack the fields by name.

The table shows the tuple of each kind (left) and how its body is encoded (right, or below).
"u16+bytes" is a length followed by that many bytes, and `*` means repetition. "path u16" and "data
i32" are lengths, whose bytes come at the end.

    (NEW_EPOCH, secret)                     secret u8+bytes, empty if it does not change
    (CREATE_SESSION, timeout_ms)            i32; the zxid of the record is the session id
    (CLOSE_SESSION, reason, paths)          u8, u32+(u16+bytes)*: its ephemeral nodes
    (CREATE, path, data, acl, ephemeral, creates)
        creates i32, ephemeral u8, acl, path u16, data i32, path bytes, data bytes;
        `creates` is the parent's create counter after this Txn
    (CREATE_CONTAINER, path, data, acl, 0, creates)         as CREATE
    (CREATE_TTL, path, data, acl, ttl_ms, creates)          as CREATE, preceded by ttl_ms i64
    (DELETE, path)                          u16+bytes
    (SET_DATA, path, data, version)         path u16, data i32 (-1: null), version i32, bytes
    (SET_ACL, path, acl, aversion)          aversion i32, path u16, acl, path bytes
    (CHECK, path, version)                  i32, u16+bytes; inside a multi only
    (MULTI, bodies)                         u16+(kind i16, u32+body)*
    (ERROR, code)                           i32: a failed request also takes a zxid
    (MEMBERS, is_joint, text)               u8, and the text to the end: see `/zookeeper/config`
    (LEVEL, level)                          u8

The length of a path and the number of operations are u16. The value 65,535 means that the real one
follows as u32, directly before the bytes of the path or the first operation. Servers of older
releases, which do not support feature level 2, cannot read such records.

The decoder refuses missing and surplus bytes, and allocates no more than the length of the record.
"""

import struct
from collections.abc import Callable
from typing import Final, Literal, assert_never, get_args

from duolog_protocol.errors import DecodeError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl


class TxnKind:
    """Kinds of Txns, with the numbers of ZooKeeper's operation codes if there is one."""

    CREATE_SESSION: Final = -10
    CLOSE_SESSION: Final = -11
    ERROR: Final = -1
    CREATE: Final = 1
    DELETE: Final = 2
    SET_DATA: Final = 5
    SET_ACL: Final = 7
    CHECK: Final = 13
    MULTI: Final = 14
    MEMBERS: Final = 16
    """The members of the ensemble: (kind, whether old and new voters must both agree, text)."""
    CREATE_CONTAINER: Final = 19
    CREATE_TTL: Final = 21
    NEW_EPOCH: Final = 32
    LEVEL: Final = 33
    """All members support the Txns and files of this feature level: (kind, level)."""


# `Literal` accepts no named constants, so these types repeat the numbers of `TxnKind`.
CreateKind = Literal[1, 19, 21]
CreateBody = (
    tuple[Literal[1], str, bytes | None, tuple[Acl, ...], int, int]
    | tuple[Literal[19], str, bytes | None, tuple[Acl, ...], int, int]
    | tuple[Literal[21], str, bytes | None, tuple[Acl, ...], int, int]
)
"""One tuple for each kind, because only then can the type checker rule them out with `==`."""
DeleteBody = tuple[Literal[2], str]
SetDataBody = tuple[Literal[5], str, bytes | None, int]
CheckBody = tuple[Literal[13], str, int]
OperationBody = CreateBody | DeleteBody | SetDataBody | CheckBody
"""What a multi may contain."""

MultiBody = tuple[Literal[14], tuple[OperationBody, ...]]
SetAclBody = tuple[Literal[7], str, tuple[Acl, ...], int]
CreateSessionBody = tuple[Literal[-10], int]
CloseSessionBody = tuple[Literal[-11], int, tuple[str, ...]]
ErrorBody = tuple[Literal[-1], int]
MembersBody = tuple[Literal[16], int, bytes]
NewEpochBody = tuple[Literal[32], bytes]
LevelBody = tuple[Literal[33], int]
Body = (
    OperationBody
    | MultiBody
    | SetAclBody
    | CreateSessionBody
    | CloseSessionBody
    | ErrorBody
    | MembersBody
    | NewEpochBody
    | LevelBody
)

LEVEL_LAST: Final = 2
"""Highest feature level that this release supports.

0  the first level
1  MEMBERS: the log contains the members of the ensemble; snapshots contain the level
2  paths, multis and data of any length up to `MAX_TXN_BYTES`
"""


MAX_TTL_MS: Final = (1 << 40) - 1
"""Maximum time to live of a TTL node (ZooKeeper `EphemeralType.TTL`)."""


MAX_TXN_BYTES: Final = (1 << 31) - 1
"""Upper bound of the setting `max_txn_bytes`; messages and files have room for records of this
size."""
MAX_LEVEL_1_TXN_BYTES: Final = 64 * 1024 * 1024
"""The same for servers below feature level 2."""
ESCAPE: Final = 0xFFFF
"""Value of a u16 that stands for a following u32."""


class CloseReason:
    """Why a session ended."""

    CLOSED: Final = 0
    """The client closed the session."""
    EXPIRED: Final = 1


class Txn(NamedTuple):
    """A decoded record."""

    zxid: int
    session_id: int
    correlation_id: int
    wall_ms: int
    body: Body


_HEADER: Final = struct.Struct(">QqIqh")
HEADER_BYTES: Final = _HEADER.size
_SET: Final = struct.Struct(">Hii")
_HEADER_AND_SET: Final = struct.Struct(">QqIqhHii")
_CREATE: Final = struct.Struct(">iBHi")
_TTL: Final = struct.Struct(">q")
_CHECK: Final = struct.Struct(">iH")
_CLOSE: Final = struct.Struct(">BI")
_OP: Final = struct.Struct(">hI")
_U8: Final = struct.Struct(">B")
_U16: Final = struct.Struct(">H")
_U32: Final = struct.Struct(">I")
_I32: Final = struct.Struct(">i")
_ACL_ENTRY: Final = struct.Struct(">BBH")
_pack_header: Callable[..., bytes] = _HEADER.pack
_pack_set: Callable[..., bytes] = _HEADER_AND_SET.pack


def encode_txn(zxid: int, session_id: int, correlation_id: int, wall_ms: int, body: Body) -> bytes:
    """Return the log record of a Txn."""
    if body[0] == TxnKind.SET_DATA:
        return encode_set(zxid, session_id, correlation_id, wall_ms, body)
    return _pack_header(zxid, session_id, correlation_id, wall_ms, body[0]) + encode_body(body)


def encode_set(
    zxid: int, session_id: int, correlation_id: int, wall_ms: int, body: SetDataBody
) -> bytes:
    """Return the log record of a SetData Txn; faster than `encode_txn`."""
    _, path, data, version = body
    raw = path.encode()
    path_size = len(raw)
    if path_size >= ESCAPE:
        path_size, raw = escape(raw)
    size = -1 if data is None else len(data)
    head = _pack_set(zxid, session_id, correlation_id, wall_ms, 5, path_size, size, version)
    record: bytes = head + raw + data if data else head + raw
    return record


def escape(raw: bytes) -> tuple[int, bytes]:
    """Return the u16 length of an encoded path and the bytes that follow."""
    size = len(raw)
    return (size, raw) if size < ESCAPE else (ESCAPE, _U32.pack(size) + raw)


def encode_body(body: Body) -> bytes:
    """Encode a body without its kind."""
    if (
        body[0] == TxnKind.CREATE
        or body[0] == TxnKind.CREATE_CONTAINER
        or body[0] == TxnKind.CREATE_TTL
    ):
        kind, path, data, acl, special, creates = body
        path_size, raw = escape(path.encode())
        size = -1 if data is None else len(data)
        if kind == TxnKind.CREATE_TTL:
            head = _TTL.pack(special) + _CREATE.pack(creates, 0, path_size, size)
        else:
            head = _CREATE.pack(creates, special, path_size, size)
        return b"".join((head, encode_acl(acl), raw, data or b""))
    if body[0] == TxnKind.DELETE:
        _, path = body
        return _string(path)
    if body[0] == TxnKind.SET_DATA:
        _, path, data, version = body
        path_size, raw = escape(path.encode())
        size = -1 if data is None else len(data)
        return b"".join((_SET.pack(path_size, size, version), raw, data or b""))
    if body[0] == TxnKind.SET_ACL:
        _, path, acl, aversion = body
        path_size, raw = escape(path.encode())
        return b"".join((_CHECK.pack(aversion, path_size), encode_acl(acl), raw))
    if body[0] == TxnKind.CHECK:
        _, path, version = body
        path_size, raw = escape(path.encode())
        return _CHECK.pack(version, path_size) + raw
    if body[0] == TxnKind.MULTI:
        _, operations = body
        return _encode_multi(operations)
    if body[0] == TxnKind.ERROR:
        _, code = body
        return _I32.pack(code)

    if body[0] == TxnKind.CREATE_SESSION:
        _, timeout_ms = body
        return _I32.pack(timeout_ms)
    if body[0] == TxnKind.CLOSE_SESSION:
        _, reason, paths = body
        return b"".join((_CLOSE.pack(reason, len(paths)), *map(_string, paths)))

    if body[0] == TxnKind.LEVEL:
        _, level = body
        return _U8.pack(level)
    if body[0] == TxnKind.MEMBERS:
        _, is_joint, text = body
        return _U8.pack(is_joint) + text
    if body[0] == TxnKind.NEW_EPOCH:
        _, secret = body
        return _U8.pack(len(secret)) + secret
    assert_never(body)


def _encode_multi(operations: tuple[OperationBody, ...]) -> bytes:
    count = len(operations)
    parts = [_U16.pack(min(count, ESCAPE)), _U32.pack(count) if count >= ESCAPE else b""]
    for operation in operations:
        encoded = encode_body(operation)
        parts.append(_OP.pack(operation[0], len(encoded)))
        parts.append(encoded)
    return b"".join(parts)


CLOSE_SESSION_BYTES: Final = HEADER_BYTES + _CLOSE.size
"""Size of the record for a CloseSession without ephemeral nodes."""


def close_session_path_bytes(path: str) -> int:
    """Return the size that one ephemeral node adds to the record of a CloseSession."""
    size = len(path.encode())
    return _U16.size + size + (_U32.size if size >= ESCAPE else 0)


_KIND_AT: Final = HEADER_BYTES - 2
_OF_THE_ENSEMBLE: Final = frozenset(
    kind.to_bytes(2, "big") for kind in (TxnKind.MEMBERS, TxnKind.LEVEL)
)


def zxid_of(record: bytes) -> int:
    """Return the zxid of a record."""
    return int.from_bytes(record[:8], "big")


def is_of_the_ensemble(record: bytes) -> bool:
    """Whether a log record sets the members of the ensemble or their feature level."""
    return record[_KIND_AT:HEADER_BYTES] in _OF_THE_ENSEMBLE


def encode_acl(acl: tuple[Acl, ...]) -> bytes:
    """Encode an ACL list: u8 count, 0 for `OPEN_ACL_UNSAFE`, then (u8, u8+bytes, u16+bytes)*."""
    if acl == OPEN_ACL_UNSAFE:
        return b"\0"
    parts = [_U8.pack(len(acl))]
    for perms, scheme, identity in acl:
        scheme_raw, identity_raw = scheme.encode(), identity.encode()
        parts.append(_ACL_ENTRY.pack(perms, len(scheme_raw), len(identity_raw)))
        parts.append(scheme_raw)
        parts.append(identity_raw)
    return b"".join(parts)


def _string(text: str) -> bytes:
    size, raw = escape(text.encode())
    return _U16.pack(size) + raw


class RecordReader:
    """Reads the fields of a log record or of a snapshot item. Every method raises DecodeError."""

    __slots__ = ("buffer", "end", "position")

    def __init__(self, buffer: bytes, position: int = 0, end: int | None = None) -> None:
        self.buffer = buffer
        self.position = position
        self.end = len(buffer) if end is None else end

    def take(self, size: int) -> bytes:
        """Read `size` bytes."""
        start = self.position
        if size < 0 or size > self.end - start:
            raise DecodeError(f"a field of {size} bytes where {self.end - start} are left")
        self.position = start + size
        return self.buffer[start : start + size]

    def fields(self, layout: struct.Struct) -> tuple[int, ...]:
        """Read the fields of a struct of integers."""
        start = self.position
        if layout.size > self.end - start:
            raise DecodeError(f"{self.end - start} bytes are left where {layout.size} are needed")
        self.position = start + layout.size
        return layout.unpack_from(self.buffer, start)

    def text(self, size: int) -> str:
        """Read `size` bytes as UTF-8."""
        raw = self.take(size)
        try:
            return raw.decode()
        except UnicodeDecodeError as error:
            raise DecodeError(f"a string is not UTF-8: {error}") from error

    def path(self, size: int) -> str:
        """Read a path whose length was read as u16."""
        return self.text(size if size < ESCAPE else self.fields(_U32)[0])

    def string(self) -> str:
        """Read a path that begins with its length."""
        (size,) = self.fields(_U16)
        return self.path(size)

    def data(self, size: int) -> bytes | None:
        """Read the data of a znode; size -1 means null."""
        return None if size == -1 else self.take(size)

    def acl(self) -> tuple[Acl, ...]:
        """Read an ACL list."""
        (count,) = self.fields(_U8)
        if count == 0:
            return OPEN_ACL_UNSAFE
        entries = []
        for _ in range(count):
            perms, scheme_size, identity_size = self.fields(_ACL_ENTRY)
            if perms > 31:
                raise DecodeError(f"permissions {perms} are not in [0, 31]")
            scheme = self.text(scheme_size)
            entries.append(Acl(perms, scheme, self.text(identity_size)))
        return tuple(entries)

    def done(self) -> None:
        """Check that no bytes remain."""
        if self.position != self.end:
            raise DecodeError(f"{self.end - self.position} bytes after the last field")


def decode_txn(record: bytes) -> Txn:
    """Decode the Txn of a log record. Raises DecodeError."""
    found = _decode_plain_create(record)
    if found is not None:
        return found
    reader = RecordReader(record)
    zxid, session_id, correlation_id, wall_ms, kind = reader.fields(_HEADER)
    if zxid >> 63:
        raise DecodeError(f"zxid {zxid:#x} has the highest bit set")
    body = _decode_change(kind, reader) or _decode_other_body(kind, reader)
    reader.done()
    return Txn(zxid, session_id, correlation_id, wall_ms, body)


_HEADER_AND_CREATE: Final = struct.Struct(">QqIqhiBHiB")


def _decode_plain_create(record: bytes) -> Txn | None:
    """Decode a create in its most frequent form, with the open ACL list; None for other records."""
    if len(record) < _HEADER_AND_CREATE.size:
        return None
    fields = _HEADER_AND_CREATE.unpack_from(record)
    zxid, session_id, correlation_id, wall_ms, kind, creates, ephemeral, *rest = fields
    path_size, data_size, acl_count = rest
    start = _HEADER_AND_CREATE.size
    data_start = start + path_size
    if (
        kind != TxnKind.CREATE
        or path_size == ESCAPE
        or acl_count
        or ephemeral > 1
        or zxid >> 63
        or data_size < 0
        or data_start + data_size != len(record)
    ):
        return None
    try:
        path = record[start:data_start].decode()
    except UnicodeDecodeError:
        return None
    body: Body = (TxnKind.CREATE, path, record[data_start:], OPEN_ACL_UNSAFE, ephemeral, creates)
    return Txn(zxid, session_id, correlation_id, wall_ms, body)


_CREATE_KINDS: Final[dict[int, CreateKind]] = {kind: kind for kind in get_args(CreateKind)}
"""Turns a number from a record into a kind that the type checker knows."""


def _decode_change(kind: int, reader: RecordReader) -> OperationBody | None:
    """Decode a body that occurs both alone and in a multi; None for other kinds."""
    if kind == TxnKind.SET_DATA:
        path_size, data_size, version = reader.fields(_SET)
        path = reader.path(path_size)
        return (TxnKind.SET_DATA, path, reader.data(data_size), version)
    if kind in _CREATE_KINDS:
        return _decode_create(_CREATE_KINDS[kind], reader)
    if kind == TxnKind.DELETE:
        return (TxnKind.DELETE, reader.string())
    return None


def _decode_operation(kind: int, reader: RecordReader) -> OperationBody:
    if kind == TxnKind.CHECK:
        version, path_size = reader.fields(_CHECK)
        return (TxnKind.CHECK, reader.path(path_size), version)
    body = _decode_change(kind, reader)
    if body is None:
        raise DecodeError(f"Txn kind {kind} is not allowed inside a multi")
    return body


def _decode_create(kind: CreateKind, reader: RecordReader) -> CreateBody:
    special = 0
    if kind == TxnKind.CREATE_TTL:
        (special,) = reader.fields(_TTL)
        if not 0 < special <= MAX_TTL_MS:
            raise DecodeError(f"a time to live of {special} ms is not in [1, {MAX_TTL_MS}]")
    creates, ephemeral, path_size, data_size = reader.fields(_CREATE)
    if ephemeral > (kind == TxnKind.CREATE):
        raise DecodeError(f"ephemeral is {ephemeral} in a create of kind {kind}")
    acl = reader.acl()
    path = reader.path(path_size)
    data = reader.data(data_size)

    if kind == TxnKind.CREATE:
        return (kind, path, data, acl, ephemeral, creates)
    if kind == TxnKind.CREATE_TTL:
        return (kind, path, data, acl, special, creates)
    return (kind, path, data, acl, 0, creates)


def _decode_other_body(kind: int, reader: RecordReader) -> Body:
    if kind == TxnKind.ERROR:
        (code,) = reader.fields(_I32)
        if code >= 0:
            raise DecodeError(f"error code {code} is not below 0")
        return (TxnKind.ERROR, code)
    if kind == TxnKind.SET_ACL:
        aversion, path_size = reader.fields(_CHECK)
        acl = reader.acl()
        return (TxnKind.SET_ACL, reader.path(path_size), acl, aversion)
    if kind == TxnKind.MULTI:
        return (TxnKind.MULTI, _decode_multi(reader))
    if kind == TxnKind.CREATE_SESSION:
        (timeout_ms,) = reader.fields(_I32)
        if timeout_ms <= 0:
            raise DecodeError(f"session timeout {timeout_ms} is not above 0")
        return (TxnKind.CREATE_SESSION, timeout_ms)
    if kind == TxnKind.CLOSE_SESSION:
        reason, count = reader.fields(_CLOSE)
        if reason > CloseReason.EXPIRED:
            raise DecodeError(f"reason {reason} for closing a session is unknown")
        if count * _U16.size > reader.end - reader.position:
            raise DecodeError(f"{count} paths do not fit in the record")
        return (TxnKind.CLOSE_SESSION, reason, tuple([reader.string() for _ in range(count)]))
    if kind == TxnKind.LEVEL:
        (level,) = reader.fields(_U8)
        return (TxnKind.LEVEL, level)
    if kind == TxnKind.MEMBERS:
        (is_joint,) = reader.fields(_U8)
        if is_joint > 1:
            raise DecodeError(f"the flag is_joint is {is_joint}; it must be 0 or 1")
        return (TxnKind.MEMBERS, is_joint, reader.take(reader.end - reader.position))
    if kind == TxnKind.NEW_EPOCH:
        (size,) = reader.fields(_U8)
        return (TxnKind.NEW_EPOCH, reader.take(size))
    raise DecodeError(f"Txn kind {kind} is unknown")


def _decode_multi(reader: RecordReader) -> tuple[OperationBody, ...]:
    (count,) = reader.fields(_U16)
    if count == ESCAPE:
        (count,) = reader.fields(_U32)
    if count * _OP.size > reader.end - reader.position:
        raise DecodeError(f"{count} operations do not fit in the record")
    bodies = []
    for _ in range(count):
        kind, size = reader.fields(_OP)
        start = reader.position
        reader.take(size)
        inner = RecordReader(reader.buffer, start, start + size)
        bodies.append(_decode_operation(kind, inner))
        inner.done()
    return tuple(bodies)
