"""More partitions and requested elections: what is done, and what is refused."""

import pytest

from duolog_protocol.broker.admin_messages import NewPartitionReplicas, NewPartitions
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.controller.pure.partition_changes import (
    ElectionType,
    plan_partitions,
    requested_election,
    with_partitions,
)
from kbroker.controller.pure.planning import NO_STATE, AdminRefusal, StateChange
from kbroker.metadata.metadata_image import (
    EMPTY_IMAGE,
    BrokerInfo,
    MetadataImage,
    PartitionImage,
    TopicImage,
)

TOPIC = TopicImage("t", "A" * 22, {0: PartitionImage((2,), 2, 3, (2,), 4, 1, 100)}, {})
PREFERRED, UNCLEAN = ElectionType


def image_of(*brokers: int, partition: PartitionImage | None = None) -> MetadataImage:
    live = {each: BrokerInfo(each, "h", 1, None, 5) for each in brokers}
    topic = TOPIC if partition is None else TOPIC._replace(partitions={0: partition})
    return EMPTY_IMAGE._replace(brokers=live, topics={"t": topic})


def test_new_partitions_go_round_the_brokers_behind_the_old_ones() -> None:
    added = plan_partitions(NewPartitions("t", 4, None), TOPIC, image_of(1, 2, 3))
    assert added == {1: (3,), 2: (1,), 3: (2,)}
    topic = with_partitions(TOPIC, added)
    assert topic.partitions[0] == TOPIC.partitions[0]
    assert topic.partitions[3].partition_epoch == NO_STATE


def test_an_administrator_may_choose_the_brokers() -> None:
    chosen = NewPartitions("t", 3, (NewPartitionReplicas((1,)), NewPartitionReplicas((3,))))
    assert plan_partitions(chosen, TOPIC, image_of(1, 2, 3)) == {1: (1,), 2: (3,)}


@pytest.mark.parametrize(
    ("count", "replicas", "code", "words"),
    [
        (1, None, KafkaErrorCode.INVALID_PARTITIONS, "already has 1 partition(s)"),
        (0, None, KafkaErrorCode.INVALID_PARTITIONS, "0 would not be an increase"),
        (10_001, None, KafkaErrorCode.INVALID_PARTITIONS, "at most 10000"),
        (2, [(7,)], KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, "Unknown broker(s) in"),
        (3, [(1,)], KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, "by 2 but 1 assignments"),
        (2, [(1, 1)], KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, "Duplicate brokers"),
        (2, [()], KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, "a new one has 0"),
        (2, [(1, 2)], KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, "a new one has 2"),
    ],
)
def test_partitions_that_cannot_be_are_refused(
    count: int, replicas: list[tuple[int, ...]] | None, code: KafkaErrorCode, words: str
) -> None:
    given = None if replicas is None else tuple(NewPartitionReplicas(each) for each in replicas)
    refusal = plan_partitions(NewPartitions("t", count, given), TOPIC, image_of(1, 2, 3))
    assert isinstance(refusal, AdminRefusal)
    assert refusal.error_code is code
    assert words in refusal.message


def elect(
    partition: PartitionImage, election_type: ElectionType, *live: int
) -> tuple[int, tuple[int, ...]] | KafkaErrorCode:
    """The leader and the ISR after an election, or the error."""
    found = requested_election(image_of(*live, partition=partition), "t", 0, election_type, 9)
    if isinstance(found, AdminRefusal):
        return found.error_code
    assert isinstance(found, StateChange)
    assert (found.leader_epoch, found.expected_epoch) == (4, 7)
    return found.leader_id, found.isr


def test_the_preferred_replica_leads_again_if_it_is_in_sync() -> None:
    state = PartitionImage((1, 2), 2, 3, (2, 1), 7, 1, 100)
    assert elect(state, PREFERRED, 1, 2) == (1, (2, 1))
    assert elect(state, PREFERRED, 2) is KafkaErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
    alone = state._replace(isr=(2,))
    assert elect(alone, PREFERRED, 1, 2) is KafkaErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
    led = state._replace(leader_id=1)
    assert elect(led, PREFERRED, 1, 2) is KafkaErrorCode.ELECTION_NOT_NEEDED


def test_an_unclean_election_takes_any_replica_if_there_is_no_leader() -> None:
    lost = PartitionImage((1, 2), -1, 3, (2,), 7, 1, 100)
    assert elect(lost, UNCLEAN, 1) == (1, (1,))
    assert elect(lost, UNCLEAN, 3) is KafkaErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
    led = lost._replace(leader_id=2)
    assert elect(led, UNCLEAN, 1, 2) is KafkaErrorCode.ELECTION_NOT_NEEDED


def test_a_partition_that_does_not_exist_cannot_be_led() -> None:
    refusal = requested_election(image_of(2), "t", 5, PREFERRED, 9)
    assert isinstance(refusal, AdminRefusal)
    assert refusal.error_code is KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
