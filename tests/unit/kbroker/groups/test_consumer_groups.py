"""Consumer groups (KIP-848) in one coordinator: cases that the simulation does not reach."""

from itertools import groupby

import pytest

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.record_decoding import decode_columns
from duolog_protocol.broker.classic_subscriptions import Subscription, encode_subscription
from duolog_protocol.broker.consumer_group_messages import ConsumerGroupHeartbeatRequest
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import BrokerError, ConfigError
from duolog_protocol.types import TopicPartition
from kbroker.coordinator.pure import patterns
from kbroker.coordinator.pure.patterns import Pattern
from kbroker.coordinator.pure.record_batches import encode_batch, record_ends
from kbroker.groups.pure.classic.members import ClientIdentity
from kbroker.groups.pure.consumers import records
from kbroker.groups.pure.consumers.member import MemberState, Progress
from kbroker.metadata.features import SUPPORTED
from kbroker.metadata.metadata_image import EMPTY_IMAGE, PartitionImage, TopicImage
from kbroker.settings.pure.group_settings import GroupSettings
from tests.unit.kbroker.groups_support import Groups, Reply

ID = "AAECAwQFBgcICQoLDA0ODw"
PARTITIONS = dict.fromkeys(range(2), PartitionImage((1,), 1, 0, (1,), 0, 0, 0))
IMAGE = EMPTY_IMAGE._replace(features=SUPPORTED, topics={"a": TopicImage("a", ID, PARTITIONS, {})})


def beat(groups, member_id, epoch=0, owned=(), commit_wait_ms=0, **fields):
    fields.setdefault("subscribed_topic_names", ("a",))
    request = ConsumerGroupHeartbeatRequest(
        "g", member_id, epoch, rebalance_timeout_ms=5000, topic_partitions=((ID, owned),), **fields
    )
    reply = Reply()
    groups.coordinator.consumer_heartbeat(request, ClientIdentity("c", "/h"), reply, commit_wait_ms)
    groups.settle()
    return reply


def test_a_waiting_member_asks_sooner_and_a_slow_owner_is_removed():
    groups = Groups(image=IMAGE)
    assert beat(groups, "x").message[3:] == (2, 5000, (((ID, (0, 1)),),))
    assert beat(groups, "y").message[3:] == (3, 50, ((),))
    assert beat(groups, "x", 2, (0, 1)).message[3:] == (2, 1000, (((ID, (0,)),),))
    groups.wait(4000)
    assert beat(groups, "y", 3).message[3:] == (3, 500, ((),))
    groups.wait(1000)
    assert beat(groups, "y", 3).message[3:] == (4, 5000, (((ID, (0, 1)),),))
    assert beat(groups, "x", 2).message.error_code == Code.UNKNOWN_MEMBER_ID


def test_the_interval_is_long_until_new_partitions_are_confirmed():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    intervals = [beat(groups, "x", 2, owned).message[4] for owned in ((), (0,), (0, 1))]
    assert intervals == [5000, 5000, 1000]


def test_the_interval_is_long_while_heartbeats_wait_behind_slow_commits():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    intervals = [beat(groups, "x", 2, (0, 1), wait_ms).message[4] for wait_ms in (99, 100, 0)]
    assert intervals == [1000, 5000, 1000]


def test_offsets_and_the_group_expire_after_the_last_member_has_left():
    groups = Groups(image=IMAGE, offsets_retention_ms=10_000)
    beat(groups, "x")
    groups.commit("x", 2, a0=7)
    groups.wait(20_000)
    for is_leaving in (False, True):
        beat(groups, "x", -1 if is_leaving else 2, (0, 1))
        groups.coordinator.clean_up("g")
        groups.settle()
        assert groups.offsets() == {"a0": 7}
    groups.wait(10_000)
    for _ in range(2):
        groups.coordinator.clean_up("g")
        groups.settle()
    assert not groups.coordinator.groups
    assert not groups.restarted().coordinator.groups


