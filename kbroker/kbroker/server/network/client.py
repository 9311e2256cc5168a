"""One connection of a client: starts its requests, and counts those in flight.

A Kafka client gets its responses in the order of its requests. Its next request starts when the
previous one is answered, as in Kafka. Only produce requests overlap, so that one disk sync can
acknowledge several of them.

A request takes a lane (`lanes`) or the general way, through codec and authorizer. The build
compiles this module.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.broker_messages import FETCH, METADATA, PRODUCE
from duolog_protocol.broker.group_messages import OFFSET_COMMIT
from duolog_protocol.codec import Piece
from duolog_protocol.errors import DecodeError, RemoteProtocolError
from duolog_protocol.kafka.stream import zookeeper_problem

from .client_requests import Replies, Request
from .lanes import MAX_FRAME_BYTES, Lanes, int32_at

if TYPE_CHECKING:
    import asyncio

    from duolog_runtime.connection import ServerLink

    from ..counters import ApiCounters
    from .authorizer import ConnectionAuthorizer
    from .client_codecs import Call, ClientCodec, Encoder
    from .connections import Connections
    from .limits import Limits
    from .polling import Polling
    from .requests import Attachment

_PRODUCE: Final[int] = PRODUCE.key
_LENGTH_BYTES: Final = 4
_LANE_APIS: Final = frozenset((PRODUCE.key, FETCH.key, OFFSET_COMMIT.key))
_METADATA: Final[int] = METADATA.key


class Client:
    """State of one connection."""

    def __init__(self, owner: Connections, link: ServerLink, address: str) -> None:
        self.owner = owner
        self.link = link
        self.address = address
        self._limits: Limits = owner.limits
        self._counters: dict[int, ApiCounters] = owner.counters
        self._now_s = owner.now_s
        self.is_stopped = False
        """Whether the broker accepts no further requests."""
        self.waits_for_registration: bool = owner.holds_kafka_clients
        """See `Connections.hold_kafka_clients`."""
        self.attachments: dict[object, Attachment] = {}
        self.codec: ClientCodec | None = None
        """None until the first bytes identify the protocol of the client."""
        self.replies: Replies | None = None
        """Keeps the order of responses; None if the protocol does not require an order."""
        self.authorizer: ConnectionAuthorizer | None = None
        self.lanes: Lanes | None = None
        self.requests_count = 0
        self.lane_count = 0
        """Number of requests that have taken a lane."""
        self.in_flight = 0
        self.backlog: list[Any] = []
        """Received frames that cannot be processed yet; reading is paused meanwhile."""
        self.backlog_bytes = 0
        """Size of the large frames in `backlog`."""
        self.heard_s = 0.0
        """Time of the last received frame, on the clock of the event loop."""
        self.received_ns = 0
        """The same time, for the durations of requests."""
        self.timer: asyncio.TimerHandle | None = None
        """Closes the connection if the client is idle."""
        self.unread: list[Request] = []
        """Requests with a large response that the client has not read. They count as in flight."""
        self._unread_bytes = 0
        self._waiting: dict[Request, Callable[[], None]] = {}
        """Delayed requests, with the function that removes each one when the connection ends."""
        self._is_overlapping = True
        """Whether a further request may start before the last one is answered."""
        self._is_paused = False
        self._has_sent_request = False
        self._is_closed = False

    def detach(self, *, for_rules: bool = False) -> None:
        """Close the state that handlers keep for the connection, or that new rules outdate."""
        for owner, each in list(self.attachments.items()):
            if not (for_rules and each.outlives_rules):
                self.attachments.pop(owner).close()

    def close_lanes(self) -> None:
        """Let the next requests take the general way, which opens new lanes."""
        self.lanes = None

    def on_closed(self) -> None:
        """Release what the requests of the connection hold."""
        self._is_closed, self.unread = True, []
        self.close_lanes()
        self._forget_unread()
        waiting, self._waiting = self._waiting, {}
        for forget in waiting.values():
            forget()
        self.detach()

    # ---- the start of requests -----------------------------------------------------------------

    def on_read(self, buffer: memoryview, size_bytes: int) -> bool:
        """Process a read of a Kafka client if it is one small frame. Returns whether it was.

        The decoder would give the same frame, at the cost of a whole small request.
        """
        if not _LENGTH_BYTES < size_bytes <= MAX_FRAME_BYTES:
            return False
        data: bytes = buffer[:size_bytes].tobytes()
        length = size_bytes - _LENGTH_BYTES
        if int32_at(data, 0) != length or length > self._limits.max_frame_bytes:
            return False
        self.on_frames([(data, _LENGTH_BYTES, size_bytes)])
        return True

    def on_frames(self, frames: list[Any]) -> None:
        """Start the requests of received frames, or keep them until they may start."""
        owner, link = self.owner, self.link
        if self.is_stopped:
            return
        self.heard_s = self._now_s()
        self.received_ns = perf_counter_ns()
        polling: Polling | None = owner.polling
        if polling is not None:
            polling.on_read(id(link), self.received_ns)
        if self.backlog:
            self.backlog += frames
            return
        codec = self.codec
        if codec is None:
            codec = self.codec = owner.choose_codec(link)
            if codec.is_ordered:
                self.replies = Replies(link)
                if problem := zookeeper_problem(frames[0]):
                    link.close(RemoteProtocolError(problem))
                    return
        limit = self._limits.max_in_flight
        for index, frame in enumerate(frames):
            if link.closed:
                return
            if not self._may_start(codec, frame, limit):
                self._is_paused = True
                owner.postpone(link, self, frames[index:])
                return
            self.requests_count += 1
            try:
                if not self._takes_lane(frame):
                    self._take_general_way(codec, frame)
            except DecodeError as error:
                link.close(error)
                return
        if self.in_flight >= limit:
            self._is_paused = True
            link.pause_reading()
        else:
            self._resume_reading()

    def _may_start(self, codec: ClientCodec, frame: Any, limit: int) -> bool:
        if self.replies is not None and self.waits_for_registration:
            return False
        if self.authorizer is not None and self.authorizer.is_held:
            return False
        if not self.in_flight:
            return True
        return self.in_flight < limit and self._is_overlapping and codec.may_overlap(frame)

    def _resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self.link.resume_reading()

    def _takes_lane(self, frame: Any) -> bool:
        lanes = self.lanes
        if lanes is None or (self.authorizer is not None and not self.authorizer.allows_lanes):
            return False
        is_served = lanes.serve(self, frame)
        self.lane_count += is_served
        return is_served

    def _take_general_way(self, codec: ClientCodec, frame: Any) -> None:
        owner, authorizer = self.owner, self.authorizer
        call = codec.read(frame) if authorizer is None else authorizer.read(codec, frame)
        if isinstance(call, list):
            self._answer_at_once(call)
            return
        if not self._has_sent_request:
            self._has_sent_request = True
            if authorizer is None:
                self.link.endpoint.raise_limit(owner.limits.max_frame_bytes)
        if self.replies is not None and call.key == _METADATA and owner.is_outdated():
            self.link.close()  # only then do Kafka's clients ask another broker
            return
        request = self.begin(codec, call)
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
        if waiting is not None:
            if call.key == _PRODUCE:
                self.close_lanes()  # a later batch must not overtake this request
            owner.run_later(request, waiting)
        elif call.key == _PRODUCE and call.message.acks == 0:
            request.finish()
        elif call.key in _LANE_APIS and request.encoder is codec and not request.is_changed:
            self._open_lane(codec, frame, call)

    def _open_lane(self, codec: ClientCodec, frame: Any, call: Any) -> None:
        owner = self.owner
        if owner.intercept is not None or owner.new_lanes is None or self._is_closed:
            return
        lanes: Lanes = owner.new_lanes(codec, self._limits) if self.lanes is None else self.lanes
        if lanes.learn(frame, call):
            self.lanes = lanes

    def _answer_at_once(self, pieces: list[Piece]) -> None:
        if self.replies is None:
            self.link.write(pieces)
        else:
            self.replies.send(self.replies.expect(), pieces)

    def begin(self, encoder: Encoder, call: Call) -> Request:
        """Return a new request in flight, with the next place in the order of responses."""
        key: int = call.key
        self.in_flight += 1
        self._is_overlapping = self.replies is None or key == _PRODUCE
        return Request(self, encoder, call, self._counters[key])

    def run(self, encoder: Encoder, call: Call) -> None:
        """Pass a request that a lane has decoded to its handler."""
        self.begin(encoder, call).pass_to_handler(call)

    def answer_produce(self, response: bytes) -> None:
        """Answer a Produce request that has not begun, while no other request is in flight."""
        self.link.send_now(response)
        self._counters[_PRODUCE].durations.add_since(self.received_ns)

    # ---- the end of requests -------------------------------------------------------------------

    def waits(self, request: Request, forget: Callable[[], None]) -> None:
        """Register a delayed request; `forget` is called if the connection ends first."""
        if self._is_closed:
            forget()
        else:
            self._waiting[request] = forget

    def finished(self, request: Request) -> None:
        """End a request in flight, and continue with waiting frames or with reading."""
        if self._is_closed:
            return
        if self._waiting:
            self._waiting.pop(request, None)
        self.in_flight -= 1
        assert self.in_flight >= 0, self.in_flight
        if self._is_paused and self.in_flight < self._limits.max_in_flight and not self.is_stopped:
            if self.backlog:
                self.owner.resume(self.link)
            else:
                self._resume_reading()

    def sent(self, request: Request, size_bytes: int) -> None:
        """End a request in flight once the client has read most of its large response.

        Until then, the client gets no further response: one connection cannot fill the memory of
        the broker with responses that it does not read.
        """
        if not self._is_closed:
            self.owner.response_memory.take(size_bytes)
            self._unread_bytes += size_bytes
            self.unread.append(request)
            self.link.when_drained(self._on_drained)

    def _on_drained(self) -> None:
        requests, self.unread = self.unread, []
        self._forget_unread()
        for request in requests:
            self.finished(request)

    def _forget_unread(self) -> None:
        self.owner.response_memory.give_back(self._unread_bytes)
        self._unread_bytes = 0
