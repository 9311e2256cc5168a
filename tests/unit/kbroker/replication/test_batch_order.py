"""No batch overtakes a refused one, whether or not the partition knows its producer."""

import pytest

from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT
from duolog_protocol.batches.markers import Marker, encode_marker
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.replication.replica import Origin

from .replica_support import ReplicaHost, encode

pytestmark = pytest.mark.one_loop

KEY = ("t", 0)
RETRY = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
NO_TOPIC = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
SMALL_ISR = KafkaErrorCode.NOT_ENOUGH_REPLICAS
LAST = 2**31 - 1


class Partition(ReplicaHost):
    """One partition with one producer. Each batch has its sequence number as its only value."""

    origin = None

    def batch(self, sequence, epoch=0):
        return encode(
            b"%d" % sequence,
            producer_id=7,
            producer_epoch=epoch,
            base_sequence=sequence,
            attributes=TRANSACTIONAL_BIT if self.origin else 0,
        )

    def send(self, *sequences, epoch=0):
        batches = [self.batch(sequence, epoch) for sequence in sequences]
        return [self.replicas.append_to(KEY, each, -1, self.origin).error_code for each in batches]

    def refuse(self, sequence, code):
        self.replicas.record_rejection(KEY, self.batch(sequence), code)

    def abort(self):
        marker = encode_marker(Marker(7, 0, False, 0), 0)
        assert self.replicas.append_to(KEY, marker, -1, Origin.COORDINATOR).error_code == 0


@pytest.fixture
def partition(tmp_path):
    found = Partition(tmp_path)
    yield found
    found.kill()


@pytest.mark.parametrize("origin", [None, Origin.VERIFIED, Origin.VERIFIED_V2])
async def test_later_batches_wait_for_one_rejected_before_the_log_opened(partition, origin):
    partition.origin = origin
    assert partition.send(0) == [NO_TOPIC]
    await partition.lead(0)

    # The refusal can wait behind another response, so time alone does not end it.
    partition.clock.advance(30_000)
    code = NO_TOPIC if origin is Origin.VERIFIED_V2 else RETRY
    assert partition.send(1, 2) == [code, code]
    assert partition.send(0, 1, 2) == [0, 0, 0]
    assert partition.read() == [b"0", b"1", b"2"]


async def test_a_batch_does_not_overtake_one_that_another_broker_has_refused(partition):
    await partition.lead(0)
    assert partition.send(1, 2) == [RETRY, RETRY]
    assert partition.send(0, 1, 2) == [0, 0, 0]


@pytest.mark.parametrize("first", [40, LAST])
async def test_a_producer_whose_state_expired_is_rejected_once_and_accepted_on_retry(
    partition, first
):
    second = (first + 1) % 2**31
    await partition.lead(0)
    assert partition.send(first, second) == [RETRY, RETRY]
    assert partition.send(first, second) == [0, 0]


async def test_a_producer_whose_state_expired_is_accepted_once_it_retries_its_oldest_batch(
    partition,
):
    await partition.lead(0)
    assert partition.send(41) == [RETRY]
    assert partition.send(40, 41) == [RETRY, RETRY]
    assert partition.send(40, 41) == [0, 0]


@pytest.mark.parametrize("code", [SMALL_ISR, KafkaErrorCode.MESSAGE_TOO_LARGE])
async def test_a_retry_does_not_overtake_an_older_batch_that_is_rejected_again(partition, code):
    await partition.lead(0)
    assert partition.send(1) == [RETRY]
    for _ in range(3):
        partition.refuse(0, code)
        assert partition.send(1) != [0]
        partition.clock.advance(5_000)
    assert partition.send(0, 1) == [0, 0]


async def test_the_batches_of_an_old_connection_do_not_count_as_retries(partition):
    await partition.lead(0)
    partition.refuse(0, SMALL_ISR)
    assert partition.send(3, 1, 1, 3) == [RETRY] * 4
    assert partition.send(0, 1) == [0, 0]


async def test_a_new_producer_can_continue_after_abandoning_its_rejected_first_batch(partition):
    await partition.lead(0)
    partition.refuse(0, SMALL_ISR)
    assert partition.send(1) == [RETRY]
    partition.clock.advance(2_000)
    assert partition.send(1, 1) == [RETRY, 0]


async def test_if_a_producer_abandons_a_batch_after_an_injected_error_its_next_one_fails_once(
    partition,
):
    await partition.lead(0)
    partition.replicas.record_rejection(KEY, partition.batch(0), SMALL_ISR, is_injected=True)
    assert partition.send(1, 2) == [RETRY, RETRY]
    assert partition.send(1, 2) == [0, 0]

    partition.replicas.record_rejection(KEY, partition.batch(3), SMALL_ISR, is_injected=True)
    assert partition.send(4, 4) == [SMALL_ISR, KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]


async def test_a_batch_cannot_overtake_one_that_was_rejected_with_an_injected_error(partition):
    await partition.lead(0)
    partition.replicas.record_rejection(KEY, partition.batch(0), SMALL_ISR, is_injected=True)
    assert partition.send(2) == [RETRY]


async def test_a_batch_rejected_in_an_old_producer_epoch_does_not_block_a_new_one(partition):
    await partition.lead(0)
    partition.refuse(LAST, SMALL_ISR)
    assert partition.send(0, 1, epoch=1) == [0, 0]


async def test_a_producer_is_made_to_retry_once_each_time_the_broker_has_forgotten_it(partition):
    await partition.lead(0)
    assert partition.send(5, 5) == [RETRY, 0]
    partition.replicas.get(KEY).producers.load([])
    assert partition.send(5) == [RETRY]


async def test_a_batch_cannot_overtake_a_rejected_one_that_reuses_an_aborted_sequence_number(
    partition,
):
    partition.origin = Origin.VERIFIED
    await partition.lead(0)
    assert partition.send(0) == [0]
    partition.abort()

    partition.refuse(0, SMALL_ISR)
    assert partition.send(1) == [RETRY]
    assert partition.send(0) == [KafkaErrorCode.UNKNOWN_PRODUCER_ID]


async def test_a_retry_that_turns_out_to_be_a_duplicate_unblocks_later_batches(partition):
    partition.origin = Origin.VERIFIED
    await partition.lead(0)
    assert partition.send(0) == [0]
    partition.refuse(0, SMALL_ISR)
    assert partition.send(0, 1) == [0, 0]


async def test_a_legacy_producer_is_made_to_retry_only_if_an_earlier_batch_was_rejected_here(
    partition,
):
    def send(*sequences):
        append = partition.replicas.append_to
        return [append(KEY, partition.batch(each), -1, None, True).error_code for each in sequences]

    await partition.lead(0)
    assert send(40) == [0]

    partition.replicas.get(KEY).producers.load([])
    partition.refuse(41, SMALL_ISR)
    assert send(42, 41, 42) == [RETRY, 0, 0]


async def test_a_rejected_batch_without_a_complete_header_keeps_its_error_code(partition):
    assert partition.replicas.record_rejection(KEY, b"short", SMALL_ISR) == SMALL_ISR
