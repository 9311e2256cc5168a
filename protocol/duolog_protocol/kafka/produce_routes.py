"""Recognizes the Produce requests that a client repeats, without decoding them.

    request  = key and version | correlation id | prefix | length of the batch | batch | no tags
    response = length | correlation id | middle | offset, time and log start offset | tail

A producer with one partition in each request repeats the prefix: client id, acks, timeout, topic
and partition. A `Route` has what `KafkaCodec` made of one such request and of its response. This
module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Any, Final

from ..batches.records import HEADER_BYTES
from ..broker.broker_messages import ProducePartitionResponse, ProduceRequest, ProduceResponse
from ..tuples import NamedTuple
from .codec import KafkaCall, KafkaCodec
from .conversions import FIRST_PRODUCE_WITH_ZSTD
from .stream import KafkaFrame

MAX_FRAME_BYTES: Final = 64 * 1024
"""Maximum size of a request with a route."""
_MAX_PREFIX_BYTES: Final = 512
_MAX_PATTERNS: Final = 4
"""Maximum number of different sizes of prefixes on one connection."""
_ID_END: Final = 8
"""End of the correlation id, in the content of a request and in the frame of a response."""
_NO_TAGS: Final = bytes(3)
"""The empty tagged fields of the partition, the topic and the request."""
_positions: Final = Struct(">qqq").pack
_MARKS: Final = (-0x0102030405060708, -0x1112131415161718, -0x2122232425262728)
"""Values by which `learn` finds the positions in an encoded response."""


class Route(NamedTuple):
    """The meaning of one prefix, and the constant parts of its successful response."""

    key: tuple[str, int]
    """Topic and partition."""
    length: bytes
    middle: bytes
    tail: bytes
    call: KafkaCall
    """A request without its batch, for responses with an error."""

    def accepted(self, correlation_id: bytes, offset: int, time_ms: int, start: int) -> bytes:
        """Return the response for a batch with this base offset, append time and log start."""
        _, length, middle, tail, _ = self
        return b"".join((length, correlation_id, middle, _positions(offset, time_ms, start), tail))


class RouteTable:
    """The routes of one connection. They are valid while topic ids and permissions stay."""

    __slots__ = ("_codec", "_length_of", "_patterns", "_plan", "_routes", "acks", "timeout_ms")

    def __init__(self, codec: KafkaCodec, first: KafkaCall) -> None:
        """All routes have the version, the acks and the timeout of the `first` request."""
        self.acks: int = first.message.acks
        self.timeout_ms: int = first.message.timeout_ms
        self._codec = codec
        self._plan = first.header[0]
        self._length_of = _compact_length if self._plan.is_flexible else _fixed_length
        self._routes: dict[bytes, Route] = {}
        self._patterns: list[Callable[..., Any]] = []

    def learn(self, frame: KafkaFrame, call: KafkaCall) -> bool:
        """Remember the route of a decoded Produce request. Returns whether a route was added."""
        buffer, start, end = frame
        request: ProduceRequest = call.message
        plan, _, _, topics = call.header
        if (
            len(request.partitions) != 1
            or end - start > MAX_FRAME_BYTES
            or plan is not self._plan
            or plan.version < FIRST_PRODUCE_WITH_ZSTD
            or request[:3] != (None, self.acks, self.timeout_ms)
            or self.acks not in (1, -1)
            or (topics is not None and topics.has_unknown)
            or self.match(frame) is not None
        ):
            return False
        decoded: Any = self._codec.read(frame)  # the handler may have released the first batch
        topic, partition, records = decoded.message.partitions[0]
        ending = self._length_of(len(records)) + records + _NO_TAGS * plan.is_flexible
        prefix = bytes(buffer[start + _ID_END : end - len(ending)])
        if (
            len(records) < HEADER_BYTES
            or len(prefix) > _MAX_PREFIX_BYTES
            or not buffer.endswith(ending, start, end)
            or buffer.find(records, start, end) < end - len(ending)  # a tagged field repeats it
        ):
            return False
        pattern = _pattern(bytes(buffer[start : start + 4]), len(prefix), plan.is_flexible)
        if pattern not in self._patterns:
            if len(self._patterns) == _MAX_PATTERNS:
                return False
            self._patterns.append(pattern)
        bare = request._replace(partitions=())
        call = call._replace(message=bare, header=(plan, 0, bare, topics))
        marked = ProducePartitionResponse(topic, partition, 0, None, *_MARKS)
        response = b"".join(self._codec.response(call, ProduceResponse((marked,))))
        head, _, tail = response.rpartition(_positions(*_MARKS))
        self._routes[prefix] = Route((topic, partition), head[:4], head[_ID_END:], tail, call)
        return True

    def match(self, frame: KafkaFrame) -> tuple[Route, bytes, bytes] | None:
        """Return the route, the correlation id and the batch of a request; None without a route."""
        if frame[2] - frame[1] <= MAX_FRAME_BYTES:
            for pattern in self._patterns:
                if (found := pattern(*frame)) is not None:
                    correlation_id, prefix, length, batch = found.groups()
                    route = self._routes.get(prefix)
                    if route is not None and length == self._length_of(len(batch)):
                        return route, correlation_id, batch
        return None

    def refused(
        self, route: Route, correlation_id: bytes, result: ProducePartitionResponse
    ) -> bytes:
        """Return the response for a result with an error."""
        frame = b"".join(self._codec.response(route.call, ProduceResponse((result,))))
        return frame[:4] + correlation_id + frame[_ID_END:]


@lru_cache(maxsize=256)
def _pattern(api: bytes, prefix_bytes: int, is_flexible: bool) -> Callable[..., Any]:
    """Return the function that cuts a frame into correlation id, prefix, length and batch."""
    ending = rb"([\x80-\xff]{0,2}[\0-\x7f])(.+)\0\0\0" if is_flexible else rb"(.{4})(.+)"
    return re.compile(rb"(?s)%s(.{4})(.{%d})%s" % (re.escape(api), prefix_bytes, ending)).fullmatch


_fixed_length: Final = Struct(">i").pack


@lru_cache(maxsize=4096)
def _compact_length(size_bytes: int) -> bytes:
    """Encode the length of a batch in a flexible version: an unsigned varint, one higher."""
    rest, encoded = size_bytes + 1, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])
