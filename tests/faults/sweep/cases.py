"""Runs the cases of the programs, many at a time, on one cluster.

Each running case has a *slot*: a source, an output, and one partition of each coordinator's topic.
A case can thus move its leaders without disturbing the others. Cases that restart a broker wait
for each other at their requests, and share the restarts.

Clients have rare races, and a busy machine adds delays. So a case that has failed or hung without
harm to data is repeated alone afterwards, and counts only if it goes wrong again.
"""

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Final, NamedTuple

from duolog_cluster.testing.faults.exchange import Exchange, SeenRequest
from duolog_cluster.testing.member import Member
from tests.harness.waits import until, wait

from .clients import Client, Hosts
from .faults import RESTARTS, faults_at
from .injection import Case, Injector
from .outcomes import Harm, Violation
from .programs import INPUTS_COUNT, value_of
from .stage import Output, Run, Stage, new_stage

_GATHERING_SECONDS: Final = 10
"""Maximum time for which a restart waits for more cases."""
REPETITIONS_COUNT: Final = 5
_PROBES_COUNT: Final = 5
_MAX_PROBE_SECONDS: Final = 0.2
"""Time within which the event loop of the brokers must turn `_PROBES_COUNT` times."""


class Result(NamedTuple):
    case: Case | None
    """None for the run without a fault."""
    run: Run
    positions: dict[str, SeenRequest]
    has_hit: bool
    violations: list[Violation]
    is_rare: bool = False
    """Whether the case has passed all its repetitions."""

    def unexplained(self) -> set[Harm]:
        """Return the harms that no known bug of the client explains."""
        return {each.harm for each in self.violations if not self.run.known_bug(each)}

    def needs_repetition(self) -> bool:
        """Return whether the case has failed or hung for no known reason, without harm to data."""
        harms = self.unexplained()
        return bool(harms) and harms <= {Harm.FAILED, Harm.HUNG}


class _Slot(NamedTuple):
    number: int
    output: Output


class _SharedRestarts:
    """The restarts of one group of cases."""

    def __init__(self) -> None:
        self.brokers: list[Member] = []
        """One for each case that has reached its position."""
        self.is_over = asyncio.Event()

    async def request(self, broker: Member) -> bool:
        """Wait for the restarts. Returns false if the case has come too late for them."""
        if self.is_over.is_set():
            return False
        self.brokers.append(broker)
        await self.is_over.wait()
        return True


