"""Replies and events of zkserver, encoded for a client that speaks ZooKeeper's protocol (jute).

The lines below give the byte layout of a reply's frame, of its header, and of a watch event (a
notification), whose xid is -1.

    frame        = length header body
    header       = xid zxid err         ; i32, i64, i32; a reply with an error has no body
    notification = header(-1, zxid, 0) type state path

A reply that contains a znode consists of a packed header and the node's encoded body. The body is
cached on the node until a transaction changes that node. Its last 68 bytes are the Stat, which is
the reply to exists and setData.

The first reply of a connection answers its connect request and has no header. If the session has
expired, that reply consists of zeros; for every other refusal the connection is closed without a
reply. Source: ZooKeeper `NIOServerCnxn`, `ZooKeeperServer.finishSessionInit`,
`FinalRequestProcessor`.
"""

import struct
from collections.abc import Callable
from typing import Any, Final

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.types import KeeperState
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.jute import (
    NULL,
    STAT,
    encode_acl,
    encode_bytes,
    encode_stat,
    encode_text,
    encode_texts,
    pack_int,
)
from duolog_protocol.zk.jute_requests import AUTH_XID

from .jute_decoder import JuteDecoder
from .zk_codec import MAX_JOINED_DATA_BYTES, ZnodeView

_LENGTH_BYTES: Final = 4
_HEADER_BYTES: Final = 16
_STAT_BYTES: Final = STAT.size
_EVENT_XID: Final = -1

_HEADER: Final = struct.Struct(">iiqi")
_pack_header = _HEADER.pack
_STAT_REPLY: Final = struct.Struct(_HEADER.format + STAT.format.lstrip(">"))
_pack_stat = _STAT_REPLY.pack
_pack_fields = STAT.pack
_EVENT_HEADER: Final = struct.Struct(">iiqiiii")
"""Length, header, type, state, length of the path."""
_STAT_REPLY_BYTES: Final = _HEADER_BYTES + _STAT_BYTES
_CONNECT: Final = struct.Struct(">iiq")
_CONNECT_PROTOCOL: Final = 0
_EXPIRED: Final = _CONNECT.pack(_CONNECT_PROTOCOL, 0, 0) + encode_bytes(bytes(zk.PASSWORD_BYTES))

_MULTI_HEADER: Final = struct.Struct(">i?i")
_MULTI_ERROR: Final = struct.Struct(">i?ii")
_MULTI_FAILED: Final = -1
_MULTI_END: Final = _MULTI_HEADER.pack(-1, True, -1)

_DUOLOG_CODES_BELOW: Final = -1000
_FOREIGN_CODES: Final[dict[int, int]] = {ZkErrorCode.REQUEST_TOO_LARGE: ZkErrorCode.BAD_ARGUMENTS}
"""Codes of duolog that have an equivalent in ZooKeeper; all others become SYSTEM_ERROR."""


