"""Inputs (events) and outputs (effects) of the request processor that exist only in an ensemble.

The request processor is a state machine without I/O. The events and effects that a standalone
server also has are in the module `events`.
"""

from collections.abc import Callable

from ..wire.quorum_messages import Answers, LeaderService, LearnerService, LongRequest, Requests
from ..zab.peer_events import PeerLinkId, StepDown
from .events import Effect, Event


class Committed:
    """Records of the log to apply. Sent to a learner when they are committed and durable here. A
    server that does not serve clients also gets records that may not be committed."""

    __slots__ = ("records",)

    def __init__(self, records: list[bytes]) -> None:
        self.records = records


class RequestsForwarded:
    """A learner has forwarded requests of its clients. Sent to the leader."""

    __slots__ = ("link", "message", "wall_ms")

    def __init__(self, link: PeerLinkId, message: Requests | LongRequest, wall_ms: int) -> None:
        self.link = link
        self.message = message
        self.wall_ms = wall_ms


class LearnerDisconnected:
    """The link to a learner has ended. The requests it has forwarded are not answered."""

    __slots__ = ("link",)

    def __init__(self, link: PeerLinkId) -> None:
        self.link = link


class SessionsActive:
    """Clients of these sessions were active on a learner. Sent to the leader."""

    __slots__ = ("session_ids",)

    def __init__(self, session_ids: tuple[int, ...]) -> None:
        self.session_ids = session_ids


class LeaderAnswered:
    """The leader has assigned zxids to forwarded requests, or refused them. Sent to a learner."""

    __slots__ = ("answers",)

    def __init__(self, answers: Answers) -> None:
        self.answers = answers


class SessionMoved:
    """The client of a session has connected to another server. Sent to a learner."""

    __slots__ = ("session_id",)

    def __init__(self, session_id: int) -> None:
        self.session_id = session_id


class LevelSupported:
    """All members support this feature level. Sent to the leader."""

    __slots__ = ("level",)

    def __init__(self, level: int) -> None:
        self.level = level


class MembersListed:
    """The members in the settings of each synced server, by its id. Sent to the leader."""

    __slots__ = ("lists",)

    def __init__(self, lists: dict[int, bytes]) -> None:
        self.lists = lists


class LeadershipVerified:
    """A quorum still follows this leader. The core calls the `continuation`."""

    __slots__ = ("continuation",)

    def __init__(self, continuation: Callable[[], None]) -> None:
        self.continuation = continuation


EnsembleEvent = (
    Committed
    | RequestsForwarded
    | LearnerDisconnected
    | SessionsActive
    | LeaderAnswered
    | SessionMoved
    | LeadershipVerified
    | LevelSupported
    | MembersListed
)


class SendToLeader:
    """Send a message to the leader, after all earlier ones."""

    __slots__ = ("message",)

    def __init__(self, message: LearnerService) -> None:
        self.message = message


class SendToLearner:
    """Send a message to a learner, before the proposals of a later `Append`."""

    __slots__ = ("link", "message")

    def __init__(self, link: PeerLinkId, message: LeaderService) -> None:
        self.link = link
        self.message = message


class CheckLeadership:
    """Ask a quorum whether this server still leads; `LeadershipVerified` follows if it does."""

    __slots__ = ("continuation",)

    def __init__(self, continuation: Callable[[], None]) -> None:
        self.continuation = continuation


class DropLearner:
    """Close the link to a learner that sent an invalid message."""

    __slots__ = ("link", "reason")

    def __init__(self, link: PeerLinkId, reason: str) -> None:
        self.link = link
        self.reason = reason


EnsembleEffect = SendToLeader | SendToLearner | CheckLeadership | DropLearner | StepDown

CoreEvent = Event | EnsembleEvent
CoreEffect = Effect | EnsembleEffect
"""All effects of a core. A standalone one uses only `Event` and `Effect`."""
