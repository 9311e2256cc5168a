"""Creates a broker's log manager, replica manager, log cleaner and purgatory, and connects them.

These objects need neither an open port nor ZooKeeper. The broker therefore creates them before it
opens its ports and connects to ZooKeeper.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Final

from duolog_protocol.errors import (
    StorageError,
)
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger

from ..controller.failure_detection.failovers import Failovers
from ..controller.wakeup import Wakeup
from ..metadata.metadata_image import MetadataImage
from ..network.dialer import dialer_of
from ..replication.handovers import Handovers
from ..replication.links import ReplicationLinks
from ..replication.pure.fetch_session import FollowerFetchLimits
from ..replication.pure.purgatory import Purgatory
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_table import ReplicaTable
from ..settings.broker_config import BrokerConfig
from ..storage.manager.log_cleaner import LogCleaner
from ..storage.manager.log_manager import LogManager
from .timers import DeadlineTimer

SYNC_RETRY_SECONDS: Final = 0.1


class BrokerContext(NamedTuple):
    """The settings and services that all parts of a broker share."""

    config: BrokerConfig
    disk: DiskExecutor
    clock: Clock
    rng: random.Random
    log: Logger
    version: str
    is_daemon: bool


class _LoopScheduler:
    """The `Scheduler` of a broker that runs on an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def defer(self, callback: Callable[[], None]) -> None:
        self._loop.call_soon(callback)

    def retry_later(self, callback: Callable[[], None]) -> None:
        self._loop.call_later(SYNC_RETRY_SECONDS, callback)


class _LogDirectoryEvents:
    """The `LogDirectoryListener`: stops the broker, or has the control task report a full disk."""

    def __init__(self, halt: Callable[[StorageError], None], wakeup: Wakeup) -> None:
        self._halt = halt
        self._wakeup = wakeup

    def on_failed(self, error: StorageError) -> None:
        self._halt(error)

    def on_space_changed(self) -> None:
        self._wakeup.for_round()


class ReplicaParts:
    """The logs, the replicas, and what waits for them. Creating them touches no file."""

    def __init__(
        self,
        given: BrokerContext,
        files: Files,
        *,
        compaction: DiskExecutor,
        new_worker: Callable[[str], DiskExecutor] | None,
        halt: Callable[[StorageError], None],
        image: Callable[[], MetadataImage],
        requests_count: Callable[[], int],
        compactable: Callable[[], dict[TopicPartition, int]],
    ) -> None:
        config, clock, log = given.config, given.clock, given.log
        loop = asyncio.get_running_loop()
        scheduler = _LoopScheduler(loop)
        self.wakeup = Wakeup()
        self.purgatory = Purgatory(config.max_delayed_operations)
        self.timer = DeadlineTimer(self.purgatory.deadline_ms, self.purgatory.expire, clock)
        self.dialer = dialer_of(config, clock, log)
        self.failovers = Failovers(image, clock)
        self.logs = LogManager(
            files,
            config.data,
            given.disk,
            listener=_LogDirectoryEvents(halt, self.wakeup),
            scheduler=scheduler,
            clock=clock,
            rng=given.rng,
            log=log,
            memory_tail_bytes=config.memory_tail_bytes,
            memory_tails_bytes=config.memory_tails_bytes,
            max_producer_ids=config.max_producer_ids_per_partition,
            new_worker=new_worker,
            journal_bytes=config.log_journal_bytes,
            max_open_files=config.log_max_open_files,
            reserve_bytes=config.log_reserve_bytes,
        )
        table = ReplicaTable()
        self.links = ReplicationLinks(
            table,
            self.logs,
            clock=clock,
            log=log,
            limits=FollowerFetchLimits(
                config.replica_fetch_wait_max_ms,
                config.replica_fetch_max_bytes,
                config.replica_fetch_response_max_bytes,
                config.replica_fetch_backoff_ms,
            ),
            lag_check_seconds=config.replica_lag_time_max_ms / 2000,
            dialer=self.dialer,
            on_link=self.failovers.on_link,
        )
        release = config.pinned_release()
        self.replicas = ReplicaManager(
            self.logs,
            self.logs.workers.upkeep,
            self.purgatory,
            config.topic_defaults(),
            clock=clock,
            log=log,
            defer=scheduler.defer,
            max_lag_ms=config.replica_lag_time_max_ms,
            table=table,
            replication=self.links,
            is_rack_aware=bool(config.replica_selector_class),
            accepts_older_metadata=config.accept_older_metadata,
            lowers_min_isr=release is None or release.lowers_min_isr,
            on_fault=self.wakeup.for_round,
        )
        self.handovers = Handovers(
            table,
            self.replicas.isrs,
            self.purgatory,
            timeout_ms=config.broker_session_timeout_ms,
            fetch_bytes=config.replica_fetch_max_bytes,
            clock=clock,
            log=log,
        )
        self.cleaner = LogCleaner(
            self.logs,
            compaction,
            compactable,
            call_later=loop.call_later,
            clock=clock,
            log=log,
            memory_bytes=config.log_cleaner_dedupe_buffer_size,
            max_bytes_per_second=config.log_cleaner_io_max_bytes_per_second or float("inf"),
            requests_count=requests_count,
        )
