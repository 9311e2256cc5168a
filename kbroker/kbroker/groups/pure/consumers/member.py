"""A member of a consumer group, and the reconciliation of its assignment with its target.

A member is Stable if it has its whole target assignment. It is Unrevoked while it must give up
partitions, and Unreleased while it waits for other members to give up partitions of its target.

Each line below is a transition: the member's old state, the condition on the arrow, and the new
state. The parentheses say whether the member keeps its member epoch or gets a new one.

    Stable, Unreleased -- it owns partitions outside its target ------> Unrevoked (same epoch)
    any ----------------- other members still own some of the target -> Unreleased (new epoch)
    any ----------------- the member has its whole target ------------> Stable (new epoch)

A member leaves Unrevoked only with a request that no longer lists the revoked partitions as owned.

Source: KIP-848 (reconciliation), KIP-1251 (epochs of partitions).
"""

from collections.abc import Container, Iterable, Mapping
from enum import IntEnum

from duolog_protocol.broker.group_messages import JoinGroupProtocol
from duolog_protocol.tuples import NamedTuple

from ....coordinator.pure.timers import Timer

Partition = tuple[str, int]
"""The id of a topic, and the number of a partition."""


class MemberState(IntEnum):
    """States of a member, with the codes of Kafka's records."""

    STABLE = 0
    UNREVOKED = 1
    UNRELEASED = 2


class Classic(NamedTuple):
    """The part of a JoinGroup request that a member with the classic protocol needs."""

    session_timeout_ms: int
    protocols: tuple[JoinGroupProtocol, ...]


class Profile(NamedTuple):
    """The values that a member sends about itself."""

    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topic_names: frozenset[str] = frozenset()
    regex: str = ""
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    classic: Classic | None = None


class Progress(NamedTuple):
    """The current assignment of a member, with the epoch in which it got each partition."""

    epoch: int
    previous_epoch: int
    state: MemberState
    assigned: Mapping[Partition, int]
    revoking: Mapping[Partition, int]


class Consumer:
    """One member."""

    __slots__ = (
        "is_taking",
        "member_id",
        "profile",
        "progress",
        "rebalance_timer",
        "session_timer",
        "target",
        "waiting_since_ms",
    )

    def __init__(self, member_id: str) -> None:
        self.member_id = member_id
        self.profile = Profile()
        self.progress = Progress(0, -1, MemberState.STABLE, {}, {})
        self.target: frozenset[Partition] = frozenset()
        self.session_timer = Timer(lambda: None)
        self.rebalance_timer = Timer(lambda: None)
        """Ends the wait for a revocation, or for a classic member's JoinGroup or SyncGroup."""
        self.is_taking = False
        """Whether the member has assigned partitions that it has not reported as owned."""
        self.waiting_since_ms: int | None = None
        """Time since which the member waits for partitions."""

    def is_reconciled(self, assignment_epoch: int) -> bool:
        """Return whether the member has exactly its target of this epoch."""
        return self.progress.state is MemberState.STABLE and self.progress.epoch == assignment_epoch


def next_progress(
    member: Consumer,
    assignment_epoch: int,
    target: frozenset[Partition],
    owners: Mapping[Partition, Consumer],
    owned: Container[Partition] | None,
) -> Progress:
    """Return the next step towards `target`. `owned` is None if the request does not have it."""
    now = member.progress

    def owns_any(partitions: Iterable[Partition]) -> bool:
        return any(owned is None or each in owned for each in partitions)

    if owns_any(now.revoking):
        return now
    kept = {each: epoch for each, epoch in now.assigned.items() if each in target}
    revoking = {each: epoch for each, epoch in now.assigned.items() if each not in target}
    if owns_any(revoking):
        return Progress(now.epoch, now.epoch, MemberState.UNREVOKED, kept, revoking)
    free = [each for each in target - kept.keys() if owners.get(each, member) is member]
    assigned = kept | dict.fromkeys(free, assignment_epoch)
    state = MemberState.STABLE if len(assigned) == len(target) else MemberState.UNRELEASED
    return Progress(assignment_epoch, now.epoch, state, assigned, {})


def without_other_topics(now: Progress, topic_ids: Container[str]) -> Progress:
    """Add the partitions of all other topics to a revocation in progress."""
    kept = {each: epoch for each, epoch in now.assigned.items() if each[0] in topic_ids}
    dropped = {each: epoch for each, epoch in now.assigned.items() if each not in kept}
    return now._replace(assigned=kept, revoking={**now.revoking, **dropped})


def by_topic(partitions: Iterable[Partition]) -> dict[str, list[int]]:
    """Return the sorted numbers of the partitions of each topic."""
    found: dict[str, list[int]] = {}
    for topic_id, number in partitions:
        found.setdefault(topic_id, []).append(number)
    return {topic_id: sorted(found[topic_id]) for topic_id in sorted(found)}
