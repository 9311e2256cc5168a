"""Reads which brokers have the replicas of each partition, and how large the replicas are."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from typing import Final, NamedTuple

from duolog import Admin, TopicPartition
from duolog_protocol.errors import Error

from ...operations.cluster_state import reason_of
from ...operations.throttles import is_throttled
from ..common.notices import say
from .reassignment_plan import Plan

POLL_SECONDS: Final = 0.2


class ReplicaLayout(NamedTuple):
    """The partitions of a cluster, as they will be when the running reassignments are complete."""

    racks: dict[int, str | None]
    """The running brokers."""
    replicas: Plan
    leaders: dict[TopicPartition, int]
    """Present leaders; -1 means none."""
    moving: set[TopicPartition]
    throttled_topics: set[str]

    def without(self, keys: Collection[TopicPartition]) -> ReplicaLayout:
        """Return the layout of the other partitions."""
        replicas = {key: ids for key, ids in self.replicas.items() if key not in keys}
        return self._replace(replicas=replicas, leaders={k: self.leaders[k] for k in replicas})


class Disks(NamedTuple):
    """The use of the disks of the running brokers."""

    replica_bytes: dict[tuple[TopicPartition, int], int]
    """By partition and broker."""
    usable_bytes: dict[int, int]
    """By broker; negative if unknown."""

    def partition_bytes(self) -> dict[TopicPartition, int]:
        """Return the size of the largest replica of each partition."""
        sizes: dict[TopicPartition, int] = {}
        for (key, _), size in self.replica_bytes.items():
            sizes[key] = max(size, sizes.get(key, 0))
        return sizes


async def read_layout(admin: Admin) -> ReplicaLayout:
    """Read the layout. Raises Error."""
    names = await admin.list_topics()
    # A moving partition has its old and its new replicas. Without its reassignment, it would seem
    # to have a higher replication factor, so both must come from the same broker.
    moving = await admin.list_partition_reassignments()
    topics = await admin.describe_topics(names, from_controller=True)
    moving |= await admin.list_partition_reassignments()
    states = {TopicPartition(t.name, each.partition): each for t in topics for each in t.partitions}
    replicas = {key: each.replicas for key, each in states.items()}
    for key in moving.keys() & replicas.keys():
        removed = moving[key].removing_replicas
        replicas[key] = tuple([each for each in moving[key].replicas if each not in removed])
    settings = await admin.describe_configs(names)
    return ReplicaLayout(
        {each.node_id: each.rack for each in (await admin.describe_cluster()).brokers},
        replicas,
        {key: each.leader_id for key, each in states.items()},
        moving.keys() & replicas.keys(),
        {name for name in names if is_throttled(settings[name])},
    )


async def read_disks(admin: Admin) -> Disks:
    """Ask every running broker. Raises Error."""
    disks = Disks({}, {})
    for broker_id, directories in (await admin.describe_log_dirs()).items():
        free = [each.usable_bytes for each in directories]  # Apache Kafka can have several
        disks.usable_bytes[broker_id] = sum(free) if free and min(free) >= 0 else -1
        for each in directories:
            if each.error is not None:
                raise Error(f"broker {broker_id} cannot use its data directory: {each.error}")
            for key, size, _ in each.replicas:
                disks.replica_bytes[key, broker_id] = size
    return disks


async def retried[T](work: Callable[[], Awaitable[T]], seconds: float) -> T:
    """Repeat work after retriable errors, such as a failover. Raises Error.

    `seconds` count from the first error, because a broker that hangs uses a whole request timeout.
    """
    loop, said = asyncio.get_running_loop(), ""
    end = math.inf
    while True:
        try:
            return await work()
        except Error as error:
            if not error.retriable or loop.time() > end:
                raise
            end = min(end, loop.time() + seconds)
            if (text := f"waiting for the brokers: {reason_of(error)}") != said:
                say(said := text)
        await asyncio.sleep(POLL_SECONDS)