class Sweep:
    """The cases of one client."""

    def __init__(self, client: Client, slots_count: int) -> None:
        self._client = client
        self._slots_count = slots_count
        self._hosts = Hosts()
        self._slots: asyncio.Queue[_Slot] = asyncio.Queue()
        self._names = (f"case{number}" for number in itertools.count())
        self._injectors: dict[str, Injector] = {}
        self._admission = asyncio.Lock()
        self._restarts = _SharedRestarts()
        self._stage: Stage

    @asynccontextmanager
    async def started(self) -> AsyncIterator[None]:
        """Run the cluster during a block."""
        numbers = range(self._slots_count)
        partitions_count = self._client.partitions_count
        topics = {f"source{number}": 1 for number in numbers}
        topics |= {f"output{number}": partitions_count for number in numbers}
        stage = new_stage(topics, self._slots_count, self._on_request)
        async with stage as self._stage, aclosing(self._hosts):
            for number in numbers:
                self._slots.put_nowait(_Slot(number, Output(f"output{number}", partitions_count)))
                for offset in range(INPUTS_COUNT + 1):
                    await self._stage.cluster.produce(f"source{number}", value_of(offset))
            await self._stage.create_coordinators()
            yield

    async def run_program(
        self,
        program: str,
        select: Callable[[list[Case]], list[Case]],
        report: Callable[[Result], None],
    ) -> None:
        """Run a program without a fault, and then the selected ones of its cases."""

        async def run_and_report(case: Case) -> None:
            result = await self._run_case(program, case)
            if result.needs_repetition():
                doubtful.append(result)
            else:
                report(result)

        doubtful: list[Result] = []
        clean = await self.run_alone(program, None)
        if clean.needs_repetition():
            report(await self.repeated(program, clean))
            clean = await self.run_alone(program, None)  # for the positions of a whole run
        report(clean)
        cases = select(
            [
                Case(position, fault)
                for position, request in clean.positions.items()
                for fault in faults_at(request, program, self._client.group_protocol)
            ]
        )

        # Moves that run at the same time share their requests.
        cases.sort(key=lambda case: case.fault.kind.startswith("move"))
        await asyncio.gather(*[run_and_report(x) for x in cases if x.fault.kind not in RESTARTS])
        for kind in RESTARTS:
            waiting = [case for case in cases if case.fault.kind == kind]
            for start in range(0, len(waiting), self._slots_count):
                group = waiting[start : start + self._slots_count]
                self._restarts = _SharedRestarts()
                tasks = [asyncio.create_task(run_and_report(case)) for case in group]
                await self._restart_for(tasks, is_kill=kind == "kill-after")
                await asyncio.gather(*tasks)
        for result in doubtful:
            report(await self.repeated(program, result))

    async def repeated(self, program: str, first: Result) -> Result:
        """Return the first repetition of a case that goes wrong, or else `first` marked as rare.

        The case counts as missed if no repetition has met its fault.
        """
        has_hit = False
        for _ in range(REPETITIONS_COUNT):
            result = await self.run_alone(program, first.case)
            if result.unexplained():
                return result
            has_hit |= result.has_hit
        return first._replace(is_rare=True, has_hit=has_hit)

    async def run_alone(self, program: str, case: Case | None) -> Result:
        """Run one case while no other one runs."""
        self._restarts = _SharedRestarts()
        running = asyncio.create_task(self._run_case(program, case))
        if case is not None and case.fault.kind in RESTARTS:
            await self._restart_for([running], is_kill=case.fault.kind == "kill-after")
        return await running

    async def _restart_for(self, tasks: Sequence[asyncio.Task[object]], *, is_kill: bool) -> None:
        cluster = self._stage.cluster
        restarts = self._restarts

        def have_all_arrived() -> bool:
            return len(restarts.brokers) + sum(task.done() for task in tasks) >= len(tasks)

        with suppress(TimeoutError):
            await until(have_all_arrived, _GATHERING_SECONDS, pause_s=0.05)

        restarted = set()
        while waiting := [broker for broker in restarts.brokers if broker not in restarted]:
            restarted.add(waiting[0])
            for injector in self._injectors.values():
                injector.note(f"restart of {waiting[0].name} begins")
            if is_kill:
                await cluster.kill(waiting[0])
            await cluster.restart(waiting[0])
            await self._stage.until_in_sync()
        restarts.is_over.set()

    async def _until_brokers_keep_up(self) -> None:
        """Start fewer cases on a busy machine, so that its delays don't become further faults."""
        async with self._admission:
            while True:
                started_s = time.monotonic()
                for _ in range(_PROBES_COUNT):
                    await wait(0.005)
                if time.monotonic() - started_s < _MAX_PROBE_SECONDS:
                    return

    def _on_request(self, exchange: Exchange) -> None:
        name = exchange.seen.client_id.partition(".")[0]
        if name in self._injectors:
            self._injectors[name].on_request(exchange)

    async def _run_case(self, program: str, case: Case | None) -> Result:
        stage = self._stage
        slot = await self._slots.get()
        await self._until_brokers_keep_up()
        name = next(x for x in self._names if stage.coordinator_partition(x) == slot.number)
        run = Run(self._client, program, name, f"source{slot.number}", slot.output)
        run.note(f"case: {case}")
        injector = Injector(stage, run, case, self._restarts.request)

        self._injectors[name] = injector
        await run.start(await self._hosts.of(self._client), stage.cluster.bootstrap_servers)
        await run.resume()
        del self._injectors[name]
        violations = await injector.finish() + await stage.collect(run) + run.violations()

        # New topics are expensive, but a program that has failed may still write to its output.
        if violations:
            await stage.cluster.create_topic(name, self._client.partitions_count)
            slot = slot._replace(output=Output(name, self._client.partitions_count))
        self._slots.put_nowait(slot)

        # If a busy machine has stretched the fault, only the data can be judged.
        excused = (Harm.FAILED, Harm.HUNG) if injector.was_too_slow else ()
        judged = [violation for violation in violations if violation.harm not in excused]
        has_hit = injector.has_hit and judged == violations
        return Result(case, run, injector.positions, has_hit, judged)
