"""A group of `cluster_chaos` whose members come and go, most of them with the consumer protocol.

No partition may have two owners. The timeouts exceed all faults, so the group removes no member
that still runs, and every overlap is a violation.
"""

import asyncio
import random
import time
from collections import Counter
from typing import Final

from duolog import Consumer, TopicPartition
from duolog.client_config import arguments_of
from tests.harness.waits import wait
from tests.sim.cluster.transaction_ledger import require

from .broker_clients import stop_client
from .cluster_clients import REQUEST_MS

SESSION_MS: Final = 20_000
MEMBERS: Final = 3
FLAGS: Final = (
    "--group-consumer-heartbeat-interval-ms",
    "300",
    "--group-consumer-session-timeout-ms",
    str(SESSION_MS),
)


class _Listener:
    def __init__(self, group: ChangingGroup) -> None:
        self.group = group
        self.owned: set[TopicPartition] = set()

    def on_partitions_assigned(self, partitions: set[TopicPartition]) -> None:
        if self in self.group.members:
            for other in self.group.members:
                if other is not self:
                    self.group.overlaps |= partitions & other.owned
            self.group.counts["partitions taken"] += len(partitions)
        self.owned |= partitions

    async def on_partitions_revoked(self, partitions: set[TopicPartition]) -> None:
        await wait(0.4)  # longer than a heartbeat of the next owner
        self.owned -= partitions

    def on_partitions_lost(self, partitions: set[TopicPartition]) -> None:
        self.owned -= partitions


class ChangingGroup:
    """Records which member owns which partition."""

    def __init__(self, topic: str, partitions: int, seed: int) -> None:
        self.name = f"{topic}-changing"
        self.members: list[_Listener] = []
        self.overlaps: set[TopicPartition] = set()
        self.counts: Counter[str] = Counter()
        self._topic, self._partitions = topic, partitions
        self._rng = random.Random(seed)
        self._is_changing = True

    async def work(self, settings: dict[str, str]) -> None:
        """Run the members until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(MEMBERS):
                tasks.create_task(self._come_and_go(settings))

    async def _come_and_go(self, settings: dict[str, str]) -> None:
        while True:
            protocol = self._rng.choice(["consumer", "consumer", "classic"])
            member = Consumer(
                **arguments_of(settings),
                group_id=self.name,
                group_protocol=protocol,
                partition_assignment_strategy="cooperative-sticky",
                enable_auto_commit=False,
                session_timeout_ms=SESSION_MS,
                heartbeat_interval_ms=300,
                request_timeout_ms=REQUEST_MS,
            )
            listener = _Listener(self)
            member.subscribe([self._topic], listener=listener)
            self.members.append(listener)
            try:
                await member.start(timeout=60)
                self.counts[f"members with the {protocol} protocol"] += 1
                end = time.monotonic() + self._rng.uniform(2, 12)
                while time.monotonic() < end or not self._is_changing:
                    await member.getmany(timeout_ms=500)
            finally:
                self.members.remove(listener)
                await stop_client(member)

    async def check(self, seconds: float) -> None:
        """Wait until each partition has an owner. Raises Violation."""
        self._is_changing = False
        deadline = time.monotonic() + seconds
        while True:
            require(not self.overlaps, "OneOwner", self.name, self.overlaps)
            owned = [each.owned for each in self.members]
            if sum(map(len, owned)) == self._partitions and all(owned):
                return
            require(time.monotonic() < deadline, "Progress", self.name, owned)
            await wait(0.2)
