"""Idempotent producers: duplicates, gaps, fencing, wrap-around, expiry, snapshots."""

from duolog_protocol.batches.batch_headers import BatchHeader
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.produce.producer_state import SLICE_COUNT, Duplicate, ProducerStates, next_sequence
from kbroker.settings.broker_config import BrokerConfig
from tests.unit.kbroker.storage_support import batch, header_of

FENCED = KafkaErrorCode.INVALID_PRODUCER_EPOCH
OUT_OF_ORDER = KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
LAST = 2**31 - 1
TRANSACTIONAL, CONTROL = 0x10, 0x30


def header(
    offset: int, sequence: int, count: int = 1, *, pid: int = 7, epoch: int = 0, attributes: int = 0
) -> BatchHeader:
    return header_of(batch(offset, count, producer=(pid, epoch, sequence), attributes=attributes))


def after(*headers: BatchHeader) -> ProducerStates:
    states = ProducerStates()
    for one in headers:
        assert states.check(one) is None, one
        states.replay(one)
    return states


def test_the_next_batch_of_a_producer_is_accepted_and_a_gap_is_not() -> None:
    states = after(header(0, 0, 3))
    assert states.check(header(3, 3)) is None
    assert states.check(header(3, 4)) is OUT_OF_ORDER
    assert states.check(header(3, 2)) is OUT_OF_ORDER


def test_each_of_the_last_five_batches_is_a_duplicate_with_its_old_offset() -> None:
    states = after(*(header(10 * n, 2 * n, 2) for n in range(6)))
    for n in range(1, 6):
        assert states.check(header(99, 2 * n, 2)) == Duplicate(10 * n, 10 * n + 1, 1000 + 10 * n)
    assert states.check(header(99, 0, 2)) is OUT_OF_ORDER  # the sixth is forgotten
    assert states.check(header(99, 4, 1)) is OUT_OF_ORDER  # part of a batch is no duplicate


def test_checking_a_batch_does_not_change_the_producer_state() -> None:
    states = after(header(0, 0))
    before = states.snapshot()
    for sequence in (0, 1, 5):
        states.check(header(1, sequence))
        states.check(header(1, sequence, epoch=3))
    assert states.snapshot() == before


def test_an_older_epoch_is_fenced_and_a_newer_one_starts_at_zero() -> None:
    states = after(header(0, 0, epoch=3))
    assert states.check(header(1, 1, epoch=2)) is FENCED
    assert states.check(header(1, 1, epoch=4)) is OUT_OF_ORDER
    assert states.check(header(1, 0, epoch=4)) is None
    states.replay(header(1, 0, epoch=4))
    assert states.check(header(2, 0, epoch=3)) is FENCED
    assert states.check(header(2, 0, epoch=4)) == Duplicate(1, 1, 1001)


def test_an_unknown_producer_may_start_at_any_sequence_number() -> None:
    """Its state may have expired or its data been deleted (KAFKA-7298)."""
    states = ProducerStates()
    assert states.check(header(0, 41)) is None
    states.replay(header(0, 41))
    assert states.check(header(1, 42)) is None
    assert states.check(header(1, 0)) is OUT_OF_ORDER


def test_sequences_wrap_to_zero() -> None:
    assert next_sequence(LAST) == 0
    assert next_sequence(LAST - 1, 3) == 1
    states = after(header(0, LAST - 1, 4))  # LAST - 1, LAST, 0, 1
    assert states.check(header(4, 2)) is None
    assert states.check(header(4, LAST - 1, 4)) == Duplicate(0, 3, 1000)
    assert after(header(0, LAST)).check(header(1, 0)) is None
    rows = states.snapshot()
    states.load(rows)
    assert states.check(header(4, LAST - 1, 4)) == Duplicate(0, 3, 1000)


def test_batches_without_a_producer_are_ignored() -> None:
    states = ProducerStates()
    plain = header_of(batch(0))
    assert states.check(plain) is None
    states.replay(plain)
    assert len(states) == 0


