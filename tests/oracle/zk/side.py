"""One of the two servers that run the same program, with the program's clients on it.

`send` starts a batch and `finish` returns its results, so that both servers work concurrently. A
batch is one step, or several adjacent requests of one slot that may be pipelined.
"""

import select
import time
from collections.abc import Callable
from typing import Any, Final

from tests import jute_support as jute

from .jute_client import CLOSED, Closed, Frame, JuteConnection, Silence
from .normal import Normaliser
from .programs import SLOTS, Seen, Step
from .settings import LONG_TIMEOUT_MS, MAX_BUFFER, MIN_TIMEOUT_MS, SUPER_CREDENTIAL

EXPIRY_DEADLINE_S: Final = 60.0
POLL_S: Final = 0.02
FORGOTTEN_S: Final = 2.0
"""Time without data after which Apache ZooKeeper is assumed to have missed closing a connection."""
AUTH_FAILED: Final = -115
READ_ACL: Final = (jute.Acl(1, "world", "anyone"),)
SYSTEM_PATHS: Final = ("/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota")

Said = list[tuple[str | None, Any]]
"""(operation that the frame answers, normalized frame)."""


class Slot:
    """One client of the program."""

    def __init__(self) -> None:
        self.connection: JuteConnection | None = None
        self.session: tuple[int, bytes] | None = None
        self.last_zxid = 0
        self.sessions_count = 0
        self.came_back = False
        """Whether the session has had another connection before. When that one ends, Apache
        ZooKeeper can lose track of the current connection, and then does not close it."""

    @property
    def is_open(self) -> bool:
        """Whether the slot has a connection with a session."""
        return self.connection is not None


