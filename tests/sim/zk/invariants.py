"""The properties of ZAB that must always hold in an ensemble.

There is one class for each property, with the name from ZooKeeper's TLA+ specifications
(`zookeeper-specifications/protocol-spec` and `system-spec`). `message_invariants.py` contains the
rules for messages. Each invariant is called for the events that can violate it, so that the cost of
an event does not depend on the length of the history.

`Ensemble` contains their common data: the proposed records, and the committed history, which
consists of all records that any server has applied. Every server must apply a prefix of it. That
comparison covers PrefixConsistency, Agreement, TotalOrder and LocalPrimaryOrder.
"""

from typing import TYPE_CHECKING, Any

from duolog_cluster.sim.network import Link
from duolog_protocol.types import epoch_of
from tests.sim.violation import Violation
from zkserver.wire.quorum_messages import NewLeader, NewLeaderAck, Notification, PeerState
from zkserver.wire.txns import zxid_of

from .ensemble_records import before_epoch, follows, last_zxid_of, tell

if TYPE_CHECKING:
    from .ensemble_machine import Machine
    from .ensemble_server import Life


class Ensemble:
    """The history of the whole ensemble, for the invariants."""

    def __init__(self, machines: list[Machine], voters: frozenset[int]) -> None:
        self.machines = machines
        self.voters = [each for each in machines if each.server_id in voters]
        self.quorum = len(voters) // 2 + 1
        self.committed: list[bytes] = []
        """All records that any server has applied, in order."""
        self.committer: dict[int, int] = {}
        """Index in `committed` -> epoch in which the record was first applied."""
        self.proposed: dict[int, bytes] = {}
        """Zxid -> proposed record."""
        self.acknowledged: dict[int, bytes] = {}
        """Zxid -> record that was acknowledged to its client."""
        self.epoch_logs: dict[int, list[bytes]] = {}
        """Epoch -> log of its leader, starting when it sends NEWLEADER."""
        self.epoch_leaders: dict[int, tuple[int, int]] = {}
        """Epoch -> (server_id, process number) of the server that sent NEWLEADER in it."""
        self.last_established_epoch = 0
        """The highest epoch with an established leader."""
        self.last_acknowledged_zxid = 0
        self.history_counts: dict[int, int] = {}
        """Epoch -> number of records that its leader had at the start."""

    def forget_unknown_epochs(self) -> None:
        """Allow a new leader for the epochs that no remaining disk of a voter has adopted.

        An epoch stays while its leader is still in it, because the adoption may be under way.
        """
        known_epoch = max(voter.current_epoch for voter in self.voters)
        lives = [voter.life for voter in self.voters if voter.life is not None]
        running = {(life.peer.epoch, (life.server_id, life.number)) for life in lives}
        for epoch, leader in list(self.epoch_leaders.items()):
            if epoch > known_epoch and (epoch, leader) not in running:
                for table in (self.epoch_leaders, self.epoch_logs, self.history_counts):
                    table.pop(epoch, None)


class Invariant:
    """A property that must hold. Subclasses override the methods for the events that they need."""

    def __init__(self, ensemble: Ensemble) -> None:
        self.ensemble = ensemble

    def fail(self, *what: Any) -> None:
        """Raise a Violation with the name of the invariant."""
        raise Violation(f"{type(self).__name__}: {' '.join(map(str, what))}")

    def booted(self, life: Life, accepted_epoch: int, current_epoch: int) -> None:
        """A process has recovered its data. `machine` still contains the data that must exist."""

    def proposes(self, life: Life, records: list[bytes]) -> None:
        """A leader is about to propose records."""

    def appends(self, life: Life, records: list[bytes]) -> None:
        """A server is about to append records to its log."""

    def truncates(self, life: Life, zxid: int, kept: int) -> None:
        """A server is about to truncate its log after `zxid`, to `kept` records."""

    def applies(self, life: Life, index: int, record: bytes) -> None:
        """A server has applied the record at an index of its log."""

    def tells(self, life: Life, link: Link, message: Any) -> None:
        """A server is about to send a message."""

    def notifies(self, life: Life, notification: Notification) -> None:
        """A server is about to send a notification of the election."""

    def leads(self, life: Life) -> None:
        """A leader was established."""

    def installs(self, life: Life, records: list[bytes]) -> None:
        """A leader's snapshot with these records is about to replace a log."""

    def confirmed(self, life: Life, epoch: int, zxid: int) -> None:
        """A leader has confirmed its leadership for a sync. When the sync was requested, `epoch`
        was the last established epoch and `zxid` the last acknowledged zxid."""

    def stepped(self, life: Life) -> None:
        """A peer has processed an event, including its effects."""


