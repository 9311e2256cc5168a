"""Inputs (events) and outputs (effects) of `Peer`, the state machine of ZAB.

`Peer` does no I/O. The caller performs the disk effects in their order, and reports the end of each
with the event that the effect's docstring names. Disk errors other than a full disk stop the
server.
"""

from collections.abc import Callable

from ..wire.quorum_messages import LeaderMessage, LearnerMessage, Notification
from .membership import Membership


class PeerLinkId:
    """One connection to another server, as the state machines see it.

    They only compare links by identity, and get no events for a link after `LinkLost`.
    """

    __slots__ = ()


class NotificationReceived:
    """Another server has sent its vote."""

    __slots__ = ("notification", "sender_id")

    def __init__(self, sender_id: int, notification: Notification) -> None:
        self.sender_id = sender_id
        self.notification = notification


class LinkOpened:
    """A link between a learner and a leader was opened.

    `server_id` is the leader that this server has connected to, or 0 if a learner connected to this
    server.
    """

    __slots__ = ("link", "server_id")

    def __init__(self, link: PeerLinkId, server_id: int) -> None:
        self.link = link
        self.server_id = server_id


class DialFailed:
    """The attempt to connect to the leader `server_id` has failed."""

    __slots__ = ("server_id",)

    def __init__(self, server_id: int) -> None:
        self.server_id = server_id


class LinkLost:
    """A connection between a learner and a leader was closed or has failed."""

    __slots__ = ("link",)

    def __init__(self, link: PeerLinkId) -> None:
        self.link = link


class MessageReceived:
    """A message has arrived on a link."""

    __slots__ = ("link", "message")

    def __init__(self, link: PeerLinkId, message: LeaderMessage | LearnerMessage) -> None:
        self.link = link
        self.message = message


class EpochAccepted:
    """`accepted_epoch` is durable."""

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class EpochAdopted:
    """`current_epoch` is durable."""

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class Logged:
    """The log is on disk up to and including `zxid`, the last zxid of an `AppendRecords`."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class LogRefused:
    """The disk is full: nothing from `first_zxid` on was written, and the log ends before it.

    Later appends and `AdoptEpoch` effects were dropped as well. No other event follows for them.
    """

    __slots__ = ("first_zxid",)

    def __init__(self, first_zxid: int) -> None:
        self.first_zxid = first_zxid


class HistorySent:
    """A learner that is catching up has been sent everything on the leader's disk, up to `zxid`.

    This completes `SendHistory` or `SendSnapshot`.
    """

    __slots__ = ("link", "zxid")

    def __init__(self, link: PeerLinkId, zxid: int) -> None:
        self.link = link
        self.zxid = zxid


class Truncated:
    """The log was durably truncated to `zxid`. If later records were applied, the tree was
    rebuilt."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class HistorySetAside:
    """The log and snapshots were moved away: the server is empty, and has accepted `epoch`."""

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class SnapshotBegun:
    """`ReceiveSnapshot` has finished: the server is ready to store a snapshot."""

    __slots__ = ()


class ChunkWritten:
    """`StoreChunk` has finished: the chunk is on disk."""

    __slots__ = ()


class SnapshotInstalled:
    """State and log were replaced by the leader's snapshot at `zxid`. The log is empty."""

    __slots__ = ("level", "members", "zxid")

    def __init__(self, zxid: int, members: Membership | None = None, level: int = 0) -> None:
        """`members` and `level` are the member list, if any, and feature level in the snapshot."""
        self.level = level
        self.zxid = zxid
        self.members = members


class SnapshotRefused:
    """The leader's snapshot was not stored, because the disk is full or the snapshot is damaged.

    State and log are unchanged. Later disk work was dropped, and no other event follows for it.
    """

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


class Propose:
    """Propose the records that client requests have produced. The leader must be established."""

    __slots__ = ("first_zxid", "last_zxid", "records")

    def __init__(self, records: list[bytes], first_zxid: int, last_zxid: int) -> None:
        self.records = records
        self.first_zxid = first_zxid
        self.last_zxid = last_zxid


class ConfirmLead:
    """Ask a quorum to confirm that this server is still the leader, as a sync request needs.

    `LeadConfirmed` follows, unless the leader steps down first.
    """

    __slots__ = ("token",)

    def __init__(self, token: Callable[[], None]) -> None:
        self.token = token


class StepDown:
    """The leader must step down, which causes a new election."""

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


class LogPurged:
    """Old log files were deleted. The log now begins after `first_zxid_before`."""

    __slots__ = ("first_zxid_before",)

    def __init__(self, first_zxid_before: int) -> None:
        self.first_zxid_before = first_zxid_before


class PeerTimerFired:
    """The deadline returned by `Peer.deadline_ms` has passed."""

    __slots__ = ()


class InitializeFound:
    """The operator has created the file `initialize`; see `PeerConfig.initialize`."""

    __slots__ = ()


PeerEvent = (
    NotificationReceived
    | LinkOpened
    | DialFailed
    | LinkLost
    | MessageReceived
    | EpochAccepted
    | EpochAdopted
    | Logged
    | LogRefused
    | HistorySent
    | Truncated
    | HistorySetAside
    | SnapshotBegun
    | ChunkWritten
    | SnapshotInstalled
    | SnapshotRefused
    | Propose
    | ConfirmLead
    | StepDown
    | LogPurged
    | PeerTimerFired
    | InitializeFound
)


