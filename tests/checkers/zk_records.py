"""The records of a history of a coordination server, and their file format.

A history contains the requests, replies and events of clients, with times of one clock. It can also
contain the order of transactions in the server's log. Operations have the names and fields of
ZooKeeper's protocol, whatever protocol was used. A file has one JSON value per line.
"""

import base64
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from tests.jute_support import Stat


class Call(NamedTuple):
    """A request with its reply, if there was one."""

    session: int
    connection: int
    """Number of the connection; unique in the history, and increasing within a session."""
    xid: int
    name: str
    arguments: tuple[Any, ...]
    sent_ns: int
    received_ns: int | None = None
    """None if there was no reply. The request may have been applied."""
    position: int = -1
    """Position of the reply among all frames of the connection."""
    error: int = 0
    zxid: int = 0
    values: tuple[Any, ...] = ()

    def __str__(self) -> str:
        outcome = "no reply"
        if self.received_ns is not None:
            shown = self.error or _short(self.values)
            outcome = f"zxid {self.zxid:#x} -> {shown}"
        arguments = _short(self.arguments)
        return f"[connection {self.connection} xid {self.xid}] {self.name}{arguments} {outcome}"


class Heard(NamedTuple):
    """A watch event."""

    connection: int
    position: int
    zxid: int
    """Zxid of the change if the server reports it, otherwise -1."""
    type: int
    path: str

    def __str__(self) -> str:
        kind = {1: "created", 2: "deleted", 3: "changed", 4: "children changed"}[self.type]
        return f"[connection {self.connection} frame {self.position}] event {self.path} {kind}"


class Opened(NamedTuple):
    """A connection, and the result of its connect request."""

    connection: int
    session: int
    """The resumed or new session; 0 if a new one was refused."""
    outcome: str
    """One of opened, attached, expired, refused (closed without a reply)."""
    sent_ns: int
    received_ns: int
    last_zxid_seen: int


class Logged(NamedTuple):
    """A transaction of the server's log."""

    zxid: int
    session: int
    xid: int
    kind: str
    """One of write, error, open (of a session), close (of a session), other."""


class History(NamedTuple):
    """One recorded run."""

    calls: list[Call]
    events: list[Heard]
    connections: list[Opened]
    log: list[Logged] | None
    """The complete log in order; None if it is unknown."""


def _short(values: tuple[Any, ...]) -> str:
    text = repr(values)
    return text if len(text) <= 160 else f"{text[:160]}..."


# ---- files -------------------------------------------------------------------------------------

_KINDS: Final[dict[str, Any]] = {
    "call": Call,
    "event": Heard,
    "connection": Opened,
    "log": Logged,
}


def to_lines(history: History) -> Iterator[str]:
    """Convert a history to lines of JSON."""
    yield json.dumps({"format": 1, "log": history.log is not None})
    parts = (history.calls, history.events, history.connections, history.log or [])
    for kind, records in zip(_KINDS, parts, strict=True):
        for record in records:
            yield json.dumps([kind, *map(_plain, record)])


def from_lines(lines: Iterable[str]) -> History:
    """Convert the lines of `to_lines` back to a history."""
    each = iter(lines)
    head = json.loads(next(each))
    assert head["format"] == 1, head
    found: dict[str, list[Any]] = {kind: [] for kind in _KINDS}
    for line in each:
        kind, *fields = json.loads(line)
        found[kind].append(_KINDS[kind](*map(_rich, fields)))
    log = found["log"] if head["log"] else None
    return History(found["call"], found["event"], found["connection"], log)


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"bytes": base64.b64encode(value).decode()}
    if isinstance(value, Stat):
        return {"stat": list(value)}
    return [_plain(each) for each in value] if isinstance(value, tuple) else value


def _rich(value: Any) -> Any:
    if isinstance(value, dict):
        return Stat(*value["stat"]) if "stat" in value else base64.b64decode(value["bytes"])
    return tuple(map(_rich, value)) if isinstance(value, list) else value
