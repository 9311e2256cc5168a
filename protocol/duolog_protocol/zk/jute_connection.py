"""The client end of a connection in ZooKeeper's protocol (jute), without I/O.

The caller passes and receives the message classes of duolog's native protocol, and this module
translates them. Its counterparts on the server are the modules `jute_requests`, which decodes the
requests, and `jute_codec`, which encodes the replies. Source: ZooKeeper `ClientCnxn`,
`zookeeper.jute`.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterator
from itertools import repeat
from typing import Any, Final, NamedTuple

from ..apis import EVENT_CORRELATION_ID, AnyApi, Api
from ..codec import Piece
from ..connection import ForeignConnection, Push, Response
from ..error_codes import ZkErrorCode
from ..errors import (
    BadArgumentsError,
    DecodeError,
    RemoteProtocolError,
    RequestTooLargeError,
    UnsupportedFeatureError,
    zk_error,
)
from ..native.envelope import ResponseHeader
from ..stream_decoder import PlainFrame
from ..types import Acl, AddWatchMode, CreateMode, Stat, WatcherType
from . import zk_messages as zk
from .jute import (
    INT_BYTES,
    NULL,
    STAT,
    JuteReader,
    encode_acl,
    encode_bytes,
    encode_text,
    encode_texts,
    pack_int,
)
from .jute_requests import AUTH_XID, PING_XID, OpCode

MAX_REQUEST_BYTES: Final = 0xFFFFF
"""Default of `jute.maxbuffer`. A server closes the connection after a longer request."""
_EVENT_XID: Final = -1
_FIXED_XIDS: Final = {zk.PING.key: PING_XID, zk.AUTH.key: AUTH_XID}
_pack_long = struct.Struct(">q").pack
_pack_prefix = struct.Struct(">iii").pack
_pack_operation = struct.Struct(">i?i").pack
_FAILED: Final = -1
_EPHEMERAL: Final = (CreateMode.EPHEMERAL, CreateMode.EPHEMERAL_SEQUENTIAL)
_LETTERS: Final[dict[str, Callable[[Any], bytes]]] = {
    "s": encode_text,
    "y": lambda data: encode_bytes(None if data is None else bytes(data)),
    "i": pack_int,
    "l": _pack_long,
    "z": lambda flag: b"\1" if flag else b"\0",
    "a": lambda acl: NULL if acl is None else encode_acl(acl),
    "S": encode_texts,
    "-": lambda _value: b"",
}


def _encode(letters: str, values: Any) -> bytes:
    """Encode the first fields of a message, one for each letter."""
    return b"".join([_LETTERS[x](value) for x, value in zip(letters, values, strict=False)])


def _stat(body: JuteReader) -> Stat:
    return Stat._make(STAT.unpack_from(body.buffer, body.take(STAT.size)))


def _texts(body: JuteReader) -> list[str]:
    return body.vector(body.path, INT_BYTES)


def _data(body: JuteReader) -> zk.GetDataResponse:
    return zk.GetDataResponse(data=body.data(), stat=_stat(body))


def _acl(body: JuteReader) -> zk.GetAclResponse:
    acl = body.vector(lambda: Acl(body.int32(), body.path(), body.text() or ""), 3 * INT_BYTES)
    return zk.GetAclResponse(acl, _stat(body))


def _identities(body: JuteReader) -> zk.WhoAmIResponse:
    found = body.vector(lambda: zk.ClientIdentity(body.path(), body.text() or ""), 2 * INT_BYTES)
    return zk.WhoAmIResponse(tuple(found))


def _kinds(body: JuteReader) -> Iterator[int]:
    """Read the header of each result of a multi."""
    while True:
        kind, is_done, _ = body.int32(), body.boolean(), body.int32()
        if is_done:
            return
        yield kind


def _multi(body: JuteReader) -> zk.MultiResponse:
    results = []
    for kind in _kinds(body):
        code = body.int32() if kind == _FAILED else 0
        path = body.path() if kind in (OpCode.CREATE, OpCode.CREATE2) else None
        stat = _stat(body) if kind in (OpCode.CREATE2, OpCode.SET_DATA) else None
        results.append(zk.MultiResult(kind, code, path, stat))
    return zk.MultiResponse(results)


def _multi_read(body: JuteReader) -> zk.MultiReadResponse:
    results = []
    for kind in _kinds(body):
        code = body.int32() if kind == _FAILED else 0
        stat, data = _data(body) if kind == OpCode.GET_DATA else (None, None)
        names = "/".join(_texts(body)).encode() if kind == OpCode.GET_CHILDREN else None
        results.append(zk.ReadResult(kind, code, data, stat, names))
    return zk.MultiReadResponse(results)


def _empty(_body: JuteReader) -> zk.Empty:
    return zk.Empty()


def _only_stat(body: JuteReader) -> zk.StatResponse:
    return zk.StatResponse(_stat(body))


OPERATIONS: Final[dict[int, tuple[int, str, Callable[[JuteReader], Any]]]] = {
    zk.CREATE.key: (OpCode.CREATE2, "", lambda x: zk.CreateResponse(x.path(), _stat(x))),
    zk.DELETE.key: (OpCode.DELETE, "si", _empty),
    zk.EXISTS.key: (OpCode.EXISTS, "sz", _only_stat),
    zk.GET_DATA.key: (OpCode.GET_DATA, "sz", _data),
    zk.SET_DATA.key: (OpCode.SET_DATA, "syi", _only_stat),
    zk.GET_ACL.key: (OpCode.GET_ACL, "s", _acl),
    zk.SET_ACL.key: (OpCode.SET_ACL, "sai", _only_stat),
    zk.GET_CHILDREN.key: (
        OpCode.GET_CHILDREN2,
        "sz",
        lambda x: zk.GetChildrenResponse(children=_texts(x), stat=_stat(x)),
    ),
    zk.SYNC.key: (OpCode.SYNC, "s", lambda x: zk.SyncResponse(x.path())),
    zk.PING.key: (OpCode.PING, "", _empty),
    zk.CHECK.key: (OpCode.MULTI, "", _multi),  # a check is only valid inside a multi
    zk.MULTI.key: (OpCode.MULTI, "", _multi),
    zk.MULTI_READ.key: (OpCode.MULTI_READ, "", _multi_read),
    zk.RECONFIG.key: (OpCode.RECONFIG, "sssl", _data),
    zk.CHECK_WATCHES.key: (OpCode.CHECK_WATCHES, "si", _empty),
    zk.REMOVE_WATCHES.key: (OpCode.REMOVE_WATCHES, "si", _empty),
    zk.AUTH.key: (OpCode.AUTH, "sy", _empty),
    zk.SASL.key: (OpCode.SASL, "y", lambda x: zk.SaslToken(x.data())),
    zk.GET_EPHEMERALS.key: (
        OpCode.GET_EPHEMERALS,
        "s",
        lambda x: zk.GetEphemeralsResponse(_texts(x)),
    ),
    zk.GET_ALL_CHILDREN_NUMBER.key: (
        OpCode.GET_ALL_CHILDREN_NUMBER,
        "s",
        lambda x: zk.GetAllChildrenNumberResponse(x.int32()),
    ),
    zk.WHO_AM_I.key: (OpCode.WHO_AM_I, "", _identities),
    zk.SET_WATCHES.key: (OpCode.SET_WATCHES2, "lSSSSS", _empty),
    zk.ADD_WATCH.key: (OpCode.ADD_WATCH, "si", _empty),
    zk.CLOSE_SESSION.key: (OpCode.CLOSE_SESSION, "", _empty),
}
"""API key -> operation code, letters of the request's fields, and the reader of the reply."""


