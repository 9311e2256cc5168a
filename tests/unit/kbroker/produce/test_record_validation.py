"""What a leader takes from producers, and what it corrects in a batch's header."""

import pytest

from duolog_protocol.batches.batch_headers import CorruptBatchError, check_batch
from duolog_protocol.batches.batch_walks import finish
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.batches.records import BatchBuilder, encode_batch_header
from duolog_protocol.errors import InvalidRecordError, InvalidTimestampError
from kbroker.produce.record_validation import check_client_records, walk_ahead, walk_small
from tests.unit.protocol.batches.batch_samples import (
    GOLDEN_RECORDS,
    MAGIC_1,
    START_MS,
    around,
    build,
)

PLAUSIBLE_AHEAD_MS = 3_600_000


def batch_of(*records: tuple[int, bytes | None], codec: Codec = Codec.NONE) -> bytearray:
    builder = BatchBuilder()
    for timestamp, key in records:
        builder.append(timestamp, key, b"v")
    return bytearray(builder.build(codec))


def claiming(batch: bytearray, max_timestamp: int, records: bytes | None = None) -> bytearray:
    """The batch under a header with another largest timestamp, or with other records, too."""
    header = check_batch(batch)
    return bytearray(
        encode_batch_header(
            bytes(batch[61:]) if records is None else records,
            attributes=header.attributes,
            last_offset_delta=header.last_offset_delta,
            base_timestamp=header.base_timestamp,
            max_timestamp=max_timestamp,
            producer_id=-1,
            producer_epoch=-1,
            base_sequence=-1,
            records_count=header.records_count,
        )
    )


@pytest.mark.parametrize("codec", list(Codec))
@pytest.mark.parametrize(
    "claimed",
    [
        -1,
        START_MS - 1,
        START_MS + 3,
        START_MS + 8,
        START_MS + PLAUSIBLE_AHEAD_MS + 10,
        (1 << 63) - 1,
    ],
)
def test_a_wrong_largest_timestamp_is_computed_from_the_records(claimed: int, codec: Codec) -> None:
    honest = batch_of((START_MS, b"a"), (START_MS + 7, b"b"), (START_MS + 3, b"c"), codec=codec)
    batch = claiming(honest, claimed)
    header = check_client_records(batch, wall_ms=START_MS)
    assert header.max_timestamp == START_MS + 7
    assert batch == honest
    assert header == check_batch(honest)


def test_records_without_timestamps_stay_without() -> None:
    batch = batch_of((-1, b"a"), (-1, b"b"))
    assert check_client_records(batch, wall_ms=START_MS).max_timestamp == -1
    assert [each.timestamp for each in decode_records(batch)] == [-1, -1]


def test_an_honest_time_in_the_far_future_is_kept() -> None:
    batch = batch_of((START_MS * 1000, b"microseconds"))
    before = bytes(batch)
    assert check_client_records(batch, wall_ms=START_MS).max_timestamp == START_MS * 1000
    assert batch == before


def test_exactly_one_batch_is_taken() -> None:
    one = batch_of((START_MS, b"a"))
    for records, problem in (
        (bytearray(), "no record batch"),
        (one + one, "exactly one batch"),
        (bytearray(MAGIC_1), "magic 1"),
    ):
        with pytest.raises(InvalidRecordError, match=problem):
            check_client_records(records, wall_ms=START_MS)
    with pytest.raises(CorruptBatchError):
        check_client_records(one[:-1], wall_ms=START_MS)


@pytest.mark.parametrize("codec", list(Codec))
def test_a_compacted_topic_needs_a_key_in_every_record(codec: Codec) -> None:
    keyed = batch_of((START_MS, b""), (START_MS, b"k"), codec=codec)
    header = check_client_records(keyed, wall_ms=START_MS, compacted_partition="t-0")
    assert header.records_count == 2
    unkeyed = batch_of((START_MS, b"k"), (START_MS, None), codec=codec)
    words = "^Compacted topic cannot accept message without key in topic partition t-0$"
    with pytest.raises(InvalidRecordError, match=words):
        check_client_records(unkeyed, wall_ms=START_MS, compacted_partition="t-0")
    check_client_records(unkeyed, wall_ms=START_MS)


