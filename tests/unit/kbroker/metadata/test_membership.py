"""The members of a cluster, and the replicas that its stopped members get."""

import random
from collections import Counter

import pytest

from duolog_protocol.broker.broker_messages import NewTopicRequest, ReplicaAssignment
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.controller.pure.planning import elections, plan_topic
from kbroker.metadata import membership, znodes
from kbroker.metadata.listeners import NamedListener
from kbroker.metadata.membership import (
    NO_MEMBERS,
    ClusterMember,
    MemberList,
    place_on_members,
    updated_members,
)
from kbroker.metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage, TopicImage
from kbroker.metadata.topic_rules.topic_config import TopicConfig


def image_of(running, stopped=(), racks=None):
    racks = racks or {}
    brokers = {each: BrokerInfo(each, "h", 1, racks.get(each), 10 * each) for each in running}
    members = {each: racks.get(each) for each in (*running, *stopped)}
    return MetadataImage("c", 1, brokers, {}, members=members)


def members_of(ids):
    return {each: ClusterMember(each, "h", 1) for each in ids}


def plan(image, factor=-1, replicas=None):
    assignments = (ReplicaAssignment(0, replicas),) if replicas else ()
    request = NewTopicRequest("t", -1 if replicas else 6, factor, assignments, ())
    return plan_topic(request, image, TopicConfig(), 1, random.Random(1))


def test_a_stopped_member_gets_no_replica_while_the_others_suffice():
    placed = plan(image_of([1, 2], stopped=[3]), factor=2).replicas
    assert {frozenset(each) for each in placed.values()} == {frozenset({1, 2})}


def test_a_stopped_member_comes_last_and_is_not_in_sync():
    image = image_of([1, 2], stopped=[3])
    topic = plan(image, factor=3).image()
    assert {each.replicas for each in topic.partitions.values()} == {(1, 2, 3), (2, 1, 3)}
    changes = elections(image._replace(topics={"t": topic}), controller_epoch=1)
    assert {(each.isr, each.eligible) for each in changes} == {((1, 2), ()), ((2, 1), ())}


def test_stopped_members_take_turns_and_another_rack_comes_first():
    placed = place_on_members(image_of([1], stopped=[2, 3]), range(6), 2, 0, 0)
    assert Counter(placed.values()) == {(1, 2): 3, (1, 3): 3}
    image = image_of([1], stopped=[2, 3], racks={1: "a", 2: "a", 3: "b"})
    assert set(place_on_members(image, range(6), 2, 0, 0).values()) == {(1, 3)}


def test_a_factor_above_the_number_of_members_is_refused():
    code, text = plan(image_of([1, 2], stopped=[3]), factor=4)
    assert code == KafkaErrorCode.INVALID_REPLICATION_FACTOR
    assert text.endswith("live brokers, 2, together with the stopped brokers [3]")


def test_an_assignment_may_name_stopped_members_beside_a_running_one():
    image = image_of([1, 2], stopped=[3])
    assert plan(image, replicas=(3, 1)).replicas == {0: (3, 1)}
    assert "only to stopped brokers [3]" in plan(image, replicas=(3,)).message
    assert "unknown brokers [4]" in plan(image, replicas=(1, 4)).message


def test_a_broker_joins_unless_it_is_silent_or_stops():
    image = image_of([1, 2, 3], racks={1: "a"})
    image.brokers[2] = image.brokers[2]._replace(is_silent=True)
    image.brokers[3] = image.brokers[3]._replace(is_stopping=True)
    assert updated_members(NO_MEMBERS, image, 1) == MemberList(
        1, {1: ClusterMember(1, "h", 1, "a")}
    )


@pytest.mark.parametrize(("epoch", "kept"), [(5, [1, 2, 3]), (6, [1, 2, 3]), (7, [1, 2])])
def test_an_empty_stopped_member_leaves_after_a_controller_that_kept_no_list(epoch, kept):
    topic = TopicImage("t", "id", {0: PartitionImage((1, 2), 1, 0, (1,), 0, 1, 99)}, {})
    image = image_of([1])._replace(topics={"t": topic})
    stored = MemberList(5, members_of([1, 2, 3]))
    assert updated_members(stored, image, epoch) == MemberList(epoch, members_of(kept))


@pytest.mark.parametrize(
    ("old_id", "new_id", "port", "is_kept"),
    [(1001, 1002, 1, False), (1001, 1002, 9, True), (7, 1002, 1, True), (1001, 7, 1, True)],
)
def test_a_generated_id_replaces_the_one_that_had_its_address(old_id, new_id, port, is_kept):
    stored = MemberList(1, {old_id: ClusterMember(old_id, "h", port)})
    assert (old_id in updated_members(stored, image_of([new_id]), 1).brokers) == is_kept


def test_the_oldest_stopped_members_go_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(membership, "MAX_STOPPED_MEMBERS", 2)
    stored = MemberList(1, members_of([1, 9, 8, 7]))
    assert list(updated_members(stored, image_of([1]), 1).racks) == [1, 8, 7]


def test_the_znode_has_the_documented_form():
    data = (
        b'{"version":1,"controller_epoch":4,"brokers":['
        b'{"id":2,"rack":"a","host":"b","port":7,"endpoints":["OUT://c:8"]},'
        b'{"id":1,"rack":null,"host":"h","port":1,"endpoints":[]}]}'
    )
    second = ClusterMember(2, "b", 7, "a", (NamedListener("OUT", "c", 8),))
    members = MemberList(4, {2: second} | members_of([1]))
    assert znodes.encode_members(members) == data
    assert znodes.decode_members(data) == members


@pytest.mark.parametrize("brokers", ["3", "[3]", '[{"id":-1}]', '[{"id":1,"rack":2}]'])
def test_a_damaged_znode_is_refused(brokers):
    with pytest.raises(znodes.CorruptZnodeError, match="/brokers/members"):
        znodes.decode_members(b'{"controller_epoch":1,"brokers":%s}' % brokers.encode())
