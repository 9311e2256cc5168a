"""Code that the fast paths of Produce, Fetch and OffsetCommit in the native protocol share.

The header of each of these requests has the same parts:

    request = array tag | API key | version | correlation id | head | list of partitions | tail

A client repeats all but the correlation id and the list, so a fast path only compares those bytes.
It reads the list itself, which creates far fewer objects than msgpack and the checks of a schema.
A long list is an attachment, and the header has its length.
"""

from abc import abstractmethod
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.broker_messages import INLINE_COUNT
from duolog_protocol.codec import array_header
from duolog_protocol.native.encoding import pack

from ...network.client_codecs import NativeCall, NativeCodec
from ...network.fast_paths import FallBack
from .parts import MAX_TOPICS

if TYPE_CHECKING:
    from mypy_extensions import i64

    from ...network.client_requests import OpenRequests

_INLINE_COUNT: Final[int] = INLINE_COUNT
_FIXARRAY: Final = 0x90
_FIXSTR: Final = 0xA0
_UINT8: Final = 0xCC
_UINT32: Final = 0xCE
_INT8: Final = 0xD0
_STR8: Final = 0xD9
ARRAY16: Final = 0xDC
_ID_BYTES: Final = 4
_LAST_ID: Final = 0xFFFF_FFFF
_LENGTH_BYTES: Final = 4
_ENVELOPE_COUNT: Final = 3
_NO_ERROR_AND_THROTTLE: Final = b"\0\0"
_pack_start: Final[Callable[[int, int, int, int, int], bytes]] = Struct(">IIBBI").pack
_pack_array16: Final[Callable[[int, int], bytes]] = Struct(">BH").pack


class PackedReader:
    """Reads msgpack values between two positions. All methods raise FallBack."""

    def __init__(self, data: bytes, start: i64, end: i64) -> None:
        self.data = data
        self.position = start
        self.end = end

    def byte(self) -> i64:
        """Return the next byte."""
        at = self.position
        if at >= self.end:
            raise FallBack
        self.position = at + 1
        return self.data[at]

    def take(self, size_bytes: i64) -> bytes:
        """Return the next bytes."""
        start = self.position
        self.position = end = start + size_bytes
        if size_bytes < 0 or end > self.end:
            raise FallBack
        return self.data[start:end]

    def skips(self, expected: bytes) -> bool:
        """Skip these bytes if they follow, and return whether they do."""
        start = self.position
        end = start + len(expected)
        if end > self.end or self.data[start:end] != expected:
            return False
        self.position = end
        return True

    def structure(self, field_count: i64) -> None:
        """Skip the start of an array with this many elements, at most 15."""
        if self.byte() != _FIXARRAY + field_count:
            raise FallBack

    def count(self) -> i64:
        """Return the length of an array."""
        tag = self.byte()
        if tag == ARRAY16:
            return self.byte() << 8 | self.byte()
        if tag & 0xF0 != _FIXARRAY:
            raise FallBack
        return tag - _FIXARRAY

    def skip_topic(self) -> None:
        """Skip a string of at most 255 bytes."""
        tag = self.byte()
        if tag == _STR8:
            size_bytes = self.byte()
        elif tag & 0xE0 == _FIXSTR:
            size_bytes = tag - _FIXSTR
        else:
            raise FallBack
        self.position += size_bytes

    def integer(self) -> i64:
        """Return an integer whose magnitude is below 2**56."""
        tag = self.byte()
        if tag < 0x80:
            return tag
        if tag >= 0xE0:
            return tag - 0x100
        if not _UINT8 <= tag < _INT8 + 4:
            raise FallBack
        value = self.byte()
        if tag >= _INT8 and value >= 0x80:
            value -= 0x100
        size_bytes: i64 = 1 << (tag & 3)
        if size_bytes == 8 and not -1 <= value <= 0:
            raise FallBack
        for _ in range(size_bytes - 1):
            value = value * 256 + self.byte()
        return value

    def int32(self) -> i64:
        """Return an integer that fits into 32 bits with a sign."""
        value = self.integer()
        if not -0x8000_0000 <= value <= 0x7FFF_FFFF:
            raise FallBack
        return value

    def finish(self) -> None:
        """Check that nothing is left."""
        if self.position != self.end:
            raise FallBack


