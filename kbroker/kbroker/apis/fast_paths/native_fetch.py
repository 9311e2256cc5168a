"""The fast path of a consumer's Fetch in the native protocol: decodes requests, encodes responses.

A *position* is the part of a request for one partition. Most positions are those of the previous
request, and are not decoded again. If possible, the module `shared_fetch` uses a cache to answer.
All other requests go to the normal Fetch handler.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.broker_messages import (
    MAX_PARTITIONS_PER_REQUEST,
    FetchPartition,
    FetchRequest,
)
from duolog_protocol.native.encoding import pack

from ...network.client_codecs import NativeCall, NativeCodec
from .kafka_wire import new_tuple
from .native_wire import NativePath, PackedReader
from .shared_answers import Answer, FetchForm, SharedAnswers, Watched
from .shared_fetch import MAX_PARTITIONS, FetchLimits, serve_shared

if TYPE_CHECKING:
    from mypy_extensions import i64

    from duolog_protocol.codec import Piece

    from ...network.client_requests import OpenRequests
    from ...replication.replica import Read
    from .parts import BrokerParts

_FIELD_COUNT: Final[int] = len(FetchPartition._fields)
_LIST_AT: Final[int] = FetchRequest._fields.index("partitions")
_MAX_COUNT: Final[int] = MAX_PARTITIONS_PER_REQUEST
_NO_SESSION_ID: Final = b"\0"
_NO_REPLICA: Final = -1


class _Position:
    """One position, encoded and decoded."""

    def __init__(self, encoded: bytes, topic: str, number: int, decoded: Any) -> None:
        self.encoded = encoded
        self.topic = topic
        self.number = number
        self.decoded: Any = decoded


class NativeFetchPath(NativePath):
    """See `NativePath`. The requests have no session."""

    def __init__(self, codec: NativeCodec, call: NativeCall, parts: BrokerParts) -> None:
        first = call.message._replace(partitions=())
        super().__init__(codec, call, first)
        self._limits = FetchLimits(first, parts)
        self._last_positions: list[_Position] = []

    def serve(
        self,
        requests: OpenRequests,
        call: NativeCall,
        count: i64,
        listed: PackedReader,
        attachments: PackedReader,
    ) -> None:
        """See `NativePath`."""
        last = self._last_positions
        positions: list[_Position] = []
        for at in range(count):
            is_same = at < len(last) and listed.skips(last[at].encoded)
            positions.append(last[at] if is_same else self._read_position(listed))
        listed.finish()
        attachments.finish()
        assert count <= _MAX_COUNT, count  # a frame of a fast path has no room for more
        self._last_positions = positions
        fetch = _NativeFetch(self, call, positions)
        is_short = count <= MAX_PARTITIONS
        if not is_short or not serve_shared(requests, self.codec, call, fetch, self._limits):
            requests.run(self.codec, fetch.whole_call())

    def _read_position(self, listed: PackedReader) -> _Position:
        start = listed.position
        listed.structure(_FIELD_COUNT)
        topic, number = self.read_topic(listed), listed.int32()
        leader_epoch, offset = listed.int32(), listed.integer()
        last_epoch, log_start, max_bytes = listed.int32(), listed.integer(), listed.int32()
        fields = (topic, number, leader_epoch, offset, last_epoch, log_start, max_bytes)
        encoded = listed.data[start : listed.position]
        return _Position(encoded, topic, number, new_tuple(FetchPartition, fields))


class _NativeFetch(FetchForm):
    """One request. The key of a position is its encoding, which no key of Kafka's can equal."""

    def __init__(self, path: NativeFetchPath, call: NativeCall, positions: list[_Position]) -> None:
        super().__init__([each.encoded for each in positions])
        self._path = path
        self._call = call
        self._positions = positions

    def watched(self, shared: SharedAnswers, at: int) -> Watched:
        """See `FetchForm`."""
        position = self._positions[at]
        return shared.watched(position.topic, position.number)

    def position(self, at: int) -> FetchPartition:
        """See `FetchForm`."""
        decoded: FetchPartition = self._positions[at].decoded
        return decoded

    def encode_answer(self, position: FetchPartition, read: Read, records: bytes) -> Any:
        """Return the packed fields of a `FetchPartitionResponse`, and its attachment."""
        fields = (
            position.topic,
            position.partition,
            0,
            read.high_watermark,
            read.last_stable_offset,
            read.log_start_offset,
            (),
            _NO_REPLICA,
            None,
            _NO_REPLICA,
            _NO_REPLICA,
            len(records),
        )
        return pack(fields), records

    def encode(self, answers: list[Answer]) -> list[Piece]:
        """See `FetchForm`."""
        elements: list[bytes] = []
        attachments: list[bytes] = []
        for each in answers:
            encoded: tuple[bytes, bytes] = each.encoded
            elements.append(encoded[0])
            if each.size_bytes:
                attachments.append(encoded[1])
        return [self._path.framed(self._call, _NO_SESSION_ID, elements, b"".join(attachments))]

    def whole_call(self) -> NativeCall:
        """Return the request with its positions, for the handler."""
        first: tuple[Any, ...] = self._path.first
        positions = tuple([each.decoded for each in self._positions])
        fields = (*first[:_LIST_AT], positions, *first[_LIST_AT + 1 :])
        self._call.message = new_tuple(FetchRequest, fields)
        return self._call

    def call_without_wait(self) -> NativeCall:
        """See `FetchForm`."""
        call = self.whole_call()
        call.message = call.message._replace(max_wait_ms=0)
        return call
