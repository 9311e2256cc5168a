"""One member of an ensemble: the state machine that changes its role.

Each row of the table has a role, the condition that ends it, and the next role. In the role
Draining, the server waits for the disk writes that its previous role has requested.

    Draining   the disk writes of the previous role are done -----> Looking
    Looking    the election is decided ---------------------------> Leader or Follower
    Leader     it has no quorum, or a voter has more history -----> Draining
    Follower   its connection has ended, or the leader failed ----> Draining

The state machine also keeps the connections of followers and observers that connect before this
server has finished its own election. A server does not vote while its log is still being written.
Source: ZooKeeper `QuorumPeer.run`.

The best candidate may be unable to win, so that the same election fails again and again. For
example, its log names members that are gone, it cannot reach its voters, or it is an outsider: a
server that the logs of the others do not name as a voter (see the module `election`). Therefore an
election without a result is restarted after a random time, like the election timeout of Raft. In
every second election, votes for outsiders are accepted. A server that was elected, but not by the
members that its own log names, is not a candidate in the next election. A server that has not
received votes from a quorum of those members is not a candidate until it receives them. None of
this happens if all logs name the same members and they can reach each other.
"""

import random
from typing import Any, Final

from ..wire.quorum_messages import LearnerMessage, Notification, PeerState, Vote
from .election import NO_VOTE, Decision, Looking, reply_to_looking
from .epoch_ends import EpochEnds
from .follower import Follower
from .leader import Leader
from .ledger import Ledger
from .lineage import Lineage
from .membership import Membership, Memberships
from .peer_config import PeerConfig
from .peer_events import (
    ChunkWritten,
    CloseLink,
    ConfirmLead,
    DialFailed,
    EpochAccepted,
    EpochAdopted,
    HistorySent,
    HistorySetAside,
    InitializeFound,
    LinkLost,
    LinkOpened,
    Logged,
    LogPurged,
    LogRefused,
    MessageReceived,
    NotificationReceived,
    Notify,
    PeerEffect,
    PeerEvent,
    PeerLinkId,
    PeerTimerFired,
    Propose,
    SnapshotBegun,
    SnapshotInstalled,
    SnapshotRefused,
    StepDown,
    StopServing,
    Truncated,
)
from .roles import MAX_PENDING_LINKS_PER_SERVER, LeaderUnfit, RoleFailed
from .stuck_links import StuckLinks

_FAILURES_WITHOUT_WAIT: Final = 2
_ELECTED_ELSEWHERE_MS: Final = 500
"""If learners have been connected this long while our election is still undecided, then servers
with a different member list have elected this one."""


class Draining:
    """The state in which a server waits for its last role's disk writes before it may vote."""


Role = Draining | Looking | Leader | Follower


