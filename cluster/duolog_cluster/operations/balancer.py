"""Plans on which brokers replicas and preferred leaders belong. Equal inputs give equal plans.

A plan has four goals. The table gives the name and the meaning of each, the most important first:

    racks      the replicas of a partition are spread over the racks as evenly as possible
    replicas   brokers have equal numbers of replicas
    leaders    brokers have equal numbers of preferred leaders
    bytes      brokers store similar numbers of bytes

A replica moves only if that improves a goal, so a balanced cluster stays as it is.

The planner evens out the numbers of replicas and of leaders with chains of transfers. For example,
broker A gives a replica to B, and B gives another one to C, so only the numbers of A and C change.
Such chains are the augmenting paths of a semi-matching (Harvey, Ladner, Lovász and Tamir,
"Semi-matchings for bipartite graphs and load balancing", 2003).
"""

from bisect import bisect
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice, permutations
from typing import Final

from duolog import TopicPartition

TOLERANCE: Final = 0.1
"""Brokers count as equally full if they differ by this part of the average, or MIN_GAP_BYTES."""
MIN_GAP_BYTES: Final = 1_000_000
_CANDIDATES: Final = 48
"""Number of partitions that are compared for one transfer."""

Pair = tuple[int, int]
"""The broker that gives, and the broker that takes."""
Offers = defaultdict[Pair, dict[TopicPartition, None]]
"""For each pair of brokers, the ordered set of partitions that it can transfer."""


