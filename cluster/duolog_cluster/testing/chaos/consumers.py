"""The faults that chaos mode injects into consumers, timed to occur while they hold records.

A group member learns of a rebalance from its next heartbeat, which most clients send every 3 s. A
short test would have consumed all its records and finished by then. Chaos mode therefore holds the
member's records back until that heartbeat.

An *interruption* is an injected rebalance, or the eviction of a member from its group. It has these
steps:

1. A Fetch response has records for the member. Chaos mode holds that response back.
2. The member's next heartbeat arrives. Chaos mode sends the Fetch response with only half of its
   records, and delays the heartbeat for a moment, in which the member starts to process them.
3. Chaos mode starts the rebalance or evicts the member, and lets the broker handle the heartbeat.
4. The member joins the group again. Until it has joined, its fetches return no records.

The fault named `handover` is an interruption that moves the member's partitions to another member.
For this, chaos mode rewrites the assignments in the SyncGroup request of the group's leader. A
second interruption later returns the partitions to the first member.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from duolog_protocol.broker.classic_subscriptions import Assignment, encode_assignment
from duolog_protocol.broker.consumer_group_messages import CONSUMER_GROUP_HEARTBEAT
from duolog_protocol.broker.group_messages import HEARTBEAT, OFFSET_COMMIT, SYNC_GROUP
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.groups.pure.group import Group

from ..faults.exchange import Connection, Exchange, Partition
from ..faults.group_faults import evict, rebalance
from ..observation.findings import Findings
from ..observation.members import GroupMember, ObservedConsumers, partitions_of
from .brokers import BrokerChaos
from .client_bugs import is_aiokafka_member
from .context import ChaosContext, now_s
from .crashes import Crashes
from .halves import Ranges, first_half, without_records
from .second_member import SecondMember, can_join

_MAX_HOLD_SECONDS: Final = 5.5
_LATE_SECONDS: Final = 0.3
"""Wait for an overdue heartbeat. Some clients send none while they wait for a fetch."""
_WORK_SECONDS: Final = (0.1, 0.02)
"""Time from the delivery to the revocation, usually and with every fifth seed."""
_NOTICE_SECONDS: Final = 12.0
"""Maximum time for which a member gets no records."""
_SPLIT_SECONDS: Final = 0.5
_EMPTY_SECONDS: Final = 0.05
"""Delay of a response without records, so that the client does not spin."""
_CRASH_SECONDS: Final = 0.05
_COMMIT_SECONDS: Final = 6.0
"""Maximum wait for the commit before or after a crash; automatic commits come every 5 s."""
_NOTHING: Final = encode_assignment(Assignment(()))

Assignments = dict[str, bytes]
"""By member id; an empty dict takes all partitions away."""


class _Interruption:
    """A fault of a group in progress."""

    def __init__(self, kind: str, member: GroupMember, is_late: Callable[[], bool]) -> None:
        self.kind = kind
        self.member = member
        self.is_late = is_late
        self.has_heartbeat = False
        self.delivered_s: float | None = None
        self.has_begun = False
        self.rewrites: list[Assignments] = []
        """Replace the assignments of the next generations."""

    @property
    def is_over(self) -> bool:
        is_rewriting = self.has_begun and bool(self.rewrites)
        return self.is_late() or not (self.member.is_current or is_rewriting)


class _Loan:
    """Partitions that another member has until it has received new records."""

    def __init__(self, owner: GroupMember, before: Assignments, term: int) -> None:
        self.owner = owner
        self.before = before
        self.term = term


class ConsumerChaos:
    """Injects faults into fetches, commits and the membership requests of groups.

    Its hooks run on the threads of the brokers.
    """

    def __init__(
        self,
        context: ChaosContext,
        brokers: BrokerChaos,
        crashes: Crashes,
        members: ObservedConsumers,
        findings: Findings,
    ) -> None:
        self._context = context
        self._brokers = brokers
        self._crashes = crashes
        self._members = members
        self._findings = findings
        self._interruptions: dict[str, _Interruption] = {}
        self._loans: dict[str, _Loan] = {}
        self._splits: dict[Connection, Callable[[], bool]] = {}
        """Whether a connection may have the rest of its records."""
        self._revocations: dict[str, Callable[[], bool]] = {}
        """Whether the members of a group have had time to notice an empty assignment."""
        self._visits: dict[str, asyncio.Task[None]] = {}
        """The second members, by group."""

    def _interruption(self, group_id: str) -> _Interruption | None:
        found = self._interruptions.get(group_id)
        if found is not None and found.is_over:
            self._interruptions.pop(group_id, None)
            return None
        return found

    # ---- fetches -------------------------------------------------------------------------------

    def on_fetched(self, exchange: Exchange) -> None:
        """Inject the fault of a fetch, if its response has records."""
        ranges = exchange.fetched_ranges()
        if not ranges or self._brokers.is_away(exchange, min(ranges)[0]):
            return
        connection = exchange.connection
        member = self._members.reading(connection)
        current = None if member is None else self._interruption(member.group_id)
        if connection in self._splits and self._splits[connection]():
            del self._splits[connection]
        is_revoked = member is not None and self._is_revoking(member.group_id)
        is_interrupted = current is not None and current.member is member
        if connection in self._splits or is_interrupted or is_revoked:
            exchange.response = without_records(exchange.response)
            exchange.may_answer = self._context.after(_EMPTY_SECONDS)
        elif member is None or not member.is_current:
            self._inject(exchange, min(ranges)[0], ranges, None)
        elif current is None and not self._on_lent(exchange, member, ranges):
            if kind := self._crashes.choose(exchange, "worker-fetch", member.group_id):
                self._crash(exchange, kind, member, ranges)
            else:
                self._inject(exchange, member.group_id, ranges, member)

    def _is_revoking(self, group_id: str) -> bool:
        """A cooperative member fetches on until it has processed its empty assignment."""
        has_noticed = self._revocations.get(group_id)
        return has_noticed is not None and not has_noticed()

    def _inject(
        self, exchange: Exchange, subject: str, ranges: Ranges, member: GroupMember | None
    ) -> None:
        own = {"split"} if sum(map(len, ranges.values())) > 1 else set()
        rotated = None
        if member is not None:
            own |= {"rebalance"} if member.is_static else {"rebalance", "eviction"}
            if rotated := self._members.rotated(member.group_id):
                own.add("handover")
            if can_join(member):
                own.add("second-member")
        kind = self._brokers.disturb(exchange, "fetch", subject, min(ranges), own)
        if kind in own or kind == "leader-move":
            exchange.response = first_half(exchange.response, ranges)
        if kind == "split":
            self._splits[exchange.connection] = self._context.after(_SPLIT_SECONDS)
        elif member is not None and kind is not None and kind in own:
            found = self._interrupt(kind, member, rotated if kind == "handover" else None)
            if kind == "handover":
                before = self._members.assignments(member.group_id)
                self._loans[member.group_id] = _Loan(member, before, self._context.term)
            wait_s = member.heard_s + member.interval_s + _LATE_SECONDS - now_s()
            is_overdue = self._context.after(min(wait_s, _MAX_HOLD_SECONDS))
            exchange.may_answer = lambda: found.has_heartbeat or found.is_over or is_overdue()
            exchange.on_sent.append(partial(_on_delivered, found))

    def _interrupt(
        self, kind: str, member: GroupMember, assignments: Assignments | None = None
    ) -> _Interruption:
        found = _Interruption(kind, member, self._context.after(_NOTICE_SECONDS))
        if member.is_cooperative and kind in ("rebalance", "handover"):
            found.rewrites.append({})  # otherwise, the members would keep their partitions
        if assignments:
            found.rewrites.append(assignments)
        self._interruptions[member.group_id] = found
        return found

    def _on_lent(self, exchange: Exchange, member: GroupMember, ranges: Ranges) -> bool:
        """Take lent partitions back after new records. Returns whether the group has a loan."""
        loan = self._loans.get(member.group_id)
        if loan is None:
            return False
        if loan.term != self._context.term or member.member_id not in loan.before:
            del self._loans[member.group_id]
            return False
        new = {
            key: range(max(each.start, self._members.delivered_end(member, key)), each.stop)
            for key, each in ranges.items()
            if key in loan.owner.partitions and member.member_id != loan.owner.member_id
        }
        if new := {key: each for key, each in new.items() if each}:
            del self._loans[member.group_id]
            exchange.response = first_half(exchange.response, new)
            found = self._interrupt("handover", member, loan.before)
            exchange.on_sent.append(partial(_on_delivered, found))
        return True

    def _crash(self, exchange: Exchange, kind: str, member: GroupMember, ranges: Ranges) -> None:
        exchange.response = first_half(exchange.response, ranges)
        found = self._interrupt(kind, member)
        exchange.on_sent.append(partial(_on_delivered, found))
        seconds = _CRASH_SECONDS if kind == "crash-after-fetch" else _COMMIT_SECONDS
        self._crashes.crash_after(seconds, unless=lambda: found.has_begun or found.is_over)

    # ---- requests to the coordinator -----------------------------------------------------------

    def on_membership(self, exchange: Exchange) -> None:
        """Continue an interruption at a heartbeat, or at the assignments of a generation."""
        key, message = exchange.key, exchange.message
        if key not in (HEARTBEAT.key, CONSUMER_GROUP_HEARTBEAT.key, SYNC_GROUP.key):
            return
        if (found := self._interruption(message.group_id)) is None:
            return
        if key == SYNC_GROUP.key:
            if found.has_begun and found.rewrites and message.assignments:
                if not found.rewrites[0]:
                    self._revocations[message.group_id] = self._context.after(_SPLIT_SECONDS)
                exchange.check.request = _rewritten(message, found.rewrites.pop(0))
        elif message.member_id == found.member.member_id and not found.has_begun:
            if found.kind.startswith("crash"):
                return
            plan = self._context.plan
            work_s = _WORK_SECONDS[plan is not None and plan.seed % 5 == 0]
            found.has_heartbeat = True
            is_late = self._context.after(1)
            exchange.may_start = lambda: (
                is_late()
                or (found.delivered_s is not None and now_s() >= found.delivered_s + work_s)
            )
            exchange.on_start.append(partial(self._begin, exchange, found))

    def _begin(self, exchange: Exchange, found: _Interruption) -> None:
        located = _group_of(exchange)
        if located is None or found.has_begun or found.is_over:
            return
        found.has_begun = True
        self._findings.excuse_members()
        if found.kind == "eviction":
            evict(located[1], [found.member.member_id])
        elif found.kind == "second-member":
            group_id = found.member.group_id
            visit = SecondMember(self._context, located[0], found.member).start()
            self._visits[group_id] = visit
            visit.add_done_callback(lambda _: self._visits.pop(group_id, None))
        else:
            rebalance(located[1])

    def on_commit(self, exchange: Exchange) -> None:
        """Inject the fault of a commit, also of one in a transaction."""
        message = exchange.message
        group_id = message.group_id
        if (found := self._interruption(group_id)) is not None:
            if found.delivered_s is None or message.member_id not in ("", found.member.member_id):
                return
            if found.kind == "eviction" and message.member_id:
                self._begin(exchange, found)
            elif found.kind.endswith("-commit") and not found.has_begun:
                found.has_begun = True
                self._crashes.crash_at(exchange, found.kind)
            return
        if group_id in self._loans and self._loans[group_id].term == self._context.term:
            return
        if message.generation_id < 0 and (
            kind := self._crashes.choose(exchange, "worker-commit", group_id)
        ):
            self._crashes.crash_at(exchange, kind)
            return
        host = exchange.broker.groups
        if not isinstance(coordinator := host.find(group_id), PartitionCoordinator):
            return
        group = coordinator.groups.get(group_id)
        if message.member_id and (
            group is None or message.member_id not in group.protocol.client_ids()
        ):
            return  # the commit fails anyway
        member = self._members.find(group_id, message.member_id)
        own = {"eviction"} if member and not member.is_static and _group_of(exchange) else set()
        moment = "commit" if exchange.key == OFFSET_COMMIT.key else "transactional-commit"
        partition: Partition = host.topic.name, host.partition_of(group_id)

        # aiokafka's `stop()` never ends if its last commit loses the coordinator. The brokers
        # cannot tell that commit from the others, which aiokafka retries by itself.
        kind = self._brokers.disturb(
            exchange, moment, group_id, partition, own, keeps_coordinator=is_aiokafka_member(member)
        )
        if kind == "eviction":
            assert member is not None
            self._begin(exchange, self._interrupt("eviction", member))


def _on_delivered(found: _Interruption, _exchange: Exchange) -> None:
    found.delivered_s = now_s()


def _group_of(exchange: Exchange) -> tuple[PartitionCoordinator, Group] | None:
    """Return the group of a request, if this broker coordinates it and it has the member."""
    message = exchange.message
    coordinator = exchange.broker.groups.find(message.group_id)
    if not isinstance(coordinator, PartitionCoordinator):
        return None
    group = coordinator.groups.get(message.group_id)
    if group is None or message.member_id not in group.protocol.client_ids():
        return None
    return coordinator, group


def _rewritten(request: Any, wanted: Assignments) -> Any:
    """Return a SyncGroup with other assignments, if they have the same members and partitions."""
    given = {each.member_id: each.assignment for each in request.assignments}

    def partitions(assignments: Assignments) -> set[Partition]:
        return {key for each in assignments.values() for key in partitions_of(each)}

    if wanted and (wanted.keys() != given.keys() or partitions(wanted) != partitions(given)):
        return request
    parts = [x._replace(assignment=wanted.get(x.member_id, _NOTHING)) for x in request.assignments]
    return request._replace(assignments=tuple(parts))
