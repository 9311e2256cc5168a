"""Balances partitions over members, and moves as few of them as possible.

The result is balanced: a member that has at least two partitions more than another one cannot give
it any, neither directly nor through other members. If all members subscribe to the same topics,
their numbers of partitions differ by at most one.

1. Each partition stays with its former owner, if that still subscribes to the topic. If several
   members claim a partition, the newest generation wins (KIP-792).
2. Every other partition goes to the subscriber with the fewest partitions.
3. While some member can give a partition to one with at least two fewer, it does so. Partitions
   move along a shortest chain of members, because a direct move may be impossible.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from duolog_protocol.types import TopicPartition


class FormerAssignment(NamedTuple):
    """The partitions that a member had, and the generation that assigned them."""

    partitions: tuple[TopicPartition, ...]
    generation_id: int


def assign_sticky(
    partitions: Mapping[str, int],
    topics: Mapping[str, frozenset[str]],
    claims: Mapping[str, FormerAssignment],
) -> dict[str, list[TopicPartition]]:
    """Return the partitions of each member.

    `partitions` has the number of partitions of each topic, `topics` the subscription of each
    member, `claims` what each member had before.
    """
    balance = _Balance(partitions, topics)
    balance.keep(_owners(claims))
    balance.assign_rest()
    balance.even_out()
    return {
        member: sorted(each for found in by_topic.values() for each in found)
        for member, by_topic in balance.assigned.items()
    }


def _owners(claims: Mapping[str, FormerAssignment]) -> dict[TopicPartition, str]:
    """Return the member with the newest claim on each partition.

    Two claims of the same generation contradict each other, and neither counts.
    """
    owners: dict[TopicPartition, tuple[int, str | None]] = {}
    for member, claim in claims.items():
        for each in claim.partitions:
            generation_id, _ = owners.get(each, (-2, None))
            if claim.generation_id > generation_id:
                owners[each] = claim.generation_id, member
            elif claim.generation_id == generation_id:
                owners[each] = generation_id, None
    return {each: member for each, (_, member) in owners.items() if member is not None}


class _Balance:
    """An assignment in progress."""

    def __init__(self, partitions: Mapping[str, int], topics: Mapping[str, frozenset[str]]) -> None:
        self._partitions = partitions
        self._topics = topics
        self._subscribers: dict[str, list[str]] = {}
        for member, subscription in topics.items():
            for topic in subscription:
                self._subscribers.setdefault(topic, []).append(member)
        self.assigned: dict[str, dict[str, list[TopicPartition]]] = {each: {} for each in topics}
        """Member -> topic -> partitions."""
        self._counts = dict.fromkeys(topics, 0)
        self._former: dict[TopicPartition, str] = {}

    def _give(self, member: str, partition: TopicPartition) -> None:
        self.assigned[member].setdefault(partition.topic, []).append(partition)
        self._counts[member] += 1

    def keep(self, owners: Mapping[TopicPartition, str]) -> None:
        """Leave partitions with their former owners."""
        for each, member in owners.items():
            exists = 0 <= each.partition < self._partitions.get(each.topic, 0)
            if exists and each.topic in self._topics[member]:
                self._former[each] = member
                self._give(member, each)

    def assign_rest(self) -> None:
        """Give each partition without an owner to the subscriber with the fewest partitions."""
        heaps: dict[tuple[str, ...], list[tuple[int, int]]] = {}
        order = {member: index for index, member in enumerate(self._topics)}
        members = list(self._topics)
        # Topics with few subscribers come first, because the others leave more choice.
        for topic in sorted(
            self._subscribers, key=lambda each: (len(self._subscribers[each]), each)
        ):
            subscribers = tuple(self._subscribers[topic])
            heap = heaps.get(subscribers)
            if heap is None:
                heap = [(self._counts[each], order[each]) for each in subscribers]
                heapq.heapify(heap)
                heaps[subscribers] = heap
            for number in range(self._partitions.get(topic, 0)):
                partition = TopicPartition(topic, number)
                if partition in self._former:
                    continue
                # Counts only grow here, so an entry with an old count is too low, never too high.
                while heap[0][0] != self._counts[members[heap[0][1]]]:
                    index = heap[0][1]
                    heapq.heapreplace(heap, (self._counts[members[index]], index))
                index = heap[0][1]
                self._give(members[index], partition)
                heapq.heapreplace(heap, (self._counts[members[index]], index))

    def even_out(self) -> None:
        """Move partitions from members with many to members with few."""
        closed: set[str] = set()
        """Members that can give nothing away, and reach only such members."""
        while True:
            open_members = [each for each in self._topics if each not in closed]
            if not open_members:
                return
            most = max(open_members, key=self._counts.__getitem__)
            if self._counts[most] - min(map(self._counts.__getitem__, open_members)) < 2:
                return
            reached = self._reach(most, closed)
            least = min(reached, key=self._counts.__getitem__)
            if self._counts[most] - self._counts[least] < 2:
                closed.update(reached)
            else:
                self._move_along(reached, least)

    def _reach(self, start: str, closed: set[str]) -> dict[str, tuple[str, str] | None]:
        """Find all members that can get a partition from `start`, directly or through others.

        Returns for each of them the member that gives it a partition, and the topic.
        """
        reached: dict[str, tuple[str, str] | None] = {start: None}
        expanded: set[str] = set()
        queue = deque([start])
        while queue:
            member = queue.popleft()
            for topic, found in self.assigned[member].items():
                if found and topic not in expanded:
                    expanded.add(topic)
                    for other in self._subscribers[topic]:
                        if other not in reached and other not in closed:
                            reached[other] = member, topic
                            queue.append(other)
        return reached

    def _move_along(self, reached: Mapping[str, tuple[str, str] | None], end: str) -> None:
        taker = end
        while (step := reached[taker]) is not None:
            giver, topic = step
            partition = self._choose(self.assigned[giver][topic], giver, taker)
            self.assigned[giver][topic].remove(partition)
            self._counts[giver] -= 1
            self._give(taker, partition)
            taker = giver

    def _choose(self, found: Iterable[TopicPartition], giver: str, taker: str) -> TopicPartition:
        """Prefer a partition that `taker` had before, and then one that `giver` did not have."""

        def cost(partition: TopicPartition) -> tuple[int, TopicPartition]:
            former = self._former.get(partition)
            return (0 if former == taker else 2 if former == giver else 1), partition

        return min(found, key=cost)
