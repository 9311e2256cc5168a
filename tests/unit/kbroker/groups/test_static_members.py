"""A member with an instance id keeps its partitions through a restart (KIP-345)."""

from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import SESSION_MS, Groups, subscription


def two_static_members() -> Groups:
    """`a-1` leads, `b-2` follows, in generation 2."""
    groups = Groups()
    groups.join(instance_id="a")
    groups.join(instance_id="b")
    groups.join("a-1", instance_id="a")
    groups.sync("b-2", 2, instance_id="b")
    groups.sync("a-1", 2, instance_id="a", a_1=b"one", b_2=b"two")
    return groups


def test_a_restarted_member_gets_its_partitions_without_a_rebalance() -> None:
    groups = two_static_members()
    joined = groups.join(instance_id="b").message
    assert (joined.error_code, joined.generation_id, joined.member_id) == (0, 2, "b-3")
    assert (joined.leader, joined.skip_assignment, joined.members) == ("a-1", False, ())
    assert groups.sync("b-3", 2, instance_id="b").message.assignment == b"two"
    assert groups.heartbeat("b-2", 2, instance_id="b") == KafkaErrorCode.FENCED_INSTANCE_ID
    assert groups.heartbeat("b-2", 2) == KafkaErrorCode.UNKNOWN_MEMBER_ID
    assert groups.heartbeat("a-1", 2) == 0
    assert groups.restarted().sync("b-3", 2, instance_id="b").message.assignment == b"two"


def test_a_restarted_leader_keeps_the_assignment_in_force() -> None:
    groups = two_static_members()
    joined = groups.join(instance_id="a").message
    assert (joined.leader, joined.skip_assignment) == ("a-3", True)
    assert {each.member_id for each in joined.members} == {"a-3", "b-2"}


def test_an_older_client_does_not_learn_that_it_leads() -> None:
    groups = two_static_members()
    joined = groups.join(instance_id="a", can_skip_assignment=False).message
    assert (joined.leader, joined.skip_assignment, joined.members) == ("a-1", False, ())


def test_a_replacement_that_is_not_stored_is_undone() -> None:
    groups = two_static_members()
    groups.is_writing = False
    refused = groups.join(instance_id="b")
    groups.write(KafkaErrorCode.NOT_ENOUGH_REPLICAS)
    assert refused.message.error_code == KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
    assert groups.heartbeat("b-2", 2, instance_id="b") == 0


def test_a_replacement_with_other_protocols_rebalances() -> None:
    groups = two_static_members()
    both = {"sticky": subscription("a"), "range": subscription("a")}
    assert groups.join(instance_id="b", protocols=both).message.generation_id == 2
    groups.join("a-1", instance_id="a", protocols=both)
    groups.join("b-3", instance_id="b", protocols=both)
    groups.sync("a-1", 3, instance_id="a")
    assert groups.state() == "Stable"
    only = {"range": subscription("a")}
    assert not groups.join(instance_id="b", protocols=only).has_come
    assert groups.state() == "PreparingRebalance"


def test_a_replacement_between_join_and_assignment_rebalances() -> None:
    groups = Groups()
    groups.join(instance_id="a")
    groups.join(instance_id="b")
    groups.join("a-1", instance_id="a")
    old = groups.sync("b-2", 2, instance_id="b")
    new = groups.join(instance_id="b")
    assert old.message.error_code == KafkaErrorCode.FENCED_INSTANCE_ID
    assert groups.join("a-1", instance_id="a").message.generation_id == 3
    assert new.message.generation_id == 3


def test_two_processes_with_one_instance_id_fence_each_other_while_joining() -> None:
    groups = Groups()
    groups.stable()
    first = groups.join(instance_id="a")
    second = groups.join(instance_id="a")
    assert first.message.error_code == KafkaErrorCode.FENCED_INSTANCE_ID
    groups.join("c-1")
    assert second.message.member_id == "a-3"


def test_a_rebalance_keeps_an_absent_static_member_until_its_session_expires() -> None:
    groups = two_static_members()
    groups.join("a-1", instance_id="a")
    new = groups.join()
    groups.wait(SESSION_MS - 1)
    assert not new.has_come
    groups.wait(1)
    assert new.message.generation_id == 3
    assert groups.heartbeat("b-2", 3, instance_id="b") == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_an_administrator_removes_a_member_by_its_instance_id() -> None:
    groups = two_static_members()
    assert groups.leave("", instance_id="b") == [0]
    assert groups.leave("", instance_id="b") == [KafkaErrorCode.UNKNOWN_MEMBER_ID]
    assert groups.leave("b-2", instance_id="a") == [KafkaErrorCode.FENCED_INSTANCE_ID]
    assert groups.join("a-1", instance_id="a").message.generation_id == 3
