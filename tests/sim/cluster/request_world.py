"""Random histories whose faults begin at the requests of clients, with one zkserver."""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Coroutine
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final

from duolog_cluster.sim import SimCluster, SimMachine
from duolog_cluster.sim.cluster import SimMember

from ..session_limits import drawn_session_limits
from .history import BrokerLog, History
from .paths import choose_paths
from .replays import Replays
from .transaction_wire import Answered, Fate, Request, Wire

RECOVERY_SECONDS: Final = 60
BROKER_SETTINGS: Final = {
    "broker_session_timeout_ms": 1_200,
    "group_min_session_timeout_ms": 100,
    "offsets_topic_num_partitions": 1,
    "replica_fetch_backoff_ms": 200,
    "replica_lag_time_max_ms": 1_000,
    "transaction_state_log_num_partitions": 1,
}


class RequestWorld(History, ABC):
    """A cluster whose workers send their requests over a `Wire`."""

    marked_events: Collection[str] = {"transaction_timed_out", "log_compacted", "replica_truncated"}
    recovery_s = RECOVERY_SECONDS
    cluster: SimCluster

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.rng = random.Random(f"{seed} history")
        self._seed = seed
        self.scheduler = self.world.scheduler
        self.wire = Wire()
        self._faults: list[Any] = []
        """The faults that are left: a `Fate`, or a coroutine function of a worker and a broker."""
        self._at_response: Callable[[], Coroutine[Any, Any, None]] | None = None
        """The fault that begins when the request that leaves now is answered."""
        self._is_recovering = False
        self._running_faults: list[asyncio.Task[None]] = []

    @abstractmethod
    async def _history(self) -> None:
        """Run the workers on the started cluster, and check the result."""

    @abstractmethod
    def _decide(self, request: Request) -> Fate:
        """Return what happens to a request."""

    @abstractmethod
    def _patched(self) -> AbstractContextManager[None]:
        """Change or observe the brokers during the history."""

    @abstractmethod
    def _duration(self) -> float:
        """Draw the duration of a broker's pause, in seconds."""

    @abstractmethod
    def _downtime(self) -> float:
        """Draw the time until a broker starts again, in seconds."""

    def _check_of(self, request: Request) -> Answered | None:
        """Return a check of the response to a request."""
        return None

    def pause_s(self, waited_s: float) -> float:
        return 0.03 + waited_s / 16

    def simulate(self) -> None:
        """Run the history. Raises Violation."""
        choose_paths(self.cluster, self._seed)
        self.wire.decide, self.wire.observe = self._decide, self._observe
        limits = drawn_session_limits(self._seed)
        with self.wire.installed(), self._patched(), limits, self.opened():
            self.run_steps(self._boot, self._history)

    async def run(self) -> None:
        """Simulate in another thread, because the simulation has its own event loop."""
        await asyncio.to_thread(self.simulate)

    def _spawn(
        self, work: Coroutine[Any, Any, None], machine: SimMachine | None = None
    ) -> asyncio.Task[None]:
        process = (machine or self.world.home).process
        assert process is not None
        task = process.start(work)
        self.world.home.process.post(task.add_done_callback, self._on_ended)
        return task

    def _on_ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    async def _boot(self) -> None:
        cluster = self.cluster
        cluster.start(cluster.zk_servers[0])
        await cluster.until_zk_serves()
        for member in cluster.brokers:
            member.log = BrokerLog(self, member)
            member.machine.after_callback = Replays(member).check
            self._start_broker(member)
        await cluster.until_registered()
        await self.world.sleep(0.05)

    def _slow_down(self) -> None:
        rng, cluster = self.rng, self.cluster
        self.world.network.faults.mean_jitter_us = rng.choice([100, 1_000])
        self.world.network.faults.mean_notice_ms = 20
        for member in cluster.brokers:
            member.pace.mean_work_us = rng.choice([200, 3_000])

    # ---- faults ---------------------------------------------------------------------------------

    def _inject(self, request: Request, *, share_before_response: float) -> Fate:
        """Begin the next fault: soon after a request, or when its response arrives."""
        fault, rng, brokers = self._faults.pop(), self.rng, self.cluster.brokers
        if isinstance(fault, Fate):
            self.note(f"{fault.value}: {request.api.name}")
            return fault
        (asked,) = [each for each in brokers if each.address == request.peer]
        begin = partial(fault, request.source, rng.choice([asked, rng.choice(brokers)]))
        if rng.random() < share_before_response:
            self._begin(begin)
        else:
            self._at_response = begin
        return Fate.DELIVERED

    def _observe(self, request: Request) -> Answered:
        check = self._check_of(request)
        fault, self._at_response = self._at_response, None

        def on_response(response: Any) -> None:
            if check is not None:
                check(response)
            if fault is not None and not self._is_recovering:
                self._running_faults.append(self._spawn(fault()))

        return on_response

    def _begin(self, fault: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def run() -> None:
            await self.world.sleep(self.rng.choice([0.001, 0.004, 0.012]) * self.rng.random())
            await fault()

        self._running_faults.append(self._spawn(run()))

    def _start_broker(self, broker: SimMember) -> None:
        if not broker.is_running:
            self.cluster.start(broker)
            broker.task.add_done_callback(self._on_ended)

    async def _kill_broker(self, _worker: SimMachine, broker: SimMember) -> None:
        self.note("kill", broker.name)
        self.cluster.kill(broker)
        await self._restart(broker)

    async def _pause_broker(self, _worker: SimMachine, broker: SimMember) -> None:
        if broker.is_running:
            self.note("pause", broker.name)
            self.cluster.pause(broker)
            await self.world.sleep(self._duration())
            self.cluster.resume(broker)

    async def _restart(self, broker: SimMember) -> None:
        await self.world.sleep(self._downtime())
        self._start_broker(broker)