class Side:
    """A server under test."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.port = port
        self._nudger = JuteConnection(port)
        self._nudger.connect(LONG_TIMEOUT_MS)
        self.is_original = name == "apache"
        self.nudges = 0
        self.forgotten = 0
        """Number of connections that the server failed to close."""
        self.control = self._new_connection()
        """Connection of a super user that resets the tree between programs."""
        self.control.connect(LONG_TIMEOUT_MS)
        self.control.call("auth", 0, "digest", SUPER_CREDENTIAL.encode())
        self.normaliser = Normaliser(self.control.call("ping").zxid)
        self.slots = [Slot() for _ in range(SLOTS)]
        self._finish: Callable[[], Said] = list

    def close(self) -> None:
        """Close all connections."""
        for slot in self.slots:
            if slot.connection is not None:
                slot.connection.drop()
        self.control.drop()
        self._nudger.drop()

    def _new_connection(self) -> JuteConnection:
        connection = JuteConnection(self.port)
        connection.nudge = self._nudge
        return connection

    def _nudge(self) -> None:
        """Send a request of another client; see `JuteConnection.nudge`. The reply is not read."""
        self.nudges += 1
        self._nudger.request("ping")
        self._nudger.flush()

    # ---- batches -------------------------------------------------------------------------------

    def send(self, batch: list[Step]) -> None:
        """Start a batch. All steps are of one slot and must be `possible`."""
        first = batch[0]
        slot = self.slots[first.slot]
        match first.kind:
            case "call" | "raw":
                self._send_requests(slot, batch)
            case "open":
                self._open(slot, first.slot, *first.arguments)
            case "attach":
                self._attach(slot, *first.arguments)
            case "drop":
                self._forget(slot)
                self._finish = list
            case "frame":
                self._send_frame(slot, first.arguments[0])
            case "expire":
                self._expire(slot, *first.arguments)
            case _:
                raise AssertionError(first)

    def possible(self, step: Step) -> bool:
        """Whether the slot's state allows the step."""
        slot = self.slots[step.slot]
        if step.kind == "open":
            return slot.session is None
        if step.kind == "attach":
            return slot.session is not None
        return slot.is_open

    def finish(self) -> Said:
        """Return the results of the batch. Raises Silence, JuteError, Implausible."""
        return self._finish()

    def _send_frame(self, slot: Slot, data: bytes) -> None:
        connection = _connection_of(slot)
        said = self._flush(slot)
        connection.send(data)
        self._finish = lambda: said + self._after(slot, self._until_closed(connection))

    def _until_closed(self, connection: JuteConnection) -> list[Frame]:
        """Return all remaining frames. Apache ZooKeeper sometimes does not close the connection."""
        frames: list[Frame] = []
        if self.is_original:
            connection.timeout_s = FORGOTTEN_S
        try:
            while not frames or frames[-1] is not CLOSED:
                frames.append(connection.receive())
        except Silence:
            if not self.is_original:
                raise
            self.forgotten += 1
            frames.append(CLOSED)
        return frames

    def _flush(self, slot: Slot) -> Said:
        """Return pending events, because Apache ZooKeeper may lose them when it closes."""
        if slot.connection is None:
            return []
        slot.connection.request("ping")
        return self._receive_due(slot, slot.connection, closes=False)

    def _send_requests(self, slot: Slot, batch: list[Step]) -> None:
        connection = _connection_of(slot)
        said = self._flush(slot) if too_large(batch[0]) else []
        for step in batch:
            if step.kind == "raw":
                code, body, name = step.arguments
                connection.request_raw(code, body, name=name)
            else:
                name, *arguments = step.arguments
                connection.request(name, *(self._resolve(slot, each) for each in arguments))
        connection.flush()
        closes = batch[0].arguments[0] == "close"
        self._finish = lambda: said + self._receive_due(slot, connection, closes=closes)

    def _receive_due(self, slot: Slot, connection: JuteConnection, *, closes: bool) -> Said:
        names = [name for _, name in connection.due]
        frames = connection.receive_due()
        closes = closes or _closes(names[-1], frames[-1])
        if closes and frames[-1] is not CLOSED:
            frames += self._until_closed(connection)
        if names[-1] == "close":
            slot.session = None
        return self._after(slot, frames, names)

    def _resolve(self, slot: Slot, value: Any) -> Any:
        if not isinstance(value, Seen):
            return value
        return self.normaliser.raw(self.normaliser.zxid(slot.last_zxid) - value.back)

    def _after(
        self, slot: Slot, frames: list[Frame], names: list[str | None] | None = None
    ) -> Said:
        """Normalize the frames of a slot, and forget its connection if the server has closed it."""
        said: Said = []
        due = iter(names or ())
        for frame in frames:
            if isinstance(frame, jute.Reply):
                name = next(due)
                said.append((name, self.normaliser.frame(name, frame)))
                slot.last_zxid = max(slot.last_zxid, frame.zxid)
            elif isinstance(frame, Closed):
                said.append((None, CLOSED))
                self._forget(slot)
            else:
                said.append((None, self.normaliser.frame(None, frame)))
        return said

    def _forget(self, slot: Slot) -> None:
        if slot.connection is not None:
            slot.connection.drop()
            slot.connection = None

    # ---- sessions ------------------------------------------------------------------------------

    def _open(self, slot: Slot, number: int, timeout_ms: int, read_only: bool | None) -> None:
        connection = self._new_connection()
        connection.send_connect(timeout_ms, read_only=read_only)

        def finish() -> Said:
            answer = connection.receive_connected()
            said: Said = [("connect", self.normaliser.frame("connect", answer))]
            if isinstance(answer, Closed):
                connection.drop()
            else:
                slot.sessions_count += 1
                name = f"client {number}, session {slot.sessions_count}"
                self.normaliser.name_session(answer.session_id, name)
                slot.connection = connection
                slot.session = connection.session_id, connection.password
                slot.last_zxid, slot.came_back = 0, False
            return said

        self._finish = finish

    def _attach(self, slot: Slot, how: str, timeout_ms: int, seen: Seen) -> None:
        assert slot.session is not None
        session_id, password = slot.session
        last_zxid: int = self._resolve(slot, seen)
        said: Said = []
        if how == "right":
            said, old = self._flush(slot), slot.connection
            if old is None or slot.came_back:
                self._forget(slot)
                old = None
            slot.came_back = True
        else:
            old = None
            self._forget(slot)  # only Apache would close it; see known.NOT_GENERATED
        if how == "wrong password":
            password = bytes([password[0] ^ 1]) + password[1:]
        elif how == "no password":
            password = b""
        elif how == "unknown session":
            session_id ^= 0x5555
        elif how == "zxid ahead":
            last_zxid = self.normaliser.base_zxid + (1 << 32)
        connection = self._new_connection()
        connection.send_connect(
            timeout_ms, session_id=session_id, password=password, last_zxid_seen=last_zxid
        )
        self._finish = lambda: said + self._attached(slot, connection, old)

    def _attached(self, slot: Slot, connection: JuteConnection, old: JuteConnection | None) -> Said:
        said: Said = []
        answer = connection.receive_connected()
        if old is not None:
            said += [("old", self.normaliser.frame(None, each)) for each in self._until_closed(old)]
        said.append(("connect", self.normaliser.frame("connect", answer)))
        if isinstance(answer, Closed) or answer.timeout_ms <= 0:
            if not isinstance(answer, Closed):
                frames = self._until_closed(connection)
                said += [(None, self.normaliser.frame(None, each)) for each in frames]
            connection.drop()
            slot.connection = None
        else:
            slot.connection = connection
        return said

    def _expire(self, slot: Slot, stay: bool) -> None:
        """Request the minimum timeout, then send nothing until the session has expired."""
        before = self.control.call("ping").zxid
        self._attach(slot, "right", MIN_TIMEOUT_MS, Seen(0))
        attached = self._finish

        def finish() -> Said:
            said = attached()
            connection = slot.connection
            slot.session = None
            if connection is None:
                return said
            if stay and not slot.came_back:
                self._until_closed(connection)  # Apache sends the last events only sometimes
                self._forget(slot)
                return [*said, (None, CLOSED)]
            self._forget(slot)
            deadline = time.monotonic() + EXPIRY_DEADLINE_S
            while self.control.call("ping").zxid == before:
                assert time.monotonic() < deadline, f"{self.name}: the session did not expire"
                select.select([], [], [], POLL_S)
            return said

        self._finish = finish

    # ---- between programs ----------------------------------------------------------------------

    def flush_events(self) -> Said:
        """Return the pending events of all open slots."""
        said: Said = []
        for slot in self.slots:
            said += self._flush(slot)
        return said

    def end_sessions(self) -> Said:
        """Close all sessions in order."""
        said: Said = []
        for slot in self.slots:
            if slot.session is not None and slot.connection is None:
                self._attach(slot, "right", LONG_TIMEOUT_MS, Seen(0))
                said += self.finish()
            if slot.connection is not None:
                slot.connection.request("close")
                said += self._receive_due(slot, slot.connection, closes=True)
        self.slots = [Slot() for _ in range(SLOTS)]
        return said

    def sweep(self) -> Said:
        """Return the whole tree, then restore its initial state."""
        paths = list(SYSTEM_PATHS)
        for path in paths:
            reply = self.control.call("get_children", path, False)
            for name in sorted(reply.values[0] if not reply.error else ()):
                child = f"{path.rstrip('/')}/{name}"
                if child not in paths:
                    paths.append(child)
        said: Said = []
        for path in sorted(paths):
            self.control.request("get_data", path, False)
            self.control.request("get_acl", path)
        for path in reversed(paths):
            if path not in SYSTEM_PATHS:
                self.control.request("delete", path, -1)
        for path in ("/", "/zookeeper", "/zookeeper/quota"):
            # The system nodes have open ACLs only in Apache; see known.KNOWN_DIFFERENCES.
            self.control.request("set_acl", path, jute.OPEN_ACL if path == "/" else READ_ACL, -1)
            self.control.request("set_data", path, b"", -1)
        names = [name for _, name in self.control.due]
        frames = self.control.receive_due()
        said += [
            (name, self.normaliser.frame(name, frame))
            for name, frame in zip(names, frames, strict=True)
        ]
        return said


def _connection_of(slot: Slot) -> JuteConnection:
    assert slot.connection is not None, "the step is not possible"
    return slot.connection


def _closes(name: str | None, last: Frame) -> bool:
    """Whether a server closes the connection after this reply."""
    failed_auth = name == "auth" and isinstance(last, jute.Reply) and last.error == AUTH_FAILED
    return name is None or failed_auth


def too_large(step: Step) -> bool:
    """Whether the request is near the maximum frame size, above which the server disconnects."""
    return step.kind == "call" and _data_bytes(step.arguments) > MAX_BUFFER - 1_000


def _data_bytes(value: Any) -> int:
    if isinstance(value, bytes):
        return len(value)
    return sum(map(_data_bytes, value)) if isinstance(value, tuple) else 0
