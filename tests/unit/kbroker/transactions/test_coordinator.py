"""The coordinator of transactions, with a log in memory and a manual clock."""

from typing import Any

import pytest

from duolog_protocol.broker.broker_messages import InitProducerIdRequest
from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from kbroker.coordinator.pure.record_fields import UnreadableRecordError
from kbroker.coordinator.pure.replay import Replay
from kbroker.coordinator.pure.timers import Timers
from kbroker.transactions.pure.coordinator import (
    ABORT_RETRY_MS,
    MAX_WAIT_MS,
    MAX_WAITING,
    PartitionTransactions,
)
from kbroker.transactions.pure.state_records import State, Transaction, decode_record, encode_record

A, B = TopicPartitionName("a", 0), TopicPartitionName("b", 1)
TIMEOUT_MS = 60_000


class OpenTransaction:
    """The id `t`, whose producer 7 has an ongoing transaction with partition A in epoch 0."""

    def __init__(self, level: int = 0) -> None:
        self.level = level
        self.clock = ManualClock()
        self.log = b""
        self.refusal = Code.NONE
        self.restart()
        assert self.init(unused_id=7) == [(7, 0)]
        assert self.add(A) == [Code.NONE]

    def restart(self) -> None:
        self.timers = Timers(self.clock, lambda: None)
        self.prepared: list[tuple[State, int]] = []
        self.coordinator = PartitionTransactions(
            self.timers,
            self.clock,
            log=RecordingLogger(),
            on_decided=lambda: None,
            on_prepared=lambda _id, each: self.prepared.append((each.state, each.producer_epoch)),
            level=lambda: self.level,
        )
        replay = Replay(self.coordinator.apply, decode_record)
        replay.add(self.log)
        assert replay.apply_some(100)
        list(self.coordinator.start())

    def store(self) -> None:
        writer = self.coordinator.writer
        while (batch := writer.take_batch(0)) is not None:
            self.log += b"" if self.refusal else batch.encoded
            writer.on_appended(batch, self.refusal)

    def ask(self, method: Any, *arguments: Any) -> list[Any]:
        replies: list[Any] = []
        method(
            *arguments,
            lambda each: replies.append(each[:2] if isinstance(each, Transaction) else each),
        )
        self.store()
        return replies

    def init(self, producer: tuple[int, int] = (-1, -1), unused_id: int = 8) -> list[Any]:
        return self.ask(
            self.coordinator.init_producer,
            InitProducerIdRequest("t", TIMEOUT_MS, *producer),
            unused_id,
        )

    def add(self, partition: TopicPartitionName, producer: tuple[int, int] = (7, 0)) -> list[Any]:
        return self.ask(self.coordinator.add_partitions, "t", producer, [partition])

    def end_v2(self, is_committed: bool, epoch: int = 0) -> list[Any]:
        """Return the error, or the producer of the next transaction."""
        replies: list[Any] = []
        self.coordinator.end_with_epoch(
            "t", (7, epoch), is_committed, 9, lambda code, found: replies.append(code or found)
        )
        self.store()
        return replies

    def skip_to_epoch(self, epoch: int) -> None:
        current = self.coordinator.transactions["t"]
        self.coordinator.apply(("t", current._replace(producer_epoch=epoch)))

    def end(self, is_committed: bool) -> list[Any]:
        return self.ask(self.coordinator.end, "t", (7, 0), is_committed)

    def write_markers(self) -> None:
        self.coordinator.on_markers_written("t")
        self.store()

    def advance(self, duration_ms: int) -> None:
        self.clock.advance(duration_ms)
        self.timers.expire()
        self.store()


def test_requests_wait_in_order_for_the_markers() -> None:
    world = OpenTransaction()
    assert world.end(True) == [Code.NONE]
    replies = [world.end(True), world.end(False), world.add(B)]
    assert replies == [[], [], []]
    world.write_markers()
    assert replies == [[Code.NONE], [Code.INVALID_TXN_STATE], [Code.NONE]]
    assert world.prepared == [(State.PREPARE_COMMIT, 0)]
    assert world.coordinator.transactions["t"].partitions == {B}


def test_a_wait_ends_at_its_limit_and_with_the_leadership() -> None:
    world = OpenTransaction()
    world.end(True)
    first = world.add(B)
    world.advance(MAX_WAIT_MS)
    second = world.add(B)
    world.coordinator.abandon()
    assert first + second == [Code.CONCURRENT_TRANSACTIONS, Code.NOT_COORDINATOR]


def test_a_new_coordinator_writes_the_markers_of_a_decision() -> None:
    world = OpenTransaction()
    world.end(True)
    world.restart()
    world.advance(TIMEOUT_MS)
    assert world.prepared == [(State.PREPARE_COMMIT, 0)]


def test_a_new_producer_aborts_the_transaction_and_fences_the_old_one() -> None:
    world = OpenTransaction()
    replies = world.init()
    assert (replies, world.prepared) == ([], [(State.PREPARE_ABORT, 1)])
    world.write_markers()
    assert replies == [(7, 2)]
    assert world.end(True) + world.add(B) + world.init((7, 0)) == [Code.PRODUCER_FENCED] * 3


