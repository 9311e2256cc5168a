"""Creates the fast paths of a connection in the native protocol, and selects one for each request.

The modules `native_produce`, `native_fetch` and `native_commit` decode the bytes of a client's
requests themselves. The general codec decodes a follower's Fetch, which only skips the authorizer.
"""

from typing import TYPE_CHECKING, Final

from duolog_protocol.broker.broker_messages import FETCH, PRODUCE

from ...network.client_codecs import ClientFrame, NativeCall, NativeCodec
from ...network.fast_paths import MAX_FRAME_BYTES, FallBack, FastPaths
from .known_requests import is_known
from .native_commit import NativeCommitPath
from .native_fetch import NativeFetchPath
from .native_produce import NativeProducePath
from .native_wire import ARRAY16, NativePath, PackedReader
from .parts import MAX_HEAD_BYTES, BrokerParts

if TYPE_CHECKING:
    from ...network.client_requests import OpenRequests

_PRODUCE: Final[int] = PRODUCE.key
_FETCH: Final[int] = FETCH.key
_NO_FOLLOWER: Final = -1
_MIN_HEADER_BYTES: Final = 4


def _is_usual(call: NativeCall) -> bool:
    """Return whether a client's request may open a fast path."""
    message = call.message
    if not is_known(message):
        return False
    if call.key == _PRODUCE:
        return True
    if call.key == _FETCH:
        return len(message.rack_id.encode()) <= MAX_HEAD_BYTES
    names = message.group_id + message.member_id + (message.group_instance_id or "")
    return len(names.encode()) <= MAX_HEAD_BYTES


class NativePaths(FastPaths):
    """At most one fast path for each API."""

    def __init__(self, codec: NativeCodec, parts: BrokerParts) -> None:
        self._codec = codec
        self._parts = parts
        self._known_image = parts.control.image
        self._paths: dict[int, NativePath] = {}
        self._follower_id = _NO_FOLLOWER
        """The follower whose fetches are permitted; that does not depend on their topics."""

    def learn(self, frame: ClientFrame, call: NativeCall) -> bool:
        """See `FastPaths`."""
        image = self._parts.control.image
        if image is not self._known_image:
            self._paths, self._follower_id, self._known_image = {}, _NO_FOLLOWER, image
        if call.key == _FETCH and call.message.replica_id >= 0:
            self._follower_id = call.message.replica_id
            return True
        if self._codec.drops_requests or not _is_usual(call):
            return False
        path = self._paths.get(call.key)
        if path is None or not path.has_head_of(call):
            path = self._paths[call.key] = self._new_path(call)
        for name in {each.topic for each in call.message.partitions}:
            if name in image.topics:
                path.add_topic(name)
        return True

    def _new_path(self, call: NativeCall) -> NativePath:
        if call.key == _PRODUCE:
            return NativeProducePath(self._codec, call, self._parts.appends)
        if call.key == _FETCH:
            return NativeFetchPath(self._codec, call, self._parts)
        return NativeCommitPath(self._codec, call, self._known_image)

    def serve_frame(self, requests: OpenRequests, frame: ClientFrame) -> bool:
        """See `FastPaths`."""
        assert len(frame) == 4, frame
        buffer, start, header_end, end = frame
        if type(buffer) is not bytes or header_end - start < _MIN_HEADER_BYTES:
            return False
        if end - start > MAX_FRAME_BYTES:
            return False

        # The API key follows the tag of the array, and the length of one with over 15 values.
        path = self._paths.get(buffer[start + (3 if buffer[start] == ARRAY16 else 1)])
        if path is None or self._parts.control.image is not self._known_image:
            return False
        try:
            path.serve_frame(requests, PackedReader(buffer, start, header_end), end)
        except FallBack:
            return False
        return True

    def serve_call(self, requests: OpenRequests, call: NativeCall) -> bool:
        """See `FastPaths`."""
        if call.key != _FETCH or self._follower_id == _NO_FOLLOWER:
            return False
        is_current = self._parts.control.image is self._known_image
        if not is_current or call.message.replica_id != self._follower_id:
            return False
        requests.run(self._codec, call)
        return True
