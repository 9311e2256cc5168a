"""ZooKeeper's encoding, jute, as a second implementation for tests, with a simple client.

This module encodes and decodes every request and reply of clients. It shares no code with
`duolog_protocol`, because both would then share errors. A layout is a string with one letter for
each field:

    s  ustring (str, raw bytes or None)   b  buffer (bytes or None)    ?  bool
    i  int32                              l  int64                     S  vector of ustring
    a  ACL list (or None)                 T  Stat                      W  vector of (scheme, user)
    M  operations of a multi              m  results of a multi

Decoding is strict. Bytes after the last field are returned to the caller, which compares them.

Sources: `zookeeper.jute` and `BinaryInputArchive` of Apache ZooKeeper.
"""

import asyncio
import ssl
import struct
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

_INT: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")
_STAT: Final = struct.Struct(">qqqqiiiqiiq")
_REPLY_HEADER: Final = struct.Struct(">iqi")
_CONNECT: Final = struct.Struct(">iqiq")
_MULTI_HEADER: Final = struct.Struct(">i?i")

PING_XID: Final = -2
AUTH_XID: Final = -4
SET_WATCHES_XID: Final = -8


class Layout(NamedTuple):
    """One operation: its code, and the fields of its request and its reply."""

    code: int
    request: str
    reply: str


LAYOUTS: Final = {
    "create": Layout(1, "sbai", "s"),
    "create2": Layout(15, "sbai", "sT"),
    "create_container": Layout(19, "sbai", "sT"),
    "create_ttl": Layout(21, "sbail", "sT"),
    "delete": Layout(2, "si", ""),
    "exists": Layout(3, "s?", "T"),
    "get_data": Layout(4, "s?", "bT"),
    "set_data": Layout(5, "sbi", "T"),
    "get_acl": Layout(6, "s", "aT"),
    "set_acl": Layout(7, "sai", "T"),
    "get_children": Layout(8, "s?", "S"),
    "get_children2": Layout(12, "s?", "ST"),
    "sync": Layout(9, "s", "s"),
    "ping": Layout(11, "", ""),
    "check": Layout(13, "si", ""),
    "multi": Layout(14, "M", "m"),
    "multi_read": Layout(22, "M", "m"),
    "reconfig": Layout(16, "sssl", "bT"),
    "check_watches": Layout(17, "si", ""),
    "remove_watches": Layout(18, "si", ""),
    "auth": Layout(100, "isb", ""),
    "sasl": Layout(102, "b", "b"),
    "set_watches": Layout(101, "lSSS", ""),
    "set_watches2": Layout(105, "lSSSSS", ""),
    "get_ephemerals": Layout(103, "s", "S"),
    "get_all_children_number": Layout(104, "s", "i"),
    "add_watch": Layout(106, "si", "i"),
    "who_am_i": Layout(107, "", "W"),
    "close": Layout(-11, "", ""),
}
_NAMES: Final = {layout.code: name for name, layout in LAYOUTS.items()}
_MULTI_REPLIES: Final = {1: "s", 2: "", 4: "bT", 5: "T", 8: "S", 13: "", 15: "sT", -1: "i"}
XIDS: Final = {
    "ping": PING_XID,
    "auth": AUTH_XID,
    "set_watches": SET_WATCHES_XID,
    "set_watches2": SET_WATCHES_XID,
}
"""Operations with a constant xid. The xids of all others count from 1."""

WRITES: Final = frozenset(
    {
        "create",
        "create2",
        "create_container",
        "create_ttl",
        "delete",
        "set_data",
        "set_acl",
        "multi",
        "close",
    }
)
"""Operations whose reply carries a new zxid."""


