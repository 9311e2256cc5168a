"""The role of a server that looks for a leader: fast leader election.

The server votes for the best candidate it knows, and sends its vote to the other servers. This
module does not read the log and does not change the role. The state machine `Peer`, which runs the
roles, acts on the decision. A wrong decision costs an election, but never a record: the discovery
phase ensures that an epoch has only one leader.

An election ends with a decision when one of these is true:

- A quorum has the same vote as this server, and no better vote arrives within `finalize_wait_ms`.
- All voters have the same vote as this server, and this election does not accept votes for
  outsiders (see below).
- A quorum follows an established leader, and that leader confirms it.
- The server for which this server votes reports that it leads, or some server leads in an epoch
  that is new to this server.
- The vote is due to be resent, and some server leads in an epoch that is below this server's
  accepted epoch, but not below its current epoch. When this server connects, that leader steps
  down, and its next epoch is higher.
- The vote is due to be resent, and a quorum of the voters in the settings has a leader. Together
  with this server, they must also be a quorum of the voters in this server's log, which may come
  from another ensemble.

A candidate withdraws by voting for a server that is a worse candidate than itself; a new round then
begins. Every server sends its vote whenever the vote changes. It sends the vote again if it
receives nothing for some time, and doubles that time with each repetition. Within a round a vote
only changes to a better one, so the exchange of votes ends.

Votes are counted only from the voters that this server's log names. But a server may vote for an
*outsider*, a server that its log does not name as a voter: the log may lack the change that made
the outsider a voter, and without this vote the ensemble might not get a leader (Raft, section 6). A
server that may not lead, such as an observer, starts without a candidate (`NO_VOTE`) and adopts the
best vote it receives. A server does not vote for:

- a server with less history than its own, because that server would fail as leader
- an outsider, unless the caller has set `accepts_outsiders` for this election, because the outsider
  may need a quorum of other servers
- an outsider without more history than its own, unless a voter votes for it too: it is not needed,
  and may be a server that was removed
- an outsider if neither its own log nor the outsider's log names the members: the settings of the
  two servers may differ, and then two disjoint quorums could exist

An *empty* server, one without a complete history, may have lost its disk, and with it writes that
only one other voter still has. So it supports a candidate only after it has heard the vote of every
voter, and only the best of them. It can always follow a leader that the others have elected, but
then does not count toward that leader's quorum (`Decision.is_supported`). With the setting
`join_only`, it never votes. The operator's file `initialize` lifts both rules. Even then, empty
servers do not elect one of themselves once they have received a vote from a server whose log names
the members, because that would found a second ensemble.

Source: ZooKeeper `FastLeaderElection`, which accepts only known voters.
"""

from typing import Final

from duolog_protocol.tuples import NamedTuple

from ..wire.quorum_messages import Notification, PeerState, Vote
from .membership import Membership
from .peer_config import PeerConfig
from .peer_events import Notify
from .quorum import Quorums

NO_VOTE: Final = Vote(0, 0, 0)
"""The vote of a server that knows no candidate. It is worse than any other, because server ids
begin at 1."""


class Decision(NamedTuple):
    """The result of an election, which is also reported to servers that are still looking."""

    leader_id: int
    vote: Vote
    election_round: int
    """Round in which the leader was elected. It may be lower than this server's round."""
    is_supported: bool = True
    """Whether the leader may count this server's promise of its epoch. False if this server is
    empty, and can't tell whether the leader has all acknowledged writes."""


def reply_to_looking(sender_id: int, received: Notification, ours: Notification) -> Notify | None:
    """Return the reply to a server that looks for a leader, or None for other notifications."""
    assert ours.state != PeerState.LOOKING, ours
    return Notify(sender_id, ours) if received.state == PeerState.LOOKING else None


