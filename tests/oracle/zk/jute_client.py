"""A synchronous client that returns every received frame in order.

It has no session logic, no watch manager and no retries, because tests compare the order of replies
and events on a connection. It shares no code with `duolog_protocol`.
"""

import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Self

from tests import jute_support as jute

TIMEOUT_S: Final = 8.0
NUDGE_S: Final = 1.0
"""Time without data after which the connection's `nudge` is called."""
_LENGTH: Final = struct.Struct(">i")
MAX_FRAME_BYTES: Final = 64 * 1024 * 1024


class Silence(Exception):
    """The server sent nothing within the time limit."""


class Closed:
    """The last frame of every connection: the server has closed it."""

    def __repr__(self) -> str:
        return "CLOSED"


CLOSED: Final = Closed()
Frame = jute.Reply | jute.Event | Closed


class JuteConnection:
    """One TCP connection to a server."""

    def __init__(self, port: int, timeout_s: float = TIMEOUT_S) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), min(timeout_s, NUDGE_S))
        self.timeout_s = timeout_s
        """Maximum time to wait for data."""
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._received = bytearray()
        self._at = 0
        self._unsent: list[bytes] = []
        self._last_xid = 0
        self.due: deque[tuple[int, str | None]] = deque()
        """(xid, operation) of requests without a reply."""
        self.closed = False
        self.session_id = 0
        self.password = bytes(16)
        self.timeout_ms = 0
        self.last_zxid = 0
        """Highest zxid of all replies."""
        self.nudge: Callable[[], None] = lambda: None
        """Apache ZooKeeper 3.8.0 can miss a request of a single client until another client sends
        one. This function sends it."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.drop()

    def drop(self) -> None:
        """Close the socket without closing the session."""
        self.closed = True
        self._socket.close()

    def fileno(self) -> int:
        """Return the socket's descriptor, for `select`."""
        return self._socket.fileno()

    # ---- opening -------------------------------------------------------------------------------

    def connect(
        self,
        timeout_ms: int = 30_000,
        *,
        session_id: int = 0,
        password: bytes | None = bytes(16),
        last_zxid_seen: int = 0,
        read_only: bool | None = False,
    ) -> jute.Connected | Closed:
        """Open or resume a session. Return CLOSED if the server closes the connection instead."""
        self.send_connect(
            timeout_ms,
            session_id=session_id,
            password=password,
            last_zxid_seen=last_zxid_seen,
            read_only=read_only,
        )
        return self.receive_connected()

    def send_connect(
        self,
        timeout_ms: int,
        *,
        session_id: int = 0,
        password: bytes | None = bytes(16),
        last_zxid_seen: int = 0,
        read_only: bool | None = False,
    ) -> None:
        """Send the connect request, without waiting for the reply."""
        self.send(
            jute.connect_request(
                last_zxid_seen, timeout_ms, session_id, password, read_only=read_only
            )
        )

    def receive_connected(self) -> jute.Connected | Closed:
        """Return the reply to `send_connect`."""
        body = self._next_body()
        if body is None:
            return CLOSED
        answer = jute.decode_connected(body)
        if answer.timeout_ms > 0 and answer.password is not None:
            self.session_id, self.password = answer.session_id, answer.password
            self.timeout_ms = answer.timeout_ms
        return answer

    # ---- requests ------------------------------------------------------------------------------

    def request(self, name: str, *arguments: Any, xid: int | None = None) -> int:
        """Queue a request, which `flush` sends. Return its xid."""
        if xid is None:
            xid = self.next_xid(name)
        self._unsent.append(jute.encode_request(name, xid, arguments))
        self.due.append((xid, name))
        return xid

    def request_raw(self, code: int, body: bytes, *, name: str | None = None) -> int:
        """Queue a request that may be malformed. Its reply is decoded as one to `name`."""
        xid = self.next_xid("")
        self._unsent.append(jute.frame(struct.pack(">ii", xid, code) + body))
        self.due.append((xid, name))
        return xid

    def next_xid(self, name: str) -> int:
        """Return the xid that a real client would use."""
        if name in jute.XIDS:
            return jute.XIDS[name]
        self._last_xid += 1
        return self._last_xid

    def start_xids(self, after: int) -> None:
        """Continue xids after `after`, so that the connections of a session use different ones."""
        self._last_xid = after

    def flush(self) -> None:
        """Send all queued requests."""
        if self._unsent:
            data = b"".join(self._unsent)
            self._unsent.clear()
            self.send(data)

    def send(self, data: bytes) -> None:
        """Send bytes unchanged. If the server has closed the connection, the next read shows it."""
        try:
            self._socket.sendall(data)
        except OSError as error:
            if isinstance(error, TimeoutError):
                raise Silence("the server does not read") from error

    def call(self, name: str, *arguments: Any) -> jute.Reply:
        """Send a request and return its reply. Drop events before it. Raises ConnectionError."""
        self.request(name, *arguments)
        self.flush()
        for frame in self.receive_due():
            if isinstance(frame, jute.Reply):
                reply = frame
            elif isinstance(frame, Closed):
                raise ConnectionError(f"closed before the reply to {name}")
        return reply

    # ---- replies and events --------------------------------------------------------------------

    def receive_due(self) -> list[Frame]:
        """Return all frames up to the last expected reply, or up to CLOSED."""
        self.flush()
        frames: list[Frame] = []
        while self.due:
            frame = self.receive()
            frames.append(frame)
            if frame is CLOSED:
                break
        return frames

    def receive(self) -> Frame:
        """Return the next frame. Raises Silence, JuteError."""
        body = self._next_body()
        if body is None:
            self.due.clear()
            return CLOSED
        if jute.is_event(body):
            return jute.decode_event(body)
        if not self.due:
            raise jute.JuteError(f"a reply without a request: {body.hex()}")
        _, name = self.due.popleft()
        reply = jute.decode_reply(name, body)
        self.last_zxid = max(self.last_zxid, reply.zxid)
        return reply

    def _next_body(self) -> bytes | None:
        while True:
            received, at = self._received, self._at
            if len(received) - at >= 4:
                (size,) = _LENGTH.unpack_from(received, at)
                if not 0 <= size <= MAX_FRAME_BYTES:
                    raise jute.JuteError(f"a frame of {size} bytes")
                if len(received) - at - 4 >= size:
                    self._at = at + 4 + size
                    return bytes(received[at + 4 : self._at])
            if at:
                del received[:at]
                self._at = 0
            if not self._read():
                if received:
                    raise jute.JuteError(f"closed inside a frame: {bytes(received)!r}")
                return None

    def _read(self) -> bool:
        """Wait for more data. Return False at the end of the stream. Raises Silence."""
        waited_s = 0.0
        while not self.closed:
            try:
                data = self._socket.recv(1 << 18)
            except TimeoutError as error:
                waited_s += NUDGE_S
                if waited_s >= self.timeout_s:
                    text = f"no frame within {self.timeout_s} s; due: {self.due}"
                    raise Silence(text) from error
                self.nudge()
                continue
            except ConnectionError:
                data = b""
            if data:
                self._received += data
                return True
            self.drop()
        return False