def test_every_timestamp_must_be_within_the_limits_of_the_topic() -> None:
    limits = {"wall_ms": START_MS, "before_max_ms": 5, "after_max_ms": 7}
    for times in ([START_MS - 5, START_MS + 7], [-1, START_MS], [-1]):
        check_client_records(batch_of(*[(each, b"k") for each in times]), **limits)
    for times in ([START_MS, START_MS - 6, START_MS], [START_MS, START_MS + 8]):
        with pytest.raises(InvalidTimestampError, match="5 ms before and 7 ms after"):
            check_client_records(batch_of(*[(each, b"k") for each in times]), **limits)
    late = batch_of((START_MS + 8, b"k"))
    with pytest.raises(InvalidTimestampError, match=f"timestamp {START_MS + 8} is too far"):
        check_client_records(late, wall_ms=START_MS, after_max_ms=7)


def test_sealed_damage_is_no_reason_to_retry() -> None:
    batch = batch_of((START_MS, b"a"))
    records = bytearray(batch[61:])
    records[0] ^= 2  # the record's length
    with pytest.raises(InvalidRecordError, match="length of record 0 does not match"):
        check_client_records(claiming(batch, -1, bytes(records)), wall_ms=START_MS)


RECORD = b"\x0e\0\0\0\1\2x\0"


@pytest.mark.parametrize(
    ("records", "count", "codec", "problem"),
    [
        (RECORD, 1, Codec.GZIP, "gzip data is damaged"),
        (RECORD[:-2], 1, Codec.NONE, "ends inside a record"),
        (RECORD, 2, Codec.NONE, "1 records, not 2"),
        (RECORD * 2, 1, Codec.NONE, "bytes follow"),
        (RECORD * 2, 2, Codec.NONE, "offset delta 0 of record 1"),
        (b"\x0e\0\0\x0e\1\2x\0", 1, Codec.NONE, "offset delta 7 of record 0"),
        (b"", 0, Codec.NONE, "delta"),
        (bytes.fromhex("04224d18 4040c0 08000080") + RECORD + bytes(4), 1, Codec.LZ4, "linked"),
        (b"\x82SNAPPY" + bytes(12) + b"\x0a\x08\x1c" + RECORD, 1, Codec.SNAPPY, "version 0"),
    ],
)
def test_records_that_a_consumer_cannot_read_are_refused(records, count, codec, problem) -> None:
    batch = bytearray(around(records, count, codec))
    for received in (None, finish(walk_ahead(batch))):
        with pytest.raises(InvalidRecordError, match=problem):
            check_client_records(batch, wall_ms=START_MS, received=received)


def test_a_producer_chooses_neither_the_offset_nor_the_clock() -> None:
    with pytest.raises(InvalidRecordError, match="base offset 7"):
        check_client_records(bytearray(build(GOLDEN_RECORDS, base_offset=7)), wall_ms=0)
    batch, expected = bytearray(build(GOLDEN_RECORDS, attributes=8)), build(GOLDEN_RECORDS)
    assert check_client_records(batch, wall_ms=0) == check_batch(expected)
    assert batch == expected


@pytest.mark.parametrize("codec", [codec for codec in Codec if codec])
def test_only_a_small_valid_batch_is_walked_at_once(codec: Codec) -> None:
    batch = batch_of((START_MS + 5, b"k"), (START_MS, None), codec=codec)
    walked = walk_small(bytes(batch), 100)
    assert walked == batch
    assert (walked.result.max_timestamp, walked.result.lacks_key) == (START_MS + 5, True)

    too_few = claiming(batch, START_MS, bytes(batch_of((START_MS, b"k"), codec=codec)[61:]))
    assert walk_small(bytes(too_few), 100) is None
    assert walk_small(bytes(batch[:-1]) + bytes([batch[-1] ^ 1]), 100) is None
    assert walk_small(bytes(batch), 10) is None
