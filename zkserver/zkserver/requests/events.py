"""Inputs (events) and outputs (effects) of `ZkCore`, the state machine that processes requests.

`ZkCore` does no I/O. It returns effects, such as "send these bytes", which the caller must perform
in order. Each object carries a batch, so that its cost arises once per read of a socket and not per
request. The classes have slots and are never changed after construction; frozen dataclasses would
be slower.
"""

from typing import Any

from duolog_protocol.types import Acl

from .connection import Connection

Request = tuple[int, int, Any]
"""(api_key, correlation_id, message), as `zkserver.wire.zk_decoder` and `jute_decoder` return
them."""

# For speed, the decoders may return the most frequent messages as plain tuples. Their handlers take
# these types, so that they unpack the fields and cannot use attributes.
PathAndWatch = tuple[str, bool]
SetDataFields = tuple[str, bytes | None, int]
CreateFields = tuple[str, bytes | None, tuple[Acl, ...] | None, int, int]
DeleteFields = tuple[str, int]


class Received:
    """All requests from one read of a connection, in order."""

    __slots__ = ("connection", "requests", "wall_ms")

    def __init__(self, connection: Connection, requests: list[Request], wall_ms: int) -> None:
        self.connection = connection
        self.requests = requests
        self.wall_ms = wall_ms


class ConnectionLost:
    """The connection has ended."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class MayApply:
    """The core may apply the Txns up to and including `zxid`, and answer their requests.

    The driver decides when that is safe. A leader waits until a quorum has committed the Txns. A
    standalone server waits for its own sync, or holds back this step's effects until then.
    """

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class AppendRefused:
    """The disk is full: the records from `first_zxid` on were not written and never will be.

    The log was truncated to the record before `first_zxid`, and every queued `Append` was dropped.
    The core must undo all these Txns.
    """

    __slots__ = ("first_zxid",)

    def __init__(self, first_zxid: int) -> None:
        self.first_zxid = first_zxid


class Drained:
    """The socket has taken the output that was sent before an `AwaitDrain`."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class TimerFired:
    """The deadline returned by `ZkCore.deadline_ms` has passed."""

    __slots__ = ("wall_ms",)

    def __init__(self, wall_ms: int) -> None:
        self.wall_ms = wall_ms


Event = Received | ConnectionLost | MayApply | AppendRefused | Drained | TimerFired


class Append:
    """Append these records to the log and sync it, then send `MayApply(last_zxid)` to the core."""

    __slots__ = ("first_zxid", "last_zxid", "records")

    def __init__(self, records: list[bytes], first_zxid: int, last_zxid: int) -> None:
        self.records = records
        self.first_zxid = first_zxid
        self.last_zxid = last_zxid


class Send:
    """Write these pieces to a connection, in order.

    `more`: further output follows after the next disk sync, so these pieces may be held back for a
    moment.
    """

    __slots__ = ("connection", "more", "pieces")

    def __init__(self, connection: Connection, pieces: list[Any], more: bool) -> None:
        self.connection = connection
        self.pieces = pieces
        self.more = more


class SessionAttached:
    """The connection now has a session: allow frames up to the full size limit."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class Close:
    """Close a connection after its output is sent. `ConnectionLost` may follow."""

    __slots__ = ("connection", "reason")

    def __init__(self, connection: Connection, reason: str) -> None:
        self.connection = connection
        self.reason = reason


class PauseReading:
    """Stop reading from a connection, because too many requests are outstanding."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class ResumeReading:
    """Read from a paused connection again."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class AwaitDrain:
    """Send `Drained` to the core once the socket has taken most of the connection's output."""

    __slots__ = ("connection",)

    def __init__(self, connection: Connection) -> None:
        self.connection = connection


class WatchRefused:
    """Tell the operator that a connection has met the limit of watches for the first time.

    Caches such as kazoo's TreeCache ignore the error, and then call themselves complete.
    """

    __slots__ = ("connection", "limit")

    def __init__(self, connection: Connection, limit: int) -> None:
        self.connection = connection
        self.limit = limit


class Halt:
    """Stop the server, because it would not be safe to continue."""

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


Effect = (
    Append
    | Send
    | SessionAttached
    | Close
    | PauseReading
    | ResumeReading
    | AwaitDrain
    | WatchRefused
    | Halt
)