class Leadership(Invariant):
    """Leadership1 and Leadership2: in the whole history, an epoch has only one leader."""

    def tells(self, life: Life, link: Link, message: Any) -> None:
        if isinstance(message, NewLeader):
            ensemble, me = self.ensemble, (life.server_id, life.number)
            other = ensemble.epoch_leaders.setdefault(message.epoch, me)
            if other != me:
                self.fail(life, "leads epoch", message.epoch, "and so does", other)
            if message.epoch not in ensemble.epoch_logs:
                ensemble.epoch_logs[message.epoch] = list(life.records)
                ensemble.history_counts[message.epoch] = len(life.records)

    def leads(self, life: Life) -> None:
        epoch, me = life.peer.epoch, (life.server_id, life.number)
        other = self.ensemble.epoch_leaders.setdefault(epoch, me)
        if other != me:
            self.fail(life, "is established in epoch", epoch, "and so was", other)
        self.ensemble.epoch_logs.setdefault(epoch, list(life.records))
        self.ensemble.last_established_epoch = max(self.ensemble.last_established_epoch, epoch)


class PrefixConsistency(Invariant):
    """All servers apply the same records in the same order."""

    def applies(self, life: Life, index: int, record: bytes) -> None:
        committed = self.ensemble.committed
        if index == len(committed):
            committed.append(record)
            self.ensemble.committer[index] = life.last_epoch
        elif committed[index] != record:
            self.fail(life, "applies", tell([record]), "where", tell([committed[index]]), "was")


class Integrity(Invariant):
    """Applied records were proposed by the leader of their epoch, and each zxid only once."""

    def proposes(self, life: Life, records: list[bytes]) -> None:
        for record in records:
            other = self.ensemble.proposed.setdefault(zxid_of(record), record)
            if other != record:
                self.fail(life, "proposes", tell([record]), "where", tell([other]), "was proposed")

    def applies(self, life: Life, index: int, record: bytes) -> None:
        if self.ensemble.proposed.get(zxid_of(record)) != record:
            self.fail(life, "applies", tell([record]), "which was never proposed")


class GlobalPrimaryOrder(Invariant):
    """proposalConsistent: a log is in the order of zxids, without gaps within an epoch."""

    def appends(self, life: Life, records: list[bytes]) -> None:
        last = last_zxid_of(life.records)
        for record in records:
            if not follows(zxid_of(record), last):
                self.fail(life, f"logs {zxid_of(record):#x} after {last:#x}")
            last = zxid_of(record)


class PrimaryIntegrity(Invariant):
    """Before a leader proposes, it has applied every record that a follower has applied."""

    def proposes(self, life: Life, records: list[bytes]) -> None:
        epoch = life.peer.epoch
        if zxid_of(records[0]) & 0xFFFFFFFF:
            return  # not its first proposal
        for machine in self.ensemble.machines:
            other = machine.life
            if other is None or not other.is_attached or other.peer.epoch != epoch:
                continue
            if other.applied_count > life.applied_count:
                self.fail(life, f"proposes; {other} has applied {other.applied_count} records")


class CommittedByQuorum(Invariant):
    """commitConsistent: a record is only applied if a quorum with the epoch has it on disk."""

    def __init__(self, ensemble: Ensemble) -> None:
        super().__init__(ensemble)
        self._count = 0
        """Number of records that any server has applied."""

    def applies(self, life: Life, index: int, record: bytes) -> None:
        ensemble, epoch = self.ensemble, life.last_epoch
        if index < self._count:
            return
        self._count = index + 1
        count = 0
        for machine in ensemble.voters:
            # An acknowledgement may have left just before its volume was lost.
            volumes = [(machine.current_epoch, machine.durable), *machine.lost_volumes]
            count += any(
                adopted_epoch >= epoch and durable[index : index + 1] == [record]
                for adopted_epoch, durable in volumes
            )
        if count < ensemble.quorum:
            self.fail(life, "applies", tell([record]), f"which {count} voters have on disk")


