"""Choose the leader and the ISR of a partition. Pure.

A member of the ISR is *steady* if it has been registered without interruption since it joined the
ISR. A member that has registered again was possibly restarted: the leader may not know yet that it
has to fetch the last records again. Replicas are tried in the order of the assignment.

A member that was killed since it joined is *unproven*: its directory can be a copy from the time
when it ran. It leads only after a comparison with the log of a second member, if there is one.

Source: Kafka `PartitionLeaderElectionAlgorithms`; KIP-903, KIP-966.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from duolog_protocol.tuples import NamedTuple

from .metadata_image import NO_LEADER, BrokerInfo, LogEnd, PartitionImage


class Election(NamedTuple):
    """Outcome of an election: the next leader and the next ISR."""

    leader_id: int
    isr: tuple[int, ...]
    is_unclean: bool = False
    """The leader may lack acknowledged records."""


def first_leader(replicas: Sequence[int], live: Collection[int]) -> Election | None:
    """Elect the first leader of a new partition: its first live replica.

    All live replicas form the ISR. Returns None if no replica is live.
    """
    isr = tuple(replica for replica in replicas if replica in live)
    return Election(isr[0], isr) if isr else None


def steady_members(partition: PartitionImage, brokers: Mapping[int, BrokerInfo]) -> tuple[int, ...]:
    """Return the members of the ISR that have not registered again since they joined it."""
    joined = dict(zip(partition.isr, partition.isr_epochs, strict=False))
    return tuple(
        [
            each
            for each in partition.isr
            if each in brokers
            and (
                brokers[each].epoch == joined[each]
                if each in joined
                else brokers[each].epoch <= partition.state_zxid
            )
        ]
    )


def next_election(
    partition: PartitionImage,
    brokers: Mapping[int, BrokerInfo],
    *,
    unclean: bool = False,
    loses_unsynced: bool = False,
    min_isr: int = 1,
) -> Election:
    """Return the leader and the ISR that an existing partition should have.

    The leader stays if it is steady. Otherwise the leader is, in this order: a steady member of the
    ISR; a member that has registered again with a complete log; an eligible leader replica with a
    complete log; the unproven one with the longest log; if `unclean`, the result of
    `unclean_election`. A broker that stops or has a full disk leads only if no other can. Without a
    candidate the partition has no leader, and the ISR stays unchanged, because its members have
    all acknowledged records.

    `loses_unsynced`: the topic acknowledges records before they are synced, so a member has no
    complete log after a failure of its machine.
    """
    min_isr = min(min_isr, len(partition.replicas) - len(partition.adding_replicas))
    isr = _available(steady_members(partition, brokers), brokers, min_isr)
    if isr:
        return _with_leader((partition.leader_id, *partition.replicas), isr, brokers)
    joined = _joined_epochs(partition)
    is_alone = len(partition.replicas) == 1
    complete = [
        each
        for each, epoch in joined.items()
        if each in brokers
        and (is_alone or brokers[each].has_log_since(epoch, loses_unsynced=loses_unsynced))
    ]
    proven = [each for each in complete if joined[each] >= brokers[each].kill_epoch]
    isr = (
        _available([each for each in proven if each in partition.isr], brokers, min_isr)
        # An unproven member of the ISR can have records with `acks=1` that the others lack.
        or (_available(proven, brokers, 1)[:1] if {*complete}.isdisjoint(partition.isr) else ())
        or _longest(complete, brokers, has_absent=not joined.keys() <= brokers.keys())
    )
    if isr:
        return _with_leader(partition.replicas, isr, brokers)
    if unclean and len(complete) < 2:  # two members are about to report their logs
        return unclean_election(partition, brokers)
    return Election(NO_LEADER, partition.isr)


def unclean_election(partition: PartitionImage, brokers: Mapping[int, BrokerInfo]) -> Election:
    """Elect the live replica with the longest log, which may lack acknowledged records.

    While a log is not reported, a replica that was in sync and has its data directory goes first.
    """
    joined = _joined_epochs(partition)
    live = _available([each for each in partition.replicas if each in brokers], brokers, None)
    ends = _log_ends(live, brokers)
    kept = [
        each
        for each, epoch in joined.items()
        if each in live and brokers[each].has_log_since(epoch, loses_unsynced=False)
    ]
    if kept and len(ends) < len(live):
        return Election(kept[0], (kept[0],), is_unclean=True)
    if not live:
        return Election(NO_LEADER, partition.isr)
    ends = _without_outdated(ends)
    by_last_loss = sorted(live, key=lambda each: brokers[each].directory_epoch)
    leader_id = max([*kept, *by_last_loss], key=lambda each: ends.get(each, LogEnd(-1, -1)))
    return Election(leader_id, (leader_id,), is_unclean=True)


def _available(
    members: Sequence[int], brokers: Mapping[int, BrokerInfo], min_isr: int | None
) -> Sequence[int]:
    """Omit stopping brokers unless all stop, and those with full disks if `min_isr` remain.

    In a smaller ISR, the groups could not use the reserves of the full disks for their commits.
    """
    running = [each for each in members if not brokers[each].is_stopping] or members
    with_room = [each for each in running if not brokers[each].is_full]
    return with_room if min_isr is not None and len(with_room) >= min_isr else running


def _with_leader(
    order: Sequence[int], isr: Sequence[int], brokers: Mapping[int, BrokerInfo]
) -> Election:
    candidates = [each for each in isr if not brokers[each].is_full] or isr
    return Election(next((each for each in order if each in candidates), candidates[0]), tuple(isr))


def _longest(
    unproven: Sequence[int], brokers: Mapping[int, BrokerInfo], *, has_absent: bool
) -> Sequence[int]:
    """Return the members with the longest log; none before two logs can be compared.

    `has_absent`: another replica with all acknowledged records can return.
    """
    if len(unproven) == 1 and not has_absent:
        return unproven
    ends = _log_ends(unproven, brokers)
    if len(ends) < 2:
        return ()
    ends = _without_outdated(ends)
    return [each for each, end in ends.items() if end == max(ends.values())]


def _without_outdated(ends: Mapping[int, LogEnd]) -> dict[int, LogEnd]:
    """Omit the logs that end before one whose records are all deleted, and which has no epoch."""
    deleted_below = max([end.end_offset for end in ends.values() if end.last_epoch < 0], default=0)
    return {each: end for each, end in ends.items() if end.end_offset >= deleted_below}


def _log_ends(members: Sequence[int], brokers: Mapping[int, BrokerInfo]) -> dict[int, LogEnd]:
    return {each: end for each in members if (end := brokers[each].log_end) is not None}


def awaited_replicas(partition: PartitionImage, live: Collection[int]) -> list[int]:
    """Return the brokers that are down and have all acknowledged records of a partition."""
    return [each for each in _joined_epochs(partition) if each not in live]


def eligible_after(
    partition: PartitionImage, isr: tuple[int, ...], min_isr: int
) -> tuple[tuple[int, int], ...]:
    """Return the eligible leader replicas of a partition after its ISR has become `isr`."""
    if len(isr) >= min(min_isr, len(partition.replicas) - len(partition.adding_replicas)):
        return ()
    return tuple(
        [
            (each, epoch)
            for each, epoch in _joined_epochs(partition).items()
            if each not in isr and each in partition.replicas
        ]
    )


def _joined_epochs(partition: PartitionImage) -> dict[int, int]:
    """Return the broker epochs of the ISR and then of the eligible leader replicas, by id."""
    epochs = partition.isr_epochs or [partition.state_zxid] * len(partition.isr)
    return dict(zip(partition.isr, epochs, strict=True)) | dict(partition.eligible)
