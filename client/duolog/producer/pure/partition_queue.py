"""Queues a producer's batches for one partition, and gives them their sequence numbers.

The module makes three decisions: which batch may be sent next, whether a response or its absence
proves that a batch was stored, and when the producer epoch is raised. It uses no connection and no
clock. A batch is *numbered* once it has a sequence number of the idempotent producer. Source:
Kafka's RecordAccumulator and TransactionManager; KIP-98, KIP-360.

The diagram shows the states of a batch. An open batch still takes records, and a closed one waits
to be sent. "Unnumber" means that a batch which was not stored loses its sequence number, and waits
for a new one.

    open --close--> waiting --number, send--> numbered: in flight <--> waiting for its retry
                       ^                         |            |
                       +------- unnumber --------+            +--> done: success or failure

Rules, with the reason for each:

- Numbered batches get their results in order. A retry is sent alone, first in the queue, with its
  old number and bytes. A new batch gets a number only if no batch waits for a retry.
- All batches in flight use one connection, because a broker processes its requests in order. After
  a change of the leader or the connection the next batch waits until no request is outstanding.
- The first batch of an epoch is sent alone. The reason is that a broker which does not know the
  producer accepts any sequence number, so it could store the second batch after it has rejected the
  first.
- A failed batch leaves a gap in the sequence numbers. No new batch gets a number until every
  numbered batch has a result; the partition then continues at 0 in the next epoch. Batches after
  the gap are renumbered if they were certainly not stored. Otherwise they fail with an error that
  says that their outcome is unknown. They are not sent again, because a second copy under a new
  number could be stored as well.

Each partition has its own producer epoch. Brokers keep the state of a producer per partition, so
without transactions the epochs of two partitions are independent. With transactions, the
coordinator gives out the epochs: a failed batch fails its transaction, and the next one begins with
a new epoch.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, Error, RequestTimeoutError
from duolog_protocol.types import TopicPartition

from ...delivery_errors import DeliveryUnknownError, RecordExpiredError, is_definite
from .producer_batch import NO_SEQUENCE, ProducerBatch

PRODUCER_EPOCH_LAST: Final = 32767
_SEQUENCE_MASK: Final = 0x7FFF_FFFF
_SEQUENCE_LOST: Final = frozenset(
    {
        KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        KafkaErrorCode.UNKNOWN_PRODUCER_ID,
        KafkaErrorCode.INVALID_PRODUCER_EPOCH,
    }
)
_SPLITTABLE: Final = frozenset(
    {KafkaErrorCode.MESSAGE_TOO_LARGE, KafkaErrorCode.RECORD_LIST_TOO_LARGE}
)

Failed = list[tuple[ProducerBatch, Error]]
"""Batches that have failed finally, with their errors."""


class PartitionQueue:
    """The batches of one partition."""

    __slots__ = (
        "_epoch_acknowledged",
        "_idempotent",
        "_is_transactional",
        "_link",
        "_needs_bump",
        "_sequence_lost",
        "has_split",
        "in_flight_count",
        "is_held",
        "next_sequence",
        "numbered",
        "open",
        "partition",
        "producer_epoch",
        "producer_id",
        "topic",
        "topic_partition",
        "waiting",
    )

    def __init__(self, topic: str, partition: int, *, idempotent: bool) -> None:
        self.topic = topic
        self.partition = partition
        self.topic_partition = TopicPartition(topic, partition)
        self._idempotent = idempotent
        self._is_transactional = False
        self.is_held = False
        """No batch is sent, because the partition is not part of the transaction yet."""
        self.has_split = False
        """The broker has refused a batch as too large."""
        self.open: ProducerBatch | None = None
        self.waiting: deque[ProducerBatch] = deque()
        """Closed batches without a sequence number, in order."""
        self.numbered: list[ProducerBatch] = []
        """Batches that were sent at least once and have no result, in the order of their numbers.
        """
        self.in_flight_count = 0
        """Number of requests without a response, including those of batches that have expired."""
        self.producer_id = -1
        """-1 means that the next batch to be numbered gets the producer's current id."""
        self.producer_epoch = 0
        self.next_sequence = 0
        self._epoch_acknowledged = False
        self._needs_bump = False
        self._sequence_lost = False
        """The broker rejected the number of the first batch although no earlier batch is
        outstanding."""
        self._link: object = None

    @property
    def has_work(self) -> bool:
        """True if there may be a batch to send: a closed or due one, or a retry."""
        if self.waiting or (self.open is not None and self.open.due):
            return True
        return any(not batch.in_flight for batch in self.numbered)

    @property
    def oldest(self) -> ProducerBatch | None:
        """The batch with the earliest deadline."""
        if self.numbered:
            return self.numbered[0]
        return self.waiting[0] if self.waiting else self.open

    @property
    def retry_at_ms(self) -> int:
        """Time in ms before which backoff forbids to send the next batch."""
        if self.numbered:
            return self.numbered[0].retry_at_ms if self.in_flight_count == 0 else 0
        return self.waiting[0].retry_at_ms if self.waiting else 0

    @property
    def pending_count(self) -> int:
        """Number of batches without a result."""
        return len(self.waiting) + len(self.numbered) + (self.open is not None)

    @property
    def next_size_bytes(self) -> int:
        """Estimated size of the batch that `next_batch` would return."""
        if self.numbered and not self.numbered[0].in_flight:
            return self.numbered[0].size_bytes
        batch = self.waiting[0] if self.waiting else self.open
        return 0 if batch is None else batch.size_bytes

    def join_transaction(self, producer_id: int, producer_epoch: int) -> None:
        """Send batches under this id and epoch. A new epoch starts at sequence number 0."""
        self.is_held, self._is_transactional = False, True
        if (producer_id, producer_epoch) != (self.producer_id, self.producer_epoch):
            assert not self.numbered, (self.topic, self.partition)
            self.producer_id, self.producer_epoch = producer_id, producer_epoch
            self.next_sequence = 0
            self._epoch_acknowledged = self._needs_bump = False

    def forget_producer_id(self) -> None:
        """Continue under a new producer id, because the old one belongs to another cluster."""
        if self.producer_id >= 0 and not self._is_transactional:
            self._needs_bump, self.producer_epoch = True, PRODUCER_EPOCH_LAST

    def close_open(self) -> None:
        """Close the open batch; it accepts no more records."""
        if self.open is not None:
            assert self.open.records, (self.topic, self.partition)
            closed: Any = (self.open,)
            self.waiting += closed  # no call, so a signal cannot separate these two steps
            self.open = None

    def next_batch(self, now_ms: int, link: object, producer_id: int) -> ProducerBatch | None:
        """Return the batch to send now over `link`, or None. The batch then counts as in flight.

        The open batch is sent only if it is due and no other batch waits, so that it can grow while
        the broker is busy. `producer_id` is the producer's current id; partitions that have an id
        ignore it.
        """
        head = self.numbered[0] if self.numbered else None
        if head is not None:
            if self.in_flight_count == 0:
                if now_ms < head.retry_at_ms:
                    return None
                head.sent_as_head = True
                return self._send(head, link)
            if not self._may_pipeline(link):
                return None
        elif self.in_flight_count != 0 and (self._needs_bump or self._link is not link):
            # the request of an expired batch is outstanding and may still have an effect
            return None
        if not self.waiting:
            if self.open is None or not self.open.due:
                return None
            self.close_open()
        if now_ms < self.waiting[0].retry_at_ms:
            return None
        batch = self.waiting[0]
        batch.sent_as_head = head is None
        moved: Any = (batch,)
        if self._idempotent:
            self._number(batch, producer_id)
        self.numbered += moved  # no call, so a signal cannot leave the batch in neither list
        del self.waiting[0]
        return self._send(batch, link)

    def _may_pipeline(self, link: object) -> bool:
        return (
            self._link is link
            and not self._needs_bump
            and (self._epoch_acknowledged or not self._idempotent)
            and all(batch.in_flight for batch in self.numbered)
        )

    def _send(self, batch: ProducerBatch, link: object) -> ProducerBatch:
        assert not batch.in_flight, (self.topic, self.partition, batch.base_sequence)
        batch.in_flight = True
        batch.attempts += 1
        self.in_flight_count += 1
        self._link = link
        return batch

    def _number(self, batch: ProducerBatch, producer_id: int) -> None:
        if self._needs_bump:
            self._bump()
        if self.producer_id < 0:
            assert producer_id >= 0, producer_id
            self.producer_id = producer_id
        end_sequence = (self.next_sequence + batch.record_count) & _SEQUENCE_MASK
        batch.number(self.producer_id, self.producer_epoch, self.next_sequence)
        self.next_sequence = end_sequence

    def _bump(self) -> None:
        assert not self.numbered and self.in_flight_count == 0, (
            len(self.numbered),
            self.in_flight_count,
        )
        if self.producer_epoch == PRODUCER_EPOCH_LAST:
            self.producer_id = -1
            self.producer_epoch = 0
        else:
            self.producer_epoch += 1
        self.next_sequence = 0
        self._epoch_acknowledged = False
        self._needs_bump = self._sequence_lost = False

    def needs_producer_id(self, producer_id: int) -> bool:
        """Return whether the next batch needs a producer id that the producer does not have yet."""
        if not self._idempotent:
            return False
        if self._needs_bump and self.producer_epoch == PRODUCER_EPOCH_LAST:
            return producer_id in (-1, self.producer_id)
        return self.producer_id < 0 and producer_id < 0

    def on_success(self, batch: ProducerBatch) -> Failed:
        """Record that a batch was stored. Returns the batches that have failed as a consequence."""
        self._answered(batch)
        if not batch.done:
            batch.done = True
            self._epoch_acknowledged = True
            self.numbered.remove(batch)
        return self.settle()

    def on_failure(
        self, batch: ProducerBatch, error: Error, now_ms: int, delay_ms: Callable[[int], int]
    ) -> Failed:
        """Record that the broker rejected a batch, or that no response will arrive.

        `delay_ms` returns the delay before a retry for a number of attempts. Returns the batches
        that have failed finally.
        """
        self._answered(batch)
        if batch.done:
            return self.settle()
        batch.last_error = error
        if not is_definite(error):
            batch.unanswered_count += 1
        batch.retry_at_ms = now_ms + delay_ms(batch.attempts)
        code = error.code if isinstance(error, BrokerError) else KafkaErrorCode.NONE
        if self._idempotent and code in _SEQUENCE_LOST:
            if batch.sent_as_head and self._is_transactional:
                return self._fail(batch, error)
            if batch.sent_as_head:
                self._needs_bump = self._sequence_lost = True
            else:
                # it arrived before an earlier batch, which is retried first
                batch.retry_at_ms = now_ms
            return self.settle()
        if code in _SPLITTABLE and len(batch.handles) > 1:  # an encoded batch has one future
            at = self.numbered.index(batch)
            first, second = batch.split()
            self.has_split = True
            self.numbered[at] = second
            self.numbered.insert(at, first)
            return self.settle()
        if error.retriable:
            return self.settle()
        return self._fail(batch, error) + self.settle()

    def _answered(self, batch: ProducerBatch) -> None:
        assert batch.in_flight and self.in_flight_count > 0, (batch.in_flight, self.in_flight_count)
        batch.in_flight = False
        self.in_flight_count -= 1

    def _fail(self, batch: ProducerBatch, error: Error) -> Failed:
        """Remove a batch that is not retried. This may leave a gap in the sequence numbers."""
        clean = batch.unanswered_count == 0 and not batch.in_flight
        batch.done = True
        if batch.base_sequence != NO_SEQUENCE:
            self._needs_bump = True
            if clean:
                for after in self.numbered[self.numbered.index(batch) + 1 :]:
                    after.follows_gap = True
        self.numbered.remove(batch)
        if clean or not error.definite:
            return [(batch, error)]
        unknown = DeliveryUnknownError(
            f"an earlier attempt may have stored the records; the last one failed: {error}"
        )
        unknown.__cause__ = error
        return [(batch, unknown)]

    def settle(self) -> Failed:
        """Once nothing is in flight, renumber the batches after a gap that were not stored.

        Not stored are the batches after one that was never stored and, if the broker has lost the
        state of this producer, batches whose attempts were all rejected. An attempt without a
        response may still arrive over a connection that was closed; such a batch fails.
        """
        if self.in_flight_count or not self.numbered:
            return []
        if not self._sequence_lost and not self.numbered[0].follows_gap:
            return []
        assert self._needs_bump, (self.topic, self.partition)
        failed: Failed = []
        for batch in list(self.numbered):
            if batch.unanswered_count and not batch.follows_gap:
                assert batch.last_error is not None
                failed += self._fail(batch, batch.last_error)
        while self.numbered:
            batch = self.numbered.pop()
            batch.unnumber()
            self.waiting.appendleft(batch)
        return failed

    def expire(self, batch: ProducerBatch) -> Failed:
        """Fail a batch whose delivery deadline has passed."""
        assert not batch.done, (self.topic, self.partition)
        why = f" (last error: {batch.last_error})" if batch.last_error is not None else ""
        where = f"a batch of {self.topic}-{self.partition} (records: {batch.record_count})"

        # The program must learn whether sending these records again could duplicate them.
        if batch in self.numbered:
            error: Error
            if batch.unanswered_count or batch.in_flight:
                error = RequestTimeoutError(
                    f"{where} got no final response within delivery_timeout_ms; "
                    f"it may be stored{why}"
                )
            else:
                error = RecordExpiredError(
                    f"{where} was not stored within delivery_timeout_ms{why}"
                )
            error.__cause__ = batch.last_error
            return self._fail(batch, error) + self.settle()

        # A batch without sequence numbers leaves no gap for its successors.
        expired = RecordExpiredError(f"{where} was not sent within delivery_timeout_ms{why}")
        expired.__cause__ = batch.last_error
        batch.done = True
        if batch is self.open:
            self.open = None
        else:
            self.waiting.remove(batch)
        return [(batch, expired)]

    def fail_all(self, error: Error) -> Failed:
        """Fail all batches without a result, because the producer stops or aborts."""
        self.close_open()
        failed: Failed = []
        for batch in list(self.numbered):
            failed += self._fail(batch, error)
        for batch in self.waiting:
            batch.done = True
            failed.append((batch, error))
        self.waiting.clear()
        return failed