class CommittedLogMonotonicity(Invariant):
    """The committed zxid of an established leader never decreases."""

    def __init__(self, ensemble: Ensemble) -> None:
        super().__init__(ensemble)
        self._known: dict[int, tuple[int, int]] = {}

    def stepped(self, life: Life) -> None:
        if life.is_leading:
            epoch, zxid = life.peer.epoch, life.peer.last_committed_zxid
            known_epoch, known = self._known.get(life.server_id, (0, 0))
            if known_epoch == epoch and zxid < known:
                self.fail(life, f"had committed {known:#x}, but now only {zxid:#x}")
            self._known[life.server_id] = (epoch, zxid)

    def leads(self, life: Life) -> None:
        last = last_zxid_of(before_epoch(self.ensemble.committed, life.peer.epoch))
        if life.peer.last_committed_zxid < last:
            self.fail(
                life, f"leads with {life.peer.last_committed_zxid:#x}, but {last:#x} was applied"
            )


class ProcessConsistency(Invariant):
    """After a learner has adopted an epoch, its log is a prefix of its leader's log.

    Its NewLeaderAck marks the adoption. The log must then contain the complete history, and every
    later append is compared.
    """

    def proposes(self, life: Life, records: list[bytes]) -> None:
        self.ensemble.epoch_logs[life.peer.epoch] += records

    def tells(self, life: Life, link: Link, message: Any) -> None:
        if not isinstance(message, NewLeaderAck):
            return
        durable = life.durable
        whole = self.ensemble.epoch_logs.get(message.epoch, [])
        if len(durable) < self.ensemble.history_counts.get(message.epoch, 0):
            self.fail(life, "adopts epoch", message.epoch, "with", tell(durable), "of", tell(whole))
        if life.records != whole[: len(life.records)]:
            self.fail(life, "has", tell(life.records), "but its leader has", tell(whole))
        life.adopted_epoch = message.epoch

    def appends(self, life: Life, records: list[bytes]) -> None:
        if life.adopted_epoch:
            start = len(life.records)
            whole = self.ensemble.epoch_logs[life.adopted_epoch]
            if records != whole[start : start + len(records)]:
                self.fail(life, "logs", tell(records), "which its leader did not propose")


class LeaderLogCompleteness(Invariant):
    """The log of an established leader contains all applied records of earlier epochs."""

    def leads(self, life: Life) -> None:
        committed = before_epoch(self.ensemble.committed, life.peer.epoch)
        if life.records[: len(committed)] != committed:
            self.fail(life, "leads with", tell(life.records), "without", tell(committed))


class NoAckedWriteLost(Invariant):
    """Every acknowledged record is in the log of every later leader."""

    def leads(self, life: Life) -> None:
        acknowledged = sorted(self.ensemble.acknowledged.values())
        self._require(life, before_epoch(acknowledged, life.peer.epoch))

    def check(self, life: Life) -> None:
        """Check that a server has all acknowledged records."""
        self._require(life, list(self.ensemble.acknowledged.values()))

    def _require(self, life: Life, records: list[bytes]) -> None:
        missing = set(records).difference(life.records)
        if missing:
            self.fail(life, "lacks", sorted(map(zxid_of, missing)))


class ServesCommitted(Invariant):
    """Clients only see committed records, which can never be truncated.

    The visible state must contain all durable committed records, as they are in the log.
    """

    def stepped(self, life: Life) -> None:
        state, peer = life.state, life.peer
        if not life.serving_epoch:
            return
        last = last_zxid_of(state)
        if last > peer.last_committed_zxid:
            self.fail(life, f"serves {last:#x}, but committed is {peer.last_committed_zxid:#x}")
        if last != min(peer.last_committed_zxid, peer.last_durable_zxid):
            self.fail(life, f"has applied {last:#x} of {peer.last_committed_zxid:#x}")
        if state and state[-1] != life.records[len(state) - 1]:
            self.fail(life, "has applied", tell(state), "of", tell(life.records))


