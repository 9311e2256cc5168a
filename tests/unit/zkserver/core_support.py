"""Runs a core with clients, without an event loop, sockets or a disk.

The log is a list. `sync` makes all appends durable; `refuse` rejects them like a full disk. Each
client records what the core sends on its connection: replies as (zxid, code, message) and events
as (zxid, type, path).
"""

import random
from typing import Any, NamedTuple

from duolog_protocol.apis import AnyApi
from duolog_protocol.frames import FrameDecoder
from duolog_protocol.native.decoding import cursor_of
from duolog_protocol.native.envelope import read_response
from duolog_protocol.types import OPEN_ACL_UNSAFE, EventType
from duolog_protocol.zk import zk_messages as zk
from zkserver.requests.config import CoreConfig
from zkserver.requests.connection import Connection
from zkserver.requests.core import ZkCore
from zkserver.requests.events import (
    Append,
    AppendRefused,
    AwaitDrain,
    Close,
    ConnectionLost,
    Drained,
    Effect,
    Event,
    Halt,
    MayApply,
    PauseReading,
    Received,
    ResumeReading,
    Send,
    TimerFired,
    WatchRefused,
)
from zkserver.wire.zk_codec import NativeCodec
from zkserver.wire.zk_decoder import NativeDecoder

WALL_MS = 1_700_000_000_000


class Reply(NamedTuple):
    """A reply; `message` is the decoded response, or the text of an error."""

    zxid: int
    code: int
    message: Any


class Seen(NamedTuple):
    """A watch event."""

    zxid: int
    type: int
    path: str


class Client:
    """One client connection and everything it has received."""

    def __init__(self, server: Server, identities: tuple[tuple[str, str], ...] = ()) -> None:
        self.server = server
        codec = NativeCodec(NativeDecoder(1 << 24))
        self.connection = Connection(codec, "test", self, identities)
        self.decoder = FrameDecoder(1 << 24)
        self.unanswered: dict[int, AnyApi] = {}
        self.received: list[Reply | Seen] = []
        self.order: list[int] = []
        """Correlation ids of the replies, in the order of arrival."""
        self.closed = ""
        self.session_id = 0
        self.password = bytes(16)
        self.timeout_ms = 0

    def send(self, *requests: tuple[AnyApi, Any]) -> None:
        """Send requests that the core receives in one read."""
        values = []
        for api, message in requests:
            self.server.last_id += 1
            self.unanswered[self.server.last_id] = api
            values.append((api.key, self.server.last_id, message))
        self.server.step(Received(self.connection, values, self.server.wall_ms))

    def ask(self, api: AnyApi, message: Any) -> Reply:
        """Send one request, make all appends durable and return the reply."""
        self.send((api, message))
        self.server.sync()
        return self.replies()[-1]

    def replies(self) -> list[Reply]:
        """Return all replies so far."""
        return [each for each in self.received if isinstance(each, Reply)]

    def events(self) -> list[Seen]:
        """Return all watch events so far."""
        return [each for each in self.received if isinstance(each, Seen)]

    def take(self) -> list[Reply | Seen]:
        """Return and forget the replies and events since the last call."""
        received, self.received = self.received, []
        return received

    def receive(self, data: bytes) -> None:
        for frame in self.decoder.feed(data):
            header = read_response(frame)
            if header.correlation_id == 0:
                event_type, _state, path = header.values[3:]
                self.received.append(Seen(header.context, event_type, path))
                continue
            api = self.unanswered.pop(header.correlation_id)
            self.order.append(header.correlation_id)
            if header.error_code:
                message = header.values[3]
            else:
                message = api.decode_response(header.values, 0, cursor_of(frame))
            self.received.append(Reply(header.context, header.error_code, message))

    def connect(self, timeout_ms: int = 10_000, **fields: Any) -> Reply:
        """Open a session, or attach to an existing one."""
        request = zk.ConnectRequest(0, timeout_ms, 0, bytes(16), False)._replace(**fields)
        reply = self.ask(zk.CONNECT, request)
        if reply.code == 0:
            self.session_id = reply.message.session_id
            self.password = reply.message.password
            self.timeout_ms = reply.message.timeout_ms
        return reply

    def lose(self) -> None:
        """Report to the core that the connection is lost."""
        self.server.step(ConnectionLost(self.connection))

    def create(self, path: str, data: bytes | None = b"", flags: int = 0, **fields: Any) -> Reply:
        request = zk.CreateRequest(path, data, OPEN_ACL_UNSAFE, flags, -1)._replace(**fields)
        return self.ask(zk.CREATE, request)

    def set(self, path: str, data: bytes | None, version: int = -1) -> Reply:
        return self.ask(zk.SET_DATA, zk.SetDataRequest(path, data, version))

    def delete(self, path: str, version: int = -1) -> Reply:
        return self.ask(zk.DELETE, zk.DeleteRequest(path, version))

    def get(self, path: str, *, watch: bool = False) -> Reply:
        return self.ask(zk.GET_DATA, zk.GetDataRequest(path, watch))

    def exists(self, path: str, *, watch: bool = False) -> Reply:
        return self.ask(zk.EXISTS, zk.ExistsRequest(path, watch))

    def children(self, path: str, *, watch: bool = False) -> Reply:
        return self.ask(zk.GET_CHILDREN, zk.GetChildrenRequest(path, watch))

    def multi(self, *ops: zk.MultiOp) -> Reply:
        return self.ask(zk.MULTI, zk.MultiRequest(ops))


