"""What all histories of whole brokers share: the journal, the verdict, tasks and waits."""

import asyncio
import gc
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from duolog_cluster.sim import SimWorld
from duolog_cluster.sim.cluster import SimMember
from duolog_runtime.logs import RecordingLogger
from tests.sim.violation import Violation


class BrokerLog(RecordingLogger):
    """Writes the events of a broker to the journal."""

    def __init__(self, history: History, member: SimMember) -> None:
        super().__init__()
        self._history = history
        self._member = member

    def info(self, event: str, /, **values: Any) -> None:
        is_marked = event in self._history.marked_events
        self._history.note(event, self._member.name, values, is_marked=is_marked)

    warning = info

    def error(self, event: str, /, **values: Any) -> None:
        self.info(event, **values)
        if not self._history.explains_error(self._member, event, values):
            text = f"ServersSurvive: {self._member.name} logged {event} {values}"
            self._history.fail(Violation(text))


class History:
    """One run in virtual time. The first violation ends it."""

    marked_events: Collection[str] = ()
    """The events of brokers that count as marks."""
    recovery_s = 45.0
    """Longer than the 30 s for which a follower waits on a half-open connection."""

    def __init__(self, seed: int) -> None:
        self.world = SimWorld(seed)
        self.marks: Counter[str] = Counter()
        self.journal: list[tuple[Any, ...]] = []
        """Faults, results of clients and events of brokers; each begins with its time in ms."""
        self._failure: asyncio.Future[BaseException] = self.world.loop.create_future()

    def explains_error(self, member: SimMember, event: str, values: dict[str, Any]) -> bool:
        """Whether a fault justifies an error in the log of a broker."""
        return False

    def pause_s(self, waited_s: float) -> float:
        """Return the time between two checks of `until`."""
        return 0.005 + waited_s / 8

    def note(self, mark: str, *details: object, is_marked: bool = True) -> None:
        if is_marked:
            self.marks[mark] += 1
        self.journal.append((self.world.elapsed_ms, mark, *details))

    def print_journal(self) -> None:
        for entry in self.journal:
            print(*entry)
        print("trace", self.world.trace_hash())

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Allow calls of `run_steps`, and end all simulated processes afterwards."""
        self.world.loop.set_exception_handler(self._on_error)
        gc.collect(1)  # frees the previous history
        gc.disable()  # collections during a history take a tenth of its time
        try:
            with self.world:
                yield
        finally:
            gc.enable()

    def run_steps(self, *steps: Callable[[], Awaitable[None]]) -> None:
        """Run steps in virtual time, one after the other. Raises the first violation."""

        async def live() -> None:
            for step in steps:
                await step()

        async def story() -> None:
            ends = [self.spawn(live()), self._failure]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)

        self.world.run(story(), limit_s=600)
        if self._failure.done():
            raise self._failure.result()

    def _on_error(self, _: object, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, Violation):
            self.fail(error)
        else:
            self._fail_server(context["message"], error)

    def fail(self, error: BaseException) -> None:
        if not self._failure.done():
            self._failure.set_result(error)

    def _fail_server(self, text: str, cause: BaseException | None) -> None:
        violation = Violation(f"ServersSurvive: {text}: {cause!r}")
        violation.__cause__ = cause
        self.fail(violation)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine in the background. Its exception ends the history."""

        def on_done(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()):
                self.fail(error)

        task = asyncio.create_task(work)
        task.add_done_callback(on_done)
        return task

    async def until(self, invariant: str, problem: Callable[[], object]) -> None:
        """Wait until `problem` returns nothing."""
        began_ms = self.world.elapsed_ms
        while found := problem():
            waited_s = (self.world.elapsed_ms - began_ms) / 1000
            if waited_s > self.recovery_s:
                raise Violation(f"{invariant}: {found}")
            await self.world.sleep(self.pause_s(waited_s))
