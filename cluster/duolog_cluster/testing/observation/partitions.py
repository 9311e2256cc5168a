"""Lets a test look up a partition's leader, wait for its ISR, or move its leader.

The methods wait until all serving brokers agree on the state of the partition.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from duolog import Admin, TopicPartition
from duolog_protocol.errors import Error
from kbroker.controller.pure.leader_election import isr_with_current_epoch
from kbroker.metadata.metadata_image import MetadataImage, PartitionImage

from ..member import POLL_SECONDS, SERVE_SECONDS, Member, find_member, serving


class Partitions:
    """Waits for leaders and replicas, and moves leaders."""

    def __init__(self, brokers: Sequence[Member], new_admin: Callable[[], Admin]) -> None:
        self._brokers = brokers
        self._new_admin = new_admin

    async def leader(
        self, topic: str, partition: int = 0, *, timeout: float = SERVE_SECONDS
    ) -> Member:
        """Return the broker that leads a partition. Waits for a failover that is in progress.

        Raises Error if the partition does not exist, or has no leader after `timeout` seconds.
        """
        (state,) = await self._until(topic, partition, timeout, "a leader")
        return serving(self._brokers)[state.leader_id]

    async def wait_isr(
        self,
        topic: str,
        partition: int | None = None,
        *,
        size: int | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> None:
        """Wait until exactly `size` replicas are in sync; by default, all replicas.

        Without `partition`, this applies to each partition of the topic. Raises Error if the
        partition does not exist, and after `timeout` seconds.
        """

        def is_reached(state: PartitionImage) -> bool:
            wanted = len(state.replicas) if size is None else size
            return len(self._in_sync(state)) == len(state.isr) == wanted

        goal = f"{'all' if size is None else size} replicas in sync"
        await self._until(topic, partition, timeout, goal, is_reached)

    async def move_leader(
        self,
        topic: str,
        partition: int = 0,
        *,
        to: Member | str | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> Member:
        """Make a broker the preferred and the actual leader of a partition, and return it.

        `to` must have a replica; None means any other replica that is in sync. Raises Error if
        there is no such broker, or if a step takes over `timeout` seconds.
        """
        (state,) = await self._until(topic, partition, timeout, "a leader")
        by_id = serving(self._brokers)
        running = [each for each in state.replicas if each in by_id]
        if to is None:
            others = [each for each in (*self._in_sync(state), *running) if each != state.leader_id]
            if not others:
                raise Error(f"{topic}-{partition} has no other running replica: use more brokers")
            to = by_id[others[0]]
        to = find_member(to, self._brokers)
        if to not in [by_id[each] for each in running]:
            names = ", ".join(by_id[each].name for each in running)
            raise Error(f"{to.name} has no running replica of {topic}-{partition}: use {names}")
        new_id, key = to.broker_id, TopicPartition(topic, partition)
        until = partial(self._until, topic, partition, timeout)
        replicas = sorted(state.replicas, key=lambda each: each != new_id)
        async with self._new_admin() as admin:
            await admin.alter_partition_reassignments({key: replicas}, timeout=timeout)
            await until(
                f"{to.name} in sync",
                lambda now: now.replicas[0] == new_id and new_id in self._in_sync(now),
            )
            await admin.elect_leaders([key], timeout=timeout)
        await until(f"{to.name} as leader", lambda now: now.leader_id == new_id)
        return to

    def images(self) -> list[MetadataImage]:
        """Return the metadata of each broker that is neither stopped, paused nor isolated."""
        return [each.control.image for each in serving(self._brokers).values()]

    async def until_known(self, topic: str, timeout: float) -> None:
        """Wait until all serving brokers know a new topic, and its leaders. Raises Error."""
        end = asyncio.get_running_loop().time() + timeout
        while asyncio.get_running_loop().time() < end:
            if any(topic in each.topics for each in self.images()):
                break
            await asyncio.sleep(POLL_SECONDS)
        await self._until(topic, None, timeout, "leaders")

    def _in_sync(self, state: PartitionImage) -> tuple[int, ...]:
        """Return the ISR without brokers whose failure or restart it does not show yet."""
        registrations = {
            broker_id: own
            for broker_id, each in serving(self._brokers).items()
            if (own := each.control.image.brokers.get(broker_id)) is not None
        }
        return isr_with_current_epoch(state, registrations)

    async def _until(
        self,
        topic: str,
        partition: int | None,
        timeout: float,
        goal: str,
        is_reached: Callable[[PartitionImage], bool] = lambda _: True,
    ) -> list[PartitionImage]:
        """Wait until all serving brokers know the same states, with a leader and the goal."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        name = f"topic {topic!r}" if partition is None else f"partition {topic}-{partition}"
        while True:
            views = [_partitions(image, topic, partition) for image in self.images()]
            if not any(views):
                raise Error(f"no running broker knows {name}: create it, or restart a broker")
            pending = [
                state
                for number, state in max(views, key=len).items()
                if any(view.get(number) != state for view in views)
                or state.leader_id not in self._in_sync(state)
                or not is_reached(state)
            ]
            if not pending:
                return list(views[0].values())
            if loop.time() >= end:
                found = describe_partition(pending[0])
                raise Error(f"{name} does not have {goal} after {timeout:g} s: {found}")
            await asyncio.sleep(POLL_SECONDS)


def describe_partition(state: PartitionImage) -> str:
    """Return the leader and the replicas of a partition as text."""
    return f"leader {state.leader_id}, replicas {list(state.replicas)}, in sync {list(state.isr)}"


def _partitions(image: MetadataImage, topic: str, number: int | None) -> dict[int, PartitionImage]:
    """Return one partition of a topic, or with None all of them; empty if it is unknown."""
    found = image.topics[topic].partitions if topic in image.topics else {}
    return {each: state for each, state in found.items() if number in (None, each)}
