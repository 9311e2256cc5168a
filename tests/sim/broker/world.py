"""The storage of a broker on a simulated disk: power losses, torn writes, full disks, failed syncs.

One seed determines one history: several starts of one broker on the same disk (`lives`).
The broker appends, syncs, reads, compacts and deletes the records of four kinds of topics. It loses
and regains leadership, sometimes with a truncated log. Topics are deleted and created again, and
get more partitions and other settings.

These invariants are checked after each start and while reading, with those of `ledger`:

    DuplicatesRecognized  a batch that is sent again gets its old offset
    SyncNeverRetried      a file is not used after its sync has failed
"""

import base64
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from duolog_protocol.broker.broker_messages import FetchPartition, ProducePartition
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import DiskFullError, StorageError
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.steps import run_now
from kbroker.apis.partition_logs import PartitionLogs
from kbroker.controller.broker_settings import BrokerSettings
from kbroker.metadata.metadata_image import DeletionOrder
from kbroker.settings.broker_config import BrokerConfig
from kbroker.storage.log import Log
from kbroker.storage.maintenance import LogJob
from kbroker.storage.truncation import truncate
from tests.sim.violation import Violation

from .ledger import READ_BYTES, TOMBSTONE, Batch, Entry, Ledger, decode, encode, read_all
from .lives import DIRECTORY, BrokerLives, Topic

STEPS: Final = 90
PRODUCERS: Final = 2
KEYS: Final = 6
MAX_RECORDS: Final = 4
"""Maximum number of records in a batch."""
TOMBSTONE_SHARE: Final = 0.3
TOPICS: Final = {
    "fsync": ("fsync", "delete"),
    "replicated": ("replicated", "delete"),
    "compacted": ("fsync", "compact"),
    "mixed": ("replicated", "compact,delete"),
}
"""Name -> durability, cleanup.policy."""


