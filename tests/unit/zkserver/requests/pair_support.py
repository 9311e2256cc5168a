"""Runs the cores of a leader and a learner with jute clients, without event loop, sockets or disk.

Messages between the cores are encoded and decoded as on a real connection. `sync` commits all
logged records and makes them durable on both servers.
"""

import random
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.jute_support import (
    Connected,
    ReplyFrame,
    connect_request,
    decode_connected,
    encode,
    frames_of,
)
from zkserver.requests.config import CoreConfig
from zkserver.requests.connection import Connection
from zkserver.requests.ensemble_core import EnsembleCore
from zkserver.requests.ensemble_events import (
    CheckLeadership,
    Committed,
    LeaderAnswered,
    LeadershipVerified,
    RequestsForwarded,
    SendToLeader,
    SendToLearner,
    SessionMoved,
)
from zkserver.requests.events import (
    Append,
    Close,
    ConnectionLost,
    MayApply,
    PauseReading,
    Received,
    ResumeReading,
    Send,
    SessionAttached,
)
from zkserver.wire.jute_codec import JuteCodec
from zkserver.wire.jute_decoder import JuteDecoder
from zkserver.wire.peer_decoder import PeerDecoder
from zkserver.wire.quorum_codec import encode_message
from zkserver.wire.quorum_messages import PEER_VERSION, Answers, PeerHello, PeerMessage, PeerPurpose

WALL_MS = 1_700_000_000_000
LINK = "link of the learner"
MAX_FRAME_BYTES = 64 << 20


class Pair:
    """The leader `cores[0]` and its learner `cores[1]`. Messages arrive immediately."""

    def __init__(self, config: CoreConfig | None = None) -> None:
        self.now_ms = 1_000
        config = config or CoreConfig()
        self.cores = [EnsembleCore(config, random.Random(seed)) for seed in range(2)]
        self.unsynced: list[Append] = []
        self.unapplied_zxid = 0
        """Last zxid that is committed but not applied by the leader; 0 if there is none."""
        self.held: list[PeerMessage] | None = None
        """Messages of the learner that `deliver` will pass on; None if they arrive immediately."""
        self.late_events: list[Any] | None = None
        """Messages of the leader that wait for the end of `late`; None outside of `late`."""
        self.sent: list[PeerMessage] = []
        """All messages of the learner."""
        self.answers: list[Answers] = []
        """All answers of the leader."""
        self._due: deque[tuple[EnsembleCore, Any]] = deque()
        self._decoder = PeerDecoder()
        hello = PeerHello(2, 1, PeerPurpose.LEARNER, PEER_VERSION)
        self._decoder.feed(b"".join(encode_message(hello, 0, PEER_VERSION)))
        self._decoder.open(PeerPurpose.LEARNER, PEER_VERSION)
        self.leader, self.learner = self.cores
        self._perform(self.leader.lead(1, self.now_ms, WALL_MS))
        self.learner.follow(self.now_ms)
        self.sync()

    def client(self, core: EnsembleCore, **connect: Any) -> JuteClient:
        """Return a client with a new session."""
        client = JuteClient(self, core)
        client.connect(**connect)
        return client

    def sync(self) -> None:
        """Commit all logged records and make them durable on both, including resulting ones."""
        while self.unsynced or self.unapplied_zxid:
            self.sync_learner()
            zxid, self.unapplied_zxid = self.unapplied_zxid, 0
            self.step(self.leader, MayApply(zxid))

    def sync_learner(self) -> None:
        """Commit all logged records, but make them durable on the learner only."""
        new, self.unsynced = self.unsynced, []
        if new:
            self.unapplied_zxid = new[-1].last_zxid
            records = [record for each in new for record in each.records]
            self.step(self.learner, Committed(records))

    def step(self, core: EnsembleCore, event: Any) -> None:
        """Pass an event to a core, and all resulting events to both."""
        self._due.append((core, event))
        while self._due:
            core, event = self._due.popleft()
            self._perform(core.step(event, self.now_ms))

    @contextmanager
    def late(self) -> Iterator[None]:
        """Delay the leader's messages until the end of the `with` block."""
        self.late_events = []
        yield
        late, self.late_events = self.late_events, None
        for event in late:
            self.step(self.learner, event)

    def _send_to_learner(self, event: Any) -> None:
        """Pass a message of the leader to the learner, or keep it for the end of `late`."""
        if self.late_events is None:
            self._due.append((self.learner, event))
        else:
            self.late_events.append(event)

    def deliver(self) -> None:
        """Pass the messages in `held` to the leader."""
        held, self.held = self.held, None
        for message in held or ():
            self.step(self.leader, self._received_by_leader(message))

    def _received_by_leader(self, message: PeerMessage) -> RequestsForwarded:
        ((received, _),) = self._decoder.feed(b"".join(encode_message(message, 0, PEER_VERSION)))
        assert received == message
        return RequestsForwarded(LINK, received, WALL_MS)  # type: ignore[arg-type]

    def _perform(self, effects: list[Any]) -> None:
        for each in effects:
            match each:
                case Append():
                    self.unsynced.append(each)
                case Send(connection=connection, pieces=pieces):
                    connection.link.received += b"".join(pieces)
                case Close(connection=connection, reason=reason):
                    connection.link.closed = reason
                case SendToLeader(message=message):
                    self.sent.append(message)
                    if self.held is None:
                        self._due.append((self.leader, self._received_by_leader(message)))
                    else:
                        self.held.append(message)
                case SendToLearner(link=link, message=message):
                    assert link is LINK
                    if isinstance(message, Answers):
                        self.answers.append(message)
                        self._send_to_learner(LeaderAnswered(message))
                    else:
                        self._send_to_learner(SessionMoved(message.session_id))
                case CheckLeadership(continuation=continuation):
                    self._due.append((self.leader, LeadershipVerified(continuation)))
                case SessionAttached() | PauseReading() | ResumeReading():
                    pass
                case _:
                    raise AssertionError(f"unexpected {each!r}")


