"""The histories of `program_world`, for programs that give `Consumer.run` a handler.

Handlers get records or batches. They are slow, are cancelled, and swallow cancellations. They fail
in 0, 1, 50 or 100 % of their calls, and that rate changes during a history. A record also counts as
handled when the dead-letter topic has it. More checks apply:

    KeyOrder     a handler starts only when all earlier records of its key were handled, and never
                 beside another handler of the same key in the same program
    Concurrency  no program runs more handlers than it has allowed
    Alone       a dead letter follows a failure of its record alone, and none of `retry_forever`
    Outage      a rate of 100 % makes at most twice the dead letters of workers that wait to retry

Even seeds are *clean*: members only join and stop, and some handlers outlast several sessions.
KeyOrder then applies across all programs, and so does:

    NoRepeat     no handler gets a finished record
"""

import asyncio
import contextlib
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

from duolog import Consumer, ConsumerRecord, NewTopic, Producer
from duolog.consumer.dead_letters import DeadLetters
from tests.sim.cluster.transaction_ledger import require

from .program_world import HandlerError, ProgramWorld

FAILURE_RATES = (0, 0.01, 0.5, 1)


class OutageError(HandlerError):
    """All handlers fail."""


@dataclass
class Run:
    """The options of one call of `run`, and what its handler has seen."""

    concurrency: int
    retries: int
    batch_size: int | None
    retry_forever: tuple[type[Exception], ...]
    running: list[list[ConsumerRecord]] = field(default_factory=list)
    first_call_ms: dict[tuple[int, int], int] = field(default_factory=dict)
    last_size: dict[tuple[int, int], int] = field(default_factory=dict)
    outage_counts: Counter[int] = field(default_factory=Counter)
    """Number of dead letters of each outage, by its start."""


