"""Histories of planned changes of leader: alone, and with a fault in the middle of each.

Both worlds check the invariants of `world`. Without faults, one more must hold:

    StoredOnce    every record is committed exactly once, also with acks=1 or without idempotence

The exception is acks=all without idempotence once the ISR has been below `min.insync.replicas`. As
in Kafka, a pending write then fails although it is stored, and its producer sends it again.
"""

import asyncio
from collections import Counter

from duolog import NewTopic, TopicPartition
from duolog_cluster.sim.cluster import SimMember

from .stage import IDS, Stage
from .world import ClusterWorld


async def elect(stage: Stage, key: TopicPartition, replicas: list[int]) -> None:
    """Reorder the replicas of a partition, and elect the first one."""
    await stage.admin.alter_partition_reassignments({key: replicas})
    await stage.admin.elect_leaders([key])


class HandoverWorld(ClusterWorld):
    """Each fault strikes within milliseconds of a handover's start."""

    async def _before_fault(self) -> None:
        stage = self.stage
        if self.rng.random() < 0.3:
            self._stop()
        else:
            self._move_leader()
        await self._send()

        for _ in range(100):
            await stage.world.sleep(0.002 * self.rng.random())
            servers = [member.server for member in stage.cluster.brokers if member.server]
            if any(server.replicas.table.handovers for server in servers):
                stage.note("fault during a handover")
                return

    def _move_leader(self) -> None:
        key = self.rng.choice(self.stage.keys)
        ledger = self.stage.observer.history_of(key)[-1]
        replicas = sorted(ledger.replicas, key=lambda member: member == ledger.state.leader_id)
        self.stage.request("move leader", lambda: elect(self.stage, key, replicas))


class PlannedWorld(HandoverWorld):
    """Stops, elections and reassignments overlap under a steady load, and nothing fails."""

    async def _prepare(self) -> None:
        rng, stage = self.rng, self.stage
        configs = {"durability": rng.choice(["fsync", "replicated"])}
        replicas = {number: rng.sample(IDS, 3) for number in range(2)}
        await stage.create(NewTopic("t", replica_assignments=replicas, topic_configs=configs))

        await stage.clients.add_producer("idempotent")
        await stage.clients.add_producer("all", is_idempotent=False)
        await stage.clients.add_producer("one", acks=1)
        await stage.clients.add_consumer(is_member=rng.random() < 0.3)

    async def _history(self) -> None:
        rng, stage = self.rng, self.stage
        stage.world.network.faults.mean_jitter_us = rng.choice([100, 300, 2_000])
        for member in stage.cluster.brokers:
            member.pace.mean_work_us = rng.choice([200, 2_000, 5_000])

        operations = [self._move_leader, self._reassign, self._restart_one] * 2
        for _ in range(rng.randint(2, 3)):
            await self._load(3)
            rng.choice([*operations, self._restart_all])()
            await self._load(rng.randint(2, 10))

        await asyncio.gather(*self._ends)
        await stage.recover()
        self._check_stored_once()

    async def _load(self, count: int) -> None:
        for _ in range(count):
            await self._send()
            await self.stage.world.sleep(0.006 * self.rng.random())

    def _restart_one(self) -> None:
        self._ends.append(self.stage.spawn(self._restart(self._victim())))

    def _restart_all(self) -> None:
        for member in self.stage.cluster.brokers:
            self._ends.append(self.stage.spawn(self._restart(member)))

    async def _restart(self, member: SimMember) -> None:
        if member.is_running and not member.stopping.is_set():
            self.stage.stop(member)
            await self.stage.until("StopEnds", lambda: member.is_running)
            self.stage.start(member)

    def _check_stored_once(self) -> None:
        for key in self.stage.keys:
            ledger = self.stage.observer.current[key]
            copies = Counter(ledger.values)
            for value in self.stage.clients.acknowledged[key]:
                may_repeat = ledger.has_been_below_min_isr and value.startswith(b"all ")
                if not copies[value] or (copies[value] > 1 and not may_repeat):
                    raise ledger.violation("StoredOnce", f"{value!r} has {copies[value]} copies")
