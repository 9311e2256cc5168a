"""A small ensemble of `Peer`s in which every step is triggered by the test.

A server consists of a list of records, two epochs and a queue of disk work. Each pair of servers
has a queue of messages in each direction. A record is a zxid and a word: b"2.0 a" is the first
record of epoch 2.

The ensemble checks these invariants in every step:

- Epochs never decrease, except with a foreign history, and `accepted_epoch >= current_epoch`.
- A server applies only records on its disk, and all servers apply the same sequence.
- Each epoch has only one leader.
"""

import random
from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from duolog_protocol.types import counter_of, epoch_of, make_zxid
from zkserver.wire.quorum_messages import Notification, PeerState, Proposal
from zkserver.zab.epoch_ends import EpochEnds
from zkserver.zab.members import Member
from zkserver.zab.membership import Membership, Memberships, membership_of
from zkserver.zab.peer import Peer
from zkserver.zab.peer_config import PeerConfig
from zkserver.zab.peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    AppendRecords,
    ApplyUpTo,
    ChunkWritten,
    CloseLink,
    ContinueHistory,
    Dial,
    DialFailed,
    DropSnapshot,
    EpochAccepted,
    EpochAdopted,
    HistorySent,
    HistorySetAside,
    InstallSnapshot,
    LeadConfirmed,
    LinkLost,
    LinkOpened,
    Logged,
    LogRefused,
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
    SnapshotBegun,
    SnapshotInstalled,
    StopServing,
    StoreChunk,
    Truncated,
    TruncateLog,
)

MAX_ROUNDS = 200
"""Maximum number of rounds until an ensemble must be idle."""
DEFAULTS = PeerConfig(1, frozenset({1}))

Work = (
    AcceptEpoch
    | AdoptEpoch
    | AppendRecords
    | TruncateLog
    | SetHistoryAside
    | ReceiveSnapshot
    | StoreChunk
    | InstallSnapshot
    | DropSnapshot
)


def zxid_of(record: bytes) -> int:
    epoch, _, counter = record.split()[0].partition(b".")
    return make_zxid(int(epoch), int(counter))


def proposal(*records: bytes) -> Proposal:
    return Proposal(zxid_of(records[0]), zxid_of(records[-1]), records)


class Link(PeerLinkId):
    """A connection between two servers. Both use the same object."""

    def __init__(self, learner_id: int, leader_id: int) -> None:
        self.learner_id = learner_id
        self.leader_id = leader_id
        self.open = {learner_id, leader_id}
        """Servers that have not closed the link or noticed its end."""
        self.is_broken = False
        """Whether the link loses all messages."""

    def other(self, server_id: int) -> int:
        return self.leader_id if server_id == self.learner_id else self.learner_id


class SpokenMemberships(Memberships):
    """Memberships of a log in which certain words stand for a change of the members."""

    def __init__(self, base: Membership, words: dict[bytes, Membership]) -> None:
        super().__init__(base)
        self._words = words

    def on_appended(self, first_zxid: int, records: Sequence[bytes]) -> bool:
        before = len(self._entries)
        for zxid, record in enumerate(records, first_zxid):
            membership = self._words.get(record.split()[1])
            if membership is not None:
                self._entries.append((zxid, membership))
                self._records.append((zxid, membership.is_joint, membership.members))
        return len(self._entries) != before


class InFlight(NamedTuple):
    """A message in a queue. `message` None is the end of the link, `link` None a `Dial`."""

    link: Link | None
    message: Any


