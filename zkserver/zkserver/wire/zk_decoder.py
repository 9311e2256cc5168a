"""Decodes the requests that a client sends to zkserver in duolog's native protocol, without I/O.

The input is a stream of frames with one request each (see the modules `frames` and `apis`). The
first eight bytes of the connection, which identify the protocol, are already removed.

Splitting the stream and decoding the requests happen in one pass, because a second pass is too
expensive for pipelined reads. Hand-written code decodes GetData, Exists,
GetChildren and SetData in their usual encodings, with the module `zk_forms`. The module `zk_runs`
decodes several consecutive requests of the same layout at once. The general decoder, which follows
the schema of each message, decodes all other requests. All three ways give equal values, which a
test compares.

An invalid frame raises an exception, as in the class `FrameDecoder`. A request that cannot be
served does not: it becomes a `Refusal` object at its place in the returned list of requests, so
that the replies before it still leave in order.
"""

from typing import Any

from duolog_protocol.apis import read_message
from duolog_protocol.connection import request_problem
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.errors import DecodeError
from duolog_protocol.frames import Frame
from duolog_protocol.native.envelope import read_request
from duolog_protocol.native.framing import frame_at
from duolog_protocol.stream_decoder import LENGTH_BYTES, StreamDecoder
from duolog_protocol.zk.zk_messages import ZK_APIS

from .recent_reads import RecentReads
from .zk_codec import REFUSED, Refusal
from .zk_forms import (
    BEGIN_BYTES,
    BYTE_INTS,
    FORMS,
    MIN_FRAME_LIMIT_BYTES,
    PATH_AT,
    SET_DATA_KEY,
    VERSION,
    decode_set_data,
    unpack_begin,
)
from .zk_runs import decode_run

NativeRequest = tuple[int, int, Any]
"""(api_key, correlation_id, message)."""


class NativeDecoder(StreamDecoder[NativeRequest]):
    """Decodes the bytes of one client into requests, independent of how they arrive.

    `buffer_updated` and `feed` raise FrameTooLargeError and RemoteProtocolError. After an error the
    decoder must not be used again. Common requests are plain tuples that equal their message:
    creating a NamedTuple would take a third longer.
    """

    __slots__ = ("_recent", "known_peer")

    def __init__(
        self,
        max_frame_bytes: int,
        scratch: memoryview | None = None,
        recent: RecentReads | None = None,
    ) -> None:
        assert max_frame_bytes >= MIN_FRAME_LIMIT_BYTES, max_frame_bytes
        super().__init__(max_frame_bytes, scratch)
        self._recent = recent or RecentReads()
        self.known_peer = False
        """The client has a session: larger requests are decoded."""

    def _decode_chunk(self, chunk: bytes) -> list[NativeRequest]:
        requests: list[NativeRequest] = []
        append = requests.append
        position = 0
        size = len(chunk)
        stop = size - BEGIN_BYTES
        limit = self.max_frame_bytes
        recent = self._recent
        form_of, known, version_of = FORMS.get, recent.messages.get, VERSION
        last_length, last_head = 0, b""
        while position <= stop:
            length, head, correlation_id, prefix = unpack_begin(chunk, position)
            form = form_of(head)
            if length == last_length and head == last_head and form is not None:
                last_length = 0  # after a run, the next search needs two more equal frames
                end = decode_run(chunk, position, length, form, recent, requests)
                if end > position:
                    position = end
                    continue
            else:
                last_length, last_head = length, head
            if form is not None and correlation_id:
                api_key, expected_prefix, expected_length, start, path_end = form
                path_end += position
                if length == expected_length and path_end < size:  # path and watch
                    end = path_end + 1
                    key = chunk[position + PATH_AT : end]
                    message = known(key)  # a cached key includes the prefix, so it needs no check
                    if message is None and prefix == expected_prefix:
                        path_bytes = chunk[position + start : path_end]
                        message = recent.decode(key, path_bytes, chunk[path_end])
                    if message is not None:
                        append((api_key, correlation_id, message))
                        position = end
                        continue
                elif prefix == expected_prefix and api_key == SET_DATA_KEY:
                    # A path, data whose length takes one byte, a version of one byte.
                    data_start = path_end + 2
                    data_bytes = length + expected_length
                    end = data_start + data_bytes
                    if 0 <= data_bytes < BYTE_INTS and end <= size:
                        version = version_of[chunk[path_end + 1]]
                        if chunk[path_end] == data_bytes and version is not None:
                            try:
                                path = chunk[position + start : path_end].decode()
                            except UnicodeDecodeError:
                                pass
                            else:
                                change = (path, chunk[data_start:end], version)
                                append((api_key, correlation_id, change))
                                position = end
                                continue
                if api_key == SET_DATA_KEY and length <= limit:  # longer data or version
                    end = position + LENGTH_BYTES + length
                    if end <= size:
                        set_data = decode_set_data(chunk, position + PATH_AT, path_end + 2, end)
                        if set_data is not None:
                            append((api_key, correlation_id, set_data))
                            position = end
                            continue
            # Any other request, or an incomplete one.
            frame = frame_at(chunk, position, limit)
            if frame is None:
                break
            append(self._decode(frame))
            position = frame[3]
        recent.request_count += len(requests)
        if position == size:
            self._rest = b""
        else:
            self._decode_rest(chunk, position, requests)
        return requests

    def _decode_rest(self, chunk: bytes, position: int, requests: list[NativeRequest]) -> None:
        """Decode what the loop left over: short frames at the end and an incomplete frame."""
        while (frame := frame_at(chunk, position, self.max_frame_bytes)) is not None:
            requests.append(self._decode(frame))
            position = frame[3]
        self._keep_incomplete_frame(chunk, position)

    def _decode(self, frame: Frame) -> NativeRequest:
        """Decode a request that has none of the usual encodings."""
        try:
            header = read_request(frame, known_peer=self.known_peer)
        except DecodeError as error:
            return REFUSED, 0, Refusal(0, str(error), True)
        api = ZK_APIS.get(header.api_key)
        if api is None or not api.min_version <= header.api_version <= api.max_version:
            code = ZkErrorCode.UNIMPLEMENTED if api is None else ZkErrorCode.UNSUPPORTED_VERSION
            problem = request_problem(header, ZK_APIS) or ""
            return REFUSED, header.correlation_id, Refusal(code, problem, False)
        try:
            message = read_message(api, header, frame)
        except DecodeError as error:
            refusal = Refusal(ZkErrorCode.MARSHALLING_ERROR, str(error), True)
            return REFUSED, header.correlation_id, refusal
        return header.api_key, header.correlation_id, message