class JuteClient:
    """A client with ZooKeeper's protocol, and the bytes that it has received."""

    def __init__(self, pair: Pair, core: EnsembleCore) -> None:
        self.pair = pair
        self.core = core
        self.decoder = JuteDecoder(MAX_FRAME_BYTES)
        self.connection = Connection(JuteCodec(self.decoder), "test", self)
        self.received = b""
        self.closed = ""
        self.session: Connected | None = None
        self.xid = 0

    def connect(self, **connect: Any) -> Connected | None:
        """Open or resume a session; return None if the server closes without a reply."""
        self.send_connect(**connect)
        self.pair.sync()
        answers = self.take_sessions()
        assert len(answers) <= 1
        self.session = answers[0] if answers else None
        return self.session

    def send_connect(self, **connect: Any) -> None:
        """Send a connect request without waiting for the reply."""
        self.send_bytes(connect_request(**connect))

    def take_sessions(self) -> list[Connected]:
        """Return the replies to `send_connect`."""
        return [decode_connected(each) for each in self._take_frames()]

    def send(self, op: int, message: Any) -> None:
        """Send a request without making records durable."""
        self.xid += 1
        self.send_bytes(encode(self.xid, op, message))

    def send_bytes(self, data: bytes) -> None:
        """Send any bytes."""
        requests = self.decoder.feed(data)
        self.pair.step(self.core, Received(self.connection, requests, WALL_MS))

    def ask(self, op: int, message: Any) -> ReplyFrame:
        """Send a request, make all records durable and return the reply."""
        self.send(op, message)
        self.pair.sync()
        (reply,) = self.replies()
        assert reply.xid == self.xid
        return reply

    def replies(self) -> list[ReplyFrame]:
        """Return the replies since the last call."""
        return [ReplyFrame.of(each) for each in self._take_frames()]

    def lose(self) -> None:
        """Report to the core that the connection is lost."""
        self.pair.step(self.core, ConnectionLost(self.connection))

    def _take_frames(self) -> list[bytes]:
        received, self.received = self.received, b""
        return frames_of(received)
