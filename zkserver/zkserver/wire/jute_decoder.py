"""Decodes the bytes of a client that speaks ZooKeeper's protocol (jute) into requests, without I/O.

A client sends one frame with its connect request, and then any number of frames with a header and a
body. The lines below give this layout, with a comment after each `;`.

    stream  = frame(connect) *frame(header body)
    frame   = length content          ; i32, bytes after it; at least 0, at most `max_frame_bytes`
    header  = xid type                ; i32, i32: the client's request number, operation code

Splitting the stream and decoding the requests happen in one pass, because a second pass is too
expensive for pipelined reads. Hand-written code decodes the common requests; the
functions of the module `jute_requests` decode all others. Both give equal values, which a test
compares.

The decoder raises no exception. It returns a list of requests, and a request that cannot be served
becomes a `Refusal` object at its place in that list, so that the replies before it still leave in
order. After an invalid frame, all further bytes are ignored. Each line below has a kind of invalid
request and, after the colon, the server's reaction, as observed on Apache ZooKeeper 3.8.0. "Closed"
means that the server closes the connection.

    negative or too large length, incomplete header, undecodable connect, auth or SASL: closed
    unknown operation, or check outside a multi: UNIMPLEMENTED with zxid -1, then closed
    any other body that is truncated, has a wrong length or a null path: MARSHALLING_ERROR
    bytes after the last field: ignored

Source: ZooKeeper `NIOServerCnxn`, `ZooKeeperServer.processPacket`.
"""

import struct
from typing import Any, Final

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.errors import DecodeError
from duolog_protocol.stream_decoder import StreamDecoder
from duolog_protocol.types import OPEN_ACL_UNSAFE
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.jute import INT_BYTES, JuteReader, pack_int
from duolog_protocol.zk.jute_requests import BODIES, PING_XID, OpCode

from .zk_codec import REFUSED, Refusal

JuteRequest = tuple[int, int, Any]
"""(api_key, xid, message)."""

MAX_FRAME_BYTES_WITHOUT_SESSION: Final = 256 * 1024
"""Limit until the session exists. Clients send their watches directly after the connect, in frames
of up to 128 KiB."""

_HEADER_BYTES: Final = 2 * INT_BYTES
_PREFIX: Final = struct.Struct(">iiii")
"""Length, xid, operation code, and the length of the path that most bodies begin with."""
_PREFIX_BYTES: Final = _PREFIX.size
_unpack_prefix = _PREFIX.unpack_from
_HEADER: Final = struct.Struct(">ii")
_KAFKA_API: Final = struct.Struct(">hh")
_FIRST_KAFKA_APIS: Final = {3: "Metadata", 18: "ApiVersions"}
"""The first requests of Kafka's clients, by API key."""
_LAST_KAFKA_VERSION: Final = 99
_INT: Final = struct.Struct(">i")
_unpack_int = _INT.unpack_from

_PATH_AND_WATCH: Final = {
    OpCode.GET_DATA: zk.GET_DATA.key,
    OpCode.EXISTS: zk.EXISTS.key,
    OpCode.GET_CHILDREN: zk.GET_CHILDREN.key,
    OpCode.GET_CHILDREN2: zk.GET_CHILDREN2_KEY,
}
_SET_DATA: Final = OpCode.SET_DATA
_SET_DATA_KEY: Final = zk.SET_DATA.key
_CREATE_KEYS: Final = {OpCode.CREATE: zk.CREATE.key, OpCode.CREATE2: zk.CREATE2_KEY}
_OPEN_ACL: Final = b"\x00\x00\x00\x01\x00\x00\x00\x1f\x00\x00\x00\x05world\x00\x00\x00\x06anyone"
_CLOSES_WHEN_UNDECODABLE: Final = frozenset({OpCode.AUTH, OpCode.SASL})