def _create(request: Any, usual: int) -> tuple[int, bytes]:
    """Encode the fields of a `CreateRequest`. Containers and TTL nodes have their own codes."""
    if request[3] > CreateMode.CONTAINER:
        return OpCode.CREATE_TTL, _encode("syail", request)
    code = OpCode.CREATE_CONTAINER if request[3] == CreateMode.CONTAINER else usual
    return code, _encode("syai", request)


def _operation(op: Any) -> bytes:
    code = op.kind
    if code in (OpCode.CREATE, OpCode.CREATE2):
        code, body = _create(op[1:], code)
    elif type(op) is zk.ReadOp:
        body = _encode("sz", (op.path, False))
    else:
        body = _encode("-sy---i" if code == OpCode.SET_DATA else "-s----i", op)
    return _pack_operation(code, False, -1) + body


def _body(api: AnyApi, message: Any) -> tuple[int, bytes]:
    code, letters, _ = OPERATIONS[api.key]
    if api is zk.CREATE:
        return _create(message, code)
    if api is zk.CHECK:
        check = zk.MultiOp(OpCode.CHECK, message.path, None, None, 0, -1, message.version)
        message = zk.MultiRequest((check,))
    if code in (OpCode.MULTI, OpCode.MULTI_READ):
        return code, b"".join(map(_operation, message.ops)) + _pack_operation(-1, True, -1)
    return code, (pack_int(0) if api is zk.AUTH else b"") + _encode(letters, message)


def read_connect(greeting: bytes) -> zk.ConnectResponse:
    """Decode the reply to `jute_hello`. Raises SessionExpiredError, DecodeError."""
    body = JuteReader(greeting, INT_BYTES, len(greeting))
    found = zk.ConnectResponse(body.int32(), body.int64(), body.data() or b"", False, -1)
    if found.timeout_ms <= 0:
        raise zk_error(ZkErrorCode.SESSION_EXPIRED)
    return found