def test_a_producer_can_retry_the_request_for_its_next_epoch() -> None:
    world = OpenTransaction()
    replies = world.init((7, 0))
    world.write_markers()
    world.restart()
    assert replies == world.init((7, 0)) == [(7, 1)]
    assert world.coordinator.transactions["t"].state is State.EMPTY
    assert world.init() == [(7, 2)]
    assert world.init((7, 0)) == world.init((7, 1)) == [Code.PRODUCER_FENCED]


def test_the_last_epoch_is_followed_by_a_new_producer_id() -> None:
    world = OpenTransaction()
    world.skip_to_epoch(32766)
    replies = world.init((7, 32766))
    world.write_markers()
    assert world.prepared == [(State.PREPARE_ABORT, 32767)]
    assert replies == world.init((7, 32766), unused_id=9) == [(8, 0)]


def test_a_failed_append_changes_nothing() -> None:
    world = OpenTransaction()
    before = dict(world.coordinator.transactions)
    world.refusal = Code.NOT_ENOUGH_REPLICAS
    assert world.init() + world.add(B) + world.end(True) == [Code.COORDINATOR_NOT_AVAILABLE] * 3
    assert (world.coordinator.transactions, world.prepared) == (before, [])


@pytest.mark.parametrize("code", [Code.REQUEST_TIMED_OUT, Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND])
def test_a_late_commit_takes_effect_and_nothing_is_decided_before(code) -> None:
    world = OpenTransaction()
    writer, before = world.coordinator.writer, dict(world.coordinator.transactions)
    replies = []
    world.coordinator.end("t", (7, 0), True, replies.append)
    batch = writer.take_batch(0)
    writer.on_appended(batch, code)
    assert replies == [Code.COORDINATOR_NOT_AVAILABLE]

    # An abort at the timeout would contradict the commit that the log already has.
    world.advance(TIMEOUT_MS)
    assert (world.coordinator.transactions, world.prepared) == (before, [])

    writer.on_appended(batch, Code.NONE)
    assert world.prepared == [(State.PREPARE_COMMIT, 0)]
    assert replies == [Code.COORDINATOR_NOT_AVAILABLE]


def test_the_timeout_survives_a_restart_and_a_failed_append() -> None:
    world = OpenTransaction()
    world.advance(TIMEOUT_MS - 1)
    assert world.add(B) == [Code.NONE]
    world.restart()
    world.refusal = Code.NOT_ENOUGH_REPLICAS
    world.advance(1)
    assert not world.prepared
    world.refusal = Code.NONE
    world.advance(ABORT_RETRY_MS)
    assert world.prepared == [(State.PREPARE_ABORT, 1)]
    assert world.end(True) == [Code.PRODUCER_FENCED]
    world.write_markers()
    assert world.init((7, 0)) == [(7, 1)]


def test_only_an_idle_id_expires() -> None:
    world = OpenTransaction()
    world.coordinator.clean_up("t", 0)
    world.end(False)
    world.write_markers()
    for is_known in (True, False):
        world.advance(50)
        world.coordinator.clean_up("t", 100)
        world.store()
        world.restart()
        assert ("t" in world.coordinator.transactions) == is_known
    assert world.add(A) == [Code.INVALID_PRODUCER_ID_MAPPING]


def test_a_replaced_coordinator_does_not_refuse_a_partition() -> None:
    world = OpenTransaction()
    question = (world.coordinator.verify_all, "t", (7, 0), [A, B])
    assert world.ask(*question) == [[Code.NONE, Code.INVALID_TXN_STATE]]
    world.refusal = Code.REQUEST_TIMED_OUT
    assert world.ask(*question) == [[Code.NOT_COORDINATOR] * 2]


def test_the_bytes_of_a_record() -> None:
    record = ("t", Transaction(7, 2, 256, State.ONGOING, frozenset({B}), 4, 3))
    key, start, times = b"\0\0\0\1t", f"{7:016x} 0002 00000100 01", f"{4:016x} {3:016x}"
    value = bytes.fromhex(f"0000 {start} 00000001 000162 00000001 00000001 {times}")
    flexible = bytes.fromhex(f"0001 {start} 02 0262 02 00000001 00 {times} 00")
    assert encode_record(record) == (key, value)
    assert decode_record(key, value) == decode_record(key, flexible) == record
    requested = ("t", record[1]._replace(previous=(7, 1)))
    with_tag = flexible[:-1] + bytes.fromhex(f"01 64 0a {7:016x} 0001")
    assert encode_record(requested) == (key, with_tag)
    assert decode_record(key, with_tag) == requested
    last = ("t", record[1]._replace(version=2, next_producer_id=9))
    with_tags = flexible[:-1] + bytes.fromhex(f"02 01 08 {9:016x} 02 02 0002")
    assert encode_record(last) == (key, with_tags)
    assert decode_record(key, with_tags) == last
    for size in range(len(value)):
        with pytest.raises(UnreadableRecordError):
            decode_record(key, value[:size])


