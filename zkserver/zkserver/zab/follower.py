"""The role of a server that follows a leader, as a follower or an observer.

The table lists the phases of this role in their order, with what the server does in each.
LEADERINFO, TRUNC, SNAP, NEWLEADER and UPTODATE are ZooKeeper's names for messages from the leader.

    DIALLING         connect to the leader
    DISCOVERY        accept the epoch of LEADERINFO, if it is not older than the accepted epoch;
                     set the whole state aside if the leader finds that its history is foreign
    SYNCHRONIZATION  process TRUNC or SNAP, log the missing history; after NEWLEADER make
                     `current_epoch` durable, then acknowledge. Durable records are applied
                     immediately, but no client is served
    BROADCAST        after UPTODATE: serve clients; log proposals, acknowledge what is durable,
                     apply what is committed

The order of these steps prevents the loss of committed records (ZOOKEEPER-3911, ZOOKEEPER-4643,
ZOOKEEPER-4646). After an unexpected message, or if the leader stays silent, the server gives up
this role and looks for a leader again. An observer differs from a follower only in that its
acknowledgements are not counted. Source: ZooKeeper `Learner`, `Follower`, `Observer`.
"""

from enum import Enum, auto
from typing import Final

from duolog_protocol.errors import RemoteProtocolError
from duolog_protocol.types import epoch_of

from ..wire.quorum_messages import (
    Ack,
    AckEpoch,
    ChunkStored,
    Commit,
    EpochStart,
    FollowerInfo,
    ForeignHistory,
    HistoryStored,
    LeaderInfo,
    LeaderMessage,
    LearnerMessage,
    NewLeader,
    NewLeaderAck,
    Ping,
    Pong,
    Proposal,
    SnapshotBegin,
    SnapshotChunk,
    SnapshotEnd,
    Truncate,
    UpToDate,
)
from .ledger import Ledger
from .peer_config import PeerConfig
from .peer_events import CloseLink, Dial, DropSnapshot, PeerLinkId, SendMessage, Serve
from .roles import RoleFailed, expect


class Phase(Enum):
    """The steps from connecting to a leader to ZAB's broadcast phase, in their order."""

    DIALLING = auto()
    DISCOVERY = auto()
    PROMISING = auto()
    """The accepted epoch is being made durable."""
    SETTING_ASIDE = auto()
    """The log conflicts with the leader's and is being moved to a set-aside folder. The leader can
    ask for this before or after ACKEPOCH."""
    SYNCHRONIZATION = auto()
    """ACKEPOCH was sent, and no records have arrived yet. The leader may still send TRUNC or
    SNAP."""
    HISTORY = auto()
    """TRUNC, SNAP or the first missing records have arrived, but NEWLEADER has not."""
    ADOPTING = auto()
    """NEWLEADER has arrived. History and epoch are being made durable."""
    ADOPTED = auto()
    BROADCAST = auto()


_SYNC_PHASES: Final = (
    Phase.SETTING_ASIDE,
    Phase.SYNCHRONIZATION,
    Phase.HISTORY,
    Phase.ADOPTING,
    Phase.ADOPTED,
)
"""Phases in which each message from the leader restarts the `init_limit_ms` timeout. Synchronizing
a long history takes time, for this server or for another one that the leader needs for a quorum."""
_LOGGING_PHASES: Final = (Phase.HISTORY, Phase.ADOPTING, Phase.ADOPTED, Phase.BROADCAST)
"""Phases in which proposals may arrive."""


