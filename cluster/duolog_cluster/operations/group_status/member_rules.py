"""The findings about a group's members: their changes, subscriptions and assignments."""

from collections.abc import Sequence
from typing import Final

from duolog_protocol.broker.activity_messages import GroupChange
from duolog_protocol.remedies import duolog

from ..phrases import counted, period
from ..samples import GroupFinding
from .facts import GroupFacts
from .presence import DEPARTURES
from .wording import (
    CLOSE_AT_EXIT,
    SKIPS_OLD_RECORDS,
    Findings,
    names_of,
    some,
    waits_for_disconnected,
)

RECENT_MS: Final = 600_000
_MANY_CHANGES: Final = 10
_REPLACEMENTS_PER_MEMBER: Final = 5
"""A deployment replaces each member once."""


def dropped_out(facts: GroupFacts) -> Findings:
    """A client has lost its membership, although its process still runs."""
    gone = [each for each in facts.changes if each.kind in DEPARTURES and not each.has_returned]
    connected = [each for each in gone if each.is_connected]
    if not connected:
        return
    last, age = connected[-1], period(connected[-1].age_ms)
    if last.kind == "left":
        evidence = (
            f"Client {last.client_id!r} left {age} ago, but is still connected, which usually "
            "means that the application did not poll in time."
        )
        remedy = (
            "A client leaves its group if the application does not poll within "
            "max.poll.interval.ms."
        )
    else:
        evidence = (
            f"Client {last.client_id!r} was removed {age} ago, but is still connected: "
            f"{last.reason.rstrip('.')}."
        )
        remedy = (
            "Its process is running but not sending heartbeats. Check whether a handler blocks it "
            "for longer than session.timeout.ms."
        )
    never_committed = not facts.members and not facts.read
    lacks_reader = facts.is_deserted or (never_committed and last.kind == "removed")
    yield GroupFinding(
        "dropped-out", evidence, remedy, lacks_reader and last.age_ms >= facts.patience_ms
    )


def lost_memberships(facts: GroupFacts) -> Findings:
    """A running process has lost its membership, and has joined again."""
    returned = [each for each in _recent(facts, DEPARTURES) if each.has_returned]
    if not returned:
        return
    lasting_count = sum(not facts.was_brief(each) for each in returned)
    yield _unstable("A running process lost its membership", returned, lasting_count > 1)


def needless_rebalances(facts: GroupFacts) -> Findings:
    """Members begin rebalances although no member joins or leaves."""
    rejoins = _recent(facts, ["rejoined"])
    real_count = len(_recent(facts, ["joined", "other", *DEPARTURES]))
    # With a cooperative assignor, each real change causes further joins.
    if len(rejoins) >= _MANY_CHANGES + 2 * real_count:
        yield _unstable("A member triggered a rebalance", rejoins, is_warning=True)


def replaced_members(facts: GroupFacts) -> Findings:
    """Records wait while new members keep taking the place of others."""
    gone = [each for each in _recent(facts, DEPARTURES) if not each.has_returned]
    if not (gone and facts.members and facts.waiting):
        return
    later_joins = [each for each in _recent(facts, ["joined"]) if each.age_ms <= gone[0].age_ms]
    limit = max(_MANY_CHANGES, _REPLACEMENTS_PER_MEMBER * len(facts.members))
    if min(len(gone), len(later_joins)) >= limit:
        stands_still = any(facts.standstill_ms(x) >= facts.patience_ms for x in facts.unmoved)
        yield _unstable("A member was replaced", gone, stands_still)


def _recent(facts: GroupFacts, kinds: Sequence[str]) -> list[GroupChange]:
    return [each for each in facts.changes if each.kind in kinds and each.age_ms < RECENT_MS]


def _unstable(event: str, changes: Sequence[GroupChange], is_warning: bool) -> GroupFinding:
    first, last = changes[0], changes[-1]
    evidence = (
        f"{event} {counted(len(changes), 'time')} in the last {period(first.age_ms)}. The last was "
        f"client {last.client_id!r}, {period(last.age_ms)} ago: {last.reason.rstrip('.')}."
    )
    remedy = (
        "Check the clients' logs. A member must poll within max.poll.interval.ms, and send "
        "heartbeats within session.timeout.ms: raise the limit, or do less work per poll."
    )
    return GroupFinding("unstable", evidence, remedy, is_warning)


def rebalancing(facts: GroupFacts) -> Findings:
    """The members have no assignment yet."""
    if not facts.members or facts.is_stable:
        return
    evidence, age_ms = f"The group is {facts.report.group.state}", 0
    activity = facts.report.activity
    if activity and activity.changes:
        age_ms = activity.changes[-1].age_ms
        evidence += f", {period(age_ms)} after its last change"
    remedy = "If this persists, check that every member is polling."
    if disconnected := facts.disconnected():
        evidence += f". {waits_for_disconnected(disconnected)}"
        remedy = CLOSE_AT_EXIT
    elif activity and activity.awaited:
        evidence += f", and is waiting for member {some(activity.awaited)}."
    else:
        evidence += "."
    yield GroupFinding("rebalancing", evidence, remedy, age_ms >= facts.patience_ms)


def no_topics(facts: GroupFacts) -> Findings:
    """The members subscribe to nothing. That is normal unless they are consumers."""
    if not facts.is_stable or facts.report.subscribed:
        return
    evidence = "The members are not subscribed to any topics."
    if facts.report.group.protocol_type != "consumer":
        yield GroupFinding("active", evidence)
        return
    remedy = (
        "Check that the subscription pattern matches whole topic names. With the classic protocol, "
        "a client only discovers new topics after metadata.max.age.ms (5 minutes by default) or a "
        f"restart. {SKIPS_OLD_RECORDS}"
    )
    yield GroupFinding("no-topics", evidence, remedy)


def idle_members(facts: GroupFacts) -> Findings:
    """The group has more members than partitions."""
    idle = [repr(each.client_id) for each in facts.members if not each.assignment]
    if facts.is_consuming and facts.report.partitions and idle:
        size = len(facts.members)
        evidence = (
            f"{len(idle)} of {size} members have no partitions assigned: client {some(idle)}."
        )
        remedy = (
            "Add partitions. If each application should receive all records, give each its own "
            "group.id."
        )
        yield GroupFinding("idle-members", evidence, remedy)


def mixed_topics(facts: GroupFacts) -> Findings:
    """Different programs share one group id."""
    lists = dict.fromkeys(f"[{some(each.topics)}]" for each in facts.members if each.topics)
    if facts.is_consuming and len(lists) > 1:
        evidence = f"The members read different topics: {some(lists)}."
        remedy = "Use separate group ids for applications that read different topics."
        yield GroupFinding("mixed-topics", evidence, remedy)


def left_topics(facts: GroupFacts) -> Findings:
    """The offsets of a former topic add to the lag."""
    report = facts.report
    left = [
        each for each in report.partitions if each.lag and each.tp.topic not in report.subscribed
    ]
    if facts.is_consuming and left:
        evidence = f"The lag includes {names_of(left)}, which no member reads."
        risk = "the group forgets its position in that topic"
        deletion = duolog("group delete-offsets", "GROUP", "TOPIC", risk=risk)
        remedy = f"Remove these offsets with {deletion}."
        yield GroupFinding("left-topics", evidence, remedy)
