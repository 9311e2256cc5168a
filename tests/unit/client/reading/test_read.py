"""`read` returns its whole range, or raises. The table of awkward topics has the selections."""

from datetime import UTC, date, datetime, timedelta

import pytest

from duolog import (
    ConfigError,
    NewTopic,
    OffsetOutOfRangeError,
    RequestTimeoutError,
    TopicPartition,
    UnknownTopicOrPartitionError,
    read,
)

from ..sim_support import T0, simulated
from .support import connection, store

NOON = datetime(2027, 1, 8, 12, tzinfo=UTC)
NOON_MS = 1_799_409_600_000


async def values(scene, topic="t", **options) -> str:
    records = read(topic, value_deserializer=bytes.decode, **options, **connection(scene))
    return "".join([record.value async for record in records])


@simulated()
async def test_the_range_ends_where_the_topic_ended_at_the_beginning(scene) -> None:
    await scene.write("ab")
    found = b""
    async for record in read("t", **connection(scene)):
        found += record.value
        await scene.write("z")
    assert found == b"ab"
    assert await values(scene, "u") == ""


@simulated(log_retention_ms=-1)
async def test_times_are_exact_to_the_microsecond(scene) -> None:
    for delta_ms, value in enumerate("abc"):
        await store(scene, "t", (None, value), timestamp_ms=NOON_MS + delta_ms)
    moment = timedelta(microseconds=1)
    assert await values(scene, since=NOON, until=NOON + 2000 * moment) == "ab"
    assert await values(scene, since=NOON + moment, until=NOON + 2001 * moment) == "bc"
    assert await values(scene, since=NOON_MS + 3) == ""


@simulated()
async def test_last_merges_the_partitions_by_time(scene) -> None:
    await scene.admin.create_topics(NewTopic("wide", 2))
    for delta_ms, (partition, value) in enumerate(zip((0, 1, 0, 0, 1), "abcde", strict=True)):
        await store(scene, "wide", (None, value), partition=partition, timestamp_ms=delta_ms + 1)
    assert [await values(scene, "wide", last=count) for count in (0, 3, 9)] == ["", "cde", "abcde"]
    assert await values(scene, "wide", last=1, until=3) == "b"
    assert await values(scene, TopicPartition("wide", 1), timeout=None) == "be"

    await store(scene, "wide", (None, "-"), partition=1, timestamp_ms=1)
    assert await values(scene, "wide", last=2) == "de"


@simulated()
async def test_an_open_transaction_is_awaited_and_named(scene) -> None:
    crashed = await scene.producer("transfers", transaction_timeout_ms=30_000)
    await crashed.begin_transaction()
    await crashed.send_and_wait("t", b"x")
    await scene.write("a")
    with pytest.raises(RequestTimeoutError, match=r"t-0 did not .* of 'transfers' are open"):
        await values(scene, timeout=3)
    assert await values(scene) == "a"


@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_deletion_during_the_read_raises(is_recreated) -> None:
    @simulated()
    async def story(scene) -> None:
        await store(scene, "t", *[(None, "x" * 900_000)] * 6)
        records = read("t", **connection(scene))
        await anext(records)
        if is_recreated:
            await scene.admin.delete_topics("t")
            await scene.admin.create_topics("t")
            await store(scene, "t", *[(None, "y" * 900_000)] * 6)
        else:
            await scene.admin.delete_records({T0: 5})
        with pytest.raises(OffsetOutOfRangeError, match="deleted during the read"):
            _ = [record async for record in records]

    story()


@simulated()
async def test_only_a_bad_record_inside_the_range_matters(scene) -> None:
    await scene.write("x12")
    options = {"value_deserializer": int, **connection(scene)}
    assert [record.value async for record in read("t", last=2, **options)] == [1, 2]
    with pytest.raises(ValueError, match="invalid literal") as raised:
        await anext(read("t", **options))
    assert raised.value.offset == 0
    skipping = read("t", on_deserializer_error=id, **options)
    assert [record.value async for record in skipping] == [1, 2]


@simulated()
async def test_a_missing_topic_or_partition_is_named(scene) -> None:
    with pytest.raises(UnknownTopicOrPartitionError, match="'missing'"):
        await values(scene, "missing")
    with pytest.raises(UnknownTopicOrPartitionError, match="no partition 1"):
        await values(scene, TopicPartition("t", 1))


async def fetched(data): ...


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"since": NOON.replace(tzinfo=None)}, ValueError, "with a time zone"),
        ({"until": date(2027, 1, 8)}, ValueError, "with a time zone"),
        ({"since": timedelta(hours=1)}, TypeError, "must be a datetime"),
        ({"since": NOON.timestamp()}, ValueError, "multiply"),
        ({"since": NOON, "until": NOON_MS - 1}, ValueError, "before since"),
        ({"last": -1}, ConfigError, "at least 0"),
        ({"group_id": "g"}, TypeError, "unexpected keyword argument 'group_id'"),
        ({"value_deserializer": fetched}, ConfigError, "ordinary function"),
    ],
)
def test_a_doubtful_argument_is_refused_at_the_call(options, kind, text) -> None:
    with pytest.raises(kind, match=text):
        read("t", **options)
