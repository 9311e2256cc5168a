"""Code that the fast paths of Produce, Fetch and OffsetCommit in Kafka's protocol share.

It reads the fields of a request, and remembers the topics for which an earlier request of the
connection was authorized.
"""

from abc import abstractmethod
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.kafka.codec import KafkaCall

from ...network.fast_paths import MAX_FRAME_BYTES, FallBack, int32_at
from .parts import MAX_TOPICS

if TYPE_CHECKING:
    from mypy_extensions import i64

    from duolog_protocol.kafka.codec import KafkaCodec

    from ...network.client_requests import OpenRequests

API_BYTES: Final = 4
"""Size of API key and version, with which a request begins."""
ID_BYTES: Final = 4
"""Size of the correlation id, which follows them."""
NO_THROTTLE: Final = bytes(4)
NO_ERROR: Final = bytes(2)
_TOPIC_ID_BYTES: Final = 16
_NULL_STRING_LENGTH: Final = 0xFFFF

pack_int32: Final[Callable[[int], bytes]] = Struct(">i").pack
_pack_int16: Final[Callable[[int], bytes]] = Struct(">h").pack
_BYTES: Final = [bytes([each]) for each in range(256)]
new_tuple: Final[Any] = tuple.__new__
"""Creates a named tuple directly, which takes half the time of a call of its class."""


def _varint(number: i64) -> bytes:
    if number < 0x80:
        return _BYTES[number]
    return _BYTES[number & 0x7F | 0x80] + _varint(number >> 7)


class Form:
    """The encoding of lengths: fixed in older versions, compact in flexible ones (KIP-482)."""

    def __init__(self, is_flexible: bool) -> None:
        self.is_flexible = is_flexible
        self.no_tags = b"\0" if is_flexible else b""
        """The end of a structure without tagged fields."""
        self.null_string = b"\0" if is_flexible else _pack_int16(-1)

    def length(self, count: i64) -> bytes:
        """Encode the length of a list or of records."""
        return _varint(count + 1) if self.is_flexible else pack_int32(count)

    def string(self, text: str) -> bytes:
        """Encode a string."""
        data = text.encode()
        return (_varint(len(data) + 1) if self.is_flexible else _pack_int16(len(data))) + data


class Reader:
    """Reads the fields of a request. All methods raise FallBack."""

    def __init__(self, data: bytes, start: i64, end: i64, is_flexible: bool, room: i64) -> None:
        """`room` is the maximum number of elements in all lists."""
        self.data = data
        self.position = start
        self._end = end
        self._is_flexible = is_flexible
        self._room = room

    def take(self, size_bytes: i64) -> bytes:
        """Return the next bytes."""
        start = self.position
        self.position = end = start + size_bytes
        if end > self._end:
            raise FallBack
        return self.data[start:end]

    def rest(self) -> bytes:
        """Return the remaining bytes, without skipping them."""
        return self.data[self.position : self._end]

    def expect(self, expected: bytes) -> None:
        """Skip these bytes."""
        start = self.position
        self.position = end = start + len(expected)
        if end > self._end or self.data[start:end] != expected:
            raise FallBack

    def _byte(self) -> i64:
        at = self.position
        if at >= self._end:
            raise FallBack
        self.position = at + 1
        return self.data[at]

    def int32(self) -> i64:
        """Return a number of four bytes; it must not be negative."""
        at = self.position
        if at + 4 > self._end or self.data[at] > 0x7F:
            raise FallBack
        self.position = at + 4
        return int32_at(self.data, at)

    def length(self) -> i64:
        """Return the length of records; they must not be null."""
        if not self._is_flexible:
            return self.int32()
        number = self._byte()
        if number > 0x7F:
            number = number & 0x7F | self._byte() << 7
            if number > 0x3FFF:
                number = number & 0x3FFF | self._byte() << 14
        if not number or number > MAX_FRAME_BYTES:
            raise FallBack
        return number - 1

    def count(self) -> i64:
        """Return the length of a list; it must not be null."""
        count = self.length()
        self._room -= count
        if self._room < 0:
            raise FallBack
        return count

    def string(self) -> bytes:
        """Return a string or a null, encoded."""
        start = self.position
        length = self._byte()
        if not self._is_flexible:
            length = length << 8 | self._byte()
            length = 0 if length == _NULL_STRING_LENGTH else length
        elif length > 0x7F:
            self.position = start
            length = self.length()
        elif length:
            length -= 1
        length, self.position = length + self.position - start, start
        return self.take(length)

    def no_tags(self) -> None:
        """Skip the end of a structure, which must have no tagged fields."""
        if self._is_flexible:
            at = self.position
            if at >= self._end or self.data[at]:
                raise FallBack
            self.position = at + 1

    def finish(self) -> None:
        """Skip the end of the request."""
        self.no_tags()
        if self.position != self._end:
            raise FallBack


