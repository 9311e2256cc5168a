"""Choose the brokers that hold the replicas of new partitions. No I/O.

Source: Kafka `AdminUtils.assignReplicasToBrokers`.
"""

from collections.abc import Iterable, Mapping
from itertools import chain, count, zip_longest


def place_replicas(
    racks: Mapping[int, str | None],
    partitions: Iterable[int],
    replication_factor: int,
    start_index: int,
    shift: int,
) -> dict[int, tuple[int, ...]]:
    """Distribute replicas evenly over brokers, and the replicas of one partition over racks.

    This is Kafka's `AdminUtils.assignReplicasToBrokers`. `racks` has the rack of each broker; racks
    are ignored unless every broker has one. The first replica of each partition is assigned
    round-robin, starting at `start_index`. `shift` determines how far from it the others begin. It
    grows with each pass over the brokers, so that a leader's partitions get different followers.
    """
    assert 1 <= replication_factor <= len(racks), (replication_factor, racks)
    if None in racks.values():
        racks = dict.fromkeys(racks, "")
    brokers = by_alternating_rack(racks)
    rack_count = len(set(racks.values()))

    assignment: dict[int, tuple[int, ...]] = {}
    by_pattern: dict[tuple[int, int], tuple[int, ...]] = {}
    for partition in partitions:
        if partition and partition % len(brokers) == 0:
            shift += 1
        first = (partition + start_index) % len(brokers)

        # The replicas depend only on these two values, so the result can be reused.
        pattern = first, shift % max(len(brokers) - 1, 1)
        if pattern in by_pattern:  # thousands of partitions have few different lists of replicas
            assignment[partition] = by_pattern[pattern]
            continue

        # Walk around the ring of the other brokers. It alternates between racks, so each unit of
        # `shift` skips one broker per rack. A rack gets a second replica only once all have one.
        chosen = [brokers[first]]
        used_racks = {racks[brokers[first]]}
        steps = count(shift * rack_count)
        while len(chosen) < replication_factor:
            distance = 1 + next(steps) % (len(brokers) - 1)
            broker = brokers[(first + distance) % len(brokers)]
            is_new_rack = racks[broker] not in used_racks or len(used_racks) == rack_count
            if is_new_rack and broker not in chosen:
                chosen.append(broker)
                used_racks.add(racks[broker])
        assignment[partition] = by_pattern[pattern] = tuple(chosen)
    return assignment


def by_alternating_rack(racks: Mapping[int, str | None]) -> list[int]:
    """Order the brokers so that neighbours are in different racks, if possible."""
    members: dict[str | None, list[int]] = {}
    for broker in sorted(racks):
        members.setdefault(racks[broker], []).append(broker)
    rounds = zip_longest(*[members[rack] for rack in sorted(members, key=str)])
    return [broker for broker in chain.from_iterable(rounds) if broker is not None]
