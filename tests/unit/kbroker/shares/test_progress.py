"""The coordinator's side of a claim, and the layouts of the stored records."""

from itertools import count
from types import SimpleNamespace
from uuid import UUID

from duolog_protocol.broker.share_messages import ShareProgress, StoredRange, StoreShareStateRequest
from duolog_protocol.error_codes import KafkaErrorCode as Code
from kbroker.controller.metadata_image import TopicImage
from kbroker.groups.shares.progress import GroupProgress

TOPIC = TopicImage("t", "id", {}, {})


def new_progress(records):
    numbers = count()
    store = SimpleNamespace(add=records.extend)
    progress = GroupProgress("g", store, lambda: str(UUID(int=next(numbers))))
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


def test_the_records_have_the_documented_layout():
    records = []
    store(new_progress(records), 4, 0, 0, 10, StoredRange(2, 1, False))
    numbers = "0000 00000004 0000000000000001 0000000000000000 000000000000000a"
    assert records == [
        (b"\x03\xea\0\x01g\0\x02id", b"\0\0\0\x01t"),
        (b"\x03\xeb\0\x01g\0\x04id:0", bytes.fromhex(f"{numbers} 0000000000000002 0001 00")),
    ]