def test_replaying_a_batch_updates_the_producer_state_without_checking_its_sequence() -> None:
    """Followers and recovery take the leader's word."""
    states = after(header(0, 0))
    states.replay(header(1, 50))
    states.replay(header(2, 9, epoch=5))
    assert states.check(header(3, 10, epoch=5)) is None


def test_a_snapshot_restores_the_last_five_batches_of_a_producer() -> None:
    states = after(*(header(n, n) for n in range(9)), header(9, 0, pid=8))
    loaded = ProducerStates()
    loaded.load(states.snapshot())
    assert loaded.snapshot() == states.snapshot()
    assert loaded.check(header(99, 4)) == Duplicate(4, 4, 1004)
    assert loaded.check(header(99, 3)) is OUT_OF_ORDER


def test_kafkas_snapshot_with_one_row_per_producer_loads() -> None:
    states = ProducerStates()
    states.load([(7, 2, 9, 109, 4, 1234, -1, -1)])
    assert states.check(header(110, 10, epoch=2)) is None
    assert states.check(header(110, 5, 5, epoch=2)) == Duplicate(105, 109, 1234)


def test_idle_producers_are_forgotten_late_but_never_early() -> None:
    states = after(header(0, 0), header(1, 0, pid=8))
    assert states.expire(1000, 100) == 0  # idle time starts here
    states.replay(header(2, 1, pid=8))
    assert states.expire(1099, 100) == 0
    assert states.expire(1100, 100) == 1
    assert 7 not in states
    assert 8 in states
    assert states.expire(1199, 100) == 1


def test_a_producer_with_an_open_transaction_does_not_expire() -> None:
    states = after(header(5, 0, attributes=TRANSACTIONAL), header(6, 1, attributes=TRANSACTIONAL))
    states.expire(0, 10)
    assert states.expire(10**9, 10) == 0
    assert states.snapshot()[0][-1] == 5
    assert states.first_open_transaction_offset == 5
    states.replay(header_of(batch(7, producer=(7, 0, -1), attributes=CONTROL)))
    assert states.snapshot()[0][-1] == -1
    assert states.first_open_transaction_offset is None
    assert states.check(header(8, 2)) is None
    states.expire(10**9, 10)
    assert states.expire(2 * 10**9, 10) == 1


def test_last_batches_returns_the_last_offset_and_epoch_of_each_producer() -> None:
    states = after(header(0, 0), header(1, 1, 3), header(4, 0, pid=8, epoch=5))
    states.replay(header_of(batch(5, producer=(9, 2, -1), attributes=CONTROL)))
    assert states.last_batches() == {7: (3, 0), 8: (4, 5), 9: (5, 2)}
    states.load(states.snapshot())  # a snapshot lacks the offset of a marker
    assert states.last_batches() == {7: (3, 0), 8: (4, 5), 9: (-1, 2)}


def test_the_least_recently_active_producer_is_evicted_at_the_limit() -> None:
    states = ProducerStates(max_producer_ids=3)
    for pid in range(3):
        states.replay(header(pid, 0, pid=pid))
    states.replay(header(3, 1, pid=0))
    states.replay(header(4, 0, pid=9))
    assert len(states) == 3
    assert 1 not in states
    assert 0 in states
    assert states.forgotten_count == 1


def test_by_default_a_duplicate_is_still_detected_after_20000_other_producers() -> None:
    states = ProducerStates(BrokerConfig(data="/").max_producer_ids_per_partition)
    for pid in range(20_000):
        states.replay(header(pid, 0, pid=pid))
    assert isinstance(states.check(header(0, 0, pid=0)), Duplicate)


def test_the_producer_limit_never_evicts_a_producer_with_an_open_transaction() -> None:
    states = ProducerStates(max_producer_ids=1)
    for pid in range(3):
        states.replay(header(pid, 0, pid=pid, attributes=TRANSACTIONAL))
    assert (len(states), states.last_stable_offset(3)) == (3, 0)