class Follower:
    """The follower or observer role, from connecting to one leader until losing it."""

    def __init__(
        self,
        config: PeerConfig,
        ledger: Ledger,
        leader_id: int,
        now_ms: int,
        *,
        may_promise: bool = True,
    ) -> None:
        """Without `may_promise`, the leader must find its quorum among the other servers."""
        assert ledger.is_idle, "the follower's term began while the log was still being written"
        self._config = config
        self._ledger = ledger
        self._may_promise = may_promise
        self.leader_id = leader_id
        self.epoch = 0
        """The leader's epoch; 0 before LEADERINFO."""
        self._phase = Phase.DIALLING
        self.link: PeerLinkId | None = None
        """The link to the leader; None while it is not connected."""
        self.is_established = False
        """Whether the leader has a quorum and this server serves clients."""
        self._snapshot_zxid = 0
        """Zxid of the snapshot that is being received; 0 if there is none."""
        self._snapshot_epochs: tuple[EpochStart, ...] = ()
        self._history_bytes = 0
        """Bytes of history that were still queued for the disk when NEWLEADER arrived. They are
        added to `max_queued_bytes`, because this backlog does not mean that the disk is slow."""
        self._heard_ms = now_ms
        self._limit_ms = now_ms + config.init_limit_ms
        ledger.effects.append(Dial(leader_id))

    def is_dialling_to(self, server_id: int) -> bool:
        """Return whether that server is our leader and we are still connecting to it."""
        return self._phase is Phase.DIALLING and self.leader_id == server_id

    def deadline_ms(self) -> int:
        """Return when to call `on_timer`."""
        if self._phase is Phase.BROADCAST:
            return self._heard_ms + self._config.sync_limit_ms
        return self._limit_ms

    def on_timer(self, now_ms: int) -> None:
        """Raise RoleFailed if the leader has been silent for too long."""
        if now_ms >= self.deadline_ms():
            raise RoleFailed(
                f"leader {self.leader_id} is not responding, or is taking too long to start"
            )

    def on_link_opened(self, link: PeerLinkId, now_ms: int) -> None:
        """Start the discovery by introducing this server to the leader."""
        assert self._phase is Phase.DIALLING, self._phase
        self.link = link
        self._heard_ms = now_ms
        self._phase = Phase.DISCOVERY

        self._send(
            FollowerInfo(
                self._config.server_id,
                self._ledger.accepted_epoch,
                self._config.level,
                self._config.listed_members,
                self._ledger.history_proof(),
            )
        )

    def on_dial_failed(self) -> None:
        """The connection to the leader failed. Raises RoleFailed."""
        raise RoleFailed(f"leader {self.leader_id} is unreachable")

    def on_link_lost(self, link: PeerLinkId) -> None:
        """Raise RoleFailed if the lost link was the one to the leader."""
        if link is self.link:
            self.link = None
            raise RoleFailed(f"the connection to leader {self.leader_id} was closed")

    def close(self, reason: str) -> None:
        """Stop following: close the connection to the leader and delete a partial snapshot."""
        if self._snapshot_zxid:
            self._ledger.effects.append(DropSnapshot())
        if self.link is not None:
            self._ledger.effects.append(CloseLink(self.link, reason))
            self.link = None

    def on_message(self, link: PeerLinkId, message: LeaderMessage, now_ms: int) -> None:
        """Process a message from the leader. Raises RoleFailed."""
        if link is not self.link:
            return  # the link belongs to an earlier term

        self._heard_ms = now_ms
        if self._phase in _SYNC_PHASES:
            self._limit_ms = now_ms + self._config.init_limit_ms

        try:
            self._handle(message)
        except RemoteProtocolError as error:
            raise RoleFailed(f"leader {self.leader_id}: {error}") from error

    def _handle(self, message: LeaderMessage) -> None:
        """Process a ZAB message from the leader. Raises RemoteProtocolError or RoleFailed."""
        match message:
            case Proposal():
                self._on_proposal(message)
            case Commit(zxid):
                self._on_commit(zxid)
            case Ping(number):
                # Stop following if our disk hangs, because proposals would pile up in memory. The
                # leader's regular pings serve as the timer for this check.
                self._check_disk()
                self._send(Pong(number))

            # If our log ends before the leader's begins, it sends a snapshot in chunks, which the
            # ledger queues for the disk. `_snapshot_zxid` is 0 outside such a transfer.
            case SnapshotBegin(zxid, epochs):
                self._on_snapshot_begin(zxid, epochs)
            case SnapshotChunk(data):
                expect(self._snapshot_zxid != 0, "unexpected snapshot chunk")
                self._ledger.store_chunk(data)
            case SnapshotEnd():
                self._on_snapshot_end(message)

            # ZAB's handshake, in the order of its messages.
            case LeaderInfo(epoch):
                self._on_leader_info(epoch)
            case ForeignHistory(epoch):
                self._on_foreign_history(epoch)
            case Truncate(zxid):
                self._on_truncate(zxid)
            case NewLeader(epoch):
                self._on_new_leader(epoch)
            case UpToDate(zxid):
                self._on_up_to_date(zxid)
            case _:
                raise RemoteProtocolError(
                    f"received an unexpected message from the leader: {message!r}"
                )

    def _check_disk(self) -> None:
        """Raise RoleFailed if the disk hangs, because proposals would pile up in memory."""
        problem = self._ledger.disk_problem(self._heard_ms, self._config)
        if problem and self.is_established:
            raise RoleFailed(problem)

    def _check_queue(self) -> None:
        """Stop following if the disk is too slow for the leader's proposals. Raises RoleFailed."""
        queued_bytes = self._ledger.queued_bytes
        if queued_bytes > self._config.max_queued_bytes + self._history_bytes:
            raise RoleFailed(
                f"the disk of this server is too slow: {queued_bytes} bytes are waiting to be "
                "written"
            )

    def _send(self, message: LearnerMessage) -> None:
        assert self.link is not None, message
        self._ledger.effects.append(SendMessage(self.link, message))

    # ---- discovery ------------------------------------------------------------------------------

    def _on_leader_info(self, epoch: int) -> None:
        accepted = self._ledger.accepted_epoch
        expect(self._phase is Phase.DISCOVERY, "unexpected LEADERINFO", epoch)
        expect(epoch >= accepted, "a newer epoch has already been accepted", accepted, epoch)

        # A promise must be durable before it is sent, and each epoch is promised only once. If this
        # server has already accepted the epoch, it can follow, but doesn't count as a promise.
        self.epoch = epoch
        if epoch > accepted:
            self._phase = Phase.PROMISING
            self._ledger.accept_epoch(epoch)
        else:
            self._ack_epoch(is_promise=False)

    def on_epoch_accepted(self, epoch: int) -> None:
        """Send ACKEPOCH to the leader, now that the accepted epoch is durable."""
        assert epoch == self.epoch and self._phase is Phase.PROMISING, (epoch, self._phase)
        self._ack_epoch(is_promise=self._may_promise)

    def _on_foreign_history(self, epoch: int) -> None:
        phases = (Phase.DISCOVERY, Phase.SYNCHRONIZATION)
        expect(self._phase in phases, "unexpected ForeignHistory", epoch)
        expect(self.epoch in (0, epoch), "ForeignHistory for a different epoch", epoch, self.epoch)

        self.epoch = epoch
        self._phase = Phase.SETTING_ASIDE
        self._ledger.set_history_aside(epoch)

    def on_history_set_aside(self) -> None:
        """Send ACKEPOCH for the now empty log, so that the leader sends its whole history."""
        assert self._phase is Phase.SETTING_ASIDE, self._phase
        self._ack_epoch(is_promise=False)

    def _ack_epoch(self, *, is_promise: bool) -> None:
        ledger = self._ledger
        assert ledger.is_idle, "the log is still changing, so its end cannot be reported"
        self._phase = Phase.SYNCHRONIZATION
        self._send(AckEpoch(ledger.current_epoch, ledger.durable_zxid, is_promise))

    # ---- synchronization ------------------------------------------------------------------------

    def _on_truncate(self, zxid: int) -> None:
        ledger = self._ledger
        expect(self._phase is Phase.SYNCHRONIZATION, "unexpected TRUNC", zxid)
        expect(ledger.log.holds(zxid), "TRUNC to a zxid that is not in the log", zxid)
        expect(zxid >= ledger.committed_zxid, "TRUNC would remove committed records", zxid)

        self._phase = Phase.HISTORY
        ledger.truncate_to(zxid)

    def _on_snapshot_begin(self, zxid: int, epochs: tuple[EpochStart, ...]) -> None:
        ledger = self._ledger
        expect(self._phase is Phase.SYNCHRONIZATION, "unexpected SNAP", zxid)
        expect(zxid > ledger.log.last_zxid, "the snapshot is older than the log", zxid)
        expect(epoch_of(zxid) <= self.epoch, "the snapshot is from a later epoch", zxid)

        self._phase = Phase.HISTORY
        self._snapshot_zxid = zxid
        self._snapshot_epochs = epochs
        ledger.receive_snapshot(zxid)

    def on_chunk_written(self) -> None:
        """Acknowledge a snapshot chunk, which allows the leader to send the next one."""
        self._send(ChunkStored())

    def _on_snapshot_end(self, message: SnapshotEnd) -> None:
        zxid, chunk_count, crc = message
        expect(zxid == self._snapshot_zxid != 0, "unexpected end of a snapshot", zxid)
        self._snapshot_zxid = 0
        self._ledger.install_snapshot(zxid, chunk_count, crc, self._snapshot_epochs)

    def on_snapshot_refused(self, reason: str) -> None:
        """The snapshot could not be stored. Raises RoleFailed."""
        raise RoleFailed(f"the leader's snapshot cannot be installed: {reason}")

    def _on_proposal(self, message: Proposal) -> None:
        log = self._ledger.log
        # TRUNC and SNAP are valid only before the first record.
        if self._phase is Phase.SYNCHRONIZATION:
            self._phase = Phase.HISTORY

        expect(self._phase in _LOGGING_PHASES, "unexpected proposal", message.first_zxid)
        expect(not self._snapshot_zxid, "proposal inside a snapshot", message.first_zxid)
        expect(
            log.follows(message.first_zxid), "missing proposals", log.last_zxid, message.first_zxid
        )
        expect(
            epoch_of(message.last_zxid) <= self.epoch,
            "proposal from a later epoch",
            message.last_zxid,
        )

        if self._phase is not Phase.HISTORY:  # history arrives only as fast as it is stored
            self._check_queue()
        self._ledger.append(message.records, message.first_zxid, message.last_zxid)

    def _on_new_leader(self, epoch: int) -> None:
        phases = (Phase.SYNCHRONIZATION, Phase.HISTORY)
        expect(self._phase in phases, "unexpected NEWLEADER", epoch)
        expect(not self._snapshot_zxid, "NEWLEADER inside a snapshot", epoch)
        expect(epoch == self.epoch, "NEWLEADER for a different epoch", epoch, self.epoch)

        self._phase = Phase.ADOPTING
        self._history_bytes = self._ledger.queued_bytes

        # Disk work runs in order, so the history is stored first. Otherwise, after a crash, this
        # server could win an election with the new epoch but without its records.
        self._ledger.adopt_epoch(epoch)

    def on_epoch_adopted(self, epoch: int) -> None:
        """Acknowledge NEWLEADER, now that both the history and the epoch are durable."""
        assert epoch == self.epoch and self._phase is Phase.ADOPTING, (epoch, self._phase)
        self._phase = Phase.ADOPTED
        self._send(NewLeaderAck(epoch))

    # ---- broadcast ------------------------------------------------------------------------------

    def on_logged(self, zxid: int, now_ms: int) -> None:
        """Acknowledge records that are durable.

        Before NEWLEADER is acknowledged, records must not be acknowledged. `HistoryStored` is sent
        instead, which only allows the leader to send more (ZOOKEEPER-3911).
        """
        self._limit_ms = now_ms + self._config.init_limit_ms
        if self._phase in (Phase.ADOPTED, Phase.BROADCAST):
            self._send(Ack(zxid))
        elif self._phase is Phase.HISTORY:
            self._send(HistoryStored(zxid))

        # No client is served yet, so a long history needn't wait in memory for its commit.
        if self._phase is not Phase.BROADCAST:
            self._ledger.apply_durable()

    def on_log_refused(self) -> None:
        """The disk is too full for the leader's proposals. Raises RoleFailed."""
        raise RoleFailed("the disk is full: the log cannot be written")

    def _on_up_to_date(self, zxid: int) -> None:
        expect(self._phase is Phase.ADOPTED, "unexpected UPTODATE", zxid)
        self._commit(zxid)
        self._phase = Phase.BROADCAST
        self._serve_if_committed()

    def _on_commit(self, zxid: int) -> None:
        expect(self._phase is Phase.BROADCAST, "unexpected COMMIT", zxid)
        expect(zxid > self._ledger.committed_zxid, "COMMIT of an earlier zxid", zxid)
        self._commit(zxid)
        self._serve_if_committed()

    def _serve_if_committed(self) -> None:
        """Start serving clients once every applied record is known to be committed."""
        if not self.is_established and self._ledger.may_serve:
            self.is_established = True
            self._ledger.effects.append(Serve(self.epoch, self.leader_id))

    def _commit(self, zxid: int) -> None:
        expect(zxid <= self._ledger.log.last_zxid, "COMMIT of a zxid that was not proposed", zxid)
        self._ledger.commit(zxid)