class BrokerWorld(BrokerLives):
    """One seeded history of a single broker with random faults."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        rng = self.faults_rng
        self.settings = {
            "segment.bytes": str(rng.choice([1024, 1500, 100_000])),
            "index.interval.bytes": str(rng.choice([0, 200, 4096])),
            "file.delete.delay.ms": "1000",
            "min.cleanable.dirty.ratio": str(rng.choice([0.0, 0.3])),
            "delete.retention.ms": str(rng.choice([0, 3_000, 20_000])),
            "min.compaction.lag.ms": str(rng.choice([0, 0, 2_000])),
        }
        if rng.random() < 0.3:
            self.settings["retention.bytes"] = "1500"
            self.settings["segment.bytes"] = "1024"
        self.ledgers: dict[TopicPartition, Ledger] = {}
        self.next_value = 0
        self.compactions_count = 0
        self.checked: set[Log] = set()
        """Logs that were compared with their ledgers in this life."""
        self.epoch += 1
        self.names = rng.choice([list(TOPICS), ["fsync", "replicated"], ["compacted", "mixed"]])
        for name in self.names:
            self._create(name, rng.choice([1, 2]) if len(self.names) > 2 else 1)

    # ---- one run of the broker -------------------------------------------------------------------

    async def live(self) -> None:
        often: list[Callable[[], None]] = [self._produce, self.step_disk, self.step_cleaner]
        actions = often * 8 + [self.settle] * 3
        actions += [self._produce_one_by_one] * self.rng.choice([0, 2])
        actions += [self._consume, self._send_again, self._tick, self._checkpoint, self._tidy]
        actions += [self._clean, self._clean, self._delete_records]
        for _ in range(self.rng.randrange(STEPS)):
            if self.rng.random() < 0.03:
                await self._change_topics()
            self.rng.choice(actions)()
            if self.halted:
                self.mark("halted")
                return

    def forget_unanswered(self) -> None:
        for ledger in self.ledgers.values():
            ledger.pending.clear()

    # ---- topics --------------------------------------------------------------------------------

    def _create(self, name: str, partitions_count: int) -> None:
        durability, policy = TOPICS[name]
        topic_id = base64.urlsafe_b64encode(self.rng.randbytes(16)).decode().rstrip("=")
        configs = {**self.settings, "durability": durability, "cleanup.policy": policy}
        self.topics[name] = Topic(topic_id, partitions_count, configs, self.epoch)
        for number in range(partitions_count):
            key = TopicPartition(name, number)
            self.ledgers[key] = Ledger(key, durability == "fsync")

    async def _change_topics(self) -> None:
        """Let the controller change a topic, and the broker follow."""
        name = self.rng.choice(self.names)
        topic = self.topics.get(name)
        self.epoch += 1
        if topic is None:
            self._create(name, 1)
            self.mark("topic created again")
        else:
            change = self.rng.choice([self._delete, self._grow, self._configure, self._truncate])
            await change(name, topic)
        await self._follow()

    async def _follow(self) -> None:
        self.begin_change()
        try:
            await self.finish_change()
        except (StorageError, OSError) as error:
            self.on_halt(StorageError(str(error)))
        else:
            self._check_opened()

    async def _delete(self, name: str, topic: Topic) -> None:
        del self.topics[name]
        self.orders.append(DeletionOrder(topic.topic_id))
        for number in range(topic.partitions_count):
            del self.ledgers[TopicPartition(name, number)]

    async def _grow(self, name: str, topic: Topic) -> None:
        key = TopicPartition(name, topic.partitions_count)
        topic.partitions_count += 1
        self.ledgers[key] = Ledger(key, topic.configs["durability"] == "fsync")

    async def _configure(self, name: str, topic: Topic) -> None:
        setting, values = self.rng.choice(
            [
                ("segment.bytes", ["1024", "1500", "100000"]),
                ("durability", ["fsync", "replicated"]),
                ("cleanup.policy", ["delete", "compact", "compact,delete"]),
                ("min.cleanable.dirty.ratio", ["0.0", "0.9"]),
            ]
        )
        topic.configs = {**topic.configs, setting: self.rng.choice(values)}
        for key, ledger in self.ledgers.items():
            if key.topic == name:
                ledger.set_durability(topic.configs["durability"])

    async def _truncate(self, name: str, topic: Topic) -> None:
        """Another broker leads meanwhile, and does not have the newest records."""
        await self._become_follower(topic)
        for key, ledger in self.ledgers.items():
            log = self.logs.logs.get(key)
            if key.topic != name or log is None or log.offline is not None:
                continue
            ledger.pending.clear()
            lowest = max(ledger.compacted_end, log.log_start_offset)
            may_truncate = log.maintenance.allows(LogJob.TRUNCATION)
            if self.rng.random() < 0.7 and may_truncate and lowest <= log.log_end_offset:
                self._truncate_log(ledger, log, self.rng.randint(lowest, log.log_end_offset))
                if self.halted:
                    return
        self.epoch += 1
        topic.leader_epoch, topic.leader_id = self.epoch, 1

    async def _become_follower(self, topic: Topic) -> None:
        topic.leader_epoch, topic.leader_id = self.epoch, 2
        self.settle()
        await self._follow()

    def _truncate_log(self, ledger: Ledger, log: Log, offset: int) -> None:
        # An interrupted truncation may have removed the whole batch with the offset.
        acknowledged_end = ledger.acknowledged_end
        ledger.acknowledged_end = min(acknowledged_end, max(offset - MAX_RECORDS + 1, 0))
        try:
            deleted = run_now(truncate(log, offset))
        except DiskFullError:
            ledger.acknowledged_end = acknowledged_end
            return  # the log is unchanged
        except StorageError as error:
            ledger.power_was_cut = True  # the end of the log may be lost, or not
            self.logs.failures.halt(error)  # as the fetcher does
            return

        self.logs.deletions.retire(log, deleted)
        ledger.acknowledged_end = acknowledged_end
        ledger.cut(log.log_end_offset)
        if log.log_start_offset == log.log_end_offset:
            ledger.batches.clear()  # an empty log forgets its producers
        self.mark("truncated")

    # ---- clients -------------------------------------------------------------------------------

    def _any(self) -> Ledger | None:
        return self.rng.choice(list(self.ledgers.values())) if self.ledgers else None

    def _entries(self, policy: str) -> list[Entry]:
        entries: list[Entry] = []
        for _ in range(self.rng.randint(1, MAX_RECORDS)):
            self.next_value += 1
            is_tombstone = "compact" in policy and self.rng.random() < TOMBSTONE_SHARE
            value = TOMBSTONE if is_tombstone else self.next_value
            entries.append(Entry(self.rng.randrange(KEYS), value, self.clock.wall_ms()))
        return entries

    def _produce_one_by_one(self) -> None:
        """Wait for each acknowledgement: a log uses the journal from its third sync on."""
        ledger = self._any()
        for _ in range(3):
            self._produce(ledger)
            while not self.halted and (self.work.deliver() or self.work.run_work()):
                pass
            if self.halted:
                return
            self.settle()

    def _produce(self, ledger: Ledger | None = None) -> None:
        ledger = ledger or self._any()
        if ledger is None:
            return
        entries = self._entries(self.topics[ledger.key.topic].configs["cleanup.policy"])
        producer: tuple[int, int] | None = None
        if self.rng.random() < 0.6:
            producer_id = self.rng.randrange(PRODUCERS)
            producer = producer_id, ledger.next_sequence.get(producer_id, 0)
        request = encode(entries, producer)
        log = self.logs.logs.get(ledger.key)
        was_online = log is not None and log.offline is None
        appended = self.replicas.append(ProducePartition(*ledger.key, request))
        if was_online and log.offline is not None:
            # The broker stops without an answer, and may not have been able to undo the write.
            appended.base_offset, appended.end_offset = ledger.end, ledger.end + len(entries)
            ledger.append(Batch(entries, appended, request, producer))
            ledger.pending.pop()
            ledger.power_was_cut = True
            return
        if appended.error_code:
            ledger.refused.update({each.value for each in entries} - {TOMBSTONE})
            self.mark(f"refused {KafkaErrorCode(appended.error_code).name}")
            return
        ledger.append(Batch(entries, appended, request, producer))

    def settle(self) -> None:
        for key, ledger in self.ledgers.items():
            left = []
            for batch in ledger.pending:
                code = self.replicas.acknowledgement((key.topic, key.partition), batch.appended)
                if code is None:
                    left.append(batch)
                elif code == 0:
                    ledger.on_visible(batch.appended.end_offset)
            ledger.pending = left

    def _consume(self) -> None:
        ledger = self._any()
        if ledger is None:
            return
        offset = self.rng.randrange(max(ledger.end, 1) + 1)
        request = FetchPartition(*ledger.key, -1, offset, -1, -1, READ_BYTES)
        found = self.replicas.read(request, READ_BYTES, min_one_batch=True)
        if found.slice is None:
            return
        buffers = found.slice.read_cached()
        if buffers is None:
            self.mark("read from the disk")
            with self.disk.without_call_faults():
                buffers = found.slice.read()
        ledger.check_read(decode(b"".join(buffers)))

    def _send_again(self) -> None:
        ledger = self._any()
        if ledger is None or not ledger.batches:
            return
        base_offset = max(ledger.batches)
        batch = ledger.batches[base_offset]
        assert batch.producer is not None
        last = ledger.next_sequence[batch.producer[0]]
        if batch.producer[1] + len(batch.entries) != last:
            return
        again = self.replicas.append(ProducePartition(*ledger.key, batch.request))
        if again.error_code == 0 and again.base_offset != base_offset:
            raise Violation(
                f"DuplicatesRecognized: {ledger.key}: batch at {base_offset} sent again landed at "
                f"{again.base_offset}"
            )
        self.mark("duplicate")

    def _delete_records(self) -> None:
        ledger = self._any()
        if ledger is not None:
            self._delete_below(ledger, self.rng.choice([-1, self.rng.randrange(ledger.end + 1)]))

    def _delete_below(self, ledger: Ledger, offset: int) -> None:
        settings = BrokerSettings(BrokerConfig(data=DIRECTORY))
        admin: Any = PartitionLogs(self.logs, self.replicas, settings, self.image)
        (deleted,) = admin.delete_records(((*ledger.key, offset),))
        if deleted.error_code:
            self.mark(f"not deleted {KafkaErrorCode(deleted.error_code).name}")
            return
        self.mark("records deleted")
        if not max(offset, 0) <= deleted.low_watermark <= ledger.end:
            raise Violation(f"{ledger.key}: deleted up to {offset}: {deleted}")
        ledger.deleted_end = max(ledger.deleted_end, deleted.low_watermark)

    # ---- upkeep --------------------------------------------------------------------------------

    def _tick(self) -> None:
        self.clock.advance(self.rng.randrange(5_000))

    def _checkpoint(self) -> None:
        self.replicas.expire_producers(2**40)  # the new idle times make checkpoints due
        self.logs.checkpoint(self.replicas.high_watermarks())

    def _tidy(self) -> None:
        self.logs.deletions.apply_retention(self.replicas.high_watermarks())
        self.logs.deletions.unlink_due()

    def _note_retention(self, ledger: Ledger, log: Log) -> None:
        if "retention.bytes" in self.settings and log.maintenance.is_running(LogJob.RETENTION):
            ledger.deleted_end = max(ledger.deleted_end, log.log_start_offset)
            self.mark("segments deleted")

    def _clean(self) -> None:
        for log in self.logs.logs.values():
            if log.offline is None and log.config.compaction and self.rng.random() < 0.3:
                try:
                    log.roll(self.clock.wall_ms())
                except DiskFullError:
                    continue
                except StorageError as error:
                    self.logs.failures.halt(error)  # as after a roll by an append or by retention
                    return
        self.cleaner.start()

    def before_slice(self) -> None:
        """Note up to where compactions may remove records, before they do."""
        for key, log in self.logs.logs.items():
            if log.compactor.running is not None and key in self.ledgers:
                ledger = self.ledgers[key]
                ledger.compacted_end = max(
                    ledger.compacted_end, log.compactor.running.plan.end_offset
                )
        count = self.log.events.count("log_compacted")
        if count > self.compactions_count:
            self.mark("compacted")
        self.compactions_count = count

    # ---- invariants ----------------------------------------------------------------------------

    def check_after_start(self) -> None:
        if self.power_was_cut:
            self.power_was_cut = False
            for ledger in self.ledgers.values():
                ledger.power_was_cut = True
        self.compactions_count = 0
        self.checked.clear()
        self._check_opened()

    def _check_opened(self) -> None:
        """Check the logs that were opened since the last call; a full disk may delay some."""
        for key, ledger in self.ledgers.items():
            log = self.logs.logs.get(key)
            if log is None or log.offline is not None:
                self.mark("partition not opened")
            elif log not in self.checked:
                with self.disk.without_call_faults():
                    self._check_log(ledger, log)
                self.checked.add(log)
                log.watch_start(partial(self._note_retention, ledger, log))

    def _check_log(self, ledger: Ledger, log: Log) -> None:
        configs = self.topics[ledger.key.topic].configs
        if ledger.check_log(
            log,
            retention_ms=int(configs["delete.retention.ms"]),
            wall_ms=self.clock.wall_ms(),
        ):
            self.mark("suffix lost")
        ledger.check_unique(read_all(log), log.log_start_offset, log.checkpoints.cleaned_offset)