class JuteDecoder(StreamDecoder[JuteRequest]):
    """Decodes the bytes of one client into requests, independent of how they arrive.

    Common requests are plain tuples that equal their message: creating a NamedTuple would take a
    third longer.
    """

    __slots__ = ("_has_connected", "_is_refused", "sasl_xid", "with_read_only")

    _large_first_bytes = 64 * 1024

    def __init__(self, max_frame_bytes: int, scratch: memoryview | None = None) -> None:
        super().__init__(max_frame_bytes, scratch)
        self.with_read_only = False
        """The connect request had the field `readOnly`, so the reply needs it, too
        (ZOOKEEPER-4814)."""
        self.sasl_xid: int | None = None
        """The xid of the last SASL token. An error reply to it has a body, unlike all other error
        replies."""
        self._has_connected = False
        """The connect request was decoded."""
        self._is_refused = False
        """An invalid frame arrived; all further bytes are ignored."""

    def _decode_chunk(self, chunk: bytes) -> list[JuteRequest]:
        requests: list[JuteRequest] = []
        if self._is_refused:
            return requests
        position = 0
        if not self._has_connected:
            position = self._decode_connect(chunk, requests)
            if not self._has_connected:
                return requests
        size = len(chunk)
        limit = self.max_frame_bytes
        append = requests.append
        by_code = _PATH_AND_WATCH.get
        while size - position >= _PREFIX_BYTES:
            length, xid, code, path_bytes = _unpack_prefix(chunk, position)
            end = position + INT_BYTES + length
            if end > size or length > limit:
                break
            start = position + _PREFIX_BYTES
            api_key = by_code(code)
            if api_key is not None:
                last = end - 1
                if start + path_bytes == last and path_bytes > 0:
                    try:
                        path = chunk[start:last].decode()
                    except UnicodeDecodeError:
                        append(self._decode_body(xid, code, chunk, start - INT_BYTES, end))
                    else:
                        append((api_key, xid, (path, chunk[last] != 0)))
                    position = end
                    continue
            elif code == _SET_DATA:
                path_end = start + path_bytes
                data_start = path_end + INT_BYTES
                data_end = end - INT_BYTES
                if path_bytes > 0 and data_start <= data_end:
                    (data_bytes,) = _unpack_int(chunk, path_end)
                    if data_start + data_bytes == data_end and data_bytes >= 0:
                        try:
                            path = chunk[start:path_end].decode()
                        except UnicodeDecodeError:
                            append(self._decode_body(xid, code, chunk, start - INT_BYTES, end))
                        else:
                            data = chunk[data_start:data_end]
                            (version,) = _unpack_int(chunk, data_end)
                            append((_SET_DATA_KEY, xid, (path, data, version)))
                        position = end
                        continue
            if length < _HEADER_BYTES:
                break
            append(self._decode(xid, code, chunk, start - INT_BYTES, end))
            position = end
        if position == size:
            self._rest = b""
        else:
            self._decode_rest(chunk, position, requests)
        return requests

    def _decode_connect(self, chunk: bytes, requests: list[JuteRequest]) -> int:
        """Decode the first frame and return the start of the next one; 0 if there is none yet."""
        if len(chunk) >= _HEADER_BYTES and (problem := _kafka_problem(chunk, self.max_frame_bytes)):
            self._refuse_stream(requests, problem)
            return 0
        end = self._frame_end(chunk, 0, requests)
        if end:
            try:
                message = self._read_connect(JuteReader(chunk, INT_BYTES, end))
            except DecodeError as error:
                self._refuse_stream(requests, f"connect: {error}")
                return 0
            requests.append((zk.CONNECT.key, 0, message))
            self._has_connected = True
        return end

    def _read_connect(self, body: JuteReader) -> zk.ConnectRequest:
        body.int32()  # `protocolVersion`: always 0 and unused
        last_zxid_seen, timeout_ms, session_id = body.int64(), body.int32(), body.int64()
        password = body.data() or b""
        self.with_read_only = body.position < body.end
        read_only = body.boolean() if self.with_read_only else False
        return zk.ConnectRequest(last_zxid_seen, timeout_ms, session_id, password, read_only)

    def _decode_rest(self, chunk: bytes, position: int, requests: list[JuteRequest]) -> None:
        """Decode what the fast loop left over: short, incomplete and invalid frames."""
        while end := self._frame_end(chunk, position, requests):
            if end - position < INT_BYTES + _HEADER_BYTES:
                self._refuse_stream(requests, f"a request of {end - position - INT_BYTES} bytes")
                return
            xid, code = _HEADER.unpack_from(chunk, position + INT_BYTES)
            start = position + INT_BYTES + _HEADER_BYTES
            requests.append(self._decode(xid, code, chunk, start, end))
            position = end

    def _frame_end(self, chunk: bytes, position: int, requests: list[JuteRequest]) -> int:
        """Return the end of the frame at `position`; 0 if it is incomplete or refused.

        The beginning of an incomplete frame is kept.
        """
        left = len(chunk) - position
        if left < INT_BYTES:
            self._keep_incomplete_frame(chunk, position)
            return 0
        length: int = _unpack_int(chunk, position)[0]
        if not 0 <= length <= self.max_frame_bytes:
            problem = f"a frame of {length} bytes is over the limit of {self.max_frame_bytes}"
            if self._has_connected:
                problem += " (setting jute_max_frame_bytes)"
            self._refuse_stream(requests, problem)
            return 0
        total = INT_BYTES + length
        if total <= left:
            return position + total
        self._keep_incomplete_frame(chunk, position)
        return 0

    def _refuse_stream(self, requests: list[JuteRequest], problem: str) -> None:
        """Ignore all further bytes and have the connection closed without a reply."""
        self._is_refused = True
        self._rest = b""
        requests.append((REFUSED, 0, Refusal(0, problem, True)))

    def _decode(self, xid: int, code: int, chunk: bytes, start: int, end: int) -> JuteRequest:
        """Decode a request that the fast loop does not handle; its body is `chunk[start:end]`."""
        api_key = _CREATE_KEYS.get(code)
        if api_key is not None:
            created = _decode_usual_create(chunk, start, end)
            if created is not None:
                return api_key, xid, created
        elif code == OpCode.DELETE:
            deleted = _decode_usual_delete(chunk, start, end)
            if deleted is not None:
                return zk.DELETE.key, xid, deleted
        return self._decode_body(xid, code, chunk, start, end)

    def _decode_body(self, xid: int, code: int, chunk: bytes, start: int, end: int) -> JuteRequest:
        found = BODIES.get(code)
        if found is None:
            return REFUSED, xid, _unknown(code)
        api_key, read = found
        try:
            message = read(JuteReader(chunk, start, end))
        except DecodeError as error:
            if code in _CLOSES_WHEN_UNDECODABLE:
                return REFUSED, xid, Refusal(0, f"operation {code}: {error}", True)
            return REFUSED, xid, Refusal(ZkErrorCode.MARSHALLING_ERROR, str(error), False)
        if code == OpCode.PING:
            xid = PING_XID  # independent of the xid in the request
        elif code == OpCode.SASL:
            self.sasl_xid = xid
        return api_key, xid, message


