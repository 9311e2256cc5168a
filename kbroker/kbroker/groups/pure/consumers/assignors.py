"""The server-side partition assignors of the consumer protocol: `uniform` and `range`.

Each assignor is a generator that yields the cost of the work it has just done, so that the caller
can serve other requests during a long assignment.

Source: KIP-848.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from heapq import heapify, heappop, heapreplace
from typing import Final

from duolog_protocol.tuples import NamedTuple

from .member import Partition

MAX_BALANCING_ROUNDS: Final = 32
"""Equal subscriptions need one round, different ones a few."""


class Subscriber(NamedTuple):
    """The input of an assignor for one member."""

    member_id: str
    instance_id: str | None
    topic_ids: frozenset[str]
    previous: frozenset[Partition]


Assigning = Generator[int, None, list[list[Partition]]]
"""Returns the partitions of each member, in the order of the input."""


def _audiences(
    members: Sequence[Subscriber],
) -> Generator[int, None, list[tuple[list[int], list[str]]]]:
    """Group the topics by their subscribers: (indexes of members, topic ids), smallest first."""
    alike: dict[frozenset[str], list[int]] = {}
    for index, member in enumerate(members):
        alike.setdefault(member.topic_ids, []).append(index)
    kinds_of: dict[str, list[int]] = {}
    for kind, topic_ids in enumerate(alike):
        for topic_id in topic_ids:
            kinds_of.setdefault(topic_id, []).append(kind)
        yield len(topic_ids)
    topics_of: dict[tuple[int, ...], list[str]] = {}
    for topic_id in sorted(kinds_of):
        topics_of.setdefault(tuple(kinds_of[topic_id]), []).append(topic_id)
        yield 1 + len(kinds_of[topic_id]) // 20
    indexes, found = list(alike.values()), []
    for kinds, topics in topics_of.items():
        found.append(([index for kind in kinds for index in indexes[kind]], topics))
        yield len(found[-1][0])
    return sorted(found, key=lambda each: len(each[0]))


def assign_ranges(members: Sequence[Subscriber], counts: Mapping[str, int]) -> Assigning:
    """Give each member a range of each topic: equal numbers for topics of equal size."""
    result: list[list[Partition]] = [[] for _ in members]
    ranks = [(each.instance_id is None, each.instance_id or each.member_id) for each in members]
    for indexes, topic_ids in (yield from _audiences(members)):
        indexes.sort(key=ranks.__getitem__)
        for topic_id in topic_ids:
            quota, extra = divmod(counts[topic_id], len(indexes))
            end = 0
            for place, index in enumerate(indexes[: counts[topic_id]]):
                start, end = end, end + quota + (place < extra)
                result[index] += [(topic_id, number) for number in range(start, end)]
                yield 1 + (end - start) // 4
    return result


def assign_uniformly(members: Sequence[Subscriber], counts: Mapping[str, int]) -> Assigning:
    """Balance the numbers of partitions, and move as few of them as possible.

    In the result, no member could pass a partition to a subscriber that has at least two fewer.
    """
    owners: dict[Partition, int] = {}
    loads = [0] * len(members)
    for index, member in enumerate(members):
        for each in member.previous:
            if each[0] in member.topic_ids and each[1] < counts[each[0]] and each not in owners:
                owners[each] = index
                loads[index] += 1
        yield 1 + len(member.previous) // 2
    pools: list[tuple[list[int], dict[int, list[Partition]]]] = []
    for indexes, topic_ids in (yield from _audiences(members)):
        held: dict[int, list[Partition]] = {}
        lightest = sorted([(loads[index], index) for index in indexes])
        yield len(indexes)
        for topic_id in topic_ids:
            for number in range(counts[topic_id]):
                owner = owners.get((topic_id, number))
                if owner is None:
                    owner = _load_lightest(lightest, loads)
                held.setdefault(owner, []).append((topic_id, number))
                yield 1
        for partitions in held.values():
            # A member then passes on partitions of all its topics in turn.
            partitions.sort(key=lambda each: each[1])
            yield 1 + len(partitions) // 4
        pools.append((indexes, held))
    for _ in range(MAX_BALANCING_ROUNDS):
        before = loads.copy()
        for indexes, held in pools:
            yield from _balance(indexes, held, loads)
        if loads == before:
            break
    result: list[list[Partition]] = [[] for _ in members]
    for _, held in pools:
        for index, partitions in held.items():
            result[index] += partitions
        yield len(held)
    return result


def _load_lightest(lightest: list[tuple[int, int]], loads: list[int]) -> int:
    index = lightest[0][1]
    loads[index] += 1
    heapreplace(lightest, (loads[index], index))
    return index


def _balance(
    indexes: list[int], held: dict[int, list[Partition]], loads: list[int]
) -> Iterator[int]:
    """Move partitions of topics with the same subscribers, from the heaviest to the lightest."""
    lightest = [(loads[index], index) for index in indexes]
    heaviest = [(-loads[index], index) for index, partitions in held.items() if partitions]
    heapify(lightest)
    heapify(heaviest)
    yield len(indexes)
    while heaviest and loads[giver := heaviest[0][1]] - lightest[0][0] > 1:
        held.setdefault(_load_lightest(lightest, loads), []).append(held[giver].pop())
        loads[giver] -= 1
        if held[giver]:
            heapreplace(heaviest, (-loads[giver], giver))
        else:
            heappop(heaviest)
        yield 2


ASSIGNORS: Final[dict[str, Callable[[Sequence[Subscriber], Mapping[str, int]], Assigning]]] = {
    "uniform": assign_uniformly,
    "range": assign_ranges,
}