def test_a_member_whose_record_is_too_large_does_not_block_its_group():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    groups.is_writing = False
    refused, writer = beat(groups, "y", rack_id="r" * 5000), groups.coordinator.writer
    while (batch := writer.take_batch(0)) is not None:
        writer.on_appended(batch, Code.MESSAGE_TOO_LARGE if len(batch.encoded) > 999 else Code.NONE)
    assert refused.message.error_code == Code.UNKNOWN_SERVER_ERROR
    groups.is_writing = True
    assert beat(groups, "x", 2, (0, 1)).message.assignment == (((ID, (0, 1)),),)
    assert list(groups.coordinator.groups["g"].protocol.members) == ["x"]


@pytest.mark.parametrize(
    ("settings", "code"),
    [
        ({"group_consumer_migration_policy": "downgrade"}, Code.GROUP_ID_NOT_FOUND),
        ({"group_consumer_max_size": 1}, Code.GROUP_ID_NOT_FOUND),
        ({}, Code.NONE),
    ],
)
def test_settings_limit_the_conversion_of_a_classic_group(settings, code):
    groups = Groups(image=IMAGE, **settings)
    groups.join()
    assert beat(groups, "x").message.error_code == code


def test_a_conversion_in_a_rebalance_keeps_the_partitions_of_cooperative_members():
    groups = Groups(image=IMAGE)
    owned = (TopicPartition("a", 0), TopicPartition("a", 1))
    groups.join(protocols={"sticky": encode_subscription(Subscription(("a",), None, owned))})
    assert beat(groups, "x").message.assignment == ((),)


def test_classic_members_keep_their_generation_when_the_group_becomes_classic_again():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    joined = groups.join().message
    beat(groups, "x", -1)
    for each in (groups, groups.restarted()):
        assert each.coordinator.groups["g"].protocol.group_type == "classic"
        each.wait(9000)
        each.heartbeat(joined.member_id, joined.generation_id)
        each.wait(1000)
        assert each.heartbeat(joined.member_id, joined.generation_id) == Code.REBALANCE_IN_PROGRESS


def test_a_member_survives_a_crash_after_any_record_of_a_migration():
    groups = Groups(image=IMAGE)
    joined = groups.join().message
    groups.sync(joined.member_id, joined.generation_id)
    beat(groups, "x")
    beat(groups, "x", -1)
    records = []
    for position, header in iter_headers(groups.log):
        columns = decode_columns(groups.log, position, header)
        records += zip(columns.keys, columns.values, strict=True)

    types = []
    for count in range(1, len(records) + 1):
        recovered = Groups(encode_batch(record_ends(records[:count]), 0, None), image=IMAGE)
        recovered.settle()
        protocol = recovered.coordinator.groups["g"].protocol
        assert joined.member_id in protocol.client_ids()
        # The first recovery has deleted the other type's records.
        assert not recovered.restarted().coordinator.groups["g"].is_storing
        types.append(protocol.group_type)
    assert [name for name, _ in groupby(types)] == ["classic", "consumer", "classic"]


def test_a_share_group_rejects_the_requests_of_other_types_and_never_expires():
    groups = Groups(image=IMAGE)
    assert groups.coordinator.create_share_group("g") is not None
    assert groups.coordinator.create_share_group("g") is None
    assert groups.join().message.error_code == Code.INCONSISTENT_GROUP_PROTOCOL
    assert groups.heartbeat("m", 1) == Code.UNKNOWN_MEMBER_ID
    assert beat(groups, "x").message.error_code == Code.GROUP_ID_NOT_FOUND
    assert groups.coordinator.describe_group("g").state == "Dead"

    groups.commit("", -1, a0=7)
    groups.coordinator.clean_up("g")
    groups.settle()
    assert groups.offsets() == {}
    assert groups.restarted().coordinator.list_groups() == [("g", "share", "Empty", "share")]


def test_classic_members_keep_their_generation_when_several_others_leave_together():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    beat(groups, "y")
    joined = groups.join().message
    beat(groups, "x", -1)
    beat(groups, "y", -1)
    assert groups.heartbeat(joined.member_id, joined.generation_id) == Code.REBALANCE_IN_PROGRESS