class Stat(NamedTuple):
    """The metadata of a znode."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int


class Acl(NamedTuple):
    """One entry of an ACL list."""

    perms: int
    scheme: str | bytes | None
    id: str | bytes | None


OPEN_ACL: Final = (Acl(31, "world", "anyone"),)


class OpResult(NamedTuple):
    """One result of a multi."""

    kind: int
    error: int
    values: tuple[Any, ...]


class JuteError(Exception):
    """The bytes do not match the layout."""


# ---- encoding ----------------------------------------------------------------------------------


def i32(value: int) -> bytes:
    """Encode an int32."""
    return _INT.pack(value)


def i64(value: int) -> bytes:
    """Encode an int64."""
    return _LONG.pack(value)


def boolean(value: bool) -> bytes:
    """Encode a boolean."""
    return bytes([value])


def buffer(value: bytes | None) -> bytes:
    """Encode a buffer."""
    return i32(-1) if value is None else i32(len(value)) + value


def ustring(value: str | bytes | None) -> bytes:
    """Encode a string. Bytes are used as they are, even if they are not UTF-8."""
    return buffer(value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value)


def vector(items: Sequence[bytes] | None) -> bytes:
    """Encode a vector of encoded items."""
    return i32(-1) if items is None else i32(len(items)) + b"".join(items)


def frame(body: bytes) -> bytes:
    """Add the length before a body."""
    return i32(len(body)) + body


def request(xid: int, code: int, body: bytes = b"") -> bytes:
    """Return a request frame with an encoded body, which may be malformed."""
    return frame(i32(xid) + i32(code) + body)


def connect_request(
    last_zxid: int = 0,
    timeout_ms: int = 10_000,
    session_id: int = 0,
    password: bytes | None = bytes(16),
    read_only: bool | None = False,
) -> bytes:
    """Return the first frame of a connection. Old clients omit the last byte: `read_only` None."""
    body = _CONNECT.pack(0, last_zxid, timeout_ms, session_id) + buffer(password)
    return frame(body + (b"" if read_only is None else boolean(read_only)))


def encode_request(name: str, xid: int, arguments: tuple[Any, ...]) -> bytes:
    """Return the frame of a request."""
    layout = LAYOUTS[name]
    return request(xid, layout.code, encode_fields(layout.request, arguments))


def encode_fields(letters: str, values: tuple[Any, ...]) -> bytes:
    """Encode fields in order."""
    assert len(letters) == len(values), (letters, values)
    return b"".join(_ENCODE[letter](value) for letter, value in zip(letters, values, strict=True))


def multi(parts: Sequence[tuple[int, bytes]]) -> bytes:
    """Encode the body of a multi from (code, encoded operation)."""
    encoded = [_MULTI_HEADER.pack(code, False, -1) + body for code, body in parts]
    return b"".join(encoded) + _MULTI_HEADER.pack(-1, True, -1)


def _encode_strings(values: tuple[Any, ...] | None) -> bytes:
    return vector(None if values is None else list(map(ustring, values)))


def _encode_acl(entries: tuple[Acl, ...] | None) -> bytes:
    if entries is None:
        return vector(None)
    return vector([i32(perms) + ustring(scheme) + ustring(who) for perms, scheme, who in entries])


def _encode_multi(operations: tuple[tuple[Any, ...], ...]) -> bytes:
    """Encode operations of the form (name, *arguments), with the arguments of single requests."""
    return multi(
        [
            (LAYOUTS[name].code, encode_fields(LAYOUTS[name].request, tuple(arguments)))
            for name, *arguments in operations
        ]
    )


_ENCODE: Final[dict[str, Callable[[Any], bytes]]] = {
    "s": ustring,
    "b": buffer,
    "?": boolean,
    "i": i32,
    "l": i64,
    "S": _encode_strings,
    "a": _encode_acl,
    "M": _encode_multi,
}


def encode(xid: int, code: int, message: Any) -> bytes:
    """Return the frame of a request from a message of `duolog_protocol.zk.zk_messages`.

    The fields of these messages have the order of the layouts. Additional fields are not encoded.
    """
    name = _NAMES[code]
    if name == "auth":
        arguments: tuple[Any, ...] = (0, *message)
    elif name == "multi":
        arguments = (tuple(map(_operation, message.ops)),)
    elif name == "multi_read":
        arguments = (tuple((_NAMES[op.kind], op.path, False) for op in message.ops),)
    else:
        arguments = tuple(message)[: len(LAYOUTS[name].request)]
    return encode_request(name, xid, arguments)


def _operation(operation: Any) -> tuple[Any, ...]:
    """Return (name, *arguments) of a `zk_messages.MultiOp`."""
    kind, path, data, acl, flags, ttl_ms, version = operation
    name = _NAMES[kind]
    if name == "create2":
        name = "create_container" if ttl_ms < 0 else "create_ttl"
    if name.startswith("create"):
        return (name, path, data, acl, flags, ttl_ms)[: 1 + len(LAYOUTS[name].request)]
    return (name, path, data, version) if name == "set_data" else (name, path, version)


# ---- decoding ----------------------------------------------------------------------------------


class Reader:
    """Reads fields from bytes in order."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def unpack(self, layout: struct.Struct) -> tuple[Any, ...]:
        """Return the next fixed-size fields. Raises JuteError."""
        if self.at + layout.size > len(self.data):
            raise JuteError(f"needs {layout.size} bytes at {self.at} of {len(self.data)}")
        found = layout.unpack_from(self.data, self.at)
        self.at += layout.size
        return found

    def i32(self) -> int:
        """Return the next int32."""
        value: int = self.unpack(_INT)[0]
        return value

    def i64(self) -> int:
        """Return the next int64."""
        value: int = self.unpack(_LONG)[0]
        return value

    def boolean(self) -> bool:
        """Return the next byte as a bool; it must be 0 or 1."""
        value = self.take(1)
        if value not in (b"\0", b"\1"):
            raise JuteError(f"{value!r} is not a boolean")
        return value == b"\1"

    def take(self, size: int) -> bytes:
        """Return the next bytes. Raises JuteError."""
        if size < 0 or self.at + size > len(self.data):
            raise JuteError(f"needs {size} bytes at {self.at} of {len(self.data)}")
        found = self.data[self.at : self.at + size]
        self.at += size
        return found

    def buffer(self) -> bytes | None:
        """Return the next buffer."""
        size = self.i32()
        return None if size == -1 else self.take(size)

    def ustring(self) -> str | None:
        """Return the next string. Java can write an unpaired surrogate."""
        raw = self.buffer()
        return None if raw is None else raw.decode("utf-8", "surrogatepass")

    def vector(self, item: Callable[[], Any]) -> tuple[Any, ...] | None:
        """Return the next vector."""
        count = self.i32()
        return None if count == -1 else tuple(item() for _ in range(count))

    def stat(self) -> Stat:
        """Return the next Stat."""
        return Stat(*self.unpack(_STAT))

    def acl_entry(self) -> Acl:
        """Return the next ACL entry."""
        return Acl(self.i32(), self.ustring(), self.ustring())

    def acl(self) -> tuple[Acl, ...] | None:
        """Return the next ACL list."""
        return self.vector(self.acl_entry)

    def ustrings(self) -> tuple[str, ...] | None:
        """Return the next vector of strings."""
        return self.vector(self.ustring)

    def multi(self) -> tuple[OpResult, ...]:
        """Return the results of a multi, and read its end mark."""
        results: list[Any] = []
        while True:
            kind, done, error = self.unpack(_MULTI_HEADER)
            if done:
                if (kind, error) != (-1, -1):
                    raise JuteError(f"a multi ends with type {kind}, error {error}")
                return tuple(results)
            if kind not in _MULTI_REPLIES:
                raise JuteError(f"a multi has a result of type {kind}")
            results.append(OpResult(kind, error, self.fields(_MULTI_REPLIES[kind])))

    def fields(self, letters: str) -> tuple[Any, ...]:
        """Return the next fields of a layout."""
        return tuple(_DECODE[letter](self) for letter in letters)

    def rest(self) -> bytes:
        """Return the remaining bytes."""
        return self.data[self.at :]

    def end(self) -> None:
        """Assert that no bytes remain."""
        assert not self.rest(), self.rest()


