"""The lanes of the fetches between brokers, which use the native protocol; one for each end.

They encode and decode what the schemas of `FETCH` would, for the usual fetch of a follower: a few
partitions without errors, in the newest version. The schemas serve, or refuse, all other messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.apis import CORRELATION_ID_LAST
from duolog_protocol.broker.broker_messages import (
    FETCH,
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
)
from duolog_protocol.codec import array_header, assemble, pack, unpack_header
from duolog_protocol.derived_schema import INLINE_COUNT

from ..network.client_codecs import NativeCall
from ..network.lanes import Lanes, UnusualError, new_tuple

if TYPE_CHECKING:
    from duolog_protocol.codec import Cursor, Piece

    from ..network.client import Client
    from ..network.client_codecs import NativeCodec

_VERSION: Final[int] = FETCH.max_version
_ENVELOPE_COUNT: Final = 3
"""Number of values in a header before the message."""
_CORRELATION_AT: Final = 2
_REQUEST_COUNT: Final[int] = _ENVELOPE_COUNT + len(FetchRequest._fields)
_RESPONSE_COUNT: Final[int] = _ENVELOPE_COUNT + len(FetchResponse._fields)
_SESSION_AT: Final[int] = FetchRequest._fields.index("session_id")
_POSITION_COUNT: Final[int] = len(FetchPartition._fields)
_ANSWER_COUNT: Final[int] = len(FetchPartitionResponse._fields)
_EXTRAS_AT: Final[int] = FetchPartitionResponse._fields.index("aborted_transactions")
_RECORDS_AT: Final[int] = FetchPartitionResponse._fields.index("records")
_NO_EXTRAS: Final[Any] = FetchPartitionResponse("", 0, 0)[_EXTRAS_AT:_RECORDS_AT]
"""The fields of an answer that only errors, transactions and racks set."""
_REQUEST_START: Final[bytes] = array_header(_REQUEST_COUNT) + pack(FETCH.key) + pack(_VERSION)
_RESPONSE_START: Final[bytes] = array_header(_RESPONSE_COUNT)
_MAX_PARTITIONS: Final[int] = min(INLINE_COUNT, 32)
"""So few partitions are part of the header, and always fit into it."""
_MAX_NAME_CHARS: Final = 249
_ID_CHARS: Final = 22


def _check_int(value: object, bits: int) -> None:
    if type(value) is not int or not -1 <= value >> bits - 1 <= 0:
        raise UnusualError


def _check_name(value: object, max_chars: int) -> None:
    if type(value) is not str or len(value) > max_chars or not value.isascii():
        raise UnusualError


def _listed(value: object, low: int, high: int) -> tuple[Any, ...]:
    if type(value) is not tuple or not low <= len(value) <= high:
        raise UnusualError
    return value


class FollowerLane(Lanes):
    """The leader's end, for a follower whose fetch was authorized. It is also an encoder."""

    def __init__(self, codec: NativeCodec) -> None:
        self._codec = codec
        self._client_id = ""
        self._limits: tuple[Any, ...] = ()
        """The follower's id and broker epoch, and its limits."""

    def learn(self, frame: Any, call: Any) -> bool:
        """See `Lanes`."""
        if call.key != FETCH.key or call.message.replica_id < 0:
            return False
        self._client_id, self._limits = call.client_id, call.message[:_SESSION_AT]
        return True

    def serve(self, client: Client, frame: Any) -> bool:
        """See `Lanes`."""
        buffer, start, header_end, end = frame
        if header_end != end or buffer[start : start + len(_REQUEST_START)] != _REQUEST_START:
            return False
        values: tuple[Any, ...] = unpack_header(buffer[start:end])
        try:
            message = self._decode(values[_ENVELOPE_COUNT:])
        except UnusualError:
            return False
        number = values[_CORRELATION_AT]
        if type(number) is not int or not 0 < number <= CORRELATION_ID_LAST:
            return False
        fields = (FETCH.key, FETCH.name, message, self._client_id, number, _VERSION)
        client.run(self, new_tuple(NativeCall, fields))
        return True

    def _decode(self, values: tuple[Any, ...]) -> FetchRequest:
        session_id, session_epoch, rack_id, partitions, topic_ids, forgotten = values[_SESSION_AT:]
        if values[:_SESSION_AT] != self._limits or rack_id != "" or forgotten != ():
            raise UnusualError
        _check_int(session_id, 32)
        _check_int(session_epoch, 32)
        for each in _listed(topic_ids, 0, _MAX_PARTITIONS):
            _check_name(each, _ID_CHARS)
        positions = [_position(each) for each in _listed(partitions, 0, _MAX_PARTITIONS)]
        rest: tuple[Any, ...] = (session_id, session_epoch, "", tuple(positions), topic_ids, ())
        request: FetchRequest = new_tuple(FetchRequest, self._limits + rest)
        return request

    def response(self, call: NativeCall, message: FetchResponse) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        answers: tuple[Any, ...] = message.partitions
        listed: list[Any] = []
        records: list[Piece] = []
        for each in answers:
            if len(answers) > _MAX_PARTITIONS or each.error_code or not _has_no_extras(each):
                return self._codec.response(call, message)
            size: tuple[Any, ...] = (len(each.records),)
            listed.append(each[:_RECORDS_AT] + size)
            records.append(each.records)
        no_error, no_throttle = 0, 0
        values: list[object] = [no_error, no_throttle, message.session_id, listed]
        return assemble(_RESPONSE_START, call.correlation_id, values, records)

    def error(self, call: NativeCall, code: int, text: str) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        return self._codec.error(call, code, text)


