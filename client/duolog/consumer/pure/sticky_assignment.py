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


def _subscribers(topics: Mapping[str, frozenset[str]]) -> dict[str, _Subscribers]:
    """Return the members that read each topic. Topics with the same members share one object."""
    alike: dict[frozenset[str], set[str]] = {}
    for member, subscription in topics.items():
        alike.setdefault(subscription, set()).add(member)
    subscriptions: dict[str, list[frozenset[str]]] = {}
    for subscription in alike:
        for topic in subscription:
            subscriptions.setdefault(topic, []).append(subscription)

    shared: dict[tuple[frozenset[str], ...], _Subscribers] = {}
    by_topic = {}
    for topic, matching in subscriptions.items():
        key = tuple(matching)
        if key not in shared:
            members = set[str]().union(*[alike[subscription] for subscription in key])
            shared[key] = _Subscribers([member for member in topics if member in members])
        by_topic[topic] = shared[key]
    return by_topic


class _Subscribers:
    """The members that read some topics, in the group's order. It is compared by identity."""

    def __init__(self, members: list[str]) -> None:
        self.members = members


class _Balance:
    """An assignment in progress."""

    def __init__(self, partitions: Mapping[str, int], topics: Mapping[str, frozenset[str]]) -> None:
        self._partitions = partitions
        self._topics = topics
        self._order = {member: index for index, member in enumerate(topics)}
        self._subscribers = _subscribers(topics)
        self.assigned: dict[str, dict[str, list[TopicPartition]]] = {each: {} for each in topics}
        """Member -> topic -> partitions."""
        self._counts = dict.fromkeys(topics, 0)
        self._former: dict[TopicPartition, str] = {}

    def _give(self, member: str, partition: TopicPartition) -> None:
        held = self.assigned[member].setdefault(partition.topic, [])
        is_returning = bool(held) and self._former.get(held[-1]) != member
        if is_returning and self._former.get(partition) == member:
            held.insert(0, partition)
        else:
            held.append(partition)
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
        heaps: dict[_Subscribers, list[tuple[int, int]]] = {}
        order = self._order
        members = list(self._topics)
        # Topics with few subscribers come first, because the others leave more choice.
        for topic in sorted(
            self._subscribers, key=lambda each: (len(self._subscribers[each].members), each)
        ):
            subscribers = self._subscribers[topic]
            heap = heaps.get(subscribers)
            if heap is None:
                heap = [(self._counts[each], order[each]) for each in subscribers.members]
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
                self._move_directly(reached)

    def _move_directly(self, members: Iterable[str]) -> None:
        """Continue without a search while the fullest of these members can give to an emptiest."""
        counts, order = self._counts, self._order
        fullest = [(-counts[member], order[member], member) for member in members]
        emptiest = [(-count, index, member) for count, index, member in fullest]
        heapq.heapify(fullest)
        heapq.heapify(emptiest)
        while counts[fullest[0][2]] - emptiest[0][0] >= 2:
            giver, lowest_count = fullest[0][2], emptiest[0][0]
            passed = []
            topic = None
            while topic is None and emptiest[0][0] == lowest_count:
                passed.append(heapq.heappop(emptiest))
                topic = self._common_topic(giver, passed[-1][2])
            if topic is None:
                return

            _, index, taker = passed.pop()
            self._move(giver, topic, taker)
            heapq.heapreplace(fullest, (-counts[giver], order[giver], giver))
            for entry in (*passed, (counts[taker], index, taker)):
                heapq.heappush(emptiest, entry)

    def _common_topic(self, giver: str, taker: str) -> str | None:
        wanted = self._topics[taker]
        for topic in self.assigned[giver]:
            if topic in wanted:
                return topic
        return None

    def _reach(self, start: str, closed: set[str]) -> dict[str, tuple[str, str] | None]:
        """Find all members that can get a partition from `start`, directly or through others.

        Returns for each of them the member that gives it a partition, and the topic.
        """
        reached: dict[str, tuple[str, str] | None] = {start: None}
        expanded: set[_Subscribers] = set()
        queue = deque([start])
        while queue:
            member = queue.popleft()
            for topic in self.assigned[member]:
                subscribers = self._subscribers[topic]
                if subscribers not in expanded:
                    expanded.add(subscribers)
                    for other in subscribers.members:
                        if other not in reached and other not in closed:
                            reached[other] = member, topic
                            queue.append(other)
        return reached

    def _move_along(self, reached: Mapping[str, tuple[str, str] | None], end: str) -> None:
        taker = end
        while (step := reached[taker]) is not None:
            giver, topic = step
            self._move(giver, topic, taker)
            taker = giver

    def _move(self, giver: str, topic: str, taker: str) -> None:
        held = self.assigned[giver][topic]
        partition = held.pop(self._choose(held, giver, taker))
        if not held:
            del self.assigned[giver][topic]
        self._counts[giver] -= 1
        self._give(taker, partition)

    def _choose(self, held: list[TopicPartition], giver: str, taker: str) -> int:
        """Prefer a partition that `taker` had before, and then one that `giver` did not have.

        A member's former partitions come first in its list, so the search goes back until them.
        """
        for index in reversed(range(len(held))):
            former = self._former.get(held[index])
            if former == taker:
                return index
            if former == giver:
                break
        return len(held) - 1
