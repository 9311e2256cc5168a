"""Appends a coordinator's records to its log, and then applies them to the coordinator's state.

For each request, the coordinator makes a *decision*: the records to append, and a callback that
sends the response. The records change the state in memory only after the log has acknowledged them,
and in the order of the log. A replay of the log therefore produces the same state. If an append is
refused, the state does not change, and the callback gets the error.

A batch that has timed out is in the log, but is not acknowledged yet. Its callbacks get an error,
so that no client waits any longer. It still takes effect when it commits, as it would in a replay.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from duolog_protocol.batches.markers import Marker, encode_marker
from duolog_protocol.error_codes import KafkaErrorCode

from .record_batches import MAX_START_BYTES, encode_batch, record_ends

MAX_SHARED_BATCH_BYTES: Final = 64 * 1024
"""Maximum size of a batch with the records of several decisions. The log refuses a batch as a
whole. This limit is far below `max.message.bytes`, so that a large commit does not make others
fail."""
MAX_TIMED_OUT_BYTES: Final = 256 * 1024
"""A coordinator keeps timed-out batches in memory, so it stops appending when they reach this."""
TIMEOUT_ERRORS: Final = frozenset(
    {KafkaErrorCode.REQUEST_TIMED_OUT, KafkaErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND}
)
"""The results of an append that is in the log, and can still commit."""
_OK: Final = KafkaErrorCode.NONE


class InTransaction(NamedTuple):
    """A record that takes effect if the next marker of its producer is a commit."""

    producer_id: int
    record: Any


class _Decision:
    __slots__ = ("ends", "on_written", "records", "size_bytes", "transaction")

    def __init__(
        self,
        records: Sequence[Any],
        ends: list[bytes],
        on_written: Callable[[KafkaErrorCode], None],
        transaction: tuple[int, int] | Marker | None,
    ) -> None:
        self.records = records
        self.ends = ends
        self.size_bytes = MAX_START_BYTES * len(ends)
        for each in ends:
            self.size_bytes += len(each)
        self.on_written = on_written
        self.transaction = transaction
        """A producer id with its epoch, or a marker. Such a decision has a batch of its own."""


class Batch:
    """Records of one or more decisions, appended as one batch."""

    __slots__ = ("decisions", "encoded", "error_code", "on_settled")

    def __init__(self, decisions: list[_Decision], encoded: bytes) -> None:
        self.decisions = decisions
        self.encoded = encoded
        """The record batch (`duolog_protocol.batches.records`)."""
        self.error_code: KafkaErrorCode | None = None
        """Result of the append; None while it is unknown."""
        self.on_settled: list[Callable[[], None]] | None = None
        """The callbacks of `when_settled`, once the batch has timed out."""


class RecordWriter[R]:
    """Appends a coordinator's records in batches, and reports their acknowledgements."""

    def __init__(
        self,
        apply: Callable[[Any], None],
        on_decided: Callable[[], None],
        encode: Callable[[R], tuple[bytes, bytes | None]],
    ) -> None:
        """Create a writer.

        `apply` changes the state by one record, `InTransaction` or `Marker`. `on_decided` is called
        when `take_batch` has a batch to return.
        """
        self._apply = apply
        self._encode = encode
        self._on_decided = on_decided
        self._decided: deque[_Decision] = deque()
        self._appended: deque[Batch] = deque()
        self._timed_out: deque[Batch] = deque()
        self._timed_out_bytes = 0
        self._decided_count = 0
        self._finished_count = 0
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        """The callbacks of `when_finished`, each with the `_finished_count` that it waits for."""

    @property
    def has_decisions(self) -> bool:
        """Whether `take_batch` returns a batch."""
        return bool(self._decided)

    @property
    def is_full(self) -> bool:
        """Whether further batches must be refused until the timed-out ones have a result."""
        return self._timed_out_bytes >= MAX_TIMED_OUT_BYTES

    def write(self, records: Sequence[R], on_written: Callable[[KafkaErrorCode], None]) -> None:
        """Append the records, apply them, then call `on_written`.

        If `on_written` gets an error code, the records were not applied. After one of
        TIMEOUT_ERRORS they still can be: see `when_settled`.
        """
        self.write_encoded(record_ends(map(self._encode, records)), records, on_written)

    def write_encoded(
        self,
        ends: list[bytes],
        changes: Sequence[Any],
        on_written: Callable[[KafkaErrorCode], None],
        producer: tuple[int, int] | None = None,
    ) -> None:
        """Append `record_ends`, pass each of `changes` to `apply`, then call `on_written`.

        With a producer id and its epoch, the records are part of that producer's transaction.
        """
        assert ends
        self._add(_Decision(changes, ends, on_written, producer))

    def write_marker(self, marker: Marker, on_written: Callable[[KafkaErrorCode], None]) -> None:
        """Append a marker, apply it, then call `on_written`."""
        self._add(_Decision([marker], [], on_written, marker))

    def when_finished(self, on_finished: Callable[[], None]) -> None:
        """Call back once every decision so far has had its result. Later ones don't count."""
        if self._finished_count == self._decided_count:
            on_finished()
        else:
            self._waiting.append((self._decided_count, on_finished))

    def when_settled(self, error_code: KafkaErrorCode, on_settled: Callable[[], None]) -> None:
        """Call back once the records of a decision are applied, or never will be.

        Only the decision's `on_written` may call this, with the code that it was given.
        """
        if error_code is _OK or error_code not in TIMEOUT_ERRORS:
            on_settled()
            return

        callbacks = self._timed_out[-1].on_settled
        assert callbacks is not None, error_code
        callbacks.append(on_settled)

    def _finish(self, decision: _Decision, error_code: KafkaErrorCode) -> None:
        self._finished_count += 1
        decision.on_written(error_code)
        while self._waiting and self._waiting[0][0] <= self._finished_count:
            _, on_finished = self._waiting.popleft()
            on_finished()

    def _add(self, decision: _Decision) -> None:
        self._decided_count += 1
        self._decided.append(decision)
        if len(self._decided) == 1:
            self._on_decided()

    def take_batch(self, timestamp_ms: int) -> Batch | None:
        """Return the next batch to append. The caller reports the result to `on_appended`."""
        if not self._decided:
            return None
        ends: list[bytes] = []
        size_bytes = 0
        transaction = self._decided[0].transaction
        decisions: list[_Decision] = []
        while self._decided:
            decision = self._decided[0]
            size_bytes += decision.size_bytes
            is_full = size_bytes > MAX_SHARED_BATCH_BYTES
            if decisions and (is_full or transaction or decision.transaction):
                break
            decisions.append(self._decided.popleft())
            ends += decision.ends
        if isinstance(transaction, Marker):
            encoded = encode_marker(transaction, timestamp_ms)
        else:
            encoded = encode_batch(ends, timestamp_ms, transaction)
        batch = Batch(decisions, encoded)
        self._appended.append(batch)
        return batch

    def refuse(self, error_code: KafkaErrorCode) -> None:
        """Fail the decisions that are not in a batch yet: this broker is no coordinator now."""
        while self._decided:
            self._finish(self._decided.popleft(), error_code)

    def on_appended(self, batch: Batch, error_code: KafkaErrorCode) -> None:
        """Apply a batch that the log has acknowledged, or report the error of one that failed.

        Results may arrive in any order. A batch takes effect once all earlier ones have a result.
        One of TIMEOUT_ERRORS must be followed by a second call, with the final result.
        """
        assert batch.error_code is None or batch.error_code in TIMEOUT_ERRORS, batch.error_code
        batch.error_code = error_code
        if self._timed_out:
            self._settle_timed_out()

        appended = self._appended
        while appended and (code := appended[0].error_code) is not None:
            if code is _OK and self._timed_out:
                return  # timed-out batches precede this one in the log, so their result is near
            first = appended.popleft()
            if code is not _OK and code in TIMEOUT_ERRORS:
                first.on_settled = []
                self._timed_out.append(first)
                self._timed_out_bytes += len(first.encoded)

            for decision in first.decisions:
                if code is _OK:
                    for record in decision.records:
                        self._apply(record)
                self._finish(decision, code)

    def _settle_timed_out(self) -> None:
        timed_out = self._timed_out
        while timed_out and timed_out[0].error_code not in TIMEOUT_ERRORS:
            batch = timed_out.popleft()
            self._timed_out_bytes -= len(batch.encoded)
            if batch.error_code is _OK:
                for decision in batch.decisions:
                    for record in decision.records:
                        self._apply(record)
            for on_settled in batch.on_settled or ():
                on_settled()