def test_the_number_of_waiting_requests_is_limited() -> None:
    world = OpenTransaction()
    world.end(True)
    replies = [world.add(B) for _ in range(MAX_WAITING + 1)]
    world.write_markers()
    assert replies == [[Code.NONE]] * MAX_WAITING + [[Code.CONCURRENT_TRANSACTIONS]]


@pytest.mark.parametrize("is_committed", [True, False])
def test_version_2_repeats_the_new_epoch_until_the_next_transaction(is_committed: bool) -> None:
    world = OpenTransaction(level=2)
    assert world.end_v2(is_committed) == [(7, 1)]
    world.restart()
    retry, opposite = world.end_v2(is_committed), world.end_v2(not is_committed)
    world.write_markers()
    refusal = Code.INVALID_TXN_STATE if is_committed else Code.PRODUCER_FENCED
    assert retry + opposite == [(7, 1), refusal]
    assert [epoch for _, epoch in world.prepared] == [1]
    assert world.add(A) + world.add(B, (7, 1)) == [Code.PRODUCER_FENCED, Code.NONE]
    assert world.end_v2(is_committed) == [Code.PRODUCER_FENCED]
    assert world.coordinator.transactions["t"].state is State.ONGOING


def test_version_2_aborts_an_empty_transaction_but_does_not_commit_it() -> None:
    world = OpenTransaction(level=2)
    world.end_v2(True)
    world.write_markers()
    assert world.end_v2(True, 1) + world.end_v2(False, 1) == [Code.INVALID_TXN_STATE, (7, 2)]
    world.write_markers()
    assert world.add(A, (7, 1)) == [Code.PRODUCER_FENCED]


def test_version_2_has_a_new_producer_id_after_the_last_epoch() -> None:
    world = OpenTransaction(level=2)
    world.skip_to_epoch(32766)
    assert world.end_v2(True, 32766) == [(9, 0)]
    world.restart()
    replies = [world.end_v2(True, 32766), world.add(B, (9, 0))]
    world.write_markers()
    assert (replies, world.prepared) == ([[(9, 0)], [Code.NONE]], [(State.PREPARE_COMMIT, 32767)])
    assert world.end_v2(True, 32766) == [Code.INVALID_PRODUCER_ID_MAPPING]


@pytest.mark.parametrize(("epoch", "following"), [(0, (7, 1)), (32766, (9, 0))])
def test_version_2_continues_after_a_timeout(epoch: int, following: tuple[int, int]) -> None:
    world = OpenTransaction(level=2)
    world.skip_to_epoch(epoch)
    world.advance(TIMEOUT_MS)
    world.write_markers()
    assert world.end_v2(True, epoch) == [Code.PRODUCER_FENCED]
    assert world.end_v2(False, epoch) == world.end_v2(False, epoch) == [following]
    assert world.add(A, following) == [Code.NONE]


def test_a_replaced_producer_cannot_get_the_epoch_of_its_successor() -> None:
    world = OpenTransaction(level=2)
    world.init()
    world.restart()
    world.write_markers()
    assert world.end_v2(False) == [Code.PRODUCER_FENCED]


def test_below_the_feature_level_the_epoch_and_the_records_stay() -> None:
    world = OpenTransaction()
    assert world.end_v2(True) == [(-1, -1)]
    assert encode_record(("t", world.coordinator.transactions["t"]))[1][:2] == b"\0\0"
    world.write_markers()
    world.level = 2
    assert world.end_v2(True) == [(-1, -1)]


def test_a_replaced_coordinator_does_not_refuse_the_epochs_of_its_successor() -> None:
    world = OpenTransaction(level=2)
    world.refusal = Code.REQUEST_TIMED_OUT
    assert world.add(A, (7, 1)) + world.end_v2(True, 1) == [Code.NOT_COORDINATOR] * 2


def test_additions_that_wait_together_share_one_record() -> None:
    world = OpenTransaction()
    world.end(True)
    replies = [world.add(A), world.add(B)]
    world.coordinator.on_markers_written("t")
    batch = world.coordinator.writer.take_batch(0)
    assert batch is not None
    assert replies == [[], []]

    world.coordinator.writer.on_appended(batch, Code.NONE)
    assert replies == [[Code.NONE], [Code.NONE]]
    assert world.coordinator.transactions["t"].partitions == {A, B}
    assert not world.coordinator.writer.has_decisions


def test_additions_that_share_a_record_share_its_failure() -> None:
    world = OpenTransaction()
    world.end(True)
    replies = [world.add(A), world.add(B)]
    world.refusal = Code.NOT_ENOUGH_REPLICAS
    world.write_markers()
    assert replies == [[Code.COORDINATOR_NOT_AVAILABLE]] * 2
    assert not world.coordinator.transactions["t"].partitions


def test_an_addition_does_not_overtake_a_waiting_end() -> None:
    world = OpenTransaction()
    world.end(True)
    replies = [world.add(A), world.end(False), world.add(B)]
    world.write_markers()
    assert replies == [[Code.NONE], [Code.NONE], []]
    assert world.coordinator.transactions["t"].partitions == {A}
