"""Drives one member of an ensemble: connects its state machines to its disk and its sockets.

The class `Peer` is the state machine for elections and replication (ZAB). The class `EnsembleCore`
is the state machine that processes the requests of clients. Neither does I/O: the classes
`PeerConnections`, `ClientConnections` and `PeerDisk` do it for them.

The diagram shows the flow between these parts. The other capitalized names are instructions that
the state machines return. For example, `Peer` tells `EnsembleCore` how far to apply the log, and
when to serve clients. All `Append` instructions of one turn of the event loop become one `Propose`
event for `Peer`.

    other servers ── PeerConnections ──► Peer ──► PeerDisk ──► log
                           ▲              │ ApplyUpTo, Serve, StopServing
                           │              ▼
    clients ── ClientConnections ──► EnsembleCore ── Append ──► Propose (one per loop turn)
                                          └── SendToLeader, SendToLearner, CheckLeadership

This module creates no event loop, socket or thread, but gets them as arguments. The module
`standalone_driver` is its counterpart for a standalone server.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from random import Random
from typing import Final, Protocol, cast

from duolog_protocol.errors import ConfigError, DataDirectoryError, StorageError
from duolog_protocol.types import ZXID_COUNTER_LAST
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.logs import Logger

from ..requests.ensemble_core import EnsembleCore
from ..requests.ensemble_events import (
    CheckLeadership,
    Committed,
    CoreEffect,
    CoreEvent,
    DropLearner,
    LeaderAnswered,
    LeadershipVerified,
    LearnerDisconnected,
    LevelSupported,
    MembersListed,
    RequestsForwarded,
    SendToLeader,
    SendToLearner,
    SessionMoved,
    SessionsActive,
)
from ..requests.events import Append, MayApply, TimerFired
from ..requests.status import MemberStatus
from ..requests.tally import Tally
from ..storage.file_header import GROWTH_GUIDE, MEMBERS_GUIDE
from ..storage.recovery import DataDirectory
from ..tree.state import ReplicatedState
from ..wire.quorum_codec import proposals_of
from ..wire.quorum_messages import (
    Answers,
    LeaderMessage,
    LeaderService,
    LearnerMessage,
    LearnerService,
    LongRequest,
    Notification,
    PeerMessage,
    PeerState,
    Ping,
    Requests,
    SessionsHeard,
    SessionTaken,
    SnapshotBegin,
)
from ..wire.txns import zxid_of
from ..zab.epoch_ends import EpochEnds
from ..zab.listed_members import is_pending, unsafe_change
from ..zab.members import Member, parse_config
from ..zab.membership import Membership, Memberships
from ..zab.peer import Peer
from ..zab.peer_config import PeerConfig
from ..zab.peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    AppendRecords,
    ApplyUpTo,
    CloseLink,
    ConfirmLead,
    ContinueHistory,
    Dial,
    DialFailed,
    DropSnapshot,
    HistorySetAside,
    InitializeFound,
    InstallSnapshot,
    LeadConfirmed,
    LinkLost,
    LinkOpened,
    LogPurged,
    LogRefused,
    MembersChanged,
    MessageReceived,
    NotificationReceived,
    Notify,
    PeerEffect,
    PeerEvent,
    PeerLinkId,
    PeerTimerFired,
    Propose,
    ReceiveSnapshot,
    SendHistory,
    SendMessage,
    SendSnapshot,
    Serve,
    SetHistoryAside,
    SnapshotInstalled,
    SnapshotRefused,
    StepDown,
    StopServing,
    StoreChunk,
    Truncated,
    TruncateLog,
)
from ..zab.unapplied import Unapplied
from .core_driver import CoreDriver, DriverOptions, Shell
from .empty_member import EmptyMember
from .peer_disk import PeerDisk
from .proof_keeper import ProofKeeper
from .snapshot_taker import SnapshotView
from .state_builder import DiskStateBuilder, membership_in

_STATE_EVENTS: Final = frozenset((Truncated, SnapshotInstalled, SnapshotRefused, HistorySetAside))
_SET_ASIDE_EVENTS: Final = _STATE_EVENTS - {SnapshotRefused}
_PEER_EVENTS: Final = frozenset(PeerEvent.__args__)


NO_SPACE_LOG_INTERVAL_MS: Final = 60_000
"""Minimum time between two log lines about a full disk."""


class PeerTransport(Protocol):
    """The connections to the other servers."""

    def dial(self, server_id: int) -> None:
        """Connect to a leader as its learner. `link_opened` or `dial_failed` follows."""

    def notify(self, server_id: int, notification: Notification) -> None:
        """Send a vote to a server. It replaces an older one that could not be sent yet."""

    def send_message(self, link: PeerLinkId, message: PeerMessage, context: int = 0) -> None:
        """Send a message over a link. Does nothing if the link has ended."""

    def close_link(self, link: PeerLinkId, reason: str) -> None:
        """Close a link. Idempotent."""

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Update the addresses of the members."""


