"""One client connection: decides when each of its requests starts, and which code serves it.

A Kafka client gets its responses in the order of its requests. Its next request starts when the
previous one is answered, as in Kafka. Only writes of the same API overlap, such as Produce or
OffsetCommit requests, so that one disk sync can acknowledge several of them. Under overload, a
request also waits for the module `admission`.

A request normally passes the codec, the authorizer and its handler. A repeated Produce, Fetch or
OffsetCommit request can instead take a shorter route (see the module `fast_paths`). For speed, the
build compiles this module with mypyc.
"""

from collections.abc import Awaitable, Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING, Final, Protocol

from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.broker.broker_messages import FETCH, METADATA, PRODUCE
from duolog_protocol.broker.group_messages import OFFSET_COMMIT
from duolog_protocol.codec import Piece
from duolog_protocol.errors import DecodeError, RemoteProtocolError
from duolog_protocol.kafka.stream import zookeeper_problem
from duolog_protocol.native.framing import frame_at

from .admission import Admission, Flow
from .client_codecs import Call, ClientCodec, ClientFrame, NativeCodec, frame_bytes
from .client_requests import Intercept, OpenRequests, Replies, Request, RequestOwner
from .fast_paths import MAX_FRAME_BYTES, FastPaths, int32_at
from .neighbours import SETUP_REQUESTS, Neighbours

if TYPE_CHECKING:
    import asyncio

    from duolog_runtime.net.connection import ServerLink

    from .authorizer import ConnectionAuthorizer
    from .limits import Limits
    from .polling import Polling
    from .requests import Handler

_PRODUCE: Final[int] = PRODUCE.key
COMMITS_PER_REQUEST: Final = 8
"""Number of offset commits that count as one open request. The consumer's heartbeat waits behind
them, so a few syncs must store a whole backlog."""
_LENGTH_BYTES: Final = 4
_FAST_APIS: Final = frozenset((PRODUCE.key, FETCH.key, OFFSET_COMMIT.key))
_METADATA: Final[int] = METADATA.key
_API_VERSIONS: Final[int] = API_VERSIONS.key


class ClientOwner(RequestOwner, Protocol):
    """The part of `Connections` that a connection uses; that class describes the members."""

    loop: asyncio.AbstractEventLoop
    limits: Limits
    admission: Admission
    polling: Polling | None
    intercept: Intercept | None
    new_fast_paths: Callable[[ClientCodec, Limits], FastPaths] | None
    holds_kafka_clients: bool
    is_outdated: Callable[[], bool]

    def choose_codec(self, link: ServerLink) -> ClientCodec:
        """Return the codec for a connection whose first frame has arrived."""

    def postpone(self, link: ServerLink, client: Client) -> None:
        """Pause reading, and count the memory of the frames in `backlog`."""

    def resume(self, link: ServerLink) -> None:
        """Continue with these frames in the next turn of the event loop."""

    def take_backlog(self, link: ServerLink) -> None:
        """Continue with them now."""

    def run_later(self, request: Request, waiting: Awaitable[None], size_bytes: int) -> None:
        """Run a handler that is a coroutine, for a request of this size."""

    def run_intercepted(
        self, authorizer: ConnectionAuthorizer | None, handler: Handler, request: Request
    ) -> Awaitable[None] | None:
        """Pass a request to `intercept`."""


