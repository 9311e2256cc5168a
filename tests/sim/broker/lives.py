"""Several runs of one broker's storage on the same simulated disk.

`BrokerLives` owns what all worlds of kbroker need: the real `LogManager`, `ReplicaManager` and
`LogCleaner`, their disk threads, which the world runs step by step, and the plan of faults. Each
run of the broker ends with a power loss (often just before or after a sync), a kill, or a clean
stop. A subclass defines what happens during a run, and what is checked after the next start.
"""

import asyncio
import contextlib
import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from duolog_cluster.sim.call_faults import draw_call_fault
from duolog_cluster.sim.disk import DiskFaults, PowerLoss, SimDisk
from duolog_protocol.errors import StorageError
from duolog_runtime.clocks import ManualClock
from duolog_runtime.disk.executor import InlineDisk
from duolog_runtime.logs import RecordingLogger
from kbroker.metadata.metadata_image import (
    EMPTY_IMAGE,
    BrokerInfo,
    DeletionOrder,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from kbroker.metadata.topic_rules.topic_config import TopicConfig
from kbroker.replication.pure.purgatory import Purgatory
from kbroker.replication.replica_manager import ReplicaManager
from kbroker.storage.manager.log_cleaner import LogCleaner
from kbroker.storage.manager.log_manager import FAILED_SYNC_FILE
from tests.harness import lifecycles
from tests.harness.log_managers import log_manager
from tests.sim.failed_syncs import remove_failed_sync_file
from tests.sim.violation import Violation

from .disk_workers import DiskWorkers

DIRECTORY: Final = "/data"
LIVES: Final = 4
BROKER_ID: Final = 1


@dataclass
class Topic:
    """Metadata of one topic."""

    topic_id: str
    partitions_count: int
    configs: dict[str, str]
    leader_epoch: int
    leader_id: int = BROKER_ID


class BrokerLives(ABC):
    """One history. `run` raises Violation."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(f"{seed} world")
        self.faults_rng = faults_rng = random.Random(f"{seed} faults")
        self.faults = DiskFaults(cache_miss_rate=faults_rng.choice([0.0, 0.3]))
        if faults_rng.random() < 0.2:
            self.faults.full_at_write = faults_rng.randrange(1, 150)
            self.faults.full_for_writes = faults_rng.choice([1, 1, 5, 40])
        if faults_rng.random() < 0.08:
            self.faults.fail_at_sync = faults_rng.randrange(1, 60)
        calls_rng = random.Random(f"{seed} calls")
        if calls_rng.random() < 0.3:
            self.faults.calls = draw_call_fault(calls_rng, within_calls=300)
        self.crash_rate = faults_rng.choice([0.0, 0.005, 0.02, 0.05])
        self.crash_rng = random.Random(f"{seed} crash points")
        self.disk = SimDisk(
            random.Random(f"{seed} disk"),
            self.faults,
            crash_points=self._crash_point,
            checks_open_files=True,
        )
        self.clock = ManualClock()
        self.topics: dict[str, Topic] = {}
        self.orders: list[DeletionOrder] = []
        self.epoch = 0
        """The last leader epoch or broker epoch."""
        self.cleaner_memory_bytes = faults_rng.choice([120, 1_000_000])  # 120: five keys
        self.power_was_cut = False
        """The last run ended with a power loss."""
        self.used_at_halt = 0
        self.known_failed_syncs_count = 0
        """Number of syncs that have failed in earlier runs."""
        self.worker_settings: dict[str, int] = {}
        """Arguments of `LogManager` that replace the drawn ones."""
        self.marks: dict[str, int] = {}
        """Number of times that rare situations were reached."""

    # ---- what a subclass adds ------------------------------------------------------------------

    @abstractmethod
    async def live(self) -> None:
        """Run random actions until the broker ends. Raises PowerLoss."""

    @abstractmethod
    def settle(self) -> None:
        """Record which appends are acknowledged."""

    @abstractmethod
    def check_after_start(self) -> None:
        """Compare the logs with the expected state. Raises Violation."""

    @abstractmethod
    def before_slice(self) -> None:
        """Called before each step of the cleaner."""

    @abstractmethod
    def forget_unanswered(self) -> None:
        """Drop the requests without a response, when the process ends."""

    def on_created(self) -> None:  # noqa: B027  # most worlds add nothing
        """Called in each run of the broker, before its storage opens."""

    # ---- the history ---------------------------------------------------------------------------

    async def run(self) -> None:
        """Start and end the broker repeatedly, then start it once more and check."""
        for _ in range(LIVES):
            try:
                await self._boot()
                self.check_after_start()
                if not self.halted:
                    await self.live()
            except PowerLoss:
                self.mark("crash point")
                self.power_was_cut = True
            await self._die()
        if self.faults.calls is not None and self.faults.calls.failed:
            self.mark("failed call")
        self.calm_down()
        await self._boot()
        if self.halted:
            raise Violation(f"the broker did not start on a healthy disk: {self.halted[0]}")
        self.check_after_start()

    def calm_down(self) -> None:
        """Inject no further fault."""
        self.faults.full_at_write = self.faults.fail_at_sync = self.faults.calls = None
        self.crash_rate = 0.0

    async def _boot(self) -> None:
        self.epoch += 1
        self.broker_epoch = self.epoch
        self.work = DiskWorkers(random.Random(f"{self.seed} lanes {self.epoch}"))
        self.cleaner_work = InlineDisk(immediate=False)
        self.pauses: list[Callable[[], None]] = []
        """Delayed calls of the cleaner."""
        self.change: asyncio.Future[bool] | None = None
        """The metadata change that the broker is applying."""
        self.purgatory = Purgatory(1_000)
        self.log = RecordingLogger()
        self.halted: list[StorageError] = []
        self.logs = log_manager(
            self.disk,
            DIRECTORY,
            self.work,
            clock=self.clock,
            rng=random.Random(f"{self.seed} manager {self.epoch}"),
            log=self.log,
            memory_tail_bytes=self.rng.choice([0, 500, 10_000]),
            memory_tails_bytes=20_000,
            max_producer_ids=10,
            halt=self.on_halt,
            **self.work.settings() | self.worker_settings,
        )
        self.replicas = ReplicaManager(
            self.logs,
            self.work,
            self.purgatory,
            TopicConfig(),
            clock=self.clock,
            log=self.log,
        )
        self.cleaner = LogCleaner(
            self.logs,
            self.cleaner_work,
            self.replicas.high_watermarks,
            call_later=lambda _delay, call: self.pauses.append(call),
            clock=self.clock,
            log=self.log,
            memory_bytes=self.cleaner_memory_bytes,
        )
        self.on_created()
        try:
            self.logs.open_directory()
            if "journal_replayed" in self.log.events:
                self.mark("journal replayed")
            self.replicas.roles.identify(BROKER_ID)
            for topic in self.topics.values():
                topic.leader_epoch, topic.leader_id = self.epoch, BROKER_ID
            self.begin_change()
            await self.finish_change()
            if any(values.get("skipped_bytes") for _, _, values in self.log.records):
                self.mark("recovered from a checkpoint")
            self.replicas.roles.on_lifecycle(lifecycles.serving(self.epoch))
        except (StorageError, OSError) as error:
            self.mark("start failed")  # the process ends because of a full disk or a failed sync
            self.on_halt(StorageError(str(error)))

    async def _die(self, how: str = "") -> None:
        """End the broker with a clean stop ("order"), a kill ("process"), or a power loss."""
        if self.halted and self.disk.used_after_failed_sync_count != self.used_at_halt:
            raise Violation("SyncNeverRetried: a file was used after its sync had failed")
        self.settle()
        how = how or self.rng.choice(["order", "process", "power", "power", "power"])
        if self.sync_has_failed and not self.power_was_cut:
            await self._until_halted()
        if self.power_was_cut:
            how = "power"
        if how == "order" and not self.halted:
            how = await self._stop()
        self.forget_unanswered()
        self.work.abandon()
        self.cleaner_work.abandon()
        if self.change is not None:
            self.change.cancel()
            with contextlib.suppress(asyncio.CancelledError, Exception, PowerLoss):
                await self.change
        if self.sync_has_failed:
            # A disk that goes on failing can refuse the mark too.
            calls = self.faults.calls
            is_marked = how != "power" and not (
                calls and FAILED_SYNC_FILE in " ".join(calls.failed)
            )
            self._check_that_start_is_refused(is_marked=is_marked)
            how = "power"  # only a reboot makes the page cache reliable again
        if how == "power":
            self.power_was_cut = True
            self.disk.crash(lose_unsynced=self.rng.random() < 0.2)
        else:
            self.disk.kill()
        remove_failed_sync_file(self.disk, DIRECTORY)

    async def _stop(self) -> str:
        """Stop cleanly, as `Broker` does. Returns how the run has really ended."""
        try:
            await self.finish_change()
            self.work.run_pending()
            self.settle()
            self.cleaner.close()
            self.logs.close(self.epoch)
        except PowerLoss:
            self.power_was_cut = True
            return "power"
        except StorageError, OSError:
            return "process"
        self.mark("clean stop")
        return "order"

    @property
    def sync_has_failed(self) -> bool:
        """Whether the disk has reported a failed sync in this run."""
        return self.disk.failed_sync_count > self.known_failed_syncs_count

    async def _until_halted(self) -> None:
        """Deliver the result of a failed sync, after which the broker must not go on."""
        try:
            while not self.halted and (
                self.work.deliver() or self.cleaner_work.deliver() or self.change is not None
            ):
                if self.change is not None:
                    await self.finish_change()
        except (StorageError, OSError) as error:
            self.on_halt(StorageError(str(error)))
        except PowerLoss:
            self.power_was_cut = True
            return
        if not self.halted:
            raise Violation("FailedSyncHalts: the broker goes on after a failed sync")

    def _check_that_start_is_refused(self, *, is_marked: bool) -> None:
        """Try to start on a page cache that is unreliable."""
        self.mark("failed sync")
        self.faults.fail_at_sync = None
        self.known_failed_syncs_count = self.disk.failed_sync_count
        self.disk.kill()
        if is_marked and not self.disk.exists(f"{DIRECTORY}/{FAILED_SYNC_FILE}"):
            raise Violation("FailedSyncRemembered: the next start uses what was not synced")

    def on_halt(self, error: StorageError) -> None:
        """The broker knows now; what it did before it knew was never acknowledged."""
        if not self.halted:
            self.used_at_halt = self.disk.used_after_failed_sync_count
        self.halted.append(error)

    def _crash_point(self, _when: str, _kind: str, _path: str) -> None:
        if self.crash_rng.random() < self.crash_rate:
            raise PowerLoss

    # ---- metadata ------------------------------------------------------------------------------

    def begin_change(self) -> None:
        """Pass the current metadata to the broker, which needs its disk to apply it."""
        assert self.change is None
        self.change = asyncio.ensure_future(self.replicas.roles.apply_image(self.image()))

    async def finish_change(self) -> None:
        """Run the disk thread until the broker has applied the metadata.

        Raises StorageError, OSError.
        """
        if self.change is None:
            return
        while not self.change.done():
            self.work.run_pending()
            await asyncio.sleep(0)
        self.end_change()

    def end_change(self) -> None:
        """Take the result of a completed change. Raises StorageError, OSError."""
        assert self.change is not None
        change, self.change = self.change, None
        if not change.result():
            self.mark("no room for a partition")

    def image(self) -> MetadataImage:
        """Return the current metadata."""
        topics = {}
        for name, topic in self.topics.items():
            epoch, leader_id = topic.leader_epoch, topic.leader_id
            isr = (leader_id,)
            state = PartitionImage((BROKER_ID, 2), leader_id, epoch, isr, epoch, 1, epoch)
            numbers = dict.fromkeys(range(topic.partitions_count), state)
            topics[name] = TopicImage(name, topic.topic_id, numbers, topic.configs)
        broker = BrokerInfo(BROKER_ID, "127.0.0.1", 9092, None, self.broker_epoch)
        return EMPTY_IMAGE._replace(
            brokers={BROKER_ID: broker}, topics=topics, orders=tuple(self.orders)
        )

    # ---- the disk and the cleaner --------------------------------------------------------------

    def step_disk(self) -> None:
        """Run one job of the disk thread, or report one completed job."""
        if self.rng.random() < 0.5:
            self.work.run_work()
        else:
            self.work.deliver()

    def step_cleaner(self) -> None:
        """Run some slices of a compaction, with their completion events and delays."""
        for _ in range(self.rng.choice([1, 3, 10, 50])):
            self.before_slice()
            if self.pauses:
                self.pauses.pop(0)()
            elif not self.cleaner_work.deliver() and not self.cleaner_work.run_work():
                return

    def mark(self, name: str) -> None:
        """Count a rare situation."""
        self.marks[name] = self.marks.get(name, 0) + 1
