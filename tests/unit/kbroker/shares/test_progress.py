"""The coordinator's side of a claim, and the layouts of the stored records."""

from itertools import count
from types import SimpleNamespace
from uuid import UUID

import pytest

from duolog_protocol.broker.share_messages import ShareProgress, StoredRange, StoreShareStateRequest
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_runtime.logs import RecordingLogger
from kbroker.groups.pure.shares.progress import GroupProgress
from kbroker.groups.pure.shares.records import reader_of
from kbroker.metadata.metadata_image import EMPTY_IMAGE, PartitionImage, TopicImage

TOPIC = TopicImage("t", "id", {0: PartitionImage((1,), 1, 4, (1,), 0, 0, 0)}, {})
GROWN = TOPIC._replace(partitions=dict.fromkeys(range(3)))


def new_progress(records):
    numbers = count()
    store = SimpleNamespace(add=records.extend)
    progress = GroupProgress("g", store, lambda: str(UUID(int=next(numbers))), RecordingLogger())
    progress.add_topic(TOPIC)
    return progress


def store(progress, epoch, claim, sequence, start, *ranges):
    state = ShareProgress(start, ranges)
    return progress.store(StoreShareStateRequest("g", "id", 0, epoch, claim, sequence, state))


def test_only_the_newest_snapshot_of_the_newest_claim_is_stored():
    progress = new_progress([])
    assert store(progress, 4, 0, 0, 10) == (0, 1, (10, ()))
    assert store(progress, 4, 1, 2, 20).error_code == store(progress, 4, 1, 1, 15).error_code == 0
    assert store(progress, 5, 0, 0, 99) == (0, 2, (20, ()))
    assert store(progress, 4, 1, 3, 30).error_code == Code.FENCED_LEADER_EPOCH
    assert store(progress, 4, 0, 0, 0).error_code == Code.FENCED_LEADER_EPOCH
    assert store(progress, 5, 0, 0, 99).claim == 3
    assert store(progress, 5, 2, 1, 30).error_code == Code.FENCED_STATE_EPOCH
    progress.reset(TOPIC, 0, 3)
    assert store(progress, 5, 3, 1, 30).error_code == Code.FENCED_STATE_EPOCH
    progress.remove_topic("id")
    assert store(progress, 5, 0, 0, 0).error_code == Code.GROUP_ID_NOT_FOUND


def claim(progress, epoch, *epoch_starts):
    request = StoreShareStateRequest("g", "id", 0, epoch, 0, 0, ShareProgress(99), epoch_starts)
    return progress.store(request).progress


@pytest.mark.parametrize(
    ("next_start", "expected"),
    [
        (3, (3, ())),
        (10, (10, ())),
        (13, (10, ((2, 1, False), (1, 0, True)))),
        (15, (10, ((2, 1, False), (3, 0, True)))),
        (50, (10, ((2, 1, False), (3, 0, True)))),
    ],
)
def test_a_claim_cuts_the_state_where_the_first_later_epoch_begins(next_start, expected):
    progress = new_progress([])
    claim(progress, 4, (0, 0), (4, 2))
    store(progress, 4, 1, 1, 10, StoredRange(2, 1, False), StoredRange(3, 0, True))

    epoch_starts = (0, 0), (4, 2), (6, next_start), (7, 60)
    assert claim(progress, 7, *epoch_starts) == expected
    assert claim(progress, 7, *epoch_starts) == expected  # a retry


@pytest.mark.parametrize(("reset_epoch", "expected"), [(6, 30), (4, 10)])
def test_a_claim_cuts_the_offset_of_a_reset_only_at_a_later_epoch(reset_epoch, expected):
    progress = new_progress([])
    claim(progress, 3, (3, 0))
    partition = TOPIC.partitions[0]._replace(leader_epoch=reset_epoch)
    progress.reset(TOPIC._replace(partitions={0: partition}), 0, 30)
    assert claim(progress, 6, (3, 0), (4, 5), (6, 10)) == (expected, ())


def test_a_claim_keeps_the_offset_of_a_reset_that_was_stored_without_its_epoch():
    records = []
    new_progress(records)
    numbers = "0000 00000003 0000000000000000 0000000000000000 000000000000001e"
    records.append((b"\x03\xeb\0\x01g\0\x04id:0", bytes.fromhex(numbers)))
    progress = replayed(records, TOPIC, lambda: str(UUID(int=1)))
    assert claim(progress, 6, (3, 0), (6, 10)) == (30, ())


def test_the_records_have_the_documented_layout():
    records = []
    store(new_progress(records), 4, 0, 0, 10, StoredRange(2, 1, False))
    numbers = "0000 00000004 0000000000000001 0000000000000000 000000000000000a"
    assert records == [
        (b"\x03\xea\0\x01g\0\x02id", b"\0\0\0\x01t\0\0\0\x01"),
        (b"\x03\xeb\0\x01g\0\x04id:0", bytes.fromhex(f"{numbers} 0000000000000002 0001 00")),
    ]


def replayed(records, topic, new_uuid=str):
    progress = GroupProgress("g", SimpleNamespace(add=records.extend), new_uuid, RecordingLogger())
    for key, value in dict(records).items():
        progress.restore(int.from_bytes(key[:2]), key[7:].decode(), reader_of(value))
    progress.start(EMPTY_IMAGE._replace(topics={"t": topic}))
    return progress


def starts(progress):
    return [progress.state_of("id", number).progress.start_offset for number in range(3)]


def test_added_partitions_start_at_zero_wherever_a_crash_cuts_the_log():
    records = []
    new_progress(records).add_topic(GROWN)
    for length in range(1, len(records) + 1):
        progress = replayed(records[:length], GROWN)
        progress.add_topic(GROWN)
        assert starts(progress) == [-1, 0, 0]


def test_stale_metadata_and_deleted_offsets_make_no_partition_look_added():
    progress = new_progress([])
    progress.remove_topic("id")
    for topic in (GROWN, TOPIC, GROWN):
        progress.add_topic(topic)
    assert starts(progress) == [-1, -1, -1]


def test_a_topic_stored_without_a_count_is_counted_when_it_is_loaded():
    records = [(b"\x03\xea\0\x01g\0\x02id", b"\0\0\0\x01t")]
    replayed(records, TOPIC._replace(partitions=dict.fromkeys(range(2))))
    progress = replayed(records, GROWN)
    progress.add_topic(GROWN)
    assert starts(progress) == [-1, -1, 0]
