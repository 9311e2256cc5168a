"""Codec between Kafka frames and the native messages of kbroker's handlers.

The handlers work with the messages of duolog's own (native) protocol. The class `KafkaCodec`
converts Kafka's requests to these messages, and the handlers' responses back. The codec decodes the
request header and selects the layout for the API and version. It answers some requests without a
handler, for example an unsupported version of ApiVersions. It does no I/O. One `KafkaCodec` serves
all connections.

Source: Kafka `RequestHeader`, `RequestContext`, `ApiVersionsRequest`; KIP-511.
"""

import struct
from collections.abc import Callable, Collection
from typing import Any, Final, NoReturn

from ..apis import API_VERSIONS, ApiVersionRange
from ..broker.broker_messages import FETCH, INIT_PRODUCER_ID, LIST_OFFSETS, PRODUCE
from ..broker.catalog import ALL_APIS
from ..broker.group_messages import OFFSET_COMMIT
from ..broker.sasl_messages import (
    SASL_AUTHENTICATE,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from ..broker.share_messages import SHARE_ACKNOWLEDGE
from ..broker.transaction_messages import TXN_OFFSET_COMMIT
from ..codec import Piece
from ..error_codes import KafkaErrorCode
from ..errors import DecodeError, LocalProtocolError
from ..tuples import NamedTuple
from . import api_versions
from .api_versions import KafkaApiVersionsResponse
from .conversions import (
    CONVERSIONS,
    FIRST_FETCH_WITH_ZSTD,
    FIRST_INIT_WITH_PRODUCER_FENCED,
    Conversion,
    refuse_fetch,
    with_batch,
)
from .error_responses import ERROR_RESPONSES, retriable_code
from .layouts import KAFKA_APIS, Layout
from .notation import parse
from .releases import KafkaRelease
from .request_compiler import ReadRequest, RequestCompiler
from .response_compiler import ResponseCompiler, WriteResponse
from .stream import KafkaFrame
from .switched_off import SWITCHED_OFF, Unread, refusal_frame
from .versions import RefusedError, old_fencing_code
from .wire import MAX_LIST_ELEMENTS, RequestTopics, read_tags

_HEADER: Final = struct.Struct(">iih")
"""API key and version as one number, correlation id, length of the client id."""
_HEADER_BYTES: Final = _HEADER.size
_unpack_header = _HEADER.unpack_from
_VERSION_BITS: Final = 16
_FIRST_WITH_MAX_TIMESTAMP: Final = 7
_new: Final = tuple.__new__
"""Creates a named tuple directly, which takes half the time of a call of its class."""
_OVERLAPPING_KEYS: Final = {
    api.key: api.key.to_bytes(2, "big")
    for api in (PRODUCE, OFFSET_COMMIT, TXN_OFFSET_COMMIT, SHARE_ACKNOWLEDGE)
}
"""The APIs that store records or a consumer's progress, each with the first bytes of a request."""


class Plan(NamedTuple):
    """Functions that decode and encode one API in one version."""

    key: int
    """Native API key."""
    name: str
    version: int
    is_flexible: bool
    read: ReadRequest
    write: WriteResponse
    has_topic_ids: bool
    """Whether requests in this version can contain topic ids."""
    conversion: Conversion


Header = tuple[Plan, int, Any, RequestTopics | None]
"""Data of a request that its response needs: plan, correlation id, the decoded request before its
conversion to a native message, and topic ids."""


Amend = Callable[[Any, RequestTopics | None], Any]
"""Changes a response after its conversion to Kafka's form; also gets the request's topic ids."""


class KafkaCall(NamedTuple):
    """A decoded request for a handler."""

    key: int
    """Native API key of the handler."""
    name: str
    """Name of the API, for logs."""
    message: Any
    """The native request."""
    client_id: str
    header: Header


class KafkaCodec:
    """Decodes Kafka requests to native messages, and encodes native responses for Kafka clients."""

    is_ordered: Final = True
    """Kafka clients expect responses in the order of their requests."""

    def __init__(
        self,
        served: Collection[int],
        topic_name: Callable[[str], str | None],
        fetch_problem: Callable[[str, int, int], int] | None = None,
        *,
        keeps_old_messages: bool = False,
        max_elements: int = MAX_LIST_ELEMENTS,
        topic_id: Callable[[str], str | None] | None = None,
        release: KafkaRelease | None = None,
    ) -> None:
        """Support the APIs of Kafka whose native API key is in `served`.

        `topic_name` returns the name of the topic with an id of 22 characters, None if it is
        unknown. `fetch_problem` returns the error code for a topic, a partition and a version of
        Fetch before 10, or 0 if the consumer can read the records of the partition. With
        `keeps_old_messages`, the caller converts the `OldMessages` of a Produce request, which can
        take long. `max_elements` limits the elements in all lists of a request. `topic_id` is the
        inverse of `topic_name`. With a `release`, the codec supports only the versions of that one.
        """
        self._max_elements = max_elements
        self._keeps_old_messages = keeps_old_messages
        self._topic_name = topic_name
        self._topic_id = topic_id
        self._fetch_problem = fetch_problem
        self._layouts = {
            layout.key: layout for layout in KAFKA_APIS.values() if layout.native_key in served
        }
        self._plans: dict[int, Plan] = {}
        ranges = [
            ApiVersionRange(layout.key, layout.min_version, layout.max_version)
            for layout in self._layouts.values()
        ]
        ranges += [ApiVersionRange(k, 0, len(x.responses) - 1) for k, x in SWITCHED_OFF.items()]
        if release is not None:
            ranges = release.limit(ranges)
        self._release = release
        self._versions = {key: range(first, last + 1) for key, first, last in ranges}
        if release is not None and PRODUCE.key in self._versions:
            listed = self._versions[PRODUCE.key]
            self._versions[PRODUCE.key] = range(release.first_produce_version, listed.stop)
        self.api_ranges = tuple(sorted(ranges))
        """APIs and versions in the response to ApiVersions."""

    def may_overlap(self, frame: KafkaFrame, open_key: int = PRODUCE.key) -> bool:
        """Return whether a request can start before earlier ones with `open_key` are answered.

        Writes of the same API can, so that they share a sync. Any other request could observe that
        the earlier ones are not stored yet.
        """
        buffer, start, _ = frame
        return buffer[start : start + 2] == _OVERLAPPING_KEYS.get(open_key)

    def key_of(self, frame: KafkaFrame) -> int:
        """Return Kafka's API key of a request, without decoding it."""
        buffer, start, _ = frame
        return int.from_bytes(buffer[start : start + 2], "big")

    def read(self, frame: KafkaFrame) -> KafkaCall | list[Piece]:
        """Decode a request. Returns the response instead if no handler is needed.

        After a DecodeError, the connection must be closed, as in Kafka.
        """
        buffer, start, end = frame
        if end - start < _HEADER_BYTES:
            raise DecodeError(f"request of {end - start} bytes has no complete header")
        code, correlation_id, size = _unpack_header(buffer, start)
        plan = self._plans.get(code)
        if plan is None:
            plan = self._plan(code)
            if plan is None:
                return self._refuse_version(correlation_id)
        position = start + _HEADER_BYTES
        client_id = ""
        if size > 0:
            client_id = buffer[position : position + size].decode("utf-8", "replace")
            position += size
        elif size < -1:
            raise DecodeError(f"{plan.name} request: client id has the length {size}")
        if plan.is_flexible and position < end:
            tag_count = buffer[position]
            position += 1
            if tag_count:
                _, position = read_tags(buffer, position, end, tag_count)
        if position > end:
            raise DecodeError(f"{plan.name} request of {end - start} bytes ends in its header")
        if type(buffer) is bytearray and plan.key != PRODUCE.key:
            buffer = bytes(buffer)
        topics = RequestTopics(self._topic_name, self._topic_id) if plan.has_topic_ids else None
        request = message = plan.read(buffer, position, end, topics)
        convert = plan.conversion.read
        if convert is not None:
            try:
                message = convert(request, plan.version, topics)
            except RefusedError as error:
                return _write(
                    (plan, correlation_id, request, topics), error.response, error.code, 0
                )
            if not self._keeps_old_messages and plan.key == PRODUCE.key:
                message = message._replace(partitions=tuple(map(with_batch, message.partitions)))
        header = (plan, correlation_id, request, topics)
        return _new(KafkaCall, (plan.key, plan.name, message, client_id, header))

    def read_token(self, frame: KafkaFrame) -> KafkaCall:
        """Decode a SASL token without header, which clients send after SaslHandshake version 0.

        The response has no header either. If the token is refused, there is no response: close the
        connection.
        """
        buffer, start, end = frame
        message = SaslAuthenticateRequest(bytes(buffer[start:end]))
        header = (_TOKEN_PLAN, 0, message, None)
        return KafkaCall(_TOKEN_PLAN.key, _TOKEN_PLAN.name, message, "", header)

    def response(
        self, call: KafkaCall, message: Any, throttle_time_ms: int = 0, amend: Amend | None = None
    ) -> list[Piece]:
        """Encode a response. Raises LocalProtocolError if the message cannot be encoded."""
        code = 0
        if call.key == API_VERSIONS.key:
            plan, _, request, _ = call.header
            message, code = api_versions.response_of(
                request, message, plan.version, self.api_ranges, self._release
            )
        return _write(call.header, message, code, throttle_time_ms, amend)

    def error(
        self,
        call: KafkaCall,
        code: int,
        text: str,
        throttle_time_ms: int = 0,
        amend: Amend | None = None,
    ) -> list[Piece]:
        """Encode an error response for a whole request.

        A Produce request with acks=0 has no response: close the connection instead.
        """
        code = retriable_code(call.key, code)
        version = call.header[0].version
        if call.key == INIT_PRODUCER_ID.key and version < FIRST_INIT_WITH_PRODUCER_FENCED:
            code = old_fencing_code(code)
        if call.key == API_VERSIONS.key:
            message: Any = KafkaApiVersionsResponse(())
        else:
            message = refusal(call.key, call.message, code, text)
        return _write(call.header, message, code, throttle_time_ms, amend)

    def _plan(self, code: int) -> Plan | None:
        """Return the plan for an API and version; None for an unknown version of ApiVersions."""
        key, version = code >> _VERSION_BITS, code & (1 << _VERSION_BITS) - 1
        versions = self._versions.get(key, range(0))
        if key in SWITCHED_OFF and version in versions:
            return self._plans.setdefault(code, _refusing_plan(key, version, self._max_elements))
        layout = self._layouts.get(key)
        if layout is None or not versions:
            known = KAFKA_APIS.get(key)
            name = key if known is None else known.name
            raise DecodeError(f"API {name} is not supported by this broker")
        if version not in versions:
            if key == API_VERSIONS.key:
                return None
            raise DecodeError(
                f"{layout.name} request has version {version}; this broker supports "
                f"{versions[0]} to {versions[-1]}"
            )
        plan = _compile(layout, version, self._max_elements)
        if key == FETCH.key and version < FIRST_FETCH_WITH_ZSTD and self._fetch_problem is not None:
            plan = _with_fetch_check(plan, self._fetch_problem)
        if key == LIST_OFFSETS.key and _FIRST_WITH_MAX_TIMESTAMP not in versions:
            plan = _without_newer_timestamps(plan)
        self._plans[code] = plan
        return plan

    def _refuse_version(self, correlation_id: int) -> list[Piece]:
        """Answer ApiVersions in version 0, which every client supports, so that it can retry."""
        plan = self._plans.get(API_VERSIONS.key << _VERSION_BITS) or self._plan(
            API_VERSIONS.key << _VERSION_BITS
        )
        assert plan is not None
        message = KafkaApiVersionsResponse(self.api_ranges)
        header = (plan, correlation_id, None, None)
        return _write(header, message, KafkaErrorCode.UNSUPPORTED_VERSION, 0)


def refusal(key: int, request: Any, code: int, text: str) -> Any:
    """Return the native response that reports an error for everything in a native request."""
    return ERROR_RESPONSES[key](request, code, text)


_PLANS: Final[dict[tuple[int, int, int], Plan]] = {}


def _compile(layout: Layout, version: int, max_elements: int) -> Plan:
    """Compile the functions of one API in one version, once per process."""
    found = _PLANS.get((layout.key, version, max_elements))
    if found is not None:
        return found
    key = layout.native_key
    native = ALL_APIS[key]
    conversion = CONVERSIONS.get(layout.key, Conversion())
    if version > conversion.last_version:
        conversion = Conversion()
    is_flexible = version >= layout.flexible_from
    reader = RequestCompiler(layout.name, version, is_flexible, max_elements)
    writer = ResponseCompiler(
        version, is_flexible, has_flexible_header=is_flexible and key != API_VERSIONS.key
    )
    read = reader.compile(conversion.request or native.request.cls, parse(layout.request))
    write = writer.compile(conversion.response or native.response.cls, parse(layout.response))
    plan = Plan(
        key, layout.name, version, is_flexible, read, write, reader.has_topic_ids, conversion
    )
    _PLANS[layout.key, version, max_elements] = plan
    return plan


def _refusing_plan(key: int, version: int, max_elements: int) -> Plan:
    """Return the plan of an API that is switched off, which needs no handler."""
    api = SWITCHED_OFF[key]
    is_flexible = version >= api.flexible_from
    reader = RequestCompiler(api.name, version, is_flexible, max_elements)

    def refuse(*_request: Any) -> NoReturn:
        raise RefusedError(api.error_code, None)

    def write(correlation_id: int, *_response: Any) -> list[Piece]:
        return [refusal_frame(api, version, correlation_id)]

    read = reader.compile(Unread, parse(api.request))
    return Plan(key, api.name, version, is_flexible, read, write, False, Conversion(read=refuse))


def _with_fetch_check(plan: Plan, problem: Callable[[str, int, int], int]) -> Plan:
    """Return the plan of an old version of Fetch that checks each partition of a response."""
    convert = plan.conversion.write
    assert convert is not None

    def write(request: Any, message: Any, version: int, topics: RequestTopics | None) -> Any:
        checked = refuse_fetch(message, lambda topic, number: problem(topic, number, version))
        return convert(request, checked, version, topics)

    return plan._replace(conversion=plan.conversion._replace(write=write))


def _without_newer_timestamps(plan: Plan) -> Plan:
    """Return the plan of ListOffsets in Kafka 2, where a timestamp below -2 is just an early time.

    librdkafka sends -3 (KIP-734) without checking the version, and gets the first record.
    """

    def read(*arguments: Any) -> Any:
        request = plan.read(*arguments)
        partitions = [
            each._replace(timestamp_ms=0) if each.timestamp_ms < -2 else each
            for each in request.partitions
        ]
        return request._replace(partitions=tuple(partitions))

    return plan._replace(read=read)


def _write(
    header: Header, message: Any, error_code: int, throttle_time_ms: int, amend: Amend | None = None
) -> list[Piece]:
    plan, correlation_id, request, topics = header
    convert = plan.conversion.write
    try:
        if convert is not None:
            message = convert(request, message, plan.version, topics)
        if amend is not None:
            message = amend(message, topics)
        return plan.write(correlation_id, message, error_code, throttle_time_ms, topics)
    except (struct.error, AttributeError, TypeError, ValueError, KeyError) as error:
        raise LocalProtocolError(
            f"{plan.name} response, version {plan.version}, cannot be encoded: {error!r}"
        ) from error


def _read_token(_buffer: Any, _start: int, _end: int, _topics: Any) -> NoReturn:
    raise AssertionError("KafkaCodec.read_token reads tokens")


def _write_token(
    _id: int, message: SaslAuthenticateResponse, _code: int, _throttle_ms: int, _topics: Any
) -> list[Piece]:
    return [] if message.error_code else [len(message.token).to_bytes(4, "big"), message.token]


_TOKEN_PLAN: Final = Plan(
    SASL_AUTHENTICATE.key,
    SASL_AUTHENTICATE.name,
    version=0,
    is_flexible=False,
    read=_read_token,
    write=_write_token,
    has_topic_ids=False,
    conversion=Conversion(),
)