def _position(value: object) -> FetchPartition:
    fields = _listed(value, _POSITION_COUNT, _POSITION_COUNT)
    topic, number, epoch, offset, last_epoch, start, max_bytes = fields
    _check_name(topic, _MAX_NAME_CHARS)
    for each in (number, epoch, last_epoch, max_bytes):
        _check_int(each, 32)
    _check_int(offset, 64)
    _check_int(start, 64)
    position: FetchPartition = new_tuple(FetchPartition, fields)
    return position


def _has_no_extras(answer: tuple[Any, ...]) -> bool:
    return bool(answer[_EXTRAS_AT:_RECORDS_AT] == _NO_EXTRAS)


class LeaderLane:
    """The follower's end. A link takes it in place of `FETCH`."""

    def __init__(self) -> None:
        self.key: int = FETCH.key
        self.name: str = FETCH.name
        self.max_version = _VERSION

    def encode_request(
        self, correlation_id: int, message: FetchRequest, version: int
    ) -> list[Piece]:
        """See `Api`."""
        if version != _VERSION or len(message.partitions) > _MAX_PARTITIONS:
            return FETCH.encode_request(correlation_id, message, version)
        return assemble(_REQUEST_START, correlation_id, list(message), [])

    def decode_response(
        self, values: tuple[Any, ...], version: int, cursor: Cursor
    ) -> FetchResponse:
        """See `Api`."""
        try:
            return self._decode(_listed(values, _RESPONSE_COUNT, _RESPONSE_COUNT), cursor)
        except UnusualError:
            return FETCH.decode_response(values, version, cursor)

    def _decode(self, values: tuple[Any, ...], cursor: Cursor) -> FetchResponse:
        session_id, partitions = values[_ENVELOPE_COUNT:]
        _check_int(session_id, 32)
        position: int = cursor.position
        answers: list[Any] = []
        for each in _listed(partitions, 0, _MAX_PARTITIONS):
            fields = _listed(each, _ANSWER_COUNT, _ANSWER_COUNT)
            topic, number, code, high_watermark, stable, start = fields[:_EXTRAS_AT]
            _check_name(topic, _MAX_NAME_CHARS)
            _check_int(number, 32)
            for offset in (high_watermark, stable, start):
                _check_int(offset, 64)
            size_bytes = fields[_RECORDS_AT]
            _check_int(size_bytes, 32)
            if type(code) is not int or code or size_bytes < 0 or not _has_no_extras(fields):
                raise UnusualError
            records: tuple[Any, ...] = (
                memoryview(cursor.buffer)[position : position + size_bytes],
            )
            position += size_bytes
            answers.append(new_tuple(FetchPartitionResponse, fields[:_RECORDS_AT] + records))
        if position != cursor.end:
            raise UnusualError
        response: FetchResponse = new_tuple(FetchResponse, (session_id, tuple(answers)))
        return response