class Balancer:
    """An assignment of partitions to the brokers of `racks`, and the steps that improve it."""

    def __init__(
        self,
        current: Mapping[TopicPartition, Sequence[int]],
        racks: Mapping[int, str | None],
        sizes: Mapping[TopicPartition, int],
    ) -> None:
        """`sizes` has the bytes of one replica. A broker without a rack counts as its own rack."""
        self._current = current
        self._sizes = {key: sizes.get(key, 0) for key in current}
        self._racks = {each: racks[each] or each for each in sorted(racks)}
        self._plan: dict[TopicPartition, tuple[int, ...]] = {}
        self._replicas: Counter[int] = Counter()
        self._leaders: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()
        self._topic_replicas: Counter[tuple[str, int]] = Counter()
        self._topic_leaders: Counter[tuple[str, int]] = Counter()
        self._replica_offers: Offers = defaultdict(dict)
        self._leader_offers: Offers = defaultdict(dict)
        self._pairs: dict[frozenset[int], list[Pair]] = {}

    def plan(self, factor: int | None) -> dict[TopicPartition, tuple[int, ...]]:
        """Return the replicas of every partition. `factor` replaces their number."""
        # This order mixes the topics, so that the candidates of a transfer have many of them.
        keys = sorted(self._current, key=lambda key: (key.partition, key.topic))
        for key in keys:
            self._count(key, self._current[key], 1)
        for key in keys:
            self._count(key, self._current[key], -1)
            self._assign(key, self._placed(key, factor or len(self._current[key])))
        self._even_out(self._replicas, self._replica_offers, self._replica_cost, self._move)
        is_changed = True
        while is_changed:  # each exchange reduces the variance of the leaders, or of the bytes
            self._even_out(self._leaders, self._leader_offers, self._leader_cost, self._lead)
            is_changed = self._exchange_for_leaders() or self._exchange_for_bytes()
        return dict(sorted(self._plan.items()))

    def _placed(self, key: TopicPartition, count: int) -> tuple[int, ...]:
        """Keep as many replicas as the brokers and the racks allow, and add the missing ones."""
        old, racks = self._current[key], self._racks
        if len({racks[each] for each in old if each in racks}) == len(old) == count:
            return tuple(old)
        new: list[int] = []
        for _ in range(count):
            used = [racks[each] for each in new]
            costs = [
                (used.count(rack), each not in old, self._replicas[each], self._bytes[each], each)
                for each, rack in racks.items()
                if each not in new
            ]
            new.append(min(costs)[-1])
        return tuple(sorted(new, key=lambda each: old.index(each) if each in old else len(old)))

    # ---- bookkeeping ---------------------------------------------------------------------------

    def _assign(self, key: TopicPartition, replicas: tuple[int, ...]) -> None:
        if key in self._plan:
            self._count(key, self._plan[key], -1)
            for offered in self._offers_of(self._plan[key]):
                del offered[key]
        self._plan[key] = replicas
        self._count(key, replicas, 1)
        for offered in self._offers_of(replicas):
            offered[key] = None

    def _count(self, key: TopicPartition, replicas: Sequence[int], sign: int) -> None:
        self._leaders[replicas[0]] += sign
        self._topic_leaders[key.topic, replicas[0]] += sign
        for each in replicas:
            self._replicas[each] += sign
            self._topic_replicas[key.topic, each] += sign
            self._bytes[each] += sign * self._sizes[key]

    def _offers_of(self, replicas: tuple[int, ...]) -> list[dict[TopicPartition, None]]:
        """Return the sets of offers to which a partition with these replicas belongs."""
        members = frozenset(replicas)
        if members not in self._pairs:
            used = Counter(self._racks[each] for each in members)
            self._pairs[members] = [
                (giver, taker)
                for giver in members
                for taker, rack in self._racks.items()
                if taker not in members
                and (rack == self._racks[giver] or used[rack] < used[self._racks[giver]])
            ]
        return [
            *[self._replica_offers[pair] for pair in self._pairs[members]],
            *[self._leader_offers[replicas[0], each] for each in replicas[1:]],
        ]

    def _move(self, key: TopicPartition, giver: int, taker: int) -> None:
        self._assign(key, tuple([taker if each == giver else each for each in self._plan[key]]))

    def _lead(self, key: TopicPartition, _giver: int, taker: int) -> None:
        self._assign(key, (taker, *[each for each in self._plan[key] if each != taker]))

    # ---- counts --------------------------------------------------------------------------------

    def _even_out(
        self,
        counts: Counter[int],
        offers: Offers,
        cost: Callable[[TopicPartition, int, int], tuple[float, ...]],
        transfer: Callable[[TopicPartition, int, int], None],
    ) -> None:
        """Transfer until no chain leads from a broker to one whose count is lower by two."""

        def cheapest(pair: Pair) -> TopicPartition:
            candidates = list(islice(offers[pair], _CANDIDATES))
            for key in candidates:  # the next transfer compares other partitions
                offers[pair][key] = offers[pair].pop(key)
            return min(candidates, key=lambda key: cost(key, *pair))

        givers = list(self._racks)
        while givers:
            giver = max(givers, key=counts.__getitem__)
            chain = self._chain(giver, counts, offers)
            if not chain:
                givers.remove(giver)
            for key, pair in [(cheapest(pair), pair) for pair in chain]:
                transfer(key, *pair)

    def _chain(self, start: int, counts: Counter[int], offers: Offers) -> list[Pair]:
        """Return a shortest chain to the broker with the lowest count that `start` can relieve."""
        chains: dict[int, list[Pair]] = {start: []}
        queue = deque([start])
        while queue and len(chains) < len(self._racks):
            giver = queue.popleft()
            for taker in self._racks:
                if taker not in chains and offers[giver, taker]:
                    chains[taker] = [*chains[giver], (giver, taker)]
                    queue.append(taker)
        end = min(chains, key=lambda each: (counts[each], len(chains[each]), self._bytes[each]))
        return chains[end] if counts[end] <= counts[start] - 2 else []

    def _replica_cost(self, key: TopicPartition, giver: int, taker: int) -> tuple[float, ...]:
        """Prefer fewer copies, then a more even topic, then the size that evens out the bytes."""
        old, topics = self._current[key], self._topic_replicas
        surplus = max(self._replicas[giver] - self._replicas[taker], 1)
        wanted_bytes = (self._bytes[giver] - self._bytes[taker]) / surplus
        return (
            (taker not in old) - (giver not in old),
            -min(topics[key.topic, giver] - topics[key.topic, taker], 2),
            abs(self._sizes[key] - wanted_bytes),
            (self._plan[key][0] == giver) != (self._leaders[giver] > self._leaders[taker] + 1),
        )

    def _leader_cost(self, key: TopicPartition, giver: int, taker: int) -> tuple[float, ...]:
        """Prefer a more even topic, then a partition that changes anyway."""
        topics = self._topic_leaders
        return (
            topics[key.topic, taker] - topics[key.topic, giver],
            self._plan[key] == tuple(self._current[key]),
        )

    # ---- exchanges, which keep the numbers of replicas even -------------------------------------

    def _movable(self, giver: int, taker: int, *, is_leader: bool) -> list[TopicPartition]:
        """Return the partitions that can move and that `giver` leads, or follows; small first."""
        offered = self._replica_offers[giver, taker]
        found = [key for key in offered if (self._plan[key][0] == giver) == is_leader]
        return sorted(found, key=self._sizes.__getitem__)

    def _gaps(self, amounts: Counter[int], tolerated: float) -> Iterator[tuple[int, int, int]]:
        """Yield the difference, the giver and the taker of uneven pairs; the worst pair first."""
        gaps = [(amounts[a] - amounts[b], a, b) for a, b in permutations(self._racks, 2)]
        yield from sorted([each for each in gaps if each[0] > tolerated], reverse=True)

    def _exchange_for_leaders(self) -> bool:
        """Exchange a leader for a follower. Only mixed replication factors or racks need this."""
        for _, giver, taker in self._gaps(self._leaders, 1):
            led = self._movable(giver, taker, is_leader=True)
            followed = self._movable(taker, giver, is_leader=False)
            if led and followed:
                self._move(led[0], giver, taker)
                self._move(followed[0], taker, giver)
                return True
        return False

    def _exchange_for_bytes(self) -> bool:
        """Exchange a large replica for a small one in the same role, if that is worth the copy."""
        tolerated = max(TOLERANCE * self._bytes.total() / len(self._racks), MIN_GAP_BYTES)
        for gap, giver, taker in self._gaps(self._bytes, tolerated):
            best = max(self._exchanges(gap, giver, taker), key=lambda each: each[0], default=None)
            if best is not None and best[0] > 0:
                _, large, small = best
                self._move(large, giver, taker)
                self._move(small, taker, giver)
                return True
        return False

    def _exchanges(
        self, gap: int, giver: int, taker: int
    ) -> Iterator[tuple[float, TopicPartition, TopicPartition]]:
        """Yield good exchanges with their worth: the gap they close, less half the copied bytes."""
        for is_leader in (False, True):
            returned = self._movable(taker, giver, is_leader=is_leader)
            sizes = [self._sizes[each] for each in returned]
            for large in self._movable(giver, taker, is_leader=is_leader):
                size = self._sizes[large]
                ideal = bisect(sizes, size - gap / 2)
                for at in range(max(ideal - 1, 0), min(ideal + 1, len(sizes))):
                    closed = gap - abs(gap - 2 * (size - sizes[at]))
                    yield closed - (size + sizes[at]) / 2, large, returned[at]