class Notify:
    """Send a vote to a server. Delivery is best effort, and a newer vote replaces an unsent one."""

    __slots__ = ("notification", "server_id")

    def __init__(self, server_id: int, notification: Notification) -> None:
        self.server_id = server_id
        self.notification = notification


class Dial:
    """Open a link to the leader. `LinkOpened` or `DialFailed` follows."""

    __slots__ = ("server_id",)

    def __init__(self, server_id: int) -> None:
        self.server_id = server_id


class SendMessage:
    """Send a message over a link, after all earlier ones."""

    __slots__ = ("link", "message")

    def __init__(self, link: PeerLinkId, message: LeaderMessage | LearnerMessage) -> None:
        self.link = link
        self.message = message


class SendHistory:
    """Send the records on disk after `after_zxid` to a learner, as `Proposal`s.

    `ContinueHistory` effects provide flow control. `HistorySent` follows once all are sent. Until
    then, only Pings may be sent over the link.
    """

    __slots__ = ("after_zxid", "link")

    def __init__(self, link: PeerLinkId, after_zxid: int) -> None:
        self.link = link
        self.after_zxid = after_zxid


class SendSnapshot:
    """Send the newest snapshot to a learner, and then continue like `SendHistory`.

    The snapshot is sent in chunks, paced by `ContinueHistory`.
    """

    __slots__ = ("link",)

    def __init__(self, link: PeerLinkId) -> None:
        self.link = link


class ContinueHistory:
    """Send more to a learner that is catching up, because it has stored what it was sent.

    `stored_zxid` is the last zxid that it has stored, or None for a snapshot chunk.
    """

    __slots__ = ("link", "stored_zxid")

    def __init__(self, link: PeerLinkId, stored_zxid: int | None) -> None:
        self.link = link
        self.stored_zxid = stored_zxid


class CloseLink:
    """Close a link. A `LinkLost` event is not guaranteed."""

    __slots__ = ("link", "reason")

    def __init__(self, link: PeerLinkId, reason: str) -> None:
        self.link = link
        self.reason = reason


class AcceptEpoch:
    """Make `accepted_epoch` durable. `EpochAccepted` follows.

    On a full disk, this effect and `AdoptEpoch` wait until there is space again.
    """

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class AdoptEpoch:
    """Make `current_epoch` durable. `EpochAdopted` follows."""

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class AppendRecords:
    """Append records to the log and sync it. `Logged` or `LogRefused` follows. Several appends may
    share one sync."""

    __slots__ = ("first_zxid", "last_zxid", "records")

    def __init__(self, records: tuple[bytes, ...] | list[bytes], first: int, last: int) -> None:
        self.records = records
        self.first_zxid = first
        self.last_zxid = last


class TruncateLog:
    """Remove everything in the log after `zxid`. `Truncated` follows."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class SetHistoryAside:
    """Move the log and snapshots to a backup folder, as they conflict with the leader's log.

    The server continues with an empty log, and with `epoch` as its accepted epoch. The event
    `HistorySetAside` follows. On a full disk, this effect waits until there is space again.
    """

    __slots__ = ("epoch",)

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch


class ReceiveSnapshot:
    """Prepare to store a leader's snapshot at `zxid`, and delete an earlier incomplete one.
    `SnapshotBegun` or `SnapshotRefused` follows."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class StoreChunk:
    """Store a snapshot chunk. `ChunkWritten` or `SnapshotRefused` follows."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data


class InstallSnapshot:
    """Replace state and log by the complete snapshot. `SnapshotInstalled` or `SnapshotRefused`
    follows."""

    __slots__ = ("chunk_count", "crc", "zxid")

    def __init__(self, zxid: int, chunk_count: int, crc: int) -> None:
        self.zxid = zxid
        self.chunk_count = chunk_count
        self.crc = crc


class DropSnapshot:
    """Delete an incomplete snapshot. No event follows."""

    __slots__ = ()


class ApplyUpTo:
    """Apply the records up to `zxid` to the tree.

    They are durable. While the server serves clients, they are also committed.
    """

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class Serve:
    """Start serving clients in `epoch`, under the leader `leader_id`, which may be this server."""

    __slots__ = ("epoch", "leader_id")

    def __init__(self, epoch: int, leader_id: int) -> None:
        self.epoch = epoch
        self.leader_id = leader_id


class StopServing:
    """Close all client connections, because there is no leader any more."""

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


class MembersChanged:
    """The members of the ensemble have changed, as far as this server knows."""

    __slots__ = ("membership",)

    def __init__(self, membership: Membership) -> None:
        self.membership = membership


class LeadConfirmed:
    """A quorum has confirmed that this server still led when it got the matching `ConfirmLead`."""

    __slots__ = ("token",)

    def __init__(self, token: Callable[[], None]) -> None:
        self.token = token


PeerEffect = (
    Notify
    | Dial
    | SendMessage
    | SendHistory
    | SendSnapshot
    | ContinueHistory
    | CloseLink
    | AcceptEpoch
    | AdoptEpoch
    | AppendRecords
    | TruncateLog
    | SetHistoryAside
    | ReceiveSnapshot
    | StoreChunk
    | InstallSnapshot
    | DropSnapshot
    | ApplyUpTo
    | Serve
    | StopServing
    | LeadConfirmed
    | MembersChanged
)