class LinearizableSync(Invariant):
    """A read after a sync shows every record that was acknowledged before the sync was requested.

    A leader may therefore only confirm its leadership if no later leader was established by then.
    """

    def confirmed(self, life: Life, epoch: int, zxid: int) -> None:
        if epoch > life.peer.epoch:
            self.fail(life, "leads epoch", life.peer.epoch, "although", epoch, "was established")
        if zxid > last_zxid_of(life.state):
            self.fail(life, "shows", tell(life.state), f"although {zxid:#x} was acknowledged")


class CommittedLogDurability(Invariant):
    """Synchronization never removes a committed record, and truncates at an existing record."""

    def truncates(self, life: Life, zxid: int, kept: int) -> None:
        if kept < life.applied_count:
            self.fail(life, f"is truncated to {zxid:#x} below its applied records")
        if zxid != last_zxid_of(life.records[:kept]):
            self.fail(life, f"is truncated to {zxid:#x}, which is not in", tell(life.records))
        for mine, committed in zip(
            life.records[kept:], self.ensemble.committed[kept:], strict=False
        ):
            if mine == committed:
                self.fail(life, f"is truncated to {zxid:#x} and loses", tell([mine]))


class WholeSnapshot(Invariant):
    """A leader's snapshot contains only committed records, and is never partly installed."""

    def installs(self, life: Life, records: list[bytes]) -> None:
        if records != self.ensemble.committed[: len(records)]:
            self.fail(life, "receives", tell(records), "which is not committed")
        if records[: life.applied_count] != life.state[: life.applied_count]:
            self.fail(life, "receives", tell(records), "after", tell(life.state))

    def booted(self, life: Life, accepted_epoch: int, current_epoch: int) -> None:
        was = life.machine.taking_over
        if was is not None and life.records not in was:
            self.fail(life, "recovered", tell(life.records), "instead of one of", *map(tell, was))


class DurableLog(Invariant):
    """After a crash, synced records exist and truncated ones do not. Epochs never decrease, and the
    current one is never higher than the accepted one."""

    def booted(self, life: Life, accepted_epoch: int, current_epoch: int) -> None:
        machine = life.machine
        durable = machine.durable
        if life.records[: len(durable)] != durable:
            self.fail(life, "recovered", tell(life.records), "of", tell(durable))
        back = machine.gone.intersection(life.records[len(durable) :])
        if back:
            self.fail(life, "recovered truncated records:", tell(sorted(back)))
        if accepted_epoch < machine.accepted_epoch or current_epoch < machine.current_epoch:
            was = (machine.accepted_epoch, machine.current_epoch)
            self.fail(life, "recovered epochs", (accepted_epoch, current_epoch), "of", was)
        self._in_order(life, accepted_epoch, current_epoch)

    def stepped(self, life: Life) -> None:
        machine, peer = life.machine, life.peer
        self._in_order(life, machine.accepted_epoch, machine.current_epoch)
        if peer.accepted_epoch > machine.accepted_epoch:
            self.fail(life, "assumes a promise that is not on its disk:", peer.accepted_epoch)
        if peer.current_epoch > machine.current_epoch:
            self.fail(life, "assumes an epoch that is not on its disk:", peer.current_epoch)
        held = machine.durable
        if machine.taking_over is not None:  # the peer learns of the end later
            held, _ = machine.taking_over
        if peer.last_durable_zxid > last_zxid_of(held):
            self.fail(life, f"assumes that {peer.last_durable_zxid:#x} is on its disk")

    def _in_order(self, life: Life, accepted_epoch: int, current_epoch: int) -> None:
        if accepted_epoch < current_epoch:
            self.fail(life, "has accepted", accepted_epoch, "and adopted", current_epoch)


class HonestVote(Invariant):
    """A server that votes for itself reports exactly what is on its disk (ZOOKEEPER-2845)."""

    def notifies(self, life: Life, notification: Notification) -> None:
        vote = notification.vote
        if notification.state == PeerState.LOOKING and vote.server_id == life.server_id:
            machine = life.machine
            held = (machine.current_epoch, last_zxid_of(machine.durable))
            if (vote.epoch, vote.zxid) != held:
                self.fail(life, "votes", vote, "but has", held)


class EpochOfLog(Invariant):
    """A log contains no record of an epoch that its server has not promised."""

    def appends(self, life: Life, records: list[bytes]) -> None:
        if epoch_of(zxid_of(records[-1])) > life.machine.accepted_epoch:
            self.fail(life, "logs", tell(records), "but accepted", life.machine.accepted_epoch)
