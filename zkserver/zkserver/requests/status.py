"""The current counters and role of a server, for metrics, four-letter words and tests."""

from duolog_protocol.tuples import NamedTuple

from .tally import Tally


class MemberStatus(NamedTuple):
    """The state of one ensemble member."""

    role: str
    """leader, follower, observer, read-only (no leader, reads are served) or looking (no clients
    are served)."""
    epoch: int
    """Epoch in which the server leads or follows; 0 if there is none."""
    leader_id: int
    """Id of the current leader; 0 if there is none."""
    last_zxid: int
    """Last zxid in the log, including records that are not on disk yet."""
    last_durable_zxid: int
    last_committed_zxid: int
    synced_followers: int = 0
    """On a leader: connected followers that have adopted its epoch."""
    synced_observers: int = 0
    learners: int = 0
    """On a leader: all connected learners."""
    voters: int = 0
    pending_syncs: int = 0
    is_change_pending: bool = False
    """Whether the settings of this server list other members than the log."""
    missing_voters: frozenset[int] = frozenset()
    """The voters that this server must still hear before it votes, because it is empty."""
    election_time: Tally = Tally()
    """Times from the loss of a leader until clients were served again, in ms."""


class Status(NamedTuple):
    """Counters of the core."""

    zxid: int = 0
    epoch: int = 0
    node_count: int = 0
    watch_count: int = 0
    sessions: int = 0
    ephemerals: int = 0
    outstanding: int = 0
    data_bytes: int = 0