class JuteCodec:
    """The codec of one client. It uses what its decoder learned from the connect request."""

    __slots__ = ("_decoder", "known_peer")

    def __init__(self, decoder: JuteDecoder) -> None:
        self._decoder = decoder
        self.known_peer = False

    def append_data(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply to getData."""
        body = node.jute_body
        if body is None:
            data = node.data
            if data is not None and len(data) > MAX_JOINED_DATA_BYTES:
                length = _HEADER_BYTES + _LENGTH_BYTES + len(data) + _STAT_BYTES
                header = _pack_header(length, correlation_id, zxid, 0)
                out += (header + pack_int(len(data)), data, _pack_fields(*node.stat_fields()))
                return
            body = node.jute_body = encode_bytes(data) + _pack_fields(*node.stat_fields())
        out.append(_pack_header(_HEADER_BYTES + len(body), correlation_id, zxid, 0) + body)

    def append_stat(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply to exists or setData."""
        body = node.jute_body
        if body is None:
            out.append(_pack_stat(_STAT_REPLY_BYTES, correlation_id, zxid, 0, *node.stat_fields()))
        else:
            header = _pack_header(_STAT_REPLY_BYTES, correlation_id, zxid, 0)
            out.append(header + body[-_STAT_BYTES:])

    def empty(self, correlation_id: int, zxid: int) -> bytes:
        """Encode a reply without fields. The zxid of a reply to an auth packet is 0."""
        if correlation_id == AUTH_XID:
            zxid = 0
        return _pack_header(_HEADER_BYTES, correlation_id, zxid, 0)

    def reply(self, api_key: int, correlation_id: int, zxid: int, message: Any) -> bytes:
        """Encode any reply that reports success."""
        if api_key == zk.CONNECT.key:
            return self._connect_accepted(message)
        encode = _BODIES.get(api_key)
        if encode is None:
            return self.empty(correlation_id, zxid)
        if api_key == zk.SASL_KEY:
            zxid = 0
        body = encode(message)
        return _pack_header(_HEADER_BYTES + len(body), correlation_id, zxid, 0) + body

    def error(self, correlation_id: int, code: int, zxid: int, message: str = "") -> bytes:
        """Encode a reply that reports an error. This protocol does not transmit the message."""
        assert code != 0, message
        if not self.known_peer:
            return self._connect_refused(code)
        if code < _DUOLOG_CODES_BELOW:
            code = _FOREIGN_CODES.get(code, ZkErrorCode.SYSTEM_ERROR)
        if correlation_id == self._decoder.sasl_xid:
            header = _pack_header(_HEADER_BYTES + len(NULL), correlation_id, 0, code)
            return header + NULL
        if correlation_id == AUTH_XID:
            zxid = 0
        return _pack_header(_HEADER_BYTES, correlation_id, zxid, code)

    def event(self, zxid: int, event_type: int, path: str) -> bytes:
        """Encode a watch event, with the zxid of the change as in ZooKeeper 3.9 and later."""
        raw = path.encode()
        head = _EVENT_HEADER.pack(
            _EVENT_HEADER.size - _LENGTH_BYTES + len(raw),
            _EVENT_XID,
            zxid,
            0,
            event_type,
            KeeperState.SYNC_CONNECTED,
            len(raw),
        )
        return head + raw

    def _connect_accepted(self, message: zk.ConnectResponse) -> bytes:
        timeout_ms, session_id, password, read_only, _server_id = message
        head = _CONNECT.pack(_CONNECT_PROTOCOL, timeout_ms, session_id)
        return self._connect_reply(head + encode_bytes(password), read_only)

    def _connect_refused(self, code: int) -> bytes:
        """Return the reply to a refused connect: none, unless the session has expired."""
        return self._connect_reply(_EXPIRED, False) if code == ZkErrorCode.SESSION_EXPIRED else b""

    def _connect_reply(self, body: bytes, read_only: bool) -> bytes:
        if self._decoder.with_read_only:
            body += b"\x01" if read_only else b"\x00"
        return encode_bytes(body)


def _children2(message: zk.GetChildrenResponse) -> bytes:
    return encode_texts(message.children) + encode_stat(message.stat)


def _multi_result(result: zk.MultiResult) -> bytes:
    kind, code, path, stat = result
    if kind == _MULTI_FAILED:
        return _MULTI_ERROR.pack(_MULTI_FAILED, False, code, code)
    body = _MULTI_HEADER.pack(kind, False, 0)
    if kind in _KINDS_WITH_PATH:
        body += encode_text(path)
    if kind in _KINDS_WITH_STAT:
        assert stat is not None, result
        body += encode_stat(stat)
    return body


_KINDS_WITH_PATH: Final = frozenset({zk.MultiKind.CREATE, zk.MultiKind.CREATE2})
_KINDS_WITH_STAT: Final = frozenset({zk.MultiKind.CREATE2, zk.MultiKind.SET_DATA})


def _read_result(result: zk.ReadResult) -> bytes:
    kind, code, data, stat, joined_names = result
    if kind == _MULTI_FAILED:
        return _MULTI_ERROR.pack(_MULTI_FAILED, False, code, code)
    header = _MULTI_HEADER.pack(kind, False, 0)
    if kind == zk.MultiKind.GET_DATA:
        assert stat is not None, result
        return header + encode_bytes(data) + encode_stat(stat)
    names = joined_names.split(b"/") if joined_names else []
    return header + pack_int(len(names)) + b"".join(map(encode_bytes, names))


_BODIES: Final[dict[int, Callable[[Any], bytes]]] = {
    zk.CREATE.key: lambda message: encode_text(message.path),
    zk.CREATE2_KEY: lambda message: encode_text(message.path) + encode_stat(message.stat),
    zk.EXISTS.key: lambda message: encode_stat(message.stat),
    zk.GET_DATA.key: lambda message: encode_bytes(message.data) + encode_stat(message.stat),
    zk.SET_DATA.key: lambda message: encode_stat(message.stat),
    zk.GET_ACL.key: lambda message: encode_acl(message.acl) + encode_stat(message.stat),
    zk.SET_ACL.key: lambda message: encode_stat(message.stat),
    zk.GET_CHILDREN.key: lambda message: encode_texts(message.children),
    zk.GET_CHILDREN2_KEY: _children2,
    zk.SYNC.key: lambda message: encode_text(message.path),
    zk.MULTI.key: lambda message: b"".join(map(_multi_result, message.results)) + _MULTI_END,
    zk.MULTI_READ.key: lambda message: b"".join(map(_read_result, message.results)) + _MULTI_END,
    zk.RECONFIG.key: lambda message: encode_bytes(message.data) + encode_stat(message.stat),
    zk.SASL_KEY: lambda message: encode_bytes(message.token),
    zk.GET_EPHEMERALS.key: lambda message: encode_texts(message.paths),
    zk.GET_ALL_CHILDREN_NUMBER.key: lambda message: pack_int(message[0]),
    zk.ADD_WATCH.key: lambda message: pack_int(0),
    zk.WHO_AM_I.key: lambda message: (
        pack_int(len(message.identities))
        + b"".join([encode_text(scheme) + encode_text(user) for scheme, user in message.identities])
    ),
}
"""API key -> encoder for the body of a reply; replies to other APIs have no body."""
