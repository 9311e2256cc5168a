"""A simulated world: machines, a network, and a clock, whose random choices come from one seed.

This example runs a scenario in such a world:

    with SimWorld(seed=7) as world:
        world.run(story(world))

Here, `story` is any coroutine function that the user writes. It runs in virtual time on a simulated
machine of its own, and can start real servers and real clients on other machines. Waiting takes no
real time. The same seed gives the same events.

A machine owns everything that outlives a process: an address, a disk, and clocks. A process owns
tasks, ports, and connections. It is running, paused (SIGSTOP), or ended. It ends between two of its
callbacks, as SIGKILL ends a process between two system calls.
"""

import asyncio
import contextlib
import contextvars
import hashlib
import random
import warnings
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple, Self

from .disk import SimDisk
from .loop import PROCESS, Call, SimLoop
from .network import Link, Network, NetworkFaults
from .process_parts import SimClock
from .scheduler import Scheduler
from .streams import Accepted, Open, SimListener, SimTransport

LIMIT_S: Final = 3_600.0
FIRST_PORT: Final = 40_000
"""First port number that is assigned automatically."""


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

    def run[T](self, story: Coroutine[Any, Any, T], *, limit_s: float = LIMIT_S) -> T:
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


class SimMachine:
    """A machine; create it with `SimWorld.machine`."""

    def __init__(
        self, world: SimWorld, name: str, address: int, *, wall_offset_ms: int, clock_rate: float
    ) -> None:
        self.world = world
        self.name = name
        self.address = address
        """Address on the simulated network."""
        self.ip = f"10.0.{address // 256}.{address % 256}"
        self.clock = SimClock(world.scheduler, wall_offset_ms, clock_rate)
        self.disk = SimDisk(random.Random(f"{world.seed} disk {name}"))
        self.process: SimProcess | None = None
        """The current process; None if there is none."""
        self.life_count = 0
        self.after_callback: Callable[[], None] | None = None
        """Called after each callback of the machine's process, for example to check invariants."""

    def boot(self) -> SimProcess:
        """Start a process. The previous one must have ended."""
        assert self.process is None, f"{self.name} runs already"
        self.life_count += 1
        self.process = SimProcess(self)
        return self.process

    def kill(self) -> None:
        """Kill the process (SIGKILL). The page cache keeps its data; its connections are closed."""
        self._end(power_lost=False)

    def lose_power(self, *, lose_unsynced: bool = False) -> None:
        """Switch the machine off. It loses some of the unsynced data, or all with `lose_unsynced`.

        Its peers learn later that their connections are broken, or never
        (`NetworkFaults.silent_rate`).
        """
        self._end(power_lost=True, lose_unsynced=lose_unsynced)

    def replace_disk(self) -> None:
        """Switch the machine off and give it an empty disk."""
        self.lose_power()
        rng = random.Random(f"{self.world.seed} disk {self.name} {self.life_count}")
        self.disk = SimDisk(rng, checks_open_files=self.disk.checks_open_files)

    def pause(self) -> None:
        """Pause the process (SIGSTOP)."""
        assert self.process is not None, f"{self.name} does not run"
        self.process.is_paused = True

    def resume(self) -> None:
        """Continue a paused process (SIGCONT); do nothing if none is paused."""
        if self.process is not None:
            self.process.resume()

    def _end(self, *, power_lost: bool, lose_unsynced: bool = False) -> None:
        process, self.process = self.process, None
        if process is not None:
            self.world.network.detach(self.address, power_lost=power_lost)
            if power_lost:
                self.disk.crash(lose_unsynced=lose_unsynced)
            else:
                self.disk.kill()
            process.end()
        elif power_lost:
            self.disk.crash(lose_unsynced=lose_unsynced)


class _Dial(NamedTuple):
    """A connection attempt that has no answer yet."""

    factory: Callable[[], asyncio.BaseProtocol]
    port: int
    opened: asyncio.Future[tuple[SimTransport, asyncio.BaseProtocol]]