class NativePath:
    """The fast path of one version of an API. It is created from a request that was permitted."""

    def __init__(self, codec: NativeCodec, call: NativeCall, first: Any) -> None:
        """`first` is the request without partitions. Its other lists must be empty too."""
        self.codec = codec
        self.first: Any = first
        self.version = call.version
        self._api = call.api
        self._client_id = call.client_id
        values = [pack(each) for each in call.api.request.encode(first, call.version, [])]
        list_at: int = first._fields.index("partitions")
        self._list_at = list_at
        tag: bytes = array_header(_ENVELOPE_COUNT + len(values))
        self._start = tag + pack(call.key) + pack(call.version)
        self.head_fields: list[bytes] = values[:list_at]
        self._head = b"".join(self.head_fields)
        self._tail = b"".join(values[list_at + 1 :])
        self._response_tag: int = _FIXARRAY + _ENVELOPE_COUNT + len(call.api.response.fields)
        self._topics: dict[bytes, str] = {}
        """The topics for which the client is permitted to use the API, by their encoding."""

    def has_head_of(self, call: NativeCall) -> bool:
        """Return whether a request has the version and the first fields of this path."""
        is_same: bool = call.message[: self._list_at] == self.first[: self._list_at]
        return is_same and call.version == self.version

    def skip_head(self, header: PackedReader) -> None:
        """Skip the fields before the list. Raises FallBack unless they are those of this path."""
        if not header.skips(self._head):
            raise FallBack

    def may_be_empty(self) -> bool:
        """Return whether the request of the last `skip_head` may list no partition."""
        return False

    def add_topic(self, name: str) -> None:
        """Remember a topic of a permitted request."""
        if len(self._topics) < MAX_TOPICS:
            self._topics[pack(name)] = name

    def read_topic(self, reader: PackedReader) -> str:
        """Read a topic. Raises FallBack if no earlier request has shown its permission."""
        start = reader.position
        reader.skip_topic()
        name = self._topics.get(reader.data[start : reader.position])
        if name is None:
            raise FallBack
        return name

    def serve_frame(self, requests: OpenRequests, header: PackedReader, end: i64) -> None:
        """Start the request of a frame that ends at `end`. Raises FallBack."""
        data, header_end = header.data, header.end
        if not header.skips(self._start):
            raise FallBack
        correlation_id = header.integer()
        header.end -= len(self._tail)
        if not 0 < correlation_id <= _LAST_ID:
            raise FallBack
        self.skip_head(header)
        if data[header.end : header_end] != self._tail:
            raise FallBack
        tag = header.byte()
        header.position -= 1
        if tag & 0xF0 == _FIXARRAY or tag == ARRAY16:
            listed, attachments = header, PackedReader(data, header_end, end)
            max_count: i64 = _INLINE_COUNT
        else:
            list_end = header_end + header.integer()
            header.finish()
            if not header_end < list_end <= end:
                raise FallBack
            listed = PackedReader(data, header_end, list_end)
            attachments = PackedReader(data, list_end, end)
            max_count = list_end - header_end
        count = listed.count()
        if count > max_count or not (count or self.may_be_empty()):
            raise FallBack
        call = NativeCall(self._api, self.first, self._client_id, correlation_id, self.version)
        self.serve(requests, call, count, listed, attachments)

    @abstractmethod
    def serve(
        self,
        requests: OpenRequests,
        call: NativeCall,
        count: i64,
        listed: PackedReader,
        attachments: PackedReader,
    ) -> None:
        """Read `count` partitions, and start the request. `call` has `first`. Raises FallBack."""

    def framed(
        self, call: NativeCall, head: bytes, elements: list[bytes], attached: bytes
    ) -> bytes:
        """Return a response without an error, whose last field is a list of packed elements."""
        count = len(elements)
        tag = bytes([_FIXARRAY + count]) if count < 16 else _pack_array16(ARRAY16, count)
        listed = tag + b"".join(elements)
        if count > _INLINE_COUNT:
            attached = listed + attached
            listed = pack(len(listed))
        fields = _NO_ERROR_AND_THROTTLE + head + listed
        header_bytes = 2 + _ID_BYTES + len(fields)
        length = _LENGTH_BYTES + header_bytes + len(attached)
        start = _pack_start(length, header_bytes, self._response_tag, _UINT32, call.correlation_id)
        return start + fields + attached
