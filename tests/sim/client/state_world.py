"""Random histories of `Processor`s that keep totals, under kills, zombies and failovers.

A plain model replays the input. Each record's amount is its own power of two within its key, so
a total shows exactly which records it has counted.

    Exact     the output of each key is the model's sequence of totals and lists, each once
    Restored  a new processor's state is the model's
    Progress  once the faults have ended, all records are handled in time
"""

import asyncio
import json
import logging
import random
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest import mock

from duolog import Error, NewTopic, Processor, read
from duolog.brokers.client_core import ClientCore
from duolog.brokers.cluster_client import ClusterClient
from duolog_cluster.sim import SimCluster, SimMachine
from duolog_cluster.sim.cluster import SimMember
from tests.sim.cluster.request_world import BROKER_SETTINGS, RECOVERY_SECONDS, RequestWorld
from tests.sim.cluster.transaction_ledger import require
from tests.sim.cluster.transaction_wire import Fate, Request

CLUSTER_SHARE: Final = 4
"""One of this many seeds has three brokers instead of one."""
KEYS: Final = (b"anna", b"ben", b"cleo", b"dan")


class HandlerError(Exception):
    """A handler fails after it has changed the state and sent its output."""


def _unless_killed(stop: Any) -> Any:
    """The simulator kills a process by closing its coroutines, which then must not await."""

    async def guarded(*arguments: Any, **options: Any) -> None:
        if not isinstance(sys.exception(), GeneratorExit):
            await stop(*arguments, **options)

    return guarded


class StateWorld(RequestWorld):
    """One seeded history of a group of processors."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._size = 1 if (seed + 1) % CLUSTER_SHARE else 3
        self.cluster = SimCluster(
            self.world,
            zk=1,
            brokers=self._size,
            zk_settings={"preallocate_bytes": 4096},
            broker_settings={
                **BROKER_SETTINGS,
                "group_initial_rebalance_delay_ms": 0,
                "offsets_topic_replication_factor": self._size,
                "transaction_state_log_replication_factor": self._size,
                "transaction_state_log_min_isr": 1,
            },
        )
        kinds = [Fate.RESPONSE_LOST, self._kill_broker, self._kill, self._freeze, self._add]
        self._faults = self.rng.choices(kinds, k=self.rng.randint(2, 6))
        self._programs: dict[SimMachine, tuple[Processor, asyncio.Task[None]]] = {}
        self._expected: dict[bytes, list[Any]] = defaultdict(list)
        self._is_calm = False

    @contextmanager
    def _patched(self) -> Iterator[None]:
        with (
            mock.patch.object(logging.getLogger("duolog"), "disabled", True),
            mock.patch.object(ClientCore, "stop", _unless_killed(ClientCore.stop)),
            mock.patch.object(ClusterClient, "stop", _unless_killed(ClusterClient.stop)),
        ):
            yield

    def _duration(self) -> float:
        return self.rng.choice([0.1, 1.0, 3.0])

    _downtime = _duration

    def _decide(self, request: Request) -> Fate:
        is_in_commit = request.api.name in ("Produce", "TxnOffsetCommit", "EndTxn")
        chance = 0.2 if is_in_commit else 0.01
        if self._faults and request.source in self._programs and self.rng.random() < chance:
            return self._inject(request, share_before_response=0.5)
        return Fate.DELIVERED

    def _connection(self) -> dict[str, Any]:
        rng = random.Random(self.rng.getrandbits(64))
        return {"bootstrap_servers": self.cluster.bootstrap_servers, "rng": rng}

    # ---- the history ----------------------------------------------------------------------------

    async def _history(self) -> None:
        rng = self.rng
        async with self.cluster.admin() as admin:
            count = rng.randint(1, 3)
            await admin.create_topics([NewTopic(name, count, self._size) for name in ("in", "out")])
        self._slow_down()
        await self._add()
        for _ in range(rng.randint(4, 7)):
            await self._send(rng.choices(KEYS, k=rng.randint(1, 8)))
            await self.world.sleep(rng.choice([0.05, 0.5, 2]))
            living = self._living()
            if living and rng.random() < 0.2:
                self.note("stopped")
                machine = rng.choice(living)
                self._spawn(self._programs[machine][0].stop(), machine)
            if not living or rng.random() < 0.3:
                await self._add()

        self._faults.clear()
        self._at_response, self._is_calm = None, True
        while self._running_faults:
            await self._running_faults.pop()
        await self._add()
        await self._until_exact("Exact")

        for machine in self._living():
            await self._kill(machine)
        await self._add()
        await self._send(list(KEYS))
        await self._until_exact("Restored")

    def _living(self) -> list[SimMachine]:
        return [machine for machine, (_, task) in self._programs.items() if not task.done()]

    async def _send(self, keys: list[bytes]) -> None:
        async with self.cluster.producer() as producer:
            for key in keys:
                number = len(self._expected[key])
                await producer.send("in", b"%d" % number, key)
                self._expected[key].append([2 ** (number + 1) - 1, list(range(number + 1))[-3:]])

    async def _until_exact(self, invariant: str) -> None:
        began_ms = self.world.elapsed_ms
        while True:
            found = defaultdict(list)
            async for record in read("out", clock=self.world.home.clock, **self._connection()):
                found[record.key].append(json.loads(record.value))
            for key, values in found.items():
                require(values == self._expected[key][: len(values)], invariant, (key, values))
            if found == self._expected:
                return
            is_in_time = self.world.elapsed_ms - began_ms < RECOVERY_SECONDS * 1000
            require(is_in_time, "Progress", (found, self._expected))
            await self.world.sleep(2)

    # ---- faults ---------------------------------------------------------------------------------

    async def _add(self, *_where: Any) -> None:
        machine = self.world.machine(f"processor {len(self._programs) + 1}")
        machine.boot()
        processor = Processor(
            "in",
            group_id="totals",
            value_deserializer=int,
            value_serializer=json.dumps,
            session_timeout_ms=2_000,
            heartbeat_interval_ms=500,
            transaction_timeout_ms=3_000,
            request_timeout_ms=3_000,
            clock=machine.clock,
            **self._connection(),
        )
        self._programs[machine] = processor, self._spawn(self._program(processor), machine)

    async def _kill(self, machine: SimMachine, _broker: SimMember | None = None) -> None:
        self.note("killed")
        machine.kill()
        self._programs[machine] = self._programs[machine][0], self._spawn(self.world.sleep(0))

    async def _freeze(self, machine: SimMachine, _broker: SimMember) -> None:
        """A frozen member wakes up as a zombie, perhaps in the middle of its transaction."""
        if machine in self._living():
            self.note("zombie")
            machine.pause()
            await self.world.sleep(self.rng.choice([1, 2.5, 6]))
            machine.resume()

    # ---- the program ----------------------------------------------------------------------------

    async def _program(self, processor: Processor) -> None:
        async def handle(record: Any, state: Any, send: Any) -> None:
            total = state[record.key] = state.get(record.key, 0) + 2**record.value
            recent = state.setdefault((record.key, "recent"), [])
            recent.append(record.value)
            del recent[:-3]
            send("out", [total, recent], record.key)
            if not self._is_calm:
                await self.world.sleep(rng.choices([0, 0.05, 0.7, 3], [12, 4, 2, 0.5])[0])
                if rng.random() < 0.02:
                    raise HandlerError

        rng = random.Random(self.rng.getrandbits(64))
        try:
            await processor.start()
        except Error as error:
            require(error.retriable or not self._is_calm, "Progress", error)
            return
        try:
            await processor.run(handle)
        except HandlerError:
            self.note("exception")