class SimProcess:
    """A process, from its start to its end. Implements `Endpoint` of the network."""

    def __init__(self, machine: SimMachine) -> None:
        self.machine = machine
        self.world = machine.world
        self.loop: SimLoop = machine.world.loop
        self.is_over = False
        self.is_paused = False
        self.rng = random.Random(f"{self.world.seed} {machine.name} {machine.life_count}")
        self.listeners: dict[int, SimListener] = {}
        self.transports: dict[Link, SimTransport] = {}
        self._opening: dict[Link, _Dial] = {}
        """Links whose other end has not accepted the connection yet."""
        self._next_port = FIRST_PORT
        self._held: deque[tuple[Call, contextvars.Context]] = deque()
        """Callbacks that became due while the process was paused."""
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._context = contextvars.Context()
        self._context.run(PROCESS.set, self)
        self.world.network.attach(machine.address, self)

    # ---- tasks and callbacks --------------------------------------------------------------------

    def start[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a task of this process.

        When the process ends, the task is neither cancelled nor finished: it never runs again.
        """
        return self.loop.create_task(coroutine, context=self._context.copy())

    def later(self, delay_us: int, callback: Callable[[], object]) -> None:
        """Run a callback in this process after a delay."""
        self.loop.call_later(delay_us / 1e6, callback)

    def post(self, callback: Callable[..., object], *args: Any) -> None:
        """Run a callback in this process, in the next turn of the loop."""
        self.loop.call_soon(callback, *args, context=self._context)

    def run(self, call: Call) -> None:
        """Run a callback for the loop; a paused process runs it later, an ended one never."""
        if self.is_over:
            return
        if self.is_paused or self._held:
            self._held.append((call, contextvars.copy_context()))
            return
        self._call(call)

    def _call(self, call: Call) -> None:
        self.world.trace(self, call.callback)
        call.callback(*call.args)
        if self.machine.after_callback is not None:
            self.machine.after_callback()

    def resume(self) -> None:
        """Continue after a pause. The callbacks that became due meanwhile run first, in order."""
        if self.is_paused and not self.is_over:
            self.is_paused = False
            self.loop.call_soon(self._catch_up, context=contextvars.Context())

    def _catch_up(self) -> None:
        while self._held and not self.is_paused and not self.is_over:
            call, context = self._held.popleft()
            if call.handle is not None and call.handle.cancelled():
                continue
            try:
                context.run(self._call, call)
            except Exception as error:
                self.loop.call_exception_handler(
                    {"message": "a callback failed", "exception": error}
                )

    def owns(self, task: asyncio.Task[Any]) -> None:
        """Register a task of this process, for the loop."""
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop, context=contextvars.Context())

    def end(self) -> None:
        """End the process for SimMachine: none of its callbacks runs any more."""
        self.is_over = True
        self._held.clear()
        self.listeners.clear()
        for transport in self.transports.values():
            transport.forget()
        self.transports.clear()
        tasks, self._tasks = list(self._tasks), {}
        # Closing a coroutine runs its `finally` blocks. They must not change the disk or the
        # network.
        with self.machine.disk.turned_off(), warnings.catch_warnings(action="ignore"):
            for task in tasks:
                if (coroutine := task.get_coro()) is not None:
                    with contextlib.suppress(BaseException):
                        self._context.copy().run(coroutine.close)

    # ---- connections ----------------------------------------------------------------------------

    @property
    def ip(self) -> str:
        """The IP address of this process's machine."""
        return self.machine.ip

    def resolve(self, host: str) -> str:
        """Return the IP address of a simulated machine. Raises OSError."""
        return self.world.machine_at(host).ip

    def listen(self, factory: Callable[[], asyncio.BaseProtocol], port: int) -> SimListener:
        """Listen on a port; 0 means any free port. Raises OSError."""
        port = port or self._new_port()
        if port in self.listeners:
            raise OSError(98, f"address already in use: {self.machine.ip}:{port}")
        listener = self.listeners[port] = SimListener(self, factory, port)
        return listener

    async def connect(
        self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int
    ) -> tuple[SimTransport, asyncio.BaseProtocol]:
        """Open a connection. Raises OSError."""
        target = self.world.machine_at(host).address
        dial = _Dial(factory, port, self.loop.create_future())
        self.world.network.dial(self.machine.address, target, dial)
        return await dial.opened

    def _new_port(self) -> int:
        self._next_port += 1
        return self._next_port

    def _opened(self, link: Link) -> None:
        dial: _Dial = link.token
        if dial.opened.done():  # the caller was cancelled or its attempt failed
            link.close()
            return
        self._opening[link] = dial
        link.send(Open(dial.port, self._new_port()))

    def _received(self, link: Link, message: Any) -> None:
        transport = self.transports.get(link)
        if transport is not None:
            transport.receive(message)
        elif isinstance(message, Open):
            self._accept(link, message)
        elif isinstance(message, Accepted) and link in self._opening:
            dial = self._opening.pop(link)
            if dial.opened.done():
                link.close()
                return
            own = (self.machine.ip, FIRST_PORT)
            made = self._made(link, dial.factory(), own, dial.port)
            dial.opened.set_result(made)

    def _accept(self, link: Link, opening: Open) -> None:
        listener = self.listeners.get(opening.port)
        if listener is None or not listener.is_serving():
            link.close()
            return
        link.send(Accepted())
        own = (self.machine.ip, opening.port)
        self._made(link, listener.factory(), own, opening.source_port)

    def _made(
        self, link: Link, protocol: asyncio.BaseProtocol, own: tuple[str, int], peer_port: int
    ) -> tuple[SimTransport, asyncio.BaseProtocol]:
        peer = (self.world.machine_with(link.peer_address).ip, peer_port)
        transport = self.transports[link] = SimTransport(self, link, protocol, own, peer)
        transport.start()
        return transport, protocol

    def _lost(self, link: Link) -> None:
        transport = self.transports.get(link)
        if transport is not None:
            transport.end()
        elif link in self._opening:
            _refuse(self._opening.pop(link))

    # ---- the network's endpoint -----------------------------------------------------------------

    def link_opened(self, link: Link, dialled: bool) -> None:
        """See Endpoint."""
        if dialled:
            self.post(self._opened, link)

    def dial_failed(self, target: _Dial) -> None:
        """See Endpoint."""
        self.post(_refuse, target)

    def message_received(self, link: Link, message: Any) -> None:
        """See Endpoint."""
        self.post(self._received, link, message)

    def link_lost(self, link: Link) -> None:
        """See Endpoint."""
        self.post(self._lost, link)

    def datagram_received(self, source: int, message: Any) -> None:
        """See Endpoint. Simulated processes send no datagrams."""


def _refuse(dial: _Dial) -> None:
    if not dial.opened.done():
        dial.opened.set_exception(ConnectionRefusedError(111, "connection refused"))
