"""The fast paths of Produce, Fetch and OffsetCommit for a connection in duolog's native protocol.

Unlike the fast paths for Kafka's protocol, these do not parse bytes themselves. The general codec
of the native protocol is compiled, so it also decodes and encodes their messages. It derives the
layouts from the declarations of the APIs, so these fast paths work with every API version.
"""

from __future__ import annotations

from struct import error as StructError
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.broker_messages import FETCH, PRODUCE, FetchRequest, FetchResponse
from duolog_protocol.broker.group_messages import OffsetCommitRequest
from duolog_protocol.native.encoding import renumbered

from ...groups.commits import POSITION
from ..network.client_codecs import NativeCall, NativeCodec
from ..network.fast_paths import FallBack, FastPaths
from ..replication.delayed import partition_response
from ..replication.follower_fetches import NO_SESSION
from .appends import PartitionBatch
from .partition_sets import PartitionSet, PartitionSets
from .parts import MAX_HEAD_BYTES, MAX_TOPICS, BrokerParts
from .shared_answers import Answer, FetchForm, SharedAnswers, Watched
from .shared_fetch import MAX_PARTITIONS, FetchLimits, serve_shared

if TYPE_CHECKING:
    from duolog_protocol.broker.broker_messages import FetchPartition
    from duolog_protocol.codec import Piece

    from ..network.client_requests import OpenRequests
    from ..replication.replica import Read

_PRODUCE: Final[int] = PRODUCE.key
_FETCH: Final[int] = FETCH.key
_pack_position: Final = POSITION.pack
_FETCH_HEAD_COUNT: Final[int] = FetchRequest._fields.index("partitions")
_COMMIT_HEAD_COUNT: Final[int] = OffsetCommitRequest._fields.index("partitions")


class _NativePath:
    """The fast path of one API, for requests that begin with the same fields."""

    def __init__(self, head: object) -> None:
        self.head = head
        self.topics: set[str] = set()
        """The topics for which the client is permitted to use the API."""
        self.limits: FetchLimits | None = None
        self.sets: PartitionSets | None = None
        self.last_names: list[tuple[str, int]] = []
        """The partitions of the last commit, which `last_set` has."""
        self.last_set: PartitionSet | None = None

    def permitted(self, topic: str) -> str:
        """Return the topic. Raises FallBack if no earlier request has shown its permission."""
        if topic not in self.topics:
            raise FallBack
        return topic


def _head_of(call: NativeCall) -> object:
    """Return the fields that decide, with the topics, whether a request is permitted and usual."""
    message = call.message
    if call.key == _PRODUCE:
        return message.transactional_id, message.acks
    if call.key != _FETCH:
        return message[:_COMMIT_HEAD_COUNT]
    return message[:_FETCH_HEAD_COUNT] if message.replica_id < 0 else message.replica_id


