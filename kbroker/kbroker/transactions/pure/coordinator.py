"""Coordinates the transactional ids that are stored in one partition of `__transaction_state`.

This module does no I/O. The module `transitions` computes the next state of an id, as a record. The
method `apply` changes the state in memory when the log has acknowledged that record, and when the
partition is loaded. After PrepareCommit or PrepareAbort, the caller writes the transaction markers
and then calls the method `on_markers_written`.

The coordinator makes only one change of an id at a time. Further requests wait in order until the
record and the markers are written. Kafka instead refuses such requests with
CONCURRENT_TRANSACTIONS, which delays the producer's next transaction by its retry back-off. Waiting
requests that add partitions share one record, because several leaders send them at the same time.

Source: Kafka `TransactionCoordinator`, `TransactionStateManager`, KIP-98, KIP-360, KIP-890.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from duolog_protocol.batches.markers import MAX_PRODUCER_EPOCH
from duolog_protocol.broker.broker_messages import InitProducerIdRequest
from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.tuples import NamedTuple

from ...coordinator.pure.append_errors import store_error
from ...coordinator.pure.event_log import EventLog
from ...coordinator.pure.record_writer import RecordWriter
from ...coordinator.pure.timers import Clock, Timer, Timers
from . import transitions
from .state_records import Record, State, Transaction, encode_record
from .transitions import OK, OPEN, PREPARED, VERSION_2, Producer

MAX_WAIT_MS: Final = 1_000
"""Maximum time that a request waits for an earlier change of its transactional id."""
MAX_WAITING: Final = 16
"""Maximum number of such requests for one transactional id."""
ABORT_RETRY_MS: Final = 1_000
NO_PRODUCER: Final = (-1, -1)
_NO_CHANGE: Final[Record] = ("", None)
"""Deletes the empty transactional id, which never exists."""

Reply = Callable[[KafkaErrorCode], None]


class _Addition(NamedTuple):
    """A request that adds partitions to the transaction of a producer."""

    producer: Producer
    partitions: Collection[TopicPartitionName]


class _Request(NamedTuple):
    """A request that waits for a change of its transactional id."""

    repeat: Callable[[], None]
    reply: Reply
    addition: _Addition | None

    @property
    def adding_producer(self) -> Producer | None:
        """The producer whose partitions the request adds; None for any other request."""
        return None if self.addition is None else self.addition.producer


class _Waiting:
    """The requests that wait for a change of one transactional id."""

    __slots__ = ("requests", "timer")

    def __init__(self, timer: Timer) -> None:
        self.timer = timer
        self.requests: list[_Request] = []


class PartitionTransactions:
    """Coordinates the transactional ids of one partition of `__transaction_state`."""

    def __init__(
        self,
        timers: Timers,
        clock: Clock,
        *,
        log: EventLog,
        on_decided: Callable[[], None],
        on_prepared: Callable[[str, Transaction], None],
        level: Callable[[], int],
    ) -> None:
        """`on_decided` is called when `writer` has records to append.

        `on_prepared` is called with a transaction whose markers must be written. `level` returns
        the cluster's `transaction.version`.
        """
        self.transactions: dict[str, Transaction] = {}
        self.writer = RecordWriter(self.apply, on_decided, encode_record)
        self._timers = timers
        self._clock = clock
        self._log = log
        self._on_prepared = on_prepared
        self._level = level
        self._changing: set[str] = set()
        """Ids whose record or markers are being written."""
        self._waiting: dict[str, _Waiting] = {}
        self._timeouts: dict[str, Timer] = {}
        self._is_abandoned = False

    # ---- records -------------------------------------------------------------------------------

    def apply(self, record: Record) -> None:
        """Apply one record of the log to the state."""
        transactional_id, value = record
        if value is None:
            self.transactions.pop(transactional_id, None)
        else:
            self.transactions[transactional_id] = value

    def start(self) -> Iterator[int]:
        """Continue the open transactions, after the replay. Yields the cost of steps."""
        for transactional_id, current in self.transactions.copy().items():
            if current.state in OPEN and not self._is_abandoned:
                self._continue(transactional_id)
            yield len(current.partitions)

    def release(self) -> Iterator[int]:
        """Free the memory of the transactions, after `abandon`. Yields the cost of steps."""
        while self.transactions:
            yield len(self.transactions.popitem()[1].partitions)
        self.transactions.clear()

    def abandon(self) -> None:
        """Refuse all waiting requests with NOT_COORDINATOR and stop all timers."""
        self._is_abandoned = True
        for timer in self._timeouts.values():
            self._timers.cancel(timer)
        for transactional_id in list(self._waiting):
            self._refuse_waiting(transactional_id, KafkaErrorCode.NOT_COORDINATOR)
        self.writer.refuse(KafkaErrorCode.NOT_COORDINATOR)

    def _write(self, transactional_id: str, value: Transaction | None, reply: Reply) -> None:
        def on_written(error_code: KafkaErrorCode) -> None:
            if self._is_abandoned:
                reply(KafkaErrorCode.NOT_COORDINATOR)
                return
            is_late = error_code is KafkaErrorCode.REQUEST_TIMED_OUT
            reply(KafkaErrorCode.COORDINATOR_NOT_AVAILABLE if is_late else store_error(error_code))
            # A timed-out record can still take effect, so the next decision must not ignore it.
            self.writer.when_settled(error_code, on_settled)

        def on_settled() -> None:
            if not self._is_abandoned:
                self._continue(transactional_id)

        assert transactional_id not in self._changing, transactional_id
        self.writer.write([(transactional_id, value)], on_written)
        self._changing.add(transactional_id)

    def _continue(self, transactional_id: str) -> None:
        """Start what the state of an id needs: its timeout, its markers or the next request."""
        current = self.transactions.get(transactional_id)
        if current is not None and current.state in PREPARED:
            if (timer := self._timeouts.pop(transactional_id, None)) is not None:
                self._timers.cancel(timer)
            self._changing.add(transactional_id)
            self._on_prepared(transactional_id, current)
            return
        if current is not None and current.state is State.ONGOING:
            self._start_timeout(transactional_id, current)
        self._changing.discard(transactional_id)
        self._repeat_waiting(transactional_id)

    def on_markers_written(self, transactional_id: str) -> None:
        """Complete a transaction of `on_prepared`.

        The next request does not wait for this record, so that both can share a sync. If the record
        is lost, the next coordinator writes the markers again. That is harmless, because the log
        then has no later transaction of the id either.
        """
        if self._is_abandoned:
            return
        value = transitions.complete(self.transactions[transactional_id], self._clock.wall_ms())
        self.writer.write([(transactional_id, value)], _ignore)
        self.apply((transactional_id, value))
        self._continue(transactional_id)

    # ---- waiting requests ----------------------------------------------------------------------

    def _wait(
        self,
        transactional_id: str,
        repeat: Callable[[], None],
        refuse: Reply,
        *,
        is_first: bool = False,
        addition: _Addition | None = None,
    ) -> None:
        waiting = self._waiting.get(transactional_id)
        if waiting is None:
            code = KafkaErrorCode.CONCURRENT_TRANSACTIONS
            timer = Timer(partial(self._refuse_waiting, transactional_id, code))
            waiting = self._waiting[transactional_id] = _Waiting(timer)
            self._timers.arm(timer, MAX_WAIT_MS)
        requests = waiting.requests
        requests.insert(0 if is_first else len(requests), _Request(repeat, refuse, addition))
        if len(requests) > MAX_WAITING:
            requests.pop().reply(KafkaErrorCode.CONCURRENT_TRANSACTIONS)

    def _repeat_waiting(self, transactional_id: str) -> None:
        """Start the waiting requests in order. Adjacent additions of a producer become one."""
        waiting = self._take_waiting(transactional_id)
        for producer, requests in groupby(waiting, attrgetter("adding_producer")):
            if producer is None:
                for request in requests:
                    request.repeat()
            else:
                self._add_together(transactional_id, producer, list(requests))

    def _add_together(
        self, transactional_id: str, producer: Producer, requests: list[_Request]
    ) -> None:
        partitions: set[TopicPartitionName] = set()
        for request in requests:
            assert request.addition is not None, request
            partitions.update(request.addition.partitions)

        def reply_to_all(error_code: KafkaErrorCode) -> None:
            for request in requests:
                request.reply(error_code)

        self.add_partitions(transactional_id, producer, partitions, reply_to_all)

    def _take_waiting(self, transactional_id: str) -> list[_Request]:
        waiting = self._waiting.pop(transactional_id, None)
        if waiting is None:
            return []
        self._timers.cancel(waiting.timer)
        return waiting.requests

    def _refuse_waiting(self, transactional_id: str, error_code: KafkaErrorCode) -> None:
        for request in self._take_waiting(transactional_id):
            request.reply(error_code)

    # ---- requests ------------------------------------------------------------------------------

    def init_producer(
        self,
        request: InitProducerIdRequest,
        unused_id: int,
        reply: Callable[[Transaction | KafkaErrorCode], None],
    ) -> None:
        """Give the id to a new epoch, after the abort of its open transaction.

        `unused_id` becomes the producer id if the transactional id is new or has no epochs left.
        """
        transactional_id = request.transactional_id
        assert transactional_id is not None
        repeat = partial(self.init_producer, request, unused_id, reply)
        if transactional_id in self._changing:
            self._wait(transactional_id, repeat, reply)
            return
        current = self.transactions.get(transactional_id)
        producer = (request.producer_id, request.producer_epoch)
        if current is not None and request.producer_id >= 0:
            is_retry = producer == current.previous
            if is_retry and current.producer_epoch < MAX_PRODUCER_EPOCH:
                if current.state is State.EMPTY:
                    reply(current)
                else:  # the end of the last transaction has begun the new epoch
                    timeout_ms = request.transaction_timeout_ms
                    empty = current._replace(state=State.EMPTY, timeout_ms=timeout_ms, version=0)
                    self._write(transactional_id, empty, lambda code: reply(code or empty))
                return
            if not is_retry and transitions.producer_problem(current, producer):
                reply(KafkaErrorCode.PRODUCER_FENCED)
                return
        wall_ms = self._clock.wall_ms()
        if current is not None and current.state is State.ONGOING:
            value = transitions.fence(current, self._level(), wall_ms)
        else:
            value = transitions.next_producer(
                current, unused_id, request.transaction_timeout_ms, wall_ms
            )

        def on_written(error_code: KafkaErrorCode) -> None:
            if error_code:
                reply(error_code)
            elif value.state is State.EMPTY:
                reply(value)
            else:
                # A later instance of the producer must get its epoch after this one.
                self._wait(transactional_id, repeat, reply, is_first=True)

        previous = producer if request.producer_id >= 0 else None
        self._write(transactional_id, value._replace(previous=previous), on_written)

    def add_partitions(
        self,
        transactional_id: str,
        producer: Producer,
        partitions: Collection[TopicPartitionName],
        reply: Reply,
    ) -> None:
        """Add partitions to the transaction of a producer."""
        decide = partial(transitions.add_partitions, partitions)
        self._change(transactional_id, producer, decide, reply, _Addition(producer, partitions))

    def end(
        self, transactional_id: str, producer: Producer, is_committed: bool, reply: Reply
    ) -> None:
        """Commit or abort. The reply follows when the decision is stored, before the markers."""
        self._change(transactional_id, producer, partial(transitions.end, is_committed), reply)

    def end_with_epoch(
        self,
        transactional_id: str,
        producer: Producer,
        is_committed: bool,
        unused_id: int,
        reply: Callable[[KafkaErrorCode, Producer], None],
    ) -> None:
        """End a transaction with version 2, and reply with the producer of the next one.

        `unused_id` becomes the producer id if no epochs are left. Below the feature level the epoch
        stays, and the reply has NO_PRODUCER.
        """

        def finish(error_code: KafkaErrorCode) -> None:
            stored = None if error_code else self.transactions[transactional_id].producer
            reply(error_code, NO_PRODUCER if stored is None or stored == producer else stored)

        if transactional_id in self._changing:
            arguments = (transactional_id, producer, is_committed, unused_id, reply)
            self._wait(transactional_id, partial(self.end_with_epoch, *arguments), finish)
            return
        current = self.transactions.get(transactional_id)
        if current is None or max(self._level(), current.version) < VERSION_2:
            self.end(transactional_id, producer, is_committed, finish)
        elif transitions.is_repeated_end(current, producer):
            decide = partial(transitions.repeat_end, is_committed, unused_id)
            self._change(transactional_id, current.producer, decide, finish)
        else:
            decide = partial(transitions.end_with_epoch, is_committed, unused_id)
            self._change(transactional_id, producer, decide, finish)

    def _change(
        self,
        transactional_id: str,
        producer: Producer,
        decide: Callable[[Transaction, int], Transaction | KafkaErrorCode],
        reply: Reply,
        addition: _Addition | None = None,
    ) -> None:
        current = self.transactions.get(transactional_id)
        if current is None:
            self._refuse(KafkaErrorCode.INVALID_PRODUCER_ID_MAPPING, reply)
        elif problem := transitions.producer_problem(current, producer):
            self._refuse(problem, reply)
        elif transactional_id in self._changing:
            repeat = partial(self._change, transactional_id, producer, decide, reply)
            self._wait(transactional_id, repeat, reply, addition=addition)
        elif isinstance(decided := decide(current, self._clock.wall_ms()), Transaction):
            self._write(transactional_id, decided, reply)
        elif decided:
            self._refuse(decided, reply)
        else:
            reply(OK)

    def _refuse(self, error_code: KafkaErrorCode, reply: Reply) -> None:
        """Reply with an error once the log has accepted a record, else with NOT_COORDINATOR.

        A coordinator that was replaced without noticing it would otherwise refuse the transactions
        and epochs of its successor, which is fatal for their producers.
        """
        self.writer.write(
            [_NO_CHANGE], lambda lost: reply(KafkaErrorCode.NOT_COORDINATOR if lost else error_code)
        )

    def verify(
        self, transactional_id: str, producer: Producer, partition: tuple[str, int]
    ) -> KafkaErrorCode:
        """Return NONE if the partition belongs to the ongoing transaction of the producer."""
        current = self.transactions.get(transactional_id)
        if current is None:
            return KafkaErrorCode.INVALID_PRODUCER_ID_MAPPING
        if problem := transitions.producer_problem(current, producer):
            return problem
        if current.state is State.ONGOING and partition in current.partitions:
            return OK
        return KafkaErrorCode.INVALID_TXN_STATE

    def verify_all(
        self,
        transactional_id: str,
        producer: Producer,
        partitions: Sequence[tuple[str, int]],
        reply: Callable[[Sequence[KafkaErrorCode]], None],
    ) -> None:
        """Reply with the results of `verify`. A refusal waits until the log accepts a record."""
        codes = [self.verify(transactional_id, producer, each) for each in partitions]
        if any(codes):
            self._refuse(OK, lambda lost: reply([lost] * len(codes) if lost else codes))
        else:
            reply(codes)

    # ---- time ----------------------------------------------------------------------------------

    def age(self, transactional_id: str, by_ms: int) -> bool:
        """Make the open transaction of an id older. Returns whether it has then timed out."""
        timer = self._timeouts.get(transactional_id)
        if timer is None or timer.deadline_ms is None:
            return False
        left_ms = timer.deadline_ms - self._clock.now_ms() - by_ms
        self._timers.arm(timer, max(left_ms, 0))
        return left_ms <= 0

    def _start_timeout(self, transactional_id: str, current: Transaction) -> None:
        if transactional_id not in self._timeouts:
            timer = Timer(partial(self._on_timeout, transactional_id))
            self._timeouts[transactional_id] = timer
            # The clock of the previous coordinator may have been ahead.
            age_ms = max(self._clock.wall_ms() - current.start_timestamp_ms, 0)
            self._timers.arm(timer, max(current.timeout_ms - age_ms, 0))

    def _on_timeout(self, transactional_id: str) -> None:
        current = self.transactions[transactional_id]
        self._timers.arm(self._timeouts[transactional_id], ABORT_RETRY_MS)

        def on_written(error_code: KafkaErrorCode) -> None:
            if not error_code:
                self._log.info(
                    "transaction_timed_out",
                    transactional_id=transactional_id,
                    producer_id=current.producer_id,
                    timeout_ms=current.timeout_ms,
                )

        if transactional_id not in self._changing:
            # No other producer has taken over, so this one may ask for the new epoch (KIP-588).
            previous = (current.producer_id, current.producer_epoch)
            fenced = transitions.fence(current, self._level(), self._clock.wall_ms())
            self._write(transactional_id, fenced._replace(previous=previous), on_written)

    def clean_up(self, transactional_id: str, expiration_ms: int) -> None:
        """Delete an id that has had no transaction for `expiration_ms`."""
        current = self.transactions.get(transactional_id)
        if current is None or current.state in OPEN or transactional_id in self._changing:
            return
        is_expired = self._clock.wall_ms() - current.update_timestamp_ms >= expiration_ms
        if is_expired and not self._is_abandoned:
            self._write(transactional_id, None, _ignore)


def _ignore(_error_code: KafkaErrorCode) -> None:
    """Accept the result of a record for which no request waits."""
