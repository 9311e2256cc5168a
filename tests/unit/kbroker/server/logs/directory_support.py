"""A log directory on a simulated disk, whose threads the test runs by hand."""

import random

from duolog_cluster.sim.disk import SimDisk
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from kbroker.partitions.topic_config import TopicConfig
from tests.harness.log_managers import log_manager
from tests.sim.broker.disk_lanes import DiskLanes
from tests.unit.kbroker.storage_support import append, batch


class Directory:
    def __init__(self, count=1, configs=None, *, seed=0, journal_bytes=100_000):
        self.rng = random.Random(seed)
        self.disk = SimDisk(self.rng)
        self.keys = [TopicPartition("t", number) for number in range(count)]
        self.config = TopicConfig().with_overrides(configs or {})
        self.journal_bytes = journal_bytes
        self.start()

    def start(self):
        self.work, self.log = DiskLanes(self.rng), RecordingLogger()
        self.halted, self.deferred, self.retries, self.acknowledged = [], [], [], {}
        self.manager = log_manager(
            self.disk,
            "/data",
            self.work,
            defer=self.deferred.append,
            retry_later=self.retries.append,
            clock=ManualClock(),
            rng=self.rng,
            log=self.log,
            memory_tail_bytes=0,
            memory_tails_bytes=0,
            max_producer_ids=10,
            halt=self.halted.append,
            new_worker=self.work.new,
            journal_bytes=self.journal_bytes,
            max_open_files=3,
        )
        self.manager.open_directory()
        self.logs = [self.open(key) for key in self.keys]

    def open(self, key):
        log, _ = self.manager.open_or_create(key, "A" * 22, self.config)
        self.manager.add(key, log)
        return log

    def produce(self, *logs, **fields):
        """Append a record to the logs, by default to all, and start their syncs."""
        for log in logs or self.logs:
            append(log, batch(log.log_end_offset, **fields))
            self.manager.sync_soon(log, lambda end, log=log: self.acknowledged.update({log: end}))
        while self.deferred:
            self.deferred.pop()()

    def store(self, times=1, **fields):
        """Append to all logs and wait for the syncs. From the third time on, in the journal."""
        for _ in range(times):
            self.produce(**fields)
            self.work.run_pending()

    def lose_power(self):
        self.disk.crash(lose_unsynced=True)
        self.start()

    def ends(self):
        return [log.log_end_offset for log in self.logs]