def plan_of(call: KafkaCall) -> Any:
    """Return the codec's description of a request's version."""
    return call.header[0]


def ids_of(call: KafkaCall) -> Any:
    """Return the ids of a request's topics by name; None if its version has names."""
    return call.header[3]


class Topic:
    """A topic for which the client is permitted to use the API of a fast path."""

    def __init__(self, name: str, encoded: bytes) -> None:
        self.name = name
        self.encoded = encoded
        """The name or the id, as requests and responses have it."""
        self.list_number = 0
        """The last list of topics that has this one."""


class KafkaPath:
    """The fast path of one version of an API. It is created from a request that was permitted."""

    def __init__(self, codec: KafkaCodec, call: KafkaCall, head: bytes) -> None:
        plan, ids = plan_of(call), ids_of(call)
        self.codec = codec
        self.version: int = plan.version
        self.form = Form(plan.is_flexible)
        self.head = head
        """The bytes after the correlation id that all requests of the fast path repeat."""
        self.by_name: dict[str, Topic] = {}
        self._by_encoding: dict[bytes, Topic] = {}
        self._plan = plan
        self._ids = ids
        """The ids of the topics, if the version has ids."""
        self._client_id = call.client_id
        self._list_number = 0

    @abstractmethod
    def serve(self, requests: OpenRequests, reader: Reader, correlation_id: bytes) -> None:
        """Read a request after its `head`, and start it. Raises FallBack."""

    def add_topic(self, name: str, call: KafkaCall) -> None:
        """Remember a topic of a permitted request."""
        if name not in self.by_name and len(self.by_name) < MAX_TOPICS:
            ids = ids_of(call)
            encoded: bytes = self.form.string(name) if ids is None else ids[name]
            if self._ids is not None:
                self._ids[name] = encoded
            self.by_name[name] = self._by_encoding[encoded] = Topic(name, encoded)

    def begin_list(self) -> None:
        """Begin a new list of topics."""
        self._list_number += 1

    def read_topic(self, reader: Reader) -> Topic:
        """Read a known topic, and add it to the list."""
        encoded = reader.string() if self._ids is None else reader.take(_TOPIC_ID_BYTES)
        return self.unlisted(self._by_encoding.get(encoded))

    def unlisted(self, topic: Topic | None) -> Topic:
        """Add a topic to the list. Raises FallBack if it is unknown, or listed already."""
        if topic is None or topic.list_number == self._list_number:
            raise FallBack
        topic.list_number = self._list_number
        return topic

    def call_of(self, message: Any, correlation_id: bytes) -> KafkaCall:
        """Return what the codec returns for a request."""
        plan, number = self._plan, int32_at(correlation_id, 0)
        signed = number - (number >> 31 << 32)
        header = (plan, signed, message, self._ids)
        call: KafkaCall = new_tuple(
            KafkaCall, (plan.key, plan.name, message, self._client_id, header)
        )
        return call


def framed(pieces: list[bytes]) -> bytes:
    """Join the pieces of a response, and put its length before them."""
    content = b"".join(pieces)
    return pack_int32(len(content)) + content