class Looking:
    """One election, from the first notification to the decision."""

    def __init__(
        self,
        config: PeerConfig,
        membership: Membership,
        accepted_epoch: int,
        own_vote: Vote,
        election_round: int,
        now_ms: int,
        *,
        may_lead: bool,
        accepts_outsiders: bool = False,
    ) -> None:
        """Prepare an election. `own_vote` names this server and describes its durable history.

        `election_round` must exceed all of this server's earlier rounds. A server that may not lead
        starts in round 0 instead, so that it can join any round.

        An outsider is a server that our log doesn't list as a voter, perhaps because the log is out
        of date. With `accepts_outsiders`, this server may vote for one, and waits for outsiders'
        votes before it decides.
        """
        assert own_vote.server_id == config.server_id, (own_vote, config.server_id)
        assert election_round > 0, election_round
        self._config = config

        # Imported records count as a history, but not those of an interrupted first
        # synchronization.
        is_imported = own_vote.zxid > 0 and not accepted_epoch
        is_empty = not own_vote.epoch and not is_imported
        self._needs_all_voters = is_empty and not config.initialize
        self._abstains = self._needs_all_voters and config.join_only
        self._histories: dict[int, tuple[int, int]] = {config.server_id: own_vote[:2]}
        """Epoch and zxid of each server's latest vote, which its own history doesn't exceed."""

        may_lead = may_lead and not self._abstains
        self._accepts_outsiders = accepts_outsiders or not may_lead
        """Whether this server may vote for candidates that its log doesn't list as voters. Always
        true if it may not lead, because then it needs another candidate."""

        self._names_members = bool(membership.members)
        self._quorums = membership.quorums
        self._others = membership.ids - {config.server_id}
        self._accepted_epoch = accepted_epoch

        self._may_lead = may_lead
        self._own_vote = own_vote
        self._initial_vote = own_vote if may_lead else NO_VOTE
        self.vote = self._initial_vote
        """The best vote of this round so far."""
        self.election_round = election_round if self._may_lead else 0
        self._newest_round = election_round
        """The highest round that this server has started or received."""

        self._round_votes: dict[int, Vote] = {}
        """Latest vote of each server in this round, including this one and non-voters."""
        self._decided: dict[int, Notification] = {}
        """Latest notification of each server that no longer looks for a leader, from any round."""
        self._heard_servers: set[int] = {config.server_id}
        """Servers that have sent a notification, and this one."""
        self._has_heard_members = False
        """Whether another server has reported that its log contains the ensemble's member list."""
        self.met_outsiders = False
        """Whether a vote has arrived for a candidate that our log doesn't list as a voter."""

        self._decision: Decision | None = None
        self._finalize_ms: int | None = None
        """When to stop waiting for a better vote; None while no quorum shares our vote."""
        self._to_notify: set[int] = set()
        """Servers to send this server's vote to."""
        self._silence_ms = config.notification_first_ms
        self._resend_ms = now_ms + self._silence_ms
        self._now_ms = now_ms

    def start(self) -> None:
        """Send this server's vote to all others, or ask for theirs if it has none."""
        self._to_notify |= self._others
        if self._may_lead:
            self._adopt(self._initial_vote, self._now_ms)
            self._count(self._now_ms)

    def on_notification(self, sender_id: int, notification: Notification, now_ms: int) -> None:
        """Process the vote of another server. A vote that no correct peer could send is ignored."""
        if self._decision is not None or not self._is_possible(sender_id, notification):
            return

        self._heard_servers.add(sender_id)
        self._has_heard_members |= notification.names_members
        self._newest_round = max(self._newest_round, notification.election_round)
        self._note_history(sender_id, notification)

        if notification.vote.server_id == self._config.server_id and not self._may_lead:
            # The sender doesn't know yet that this server is no longer a candidate.
            self._add_recipient(sender_id)
        elif notification.state != PeerState.LOOKING:
            self._on_decided(sender_id, notification)
        else:
            self._on_looking(sender_id, notification, now_ms)

        if self._decision is None:
            self._count(now_ms)

    def on_timer(self, now_ms: int) -> None:
        """End the election if the wait for a better vote is over, or resend our vote if due."""
        if self._decision is not None:
            return
        if self._finalize_ms is not None and now_ms >= self._finalize_ms:
            self._decide(self.vote, self.election_round)
        elif now_ms >= self._resend_ms:
            self._on_silence(now_ms)

    def _on_silence(self, now_ms: int) -> None:
        """Resend our vote with exponential backoff, because no notification has arrived in time.

        If an established leader is known that we did not follow at first, for example because its
        epoch is below our accepted epoch, follow it now instead.
        """
        leader = self._leader_below_promise() or self._leader_of_listed_voters()
        if leader is not None and self._finalize_ms is None:
            self._decide(leader.vote, leader.election_round)
            return

        self._to_notify |= self._others
        self._silence_ms = min(2 * self._silence_ms, self._config.notification_last_ms)
        self._resend_ms = now_ms + self._silence_ms

    def deadline_ms(self) -> int:
        """Return when to call `on_timer`. Must not be called once the election is decided."""
        assert self._decision is None, self._decision
        if self._finalize_ms is None:
            return self._resend_ms
        return min(self._finalize_ms, self._resend_ms)

    def take_notifications(self) -> list[Notify]:
        """Return the votes to send, at most one per server. Also valid after the decision."""
        # A server without a vote is in round 0, which the others would dismiss as outdated.
        election_round = self._newest_round if self.vote == NO_VOTE else self.election_round
        notification = Notification(
            PeerState.LOOKING, self.vote, election_round, self._names_members
        )
        notifications = [Notify(server_id, notification) for server_id in sorted(self._to_notify)]
        self._to_notify.clear()
        return notifications

    @property
    def considered_outsiders(self) -> bool:
        """Whether a vote arrived for an outsider, and this election allows voting for outsiders.

        An outsider is a candidate that our log doesn't list as a voter.
        """
        return self._accepts_outsiders and self.met_outsiders

    @property
    def has_heard_quorum(self) -> bool:
        """Whether this server has heard from a quorum of its voters, as it must in order to win."""
        return self._quorums.has_quorum(self._heard_servers)

    @property
    def missing_voters(self) -> frozenset[int]:
        """The voters that this server must still hear before it votes, because it is empty."""
        if not self._needs_all_voters or self._abstains:
            return frozenset()
        return frozenset(self._quorums.voters - self._histories.keys())

    def decision(self) -> Decision | None:
        """Return the decision, or None before there is one."""
        return self._decision

    def _is_possible(self, sender_id: int, notification: Notification) -> bool:
        """Return whether a correctly working peer could have sent this notification."""
        state, vote, election_round, _ = notification
        if sender_id == self._config.server_id:
            return False
        if vote == NO_VOTE:
            return state == PeerState.LOOKING
        if election_round <= 0:
            return False

        # After an election, only the leader names itself.
        votes_for_itself = vote.server_id == sender_id
        return state == PeerState.LOOKING or (state == PeerState.LEADING) == votes_for_itself

    def _note_history(self, sender_id: int, notification: Notification) -> None:
        """Record the most history that the sender can have, if its vote shows that."""
        state, vote, _, _ = notification

        # A server that has decided repeats the vote that elected its leader, and may have logged
        # more since. But nothing is logged before the founder of an ensemble has an epoch.
        if vote == NO_VOTE or (state != PeerState.LOOKING and vote.epoch):
            return

        was_waiting = bool(self.missing_voters)
        self._histories[sender_id] = vote[:2]
        if was_waiting and not self.missing_voters:
            self._to_notify |= self._others  # they reply with the better votes that we passed over

    def _may_support(self, vote: Vote) -> bool:
        """Return whether electing this candidate can't lose a write that this server has lost."""
        if not self._needs_all_voters:
            return True
        if self._abstains or self.missing_voters:
            return False

        # The others may still be voting for the history that this server had before.
        if vote.server_id == self._config.server_id and vote != self._own_vote:
            return False
        return all(vote[:2] >= self._histories[voter] for voter in self._quorums.voters)

    def _is_later_leader(self, notification: Notification) -> bool:
        """Return whether the sender leads in an epoch at least as new as our accepted epoch.

        We follow such a leader even if our log doesn't list it as a member, because the log may be
        out of date. ZAB's discovery phase then checks whether we can join it.
        """
        state, vote, _, _ = notification
        return state == PeerState.LEADING and vote.epoch >= max(1, self._accepted_epoch)

    def _leader_below_promise(self) -> Notification | None:
        """Return the newest leader with: our current epoch <= its epoch < our accepted epoch.

        We cannot accept that leader's epoch, but connecting to it makes it step down, so that a
        higher epoch follows. Its followers need not be a quorum of the members in our log, which
        may be out of date or end in a reconfiguration that was never committed.
        """
        adopted_epoch = max(1, self._own_vote.epoch)
        leaders = [report for report in self._decided.values() if report.state == PeerState.LEADING]
        eligible = [leader for leader in leaders if leader.vote.epoch >= adopted_epoch]
        return max(eligible, key=lambda leader: leader.vote, default=None)

    def _leader_of_listed_voters(self) -> Notification | None:
        """Return the leader that a quorum of the voters in our settings follows, in any epoch.

        This matters if our log comes from another ensemble and has a higher epoch. We must still
        connect to that leader, so that it tells us to discard the log. Otherwise we could never
        join, and our higher epoch would win the next election.
        """
        for report in self._decided.values():
            if report.state != PeerState.LEADING:
                continue
            followers = self._followers_of(report.vote)
            has_listed_quorum = Quorums(self._config.voters).has_quorum(followers)
            if has_listed_quorum and self._quorums.has_quorum(followers | {self._config.server_id}):
                return report
        return None

    def _has_our_vote(self, notification: Notification) -> bool:
        """Return whether the sender reports that it leads, and we voted for it in this round.

        We then follow it without seeing a quorum ourselves. Our log may list other members than the
        leader's, so we might wait for a quorum forever while the leader waits for us.
        """
        return notification[:3] == (PeerState.LEADING, self.vote, self.election_round)

    def _on_looking(self, sender_id: int, notification: Notification, now_ms: int) -> None:
        """Process the vote of another LOOKING server, as in ZooKeeper's FastLeaderElection.

        Votes compare by epoch, zxid and server id, and the greater one is better. `_adopt` changes
        our vote and broadcasts it. The caller then checks `_round_votes` for a quorum.
        """
        # This vote replaces the sender's last one. The sender gets our votes from now on, even if
        # our log does not list it as a member.
        self._forget(sender_id)
        self._add_recipient(sender_id)

        # If our own candidate sends a worse vote than ours, it has withdrawn or lost history. Votes
        # can only improve within a round, so dropping that candidate takes a new round.
        _, vote, election_round, names_members = notification
        is_current = election_round >= self.election_round
        if is_current and sender_id == self.vote.server_id and vote < self.vote:
            self._abandon_vote(now_ms)

        # The sender has no candidate or is in an old round, so it needs this server's vote.
        if vote == NO_VOTE or election_round < self.election_round:
            self._reply_to(sender_id)
            return

        # Ignore a candidate that we may not support, such as a server that was removed.
        # `names_members` says whether the sender's log, not just its settings, lists the members.
        if not self._may_vote_for(sender_id, vote, names_members):
            return

        # A newer round or a better vote replaces ours. A sender with a worse vote is told ours.
        # An empty server keeps up with the rounds even while it can't support their candidate.
        candidate = vote if self._may_support(vote) else self._initial_vote
        if candidate == NO_VOTE:
            return
        if election_round > self.election_round:
            self.election_round = election_round
            self._round_votes.clear()
            # Do not keep the vote of the previous round: its candidate may be gone.
            self._adopt(max(self._initial_vote, candidate), now_ms)
        elif candidate > self.vote:
            self._adopt(candidate, now_ms)
        elif vote < self.vote:
            self._reply_to(sender_id)
        self._round_votes[sender_id] = vote

    def _on_decided(self, sender_id: int, notification: Notification) -> None:
        """Process the notification of a server that follows, leads or observes."""
        self._forget(sender_id)
        if self._is_later_leader(notification) or self._has_our_vote(notification):
            self._decide(notification.vote, notification.election_round)
            return

        self._decided[sender_id] = notification
        self._add_recipient(notification.vote.server_id)
        if notification.election_round == self.election_round:
            self._round_votes[sender_id] = notification.vote

        # Any other leader needs both its own confirmation and the support of a quorum.
        confirmation = self._notification_of_leader(notification)
        if confirmation is not None and self._is_named_by_quorum(notification):
            self._decide(confirmation.vote, confirmation.election_round)

    def _may_vote_for(self, sender_id: int, vote: Vote, names_members: bool) -> bool:
        """Return whether this server may support the candidate in a vote that it has received.

        An outsider is a candidate that our log does not list as a voter, perhaps because the log
        lacks a reconfiguration. `names_members` says that the sender has its member list from its
        log, and not only from its settings.
        """
        voters = self._quorums.voters
        own = self._own_vote
        history = (vote.epoch, vote.zxid)
        own_history = (own.epoch, own.zxid)

        # An empty server with the setting `join_only` abstains, so that it can't found a second
        # ensemble. A candidate with less history would fail as leader. That needs checking only if
        # we are no candidate (`_may_lead`), because our vote for ourselves beats it anyway.
        if self._abstains or (not self._may_lead and history < own_history):
            return False
        if vote.server_id in voters or vote.server_id == self._config.server_id:
            return True

        # The candidate is an outsider, and may well be a server that was removed. If we can lead,
        # we consider it only if it has more history than we do, or if a voter supports it.
        if self._may_lead and history <= own_history and sender_id not in voters:
            return False

        # An outsider may be unable to win, so not every election accepts them. If this one gets
        # stuck, `met_outsiders` causes another one that does.
        self.met_outsiders = True
        if not self._accepts_outsiders:
            return False

        # Our log or the outsider's must name the members, because differing settings could allow
        # two disjoint quorums. Only the outsider itself can speak for its log. The vote that this
        # server currently supports has passed this test already.
        is_named = names_members and sender_id == vote.server_id
        return self._names_members or is_named or vote == self.vote

    def _add_recipient(self, server_id: int) -> None:
        """Also send our votes to this server, which our log may not list as a member."""
        if server_id not in self._others and server_id != self._config.server_id:
            self._others |= {server_id}
            self._to_notify.add(server_id)

    def _forget(self, sender_id: int) -> None:
        """Forget the last vote that we have received from this server."""
        self._decided.pop(sender_id, None)
        self._round_votes.pop(sender_id, None)

    def _notification_of_leader(self, notification: Notification) -> Notification | None:
        """Return the notification in which the leader named by `notification` confirms it leads.

        Returns None if there is none. Without this check, the followers of a dead leader could
        elect it again (ZooKeeper `checkLeader`).
        """
        _, vote, election_round, _ = notification
        if vote.server_id == self._config.server_id:
            return notification if election_round == self.election_round else None

        report = self._decided.get(vote.server_id)
        if report is None or report.state != PeerState.LEADING or report.vote.epoch != vote.epoch:
            return None
        return report

    def _is_named_by_quorum(self, notification: Notification) -> bool:
        """Return whether a quorum votes for this leader in this round, or already follows it."""
        _, vote, election_round, _ = notification
        if election_round == self.election_round:
            supporters = self._supporters_of(vote)
            if vote.server_id in supporters:  # it leads, and may need this server for its quorum
                supporters.add(self._config.server_id)
            if self._quorums.has_quorum(supporters):
                return True
        return self._quorums.has_quorum(self._followers_of(vote))

    def _followers_of(self, vote: Vote) -> set[int]:
        """Return the servers that have decided on this leader, which can include the leader."""
        # Compare only the id and epoch, because the round and zxid depend on how each server
        # joined (ZOOKEEPER-1732, -1805, -1818).
        leader = (vote.server_id, vote.epoch)
        return {
            server_id
            for server_id, report in self._decided.items()
            if (report.vote.server_id, report.vote.epoch) == leader
        }

    def _supporters_of(self, vote: Vote) -> set[int]:
        """Return the servers that support `vote` in this round."""
        supporters = {
            server_id for server_id, theirs in self._round_votes.items() if theirs == vote
        }

        # Servers that elected this one in an earlier round are still waiting for it to lead.
        if vote.server_id == self._config.server_id:
            for server_id, report in self._decided.items():
                if report.vote == vote and report.election_round < self.election_round:
                    supporters.add(server_id)
        return supporters

    def _adopt(self, vote: Vote, now_ms: int) -> None:
        """Change this server's vote and send it to all servers."""
        self.vote = vote
        self._finalize_ms = None
        self._silence_ms = self._config.notification_first_ms
        self._resend_ms = now_ms + self._silence_ms
        self._round_votes[self._config.server_id] = vote
        self._to_notify |= self._others

    def _abandon_vote(self, now_ms: int) -> None:
        """Drop our vote, because its candidate withdrew or now reports less history than before.

        This takes a new election round, because within a round servers only switch to better votes.
        """
        self._round_votes.clear()
        if self._may_lead:
            self.election_round += 1
            self._adopt(self._initial_vote, now_ms)
        else:
            self.vote = NO_VOTE
            self.election_round = 0
            self._finalize_ms = None
            self._to_notify |= self._others

    def _reply_to(self, server_id: int) -> None:
        if self.vote != NO_VOTE:
            self._to_notify.add(server_id)

    def _count(self, now_ms: int) -> None:
        """Count the votes. If a quorum shares ours, decide now or after `finalize_wait_ms`."""
        supporters = self._supporters_of(self.vote)
        has_no_history = self.vote.epoch == self.vote.zxid == 0

        # Empty servers must not found a second ensemble beside one that already exists.
        would_split = has_no_history and self._has_heard_members
        may_win = self._may_support(self.vote) and not would_split
        if not self._quorums.has_quorum(supporters) or not may_win:
            self._finalize_ms = None
        elif supporters >= self._quorums.voters and not self._accepts_outsiders:
            # The vote is unanimous, so no better one can arrive.
            self._decide(self.vote, self.election_round)
        elif self._finalize_ms is None:
            # Leave time for a better vote, and more if a server with data may yet turn up.
            may_miss_data = has_no_history and not self._needs_all_voters
            extra_wait_ms = self._config.first_election_wait_ms if may_miss_data else 0
            self._finalize_ms = now_ms + self._config.finalize_wait_ms + extra_wait_ms

    def _decide(self, vote: Vote, election_round: int) -> None:
        assert self._may_lead or vote.server_id != self._config.server_id, vote
        is_supported = self._may_support(vote)
        if is_supported or vote.server_id != self._config.server_id:  # a leader counts itself
            self._decision = Decision(vote.server_id, vote, election_round, is_supported)