def op(kind: int, path: str, data: bytes | None = None, **fields: Any) -> zk.MultiOp:
    """Return an operation of a multi."""
    acl = OPEN_ACL_UNSAFE if kind == zk.MultiKind.CREATE else None
    return zk.MultiOp(kind, path, data, acl, 0, -1, -1)._replace(**fields)


class Server:
    """A core and its log."""

    def __init__(self, config: CoreConfig | None = None, log: list[bytes] | None = None) -> None:
        self.config = config or CoreConfig()
        self.core = ZkCore(self.config, random.Random(5))
        self.log: list[bytes] = []
        self.unsynced: list[Append] = []
        self.now_ms = 1_000
        self.wall_ms = WALL_MS
        self.last_id = 0
        self.halted = ""
        self.paused: set[Connection] = set()
        self.over_watch_limit: list[Connection] = []
        self.undrained: list[Connection] = []
        for record in log or ():
            self.core.replay(record)
            self.log.append(record)
        epoch = (self.core.last_applied_zxid >> 32) + 1
        self.perform(self.core.start(epoch, self.now_ms, self.wall_ms))
        self.sync()

    def client(self, identities: tuple[tuple[str, str], ...] = (), **connect: Any) -> Client:
        """Return a client with a new session."""
        client = Client(self, identities)
        client.connect(**connect)
        client.take()
        return client

    def step(self, event: Event) -> None:
        """Pass an event to the core, perform its effects and check its invariants."""
        self.perform(self.core.step(event, self.now_ms))
        self.core.check_invariants()

    def perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Append():
                    self.unsynced.append(effect)
                case Send(connection=connection):
                    connection.link.receive(b"".join(effect.pieces))
                case Close(connection=connection, reason=reason):
                    connection.link.closed = reason
                case PauseReading(connection=connection):
                    self.paused.add(connection)
                case ResumeReading(connection=connection):
                    self.paused.discard(connection)
                case AwaitDrain(connection=connection):
                    self.undrained.append(connection)
                case WatchRefused(connection=connection):
                    self.over_watch_limit.append(connection)
                case Halt(reason=reason):
                    self.halted = reason

    def sync(self, count: int | None = None) -> None:
        """Make the first `count` appends durable; by default all, including resulting ones."""
        while self.unsynced and count != 0:
            append = self.unsynced.pop(0)
            self.log += append.records
            self.step(MayApply(append.last_zxid))
            count = None if count is None else count - 1

    def refuse(self) -> None:
        """Reject all appends that are not durable, as a full disk does."""
        first, self.unsynced = self.unsynced[0].first_zxid, []
        self.step(AppendRefused(first))

    def drain(self) -> None:
        """Report to the core that all socket buffers are empty."""
        undrained, self.undrained = self.undrained, []
        for connection in undrained:
            self.step(Drained(connection))

    def pass_time(self, ms: int, *, step_ms: int = 500) -> None:
        """Advance the clock, and fire the core's timer at its deadlines."""
        end_ms = self.now_ms + ms
        while self.now_ms < end_ms:
            self.now_ms += min(step_ms, end_ms - self.now_ms)
            self.wall_ms += step_ms
            deadline = self.core.deadline_ms()
            if deadline is not None and deadline <= self.now_ms:
                self.step(TimerFired(self.wall_ms))
                self.sync()

    def restart(self) -> Server:
        """Return a new server that recovers from the log of this one."""
        return Server(self.config, self.log)


CREATED, DELETED, CHANGED, CHILD = (
    int(EventType.CREATED),
    int(EventType.DELETED),
    int(EventType.CHANGED),
    int(EventType.CHILD),
)