class Client:
    """State of one connection."""

    def __init__(self, owner: ClientOwner, link: ServerLink, address: str) -> None:
        self.owner = owner
        self.link = link
        self.address = address
        self._limits: Limits = owner.limits
        self._loop = owner.loop
        self._neighbours: Neighbours = owner.neighbours
        self._link_id = id(link)
        self._flow = Flow(owner.admission, self._on_turn)
        self.requests = OpenRequests(owner, link, self._flow)
        self.is_stopped = False
        """Whether the broker accepts no further requests."""
        self.waits_for_registration: bool = owner.holds_kafka_clients
        """See `Connections.hold_kafka_clients`."""
        self.codec: ClientCodec | None = None
        """None until the first bytes identify the protocol of the client."""
        self.authorizer: ConnectionAuthorizer | None = None
        self.fast_paths: FastPaths | None = None
        self.requests_count = 0
        self.fast_count = 0
        """Number of requests that have taken a fast path."""
        self.backlog: list[ClientFrame] = []
        """Received frames that cannot be processed yet; reading is paused meanwhile."""
        self.backlog_bytes = 0
        """Size of the large frames in `backlog`."""
        self.is_resuming = False
        """Whether a scheduled call will continue with `backlog`."""
        self.heard_s = 0.0
        """Time of the last received frame, on the clock of the event loop."""
        self.timer: asyncio.TimerHandle | None = None
        """Closes the connection if the client is idle."""
        self._has_sent_request = False
        self._lacks_memory = False

    @property
    def is_held(self) -> bool:
        """Whether the broker starts no request, because of a quota, a login or unread ACLs."""
        return self.authorizer is not None and self.authorizer.is_held

    @property
    def is_paused(self) -> bool:
        """Whether the connection is held, or waits for its earlier requests."""
        return self.requests.on_finished is not None or self.is_held

    @property
    def is_broker(self) -> bool:
        """Whether the client calls itself a broker. That is no proof."""
        return isinstance(self.codec, NativeCodec) and self.codec.is_broker

    def close_fast_paths(self) -> None:
        """Let the next requests take the normal path, which opens new fast paths."""
        self.fast_paths = None

    def on_closed(self) -> None:
        """Release what the requests of the connection hold."""
        self.close_fast_paths()
        self.requests.on_closed()

    def on_read(self, buffer: memoryview, size_bytes: int) -> bool:
        """Process a read if it is one small frame. Returns whether it was.

        The decoder would give the same frame, at the cost of a whole small request.
        """
        if not _LENGTH_BYTES < size_bytes <= MAX_FRAME_BYTES:
            return False
        data: bytes = buffer[:size_bytes].tobytes()
        length = size_bytes - _LENGTH_BYTES
        if int32_at(data, 0) != length or length > self._limits.max_frame_bytes:
            return False
        if self.requests.replies is not None:
            self.on_frames([(data, _LENGTH_BYTES, size_bytes)])
            return True
        try:
            frame = frame_at(data, 0, length)
        except RemoteProtocolError:
            return False  # the decoder reports it
        if frame is not None:
            self.on_frames([frame])
        return frame is not None

    def on_frames(self, frames: list[ClientFrame]) -> None:
        """Start the requests of received frames, or keep them until they may start."""
        owner = self.owner
        link = self.link
        requests = self.requests
        if self.is_stopped:
            return

        now_s: float = self._loop.time()
        requests.on_frames(now_s - self.heard_s)
        self.heard_s = now_s
        if self.requests_count >= SETUP_REQUESTS:
            self._neighbours.on_request(self._link_id, self.heard_s)
        requests.received_ns = perf_counter_ns()
        polling: Polling | None = owner.polling
        if polling is not None:
            polling.on_read(self._link_id, requests.received_ns)

        # Requests start in order, so these must wait behind the earlier ones.
        if self.backlog:
            self.backlog += frames
            return

        # The first frame reveals the protocol, and whether this is a ZooKeeper client at the wrong
        # port.
        codec = self.codec
        if codec is None:
            codec = self.codec = owner.choose_codec(link)
            if codec.is_ordered:
                requests.replies = Replies(link, self._flow)
                first = frames[0]
                assert len(first) == 3, first
                if problem := zookeeper_problem(first):
                    link.close(RemoteProtocolError(problem))
                    return

        for index, frame in enumerate(frames):
            if link.closed:
                return
            if not self._may_start(codec, frame, len(frames) - index):
                self._postpone(frames[index:])
                return
            self.requests_count += 1
            try:
                self._start(codec, frame)
            except DecodeError as error:
                link.close(error)
                return

        if self._is_full():
            requests.on_finished = self._on_finished
            link.pause_reading()
        else:
            self._resume_reading()

    def _postpone(self, frames: list[ClientFrame]) -> None:
        self.backlog = frames
        self.backlog_bytes = 0
        for frame in frames:
            buffer = frame[0]
            if type(buffer) is bytearray:  # only a large frame has a buffer of its own
                self.backlog_bytes += len(buffer)

        self.requests.on_finished = self._on_finished
        self.owner.postpone(self.link, self)

    def _may_start(self, codec: ClientCodec, frame: ClientFrame, waiting_count: int) -> bool:
        requests = self.requests
        if requests.replies is not None and self.waits_for_registration:
            return False
        if self.is_held:
            return False

        if requests.count:
            may_overlap = codec.may_overlap(frame, requests.open_key)
            if self._is_full() or not may_overlap:
                return False

        # Probes and followers' fetches must get through, or overload would look like a failure.
        if self.is_broker:
            return True

        if throttle_ms := self._flow.throttle_left_ms():
            self.is_resuming = True
            self._loop.call_later(throttle_ms / 1000, self.owner.take_backlog, self.link)
            return False
        return self._flow.admit(frame_bytes(frame), waiting_count, requests.commits_count())

    def _is_full(self) -> bool:
        """Return whether the connection has as many open requests as it may."""
        count = self.requests.count
        limit: int = self._limits.max_in_flight
        if count < limit:
            return False
        return not self.requests.commits_count() or count >= limit * COMMITS_PER_REQUEST

    def _on_turn(self) -> None:
        self.link.write([])  # the responses of this turn then leave in one system call
        self.owner.take_backlog(self.link)

    def _on_finished(self) -> None:
        """Continue with waiting frames, or with reading."""
        if not self._is_full() and not self.is_stopped:
            if not self.backlog:
                self._resume_reading()
            elif not (self.is_resuming or self._flow.is_queued):
                self.is_resuming = True
                self.owner.resume(self.link)

    def _resume_reading(self) -> None:
        if self.requests.on_finished is not None:
            self.requests.on_finished = None
            if self._lacks_memory:
                self.owner.resume(self.link)  # asks for the memory
            else:
                self.link.resume_reading()

    def set_lacks_memory(self, lacks_memory: bool) -> None:
        """Pause reading for the module `request_memory`, or end that pause."""
        has_paused = self._lacks_memory
        self._lacks_memory = lacks_memory
        if lacks_memory:
            self.link.pause_reading()
        elif has_paused and self.requests.on_finished is None and not self.is_stopped:
            self.link.resume_reading()

    def _start(self, codec: ClientCodec, frame: ClientFrame) -> None:
        authorizer = self.authorizer
        paths = self.fast_paths
        if paths is not None and authorizer is not None and not authorizer.allows_fast_paths:
            paths = None
        if paths is not None and paths.serve_frame(self.requests, frame):
            self.fast_count += 1
            return

        call = codec.read(frame) if authorizer is None else authorizer.read(codec, frame)
        if isinstance(call, list):
            self._answer_at_once(call)
        elif paths is not None and _is_small(frame) and paths.serve_call(self.requests, call):
            self.fast_count += 1
        else:
            self._take_normal_path(codec, frame, call)

    def _take_normal_path(self, codec: ClientCodec, frame: ClientFrame, call: Call) -> None:
        owner = self.owner
        authorizer = self.authorizer

        # Frames are limited to a small size until the first valid request, or until the login.
        if not self._has_sent_request:
            self._has_sent_request = True
            if authorizer is None:
                self.link.endpoint.raise_limit(owner.limits.max_frame_bytes)
        if self.requests.replies is not None and call.key == _METADATA and owner.is_outdated():
            self.link.close()  # only then do Kafka's clients ask another broker
            return
        if call.key == _API_VERSIONS:
            self.requests.on_api_versions(call.message)

        request = self.requests.begin(codec, call)
        try:
            handler = owner.handlers[call.key]
            if owner.intercept is not None:
                waiting = owner.run_intercepted(authorizer, handler, request)
            elif authorizer is None:
                waiting = handler(request, call.message)
            else:
                waiting = authorizer.run(handler, request)
        except Exception as error:
            owner.fail(request, error)
            return

        # A fast path may bypass the authorizer later, so it opens only after a request that the
        # authorizer left untouched.
        if waiting is not None:
            if call.key == _PRODUCE:
                self.close_fast_paths()  # a later batch must not overtake this request
            else:
                self.requests.forbid_overlap()  # nor may a later commit
            owner.run_later(request, waiting, frame_bytes(frame))
        elif call.key == _PRODUCE and call.message.acks == 0:
            request.finish()
        elif call.key in _FAST_APIS and request.encoder is codec and not request.needs_authorizer:
            self._open_fast_path(codec, frame, call)

    def _open_fast_path(self, codec: ClientCodec, frame: ClientFrame, call: Call) -> None:
        owner = self.owner
        paths = self.fast_paths
        if owner.intercept is not None or owner.new_fast_paths is None or self.requests.is_closed:
            return
        if paths is None:
            paths = owner.new_fast_paths(codec, self._limits)
        if paths.learn(frame, call):
            self.fast_paths = paths

    def _answer_at_once(self, pieces: list[Piece]) -> None:
        replies = self.requests.replies
        if replies is None:
            self.link.write(pieces)
        else:
            replies.send(replies.expect(), pieces)


def _is_small(frame: ClientFrame) -> bool:
    return frame_bytes(frame) <= MAX_FRAME_BYTES
