"""The assignors that distribute partitions over the members of a consumer group.

The leader of a group calls `assign` of the assignor that all members support:

- `range`: per topic, each member gets consecutive partitions. If two topics have equally many
  partitions, partition N of both topics goes to the same member.
- `roundrobin`: the partitions of all topics are dealt out one by one.
- `sticky`: the members get nearly equal numbers of partitions, and keep their previous partitions
  where possible.
- `cooperative-sticky`: like `sticky`, but members keep their partitions during a rebalance. A
  partition that moves is first revoked, and assigned in the next rebalance (KIP-429).

The names of the assignors, the order in which they sort members, and their user data are the same
as in Kafka. Consumers that use different client libraries can therefore share a group.

Source: Kafka's `RangeAssignor`, `RoundRobinAssignor`, `StickyAssignor` and
`CooperativeStickyAssignor`.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from duolog_protocol.broker.classic_subscriptions import (
    NO_GENERATION,
    Subscription,
    SubscriptionReader,
    encode_partitions,
)
from duolog_protocol.errors import DecodeError
from duolog_protocol.types import TopicPartition

from .sticky_assignment import FormerAssignment, assign_sticky


class Subscriber(NamedTuple):
    """A member as the leader sees it."""

    member_id: str
    group_instance_id: str | None
    subscription: Subscription


class Owned(NamedTuple):
    """The partitions that a member had in its last generation."""

    partitions: tuple[TopicPartition, ...]
    generation_id: int


Partitions = Mapping[str, int]
"""Number of partitions of each topic; a topic that does not exist has none."""
Assignments = dict[str, list[TopicPartition]]
"""Partitions of each member id."""


class Assignor(Protocol):
    """Distributes partitions over members."""

    @property
    def name(self) -> str:
        """Name that members exchange."""
        ...

    @property
    def is_cooperative(self) -> bool:
        """Members can keep their partitions during a rebalance."""
        ...

    def user_data(self, owned: Owned) -> bytes | None:
        """Return what a member sends to the leader in addition to its topics."""
        ...

    def assign(self, partitions: Partitions, members: Sequence[Subscriber]) -> Assignments:
        """Return the partitions of each member; every member has an entry."""
        ...


class RangeAssignor:
    """Gives each member a consecutive range of the partitions of each topic."""

    name = "range"
    is_cooperative = False

    def user_data(self, _owned: Owned) -> None:
        """See `Assignor`."""

    def assign(self, partitions: Partitions, members: Sequence[Subscriber]) -> Assignments:
        """See `Assignor`."""
        found: Assignments = {each.member_id: [] for each in members}
        for topic, subscribers in _subscribers(_ordered(members)).items():
            count = partitions.get(topic, 0)
            size, larger = divmod(count, len(subscribers))
            start = 0
            for index, member_id in enumerate(subscribers):
                end = start + size + (index < larger)
                found[member_id] += [TopicPartition(topic, each) for each in range(start, end)]
                start = end
        return found


class RoundRobinAssignor:
    """Deals the partitions of all topics to the members in turn."""

    name = "roundrobin"
    is_cooperative = False

    def user_data(self, _owned: Owned) -> None:
        """See `Assignor`."""

    def assign(self, partitions: Partitions, members: Sequence[Subscriber]) -> Assignments:
        """See `Assignor`."""
        ordered = _ordered(members)
        found: Assignments = {each.member_id: [] for each in members}
        turn = 0
        for topic in sorted(_subscribers(ordered)):
            for partition in range(partitions.get(topic, 0)):
                while topic not in ordered[turn % len(ordered)].subscription.topics:
                    turn += 1
                member = ordered[turn % len(ordered)]
                found[member.member_id].append(TopicPartition(topic, partition))
                turn += 1
        return found


class StickyAssignor:
    """Balances the partitions, and moves as few of them as possible."""

    name = "sticky"
    is_cooperative = False

    def user_data(self, owned: Owned) -> bytes | None:
        """See `Assignor`. The data are the former partitions and their generation."""
        if owned.generation_id == NO_GENERATION:
            return None
        return encode_partitions(owned.partitions) + struct.pack(">i", owned.generation_id)

    def assign(self, partitions: Partitions, members: Sequence[Subscriber]) -> Assignments:
        """See `Assignor`."""
        claims = {each.member_id: _former(each.subscription.user_data) for each in members}
        return assign_sticky(partitions, _topics(members), claims)


class CooperativeStickyAssignor:
    """A sticky assignor whose members keep their other partitions during a rebalance."""

    name = "cooperative-sticky"
    is_cooperative = True

    def user_data(self, owned: Owned) -> bytes | None:
        """See `Assignor`. The data are the generation, for leaders that read version 1 only."""
        return struct.pack(">i", owned.generation_id)

    def assign(self, partitions: Partitions, members: Sequence[Subscriber]) -> Assignments:
        """See `Assignor`. Leaves out partitions that another member still has to give up."""
        claims = {each.member_id: _owned(each.subscription) for each in members}
        found = assign_sticky(partitions, _topics(members), claims)
        owners: dict[TopicPartition, set[str]] = {}
        for member_id, claim in claims.items():
            for each in claim.partitions:
                owners.setdefault(each, set()).add(member_id)
        return {
            member_id: [each for each in assigned if member_id in owners.get(each, {member_id})]
            for member_id, assigned in found.items()
        }


ASSIGNORS: Final[dict[str, Assignor]] = {
    each.name: each
    for each in (
        RangeAssignor(),
        RoundRobinAssignor(),
        StickyAssignor(),
        CooperativeStickyAssignor(),
    )
}


def _ordered(members: Sequence[Subscriber]) -> list[Subscriber]:
    """Sort members as Kafka does: static ones first, by their instance ids."""

    def key(member: Subscriber) -> tuple[bool, str]:
        instance_id = member.group_instance_id
        return instance_id is None, instance_id or member.member_id

    return sorted(members, key=key)


def _subscribers(members: Sequence[Subscriber]) -> dict[str, list[str]]:
    """Return the ids of the members that subscribe to each topic, in the order of `members`."""
    found: dict[str, list[str]] = {}
    for each in members:
        for topic in dict.fromkeys(each.subscription.topics):
            found.setdefault(topic, []).append(each.member_id)
    return found


def _topics(members: Sequence[Subscriber]) -> dict[str, frozenset[str]]:
    return {each.member_id: frozenset(each.subscription.topics) for each in _ordered(members)}


def _former(user_data: bytes | None) -> FormerAssignment:
    """Decode the data of the sticky assignor; a member without readable data had no partitions."""
    if not user_data:
        return FormerAssignment((), NO_GENERATION)
    reader = SubscriptionReader(user_data)
    try:
        partitions = reader.partitions()
        return FormerAssignment(partitions, NO_GENERATION if reader.is_at_end else reader.int32())
    except DecodeError:
        return FormerAssignment((), NO_GENERATION)


def _owned(subscription: Subscription) -> FormerAssignment:
    generation_id, data = subscription.generation_id, subscription.user_data
    if generation_id == NO_GENERATION and data is not None and len(data) >= 4:
        generation_id = int.from_bytes(data[:4], "big", signed=True)
    return FormerAssignment(subscription.owned, generation_id)