def test_a_classic_member_gets_its_id_before_its_subscription_is_read():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    first = groups.join(protocols={"range": b""}, is_member_id_required=True).message
    assert first.error_code == Code.MEMBER_ID_REQUIRED
    assert groups.join(first.member_id).message.error_code == 0


def test_a_classic_member_id_that_fits_into_no_record_is_refused():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    assert groups.join("m" * 40_000).message.error_code == Code.UNKNOWN_MEMBER_ID
    assert list(groups.coordinator.groups["g"].protocol.members) == ["x"]


def test_a_commit_survives_the_removal_of_an_empty_group():
    groups = Groups(image=IMAGE)
    beat(groups, "x")
    groups.is_writing = False
    beat(groups, "x", -1)
    groups.coordinator.clean_up("g")
    groups.commit("", -1, a0=7)
    groups.write()
    assert groups.offsets() == groups.restarted().offsets() == {"a0": 7}


def test_nothing_is_written_below_the_feature_level():
    groups = Groups()
    assert beat(groups, "x").message.error_code == Code.UNSUPPORTED_VERSION
    assert (groups.log, groups.coordinator.groups) == (b"", {})


def test_the_current_assignment_has_kafkas_layout():
    value = Progress(5, 4, MemberState.UNREVOKED, {(ID, 1): 3}, {})
    expected = "0000 00000005 00000004 01 02" + bytes(range(16)).hex()
    expected += "02 00000001 01 00 05 02 00000003 01 00"
    assert records.encode_progress(value) == bytes.fromhex(expected)
    assert records.decode_progress(bytes.fromhex(expected)) == value


def test_a_pattern_matches_whole_names_and_does_not_backtrack():
    assert [Pattern(r"a\d+").matches(each) for each in ("a12", "a12b", "ba1")] == [
        True,
        False,
        False,
    ]
    assert not Pattern("(a+)+b").matches("a" * 249)


@pytest.mark.parametrize(
    "text", ["(", r"(a)\1", "(?=a)", "a" * 4097, r"\pL{1000}" * 50, r"\p{Thai}" * 51]
)
def test_an_invalid_or_large_pattern_is_refused(text):
    with pytest.raises(BrokerError, match="not a valid regular expression") as refused:
        Pattern(text)
    assert refused.value.code == Code.INVALID_REGULAR_EXPRESSION


def test_a_unicode_class_may_have_a_count():
    pattern = Pattern(r"\p{L}{1,200}-events")
    assert pattern.matches("Shop-events") and not pattern.matches("sh0p-events")
    assert Pattern("é?a").matches("a")
    assert Pattern(r"\pL.", for_topics=False).matches("éя")


def test_simple_patterns_work_without_re2(monkeypatch):
    texts = ["(^orders.*)|(^pay[a-z]+$)", r"(?:eu|us)\.orders(-v\d{1,3})?", ".*-v.*", "[^o].*"]
    names = ["orders", "payments", "eu.orders", "us.orders-v12", "euxorders"]

    def matches():
        return [[*filter(Pattern(text).matches, names)] for text in texts]

    expected = matches()
    monkeypatch.setattr(patterns, "HAS_RE2", False)
    assert matches() == expected and all(expected)
    for text in ["(a+)+b", ".*" * 3, "(a|a)" * 30, "a?" * 30, r"\pL", "[[:alpha:]]", r"(a)\1"]:
        with pytest.raises(BrokerError, match="pip install google-re2"):
            Pattern(text)
    with pytest.raises(BrokerError, match="not a valid"):
        Pattern("(a")


def test_assignors_may_have_the_names_of_kafkas_classes():
    names = "org.apache.kafka.coordinator.group.assignor.RangeAssignor, uniform"
    assert GroupSettings(group_consumer_assignors=names).consumer_assignors == ["range", "uniform"]
    with pytest.raises(ConfigError, match="one or more of uniform, range"):
        GroupSettings(group_consumer_assignors="com.example.Own")


def test_a_configured_interval_holds_while_a_member_takes_partitions():
    groups = Groups(image=IMAGE, group_consumer_heartbeat_interval_ms=2000)
    assert beat(groups, "x").message[3:] == (2, 2000, (((ID, (0, 1)),),))
