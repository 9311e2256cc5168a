"""The steps of a reassignment."""

import json

import pytest

from kbroker.controller.pure.partition_changes import preferred_elections
from kbroker.controller.pure.planning import DEFAULT_RULES
from kbroker.controller.pure.reassignment import (
    changed_topics,
    completions,
    missing_replicas,
    requested_reassignment,
)
from kbroker.metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage, TopicImage

START = PartitionImage((1, 2), 1, 0, (1, 2), 0, 1, 50)


def image(partition):
    brokers = {each: BrokerInfo(each, "h", 1, None, each) for each in (1, 2, 3, 4)}
    return MetadataImage("c", 1, brokers, {"t": TopicImage("t", "A" * 22, {0: partition}, {})})


def request(partition, target):
    return requested_reassignment(image(partition), "t", 0, target, 1, DEFAULT_RULES)


def after(partition, target):
    return request(partition, target).applied_to(partition, 1, 60)


def in_sync(partition, *isr):
    return partition._replace(leader_id=isr[0], isr=isr, isr_epochs=isr)


def test_old_replicas_stay_until_all_new_ones_are_in_sync():
    moving = after(START, (3, 4))
    assert moving.assignment == ((3, 4, 1, 2), (3, 4), (1, 2))
    assert (moving.leader_id, moving.leader_epoch) == (1, 1)
    znode = json.loads(changed_topics(image(START), [request(START, (3, 4))])["t"])
    assert (znode["adding_replicas"], znode["removing_replicas"]) == ({"0": [3, 4]}, {"0": [1, 2]})
    assert completions(image(in_sync(moving, 1, 2, 3)), 1, DEFAULT_RULES) == []
    (done,) = completions(image(in_sync(moving, 1, 3, 4)), 1, DEFAULT_RULES)
    assert (done.leader_id, done.isr, done.assignment) == (3, (3, 4), ((3, 4), (), ()))


def test_a_broker_is_in_sync_unless_an_isr_lacks_an_old_replica_of_it():
    moving = image(in_sync(after(START, (1, 3)), 1))
    assert [moving.is_in_sync(each) for each in (1, 2, 3, 4)] == [True, False, True, True]


def test_a_reassignment_is_repeated_replaced_and_cancelled():
    moving = after(START, (3, 4))
    assert request(moving, (3, 4)) is None
    assert after(moving, (1, 3)).assignment == ((1, 3, 2), (3,), (2,))
    cancelled = after(in_sync(moving, 3, 2), None)
    assert (cancelled.leader_id, cancelled.isr, cancelled.replicas) == (2, (2,), (1, 2))
    assert "records would be lost" in request(in_sync(moving, 3), None).message


def test_another_order_changes_only_the_preferred_leader():
    swapped = after(START, (2, 1))
    assert (swapped.leader_id, swapped.assignment.is_in_progress) == (1, False)
    (elected,) = preferred_elections(image(swapped), 1, DEFAULT_RULES)
    assert (elected.leader_id, elected.assignment.replicas) == (2, (2, 1))


@pytest.mark.parametrize(("excluded", "new_leaders"), [({2}, []), ({1}, [2])])
def test_an_excluded_broker_gets_no_partition_back_but_gives_one_up(excluded, new_leaders):
    led_by_1 = image(after(START, (2, 1)))
    changes = preferred_elections(led_by_1, 1, DEFAULT_RULES, excluded)
    assert [each.leader_id for each in changes] == new_leaders


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ((), "at least one broker, without duplicates"),
        ((1, 1), "without duplicates"),
        ((1, 9), "broker 9"),
        (None, "no reassignment"),
    ],
)
def test_invalid_targets_are_refused(target, text):
    assert text in request(START, target).message


def test_an_internal_topic_gets_its_replicas_once_there_are_enough_brokers():
    assert missing_replicas(image(START), {"t": 5, "other": 3}, 1, DEFAULT_RULES) == []
    (change,) = missing_replicas(image(START), {"t": 3}, 1, DEFAULT_RULES)
    assert change.assignment == ((1, 2, 3), (3,), ())
    assert missing_replicas(image(after(START, (2, 1))), {"t": 3}, 1, DEFAULT_RULES) == []
