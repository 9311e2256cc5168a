"""A simulated world: machines, a network, and a clock, whose random choices come from one seed.

This example runs a scenario in such a world:

    with SimWorld(seed=7) as world:
        world.run(story(world))

Here, `story` is any coroutine function that the user writes. It runs in virtual time on a simulated
machine of its own, and can start real servers and real clients on other machines. Waiting takes no
real time. The same seed gives the same events.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Callable, Coroutine
from typing import Any, Final, Self, TypeVar

from .loop import SimLoop
from .network import Network, NetworkFaults
from .process import SimMachine, SimProcess
from .scheduler import Scheduler

T = TypeVar("T")

LIMIT_S: Final = 3_600.0


class SimWorld:
    """The machines, the network, and the clock of one simulation."""

    def __init__(self, seed: int = 0, faults: NetworkFaults | None = None) -> None:
        """Create a world. `faults` are random faults of the network; by default there are none."""
        self.seed = seed
        self.rng = random.Random(f"{seed} story")
        """Source of random choices for the story."""
        self.scheduler = Scheduler()
        self._began_ms = self.scheduler.now_ms
        self.network = Network(
            self.scheduler,
            random.Random(f"{seed} network"),
            NetworkFaults(reset_rate=0.0) if faults is None else faults,
        )
        self.loop = SimLoop(self.scheduler)
        self._machines: dict[str, SimMachine] = {}
        self._trace = hashlib.blake2b(digest_size=16)
        self.failures: list[dict[str, Any]] = []
        """Exceptions that asyncio's exception handler received."""
        self.loop.set_exception_handler(self._on_failure)
        self.home = self.machine("story")
        """The machine that the story runs on."""
        self.home.boot()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all processes and close the loop. Idempotent."""
        if not self.loop.is_closed():
            for machine in self._machines.values():
                machine.kill()
            self.loop.close()

    def machine(self, name: str, *, wall_offset_ms: int = 0, clock_rate: float = 1.0) -> SimMachine:
        """Add a machine.

        `wall_offset_ms` is the error of its wall clock, `clock_rate` the speed of its monotonic
        clock relative to the true time.
        """
        assert name not in self._machines, f"there is a machine {name!r} already"
        address = len(self._machines) + 1
        made = SimMachine(self, name, address, wall_offset_ms=wall_offset_ms, clock_rate=clock_rate)
        self._machines[name] = made
        return made

    def machine_at(self, host: str) -> SimMachine:
        """Find a machine by name or IP address. Raises OSError."""
        found = self._machines.get(host)
        if found is None:
            found = next((each for each in self._machines.values() if each.ip == host), None)
        if found is None:
            raise OSError(-2, f"no machine has the name or address {host!r}")
        return found

    def machine_with(self, address: int) -> SimMachine:
        """Return the machine with an address on the simulated network."""
        return next(each for each in self._machines.values() if each.address == address)

    def run(self, story: Coroutine[Any, Any, T], *, limit_s: float = LIMIT_S) -> T:
        """Run a coroutine to its end in virtual time, and return its result.

        Raises TimeoutError after `limit_s` seconds of virtual time, NothingHappensError if every
        task waits forever, and any exception of the coroutine. If the coroutine succeeds, raises
        the first exception that a server's callback or task did not handle.
        """

        async def limited() -> T:
            async with asyncio.timeout(limit_s):
                return await story

        process = self.home.process
        assert process is not None, "the story's machine does not run"
        try:
            result = self.loop.run_until_complete(process.start(limited()))
        finally:
            story.close()
        for failure in self.failures:
            raise failure.get("exception") or RuntimeError(failure["message"])
        return result

    async def sleep(self, seconds: float) -> None:
        """Wait in virtual time, which takes no real time."""
        await asyncio.sleep(seconds)

    @property
    def elapsed_ms(self) -> int:
        """Virtual time since the world was created."""
        return self.scheduler.now_ms - self._began_ms

    # ---- what happens to the network ------------------------------------------------------------

    def cut(self, source: SimMachine, target: SimMachine) -> None:
        """Lose everything that is sent from one machine to another, and break such connections."""
        self.network.cut(source.address, target.address)

    def isolate(self, machine: SimMachine) -> None:
        """Cut all connections between a machine and the others, except the story's machine."""
        for other in self._machines.values():
            if other is not machine and other is not self.home:
                self.cut(machine, other)
                self.cut(other, machine)

    def heal(self) -> None:
        """End all cuts and stalls of the network."""
        self.network.heal_all()

    # ---- reproducibility ------------------------------------------------------------------------

    def trace(self, process: SimProcess, callback: Callable[..., object]) -> None:
        """Record the call of a callback, for processes."""
        name = getattr(callback, "__qualname__", type(callback).__qualname__)
        text = f"{self.scheduler.now_us} {process.machine.address} {name}\n"
        self._trace.update(text.encode())

    def trace_hash(self) -> str:
        """Return a hash of all calls so far. Equal histories have equal hashes."""
        return self._trace.copy().hexdigest()

    def _on_failure(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self.failures.append(context)
