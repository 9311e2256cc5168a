"""Scenarios of one broker's storage, with the invariants of `tests.sim.broker.world`.

A scenario prepares the logs on a healthy disk, and then takes its steps. The fault ends with the
step in which it has begun. A broker that has stopped is started again. All steps are then repeated,
because an error often does its harm only when the next operation meets what it has left. Besides:

    DeletedNeverReturns  a log starts where DeleteRecords has confirmed it
    NothingLeftOver      only the directories of existing partitions remain, without retired files
    RestartIsStable      another restart finds the same records
    DeletionFreesSpace   deleting a topic frees its space while the disk is still full
    CleanUpStopsNothing  the broker survives a refusal to remove what it has renamed for deletion
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from duolog_cluster.sim.call_faults import REFUSALS, CallFault, FaultKind
from duolog_protocol.types import TopicPartition
from kbroker.storage.repair.set_aside import is_set_aside
from tests.sim.broker.ledger import read_all
from tests.sim.broker.lives import DIRECTORY
from tests.sim.broker.world import BrokerWorld
from tests.sim.violation import Violation

from .sweep import Scenario

SEED: Final = 3
SETTINGS: Final = {
    "segment.bytes": "600",
    "index.interval.bytes": "100",
    "file.delete.delay.ms": "0",
    "min.cleanable.dirty.ratio": "0",
    "delete.retention.ms": "0",
}
LEFTOVERS: Final = (".deleted", ".cleaned", ".swap")


class BrokerCase(BrokerWorld):
    """A broker with a topic of one partition, and no fault but that of the case."""

    def __init__(self, topic: str, fault: CallFault) -> None:
        super().__init__(SEED)
        self.fault = fault
        self.calm_down()
        self.worker_settings = {"journal_bytes": 2_000, "max_open_files": 3}
        self.cleaner_memory_bytes = 1_000_000
        self.settings = dict(SETTINGS)
        self.topics.clear()
        self.ledgers.clear()
        self.name = topic
        self._create(topic, 1)
        self.key = TopicPartition(topic, 0)
        self.confirmed_start = 0
        self.expects_copies = False

    # ---- the course of a case ------------------------------------------------------------------

    async def play(self, prepare: Sequence[Step], steps: Sequence[Step]) -> None:
        await self._boot()
        self.check_after_start()
        for step in prepare:
            await self._take(step)

        self.faults.calls = self.fault
        for step in steps:
            await self._take(step)
        self.faults.calls = None
        if not self.fault.failed:
            return

        for step in steps:
            await self._take(step)
        await self._take(BrokerCase.expire)
        self._check_deleted()

        # The cases take turns with the kinds of restart.
        self.rng = random.Random(self.fault.first)
        await self.restart(["order", "process", "power"][self.fault.first % 3])
        state = self._state()
        await self.restart("process")
        if self._state() != state:
            raise Violation(f"RestartIsStable: {state} has become {self._state()}")
        self._check_deleted()
        self._check_files()

    async def _take(self, step: Step) -> None:
        await step(self)
        self.finish_work()
        if self.fault.failed:
            self.fault.end()

        # After a lack of room, the control task applies the metadata again.
        if not (self.halted or self.sync_has_failed):
            await self._follow()
            self.finish_work()
        if self.halted and self._has_only_clean_up_failed():
            raise Violation(f"CleanUpStopsNothing: {self.halted[0]}")
        if self.halted or self.sync_has_failed:
            await self.restart("process")
        if self.halted:
            raise Violation(f"the broker did not start on a healthy disk: {self.halted[0]}")

    def _has_only_clean_up_failed(self) -> bool:
        is_clean_up = ["-delete" in call or ".deleted" in call for call in self.fault.failed]
        return self.fault.kind in REFUSALS and bool(is_clean_up) and all(is_clean_up)

    def finish_work(self) -> None:
        while not self.halted and (self.work.pending or self.cleaner_work.pending or self.pauses):
            self.step_disk()
            self.step_cleaner()
        self.settle()

        log = self.logs.logs.get(self.key)
        if log is not None and not self.halted:
            self.confirmed_start = max(self.confirmed_start, log.saved_start_offset)

    def _state(self) -> object:
        return {
            key: (log.log_start_offset, log.log_end_offset, read_all(log))
            for key, log in self.logs.logs.items()
        }

    def _check_deleted(self) -> None:
        start_offset = self.logs.logs[self.key].log_start_offset
        if start_offset < self.confirmed_start:
            raise Violation(f"DeletedNeverReturns: {start_offset} < {self.confirmed_start}")

        for name in self.disk.list(DIRECTORY):
            if name.endswith("-delete") or (is_set_aside(name) and not self.expects_copies):
                raise Violation(f"NothingLeftOver: {name}")

    def _check_files(self) -> None:
        if left := [path for path in self.disk.contents() if path.endswith(LEFTOVERS)]:
            raise Violation(f"NothingLeftOver: {left}")

    # ---- steps ---------------------------------------------------------------------------------

    async def restart(self, how: str) -> None:
        await self._die(how)
        if self.fault.failed:
            self.fault.end()
        await self._boot()
        self.check_after_start()

    async def write(self, count: int = 4) -> None:
        for _ in range(count):
            if not self.halted:
                self._produce()
                self.finish_work()

    async def fill(self) -> None:
        await self.write(9)

    async def checkpoint(self) -> None:
        self._checkpoint()

    async def compact(self) -> None:
        self.cleaner.start()

    async def delete_records(self) -> None:
        ledger = self.ledgers[self.key]
        self._delete_below(ledger, ledger.end - 3)

    async def expire(self) -> None:
        for _ in range(2):  # the second round unlinks what the first has renamed
            if not self.halted:
                self._tidy()
                self.finish_work()

    async def truncate(self) -> None:
        topic = self.topics[self.name]
        self.epoch += 1
        await self._become_follower(topic)
        log = self.logs.logs.get(self.key)
        if log is not None and not self.halted:
            self._truncate_log(self.ledgers[self.key], log, log.log_end_offset // 3)
        self.epoch += 1
        topic.leader_epoch, topic.leader_id = self.epoch, 1

    async def recreate(self) -> None:
        self.epoch += 1
        await self._delete(self.name, self.topics[self.name])
        await self._create_again()

        is_merely_full = self.fault.kind is FaultKind.FULL
        segments = [data for path, data in self.disk.contents().items() if path.endswith(".log")]
        if is_merely_full and any(segments):
            raise Violation(f"DeletionFreesSpace: {sum(map(len, segments))} bytes remain")

    async def lose_metadata(self) -> None:
        """The topic gets another id without a deletion order, so its log is set aside."""
        contents = self.disk.contents()
        segments = {contents[path] for path in contents if path.endswith(".log")} - {b""}
        self.expects_copies = True
        self.epoch += 1
        await self._create_again()
        if not segments <= set(self.disk.contents().values()):
            raise Violation("NoAckedWriteLost: a segment was neither kept nor set aside")

    async def _create_again(self) -> None:
        self._create(self.name, 1)
        self.confirmed_start = 0
        await self._follow()

    async def stop_and_start(self) -> None:
        await self.restart("order")

    async def crash_and_start(self) -> None:
        await self.restart("power")

    async def fail_during_swap(self) -> None:
        """End a compaction with an I/O error after its commit, and leave the rest to the start."""
        fault = self.faults.calls
        self.faults.calls = None
        self.cleaner.start()
        while not any(path.endswith(".swap") for path in self.disk.contents()):
            self.before_slice()
            if self.pauses:
                self.pauses.pop()()
            elif not (self.cleaner_work.deliver() or self.cleaner_work.run_work()):
                return
        self.faults.calls = CallFault(FaultKind.IO_ERROR, 2)
        self.finish_work()
        self.faults.calls = fault
        await self.restart("process")


Step = Callable[[BrokerCase], Awaitable[None]]


def _scenario(topic: str, prepare: Sequence[Step], *steps: Step) -> Scenario:
    return lambda fault: asyncio.run(BrokerCase(topic, fault).play(prepare, steps))


_FILL: Final = BrokerCase.fill
_WRITE: Final = BrokerCase.write
_SHORTENED: Final = (_FILL, BrokerCase.delete_records, BrokerCase.checkpoint)
SCENARIOS: Final[dict[str, Scenario]] = {
    "writes": _scenario("fsync", (), _FILL, BrokerCase.checkpoint),
    "compaction": _scenario("compacted", [_FILL], BrokerCase.compact, _WRITE),
    "retention": _scenario("fsync", [_FILL], BrokerCase.delete_records, BrokerCase.expire, _WRITE),
    "truncation": _scenario("fsync", [_FILL, BrokerCase.checkpoint], BrokerCase.truncate, _WRITE),
    "recreation": _scenario("fsync", _SHORTENED, BrokerCase.recreate, _WRITE),
    "set-aside": _scenario("fsync", _SHORTENED, BrokerCase.lose_metadata, _WRITE),
    "restart": _scenario("fsync", _SHORTENED, BrokerCase.stop_and_start, partial(_WRITE, count=1)),
    "recovery": _scenario("fsync", [*_SHORTENED, _WRITE], BrokerCase.crash_and_start),
    "second-fault": _scenario("compacted", [_FILL], BrokerCase.fail_during_swap, _WRITE),
}
