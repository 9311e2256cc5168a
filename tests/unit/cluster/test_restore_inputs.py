"""What a restore tells its plan about the copy, the topic and the partition."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest import mock

import pytest

from duolog import Error, OffsetAndMetadata, TopicPartition
from duolog_cluster.operations.restore import Restore, _each_of
from duolog_cluster.operations.restore_plan import RecordStatus
from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT
from duolog_protocol.batches.markers import Marker, encode_marker
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.batches.records import BatchBuilder, stamp
from duolog_protocol.broker import set_aside_messages as m
from duolog_protocol.errors import OffsetOutOfRangeError
from kbroker.groups.pure.offsets_topic_records import (
    OffsetKey,
    OffsetValue,
    encode_record,
    stored_topic_id,
)

pytestmark = pytest.mark.one_loop
KEY, NOW = TopicPartition("t", 0), 1_000_000
COPY_START, COPY_EPOCH = 5, 3
TOPIC_ID = "B" * 22
COMPACT = {"cleanup.policy": "compact,delete"}


def batch(time_ms=NOW, **fields):
    builder = BatchBuilder()
    builder.append(time_ms, b"key", b"lost")
    return builder.build(**fields)


def stored(offset, value=b"lost", time_ms=NOW, key=b"key"):
    return Record(*KEY, offset, time_ms, 0, key, value, ())


class Partition:
    """Plays the admin client and the consumers. The set-aside copy begins at `COPY_START`."""

    def __init__(self, records, batches, settings, epoch_end):
        self.records, self.epoch_end, self.settings = records, epoch_end, settings
        self._calls, self.pages, self.next_offset = self, [], 0
        for offset, each in enumerate(batches, COPY_START):
            self.pages.append(bytearray(each))
            stamp(self.pages[-1], offset, COPY_EPOCH)
        self.log_start_offset = 0
        self.end = self.stable_end = records[-1].offset + 1 if records else COPY_START

    async def node(self, node_id, api, request, timeout):
        if api is m.READ_SET_ASIDE:
            following = request.segment + 1 if request.segment + 1 < len(self.pages) else -1
            return m.ReadSetAsideResponse(0, following, 0, bytes(self.pages[request.segment]))
        assert request.partitions[0].leader_epoch == COPY_EPOCH
        end = SimpleNamespace(error_code=0, end_offset=self.epoch_end)
        return SimpleNamespace(partitions=[end])

    async def describe_topics(self, names):
        return [SimpleNamespace(partitions=[SimpleNamespace(partition=0, leader_id=1)])]

    async def describe_configs(self, names):
        return {"t": {name: SimpleNamespace(value=x) for name, x in self.settings.items()}}

    def consumer(self, isolation_level="read_uncommitted", auto_offset_reset="latest"):
        if isolation_level == "read_committed":
            self.may_reset = auto_offset_reset != "none"

        async def end_offsets(keys):
            return {KEY: self.stable_end if isolation_level == "read_committed" else self.end}

        names = ["assign", "seek", "position", "getmany", "beginning_offsets", "offsets_for_times"]
        methods = {name: getattr(self, name) for name in names}
        return nullcontext(SimpleNamespace(end_offsets=end_offsets, **methods))

    def assign(self, keys):
        assert keys == [KEY]

    def seek(self, key, offset):
        self.next_offset = offset

    async def position(self, key):
        return self.next_offset

    async def getmany(self, key, timeout_ms):
        if self.next_offset < self.log_start_offset:
            if not self.may_reset:
                raise OffsetOutOfRangeError("out of range")
            self.next_offset = self.end
        following = [each for each in self.records if each.offset >= self.next_offset][:1]
        self.next_offset = following[0].offset + 1 if following else self.end
        return {KEY: following}

    async def beginning_offsets(self, keys):
        return {KEY: 0}

    async def offsets_for_times(self, times):
        return {KEY: next((x for x in self.records if x.timestamp >= times[KEY]), None)}


def partition(*records, batches=None, settings=(), epoch_end=COPY_START):
    defaults = {
        "cleanup.policy": "delete",
        "message.timestamp.type": "CreateTime",
        "delete.retention.ms": "1000",
    }
    return Partition(records, batches or [batch()], defaults | dict(settings), epoch_end)


async def statuses(world, cause="dropped", timeout=5):
    copy = m.SetAsideCopy("name", *KEY, cause, COPY_START, 0, -1)
    restore = Restore(
        world, 1, copy, new_consumer=world.consumer, new_producer=None, timeout=timeout
    )
    await restore.run(NOW, executes=False)
    return [each.name for each in restore.counts.elements()]


async def test_the_first_and_the_last_record_of_the_partition_are_compared():
    world = partition(stored(5), stored(6), batches=[batch()] * 3)
    assert await statuses(world) == ["PRESENT", "PRESENT", "MISSING"]


async def test_timestamps_of_the_broker_do_not_tell_records_apart():
    settings = {"message.timestamp.type": "LogAppendTime"}
    assert await statuses(partition(stored(5, time_ms=NOW + 1), settings=settings)) == ["PRESENT"]


@pytest.mark.parametrize(
    ("offset", "epoch_end", "cause", "status"),
    [
        (4, 5, "dropped", RecordStatus.MISSING),
        (4, 4, "dropped", RecordStatus.REPLACED),  # after a second unclean election
        (5, 9, "dropped", RecordStatus.REPLACED),
        (4, 5, "stray", RecordStatus.REPLACED),
        (4, 5, "unassigned", RecordStatus.REPLACED),
    ],
)
async def test_only_a_value_before_the_fork_is_older(offset, epoch_end, cause, status):
    other = stored(offset, b"other", time_ms=1)
    world = partition(other, settings=COMPACT, epoch_end=epoch_end)
    assert await statuses(world, cause) == [status.name]


@pytest.mark.parametrize(
    ("age_ms", "offset", "status"),
    [(1001, 6, "MAYBE_DELETED"), (1000, 6, "MISSING"), (1001, 5, "MISSING")],
)
async def test_a_gap_may_have_had_the_tombstone_of_an_old_record(age_ms, offset, status):
    world = partition(stored(offset, key=b"b"), batches=[batch(NOW - age_ms)], settings=COMPACT)
    assert await statuses(world) == [status]


async def test_aborted_and_unfinished_transactions_are_not_restored():
    written = batch(producer_id=7, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL_BIT)
    abort, commit = (
        encode_marker(Marker(7, 0, is_committed=x, coordinator_epoch=0), NOW) for x in (False, True)
    )
    world = partition(batches=[written, written, abort, written, commit, written])
    assert await statuses(world) == ["MISSING"]


async def test_an_open_transaction_may_have_a_newer_value():
    world = partition(stored(5, b"newer"), settings=COMPACT)
    world.stable_end = 5
    with pytest.raises(Error, match="open transaction"):
        await statuses(world, timeout=0)


async def test_retention_during_the_comparison_does_not_make_present_records_missing():
    world = partition(stored(5), stored(6), batches=[batch()] * 2)
    world.log_start_offset = 6
    with pytest.raises(Error, match=r"offset 5 of t-0 was removed .* run this command again"):
        await statuses(world)


async def test_a_failed_check_after_the_write_warns_of_older_values():
    world = partition(settings=COMPACT)

    async def send(topic, value, **_):
        """Store the record after another producer's value, which retention removes at once."""
        world.records = [stored(COPY_START + 1, value)]
        world.log_start_offset = COPY_START + 1
        world.end = world.stable_end = COPY_START + 2
        return mock.AsyncMock(return_value=world.records[0])()

    copy = m.SetAsideCopy("name", *KEY, "dropped", COPY_START, 0, -1)
    producer = nullcontext(SimpleNamespace(send=send))
    restore = Restore(
        world, 1, copy, new_consumer=world.consumer, new_producer=lambda: producer, timeout=5
    )
    with pytest.raises(
        Error, match=r"(?s)was removed by retention.*already been written.*write those keys again"
    ):
        await restore.run(NOW, executes=True)