class Server:
    """One server, running or not."""

    def __init__(self, ensemble: Ensemble, config: PeerConfig) -> None:
        self.ensemble = ensemble
        self.config = config
        self.server_id = config.server_id
        self.log: list[bytes] = []
        self.set_aside: list[bytes] = []
        """The records of foreign histories."""
        self.accepted_epoch = 0
        self.current_epoch = 0
        self.disk: deque[Work] = deque()
        self.is_full = False
        self.alive: Peer | None = None
        self.built: list[bytes] = []
        """Records in the state: the whole log after a start, then those that `Peer` applies."""
        self.applied: list[bytes] = []
        """The part of `built` that is known to be committed."""
        self.confirmed: list[Any] = []
        """Tokens of the confirmed requests, in order."""
        self.serving: tuple[int, int] | None = None
        """(epoch, leader_id)"""
        self.sent: list[tuple[int, Any]] = []
        """(receiver, message) since the last start."""
        self.notified: list[Notification] = []
        self.snapshots: list[SendSnapshot] = []
        """Requests to send the newest snapshot."""
        self.reasons: list[str] = []
        """Reasons for closing links and for the end of service."""

    @property
    def peer(self) -> Peer:
        assert self.alive is not None, f"server {self.server_id} is dead"
        return self.alive

    @property
    def is_leading(self) -> bool:
        return self.peer.role == PeerState.LEADING

    @property
    def is_looking(self) -> bool:
        return self.peer.role == PeerState.LOOKING

    def holds(self, *records: bytes, accepted: int, current: int) -> Server:
        """Set the content of the disk before the first start."""
        self.log, self.accepted_epoch, self.current_epoch = list(records), accepted, current
        return self

    def start(self) -> None:
        log = EpochEnds(0)
        for record in self.log:
            zxid = zxid_of(record)
            if not counter_of(zxid):
                log.lineage.begin_epoch(log.last_zxid, zxid, record)
            log.append(zxid, zxid)
        self.applied, self.sent, self.notified, self.reasons = [], [], [], []
        self.built, self.confirmed = list(self.log), []
        rng = random.Random(self.server_id + self.ensemble.now_ms)
        settings = Membership(self.config.voters, self.config.observers)
        memberships = SpokenMemberships(settings, self.ensemble.members)
        for record in self.log:
            memberships.on_appended(zxid_of(record), [record])
        self.alive = Peer(
            self.config,
            self.accepted_epoch,
            self.current_epoch,
            log,
            rng,
            log.last_zxid,
            memberships,
        )
        self._perform(self.alive.start(self.ensemble.now_ms))

    def kill(self) -> None:
        """Stop the server; only the completed disk work remains."""
        self.alive, self.serving = None, None
        self.disk.clear()
        self.ensemble.forget(self.server_id)

    def step(self, event: PeerEvent) -> None:
        self.ensemble.steps.append((self.server_id, event))
        self._perform(self.peer.step(event, self.ensemble.now_ms))

    def messages(self, *kinds: type, to: int | None = None) -> list[Any]:
        """Return the sent messages, optionally only these kinds or those to one server."""
        sent = [message for server_id, message in self.sent if to in {None, server_id}]
        return [each for each in sent if isinstance(each, kinds)] if kinds else sent

    def propose(self, *words: bytes) -> list[bytes]:
        """Propose one group of records with these words; return the records."""
        assert self.serving is not None and self.serving[1] == self.server_id, self.serving
        epoch, last = self.serving[0], self.peer.last_logged_zxid
        first = counter_of(last) + 1 if epoch_of(last) == epoch else 0
        records = [b"%d.%d %s" % (epoch, first + i, word) for i, word in enumerate(words)]
        self.step(Propose(records, zxid_of(records[0]), zxid_of(records[-1])))
        return records

    def do_disk(self, count: int | None = None) -> int:
        """Do the next `count` pieces of disk work, by default all; return their number."""
        done = 0
        while self.disk and done != count:
            done += 1
            event = self._do(self.disk.popleft())
            if event is not None:
                self.step(event)
        return done

    def _do(self, work: Work) -> PeerEvent | None:
        match work:
            case AppendRecords(first_zxid=first_zxid) if self.is_full:
                self.disk.clear()
                return LogRefused(first_zxid)
            case AppendRecords():
                self.log += work.records
                return Logged(work.last_zxid)
            case TruncateLog(zxid=zxid):
                self.log = [record for record in self.log if zxid_of(record) <= zxid]
                assert self.log[: len(self.applied)] == self.applied, (
                    "a committed record was truncated"
                )
                self.built = self.built[: len(self.log)]
                return Truncated(zxid)
            case SetHistoryAside(epoch=epoch):
                self.set_aside += self.log
                self.holds(accepted=epoch, current=0)
                self.built, self.applied = [], []
                return HistorySetAside(epoch)
            case DropSnapshot():
                return None
            case ReceiveSnapshot():
                return SnapshotBegun()
            case StoreChunk():
                return ChunkWritten()
            case InstallSnapshot(zxid=zxid):
                self.log, self.built = [], []
                return SnapshotInstalled(zxid)
            case AcceptEpoch(epoch=epoch):
                assert epoch > self.accepted_epoch, (epoch, self.accepted_epoch)
                self.accepted_epoch = epoch
                return EpochAccepted(epoch)
            case AdoptEpoch(epoch=epoch):
                assert self.current_epoch <= epoch <= self.accepted_epoch, epoch
                self.current_epoch = epoch
                return EpochAdopted(epoch)

    def _perform(self, effects: list[PeerEffect]) -> None:
        sent: list[HistorySent] = []
        for effect in effects:
            self.ensemble.steps.append((self.server_id, effect))
            match effect:
                case SendMessage(link=link, message=message):
                    self._tell(link, message)
                case SendSnapshot():
                    self.snapshots.append(effect)
                case SendHistory(link=link, after_zxid=after):
                    for record in self.log:
                        if after < zxid_of(record):
                            self._tell(link, proposal(record))
                    sent.append(HistorySent(link, zxid_of(self.log[-1])))
                case CloseLink(link=link, reason=reason):
                    self.reasons.append(reason)
                    self._tell(link, None)
                    link.open.discard(self.server_id)
                case Dial(server_id=server_id):
                    self.ensemble.ways[self.server_id, server_id].append(InFlight(None, None))
                case Notify(server_id=server_id, notification=notification):
                    self.notified.append(notification)
                    self.ensemble.gossiped.append((self.server_id, server_id, notification))
                case ApplyUpTo(zxid=zxid):
                    self._apply_up_to(zxid)
                case Serve(epoch=epoch, leader_id=leader_id):
                    self.serving = (epoch, leader_id)
                    self._deliver(self.built)
                    assert self.ensemble.led.setdefault(epoch, leader_id) == leader_id
                case StopServing(reason=reason):
                    self.reasons.append(reason)
                    self.serving = None
                case LeadConfirmed(token=token):
                    self.confirmed.append(token)
                case ContinueHistory():
                    pass  # `SendHistory` has sent the whole history
                case _:
                    self.disk.append(effect)
        for each in sent:
            self.step(each)

    def _tell(self, link: Link, message: Any) -> None:
        if message is not None:
            self.sent.append((link.other(self.server_id), message))
        self.ensemble.send(self.server_id, link, message)

    def _apply_up_to(self, zxid: int) -> None:
        built = [record for record in self.log if zxid_of(record) <= zxid]
        assert zxid_of(built[-1]) == zxid, "the record is not on the disk"
        assert built[: len(self.built)] == self.built, "a record was applied twice"
        self.built = built
        if self.serving is None:  # not visible to clients: some records may be truncated
            committed = self.peer.last_committed_zxid
            built = [record for record in built if zxid_of(record) <= committed]
        if len(built) > len(self.applied):
            self._deliver(built)

    def _deliver(self, records: list[bytes]) -> None:
        """Record that these records are committed, and compare them with the other servers."""
        if records:
            assert zxid_of(records[-1]) <= self.peer.last_committed_zxid, (
                "uncommitted records are visible to clients"
            )
        self.applied = list(records)
        delivered = self.ensemble.delivered
        delivered += records[len(delivered) :]
        assert delivered[: len(records)] == records, (delivered, records)


