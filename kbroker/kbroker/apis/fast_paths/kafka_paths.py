"""Creates the fast paths of a connection in Kafka's protocol, and selects one for each request.

A fast path is compiled code that serves the repeated requests of one API. It decodes the bytes
itself, because the general codec is interpreted Python and therefore slower. Each fast path lists
the API versions whose layout it knows. A request in any other version goes through the general
codec and the normal handler.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.broker_messages import FETCH, PRODUCE
from duolog_protocol.broker.group_messages import OFFSET_COMMIT

from ...network.client_codecs import ClientFrame
from ...network.fast_paths import MAX_FRAME_BYTES, FallBack, FastPaths, int32_at
from .kafka_commit import CommitPath, skip_commit_head
from .kafka_fetch import FetchPath, skip_fetch_head
from .kafka_produce import ProducePath, skip_produce_head
from .kafka_wire import API_BYTES, ID_BYTES, KafkaPath, Reader, ids_of, plan_of
from .known_requests import is_known
from .parts import MAX_HEAD_BYTES, BrokerParts

if TYPE_CHECKING:
    from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec

    from ...network.client_requests import OpenRequests

_SKIP_HEAD: Final[dict[int, Callable[[Reader, Any], None]]] = {
    PRODUCE.key: skip_produce_head,
    FETCH.key: skip_fetch_head,
    OFFSET_COMMIT.key: skip_commit_head,
}
"""By API: skips the fields that a client repeats, or raises FallBack."""
_HEAD_START: Final = API_BYTES + ID_BYTES


class KafkaPaths(FastPaths):
    """At most one fast path for each version of an API."""

    def __init__(self, codec: KafkaCodec, parts: BrokerParts, max_elements: int) -> None:
        self._codec = codec
        self._parts = parts
        self._known_image = parts.control.image
        self._max_elements = max_elements
        self._paths: dict[int, KafkaPath] = {}

    def serve_frame(self, requests: OpenRequests, frame: ClientFrame) -> bool:
        """See `FastPaths`."""
        assert len(frame) == 3, frame
        buffer, start, end = frame
        if type(buffer) is not bytes or not _HEAD_START < end - start <= MAX_FRAME_BYTES:
            return False
        path = self._paths.get(int32_at(buffer, start))
        if path is None or self._parts.control.image is not self._known_image:
            return False
        reader = Reader(buffer, start + API_BYTES, end, path.form.is_flexible, self._max_elements)
        try:
            correlation_id = reader.take(ID_BYTES)
            reader.expect(path.head)
            path.serve(requests, reader, correlation_id)
        except FallBack:
            return False
        return True

    def learn(self, frame: ClientFrame, call: KafkaCall) -> bool:
        """See `FastPaths`."""
        assert len(frame) == 3, frame
        buffer, start, end = frame
        if type(buffer) is not bytes:
            return False
        image = self._parts.control.image
        if image is not self._known_image:
            self._paths, self._known_image = {}, image
        plan, ids = plan_of(call), ids_of(call)
        if end - start > MAX_FRAME_BYTES or (ids is not None and ids.has_unknown):
            return False
        if not is_known(call.message):
            return False
        start, api = start + _HEAD_START, int32_at(buffer, start)
        header = Reader(buffer, start, end, False, 0)
        try:
            header.string()  # the client id has a fixed length in all versions
            reader = Reader(buffer, header.position, end, plan.is_flexible, 0)
            reader.no_tags()
            _SKIP_HEAD[call.key](reader, call)
        except FallBack:
            return False
        if reader.position - start > MAX_HEAD_BYTES:
            return False
        path, head = self._paths.get(api), buffer[start : reader.position]
        if path is None or path.head != head:
            path = self._paths[api] = self._new_path(call, head)
        for name in {each.topic for each in call.message.partitions}:
            if name in image.topics:
                path.add_topic(name, call)
        return True

    def _new_path(self, call: KafkaCall, head: bytes) -> KafkaPath:
        if call.key == PRODUCE.key:
            return ProducePath(self._codec, call, head, self._parts.appends)
        if call.key == FETCH.key:
            return FetchPath(self._codec, call, head, self._parts)
        return CommitPath(self._codec, call, head, self._known_image)
