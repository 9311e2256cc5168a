"""Detects that the broker's data directory, or ZooKeeper's data, was restored from an older copy.

The broker writes an increasing counter, the *directory generation*, first to its directory (see the
module `storage.directory.last_run`) and then to ZooKeeper. It does so at each registration and each
stop, after changes of the metadata, and with each checkpoint after appends. A comparison of the two
values shows which side was restored:

- If ZooKeeper has a higher generation than the directory, the directory is an older copy. The
  broker then treats all its logs as incomplete.
- If ZooKeeper has a lower generation than one that it has already confirmed to this broker,
  ZooKeeper's data is an older copy. The broker then stops.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import (
    BadVersionError,
    BrokerNotAvailableError,
    DataDirectoryError,
    Error,
    LogOfflineError,
    NodeExistsError,
    NoNodeError,
    StorageError,
)
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ...metadata.metadata_image import MetadataImage
from ...storage.directory.last_run import NO_GENERATION, REBUILT, DirectoryGeneration
from ...storage.directory.loss_history import THIS_EPOCH, LossHistory
from ...storage.log_types import NO_ROOM
from ...storage.manager.log_manager import LogManager
from ...storage.repair.lost_offsets import UnknownEnds
from ..control_plane import OLDER_METADATA_ADVICE
from ..producer_ids import allocate_block
from ..pure.cleanup_rules import PAUSED

DELAY_SECONDS: Final = 0.2
"""Time for which a generation waits, so that one generation follows many changes."""


class GenerationTracker:
    """Compares and writes directory generations.

    The methods raise StorageError and the errors of `ZkClient`.
    """

    def __init__(
        self,
        zk: ZkClient,
        logs: LogManager,
        loss_history: LossHistory,
        *,
        accepts_older_metadata: bool,
        clock: Clock,
        log: Logger,
    ) -> None:
        self._zk = zk
        self._logs = logs
        self.loss_history = loss_history
        self._accepts_older_metadata = accepts_older_metadata
        self._clock = clock
        self._log = log
        self._lock = asyncio.Lock()
        self._is_due = asyncio.Event()
        self._ends = 0
        self._last_metadata: object = None
        """Topics and broker epochs after whose change the last generation was requested."""
        self._is_recovered = False
        """This process has opened all its logs."""
        if accepts_older_metadata:
            # If zkserver is older, its ISRs prove nothing, also for a directory of the same age.
            loss_history.kill_epoch = THIS_EPOCH

    async def compare(self, broker_id: int) -> None:
        """Record the loss if the directory is older. Raises DataDirectoryError if zkserver is."""
        async with self._lock:
            await self._zk.sync(znodes.BROKER_RUNS)
            stored, version = await self._read(broker_id)
            if stored == REBUILT and version is not None:
                await self._join_rebuilt(broker_id)
            loss_history, run = self.loss_history, self.loss_history.last_run.run
            is_older = stored > run.generation
            if stored < run.confirmed:
                await self._return_to(stored, broker_id)
            elif is_older and not loss_history.is_new:
                self._log.warning("directory_outdated", directory=self._logs.directory)
                await self.on_disk(loss_history.lose_directory)
            await self._record_doubts(is_replaced=is_older)

    async def _record_doubts(self, *, is_replaced: bool) -> None:
        """Store that sole replicas may have lost their ends, before a registration hides it."""
        lost_offsets = self._logs.lost_offsets
        before = lost_offsets.doubts
        if is_replaced:
            lost_offsets.add_doubt(UnknownEnds.ALL)
        if self.loss_history.crash_epoch == THIS_EPOCH:
            lost_offsets.add_doubt(UnknownEnds.UNSYNCED)
        if lost_offsets.doubts != before:
            await self.on_disk(self._logs.save_lost_offsets)

    async def is_current(self, broker_id: int) -> bool:
        """Return whether neither side is older. Unlike `compare`, this never waits for the disk."""
        await self._zk.sync(znodes.BROKER_RUNS)
        stored, _ = await self._read(broker_id)
        run = self.loss_history.last_run.run
        return run.confirmed <= stored <= run.generation

    async def add_to_rebuilt(self, broker_id: int) -> None:
        """Admit a broker without logs to rebuilt metadata: the rebuild has not waited for it."""
        has_run = self.loss_history.last_run.run.confirmed != NO_GENERATION
        if has_run and not await self.on_disk(self._logs.partitions_on_disk):
            data = znodes.encode_rebuilt_generation(NO_GENERATION, "")
            with suppress(NodeExistsError):
                await self._zk.create(znodes.run_path(broker_id), data)

    async def _join_rebuilt(self, broker_id: int) -> None:
        """Forget the epochs of the lost zkserver. Only logs that the rebuild saw are complete."""
        if self._is_recovered:
            raise DataDirectoryError("the metadata in zkserver was rebuilt: restart this broker")
        data, _ = await self._zk.get(znodes.run_path(broker_id))
        history, confirmed = self.loss_history, self.loss_history.last_run.run.confirmed
        if confirmed != REBUILT:
            seen = (
                znodes.decode_replaced_generation(broker_id, data),
                znodes.decode_directory_id(broker_id, data),
            )
            await self._record_doubts(is_replaced=confirmed == NO_GENERATION)
            is_complete = seen == (confirmed, self._logs.directory_id)
            await self.on_disk(lambda: history.restart_epochs(is_complete=is_complete))

    async def _pause_cleanup(self) -> None:
        """Keep all brokers from deleting records by the settings of a backup."""
        path = znodes.broker_config_path(znodes.ALL_BROKERS)
        with suppress(NodeExistsError):
            await self._zk.create(path, znodes.encode_config({PAUSED: "true"}), makepath=True)
        data, stat = await self._zk.get(path)
        settings: dict[str, str] = {}
        with suppress(znodes.CorruptZnodeError):  # the brokers ignore such a znode
            settings = znodes.decode_settings(path, data)
        if settings.get(PAUSED) != "true":
            await self._zk.set(
                path, znodes.encode_config(settings | {PAUSED: "true"}), stat.version
            )

    async def _return_to(self, stored: DirectoryGeneration, broker_id: int) -> None:
        if not self._accepts_older_metadata or self._is_recovered:
            raise DataDirectoryError(f"{self._logs.directory}: {OLDER_METADATA_ADVICE}")
        await allocate_block(
            self._zk, broker_id, at_least=self._clock.wall_ms() * znodes.PRODUCER_IDS_PER_MS
        )
        await self._pause_cleanup()
        await self.on_disk(lambda: self.loss_history.return_to(stored))
        self._log.warning("older_metadata_accepted", directory=self._logs.directory)

    async def write(
        self,
        broker_id: int,
        broker_epoch: int,
        *,
        is_registration: bool = False,
        has_stopped: bool = False,
    ) -> None:
        """Write the next generation to both places. That of a registration precedes its records."""
        async with self._lock:
            loss_history = self.loss_history
            stored, version = await self._read(broker_id)
            if stored < loss_history.last_run.run.confirmed:
                raise DataDirectoryError(f"{self._logs.directory}: {OLDER_METADATA_ADVICE}")

            def write_generation() -> DirectoryGeneration:
                if is_registration:
                    loss_history.on_registered(broker_epoch)
                return loss_history.write_generation(
                    broker_epoch, is_recovered=self._is_recovered, has_stopped=has_stopped
                )

            generation = await self.on_disk(write_generation)
            if stored > generation:
                raise BrokerNotAvailableError(
                    f"another process has registered as broker {broker_id} in the meantime"
                )
            path = znodes.run_path(broker_id)
            data = znodes.encode_generation(generation, self._logs.directory_id)
            try:
                if version is None:
                    await self._zk.create(path, data, makepath=True)
                else:
                    await self._zk.set(path, data, version)
            except (NodeExistsError, BadVersionError) as error:
                raise BrokerNotAvailableError(
                    f"conflict with an earlier write to {path}"
                ) from error
            await self.on_disk(lambda: loss_history.confirm_generation(generation))

    async def write_stop(self) -> None:
        """Record in the directory that no record follows, if zkserver cannot store a generation."""
        await self.on_disk(self.loss_history.write_stop)

    def on_applied(self, image: MetadataImage, *, is_complete: bool) -> None:
        """Request a new generation if the metadata has changed, or the last log has been opened."""
        metadata = image.topics, [each.epoch for each in image.brokers.values()]
        if metadata != self._last_metadata or (is_complete and not self._is_recovered):
            self._is_due.set()
        self._last_metadata, self._is_recovered = metadata, self._is_recovered or is_complete

    def write_if_grown(self) -> None:
        """Have `run` write a generation if the logs have changed since the last call."""
        ends = sum([each.log_end_offset for each in self._logs.logs.values()])
        if ends != self._ends:
            self._ends = ends
            self._is_due.set()

    async def run(self, registered: asyncio.Event, identity: Callable[[], tuple[int, int]]) -> None:
        """Write requested generations until cancelled. `identity` returns id and broker epoch."""
        while True:
            await self._is_due.wait()
            await asyncio.sleep(DELAY_SECONDS)
            await registered.wait()
            self._is_due.clear()
            try:
                await self.write(*identity())
            except StorageError:
                raise
            except Error:
                self._is_due.set()

    async def _read(self, broker_id: int) -> tuple[DirectoryGeneration, int | None]:
        """Return the generation in zkserver, and the version of its znode if that exists."""
        try:
            data, stat = await self._zk.get(znodes.run_path(broker_id))
        except NoNodeError:
            return NO_GENERATION, None
        try:
            return znodes.decode_generation(broker_id, data), stat.version
        except znodes.CorruptZnodeError as error:
            self._log.warning("znode_passed_over", path=error.path, problem=error.problem)
            return self.loss_history.last_run.run.confirmed, stat.version

    async def on_disk[T](self, work: Callable[[], T]) -> T:
        """Change the loss history in another thread. A lack of space is a retriable error."""

        def guarded_work() -> T:
            with self._logs.failures.recording_failed_syncs():
                return work()

        try:
            return await run_on_disk(self._logs.workers.upkeep, guarded_work)
        except OSError as error:
            text = f"{self._logs.directory}: {error.strerror}"
            kind = BrokerNotAvailableError if error.errno in NO_ROOM else LogOfflineError
            raise kind(text) from error


async def has_run_with(zk: ZkClient, broker_id: int) -> bool:
    """Return whether a broker has written a generation to this zkserver."""
    try:
        data, _ = await zk.get(znodes.run_path(broker_id))
        return znodes.decode_replaced_generation(broker_id, data) is None
    except NoNodeError, znodes.CorruptZnodeError:
        return False
