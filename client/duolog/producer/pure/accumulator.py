"""The producer's buffer: all record batches that are not yet acknowledged and have not failed.

This module accounts for `buffer_memory`, applies the linger time and the delivery deadlines, and
chooses the batches for the next requests. The module `partition_queue` keeps the order within a
partition. The buffer works on whole batches, so it has no cost per record; only `Producer.send`
handles single records. Source: Kafka's RecordAccumulator.
"""

import random
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from duolog_protocol.broker.broker_messages import MAX_PARTITIONS_PER_REQUEST
from duolog_protocol.errors import Error, UnknownTopicOrPartitionError

from .linger import Linger, SenderLoad
from .partition_queue import Failed, PartitionQueue
from .partitioner import choose_sticky
from .producer_batch import PendingFlush, ProducerBatch

STREAM_LINGER_MS: Final = 1
NEVER_MS: Final = 1 << 61
MIN_BATCH_BYTES: Final = 2_048
"""Minimum share of a batch in `buffer_memory`, which also covers the objects of a small one."""
DEFAULT_BATCH_BYTES: Final = 16_384
GROWN_RECORD_COUNT: Final = 32
"""Number of large records for which a batch of the default size grows."""
MAX_GROWN_BYTES: Final = 256 * 1024
BACKLOG_BYTES: Final = 1024 * 1024
"""Sending limits the rate if more than this has no result. Below it, no batch grows."""


class AccumulatorSettings(NamedTuple):
    """The producer's settings that the accumulator uses, with Kafka's names."""

    batch_size: int
    buffer_memory: int
    max_request_size: int
    linger_ms: int
    delivery_timeout_ms: int
    idempotent: bool


class TopicQueues:
    """The queues of a topic's partitions, and the current partition for records without a key."""

    __slots__ = ("choices", "name", "queues", "sticky", "sticky_left_bytes", "topic_id")

    def __init__(self, name: str) -> None:
        self.name = name
        self.topic_id = ""
        self.queues: list[PartitionQueue] = []
        self.choices: list[PartitionQueue] = []
        """Queues of the partitions with a leader, or of all partitions if none has a leader."""
        self.sticky: PartitionQueue | None = None
        self.sticky_left_bytes = 0
        """Number of bytes until another partition becomes sticky; whole batches are subtracted."""


class NodeRequest:
    """Batches for one broker, at most one per partition."""

    __slots__ = ("batches", "link", "node_id", "size_bytes")

    def __init__(self, node_id: int, link: object) -> None:
        self.node_id = node_id
        self.link = link
        self.batches: list[ProducerBatch] = []
        self.size_bytes = 0


