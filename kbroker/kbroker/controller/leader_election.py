"""Choose the leader and the ISR of a partition. Pure.

A member of the ISR is *steady* if it has been registered without interruption since it joined the
ISR. A member that has registered again was possibly restarted: the leader may not know yet that it
has to fetch the last records again. Replicas are tried in the order of the assignment.

Source: Kafka `PartitionLeaderElectionAlgorithms`; KIP-903, KIP-966.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from .metadata_image import NO_LEADER, BrokerInfo, PartitionImage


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
) -> Election:
    """Return the leader and the ISR that an existing partition should have.

    The leader stays if it is steady. Otherwise the leader is, in this order: a steady member of the
    ISR; a member that has registered again with a complete log; an eligible leader replica with a
    complete log; if `unclean`, any live replica, preferably one that was in sync and still has its
    data directory. A stopping broker leads only if no other can. Without a candidate the partition
    has no leader, and the ISR stays unchanged, because its members have all acknowledged records.

    `loses_unsynced`: the topic acknowledges records before they are synced, so a member has no
    complete log after a failure of its machine.
    """

    def unless_stopping(candidates: Sequence[int]) -> Sequence[int]:
        return [each for each in candidates if not brokers[each].is_stopping] or candidates

    steady = steady_members(partition, brokers)
    isr = unless_stopping(steady)
    if partition.leader_id in isr:
        return Election(partition.leader_id, tuple(isr))
    joined = _joined_epochs(partition)

    def with_log(members: Iterable[int], *, loses_unsynced: bool) -> Sequence[int]:
        return unless_stopping(
            [
                each
                for each in members
                if each in brokers
                and (
                    len(partition.replicas) == 1
                    or brokers[each].has_log_since(joined[each], loses_unsynced=loses_unsynced)
                )
            ]
        )

    isr = (
        isr
        or with_log(partition.isr, loses_unsynced=loses_unsynced)
        or with_log(joined, loses_unsynced=loses_unsynced)[:1]
    )
    for replica in partition.replicas:
        if replica in isr:
            return Election(replica, tuple(isr))
    if unclean:
        live = unless_stopping([each for each in partition.replicas if each in brokers])
        for replica in with_log(joined, loses_unsynced=False) or live:
            return Election(replica, (replica,), is_unclean=True)
    return Election(NO_LEADER, partition.isr)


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
