"""Detects producer mistakes in a test's Produce requests: duplicates, reordering, possible loss.

Each detected mistake is a *finding*, which the test's report shows. The class `Findings` in the
module `findings` collects them. It holds its thread lock whenever it calls a public method of this
module.
"""

from collections import Counter, deque
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.batches.record_decoding import decode_columns
from duolog_protocol.error_codes import KafkaErrorCode

from ..faults.exchange import Connection, Exchange, Partition
from .remedies import Finding, all_acks, idempotence

_KEPT_BATCHES: Final = 100
_RESENT: Final = "leave retries to the producer: a record that the program sends again is a new one"
_NEW_PRODUCER: Final = "after an abort, close the producer and continue with a new one"


class _Batch(NamedTuple):
    """A batch that was refused, or whose response the producer did not get."""

    client_id: str
    topic: str
    place: tuple[int, int]
    """Partition and base offset."""
    connection: Connection
    contents: list[int]

    def begins_like(self, other: _Batch) -> bool:
        count = min(len(self.contents), len(other.contents))
        return self[:2] == other[:2] and self.contents[:count] == other.contents[:count]


class BatchFindings:
    """Watches the Produce requests of the program."""

    def __init__(self, lock: AbstractContextManager[Any], counts: Counter[str]) -> None:
        self._lock = lock
        self._counts = counts
        self._unconfirmed: deque[_Batch] = deque(maxlen=_KEPT_BATCHES)
        self._refused: deque[_Batch] = deque(maxlen=_KEPT_BATCHES)
        self._overtaken: deque[_Batch] = deque(maxlen=_KEPT_BATCHES)
        self._duplicates: Counter[tuple[str, str, str]] = Counter()
        """Number of records by client id, topic and remedy."""
        self._found: dict[tuple[str, str, str], Finding] = {}

    def found(self) -> list[Finding]:
        """Return the findings so far."""
        found = []
        for (client_id, topic, remedy), count in self._duplicates.items():
            records = "1 record" if count == 1 else f"{count} records"
            text = f"client {client_id!r} stored {records} twice in {topic!r} after a lost response"
            found.append(Finding("duplicates", text, remedy))
        return found + list(self._found.values())

    def forget_attempts(self) -> None:
        """Treat no later batch as the retry of an earlier one."""
        for each in self._unconfirmed, self._refused, self._overtaken:
            each.clear()

    def _add(self, kind: str, exchange: Exchange, topic: str, text: str, remedy: str) -> None:
        client_id = exchange.seen.client_id
        finding = Finding(kind, f"client {client_id!r} {text}", remedy)
        self._counts[kind] += 1
        self._found.setdefault((kind, client_id, topic), finding)

    def on_lost(self, exchange: Exchange, topic: str) -> None:
        """Note an acknowledged batch that the cluster does not have."""
        text = f"lost acknowledged records of {topic!r} with their leader, because it uses acks=1"
        self._add("lost_records", exchange, topic, text, all_acks(exchange.connection))

    def on_produce(self, exchange: Exchange) -> None:
        """Examine a request, and later its response."""
        message, connection = exchange.message, exchange.connection
        if message.transactional_id is not None:
            exchange.on_answer.append(self._on_transaction_answered)
            return
        if not message.partitions:
            return

        topic = message.partitions[0].topic
        if message.acks in (0, 1):
            risk = "a change of the leader" if message.acks else "any error"
            text = f"writes to {topic!r} with acks={message.acks}, so {risk} can lose records"
            self._add("weak_acks", exchange, topic, text, all_acks(connection))
        if exchange.has_response:
            # The broker releases the buffers of a request before it answers.
            batches = {x[:2]: _copy(x.records) for x in message.partitions}
            exchange.on_answer.append(partial(self._on_answered, batches))
            connection.on_closed[exchange] = partial(self._on_unanswered, exchange, topic)
            exchange.on_sent.append(_forget)

    def _on_transaction_answered(self, exchange: Exchange) -> None:
        """Find a batch that has the sequence numbers of an aborted one."""
        # A fault can inject the same error, but it never passes that partition to the broker.
        if exchange.check.response is not None:
            return
        handled = {batch[:2] for batch in exchange.check.request.partitions}

        for result in exchange.response.partitions:
            if result.error_code == KafkaErrorCode.UNKNOWN_PRODUCER_ID and result[:2] in handled:
                text = (
                    f"reused the sequence numbers of an aborted transaction in {result.topic!r}; "
                    "duolog failed the new transaction, but Apache Kafka can commit it without "
                    "these records"
                )
                with self._lock:
                    self._add("reused_sequence", exchange, result.topic, text, _NEW_PRODUCER)

    def _on_unanswered(self, exchange: Exchange, topic: str) -> None:
        is_by_client = not (exchange.connection.is_cut or exchange.broker.stop.is_set())
        if is_by_client and exchange.may_start is not None and not exchange.is_started:
            text = f"closed its connection while records for {topic!r} had no response"
            remedy = "flush the producer before the program ends, and check each delivery result"
            with self._lock:
                self._add("unanswered", exchange, topic, text, remedy)

    def _on_answered(self, batches: dict[Partition, bytes], exchange: Exchange) -> None:
        connection = exchange.connection
        is_late = bool(exchange.delays) or exchange.may_answer is not None
        is_lost = exchange.is_dropped or connection.link.closed or is_late
        is_watched = is_lost or self._unconfirmed or self._refused or self._overtaken
        for each in exchange.response.partitions:
            if not (is_watched or each.error_code) or each[:2] not in batches:
                continue
            with suppress(CorruptBatchError), self._lock:
                contents = contents_of(batches[each[:2]])
                place = each.partition, each.base_offset
                new = _Batch(exchange.seen.client_id, each.topic, place, connection, contents)
                is_idempotent = read_header(batches[each[:2]]).producer_id >= 0
                if each.error_code:
                    self._refused += () if is_idempotent else (new,)
                    continue
                self._check_order(exchange, new)
                self._count_duplicates(new, is_idempotent)
                if is_lost:
                    self._unconfirmed.append(new)

    def _check_order(self, exchange: Exchange, new: _Batch) -> None:
        """Find the retry of a refused batch behind one that was sent later."""
        for old in [each for each in self._overtaken if each.begins_like(new)]:
            self._overtaken.remove(old)
            text = f"stored a retried batch behind later records in {new.topic!r}"
            self._add("reordered", exchange, new.topic, text, idempotence(new.connection))
        for old in list(self._refused):
            if old.begins_like(new):
                self._refused.remove(old)
            elif (old.connection, old.topic, old.place[0]) == (
                new.connection,
                new.topic,
                new.place[0],
            ):
                self._refused.remove(old)
                self._overtaken.append(old)

    def _count_duplicates(self, new: _Batch, is_idempotent: bool) -> None:
        """Count the records of a batch that repeats an unconfirmed one at another offset."""
        for old in self._unconfirmed:
            is_retry = old.connection is not new.connection and old.connection.link.closed
            is_same = old.begins_like(new) and (old.place[0] == new.place[0] or not is_idempotent)
            if is_retry and is_same:
                if old.place != new.place:
                    remedy = _RESENT if is_idempotent else idempotence(new.connection)
                    count = min(len(old.contents), len(new.contents))
                    self._duplicates[new.client_id, new.topic, remedy] += count
                    self._counts["duplicates"] += 1
                self._unconfirmed.remove(old)
                return


def contents_of(batch: bytes) -> list[int]:
    """Return a hash of each record's key and value. Raises CorruptBatchError."""
    columns = decode_columns(batch)
    return list(map(hash, zip(columns.keys, columns.values, strict=True)))


def _forget(exchange: Exchange) -> None:
    exchange.connection.on_closed.pop(exchange, None)


def _copy(records: Any) -> bytes:
    return bytes(records) if isinstance(records, bytes | bytearray | memoryview) else b""