class EnsembleShell(Shell, Protocol):
    """The methods that a driver needs in addition to those of `Shell`."""

    def drop_clients(self) -> None:
        """Close all client connections."""

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call `callback` once after this time."""


class EnsembleDriver(CoreDriver[CoreEvent | PeerEvent]):
    """Drives the peer and the core of one server."""

    core: EnsembleCore
    _shell: EnsembleShell

    def __init__(
        self,
        core: EnsembleCore,
        data: DataDirectory,
        config: PeerConfig,
        *,
        disk: DiskExecutor,
        clock: Clock,
        rng: Random,
        shell: EnsembleShell,
        log: Logger,
        options: DriverOptions | None = None,
        read_only_after_ms: int = 0,
    ) -> None:
        """`transport` must be set before `start`. `read_only_after_ms`: time without a leader after
        which clients may read; 0 means never."""
        super().__init__(
            core,
            data,
            disk=disk,
            clock=clock,
            rng=rng,
            shell=shell,
            log=log,
            options=options,
            begin_snapshot=self._view_for_snapshot,
            on_purged=self._on_purged,
            may_purge=lambda: not self._peer_disk.sends_history,
        )
        self._config = config
        self._listed = parse_config(config.listed_members)[0] if config.listed_members else ()
        self._election_time = Tally()
        self._not_serving_ms = clock.now_ms()
        self._rng = rng
        self.transport: PeerTransport
        self.on_reconfigured: Callable[[Iterable[Member]], None] = lambda _: None
        """Called with the members that a client's reconfig has set."""
        self.peer: Peer
        """Set by `recover`."""
        self._state_builder = DiskStateBuilder(data, lambda: core.last_applied_zxid)
        self._peer_disk = PeerDisk(
            data,
            disk,
            self,
            builder=self._state_builder,
            now_ms=clock.now_ms,
            on_written=self._on_written,
        )
        self._proof = ProofKeeper(data, disk, self.halt_for_disk)
        self._empty_member = EmptyMember(data.files, data.path, disk, log, clock.now_ms())
        self._next_proof_ms = 0
        self._unapplied = Unapplied()
        self._new_appends: list[Append] = []
        """Records that the core has logged as leader in this loop turn."""
        self._turn_scheduled = False
        self._has_begun_to_lead = False
        self._no_space_ms = -NO_SPACE_LOG_INTERVAL_MS
        """When a full disk was last logged."""
        self._read_only_after_ms = read_only_after_ms
        self._leaderless_ms = 0
        """Since when there is no leader; 0 if there is one, or if clients may never read without
        one."""

    # ---- start and end --------------------------------------------------------------------------

    def recover(self) -> None:
        """Load the state from disk. Blocks. Must be called before `start`.

        The whole log is applied, although its last records may not be committed. They may be
        truncated later, and clients are served only once they are committed. Exceptions: see
        `StandaloneDriver.recover`.
        """
        data = self._data
        replayed = self._load(may_be_half=True)
        settings = Membership(self._config.voters, self._config.observers)
        state = self.core.state
        memberships = Memberships(membership_in(state) or settings, state.level)
        self._proof.identify_snapshot(state)

        ends = EpochEnds(data.snapshot_zxid)
        first_records: dict[int, bytes] = {}
        for record in replayed:
            zxid = zxid_of(record)
            ends.append(zxid, zxid)
            memberships.on_appended(zxid, [record])
            if not zxid & ZXID_COUNTER_LAST:
                first_records[zxid] = record
        ends = self._extend_to_log_start(ends, first_records)
        ends = ends.with_lineage(self._proof.recover_lineage(ends, first_records))

        self.peer = Peer(
            self._config,
            data.epochs.accepted_epoch,
            data.epochs.current_epoch,
            ends,
            self._rng,
            applied_zxid=self.core.last_applied_zxid,
            memberships=memberships,
            once_committed_zxid=self._proof.recover_committed_zxid(ends),
        )
        self.core.synced_servers = self.peer.synced_servers
        if memberships.level > self._config.level:
            raise DataDirectoryError(
                f"{data.path} has feature level {memberships.level}, but this version supports "
                f"only {self._config.level}: use a newer version"
            )
        if problem := unsafe_change(memberships.current, self._listed):
            ids = ",".join(str(each.server_id) for each in self._listed)
            raise ConfigError(
                "servers",
                ids,
                f"{problem}: the voters recorded in the log are "
                f"{sorted(memberships.current.voters)}. List those again, and keep this directory. "
                "To change the members in smaller steps, or if the others have already changed or "
                f"are lost, see {MEMBERS_GUIDE}. To grow from one server, see {GROWTH_GUIDE}",
            )

    def _extend_to_log_start(self, ends: EpochEnds, first_records: dict[int, bytes]) -> EpochEnds:
        """Add the records before the snapshot, so that learners that lack few records need no
        snapshot. Those that begin an epoch are also added to `first_records`."""
        data = self._data

        def zxids() -> Iterator[int]:
            for record in data.records_before_snapshot():
                zxid = zxid_of(record)
                if not zxid & ZXID_COUNTER_LAST:
                    first_records[zxid] = record
                yield zxid

        try:
            return ends.with_history(data.log.first_zxid_before, zxids())
        except (StorageError, OSError) as error:
            self._log.warning("history_unreadable", reason=str(error))
            return ends

    def start(self) -> None:
        """Start looking for a leader."""
        self._now_ms = self._clock.now_ms()
        if self._read_only_after_ms:
            self._leaderless_ms = self._now_ms
        self._use_members(self.peer.membership)
        self._perform_peer(self.peer.start(self._now_ms))
        self._check_empty_member()
        self._arm()

    def _check_empty_member(self) -> None:
        """While this server has no history, look for `initialize`, or say whom it waits for."""
        if self.peer.current_epoch or self.halted:
            return
        if self._empty_member.may_go_ahead():
            self.step(InitializeFound())
        self._empty_member.warn(self.peer.missing_voters, self._now_ms)

    @property
    def idle(self) -> bool:
        """Whether no disk work is outstanding, except work that waits for disk space."""
        disk = self._peer_disk
        return not self._new_appends and (disk.idle or disk.waits_for_space)

    def close(self) -> None:
        """Abandon an unfinished snapshot, and stop sending history to learners."""
        super().close()
        self._peer_disk.close()
        if self._peer_disk.idle and not self.halted:
            self._save_committed_zxid()

    def _save_proof(self) -> None:
        """Update the proof files, about once per heartbeat. The server must be serving."""
        if self._now_ms >= self._next_proof_ms and not self.halted:
            self._next_proof_ms = self._now_ms + self._config.ping_interval_ms // 2
            self._save_committed_zxid()
            self._proof.save_lineage(self.peer.lineage)

    def _save_committed_zxid(self) -> None:
        peer = self.peer
        self._proof.save_committed_zxid(min(peer.last_committed_zxid, peer.last_durable_zxid))

    @property
    def mode(self) -> str:
        """The role shown to operators; empty if clients are not served."""
        if not self.core.is_serving:
            return ""
        return "read-only" if self.core.is_read_only else _MODES[self.peer.role]

    def member_status(self) -> MemberStatus:
        """Return the state of this server in the ensemble."""
        peer = self.peer
        counts = peer.learner_counts()
        return MemberStatus(
            self.mode or "looking",
            peer.epoch,
            peer.leader_id,
            peer.last_logged_zxid,
            peer.last_durable_zxid,
            peer.last_committed_zxid,
            *counts,
            voters=len(peer.membership.voters),
            pending_syncs=peer.pending_syncs,
            is_change_pending=is_pending(peer.membership, self._listed),
            missing_voters=peer.missing_voters,
            election_time=self._election_time,
        )

    @property
    def last_durable_zxid(self) -> int:
        """The last zxid on disk."""
        return self.peer.last_durable_zxid

    # ---- events ---------------------------------------------------------------------------------

    def _step_one(self, event: CoreEvent | PeerEvent) -> None:
        """Process one event of the peer or of the core, with its effects."""
        self._now_ms = self._clock.now_ms()
        if type(event) not in _PEER_EVENTS:
            self._perform(self.core.step(cast("CoreEvent", event), self._now_ms))
            return
        state = self._state_after(event) if type(event) in _STATE_EVENTS else None
        if state is not None:
            self.core.replace_state(state)
            if type(event) is SnapshotInstalled:
                event = SnapshotInstalled(event.zxid, membership_in(state), state.level)
            self._unapplied.take_up_to(state.last_applied_zxid)
        elif type(event) is LogRefused:
            self._unapplied.cut_after(event.first_zxid - 1)
        elif type(event) is SnapshotRefused:  # the records after it are dropped as well
            self._unapplied.cut_after(self.peer.last_durable_zxid)
        self._perform_peer(self.peer.step(cast("PeerEvent", event), self._now_ms))
        if self._read_only_after_ms:
            self._track_leader()

    def _state_after(self, event: CoreEvent | PeerEvent) -> ReplicatedState | None:
        """Return the state that replaces the current one after this disk work, if any."""
        state = self._state_builder.take()
        if type(event) is SnapshotRefused:
            return None  # the state was built from the refused snapshot
        return ReplicatedState() if type(event) is HistorySetAside else state

    def _track_leader(self) -> None:
        """Record since when there is no leader. Stop read-only service when a leader may exist."""
        if self.peer.role == PeerState.LOOKING:
            self._leaderless_ms = self._leaderless_ms or self._now_ms
            return
        self._leaderless_ms = 0
        if self.core.is_read_only:
            self._stop_serving("there may be a leader again")

    def step(self, event: CoreEvent | PeerEvent) -> None:
        """Process an event and perform its effects."""
        if type(event) in _SET_ASIDE_EVENTS:
            self._report_set_aside()
        super().step(event)
        if type(event) in _PEER_EVENTS:
            if self.core.state.level < self._config.level:
                self._raise_level()
            if self._has_begun_to_lead:  # before clients read addresses that have changed
                self._has_begun_to_lead = False
                self.step(MembersListed(self.peer.listed_members()))
            self._arm()

    def deadline_ms(self) -> int | None:
        """Return when to call `fire_timer` if no event comes first."""
        if self.halted:
            return None
        deadlines = (self.core.deadline_ms(), self.peer.deadline_ms(), self._read_only_ms())
        return min((each for each in deadlines if each is not None), default=None)

    def _read_only_ms(self) -> int | None:
        """Return when to begin read-only service, or None."""
        if not self._leaderless_ms or self.core.is_serving or not self._peer_disk.idle:
            return None  # the state may still be replaced
        return self._leaderless_ms + self._read_only_after_ms

    def fire_timer(self) -> None:
        """Process the deadlines that have passed."""
        now_ms = self._clock.now_ms()
        core_ms = self.core.deadline_ms()
        if core_ms is not None and core_ms <= now_ms:
            self.step(TimerFired(self._clock.wall_ms()))
        peer_ms = self.peer.deadline_ms()
        if peer_ms is not None and peer_ms <= now_ms:
            self.step(PeerTimerFired())
            self._check_empty_member()
            self._peer_disk.write_trailer_if_idle()
            if self.mode == "leader":
                self._save_proof()
                self.step(MembersListed(self.peer.listed_members()))
        read_only_ms = self._read_only_ms()
        if read_only_ms is not None and read_only_ms <= now_ms:
            self._log.warning("serving_read_only", zxid=f"{self.core.last_applied_zxid:#x}")
            self.core.serve_read_only(now_ms)

    def _raise_level(self) -> None:
        """Raise the feature level once all members support a higher one."""
        level = self.peer.common_level()
        if self.core.is_serving and level > self.core.state.level and not self.halted:
            self.step(LevelSupported(level))

    def _arm(self) -> None:
        if not self.halted:
            self._shell.arm(self.deadline_ms())

    def on_turn_end(self) -> None:
        """End a turn of the event loop: propose what the core has logged."""
        self._turn_scheduled = False
        new, self._new_appends = self._new_appends, []
        if not new or self.halted:
            return
        records = new[0].records if len(new) == 1 else [r for each in new for r in each.records]
        self.step(Propose(records, new[0].first_zxid, new[-1].last_zxid))

    def begin_snapshot(self) -> int | None:
        """Start a snapshot. Returns its zxid, or None if one is already being taken or the state
        may still change by truncation."""
        if self.halted or not self._may_snapshot():
            return None
        return self._snapshots.begin()

    def _view_for_snapshot(self) -> SnapshotView:
        # After the snapshot, the first records of its epochs may be purged.
        self._proof.save_lineage(self.peer.lineage)
        return self.core.begin_snapshot()

    def _may_snapshot(self) -> bool:
        """Return whether everything applied is committed and no change of the members is in
        progress."""
        core = self.core
        return core.is_serving and not core.is_read_only and not core.state.members_are_joint

    # ---- the core's effects ---------------------------------------------------------------------

    def _enqueue(self, append: Append) -> None:
        self._new_appends.append(append)
        if not self._turn_scheduled:
            self._turn_scheduled = True
            self._shell.call_soon()

    def _perform_other(self, effect: CoreEffect) -> None:
        match effect:
            case SendToLeader(message=message):
                link = self.peer.leader_link
                if link is not None:
                    self.transport.send_message(link, message, self.peer.last_committed_zxid)
            case SendToLearner(link=link, message=message):
                self._send(link, message)
            case CheckLeadership(continuation=continuation):
                self.step(ConfirmLead(continuation))
            case DropLearner(link=link, reason=reason):
                self._log.warning("learner_dropped", reason=reason)
                self._close_link(link, reason)
                self.step(LinkLost(link))
            case StepDown():
                self.step(effect)
            case _:
                super()._perform_other(effect)

    # ---- the peer's effects ---------------------------------------------------------------------

    def _perform_peer(self, effects: Iterable[PeerEffect]) -> None:
        for effect in effects:
            if self.halted:
                return
            if type(effect) is SendMessage:
                self._send(effect.link, effect.message)
            elif type(effect) is AppendRecords:
                self._unapplied.append(effect)
                self._peer_disk.put(effect)
            elif type(effect) is ApplyUpTo:
                self._apply_up_to(effect.zxid)
            else:
                self._perform_other_peer(effect)

    def _perform_other_peer(self, effect: PeerEffect) -> None:
        match effect:
            case Notify(server_id=server_id, notification=notification):
                self.transport.notify(server_id, notification)
            case Dial(server_id=server_id):
                self.transport.dial(server_id)
            case CloseLink(link=link, reason=reason):
                self._log.info("peer_link_closed", reason=reason)
                self._close_link(link, reason)
            case SendHistory() | SendSnapshot():
                self._peer_disk.put(effect)
            case ContinueHistory(link=link, stored_zxid=zxid):
                self._peer_disk.continue_history(link, zxid)
            case AcceptEpoch() | AdoptEpoch() | StoreChunk() | DropSnapshot():
                self._peer_disk.put(effect)
            case ReceiveSnapshot(zxid=zxid) | InstallSnapshot(zxid=zxid):
                self._log.info(_SNAPSHOT_STEPS[type(effect)], zxid=f"{zxid:#x}")
                if type(effect) is InstallSnapshot:  # the new log lacks the snapshot's epochs
                    self._proof.save_lineage(self.peer.lineage)
                self._peer_disk.put(effect)
            case SetHistoryAside():
                self._snapshots.abandon()
                self._unapplied.cut_after(0)
                self._peer_disk.put(effect)
            case TruncateLog(zxid=zxid):
                self._log.warning("log_truncated", zxid=f"{zxid:#x}")
                self._unapplied.cut_after(zxid)
                self._peer_disk.put(effect)
            case Serve(epoch=epoch, leader_id=leader_id):
                self._serve(epoch, leader_id)
            case StopServing(reason=reason):
                self._stop_serving(reason)
            case MembersChanged(membership=membership):
                self._use_members(membership)
            case LeadConfirmed(token=continuation):
                self._perform(self.core.step(LeadershipVerified(continuation), self._now_ms))
            case _:
                raise AssertionError(f"unknown effect {effect!r}")

    def _use_members(self, membership: Membership) -> None:
        """Send the addresses of the members to `transport`."""
        voters, observers = sorted(membership.voters), sorted(membership.observers)
        joint = {"joint": True} if membership.is_joint else {}
        self._log.info("members", voters=voters, observers=observers, **joint)
        if is_pending(membership, self._listed):
            hint = f"correct `servers` if no change is intended; otherwise see {MEMBERS_GUIDE}"
            self._log.warning("members_change_pending", hint=hint)
        if membership.members:
            known = (*membership.members, *(() if membership.is_reconfigured else self._listed))
            self.transport.set_members({m.server_id: (m.host, m.peer_port) for m in known})
        if membership.is_reconfigured and not membership.is_joint:
            self.on_reconfigured(membership.members)

    def _serve(self, epoch: int, leader_id: int) -> None:
        self._log.info("serving", epoch=epoch, leader=leader_id, mode=_MODES[self.peer.role])
        self._election_time.add(self._now_ms - self._not_serving_ms)
        self._empty_member.remove_file()
        if leader_id == self._config.server_id:
            wall_ms = self._clock.wall_ms()
            self._perform(self.core.lead(epoch, self._now_ms, wall_ms))
            self._has_begun_to_lead = True
        else:
            self.core.follow(self._now_ms)

    def _stop_serving(self, reason: str) -> None:
        self._log.warning("not_serving", reason=reason)
        self._new_appends.clear()
        if not self.core.is_read_only:
            self._not_serving_ms = self._now_ms
        if self.core.is_serving:
            self._perform(self.core.end_term(reason))
        self._shell.drop_clients()

    def _apply_up_to(self, zxid: int) -> None:
        records = self._unapplied.take_up_to(zxid)
        leads = self.core.is_serving and self.peer.role == PeerState.LEADING
        event = MayApply(zxid) if leads else Committed(records)
        self._perform(self.core.step(event, self._now_ms))
        self._snapshots.count(len(records), sum(map(len, records)))
        if self._may_snapshot():
            self._snapshots.maybe_begin()

    # ---- the disk's owner -----------------------------------------------------------------------

    def history_read(self, link: PeerLinkId, records: list[bytes]) -> None:
        """See `PeerDiskOwner`."""
        for proposal in proposals_of(records):
            self._send(link, proposal)

    def history_unavailable(self, link: PeerLinkId, reason: str, snapshot_zxid: int) -> None:
        """See `PeerDiskOwner`."""
        self._log.warning("history_lost", reason=reason)
        if snapshot_zxid:
            self.step(LogPurged(snapshot_zxid))  # learners get the snapshot instead of the log
        else:
            self.begin_snapshot()  # for the next attempt of the learner
        self._close_link(link, f"the history that the learner lacks cannot be read: {reason}")
        self.step(LinkLost(link))

    def snapshot_read(self, link: PeerLinkId, message: LeaderMessage) -> None:
        """See `PeerDiskOwner`."""
        if type(message) is SnapshotBegin:
            message = SnapshotBegin(message.zxid, self.peer.lineage.up_to(message.zxid).starts)
        self._send(link, message)

    def retry_disk(self, delay_ms: int, reason: str) -> None:
        """See `PeerDiskOwner`."""
        now_ms = self._clock.now_ms()
        if now_ms - self._no_space_ms >= NO_SPACE_LOG_INTERVAL_MS:
            self._no_space_ms = now_ms
            self._log.warning(
                "waits_for_space", reason=reason, hint="add space; keep all log files"
            )
        self._shell.call_later(delay_ms, self._peer_disk.retry)
        self._arm()  # `idle` has become true

    def halt_for_disk(self, error: BaseException) -> None:
        """See `PeerDiskOwner`."""
        self._halt_for_disk(f"the transaction log cannot be written: {error}", error)

    def _on_purged(self, first_zxid_before: int) -> None:
        self.step(LogPurged(first_zxid_before))

    # ---- the links' owner -----------------------------------------------------------------------

    def link_opened(self, link: PeerLinkId, server_id: int) -> None:
        """See `PeerConnectionsOwner`."""
        self.step(LinkOpened(link, server_id))

    def dial_failed(self, server_id: int) -> None:
        """See `PeerConnectionsOwner`."""
        self.step(DialFailed(server_id))

    def link_lost(self, link: PeerLinkId) -> None:
        """See `PeerConnectionsOwner`."""
        self._close_link(link, "the link was closed")
        self.step(LinkLost(link))

    def notification_received(self, sender_id: int, notification: Notification) -> None:
        """See `PeerConnectionsOwner`."""
        self.step(NotificationReceived(sender_id, notification))

    def messages_received(self, link: PeerLinkId, received: list[tuple[PeerMessage, int]]) -> None:
        """See `PeerConnectionsOwner`."""
        for message, _ in received:
            match message:
                case Requests() | LongRequest():
                    if self.peer.server_id_of(link):
                        wall_ms = self._clock.wall_ms()
                        self.step(RequestsForwarded(link, message, wall_ms))
                case SessionsHeard(session_ids):
                    if self.peer.server_id_of(link):
                        self.step(SessionsActive(session_ids))
                case Answers():
                    if self.peer.leader_link is link:
                        self.step(LeaderAnswered(message))
                case SessionTaken(session_id):
                    if self.peer.leader_link is link:
                        self.step(SessionMoved(session_id))
                case _:
                    self.step(MessageReceived(link, message))  # type: ignore[arg-type]
                    if type(message) is Ping and self.peer.leader_link is link:
                        self._save_proof()
                        for heard in self.core.take_active_sessions(self._now_ms):
                            self.transport.send_message(link, heard)

    def _close_link(self, link: PeerLinkId, reason: str) -> None:
        """Close a link and remove everything that belongs to it."""
        self._peer_disk.forget(link)
        if self.core.is_serving:
            self.step(LearnerDisconnected(link))
        self.transport.close_link(link, reason)

    def _send(
        self,
        link: PeerLinkId,
        message: LeaderMessage | LearnerMessage | LeaderService | LearnerService,
    ) -> None:
        self.transport.send_message(link, message, self.peer.last_committed_zxid)


_SNAPSHOT_STEPS: Final = {
    ReceiveSnapshot: "snapshot_comes",
    InstallSnapshot: "snapshot_received",
}
_MODES: Final = {
    PeerState.LEADING: "leader",
    PeerState.FOLLOWING: "follower",
    PeerState.OBSERVING: "observer",
    PeerState.LOOKING: "",
}
