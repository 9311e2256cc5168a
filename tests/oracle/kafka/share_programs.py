"""Small applications of share groups. Each returns counts that don't depend on timing."""

import secrets
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

from duolog import Admin, NewTopic, Producer, TopicPartition
from duolog.values import NewPartitions

from .cluster_side import ClusterSide
from .share_members import Delivered, Member
from .steps import START, STOP, Step

BATCH = 5
"""Number of records in a batch, and in a poll."""
QUIET_POLLS = 8
TAKE_SECONDS = 60


class Queue:
    """A new topic and a share group of the same name, on three brokers."""

    def __init__(
        self,
        side: ClusterSide,
        admin: Admin,
        producer: Producer,
        new_member: Callable[[], Member],
    ) -> None:
        self.name = f"jobs-{secrets.token_hex(5)}"
        self.first = TopicPartition(self.name, 0)
        self.side = side
        self.admin = admin
        self.members: list[Member] = []
        self.deliveries: list[Delivered] = []
        self.failed_count = 0
        self._producer = producer
        self._new_member = new_member

    async def create(self, replicas: list[list[int]], settings: dict | None = None) -> None:
        await self.admin.create_topics([NewTopic(self.name, -1, -1, dict(enumerate(replicas)))])
        settings = {"share.auto.offset.reset": "earliest"} | (settings or {})
        await self.admin.alter_group_configs({self.name: settings})
        await self.side.apply_metadata()

    async def fill(self, partition: int, count: int) -> None:
        for _ in range(count // BATCH):
            for _ in range(BATCH):
                await self._producer.send(self.name, b"job", partition=partition)
            await self._producer.flush()

    async def reassign(self, replicas: list[int]) -> None:
        await self.admin.alter_partition_reassignments({self.first: replicas})
        await self.side.replicate(self.name)

    async def join(self, mode: str = "explicit") -> Member:
        member = self._new_member()
        await member.start(
            {
                "bootstrap.servers": f"127.0.0.1:{self.side.port}",
                "group.id": self.name,
                "max.poll.records": BATCH,
                "share.acknowledgement.mode": mode,
            }
        )
        self.members.append(member)
        return member

    async def leave(self) -> None:
        while self.members:
            await self.members.pop().close()

    async def take(self, count: int, outcome: str = "accept", commit: str = "sync") -> None:
        """Let the members poll in turn, until they have `count` more records or the time is up."""
        wanted_count = len(self.deliveries) + count
        deadline = time.monotonic() + TAKE_SECONDS
        while len(self.deliveries) < wanted_count and time.monotonic() < deadline:
            for member in self.members:
                self.deliveries += await member.poll(outcome)
                if commit == "sync":
                    self.failed_count += await member.commit()
                elif commit == "async":
                    await member.commit_later()

    async def summary(self, outcome: str = "accept") -> dict:
        """Poll a little longer to catch any extra records, and count everything."""
        for member in self.members * QUIET_POLLS:
            self.failed_count += await member.commit()
            self.deliveries += await member.poll(outcome)

        attempts = Counter(record.delivery_count for record in self.deliveries)
        return {
            "records": len({record[:2] for record in self.deliveries}),
            "by delivery count": dict(attempts),
            "failed commits": self.failed_count,
        }


async def backlog(queue: Queue, counts: list[int], mode: str, commit: str) -> dict:
    await queue.create([[1, 2]] * len(counts))
    for partition, count in enumerate(counts):
        await queue.fill(partition, count)
    outcome = "accept" if mode == "explicit" else ""
    await queue.join(mode)

    # No partition may have to wait until another is empty.
    await queue.take(max(counts) - BATCH, outcome, commit)
    served = {record.partition for record in queue.deliveries}
    await queue.take(sum(counts) - len(queue.deliveries), outcome, commit)
    return await queue.summary(outcome) | {"partitions served early": len(served)}


async def several_members(queue: Queue, replicas: list[list[int]]) -> dict:
    await queue.create(replicas)
    for partition in range(len(replicas)):
        await queue.fill(partition, 30)
    for _ in range(2):
        await queue.join()
    await queue.take(30 * len(replicas))
    return await queue.summary()


async def _take_first_batch(
    queue: Queue, outcome: str = "accept", commit: str = "sync", settings: dict | None = None
) -> None:
    await queue.create([[2, 1]], settings)
    await queue.fill(0, BATCH)
    await queue.join()
    await queue.take(BATCH, outcome, commit)


async def rejected(queue: Queue) -> dict:
    await _take_first_batch(queue, "reject")
    return await queue.summary()


async def released_up_to_the_limit(queue: Queue) -> dict:
    await _take_first_batch(queue, "release", settings={"share.delivery.count.limit": "3"})
    await queue.take(2 * BATCH, "release")
    return await queue.summary()


async def member_leaves_with_locks(queue: Queue) -> dict:
    await _take_first_batch(queue, outcome="", commit="none")
    await queue.leave()
    await queue.join()
    await queue.take(BATCH)
    return await queue.summary()


async def added_partition(queue: Queue, is_group_empty: bool) -> dict:
    await _take_first_batch(queue)
    await queue.admin.alter_group_configs({queue.name: {"share.auto.offset.reset": "latest"}})
    if is_group_empty:
        await queue.leave()

    await queue.admin.create_partitions({queue.name: NewPartitions(2, [[2, 1]])})
    await queue.side.apply_metadata()
    await queue.fill(1, 2 * BATCH)
    if is_group_empty:
        await queue.join()
    await queue.take(2 * BATCH)
    return await queue.summary()


async def same_leader(queue: Queue, replicas: list[int]) -> dict:
    await _take_first_batch(queue, commit="none")
    await queue.reassign(replicas)
    return await queue.summary()


async def _take_second_batch(queue: Queue) -> dict:
    await queue.fill(0, BATCH)
    await queue.take(BATCH)
    return await queue.summary()


async def new_leader(queue: Queue) -> dict:
    await _take_first_batch(queue)
    await queue.reassign([3, 1])
    return await _take_second_batch(queue)


async def restarted_leader(queue: Queue) -> dict:
    await _take_first_batch(queue)
    for operation in (STOP, START):
        await queue.side.operate(Step(operation, 0, {}, broker_id=2))
    return await _take_second_batch(queue)


async def reset_offsets(queue: Queue) -> dict:
    await _take_first_batch(queue)
    await queue.leave()
    await queue.admin.alter_share_group_offsets(queue.name, {queue.first: 2})
    await queue.join()
    await queue.take(BATCH - 2)
    return await queue.summary()


PROGRAMS = {
    "one partition": partial(backlog, counts=[50], mode="implicit", commit="none"),
    "two backlogs, no commits": partial(backlog, counts=[300] * 2, mode="implicit", commit="none"),
    "two backlogs, commits": partial(backlog, counts=[300] * 2, mode="implicit", commit="sync"),
    "four backlogs, async": partial(backlog, counts=[200] * 4, mode="explicit", commit="async"),
    "uneven backlogs": partial(
        backlog, counts=[5, 400, 0, 5, 20, 5], mode="explicit", commit="sync"
    ),
    "two members, one partition": partial(several_members, replicas=[[1, 2]]),
    "two members, three leaders": partial(several_members, replicas=[[1, 2], [2, 3], [3, 1]]),
    "rejected": rejected,
    "released up to the limit": released_up_to_the_limit,
    "member leaves with locks": member_leaves_with_locks,
    "partition added": partial(added_partition, is_group_empty=False),
    "partition added without members": partial(added_partition, is_group_empty=True),
    "replica added": partial(same_leader, replicas=[2, 1, 3]),
    "follower replaced": partial(same_leader, replicas=[2, 3]),
    "leader moved": new_leader,
    "offsets reset": reset_offsets,
    "leader restarted": restarted_leader,
}
EXCLUSIVE = {restarted_leader}
"""The programs that would disturb others on the same cluster."""
