"""Decides whether clients can read and write each partition. It does no I/O.

The metadata alone can't tell, because it stands still while zkserver is down. So the verdict also
uses what each broker has answered. tests/sim/cluster/test_availability.py compares it with real
writes and reads.
"""

from collections.abc import Collection
from typing import NamedTuple

from duolog.values import PartitionDescription

from ..phrases import counted


class Partition(NamedTuple):
    """A partition with the value of `min.insync.replicas` that applies to it."""

    name: str
    state: PartitionDescription
    min_isr: int
    is_throttled: bool = False
    adding: tuple[int, ...] = ()
    """The replicas that a reassignment adds."""
    is_refused: bool = False
    """Whether its leader has failed to return its offsets."""
    is_internal: bool = False

    @property
    def is_moving(self) -> bool:
        """Whether a new replica is not in sync yet."""
        return not set(self.adding).issubset(self.state.isr)


class BrokerEvidence(NamedTuple):
    """What the brokers' own answers show, as sets of their ids."""

    serving: set[int]
    """They answer, and have opened their logs."""
    storing: set[int]
    """They run, are not fenced, and have a working disk."""
    with_zkserver: set[int]
    """They say that they reach zkserver, so they can change an ISR."""
    broken_links: set[tuple[int, int]]
    """Each follower that can't fetch, with its leader."""
    full: Collection[int] = ()
    """Their disks are full, so they give up their leaderships where they can."""


class Availability(NamedTuple):
    """What clients can do with a partition."""

    partition: Partition
    is_readable: bool
    is_writable: bool
    """With acks=all."""
    in_sync: tuple[int, ...]
    """The members of the ISR that still work."""


def availability(partition: Partition, brokers: BrokerEvidence) -> Availability:
    """Return what a read and a write would experience."""
    leader_id = partition.state.leader_id
    isr = partition.state.isr
    can_shrink_isr = leader_id in brokers.with_zkserver
    is_readable = leader_id in brokers.serving and not partition.is_refused

    linked = [replica for replica in isr if (replica, leader_id) not in brokers.broken_links]
    in_sync = [replica for replica in linked if replica in brokers.storing]

    # A write waits for the whole ISR, so a failed follower blocks it until the leader drops it.
    is_blocked = len(in_sync) < len(isr) and not can_shrink_isr
    will_fail_over = leader_id in brokers.full and can_shrink_isr
    has_min_isr = (leader_id in in_sync or will_fail_over) and len(in_sync) >= partition.min_isr
    is_writable = is_readable and has_min_isr and not is_blocked
    return Availability(partition, is_readable, is_writable, tuple(in_sync))


def outage_line(verdicts: Collection[Availability]) -> str:
    """Say how many of these partitions fail their clients; nothing if none does."""
    own = [verdict for verdict in verdicts if not verdict.partition.is_internal]
    unwritable_count = sum(not verdict.is_writable for verdict in own)
    unreadable_count = sum(not verdict.is_readable for verdict in own)
    share = f"{unwritable_count} of {counted(len(own), 'partition')}"

    clauses = []
    if unwritable_count > unreadable_count:
        reads = f", and {unreadable_count} can't be read" if unreadable_count else ""
        clauses.append(f"{share} can't take writes with acks=all{reads}")
    elif unwritable_count:
        clauses.append(f"{share} can't be read or written")
    if any(verdict.partition.is_internal and not verdict.is_writable for verdict in verdicts):
        clauses.append("groups or transactions can stall")
    return "; ".join(clauses)
