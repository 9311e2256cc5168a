"""Which changes of an ISR a leader may write, and the broker epochs that are stored with it."""

import pytest

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_protocol.types import TopicPartition
from kbroker.controller.pure.isr_changes import isr_change
from kbroker.metadata.metadata_image import BrokerInfo, PartitionImage

KEY = TopicPartition("t", 0)
LEADER = 1, 5
STATE = PartitionImage((1, 2, 3), 1, 5, (1, 2), 7, 4, 100, (50, 60))
BROKERS = {each: BrokerInfo(each, "h", 1, None, each * 10 + 40) for each in (1, 2, 3)}


def test_a_new_member_is_stored_with_its_present_broker_epoch() -> None:
    change = isr_change(KEY, STATE, (1, 2, 3), 7, LEADER, BROKERS)
    assert (change.leader_id, change.leader_epoch, change.controller_epoch) == (1, 5, 4)
    assert (change.isr, change.isr_epochs, change.expected_epoch) == ((1, 2, 3), (50, 60, 70), 7)


def test_a_member_that_has_restarted_keeps_its_old_broker_epoch() -> None:
    again = BROKERS | {2: BROKERS[2]._replace(epoch=900)}
    assert isr_change(KEY, STATE, (1, 2, 3), 7, LEADER, again).isr_epochs == (50, 60, 70)
    assert isr_change(KEY, STATE, (1,), 7, LEADER, again).isr_epochs == (50,)


def test_members_of_a_state_without_broker_epochs_are_in_sync_unless_they_have_restarted() -> None:
    old = STATE._replace(isr_epochs=())
    again = BROKERS | {2: BROKERS[2]._replace(epoch=101)}
    assert isr_change(KEY, old, (1, 2, 3), 7, LEADER, again).isr_epochs == (50, -1, 70)


@pytest.mark.parametrize(
    ("isr", "partition_epoch", "leader", "code", "words"),
    [
        ((1,), 6, LEADER, KafkaErrorCode.INVALID_UPDATE_VERSION, "since partition epoch 6"),
        ((1,), 7, (1, 4), KafkaErrorCode.FENCED_LEADER_EPOCH, "in leader epoch 4"),
        ((2,), 7, (2, 5), KafkaErrorCode.FENCED_LEADER_EPOCH, "broker 2 is not the leader of t-0"),
        ((1, 2, 3), 7, LEADER, KafkaErrorCode.INELIGIBLE_REPLICA, "broker 3 cannot join"),
    ],
)
def test_an_outdated_or_impossible_change_is_refused(
    isr: tuple[int, ...],
    partition_epoch: int,
    leader: tuple[int, int],
    code: KafkaErrorCode,
    words: str,
) -> None:
    stopping = BROKERS | {3: BROKERS[3]._replace(is_stopping=True)}
    for brokers in (stopping, {1: BROKERS[1], 2: BROKERS[2]}):
        with pytest.raises(BrokerError, match=words) as caught:
            isr_change(KEY, STATE, isr, partition_epoch, leader, brokers)
        assert caught.value.code == code