class Accumulator:
    """All batches without a result."""

    __slots__ = (
        "_active",
        "_delay_ms",
        "_expiry_check_ms",
        "_linger",
        "_queues",
        "_ready",
        "_removed",
        "_rng",
        "flush_count",
        "leaders_missing",
        "load",
        "producer_id",
        "producer_id_missing",
        "settings",
        "topics",
        "used_bytes",
    )

    def __init__(
        self,
        settings: AccumulatorSettings,
        rng: random.Random,
        delay_ms: Callable[[int], int],
    ) -> None:
        self.settings = settings
        self._rng = rng
        self._delay_ms = delay_ms
        self.topics: dict[str, TopicQueues] = {}
        self._queues: dict[tuple[str, int], PartitionQueue] = {}
        self._ready: dict[PartitionQueue, None] = {}
        """Queues that may have a batch to send. The one that was served last is at the end."""
        self._active: dict[PartitionQueue, None] = {}
        """Queues that may have a batch without a result."""
        self.load = SenderLoad()
        self._linger = Linger(settings.linger_ms, self.load)
        self._removed: list[PartitionQueue] = []
        self._expiry_check_ms = NEVER_MS
        self.used_bytes = 0
        self.flush_count = 0
        """Number of flushes, stops and aborts. A signal handler can cause one within a `send`."""
        self.producer_id = -1
        self.producer_id_missing = False
        """The last `drain` found a batch that needs a producer id."""
        self.leaders_missing: set[str] = set()
        """Topics for which the last `drain` found records of a partition without a leader."""

    # -- adding records -----------------------------------------------------------------------

    def set_partitions(
        self, topic: str, count: int, with_leader: list[int], topic_id: str = ""
    ) -> TopicQueues:
        """Set the partitions of a topic from its metadata.

        Their number decreases only with another topic id, because a broker may have old metadata.
        """
        found = self.topics.get(topic)
        if found is None:
            found = self.topics[topic] = TopicQueues(topic)
        if count > len(found.queues) or topic_id != found.topic_id:
            self._removed += found.queues[count:]
            del found.queues[count:]
            for partition in range(len(found.queues), count):
                queue = PartitionQueue(topic, partition, idempotent=self.settings.idempotent)
                found.queues.append(self._queues.setdefault((topic, partition), queue))
            found.topic_id = topic_id
        found.choices = [found.queues[each] for each in with_leader] or found.queues
        if found.sticky is not None and found.sticky not in found.choices:
            found.sticky = None
        return found

    def fail_removed(self) -> Failed:
        """Fail the batches of partitions that a topic has lost when it was created again."""
        failed: Failed = []
        while self._removed:
            queue = self._removed.pop()
            text = f"topic {queue.topic!r} was created again without partition {queue.partition}"
            failed += self._after(queue, queue.fail_all(UnknownTopicOrPartitionError(text)))
        return failed

    def forget_topic(self, topic: str) -> None:
        """Drop the queues of a topic, which must be empty."""
        for queue in self.topics.pop(topic).queues:
            del self._queues[topic, queue.partition]
            self._active.pop(queue, None)

    def forget_producer_id(self) -> None:
        """Request a new producer id; another cluster may give the old one to a second producer."""
        self.producer_id = -1
        for queue in self._queues.values():
            queue.forget_producer_id()

    def sticky_queue(self, topic: TopicQueues) -> PartitionQueue:
        """Return the queue for the next batch of records without a key."""
        if topic.sticky is None or topic.sticky_left_bytes <= 0:
            choices = topic.choices
            topic.sticky = choices[
                choose_sticky([each.pending_count for each in choices], self._rng)
            ]
            topic.sticky_left_bytes = self.settings.batch_size
        return topic.sticky

    def close_full(self, queue: PartitionQueue) -> None:
        """Close the open batch, because the next record does not fit."""
        batch = queue.open
        if batch is None:
            return
        self._count_sticky(queue, batch)
        self._ready[queue] = None
        queue.close_open()

    def _count_sticky(self, queue: PartitionQueue, batch: ProducerBatch) -> None:
        topic = self.topics[queue.topic]
        if queue is topic.sticky:
            topic.sticky_left_bytes -= batch.size_bytes

    def batch_bytes(self, queue: PartitionQueue | None = None, record_bytes: int = 0) -> int:
        """Return the target size of a new batch. Each partition in use gets memory for two."""
        settings = self.settings
        share_bytes = settings.buffer_memory // (2 * max(len(self._active), 1))
        if queue is not None and self._may_grow(queue):
            limit_bytes = min(MAX_GROWN_BYTES, settings.max_request_size, share_bytes)
            grown_bytes = min(GROWN_RECORD_COUNT * record_bytes, limit_bytes)
            if grown_bytes > settings.batch_size:
                return grown_bytes
        if queue is not None and queue is self.topics[queue.topic].sticky:
            return settings.batch_size  # the topic's other partitions have no open batch
        return min(settings.batch_size, max(share_bytes, MIN_BATCH_BYTES))

    def _may_grow(self, queue: PartitionQueue) -> bool:
        """Return whether the producer has a backlog, and the next batch may exceed `batch_size`.

        The topic may refuse that size. Only an idempotent producer then keeps the order.
        """
        has_backlog = bool(queue.waiting) and self.used_bytes > BACKLOG_BYTES
        if not has_backlog or queue.has_split:
            return False
        return self.settings.idempotent and self.settings.batch_size == DEFAULT_BATCH_BYTES

    def has_room(self, size_bytes: int) -> bool:
        """Return whether there is memory for a batch of this size."""
        return self.used_bytes == 0 or self.used_bytes + size_bytes <= self.settings.buffer_memory

    @property
    def is_lingering(self) -> bool:
        """True if `deadline_ms` already covers the linger of a new batch."""
        return bool(self._linger.entries) and self.settings.linger_ms > 0

    def new_batch(self, queue: PartitionQueue, record_bytes: int, now_ms: int) -> ProducerBatch:
        """Return an empty batch for `open_batch`, with room for a record of at most this size."""
        target_bytes = self.batch_bytes(queue, record_bytes)
        deadline_ms = now_ms + self.settings.delivery_timeout_ms
        reserved_bytes = max(record_bytes, target_bytes)
        batch = ProducerBatch(queue.topic, queue.partition, deadline_ms, reserved_bytes)
        batch.target_bytes = target_bytes
        return batch

    def open_batch(
        self,
        queue: PartitionQueue,
        batch: ProducerBatch,
        now_ms: int,
        flush_count: int,
        *,
        behind_full: bool = False,
        is_due: bool = False,
    ) -> bool:
        """Open a new batch that has its first record, and reserve its memory until its result.

        Returns False if a signal handler has used the producer since the caller read `flush_count`.
        With `behind_full` (a full batch was just closed) the batch waits for more records for at
        least STREAM_LINGER_MS, even without linger: more records are likely to follow, and every
        second batch would otherwise hold only one. With `is_due` it does not wait at all.
        """
        assert batch.records, (queue.topic, queue.partition)
        linger_ms = self.settings.linger_ms or (STREAM_LINGER_MS if behind_full else 0)
        entries: Any = () if is_due else ((now_ms + linger_ms, batch, queue),)
        expiry_check_ms = min(self._expiry_check_ms, batch.deadline_ms)
        # No call from here on, so that a signal handler can neither run nor raise in between.
        if queue.open is not None or flush_count != self.flush_count:
            return False
        queue.open = batch
        self.used_bytes += batch.reserved_bytes
        self._active[queue] = None
        self._expiry_check_ms = expiry_check_ms
        self._linger.entries += entries
        if is_due:
            batch.due = True
            self._ready[queue] = None
        return True

    def make_due(self, queue: PartitionQueue) -> None:
        """End the linger of the open batch."""
        self._ready[queue] = None
        if queue.open is not None:
            queue.open.due = True

    def make_all_due(self) -> None:
        """End the linger of all open batches, for a flush or because the buffer is full."""
        for queue in list(self._active):
            if queue.open is not None:
                self.make_due(queue)

    def flush(self, flush: PendingFlush) -> None:
        """Make all batches due and let `flush` count those without a result."""
        self.flush_count += 1
        self.make_all_due()
        for queue in self._active:
            pending = [*queue.numbered, *queue.waiting]
            if queue.open is not None:
                pending.append(queue.open)
            for batch in pending:
                batch.flushes.append(flush)
            flush.remaining += len(pending)

    # -- sending batches ----------------------------------------------------------------------

    def drain(
        self,
        now_ms: int,
        leader_of: Callable[[str, int], int],
        link_of: Callable[[int], object | None],
        activity: int = 0,
    ) -> list[NodeRequest]:
        """Return the next request for each broker that can accept one.

        `link_of` returns the connection to a broker, or None if it cannot accept a request. Call
        this again until it returns an empty list. See `Linger.take_due` for `activity`.
        """
        for queue in self._linger.take_due(now_ms, activity):
            self.make_due(queue)
        self.producer_id_missing = False
        self.leaders_missing.clear()
        if not self._ready:
            return []
        requests: dict[int, NodeRequest] = {}
        for queue in list(self._ready):
            if not queue.has_work:
                del self._ready[queue]
                continue
            node_id = leader_of(queue.topic, queue.partition)
            if node_id < 0:
                self.leaders_missing.add(queue.topic)
                continue
            request = requests.get(node_id)
            if request is None:
                request = requests[node_id] = NodeRequest(node_id, link_of(node_id))
            link, batches = request.link, request.batches
            if link is None or queue.is_held or len(batches) >= MAX_PARTITIONS_PER_REQUEST:
                continue
            if queue.needs_producer_id(self.producer_id):
                self.producer_id_missing = True
                continue
            size = request.size_bytes
            if batches and size + queue.next_size_bytes > self.settings.max_request_size:
                continue
            was_open = queue.open
            batch = queue.next_batch(now_ms, link, self.producer_id)
            if batch is None:
                continue
            if batch is was_open:
                self._count_sticky(queue, batch)
                self._return_unused(batch)
            batches.append(batch)
            request.size_bytes += batch.size_bytes
            # moved to the end, so that the other queues are served first next time
            del self._ready[queue]
            if queue.has_work:
                self._ready[queue] = None
        return [each for each in requests.values() if each.batches]

    @property
    def may_have_work(self) -> bool:
        """Return whether `drain` may find a batch to send."""
        return any(queue.has_work for queue in self._ready)

    def recover(self) -> list[ProducerBatch]:
        """Let `drain` look at every queue again. Returns the batches that count as in flight."""
        sent: list[ProducerBatch] = []
        for queue in self._active:
            self._ready[queue] = None
            sent += [batch for batch in queue.numbered if batch.in_flight]
        return sent

    def queue_of(self, batch: ProducerBatch) -> PartitionQueue:
        """Return the queue of a batch's partition."""
        return self._queues[batch.topic, batch.partition]

    def on_success(self, batch: ProducerBatch) -> tuple[bool, Failed]:
        """Record that a batch was stored.

        Returns whether its result was still open, and failed batches.
        """
        waited = not batch.done
        queue = self.queue_of(batch)
        failed = queue.on_success(batch)
        if waited:
            self._release(batch)
        return waited, self._after(queue, failed)

    def on_failure(self, batch: ProducerBatch, error: Error, now_ms: int) -> Failed:
        """Record that a batch was rejected or got no response.

        Returns the batches that failed finally.
        """
        queue = self.queue_of(batch)
        return self._after(queue, queue.on_failure(batch, error, now_ms, self._delay_ms))

    def expire(
        self, now_ms: int, why_unsent: Callable[[str, int], Error | None] | None = None
    ) -> Failed:
        """Fail the batches whose delivery deadline has passed.

        `why_unsent(topic, partition)` returns the cause for a batch that has no error of its own.
        """
        if now_ms < self._expiry_check_ms:
            return []
        failed: Failed = []
        self._expiry_check_ms = NEVER_MS
        for queue in list(self._active):
            oldest = queue.oldest
            while oldest is not None and oldest.deadline_ms <= now_ms:
                if oldest.last_error is None and why_unsent is not None:
                    oldest.last_error = why_unsent(oldest.topic, oldest.partition)
                failed += self._after(queue, queue.expire(oldest))
                oldest = queue.oldest
            if oldest is None:
                del self._active[queue]
            else:
                self._expiry_check_ms = min(self._expiry_check_ms, oldest.deadline_ms)
        return failed

    def fail_all(self, error: Error) -> Failed:
        """Fail all batches without a result."""
        self.flush_count += 1
        failed: Failed = []
        for queue in list(self._active):
            failed += self._after(queue, queue.fail_all(error))
        return failed

    def deadline_ms(self, now_ms: int) -> int:
        """Return the time in ms at which `drain` or `expire` must run without another event."""
        deadline = min(self._expiry_check_ms, self._linger.deadline_ms())
        for queue in self._ready:
            retry_at_ms = queue.retry_at_ms
            if now_ms < retry_at_ms < deadline:
                deadline = retry_at_ms
        return deadline

    def pending_record_count(self) -> int:
        """Return the number of records without a result. Any thread may call this."""
        count = 0
        for queue in list(self._active):
            for batch in [*queue.numbered, *queue.waiting.copy(), queue.open]:
                if batch is not None and not batch.done:
                    count += len(batch.records)
        return count

    @property
    def is_empty(self) -> bool:
        """True if all records have a result."""
        return self.used_bytes == 0

    def _after(self, queue: PartitionQueue, failed: Failed) -> Failed:
        for batch, _ in failed:
            self._release(batch)
        if queue.has_work:
            self._ready[queue] = None
        return failed

    def _return_unused(self, batch: ProducerBatch) -> None:
        """Free the memory that a closed batch has reserved for further records."""
        unused_bytes = max(batch.reserved_bytes - max(batch.size_bytes, MIN_BATCH_BYTES), 0)
        batch.reserved_bytes -= unused_bytes
        self.used_bytes -= unused_bytes

    def _release(self, batch: ProducerBatch) -> None:
        assert batch.done and batch.reserved_bytes <= self.used_bytes, self.used_bytes
        self.used_bytes -= batch.reserved_bytes
        batch.reserved_bytes = 0
