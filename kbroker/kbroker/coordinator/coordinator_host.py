"""Runs a coordinator for each partition of an internal topic that this broker leads.

The coordinator of groups or transactions only decides, and does no I/O. This module connects it to
the log, the clock and the event loop. When the broker becomes the leader of a partition, it loads
the state from the log in small portions. When it loses the leadership, it discards the state. All
records that the coordinator creates in one turn of the event loop are appended as one batch.

Source: Kafka `CoordinatorRuntime`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial
from typing import Any, Final, Protocol

from duolog_protocol.batches.batch_headers import CorruptBatchError
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error
from duolog_runtime.clocks import Clock
from duolog_runtime.daemon.heap import collect_recent
from duolog_runtime.logs import Logger

from ..metadata.metadata_image import MetadataImage
from .pure.hashing import partition_of
from .pure.record_writer import RecordWriter
from .pure.replay import Replay
from .pure.timers import Timers

READ_BYTES: Final = 32 * 1024
"""Bytes of the log that are decoded in one turn of the event loop."""
APPLIED_AT_ONCE: Final = 100
"""Records that are applied in one turn of the event loop."""
VISITED_AT_ONCE: Final = 200
"""Groups, members, offsets or transactional ids that a sweep visits in one turn of the loop."""
READ_RETRY_SECONDS: Final = 1.0
STALL_MS: Final = 500
"""Delay of a timer from which on the process counts as having been suspended."""
CATCH_UP_MS: Final = 200
"""Time after a suspension to read the heartbeats that arrived during it, before sessions expire."""


class CoordinatorTopic(Protocol):
    """An internal topic. The broker implements this interface."""

    name: str

    @property
    def partitions_count(self) -> int:
        """Number of partitions; the configured one while the topic does not exist."""
        ...

    @property
    def image(self) -> MetadataImage:
        """The current metadata of the cluster."""
        ...

    def append(
        self, partition: int, batch: bytes, on_acknowledged: Callable[[KafkaErrorCode], None]
    ) -> KafkaErrorCode | None:
        """Append a batch with acks=all, and return the result if it is known at once.

        Otherwise `on_acknowledged` gets the result in a later turn of the event loop: NONE, or the
        error, which is REQUEST_TIMED_OUT after `offsets.commit.timeout.ms`. After one of
        `TIMEOUT_ERRORS`, it is called again when the batch commits or this broker stops leading.
        """
        ...

    async def read(self, partition: int, offset: int, max_bytes: int) -> bytes:
        """Read complete batches, beginning with the first one that ends after `offset`.

        Reads beyond the high watermark, up to the end of the log, where the result is empty. The
        first batch is returned whatever its size. Raises an `Error` or OSError.
        """
        ...

    async def ensure_exists(self) -> None:
        """Create the topic if it does not exist. Returns once this broker knows all leaders.

        Before that, `CoordinatorHost.on_gained` is called for the partitions that this broker
        leads. Calls may overlap. Raises BrokerError.
        """
        ...

    def id_of(self, topic: str) -> str | None:
        """Return the id of any topic: None if it does not exist, empty if its znode is invalid."""
        ...

    async def refresh_metadata(self) -> None:
        """Return once this broker knows all topics that were created before this call."""
        ...

    def coordinator_of(self, partition: int) -> tuple[int, str, int] | None:
        """Return node id, host and port of the leader of the partition; None: it has no leader."""
        ...


class Coordinator(Protocol):
    """The pure coordinator of one partition."""

    writer: RecordWriter[Any]

    def start(self) -> Iterator[int]:
        """Start the timers, after the replay. Each step yields the number of visited items."""
        ...

    def release(self) -> Iterator[int]:
        """Free the state, after `abandon`, in such steps."""
        ...

    def abandon(self) -> None:
        """Refuse all waiting requests and stop all timers."""
        ...


class LedPartition[C: Coordinator]:
    """A partition that this broker leads, with its coordinator."""

    __slots__ = ("coordinator", "is_lost", "leader_epoch", "loaded", "number")

    def __init__(self, number: int, leader_epoch: int) -> None:
        self.number = number
        self.leader_epoch = leader_epoch
        self.coordinator: C
        self.loaded = asyncio.Event()
        self.is_lost = False


class CoordinatorHost[C: Coordinator](ABC):
    """Loads and unloads the coordinators of one internal topic, and runs their timers."""

    subject: str
    """The first word of the log events."""

    def __init__(
        self, topic: CoordinatorTopic, *, clock: Clock, log: Logger, check_interval_ms: int
    ) -> None:
        """`check_interval_ms` is the time between calls of `clean_up`."""
        self.topic = topic
        self._clock = clock
        self._log = log
        self.trusts_clock: Callable[[], bool] = lambda: True
        """Returns false while nothing may expire, because the time of day seems wrong."""
        self._check_interval_ms = check_interval_ms
        self._loop = asyncio.get_running_loop()
        self._timers = Timers(clock, self._arm_timer)
        self._timer: asyncio.TimerHandle | None = None
        self._is_catching_up = False
        self._led: dict[int, LedPartition[C]] = {}
        self._jobs: asyncio.Queue[Callable[[], Coroutine[None, None, None]]] = asyncio.Queue()
        self._turn = asyncio.Lock()
        self.is_stopped = False

    @abstractmethod
    def _new_coordinator(self, led: LedPartition[C]) -> C:
        """Return an empty coordinator, which calls `_append_soon` when it has records."""

    @abstractmethod
    async def _restore(self, led: LedPartition[C]) -> int:
        """Fill the coordinator with `_load`. Returns the number of its groups or ids."""

    @abstractmethod
    async def clean_up(self) -> None:
        """Delete the state that has expired."""

    # ---- partitions ----------------------------------------------------------------------------

    def on_gained(self, partition: int, leader_epoch: int) -> None:
        """Load the state of a partition whose leader this broker has become.

        The coordinator carries on if this broker also led the previous epoch. After a gap, another
        broker may have been the coordinator, so the state is loaded again.
        """
        led = self._led.get(partition)
        if led is not None:
            if leader_epoch - led.leader_epoch in (0, 1):
                led.leader_epoch = leader_epoch
                return
            self.on_lost(partition)
        led = self._led[partition] = LedPartition(partition, leader_epoch)
        led.coordinator = self._new_coordinator(led)
        self._jobs.put_nowait(partial(self._start, led))

    def on_lost(self, partition: int) -> None:
        """Forget the state of a partition that this broker no longer leads."""
        led = self._led.pop(partition, None)
        if led is not None:
            led.is_lost = True
            led.loaded.set()
            led.coordinator.abandon()
            self._jobs.put_nowait(partial(self._sweep, led.coordinator.release()))

    def stop(self) -> None:
        """Refuse all waiting and all further requests."""
        self.is_stopped = True
        for partition in list(self._led):
            self.on_lost(partition)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ---- requests ------------------------------------------------------------------------------

    def partition_of(self, key: str) -> int:
        """Return the partition that stores a group or a transactional id."""
        return partition_of(key, self.topic.partitions_count)

    def find_partition(self, partition: int) -> C | KafkaErrorCode:
        """Return the coordinator of a partition, or the error if this broker cannot serve it."""
        if self.is_stopped:
            return KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
        led = self._led.get(partition)
        if led is None:
            return KafkaErrorCode.NOT_COORDINATOR
        if not led.loaded.is_set():
            return KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        return led.coordinator

    @property
    def is_loading(self) -> bool:
        """Whether some partitions are not loaded yet."""
        return any(not led.loaded.is_set() for led in self._led.values())

    @property
    def listing_problem(self) -> KafkaErrorCode:
        """The error for a request that lists the state of all partitions, or NONE."""
        if self.is_stopped:
            return KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
        if self.is_loading:
            return KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        return KafkaErrorCode.NONE

    @property
    def coordinators(self) -> list[C]:
        """The coordinators of all loaded partitions."""
        return [led.coordinator for led in self._led.values() if led.loaded.is_set()]

    async def wait_until_loaded(self, partition: int) -> None:
        """Return once the partition is loaded, or at once if this broker does not lead it."""
        led = self._led.get(partition)
        if led is not None:
            await led.loaded.wait()

    # ---- records -------------------------------------------------------------------------------

    def _append_soon(self, led: LedPartition[C]) -> None:
        """Append in the next turn of the event loop, together with later decisions of this turn."""
        self._loop.call_soon(self._append, led, True)

    def append_now(self, partition: int) -> None:
        """Append the decided records of a partition that this broker leads."""
        self._append(self._led[partition], may_report=False)

    def _append(self, led: LedPartition[C], may_report: bool) -> None:
        """Without `may_report`, the caller is not ready for a change of the state."""
        writer = led.coordinator.writer
        while (batch := writer.take_batch(self._clock.wall_ms())) is not None:
            code: KafkaErrorCode | None
            if writer.is_full:
                code = KafkaErrorCode.NOT_ENOUGH_REPLICAS
            else:
                on_acknowledged = partial(writer.on_appended, batch)
                code = self.topic.append(led.number, batch.encoded, on_acknowledged)

            if code is not None and may_report:
                writer.on_appended(batch, code)
            elif code is not None:
                self._loop.call_soon(writer.on_appended, batch, code)

    # ---- time ----------------------------------------------------------------------------------

    def _arm_timer(self) -> None:
        deadline_ms = self._timers.deadline_ms()
        if self._timer is not None:
            if self._is_catching_up:
                return
            self._timer.cancel()
            self._timer = None
        if deadline_ms is not None and not self.is_stopped:
            delay_ms = max(deadline_ms - self._clock.now_ms(), 0)
            self._timer = self._loop.call_later(delay_ms / 1000, self._on_time, deadline_ms)

    def _on_time(self, deadline_ms: int) -> None:
        self._timer = None
        late_ms = self._clock.now_ms() - deadline_ms
        if late_ms > STALL_MS and not self._is_catching_up:
            self._log.warning(f"{self.subject}_timers_late", late_ms=late_ms)
            self._is_catching_up = True
            self._timer = self._loop.call_later(CATCH_UP_MS / 1000, self._on_time, deadline_ms)
            return
        self._is_catching_up = False
        if self._timers.expire():
            self._arm_timer()
        elif self._timer is None:
            self._timer = self._loop.call_later(0, self._on_time, self._clock.now_ms())

    # ---- background ----------------------------------------------------------------------------

    async def run(self) -> None:
        """Load partitions and delete expired state, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._clean_up_regularly(), name=f"{self.subject}-clean-up")
            while True:
                job = await self._jobs.get()
                tasks.create_task(job())

    async def _next_turn(self) -> None:
        """Wait for a turn of the event loop in which no other partition does long work."""
        async with self._turn:
            await asyncio.sleep(0)

    async def _sweep(self, steps: Iterable[int]) -> None:
        """Run steps that yield the number of items they visited, and serve requests meanwhile."""
        visited = 0
        for count in steps:
            visited += 1 + count
            if visited >= VISITED_AT_ONCE:
                visited = 0
                await self._next_turn()

    async def _load(self, led: LedPartition[C], replay: Replay) -> None:
        while not led.is_lost:
            try:
                batches = await self.topic.read(led.number, replay.next_offset, READ_BYTES)
                if not batches:
                    break
                await self._next_turn()
                replay.add(batches)
            except (Error, OSError, CorruptBatchError) as error:
                self._log.error(
                    f"{self.subject}_load_failed", partition=led.number, error=str(error)
                )
                await asyncio.sleep(READ_RETRY_SECONDS)
        while True:
            if led.is_lost:
                return
            if replay.apply_some(APPLIED_AT_ONCE):
                break
            # Otherwise Python visits the objects of thousands of groups in one long collection.
            collect_recent()
            await self._next_turn()
        if replay.unreadable_count:
            self._log.error(
                f"{self.subject}_records_unreadable",
                partition=led.number,
                count=replay.unreadable_count,
                first_problem=replay.first_problem,
            )

    async def _start(self, led: LedPartition[C]) -> None:
        started_ms = self._clock.now_ms()
        count = await self._restore(led)
        if led.is_lost:
            return
        await self._sweep(led.coordinator.start())
        led.loaded.set()
        if count:
            self._log.info(
                f"{self.subject}s_loaded",
                partition=led.number,
                leader_epoch=led.leader_epoch,
                count=count,
                duration_ms=self._clock.now_ms() - started_ms,
            )

    async def _clean_up_regularly(self) -> None:
        while True:
            await asyncio.sleep(self._check_interval_ms / 1000)
            if self.trusts_clock():
                await self.clean_up()
