"""Producers and consumers of the simulated cluster. Their results are compared with the ledgers.

AckedIsCommitted    a record acknowledged with acks=all is committed at the reported offset
SendSucceeds        a record fails only after a deletion or an unclean election
ReadIsCommitted     a consumer gets only committed records, at their offsets
ReadInOrder         no consumer skips a record, and only a member of a group repeats one
CommitIsDurable     an acknowledged offset commit is committed in `__consumer_offsets`, and the
                    coordinator reports the last one of that log
"""

import asyncio
import itertools
import re
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from duolog import Consumer, ConsumerRecord, Error, Producer, TopicPartition
from tests.sim.violation import Violation

if TYPE_CHECKING:
    from .stage import Stage

OFFSETS: Final = TopicPartition("__consumer_offsets", 0)
GROUP: Final = "group"
CONNECTION: Final[dict[str, Any]] = {
    "request_timeout_ms": 1_500,
    "socket_connection_setup_timeout_ms": 1_000,
    "retry_backoff_max_ms": 500,
    "reconnect_backoff_max_ms": 500,
}


class Clients:
    """The load of a simulated cluster. The clients run on the story's machine."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._observer = stage.observer
        self._numbers = itertools.count()
        self.producers: dict[str, Producer] = {}
        self._with_acks_all: set[str] = set()
        self._turns: dict[tuple[str, TopicPartition], asyncio.Lock] = defaultdict(asyncio.Lock)
        self.unanswered: dict[bytes, TopicPartition] = {}
        self.acknowledged: dict[TopicPartition, list[bytes]] = defaultdict(list)
        self.longest_wait_ms = 0
        """Longest time from a send to its acknowledgement."""
        self._read_ends: dict[str, dict[TopicPartition, int]] = {}
        """End offset of the records that each consumer or group has read."""

    def _is_intact(self, key: TopicPartition) -> bool:
        return not any(each.is_void for each in self._observer.history_of(key))

    def _check_committed(self, name: str, key: TopicPartition, offset: int, value: bytes) -> None:
        history = self._observer.history_of(key)
        if not any(each.is_void or each.values[offset : offset + 1] == [value] for each in history):
            raise history[-1].violation(name, f"{value!r} is not committed at {offset}")

    # ---- producers ------------------------------------------------------------------------------

    async def add_producer(
        self, name: str, acks: int | str = "all", is_idempotent: bool | None = None, **options: int
    ) -> None:
        """Start a producer. With acks=all it is idempotent by default."""
        producer = self._stage.cluster.producer(
            acks=acks, enable_idempotence=is_idempotent, linger_ms=0, **CONNECTION | options
        )
        await producer.start()
        for topic in self._stage.topics:
            await producer.partitions_for(topic)
        self.producers[name] = producer
        if acks == "all":
            self._with_acks_all.add(name)

    def send(self, name: str, key: TopicPartition) -> None:
        """Send a record in the background."""
        value = b"%s %d" % (name.encode(), next(self._numbers))
        self.unanswered[value] = key
        self._stage.spawn(self._send(name, key, value))

    async def _send(self, name: str, key: TopicPartition, value: bytes) -> None:
        start_ms = self._stage.world.elapsed_ms
        try:
            async with self._turns[name, key]:  # calls that wait for metadata have no order
                sent = await self.producers[name].send(key.topic, value, partition=key.partition)
            offset = (await sent).offset
        except Error as error:
            self._stage.note("send failed", *key, value, repr(error))
            if self._is_intact(key) and not self._observer.current[key].deleted_below:
                raise Violation(f"SendSucceeds: {key}: {value!r}: {error!r}") from error
        else:
            self._stage.note("acked", *key, offset, value)
            self.acknowledged[key].append(value)
            waited_ms = self._stage.world.elapsed_ms - start_ms
            self.longest_wait_ms = max(self.longest_wait_ms, waited_ms)
            if name in self._with_acks_all:
                self._check_committed("AckedIsCommitted", key, offset, value)
        del self.unanswered[value]

    # ---- consumers ------------------------------------------------------------------------------

    async def add_consumer(self, *, is_member: bool) -> None:
        """Start a consumer of all topics. A member of the group commits after each poll."""
        consumer = self._stage.cluster.consumer(
            group_id=GROUP if is_member else None,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            session_timeout_ms=1_400,
            rebalance_timeout_ms=1_400,
            heartbeat_interval_ms=400,
            fetch_max_wait_ms=1_000,
            **CONNECTION,
        )
        await consumer.start()
        if is_member:
            consumer.subscribe(list(self._stage.topics))
        else:
            consumer.assign(self._stage.keys)
        name = GROUP if is_member else f"consumer {next(self._numbers)}"
        self._read_ends.setdefault(name, dict.fromkeys(self._stage.keys, 0))
        self._stage.spawn(self._consume(name, consumer))

    async def _consume(self, name: str, consumer: Consumer) -> None:
        while True:
            try:
                polled = await consumer.getmany(timeout_ms=60_000)
            except Error as error:
                if all(map(self._is_intact, self._stage.keys)):
                    raise Violation(f"ReadIsCommitted: {name}: {error!r}") from error
                self._stage.note("poll failed", repr(error))
                await self._stage.world.sleep(0.2)
                continue
            for key, records in polled.items():
                for record in records:
                    self._on_record(name, key, record)
            if polled and name == GROUP:
                await self._commit(consumer, {key: polled[key][-1].offset + 1 for key in polled})

    def _on_record(self, name: str, key: TopicPartition, record: ConsumerRecord) -> None:
        self._stage.note("consumed", name, *key, record.offset)
        self._check_committed("ReadIsCommitted", key, record.offset, record.value)
        if not self._is_intact(key):
            return
        ledger, end = self._observer.current[key], self._read_ends[name][key]
        if not (0 if name == GROUP else end) <= record.offset <= max(end, ledger.deleted_below):
            raise ledger.violation("ReadInOrder", f"{name} got {record.offset} instead of {end}")
        self._read_ends[name][key] = max(end, record.offset + 1)

    async def _commit(self, consumer: Consumer, offsets: dict[TopicPartition, int]) -> None:
        number = next(self._numbers)
        tagged = {
            key: (offset, f"<{key.topic} {key.partition} {offset} {number}>")
            for key, offset in offsets.items()
        }
        try:
            await consumer.commit(tagged)
        except Error as error:
            self._stage.note("commit failed", repr(error))
            return
        self._stage.note("committed", *tagged.values())
        ledger = self._observer.current[OFFSETS]
        for _, tag in tagged.values():
            if not ledger.is_void and tag.encode() not in b"".join(ledger.values):
                raise ledger.violation("CommitIsDurable", f"{tag} is not committed")

    # ---- after the faults -----------------------------------------------------------------------

    def problem(self) -> str | None:
        """Return what a client has not completed yet."""
        if self.unanswered:
            return f"no answer for {self.unanswered}"
        for name, ends in self._read_ends.items():
            for key, end in ends.items():
                ledger = self._observer.current[key]
                if max(end, ledger.deleted_below) < len(ledger.values) and self._is_intact(key):
                    return f"{name} has read {end} of {len(ledger.values)} records of {key}"
        return None

    async def check_commits(self) -> None:
        """Compare the coordinator's offsets with its log. Members may commit meanwhile."""
        if GROUP not in self._read_ends or not self._is_intact(OFFSETS):
            return
        counts = {key: len(self._commits_of(key)) for key in self._stage.keys}
        listed = await self._stage.admin.list_consumer_group_offsets(GROUP, timeout=30)
        for key in filter(self._is_intact, self._stage.keys):
            offset = listed[key].offset if key in listed else None
            if offset not in [None, *self._commits_of(key)][counts[key] :]:
                raise Violation(f"CommitIsDurable: {key} is at {offset}: {self._commits_of(key)}")

    def _commits_of(self, key: TopicPartition) -> list[int]:
        ledger = self._observer.current.get(OFFSETS)
        log = b"".join(ledger.values if ledger else ())
        pattern = rb"<%s %d (\d+) " % (key.topic.encode(), key.partition)
        return [int(each) for each in re.findall(pattern, log)]