async def restored_offsets(current=None, topic_id=TOPIC_ID):
    """Restore offset 7 of a group in the topic `TOPIC_ID`, and return the committed offsets."""
    admin = mock.AsyncMock()
    admin.describe_topics.return_value = [SimpleNamespace(name="t", topic_id=topic_id)]
    offsets = {} if current is None else {KEY: OffsetAndMetadata(current, "")}
    admin.list_consumer_group_offsets.return_value = offsets
    copy = m.SetAsideCopy("name", "__consumer_offsets", 0, "dropped", COPY_START, 0, -1)
    restore = Restore(admin, 1, copy, new_consumer=None, new_producer=None, timeout=5)
    commit = OffsetValue(7, -1, "", NOW, -1, stored_topic_id(TOPIC_ID))
    key, value = encode_record((OffsetKey("g", *KEY), commit))
    await restore._commit(_each_of([stored(COPY_START, value, key=key)]))
    calls = admin.alter_consumer_group_offsets.await_args_list
    return [each.args[1][KEY].offset for each in calls]


@pytest.mark.parametrize(("current", "committed"), [(None, [7]), (6, [7]), (7, []), (8, [])])
async def test_a_restored_offset_never_moves_a_group_back(current, committed):
    assert await restored_offsets(current) == committed


async def test_an_offset_of_an_earlier_topic_of_the_same_name_is_not_restored():
    assert await restored_offsets(topic_id="C" * 22) == []


@pytest.mark.parametrize(
    ("after", "values"),
    [
        ([], [b"before", b"lost", b"before"]),
        ([b"after"], [b"before", b"lost", b"after"]),
    ],
)
async def test_the_last_value_of_another_producer_wins_over_a_restored_one(after, values):
    world, found = partition(settings=COMPACT), []

    def append(value):
        found.append(value)
        world.records += (stored(world.end, value),)
        world.end = world.stable_end = world.end + 1
        return world.records[-1]

    async def acknowledged(record):
        return record

    async def send(topic, value, **_fields):
        if value != b"lost":
            return acknowledged(append(value))
        append(b"before")
        restored = append(value)
        for each in after:
            append(each)
        return acknowledged(restored)

    def producer():
        return nullcontext(SimpleNamespace(send=send))

    copy = m.SetAsideCopy("name", *KEY, "dropped", COPY_START, 0, -1)
    restore = Restore(world, 1, copy, new_consumer=world.consumer, new_producer=producer, timeout=5)
    await restore.run(NOW, executes=True)
    assert found == values