class HandlerWorld(ProgramWorld):
    """One seeded history of a group whose members use `run`."""

    BURST_COUNT = 20

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._is_latest, self._settings["auto_offset_reset"] = False, "earliest"
        self._settings["max_poll_interval_ms"] = 2_500  # less than a slow handler takes
        self._faults.append(self.rng.choice([self._kill_program, self._cancel]))
        self._is_clean = seed % 2 == 0
        if self._is_clean:
            self._faults, self._settings["max_poll_interval_ms"] = [self._add_program], 30_000
        self._running: list[list[ConsumerRecord]] = []
        self._order = self.rng.choice(["key", "key", "key", "partition", "none"])
        self._keys: dict[int, list[bytes]] = defaultdict(list)
        """The keys of each partition, by offset."""
        self._failure_rate = self.rng.choice(FAILURE_RATES)
        self._rate_began_ms = 0
        self._dead: set[tuple[int, int]] = set()
        self._violations: list[tuple[str, object]] = []
        """`run` would retry a handler that raises its violation."""

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        store = DeadLetters.store

        async def observed(letters: DeadLetters, record: ConsumerRecord, error: Exception) -> None:
            self._check_dead_letter(error.run, (record.partition, record.offset), error)
            await store(letters, record, error)
            self.note("dead letter")
            self._dead.add((record.partition, record.offset))
            self._handled |= self._dead

        with super()._patched(), mock.patch.object(DeadLetters, "store", observed):
            yield

    async def _history(self) -> None:
        async with self.cluster.admin() as admin:
            await admin.create_topics(NewTopic("dead", 1, self._size))
        changing = self._spawn(self._change_rates())
        await super()._history()
        await changing
        self._raise_violation()
        if missing := set(self._dead):
            async with self.cluster.consumer(auto_offset_reset="earliest") as consumer:
                consumer.subscribe("dead")
                while missing and (found := await consumer.getmany(timeout_ms=10_000)):
                    for facts in [dict(each.headers) for each in found["dead", 0]]:
                        place = facts["dead_letter.partition"], facts["dead_letter.offset"]
                        missing.discard(tuple(map(int, place)))
            require(not missing, "NoSkip", ("lost dead letters", missing))

    def _raise_violation(self) -> None:
        for name, details in self._violations:
            require(False, name, details)

    async def _change_rates(self) -> None:
        while not self._is_calm:
            await self.world.sleep(self.rng.choice([0.3, 1, 3]))
            rate = self.rng.choice(FAILURE_RATES)
            if rate != self._failure_rate:
                self._failure_rate, self._rate_began_ms = rate, self.world.elapsed_ms

    def _check_dead_letter(self, run: Run, place: tuple[int, int], error: Exception) -> None:
        if run.last_size[place] != 1 or isinstance(error, run.retry_forever):
            self._violations.append(("Alone", (place, run)))
        began_ms = self._rate_began_ms
        if run.retries and self._failure_rate == 1 and run.first_call_ms[place] >= began_ms:
            self.note("dead letter of an outage")
            run.outage_counts[began_ms] += 1
            shortest_cycle_ms = 80 * (2**run.retries - 1)
            cycle_count = (self.world.elapsed_ms - began_ms) // shortest_cycle_ms
            if run.outage_counts[began_ms] > 2 * run.concurrency * cycle_count:
                self._violations.append(("Outage", (place, cycle_count, run)))

    async def _send(self, producer: Producer, partition: int) -> Any:
        (key,) = self.rng.choices([b"a", b"b", b"c", b"d", b"e", b"f"], [12, 4, 3, 2, 1, 1])
        self._keys[partition].append(key)
        return await producer.send("jobs", b"job", key, partition)

    def _choose_loop(self, rng: random.Random) -> Any:
        return self._run

    def _choose_frame(self, rng: random.Random) -> Any:
        return self._until_stopped if self._is_clean else super()._choose_frame(rng)

    async def _cancel(self, *where: Any) -> None:
        if not self._is_clean:
            await super()._cancel(*where)

    async def _until_stopped(self, consumer: Consumer, work: Any, rng: random.Random) -> None:
        seconds = None if self._is_calm else rng.choice([0.3, 1, 4, 20])
        async with consumer:
            reader = asyncio.create_task(work)
            await asyncio.wait([reader], timeout=seconds)
        self.note("clean stop")
        await reader

    async def _call(self, run: Run, records: list[ConsumerRecord], rng: random.Random) -> None:
        self._check_start(run, records)
        run.running.append(records)
        self._running.append(records)
        try:
            if self._failure_rate == 1 and not self._is_calm:
                self.note("outage")
                raise OutageError
            if self._is_clean and not self._is_calm and rng.random() < 0.04:
                self.note("long handler")
                await self.world.sleep(rng.choice([5, 12]))
            if not self._is_calm and rng.random() < 0.01:
                self.note("handler cancelled")
                asyncio.current_task().cancel()
                await self.world.sleep(1)
            with contextlib.suppress(*rng.choice([[], [asyncio.CancelledError]])):
                await self._handle(records[0], rng)
                for each in records[1:]:
                    self._on_handled(each)
        except HandlerError as error:
            error.run = run
            raise
        finally:
            run.running.remove(records)
            self._running.remove(records)

    def _check_start(self, run: Run, records: list[ConsumerRecord]) -> None:
        if len(run.running) >= run.concurrency or len(records) > (run.batch_size or 1):
            self._violations.append(("Concurrency", (records, list(run.running))))
        if len(records) > 1:
            self.note("batch")
        others = self._running if self._is_clean else run.running
        beside = [each for batch in others for each in batch]
        earlier: set[tuple[int, int]] = set()
        for record in records:
            place = record.partition, record.offset
            self._check_order(record, earlier, beside)
            if self._is_clean and place in self._handled:
                self._violations.append(("NoRepeat", record))
            earlier.add(place)
            run.first_call_ms.setdefault(place, self.world.elapsed_ms)
            run.last_size[place] = len(records)

    async def _run_once(self, consumer: Consumer, rng: random.Random) -> None:
        async def handle(given: Any) -> None:
            await self._call(run, given if run.batch_size else [given], rng)

        run = Run(
            concurrency=rng.choice([1, 3, 20]),
            retries=rng.choice([0, 1, 2]),
            batch_size=rng.choice([None, None, 4, 50]),
            retry_forever=rng.choice([(), (), (OutageError,)]),
        )
        await consumer.run(
            handle,
            concurrency=run.concurrency,
            order=self._order,
            retries=run.retries,
            retry_forever=run.retry_forever,
            dead_letter_topic=rng.choice([None, "dead", "dead"]),
            max_pending_records=rng.choice([1, 5, 10_000]),
            batch_size=run.batch_size,
            batch_wait_ms=rng.choice([0, 200]) if run.batch_size else 0,
        )

    async def _run(self, consumer: Consumer, rng: random.Random) -> None:
        while True:
            try:
                return await self._run_once(consumer, rng)
            except (HandlerError, RuntimeError) as error:
                require(str(error) in ("", "the handler was cancelled"), "NoSkip", error)
                if rng.random() < 0.5:
                    raise HandlerError from error
                self.note("run again")
            except Exception:
                self._raise_violation()  # it is the cause of this error
                raise

    def _check_order(
        self, record: ConsumerRecord, earlier: set[tuple[int, int]], running: list[ConsumerRecord]
    ) -> None:
        """`earlier` has the places of the records before this one in its batch."""
        if self._order == "none":
            return
        partition, keys = record.partition, enumerate(self._keys[record.partition])
        same = [offset for offset, key in keys if key == record.key or self._order == "partition"]
        done = self._handled | earlier
        passed = [x for x in same if x < record.offset and (partition, x) not in done]
        beside = [x.offset for x in running if x.partition == partition and x.offset in same]
        if passed or beside:
            self._violations.append(("KeyOrder", (record, passed, beside)))