_DECODE: Final[dict[str, Callable[[Reader], Any]]] = {
    "s": Reader.ustring,
    "b": Reader.buffer,
    "?": Reader.boolean,
    "i": Reader.i32,
    "l": Reader.i64,
    "S": Reader.ustrings,
    "a": Reader.acl,
    "T": Reader.stat,
    "W": lambda reader: reader.vector(lambda: (reader.ustring(), reader.ustring())),
    "m": Reader.multi,
}


class ReplyFrame(NamedTuple):
    """A reply whose body is not decoded."""

    xid: int
    zxid: int
    err: int
    body: bytes

    @staticmethod
    def of(content: bytes) -> ReplyFrame:
        """Decode the header of a reply. Raises JuteError."""
        reader = Reader(content)
        xid, zxid, err = reader.unpack(_REPLY_HEADER)
        return ReplyFrame(xid, zxid, err, reader.rest())


class Reply(NamedTuple):
    """A decoded reply."""

    xid: int
    zxid: int
    error: int
    values: tuple[Any, ...]
    """Fields of the body; empty after an error."""
    rest: bytes
    """Bytes after the last field, which should be empty."""


class Event(NamedTuple):
    """A decoded watch event."""

    zxid: int
    error: int
    type: int
    state: int
    path: str | None
    rest: bytes