def _kafka_problem(first: bytes, max_frame_bytes: int) -> str | None:
    """Return why a connection that begins with these bytes is refused if a Kafka client sent them.

    Kafka's API key and version follow the length. ZooKeeper's `protocolVersion`, always 0, has the
    same place.
    """
    if not _KAFKA_API.size <= _unpack_int(first)[0] <= max_frame_bytes:
        return None
    api_key, version = _KAFKA_API.unpack_from(first, INT_BYTES)
    name = _FIRST_KAFKA_APIS.get(api_key)
    if name is None or not 0 <= version <= _LAST_KAFKA_VERSION:
        return None
    return (
        f"a Kafka client has connected (it sent {name}, version {version}), but this port speaks "
        "ZooKeeper's protocol: use the port of the Kafka broker, which is 9092 by default"
    )


def _unknown(code: int) -> Refusal:
    if code == OpCode.DELETE_CONTAINER:
        text = "only a server may delete a container"
        return Refusal(ZkErrorCode.BAD_ARGUMENTS, text, False)
    text = f"operation {code} is not known"
    return Refusal(ZkErrorCode.UNIMPLEMENTED, text, True, zxid=-1)


def _decode_usual_create(chunk: bytes, start: int, end: int) -> tuple[Any, ...] | None:
    """Decode `<path> <data> <the open ACL list> <flags>`; None if the body has another form."""
    acl_start = end - INT_BYTES - len(_OPEN_ACL)
    path_start = start + INT_BYTES
    if acl_start < path_start + INT_BYTES or not chunk.startswith(_OPEN_ACL, acl_start):
        return None
    (path_bytes,) = _unpack_int(chunk, start)
    path_end = path_start + path_bytes
    data_start = path_end + INT_BYTES
    if path_bytes <= 0 or data_start > acl_start:
        return None
    (data_bytes,) = _unpack_int(chunk, path_end)
    if data_bytes < 0 or data_start + data_bytes != acl_start:
        return None
    try:
        path = chunk[path_start:path_end].decode()
    except UnicodeDecodeError:
        return None
    (flags,) = _unpack_int(chunk, end - INT_BYTES)
    return path, chunk[data_start:acl_start], OPEN_ACL_UNSAFE, flags, -1


def _decode_usual_delete(chunk: bytes, start: int, end: int) -> tuple[str, int] | None:
    """Decode `<path> <version>`; None if the body has another form."""
    path_start = start + INT_BYTES
    path_end = end - INT_BYTES
    if path_end <= path_start or chunk[start:path_start] != pack_int(path_end - path_start):
        return None
    try:
        path = chunk[path_start:path_end].decode()
    except UnicodeDecodeError:
        return None
    return path, _unpack_int(chunk, path_end)[0]
