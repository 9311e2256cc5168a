"""Encodes the replies and watch events of zkserver in duolog's own (native) protocol.

A reply that contains a znode consists of a prefix, which is encoded for each reply, and the encoded
body of the znode. The body is cached on the znode until a transaction changes that znode.

The module also defines `Refusal`. A decoder returns a `Refusal` in place of a request that cannot
be served, so that the replies to earlier requests are still sent in order. The decoders of the
native protocol and of ZooKeeper's protocol (jute) both do so.
"""

import struct
from collections.abc import Callable
from functools import cache
from typing import Any, Final, Protocol

from duolog_protocol.apis import AnyApi, encode_event
from duolog_protocol.native.encoding import pack
from duolog_protocol.native.framing import PREFIX
from duolog_protocol.stream_decoder import LENGTH_BYTES
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import KeeperState, Stat
from duolog_protocol.zk.zk_messages import WATCH_EVENT, WATCH_EVENT_KEY, ZK_APIS, WatchEvent

REFUSED: Final = -1
"""API key of a request whose message is a `Refusal`."""

MAX_JOINED_DATA_BYTES: Final = 4096
"""Longer data is not copied into the cached body; it is sent as a separate piece."""

MAX_ERROR_CHARS: Final = 500


class Refusal(NamedTuple):
    """Why a request is not served. It never reaches the log."""

    code: int
    """A `ZkErrorCode`; 0 if no reply is possible because the envelope of the request is invalid."""
    message: str
    closes: bool
    """The connection is closed after the reply, because the client is faulty."""
    zxid: int | None = None
    """The zxid in the reply; None means the last processed one."""


class ZnodeView(Protocol):
    """The part of a znode that the codecs use."""

    data: bytes | None
    encoded_data: Any
    """Cache of this codec: the reply to GetData without its prefix, or None."""
    encoded_stat: bytes | None
    """Cache of this codec: the encoded Stat, or None."""
    jute_body: bytes | None
    """Cache of the jute codec: the reply to getData without its header, or None."""

    def stat_fields(self) -> tuple[int, ...]:
        """Return the fields of the node's `Stat` in order."""


_PREFIX: Final = struct.Struct(">10sIHQ")
"""Everything before the body: start of the reply, correlation id, error code 0 with the tag of a
u64, zxid."""
_pack_prefix = _PREFIX.pack
_REPLY_START: Final = struct.Struct(">IIH")
"""Lengths of the frame and of the header, the header's array tag and the tag of a u32."""
_ENVELOPE_BYTES: Final = 16
"""Size of the array tag, the correlation id (5 bytes), error code 0 and the zxid (9 bytes)."""
_OK_AND_U64: Final = 0x00CF
_ARRAY_3: Final = 0x93CE
_ARRAY_4: Final = 0x94CE
_ARRAY_5: Final = 0x95CE


class _Decoder(Protocol):
    """The part of `zk_decoder.NativeDecoder` that the codec uses."""

    known_peer: bool


class NativeCodec:
    """The codec of one client."""

    __slots__ = ("_decoder",)

    def __init__(self, decoder: _Decoder) -> None:
        self._decoder = decoder

    @property
    def known_peer(self) -> bool:
        """Whether the client has a session, so that larger requests are decoded."""
        return self._decoder.known_peer

    @known_peer.setter
    def known_peer(self, known: bool) -> None:
        self._decoder.known_peer = known

    def append_data(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply to GetData."""
        cached = node.encoded_data
        if cached is None:
            cached = node.encoded_data = _encode_data(node)
        pack_reply, reply_start, body, data = cached
        out.append(pack_reply(reply_start, correlation_id, _OK_AND_U64, zxid, body))
        if data is not None:
            out.append(data)

    def append_stat(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply to Exists or SetData. It uses the cached Stat if there is one."""
        stat = node.encoded_stat
        if stat is None:
            stat = pack(node.stat_fields())
        pack_reply, reply_start = _STAT_REPLIES[len(stat)]
        out.append(pack_reply(reply_start, correlation_id, _OK_AND_U64, zxid, stat))

    def empty(self, correlation_id: int, zxid: int) -> bytes:
        """Encode a reply without fields."""
        return _pack_prefix(_EMPTY_REPLY_START, correlation_id, _OK_AND_U64, zxid)

    def reply(self, api_key: int, correlation_id: int, zxid: int, message: Any) -> bytes:
        """Encode any reply that reports success."""
        api: AnyApi = ZK_APIS[api_key]
        return b"".join(api.encode_response(correlation_id, zxid, message, api.max_version))

    def error(self, correlation_id: int, code: int, zxid: int, message: str = "") -> bytes:
        """Encode a reply that reports an error. A message over 500 characters is truncated."""
        assert code != 0, message
        header = b"".join(
            (
                b"\x94\xce",
                correlation_id.to_bytes(4, "big"),
                pack(code),
                pack(zxid),
                pack(message[:MAX_ERROR_CHARS]),
            )
        )
        return PREFIX.pack(LENGTH_BYTES + len(header), len(header)) + header

    def event(self, zxid: int, event_type: int, path: str) -> bytes:
        """Encode a watch event."""
        message = WatchEvent(event_type, KeeperState.SYNC_CONNECTED, path)
        return b"".join(encode_event(WATCH_EVENT_KEY, zxid, WATCH_EVENT, message))


def _reply_start(array: int, fields_bytes: int, data_bytes: int = 0) -> bytes:
    """Return the first bytes of a reply; fields and data follow the envelope."""
    header_bytes = _ENVELOPE_BYTES + fields_bytes
    return _REPLY_START.pack(LENGTH_BYTES + header_bytes + data_bytes, header_bytes, array)


@cache
def _packer(body_bytes: int) -> Callable[..., bytes]:
    """Return a packer for the prefix of a reply with its body; faster than joining both."""
    return struct.Struct(f"{_PREFIX.format}{body_bytes}s").pack


_MAX_STAT_BYTES: Final = 1 + len(Stat._fields) * 9
_STAT_REPLIES: Final = tuple(
    (_packer(size), _reply_start(_ARRAY_4, size)) for size in range(_MAX_STAT_BYTES + 1)
)
"""Packer and start of a reply that has only a Stat, by the encoded size of the Stat."""
_EMPTY_REPLY_START: Final = _reply_start(_ARRAY_3, 0)


def _encode_data(
    node: ZnodeView,
) -> tuple[Callable[..., bytes], bytes, bytes, bytes | None]:
    """Encode the reply to GetData: packer, start, the bytes after the envelope, separate data."""
    stat = node.encoded_stat
    if stat is None:
        stat = node.encoded_stat = pack(node.stat_fields())
    data = node.data
    if data is None:
        body = stat + b"\xc0"
        return _packer(len(body)), _reply_start(_ARRAY_5, len(body)), body, None
    fields = stat + pack(len(data))
    reply_start = _reply_start(_ARRAY_5, len(fields), len(data))
    if len(data) <= MAX_JOINED_DATA_BYTES:
        fields, data = fields + data, None
    return _packer(len(fields)), reply_start, fields, data