class NativePaths(FastPaths):
    """At most one fast path for each API."""

    def __init__(self, codec: NativeCodec, parts: BrokerParts) -> None:
        self._codec = codec
        self._parts = parts
        self._known_image = parts.control.image
        self._paths: dict[int, _NativePath] = {}
        self._commit_encoder = _RepeatedResponse(codec)

    def learn(self, frame: Any, call: NativeCall) -> bool:
        """See `FastPaths`."""
        image, head = self._parts.control.image, _head_of(call)
        if image is not self._known_image:
            self._paths, self._known_image = {}, image
        path = self._paths.get(call.key)
        if path is None or path.head != head:
            path = self._new_path(call, head)
            if path is None:
                return False
            self._paths[call.key] = path
        for name in {each.topic for each in call.message.partitions}:
            if name in image.topics and len(path.topics) < MAX_TOPICS:
                path.topics.add(name)
        return True

    def _new_path(self, call: NativeCall, head: object) -> _NativePath | None:
        path, message = _NativePath(head), call.message
        if call.key == _PRODUCE:
            return path if message.transactional_id is None else None
        if call.key != _FETCH:
            path.sets = PartitionSets(message, self._known_image)
            return path if len(message.group_id.encode()) <= MAX_HEAD_BYTES else None
        if message.replica_id >= 0:
            return path
        if message.replica_id != -1 or message.session_id or message.session_epoch != NO_SESSION:
            return None
        path.limits = FetchLimits(message, self._parts)
        return path

    def serve_call(self, requests: OpenRequests, call: NativeCall) -> bool:
        """See `FastPaths`."""
        path = self._paths.get(call.key)
        if path is None or self._parts.control.image is not self._known_image:
            return False
        if path.head != _head_of(call):
            return False
        try:
            if call.key == _PRODUCE:
                self._produce(requests, call, path)
            elif path.sets is not None:
                self._commit(requests, call, path, path.sets)
            elif path.limits is not None:
                form = _NativeFetch(self._codec, call, path)
                return serve_shared(requests, self._codec, call, form, path.limits)
            else:  # a follower, whose permission does not depend on the topics
                requests.run(self._codec, call)
        except FallBack:
            return False
        return True

    def _produce(self, requests: OpenRequests, call: NativeCall, path: _NativePath) -> None:
        appends, message = self._parts.appends, call.message
        partitions: tuple[Any, ...] = message.partitions
        batches = [
            PartitionBatch(path.permitted(each.topic), each.partition, each.records.tobytes())
            for each in partitions
        ]
        results = appends.append(batches, message.acks)
        for each in partitions:
            each.records.release()  # a waiting request must not keep its frame
        appends.answer(requests.begin(self._codec, call), batches, results, None)

    def _commit(
        self, requests: OpenRequests, call: NativeCall, path: _NativePath, sets: PartitionSets
    ) -> None:
        partitions: tuple[tuple[Any, ...], ...] = call.message.partitions
        names = path.last_names
        is_repeated = len(names) == len(partitions)
        positions: list[bytes] = []
        for at, each in enumerate(partitions):
            topic, number, offset, leader_epoch, metadata = each
            if metadata:
                raise FallBack
            is_repeated = is_repeated and names[at] == (topic, number)
            try:
                positions.append(_pack_position(offset, leader_epoch))
            except StructError:
                raise FallBack from None
        known = path.last_set
        if known is None or not is_repeated:
            names = [(path.permitted(each[0]), each[1]) for each in partitions]
            known = sets.known.get(tuple(names)) or sets.add(tuple(names), names)
            path.last_names, path.last_set = names, known
        call.message = known.with_positions(positions)
        requests.run(self._commit_encoder, call)


class _RepeatedResponse:
    """Encodes a response only once, while the handler answers with the same immutable object."""

    def __init__(self, codec: NativeCodec) -> None:
        self._codec = codec
        self._message: object = None
        self._version = 0
        self._frame = b""

    def response(self, call: NativeCall, message: Any) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        if message is not self._message or call.version != self._version:
            self._frame = b"".join(self._codec.response(call, message))
            self._message, self._version = message, call.version
        return [renumbered(self._frame, call.correlation_id)]

    def error(self, call: NativeCall, code: int, text: str) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        return self._codec.error(call, code, text)


class _NativeFetch(FetchForm):
    """A fetch of a consumer. The key of a position is the decoded position."""

    def __init__(self, codec: NativeCodec, call: NativeCall, path: _NativePath) -> None:
        message = call.message
        if len(message.partitions) > MAX_PARTITIONS or message.forgotten:
            raise FallBack
        super().__init__(list(message.partitions))
        self._codec = codec
        self._call = call
        self._path = path

    def watched(self, shared: SharedAnswers, at: int) -> Watched:
        """See `FetchForm`."""
        position = self.keys[at]
        return shared.watched(self._path.permitted(position.topic), position.partition)

    def position(self, at: int) -> FetchPartition:
        """See `FetchForm`."""
        found: FetchPartition = self.keys[at]
        return found

    def encode_answer(self, position: FetchPartition, read: Read, records: bytes) -> Any:
        """See `FetchForm`."""
        return partition_response(position, read, [records])

    def encode(self, answers: list[Answer]) -> list[Piece]:
        """See `FetchForm`."""
        message = FetchResponse(0, tuple([each.encoded for each in answers]))
        return self._codec.response(self._call, message)

    def call_without_wait(self) -> NativeCall:
        """See `FetchForm`."""
        self._call.message = self._call.message._replace(max_wait_ms=0)
        return self._call
