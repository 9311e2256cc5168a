"""The records have Kafka's layout, byte for byte."""

import pytest

from duolog_protocol.broker.group_messages import OffsetCommitPartition
from kbroker.coordinator.pure.record_batches import record_ends
from kbroker.coordinator.pure.record_fields import UnreadableRecordError
from kbroker.groups.pure.commits import prepare_commit
from kbroker.groups.pure.offsets_topic_records import (
    GroupKey,
    GroupValue,
    OffsetKey,
    OffsetValue,
    StoredMember,
    decode_group_value,
    decode_key,
    decode_offset_value,
    encode_group_key,
    encode_group_value,
    encode_offset_key,
    encode_offset_value,
)

MEMBER = StoredMember("m-1", "i", "c", "/127.0.0.1", 300_000, 45_000, b"sub", b"as")
GROUP = GroupValue("consumer", 7, "range", "m-1", 1_700_000_000_000, (MEMBER,))


def test_the_key_of_an_offset() -> None:
    key = encode_offset_key("g", "töpic", 258)
    assert key.hex() == "0001" + "000167" + "000674c3b6706963" + "00000102"
    assert decode_key(key) == OffsetKey("g", "töpic", 258)


def test_the_value_of_an_offset() -> None:
    value = OffsetValue(42, 5, "note", 1_700_000_000_000, -1)
    encoded = encode_offset_value(value)
    assert encoded.hex() == (
        "0003" + "000000000000002a" + "00000005" + "00046e6f7465" + "0000018bcfe56800"
    )
    assert decode_offset_value(encoded) == value


def test_an_offset_with_its_own_expiry_has_the_old_version_without_leader_epoch() -> None:
    encoded = encode_offset_value(OffsetValue(42, 5, "", 1, 2))
    assert encoded.hex() == (
        "0001" + "000000000000002a" + "0000" + "0000000000000001" + "0000000000000002"
    )
    assert decode_offset_value(encoded) == OffsetValue(42, -1, "", 1, 2)


def test_the_metadata_of_a_group() -> None:
    key = encode_group_key("g")
    assert key.hex() == "0002" + "000167"
    assert decode_key(key) == GroupKey("g")
    encoded = encode_group_value(GROUP)
    assert encoded.hex() == (
        "0003" + "0008" + b"consumer".hex() + "00000007" + "0005" + b"range".hex()
        # leader, time of the state, number of members
        + "0003" + b"m-1".hex() + "0000018bcfe56800" + "00000001"
        # member id, instance id, client id, client host
        + "0003" + b"m-1".hex() + "000169" + "000163" + "000a" + b"/127.0.0.1".hex()
        # rebalance timeout, session timeout, subscription, assignment
        + "000493e0" + "0000afc8" + "00000003" + b"sub".hex() + "00000002" + b"as".hex()
    )  # fmt: skip
    assert decode_group_value(encoded) == GROUP


def test_an_empty_group_has_neither_protocol_nor_leader() -> None:
    empty = GroupValue("consumer", 8, None, None, 5, ())
    assert decode_group_value(encode_group_value(empty)) == empty


@pytest.mark.parametrize(
    ("encoded", "expected"),
    [
        ("0000" + "000000000000002a" + "0000" + "0000000000000001", (42, -1, "", 1, -1)),
        ("0002" + "000000000000002a" + "000178" + "0000000000000001", (42, -1, "x", 1, -1)),
        (
            "0004" + "000000000000002a" + "00000005" + "0278" + "0000000000000001" + "00",
            (42, 5, "x", 1, -1),
        ),
    ],
)
def test_other_versions_of_an_offset_are_read(encoded: str, expected: tuple[object, ...]) -> None:
    assert decode_offset_value(bytes.fromhex(encoded)) == OffsetValue(*expected)


def test_the_flexible_version_of_a_group_is_read() -> None:
    """Version 4: lengths are varints of the length plus one, tagged fields follow each struct."""
    encoded = bytes.fromhex(
        "0004" + "09" + b"consumer".hex() + "00000007" + "06" + b"range".hex()
        + "04" + b"m-1".hex() + "0000018bcfe56800" + "02"
        + "04" + b"m-1".hex() + "0269" + "0263" + "0b" + b"/127.0.0.1".hex()
        + "000493e0" + "0000afc8" + "04" + b"sub".hex() + "03" + b"as".hex()
        + "01" + "00" + "02" + "ffff"  # one tagged field of the member: tag 0, two bytes
        + "00"
    )  # fmt: skip
    assert decode_group_value(encoded) == GROUP


def test_the_oldest_version_of_a_group_has_one_timeout() -> None:
    encoded = bytes.fromhex(
        "0000" + "0001" + "78" + "00000001" + "ffff" + "ffff" + "00000001"
        + "000161" + "000162" + "000163" + "0000afc8" + "00000000" + "00000000"
    )  # fmt: skip
    member = StoredMember("a", None, "b", "c", 45_000, 45_000, b"", b"")
    assert decode_group_value(encoded) == GroupValue("x", 1, None, None, -1, (member,))


def test_keys_of_later_kinds_of_groups_are_passed_over() -> None:
    assert decode_key(bytes.fromhex("0011" + "000167")) is None


@pytest.mark.parametrize("version", [3, 4])
def test_damaged_values_are_reported(version: int) -> None:
    whole = encode_group_value(GROUP)
    for end in range(2, len(whole)):
        with pytest.raises(UnreadableRecordError):
            decode_group_value(bytes([0, version]) + whole[2:end])
    with pytest.raises(UnreadableRecordError, match="version 5"):
        decode_offset_value(bytes.fromhex("0005"))
    with pytest.raises(UnreadableRecordError, match="UTF-8"):
        decode_key(bytes.fromhex("0002" + "0001ff"))


@pytest.mark.parametrize(("metadata", "encoded"), [("", "01"), ("hi", "03 6869")])
def test_the_topic_id_is_a_tagged_field_of_version_4(metadata: str, encoded: str) -> None:
    value = OffsetValue(42, 5, metadata, 7, -1, b"i" * 16)
    start = bytes.fromhex(f"0004 000000000000002a 00000005 {encoded} 0000000000000007 01 00 10")
    assert encode_offset_value(value) == start + b"i" * 16
    assert decode_offset_value(start + b"i" * 16) == value


@pytest.mark.parametrize("metadata", [None, "note"])
def test_a_kept_layout_gives_the_records_of_each_new_commit(metadata: str | None) -> None:
    names = [("a", 1), ("b" * 200, 70_000), ("a", 0)]
    for number, topic_id in enumerate([b"i" * 16, b"i" * 16, b"j" * 16, b""]):
        ids = {"a": topic_id, "b" * 200: b"k" * 16}
        sent = [OffsetCommitPartition(*at, number + at[1], -number, metadata) for at in names]
        commit = prepare_commit("g", sent, ids.get, 100 + number, -1)
        assert commit.values()["a", 0] == (
            number,
            -number,
            metadata or "",
            100 + number,
            -1,
            topic_id,
        )
        assert commit.ends() == record_ends(
            (encode_offset_key("g", *at), encode_offset_value(commit.values()[at])) for at in names
        )