def test_a_new_transaction_does_not_repeat_the_sequence_of_an_ended_one() -> None:
    states = after(header(0, 0, 3, attributes=TRANSACTIONAL))
    assert states.check(header(3, 0, 3, attributes=TRANSACTIONAL))[:2] == (0, 2)

    states.replay_marker(header(3, -1, attributes=CONTROL), coordinator_epoch=0)
    for sequence, count in (0, 3), (0, 1), (2, 5):
        reused = header(4, sequence, count, attributes=TRANSACTIONAL)
        assert states.check(reused) is KafkaErrorCode.UNKNOWN_PRODUCER_ID
    assert states.check(header(4, 4, attributes=TRANSACTIONAL)) is OUT_OF_ORDER

    # A snapshot has no offsets of markers, so the rule must not need them.
    states.replay(header(4, 3, attributes=TRANSACTIONAL))
    states.load(states.snapshot())
    assert states.check(header(5, 3, attributes=TRANSACTIONAL))[:2] == (4, 4)
    reused = header(5, 0, 3, attributes=TRANSACTIONAL)
    assert states.check(reused) is KafkaErrorCode.UNKNOWN_PRODUCER_ID


def test_a_producer_does_not_write_outside_its_open_transaction() -> None:
    states = after(header(0, 0, attributes=TRANSACTIONAL))
    assert states.check(header(1, 1)) is KafkaErrorCode.INVALID_TXN_STATE


def test_a_batch_that_compaction_has_emptied_opens_no_transaction() -> None:
    states = after(header(0, 0, attributes=TRANSACTIONAL)._replace(records_count=0))
    assert states.last_stable_offset(1) == 1


def unpacked(states: ProducerStates) -> ProducerStates:
    other = after(header(0, 0, pid=99, attributes=TRANSACTIONAL))
    for _ in other.unpacking(states.pack()):
        pass
    return other


def test_a_checkpoint_keeps_the_transaction_markers_that_a_snapshot_omits() -> None:
    states = after(header(0, 0, attributes=TRANSACTIONAL))
    states.replay(header_of(batch(1, producer=(8, 0, -1), attributes=TRANSACTIONAL)))
    states.replay_marker(header_of(batch(2, producer=(7, 0, -1), attributes=CONTROL)), 4)
    other = unpacked(states)
    assert other.snapshot() == states.snapshot()
    assert other.last_stable_offset(2) == 0  # the marker is above the high watermark
    assert other.last_stable_offset(3) == 1
    assert (other.last_marker_offset(7), other.last_timestamp_ms(7)) == (2, 1002)
    assert other.has_transaction_idle_since(1002)


def test_a_batch_appended_after_a_checkpoint_is_included_in_the_next_checkpoint() -> None:
    states = after(header(0, 0))
    states.expire(0, 100)
    states = unpacked(states)
    states.replay(header(1, 1))
    other = unpacked(states)
    assert isinstance(other.check(header(2, 1)), Duplicate)
    assert other.expire(100, 100) == 0


def test_the_idle_time_of_a_producer_restarts_if_the_clock_was_set_back() -> None:
    states = after(header(0, 0))
    states.expire(10**9, 100)
    other = unpacked(states)
    assert [other.expire(now_ms, 100) for now_ms in (0, 99, 100)] == [0, 0, 1]


def test_encoding_and_loading_many_producers_yields_to_other_work() -> None:
    first = header(0, 0)
    states = after(*[first._replace(producer_id=each) for each in range(2 * SLICE_COUNT + 1)])
    rows, other = states.snapshot(), ProducerStates()
    assert len(list(states.prepare_pack())) == 4  # the first one finds the changed producers
    assert len(list(states.prepare_pack())) == 1
    assert len(list(other.loading(rows))) == 2
    assert len(list(other.unpacking(states.pack()))) == 4  # two remove the former producers
    assert other.snapshot() == rows