class Ensemble:
    """Several servers, the queues between them, and the clock."""

    def __init__(self, voter_count: int = 3, observer_count: int = 0) -> None:
        """Create voters with ids from 1, then observers."""
        voters = frozenset(range(1, voter_count + 1))
        observers = frozenset(range(voter_count + 1, voter_count + observer_count + 1))
        ids = sorted(voters | observers)
        self.now_ms = 0
        self.servers = {
            each: Server(self, PeerConfig(each, voters, observers, initialize=True)) for each in ids
        }
        self.ways: dict[tuple[int, int], deque[InFlight]] = {
            (a, b): deque() for a in ids for b in ids if a != b
        }
        self.links: list[Link] = []
        self.gossiped: list[tuple[int, int, Notification]] = []
        self.cuts: set[frozenset[int]] = set()
        self.delivered: list[bytes] = []
        """The longest sequence of committed records on any server."""
        self.members: dict[bytes, Membership] = {}
        """Words that stand for a change of the members in the log."""
        self.led: dict[int, int] = {}
        """Epoch -> its leader."""
        self.steps: list[tuple[int, PeerEvent | PeerEffect]] = []
        """The events and effects of all servers, in order."""

    def __getitem__(self, server_id: int) -> Server:
        return self.servers[server_id]

    # ---- steps ----------------------------------------------------------------------------------

    def start(self, *server_ids: int) -> None:
        """Start these servers, by default all, and run the election; deliver no link messages."""
        for each in server_ids or self.servers:
            self[each].start()
        self.advance(DEFAULTS.finalize_wait_ms, quiet=False)

    def deliver(self, sender_id: int, receiver_id: int, count: int | None = None) -> list[Any]:
        """Deliver the next `count` items from one server to another, by default all.

        Items are messages, dials and ends of links.
        """
        delivered: list[Any] = []
        way = self.ways[sender_id, receiver_id]
        while way and len(delivered) != count:
            item = way.popleft()
            if self._arrive(sender_id, receiver_id, item):
                delivered.append(item.message)
        return delivered

    def gossip(self) -> None:
        """Deliver notifications until there are no more."""
        for _ in range(MAX_ROUNDS):
            gossiped, self.gossiped = self.gossiped, []
            if not gossiped:
                return
            for sender_id, receiver_id, notification in gossiped:
                if self[receiver_id].alive and frozenset((sender_id, receiver_id)) not in self.cuts:
                    self[receiver_id].step(NotificationReceived(sender_id, notification))
        raise AssertionError("the servers never stop sending notifications")

    def settle(self, *, without_disk_of: int = 0) -> None:
        """Deliver all messages and do all disk work without advancing the clock."""
        for _ in range(MAX_ROUNDS):
            self.gossip()
            happened = 0
            for each, server in self.servers.items():
                happened += server.do_disk() if each != without_disk_of else 0
            happened += sum(len(self.deliver(*way)) for way in self.ways)
            if not happened and not self.gossiped:
                return
        raise AssertionError("the ensemble never becomes idle")

    def advance(self, ms: int, *, quiet: bool = True) -> None:
        """Advance the clock and fire timers. With `quiet`, also call `settle` after each timer."""
        end_ms = self.now_ms + ms
        for _ in range(ms + MAX_ROUNDS):
            (self.settle if quiet else self.gossip)()
            alive = [server for server in self.servers.values() if server.alive]
            deadlines = [each.peer.deadline_ms() for each in alive]
            self.now_ms = max(self.now_ms, min([end_ms, *(d for d in deadlines if d is not None)]))
            due = [s for s, d in zip(alive, deadlines, strict=True) if d and d <= self.now_ms]
            for server in due:
                server.step(PeerTimerFired())
            if self.now_ms >= end_ms and not due:
                return
        raise AssertionError("a timer never stops firing")

    def forge(self, sender_id: int, receiver_id: int, message: Any) -> None:
        """Deliver a message that the sender has not sent, before all others."""
        self[receiver_id].step(MessageReceived(self.link_of(sender_id, receiver_id), message))

    def lose_link(self, a: int, b: int) -> None:
        """End the newest link between two servers; both notice it immediately."""
        link = self.link_of(a, b)
        link.is_broken = True
        for each in sorted(link.open):
            link.open.discard(each)
            self[each].step(LinkLost(link))

    def cut(self, a: int, b: int) -> None:
        """Lose all messages between two servers, without ending their links."""
        self.cuts.add(frozenset((a, b)))
        for link in self.links:
            link.is_broken |= {link.learner_id, link.leader_id} == {a, b}

    def heal(self, a: int, b: int) -> None:
        """Allow new links and notifications between two servers again."""
        self.cuts.discard(frozenset((a, b)))

    def forget(self, server_id: int) -> None:
        """End the links of a stopped server, after the messages that it has sent."""
        for link in self.links:
            if server_id in link.open:
                self.send(server_id, link, None)
                link.open.discard(server_id)

    # ---- state ----------------------------------------------------------------------------------

    def waiting(self, sender_id: int, receiver_id: int) -> list[Any]:
        """Return the messages that are not delivered yet."""
        return [item.message for item in self.ways[sender_id, receiver_id]]

    def link_of(self, a: int, b: int) -> Link:
        """Return the newest link between two servers."""
        return next(x for x in reversed(self.links) if {x.learner_id, x.leader_id} == {a, b})

    @property
    def leader(self) -> Server:
        """The only serving leader."""
        (leader,) = self._leaders()
        return leader

    def has_leader(self) -> bool:
        """Return whether any leader serves clients."""
        return bool(self._leaders())

    def _leaders(self) -> list[Server]:
        return [s for s in self.servers.values() if s.serving and s.serving[1] == s.server_id]

    def serving(self) -> dict[int, tuple[int, int] | None]:
        return {each: server.serving for each, server in self.servers.items()}

    # ---- internal -------------------------------------------------------------------------------

    def send(self, sender_id: int, link: Link, message: Any) -> None:
        if sender_id in link.open and not link.is_broken:
            self.ways[sender_id, link.other(sender_id)].append(InFlight(link, message))

    def _arrive(self, sender_id: int, receiver_id: int, item: InFlight) -> bool:
        link, message = item
        if link is None:
            self._dial(sender_id, receiver_id)
        elif receiver_id not in link.open or link.is_broken:
            return False
        elif message is None:
            link.open.discard(receiver_id)
            self[receiver_id].step(LinkLost(link))
        else:
            self[receiver_id].step(MessageReceived(link, message))
        return True

    def _dial(self, caller_id: int, called_id: int) -> None:
        caller = self[caller_id]
        if caller.alive is None:
            return
        if self[called_id].alive is None or frozenset((caller_id, called_id)) in self.cuts:
            caller.step(DialFailed(called_id))
            return
        link = Link(caller_id, called_id)
        self.links.append(link)
        self[called_id].step(LinkOpened(link, 0))
        caller.step(LinkOpened(link, called_id))


def established(voter_count: int = 3, observer_count: int = 0) -> Ensemble:
    """Return a serving ensemble; the voter with the highest id leads epoch 1."""
    ensemble = Ensemble(voter_count, observer_count)
    ensemble.start()
    ensemble.settle()
    assert set(ensemble.serving().values()) == {(1, voter_count)}, ensemble.serving()
    return ensemble


def membership(voters: set[int], old: set[int] | None = None) -> Membership:
    members = [Member(each, "host", each) for each in sorted(voters)]
    return membership_of(members, None if old is None else frozenset(old))