class JuteConnection(ForeignConnection):
    """A connection after the reply to `jute_hello`."""

    __slots__ = ("_max_request_bytes", "_persistent", "_session_id", "_waiting", "shared")

    def __init__(self, session_id: int, max_request_bytes: int = MAX_REQUEST_BYTES) -> None:
        super().__init__(zk.MAX_LIST_BYTES)
        self._session_id = session_id
        self._max_request_bytes = max_request_bytes
        self._waiting: dict[int, deque[int]] = {PING_XID: deque(), AUTH_XID: deque()}
        """Numbers of the outstanding requests that share an xid."""
        self._persistent: dict[str, bool] = {}
        """Path with a persistent watch -> whether the last one added is recursive."""
        self.shared: set[str] = set()
        """Those of these paths for which a request has also asked for a one-shot watch."""

    def request[Q: NamedTuple, R: NamedTuple](
        self, api: Api[Q, R], message: Q, tag: Any, version: int | None = None
    ) -> list[Piece]:
        """Return the bytes to send. Raises RequestTooLargeError, BadArgumentsError."""
        if api.key not in OPERATIONS:
            raise UnsupportedFeatureError(f"the server does not offer {api.name}")
        try:
            code, body = _body(api, self._without_second_watch(api, message))
        except (struct.error, TypeError, ValueError) as error:
            raise BadArgumentsError(f"{api.name} cannot be encoded: {error}") from error
        size = 2 * INT_BYTES + len(body)
        if size > self._max_request_bytes:
            raise RequestTooLargeError(
                f"the {api.name} request has {size} bytes; the server accepts at most "
                f"{self._max_request_bytes}, unless jute.maxbuffer and jute_max_buffer are raised"
            )
        number = self._next_id()
        xid = _FIXED_XIDS.get(api.key, number)
        if xid < 0:
            self._waiting[xid].append(number)
        self._outstanding[number] = (api, message, tag)
        return [_pack_prefix(size, xid, code), body]

    def _without_second_watch(self, api: AnyApi, message: Any) -> Any:
        """Set no watch on a path with a persistent one, which it would replace (ZOOKEEPER-4466).

        The client passes the events of the persistent watch to both. Only a watch on children is
        set beside a recursive watch, which has no events of that type to lose.
        """
        if getattr(message, "watch", False) and message.path in self._persistent:
            self.shared.add(message.path)
            return message.path, api is zk.GET_CHILDREN and self._persistent[message.path]
        if api is zk.ADD_WATCH:
            self._persistent[message.path] = message.mode == AddWatchMode.PERSISTENT_RECURSIVE
        elif api is zk.SET_WATCHES:
            self._persistent |= dict.fromkeys(message[5], True) | dict.fromkeys(message[4], False)
        elif api is zk.REMOVE_WATCHES and message.watcher_type >= WatcherType.ANY:
            self._persistent.pop(message.path, None)
            self.shared.discard(message.path)
        return message

    def _event(self, frame: PlainFrame) -> Response | Push:
        body = JuteReader(bytes(frame[0]), *frame[1:])
        number, zxid, code = body.int32(), body.int64(), body.int32()
        if number == _EVENT_XID:
            values = (0, 0, 0, body.int32(), body.int32(), body.text() or "")
            header = ResponseHeader(EVENT_CORRELATION_ID, zk.WATCH_EVENT_KEY, zxid, values)
            return Push(header, (b"", 0, 0, 0))
        if self._waiting.get(number):
            number = self._waiting[number].popleft()
        if number not in self._outstanding:
            raise RemoteProtocolError(f"reply to the xid {number}, which is not outstanding")
        api, request, tag = self._outstanding[number]
        message: Any = None if code else OPERATIONS[api.key][2](body)
        if not code and api in (zk.CHECK, zk.MULTI, zk.MULTI_READ):
            if len(message.results) != (1 if api is zk.CHECK else len(request.ops)):
                raise DecodeError(f"the reply to {api.name} has {len(message.results)} results")
            if api is zk.CHECK:
                code, message = message.results[0].error_code, zk.Empty()
            elif api is zk.MULTI:
                message.results[:] = map(
                    self._with_stat, request.ops, message.results, repeat(zxid)
                )
        text = f"{request.path}: {zk_error(code)}" if code and hasattr(request, "path") else ""
        return Response(ResponseHeader(number, code, zxid, (0, 0, 0, text)), tag, message)

    def _with_stat(self, op: zk.MultiOp, result: zk.MultiResult, zxid: int) -> zk.MultiResult:
        """Add the Stat of a created znode, without its times, if the server omits it."""
        if op.kind != OpCode.CREATE2 or result.kind != OpCode.CREATE:
            return result
        owner = self._session_id if op.flags in _EPHEMERAL else 0
        stat = Stat(zxid, zxid, 0, 0, 0, 0, 0, owner, len(op.data or b""), 0, zxid)
        return result._replace(kind=op.kind, stat=stat)