class Peer:
    """The state machine of one member of an ensemble."""

    def __init__(
        self,
        config: PeerConfig,
        accepted_epoch: int,
        current_epoch: int,
        log: EpochEnds,
        rng: random.Random,
        applied_zxid: int = 0,
        memberships: Memberships | None = None,
        once_committed_zxid: int = 0,
    ) -> None:
        """Create a peer from the epochs, log and memberships that are on disk.

        If `memberships` is None, the members in `config` apply. See `Ledger` for the zxids.
        """
        self._config = config
        self._ledger = Ledger(
            accepted_epoch,
            current_epoch,
            log,
            memberships or Memberships(Membership(config.voters, config.observers)),
            applied_zxid,
            once_committed_zxid,
        )
        self._rng = rng
        self._stuck = StuckLinks(config.sync_limit_ms)

        self._role: Role = Draining()
        self._election_round = 0
        """The highest election round that this server has taken part in."""
        self._elected: Decision | None = None
        """Result of the last election."""
        self._early_learners: dict[PeerLinkId, list[LearnerMessage]] = {}
        """Links of learners that connected during the election, with their messages."""

        self._now_ms = 0
        self._failures = 0
        """How many times in a row leading or following failed early, for the election backoff."""
        self._notify_absent_ms = 0
        """When the leader next announces itself to the members that are not connected."""
        self._elected_ms = 0
        """When the last election ended."""
        self._next_election_ms = 0
        """Earliest time of the next election."""
        self._leaderless_ms = 0
        """When this server started, or last stopped serving clients."""
        self._restart_check_ms = 0
        """When to check whether the election must be restarted."""

        self._is_candidate = True
        """Whether this server is a candidate in the current election."""
        self._waits_for_quorum = False
        """Whether this server has withdrawn as a candidate until it hears from a quorum."""
        self._considered_outsiders = False
        """Whether the last election allowed and saw candidates that are not voters in our log."""
        self._early_since_ms = 0
        """When the first learner connected while this server's election was still undecided."""

    def start(self, now_ms: int) -> list[PeerEffect]:
        """Start looking for a leader."""
        self._now_ms = now_ms
        self._leaderless_ms = now_ms
        self._elect_if_idle()
        self._follow_decision()
        return self._take_effects()

    def step(self, event: PeerEvent, now_ms: int) -> list[PeerEffect]:
        """Process an event and return its effects, which the caller must perform in order."""
        self._now_ms = now_ms
        try:
            self._handle(event)
        except RoleFailed as reason:
            self._end_term(reason)

        # Any event may have finished the last disk write of a role, or decided an election.
        self._elect_if_idle()
        self._follow_decision()
        return self._take_effects()

    def deadline_ms(self) -> int | None:
        """Return when to call step(PeerTimerFired()) if no other event comes first."""
        role = self._role
        if isinstance(role, Draining):
            return self._next_election_ms if self._ledger.is_idle else None
        if isinstance(role, Looking):
            return min(role.deadline_ms(), self._restart_check_ms)
        return role.deadline_ms()

    # ---- what others may see --------------------------------------------------------------------

    @property
    def role(self) -> PeerState:
        """The current role."""
        match self._role:
            case Leader():
                return PeerState.LEADING
            case Follower():
                return PeerState.FOLLOWING if self._is_voter else PeerState.OBSERVING
            case _:
                return PeerState.LOOKING

    @property
    def epoch(self) -> int:
        """The epoch in which the server leads or follows; 0 if there is none."""
        role = self._role
        return role.epoch if isinstance(role, Leader | Follower) else 0

    @property
    def leader_id(self) -> int:
        """Id of the leader, possibly this server; 0 if there is none."""
        role = self._role
        return role.leader_id if isinstance(role, Leader | Follower) else 0

    @property
    def is_established(self) -> bool:
        """Whether the leader has synchronized a quorum and this server may serve clients."""
        role = self._role
        return isinstance(role, Leader | Follower) and role.is_established

    @property
    def membership(self) -> Membership:
        """The members of the ensemble as far as this server knows."""
        return self._ledger.memberships.current

    @property
    def missing_voters(self) -> frozenset[int]:
        """The voters that this server must still hear before it votes, because it is empty."""
        return self._role.missing_voters if isinstance(self._role, Looking) else frozenset()

    @property
    def _others(self) -> tuple[int, ...]:
        return self.membership.others(self._config.server_id)

    def common_level(self) -> int:
        """Return the feature level that all members support.

        Only an established leader knows the others' levels. Other servers return the logged level.
        """
        role = self._role
        if not isinstance(role, Leader) or not role.is_established:
            return self._ledger.memberships.level
        return role.common_level()

    @property
    def _is_voter(self) -> bool:
        return self.membership.has_voter(self._config.server_id)

    def synced_servers(self) -> frozenset[int]:
        """Return the leader and the learners that are synced with it; empty unless we lead."""
        role = self._role
        if isinstance(role, Leader) and role.is_established:
            return role.synced_servers()
        return frozenset()

    def listed_members(self) -> dict[int, bytes]:
        """Return the server list in each synced server's settings; empty unless this one leads."""
        return self._role.listed_members() if isinstance(self._role, Leader) else {}

    @property
    def pending_syncs(self) -> int:
        """Number of requests that wait for a quorum to confirm this leader."""
        return self._role.pending_syncs if isinstance(self._role, Leader) else 0

    @property
    def leader_link(self) -> PeerLinkId | None:
        """The link to the established leader, or None."""
        role = self._role
        return role.link if isinstance(role, Follower) and role.is_established else None

    def server_id_of(self, link: PeerLinkId) -> int:
        """Return the id of the synced learner on `link`, or 0 for any other connection."""
        return self._role.server_id_of(link) if isinstance(self._role, Leader) else 0

    def learner_counts(self) -> tuple[int, int, int]:
        """Return the numbers of synced followers, synced observers and all learners of a leader."""
        return self._role.learner_counts() if isinstance(self._role, Leader) else (0, 0, 0)

    @property
    def accepted_epoch(self) -> int:
        """The highest epoch that this server has promised; durable."""
        return self._ledger.accepted_epoch

    @property
    def current_epoch(self) -> int:
        """ZAB's currentEpoch: the epoch of the last leader this server synced with; durable."""
        return self._ledger.current_epoch

    @property
    def last_logged_zxid(self) -> int:
        """The last zxid in the log, including records that are not on disk yet."""
        return self._ledger.log.last_zxid

    @property
    def last_durable_zxid(self) -> int:
        """The last zxid on disk."""
        return self._ledger.durable_zxid

    @property
    def last_committed_zxid(self) -> int:
        """The last zxid known to be committed."""
        return self._ledger.committed_zxid

    @property
    def lineage(self) -> Lineage:
        """The hashes that identify the recent epochs in this server's log."""
        return self._ledger.log.lineage

    # ---- events ---------------------------------------------------------------------------------

    def _handle(self, event: PeerEvent) -> None:
        """Pass an event to the current role, and to the ledger, which tracks what is on disk.

        The role is Looking, Leader, Follower, or Draining, in which the server waits for the disk
        writes of its previous role. An event can arrive after the role that caused it has ended, so
        most cases check the role. Raises RoleFailed to end the current role.
        """
        match event:
            case MessageReceived():
                self._on_message(event.link, event.message)
            case Logged():
                self._on_logged(event.zxid)
            case Propose():
                # The caller must drop its unsent proposals when this server stops leading.
                assert isinstance(self._role, Leader), self._role
                self._role.on_propose(event.records, event.first_zxid, event.last_zxid)
            case HistorySent(link=link, zxid=zxid):
                # A learner that is catching up has now been sent everything on our disk.
                if isinstance(self._role, Leader):
                    self._role.on_history_sent(link, zxid)
            case ConfirmLead(token=token):
                # A request such as Sync needs a quorum to confirm that this server still leads.
                if isinstance(self._role, Leader) and self._role.is_established:
                    self._role.on_confirm(token)
            case StepDown(reason=reason):
                if isinstance(self._role, Leader):
                    raise RoleFailed(reason)
            case LogPurged(first_zxid_before=zxid):
                # Old log files were deleted, so the log now begins after `zxid`.
                if zxid > self._ledger.log.first_zxid_before:
                    self._ledger.on_purged(zxid)

            case NotificationReceived():
                self._on_notification(event.sender_id, event.notification)
            case InitializeFound():
                self._on_initialize_found()
            case PeerTimerFired():
                if not isinstance(self._role, Draining):
                    self._role.on_timer(self._now_ms)

                # A leader announces itself to absent members, whose logs may be too old to list it.
                self._notify_absent_members()
                self._restart_stuck_election()

            case LinkOpened():
                self._on_link_opened(event.link, event.server_id)
            case DialFailed():
                role = self._role
                if isinstance(role, Follower) and role.is_dialling_to(event.server_id):
                    role.on_dial_failed()
            case LinkLost():
                # The link may be that of a learner which connected before our election had ended.
                self._early_learners.pop(event.link, None)
                if isinstance(self._role, Leader | Follower):
                    self._role.on_link_lost(event.link)

            # The remaining events report disk work, which the ledger needs even if the role has
            # changed. The first two say that ZAB's acceptedEpoch or currentEpoch is durable.
            # LogRefused means that the disk is full.
            case EpochAccepted(epoch=epoch):
                self._ledger.on_epoch_accepted(epoch)
                if isinstance(self._role, Leader | Follower):
                    self._role.on_epoch_accepted(epoch)
            case EpochAdopted(epoch=epoch):
                self._ledger.on_epoch_adopted(epoch)
                self._config = self._config._replace(initialize=False)  # it is good for one use
                if isinstance(self._role, Leader | Follower):
                    self._role.on_epoch_adopted(epoch)
            case Truncated(zxid=zxid):
                self._ledger.on_truncated(zxid)
            case HistorySetAside(epoch=epoch):
                self._on_history_set_aside(epoch)
            case SnapshotBegun():
                self._ledger.on_snapshot_begun()
            case ChunkWritten():
                self._ledger.on_chunk_written()
                if isinstance(self._role, Follower):
                    self._role.on_chunk_written()
            case SnapshotInstalled(zxid=zxid, members=members, level=level):
                self._ledger.on_snapshot_installed(zxid, members, level)
            case SnapshotRefused(reason=reason):
                self._ledger.on_snapshot_refused()
                if isinstance(self._role, Follower):
                    self._role.on_snapshot_refused(reason)
            case LogRefused(first_zxid=first_zxid):
                self._on_log_refused(first_zxid)

    def _on_message(self, link: PeerLinkId, message: Any) -> None:
        role = self._role
        if link in self._early_learners:
            messages = self._early_learners[link]
            if messages:  # a learner sends one message and waits for the answer
                self._close_early_learner(link, "the learner did not wait for an answer")
            else:
                messages.append(message)
        elif isinstance(role, Leader | Follower):
            role.on_message(link, message, self._now_ms)

    def _on_notification(self, sender_id: int, notification: Notification) -> None:
        """Count a vote if we are in an election. If we lead or follow, reply with the leader."""
        role = self._role
        if isinstance(role, Looking):
            role.on_notification(sender_id, notification, self._now_ms)
            if self._waits_for_quorum and role.decision() is None and role.has_heard_quorum:
                self._stand_for_election(role)
        elif isinstance(role, Leader | Follower):
            self._check_elected_leader(sender_id, notification)
            ours = self._own_notification(role)
            reply = reply_to_looking(sender_id, notification, ours)
            if reply is not None:
                self._ledger.effects.append(reply)

    def _on_initialize_found(self) -> None:
        """Let this server vote although it is empty, beginning with a new election."""
        if self._config.initialize or self._ledger.current_epoch:
            return
        self._config = self._config._replace(initialize=True)
        if isinstance(self._role, Looking):
            self._restart_election(self._role)

    def _check_elected_leader(self, sender_id: int, notification: Notification) -> None:
        """Raise RoleFailed if the leader that we follow withdraws or votes for another server."""
        role = self._role
        if not isinstance(role, Follower) or sender_id != role.leader_id:
            return
        assert self._elected is not None, "a follower must have a decided election"

        state, vote, election_round, _ = notification
        if vote == NO_VOTE and election_round > self._elected.election_round:
            raise RoleFailed(f"leader {sender_id} has withdrawn from the election")

        # Once the leader has announced its epoch, a vote for someone else may just be a late one.
        if role.epoch:
            return
        is_newer = election_round >= self._elected.election_round
        if state == PeerState.LOOKING and is_newer and vote.server_id != sender_id:
            raise RoleFailed(
                f"server {sender_id}, which this server elected, is now voting for {vote.server_id}"
            )

    def _notify_absent_members(self) -> None:
        """Announce this leader to absent members, whose logs may be too old to name it."""
        role = self._role
        now_ms = self._now_ms
        if not isinstance(role, Leader) or not role.is_established:
            return
        if now_ms < self._notify_absent_ms:
            return

        self._notify_absent_ms = now_ms + self._config.notification_last_ms
        ours = self._own_notification(role)
        absent = role.absent_members()
        self._ledger.effects += [Notify(server_id, ours) for server_id in absent]

    def _own_notification(self, role: Leader | Follower) -> Notification:
        """Return the notification that tells a LOOKING server which leader we have elected."""
        assert self._elected is not None, "the role must follow a decided election"
        vote = self._elected.vote
        if role.is_established:
            vote = vote._replace(epoch=role.epoch)  # servers that join later must see equal votes
        names_members = bool(self.membership.members)
        return Notification(self.role, vote, self._elected.election_round, names_members)

    def _on_link_opened(self, link: PeerLinkId, server_id: int) -> None:
        """Handle a new connection: ours to the leader `server_id`, or a learner's if that is 0."""
        role = self._role
        if server_id:
            if isinstance(role, Follower) and role.is_dialling_to(server_id):
                role.on_link_opened(link, self._now_ms)
            else:
                self._ledger.effects.append(CloseLink(link, "the link is no longer needed"))
        elif isinstance(role, Leader):
            role.on_link_opened(link, self._now_ms)
        elif isinstance(role, Follower):
            self._ledger.effects.append(CloseLink(link, "this server is not the leader"))
        else:
            # The learner finished its election first. Keep it waiting, since this server may win.
            if not self._early_learners:
                self._early_since_ms = self._now_ms
            self._early_learners[link] = []
            if len(self._early_learners) > MAX_PENDING_LINKS_PER_SERVER * max(1, len(self._others)):
                self._close_early_learner(
                    next(iter(self._early_learners)), "too many connections are waiting"
                )

    def _close_early_learner(self, link: PeerLinkId, reason: str) -> None:
        del self._early_learners[link]
        self._ledger.effects.append(CloseLink(link, reason))

    # ---- the disk -------------------------------------------------------------------------------

    def _on_logged(self, zxid: int) -> None:
        self._ledger.on_logged(zxid)
        if isinstance(self._role, Leader | Follower):
            self._role.on_logged(zxid, self._now_ms)

    def _on_history_set_aside(self, epoch: int) -> None:
        settings = Membership(self._config.voters, self._config.observers)
        self._ledger.on_history_set_aside(epoch, settings)
        if isinstance(self._role, Follower):
            self._role.on_history_set_aside()

    def _on_log_refused(self, first_zxid: int) -> None:
        self._ledger.on_refused(first_zxid)
        if isinstance(self._role, Leader | Follower):
            self._role.on_log_refused()

    # ---- transitions ----------------------------------------------------------------------------

    def _end_term(self, failure: RoleFailed) -> None:
        role = self._role
        reason = str(failure)
        assert isinstance(role, Leader | Follower), role

        served_ms = 0
        if role.is_established:
            self._ledger.effects.append(StopServing(reason))
            served_ms = self._now_ms - self._elected_ms
            self._leaderless_ms = self._now_ms

        # A short term counts as a failure: with a full disk, each one ends at the first write.
        is_success = served_ms > self._config.back_off_last_ms
        self._failures = 0 if is_success else self._failures + 1
        self._next_election_ms = self._now_ms + self._back_off_ms()
        if isinstance(failure, LeaderUnfit):
            self._give_way()

        role.close(reason)
        self._role = Draining()

    def _give_way(self) -> None:
        """Stay out of the next election, so that a server with a working network can win it.

        This also announces the withdrawal to the other servers. Closing their links is not enough,
        because a connection that has stopped delivering data doesn't deliver the close either.
        """
        self._next_election_ms += self._config.sync_limit_ms
        self._election_round += 1
        names_members = bool(self.membership.members)
        withdrawal = Notification(PeerState.LOOKING, NO_VOTE, self._election_round, names_members)
        self._ledger.effects += [Notify(server_id, withdrawal) for server_id in self._others]

    def _back_off_ms(self) -> int:
        """Return the delay before the next election, which grows with repeated failures."""
        config = self._config
        doublings = self._failures - _FAILURES_WITHOUT_WAIT - 1
        if doublings < 0:
            return 0
        longest_ms = min(config.back_off_first_ms << min(doublings, 16), config.back_off_last_ms)
        return self._rng.randint(longest_ms // 2, longest_ms)

    def _elect_if_idle(self) -> None:
        if not isinstance(self._role, Draining) or not self._ledger.is_idle:
            return
        if self._now_ms < self._next_election_ms:
            return
        self._start_election()

    def _start_election(self, *, is_candidate: bool = True) -> None:
        """Start an election, as a candidate or only as a voter."""
        ledger = self._ledger
        config = self._config
        is_overdue = self._now_ms - self._leaderless_ms >= config.election_restart_ms

        # Voters may lead, and so may a former voter whose removal is not committed yet.
        may_lead = ledger.memberships.may_lead(config.server_id, ledger.committed_zxid)

        # An election that gets stuck is restarted. The caller sets `_waits_for_quorum` afterwards
        # if this server is to sit out only until it hears from a quorum.
        self._election_round += 1
        self._schedule_restart_check()
        self._is_candidate = is_candidate
        self._waits_for_quorum = False

        # Outsiders are candidates that our log doesn't list as voters, perhaps because it is out of
        # date. They may be unable to win, so a candidate accepts them only after a long time
        # without a leader, and not twice in a row. `Looking` always accepts them if we can't lead.
        role = Looking(
            config,
            self.membership,
            ledger.accepted_epoch,
            Vote(ledger.current_epoch, ledger.durable_zxid, config.server_id),
            self._election_round,
            self._now_ms,
            may_lead=may_lead and is_candidate,
            accepts_outsiders=is_overdue and not self._considered_outsiders,
        )
        self._role = role
        role.start()

    def _schedule_restart_check(self) -> None:
        delay_ms = self._config.election_restart_ms
        self._restart_check_ms = self._now_ms + self._rng.randint(delay_ms, 2 * delay_ms)

    def _restart_stuck_election(self) -> None:
        """Restart an election that is still undecided after its timeout, if that can help.

        Otherwise all servers could keep voting for a candidate that has the best log but cannot
        win, for example because it cannot reach a quorum.
        """
        role = self._role
        if not isinstance(role, Looking) or role.decision() is not None:
            return
        if self._now_ms < self._restart_check_ms:
            return

        # This server can't win if it hears no quorum, or if only servers with a different member
        # list have elected it. Those servers connect as "early learners" while our own election is
        # still undecided, so a long wait of theirs reveals the second case.
        waited_ms = self._now_ms - self._early_since_ms if self._early_learners else 0
        is_elected_elsewhere = waited_ms >= _ELECTED_ELSEWHERE_MS
        has_failed = is_elected_elsewhere or not role.has_heard_quorum

        # A candidate that can still win gains from a restart only if it has seen votes for
        # "outsiders", servers that its log doesn't list as voters. Elections alternate between
        # accepting and rejecting such votes, so the next one may end differently.
        if self._is_candidate and not has_failed and not role.met_outsiders:
            self._schedule_restart_check()
            return

        # Disconnecting the waiting servers sends them back to the election.
        if is_elected_elsewhere:
            for link in list(self._early_learners):
                self._close_early_learner(
                    link, "the members known to this server elected a different leader"
                )

        # A failed candidate sits out so that another can win, but never twice in a row.
        is_candidate = not self._is_candidate or not has_failed
        self._restart_election(role, is_candidate=is_candidate)

        # A server that only lacked a quorum may stand again as soon as it hears from one.
        self._waits_for_quorum = not is_candidate and not is_elected_elsewhere

    def _stand_for_election(self, role: Looking) -> None:
        """Become a candidate again after sitting out, now that a quorum of voters is reachable.

        This starts a new round, so it is skipped if we already vote for another voter. Our vote may
        have elected that server, which might never learn of the new round.
        """
        if not self.membership.has_voter(role.vote.server_id):
            self._restart_election(role)

    def _restart_election(self, role: Looking, *, is_candidate: bool = True) -> None:
        self._election_round = max(self._election_round, role.election_round)
        self._considered_outsiders = role.considered_outsiders
        self._start_election(is_candidate=is_candidate)

    def _follow_decision(self) -> None:
        """Send our queued votes, and become leader or follower if the election is decided."""
        role = self._role
        if not isinstance(role, Looking):
            return
        self._ledger.effects += role.take_notifications()
        decision = role.decision()
        if decision is None:
            return

        # If this term fails, the next election needs a higher round. It also rejects outsiders
        # (candidates that our possibly outdated log doesn't list as voters) if this one accepted
        # them, so that the same failure doesn't repeat forever.
        self._election_round = max(self._election_round, decision.election_round)
        self._considered_outsiders = role.considered_outsiders
        self._elected = decision
        self._elected_ms = self._now_ms  # a short term will delay the next election

        # Servers that decided sooner may have connected already, expecting this one to lead. Their
        # messages were buffered: a leader processes them now, and a follower hangs up.
        waiting = self._early_learners
        self._early_learners = {}
        if decision.leader_id != self._config.server_id:
            self._role = Follower(
                self._config,
                self._ledger,
                decision.leader_id,
                self._now_ms,
                may_promise=decision.is_supported,
            )
            for link in waiting:
                self._ledger.effects.append(CloseLink(link, "this server is not the leader"))
            return

        # `_stuck` outlives each term, because it looks for links that time out repeatedly.
        leader = Leader(self._config, self._ledger, self._stuck, self._now_ms)
        self._role = leader
        try:
            for link in waiting:  # register all first: a message may end the term and close them
                leader.on_link_opened(link, self._now_ms)
            for link, messages in waiting.items():
                for message in messages:
                    leader.on_message(link, message, self._now_ms)
        except RoleFailed as reason:
            self._end_term(reason)

    def _take_effects(self) -> list[PeerEffect]:
        effects = self._ledger.effects
        self._ledger.effects = []
        return effects