class Connected(NamedTuple):
    """The reply to a connect request."""

    protocol: int
    timeout_ms: int
    session_id: int
    password: bytes | None
    read_only: bool | None
    """None if the reply does not contain the byte."""


def decode_connected(body: bytes) -> Connected:
    """Decode the reply to a connect request. Raises JuteError."""
    reader = Reader(body)
    protocol, timeout_ms, session_id = reader.i32(), reader.i32(), reader.i64()
    password = reader.buffer()
    read_only = reader.boolean() if reader.rest() else None
    if reader.rest():
        raise JuteError(f"{reader.rest()!r} after the reply to a connect request")
    return Connected(protocol, timeout_ms, session_id, password, read_only)


def is_event(body: bytes) -> bool:
    """Whether a frame is a watch event."""
    return body[:4] == b"\xff\xff\xff\xff"


def decode_event(body: bytes) -> Event:
    """Decode a watch event. Raises JuteError."""
    reader = Reader(body)
    _, zxid, error = reader.unpack(_REPLY_HEADER)
    return Event(zxid, error, reader.i32(), reader.i32(), reader.ustring(), reader.rest())


def decode_reply(name: str | None, body: bytes) -> Reply:
    """Decode the reply to the operation `name`; None means an unknown one. Raises JuteError."""
    reader = Reader(body)
    xid, zxid, error = reader.unpack(_REPLY_HEADER)
    # After the error of an undecodable multi, Apache ZooKeeper sends the results so far.
    has_body = not error or (name in {"multi", "multi_read"} and bool(reader.rest()))
    letters = LAYOUTS[name].reply if name is not None and has_body else ""
    return Reply(xid, zxid, error, reader.fields(letters), reader.rest())


def frames_of(stream: bytes) -> list[bytes]:
    """Return the contents of the frames of a stream, which must end with a complete frame."""
    found, reader = [], Reader(stream)
    while reader.rest():
        found.append(reader.take(reader.i32()))
    return found


# ---- a client ----------------------------------------------------------------------------------


class JuteClient:
    """A client that returns every received frame. It has no timeouts: use `asyncio.timeout`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.xid = 0
        self.session: Connected | None = None

    @classmethod
    async def dial(cls, port: int, tls: ssl.SSLContext | None = None) -> JuteClient:
        """Open a connection without a session."""
        return cls(*await asyncio.open_connection("127.0.0.1", port, ssl=tls))

    @classmethod
    async def open(cls, port: int, tls: ssl.SSLContext | None = None, **connect: Any) -> JuteClient:
        """Open a connection and a session. `connect`: arguments of `connect_request`."""
        client = await cls.dial(port, tls)
        client.send(connect_request(**connect))
        client.session = decode_connected(await client.next_frame())
        return client

    def send(self, data: bytes) -> None:
        """Send bytes unchanged."""
        self.writer.write(data)

    async def next_frame(self) -> bytes:
        """Return the content of the next frame."""
        (size,) = _INT.unpack(await self.reader.readexactly(4))
        return await self.reader.readexactly(size)

    async def next_reply(self) -> ReplyFrame:
        """Return the next frame as a reply."""
        return ReplyFrame.of(await self.next_frame())

    async def call(self, code: int, message: Any) -> ReplyFrame:
        """Send a request and return the next frame as a reply."""
        self.xid += 1
        self.send(encode(self.xid, code, message))
        return await self.next_reply()

    async def rest(self) -> bytes:
        """Read until the server closes the connection."""
        try:
            return await self.reader.read()
        except ConnectionResetError:
            return b""

    async def close(self) -> None:
        """Close the connection without closing the session."""
        self.writer.close()
        try:
            await self.writer.wait_closed()
        except OSError:
            return
