"""Creates the parts of a broker that need neither its ports nor zkserver: logs and replicas."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import (
    StorageError,
)
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.clocks import Clock
from duolog_runtime.disk import DiskExecutor
from duolog_runtime.files import Files
from duolog_runtime.logs import Logger

from ..config import BrokerConfig
from ..controller.metadata_image import MetadataImage
from ..partitions.purgatory import Purgatory
from .control.every_broker.failovers import Failovers
from .control.wakeup import Wakeup
from .logs.log_cleaner import LogCleaner
from .logs.log_manager import LogManager
from .network.dialer import dialer_of
from .replication.links import ReplicationLinks
from .replication.replica_fetcher import FetchLimits
from .replication.replica_manager import ReplicaManager
from .replication.replica_table import ReplicaTable
from .timers import DeadlineTimer

if TYPE_CHECKING:
    pass

SYNC_RETRY_SECONDS: Final = 0.1


class Surroundings(NamedTuple):
    """What the owner of a broker gives to all its parts."""

    config: BrokerConfig
    disk: DiskExecutor
    clock: Clock
    rng: random.Random
    log: Logger
    version: str
    is_daemon: bool


class ReplicaParts:
    """The logs, the replicas, and what waits for them. Creating them touches no file."""

    def __init__(
        self,
        given: Surroundings,
        files: Files,
        *,
        compaction: DiskExecutor,
        new_worker: Callable[[str], DiskExecutor] | None,
        halt: Callable[[StorageError], None],
        image: Callable[[], MetadataImage],
        requests_count: Callable[[], int],
    ) -> None:
        config, clock, log = given.config, given.clock, given.log
        loop = asyncio.get_running_loop()

        def defer(callback: Callable[[], None]) -> None:
            loop.call_soon(callback)

        self.wakeup = Wakeup()
        self.purgatory = Purgatory(config.max_delayed_operations)
        self.timer = DeadlineTimer(self.purgatory.deadline_ms, self.purgatory.expire, clock)
        self.dialer = dialer_of(config, clock, log)
        self.failovers = Failovers(image, clock)
        self.logs = LogManager(
            files,
            config.data,
            given.disk,
            defer=defer,
            clock=clock,
            rng=given.rng,
            log=log,
            memory_tail_bytes=config.memory_tail_bytes,
            memory_tails_bytes=config.memory_tails_bytes,
            max_producer_ids=config.max_producer_ids_per_partition,
            halt=halt,
            new_worker=new_worker,
            retry_later=lambda call: loop.call_later(SYNC_RETRY_SECONDS, call),
            journal_bytes=config.log_journal_bytes,
            max_open_files=config.log_max_open_files,
            reserve_bytes=config.log_reserve_bytes,
            on_space_changed=self.wakeup.for_round,
        )
        table = ReplicaTable()
        self.links = ReplicationLinks(
            table,
            self.logs,
            clock=clock,
            log=log,
            limits=FetchLimits(
                config.replica_fetch_wait_max_ms,
                config.replica_fetch_max_bytes,
                config.replica_fetch_response_max_bytes,
                config.replica_fetch_backoff_ms,
            ),
            lag_check_seconds=config.replica_lag_time_max_ms / 2000,
            dialer=self.dialer,
            on_link=self.failovers.on_link,
        )
        self.replicas = ReplicaManager(
            self.logs,
            self.logs.workers.upkeep,
            self.purgatory,
            config.topic_defaults(),
            clock=clock,
            log=log,
            defer=defer,
            max_lag_ms=config.replica_lag_time_max_ms,
            table=table,
            replication=self.links,
            is_rack_aware=bool(config.replica_selector_class),
            accepts_older_metadata=config.accept_older_metadata,
            on_fault=self.wakeup.for_round,
        )
        self.cleaner = LogCleaner(
            self.logs,
            compaction,
            self.replicas.all_high_watermarks,
            call_later=loop.call_later,
            clock=clock,
            log=log,
            memory_bytes=config.log_cleaner_dedupe_buffer_size,
            max_bytes_per_second=config.log_cleaner_io_max_bytes_per_second or float("inf"),
            requests_count=requests_count,
        )
