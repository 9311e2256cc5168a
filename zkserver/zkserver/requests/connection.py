"""State of one client connection: its session, its pending requests and its unsent replies.

Replies leave in the order of the requests. A write is answered when its transaction is applied to
the tree of znodes. A read is answered at once, unless writes of the same connection are
outstanding: then it waits for them (the FIFO guarantee of ZooKeeper's `CommitProcessor`). This
module does no I/O. The attribute `link` of a connection refers to its socket connection, and only
the part of the server that does the I/O uses it.
"""

from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from duolog_protocol.apis import Api

if TYPE_CHECKING:
    from ..access.sasl_digest import DigestExchange
    from ..tree.session_tracker import Session
    from ..wire.zk_codec import ZnodeView


class Codec(Protocol):
    """Encodes the replies for one kind of client."""

    known_peer: bool
    """Whether the client has a session. If so, its decoder accepts larger requests."""

    def append_data(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply that contains a node's data and Stat."""

    def append_stat(
        self, out: list[bytes], correlation_id: int, zxid: int, node: ZnodeView
    ) -> None:
        """Append the reply that contains a node's Stat."""

    def empty(self, correlation_id: int, zxid: int) -> bytes:
        """Encode a reply without fields."""

    def reply(self, api_key: int, correlation_id: int, zxid: int, message: object) -> bytes:
        """Encode a successful reply."""

    def error(self, correlation_id: int, code: int, zxid: int, message: str = "") -> bytes:
        """Encode an error reply."""

    def event(self, zxid: int, event_type: int, path: str) -> bytes:
        """Encode a watch event."""


class Connection:
    """State of one connection. The shell creates it; only the core changes it."""

    __slots__ = (
        "backlog_bytes",
        "barrier_count",
        "closed",
        "codec",
        "completed",
        "event_count",
        "has_met_watch_limit",
        "identities",
        "last_request_taken",
        "link",
        "out",
        "paused",
        "peer",
        "sasl",
        "session",
        "stats",
        "submitted",
        "waiting",
        "waiting_bytes",
        "waiting_count",
        "watch_parts",
        "watched",
    )

    def __init__(
        self,
        codec: Codec,
        peer: str,
        link: Any = None,
        identities: tuple[tuple[str, str], ...] = (),
    ) -> None:
        self.codec = codec
        self.peer = peer
        """Address of the client, for logs."""
        self.link = link
        """The shell's object for this connection. The core does not use it."""
        self.identities = identities
        """Identities of the client as (scheme, id), from its address, certificate and
        credentials."""
        self.sasl: DigestExchange | None = None
        """The SASL exchange of this connection, once it has begun. A connection has at most one."""
        self.session: Session | None = None
        self.out: list[bytes] = []
        """Encoded replies and events of the current step, in the order in which they are sent."""
        self.submitted = 0
        """Number of writes and syncs accepted from this connection."""
        self.completed = 0
        """Number of those that were answered; completed <= submitted."""
        self.waiting: deque[tuple[int, Any]] = deque()
        """Requests that wait for earlier ones. The format is described in `waiting_requests`."""
        self.waiting_bytes = 0
        """Size of the data of the writes in `waiting`."""
        self.waiting_count = 0
        """Number of requests in `waiting`."""
        self.barrier_count = 0
        """Number of requests in `waiting` that no write may overtake."""
        self.backlog_bytes = 0
        """Size of the long replies sent since the socket's buffer was last drained."""
        self.watched: dict[tuple[int, str], None] = {}
        """Watches of this connection, as (kind, path)."""
        self.watch_parts = 0
        """Number by which long paths count as further watches; see `watches.parts_of`."""
        self.has_met_watch_limit = False
        self.paused = False
        """Whether reading is paused because too many requests are outstanding."""
        self.last_request_taken = False
        """Whether no further request is accepted: after a CloseSession or an invalid request."""
        self.event_count = 0
        """Number of watch events sent on this connection."""
        self.stats: Any = None
        """The shell's statistics of this connection. The core does not use them."""
        self.closed = False
        """Whether the connection has ended or is being closed. Its requests are ignored."""

    def reply[Q: NamedTuple, R: NamedTuple](
        self, api: Api[Q, R], correlation_id: int, zxid: int, response: R, variant_key: int = 0
    ) -> None:
        """Queue a successful reply. `variant_key` selects a variant of the API, such as Create2."""
        self.out.append(self.codec.reply(variant_key or api.key, correlation_id, zxid, response))

    def outstanding_count(self) -> int:
        """Return the number of accepted requests that are not answered."""
        return self.submitted - self.completed + self.waiting_count

    def __repr__(self) -> str:
        session_id = self.session.session_id if self.session is not None else 0
        return f"<Connection {self.peer} session {session_id:#x}>"
