"""A batch loses records; the others keep their bytes, offsets and timestamps."""

import random

import pytest

from duolog_protocol.batches.batch_headers import LOG_APPEND_TIME, CorruptBatchError, check_batch
from duolog_protocol.batches.batch_rewriting import (
    delete_horizon_ms,
    empty_batch,
    read_keys,
    retain_records,
)
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import decode_columns, decode_records
from duolog_protocol.batches.records import stamp_log_append_time
from tests.unit.protocol.batches.batch_samples import START_MS, Sample, build, random_samples

FIELDS = {
    "producer_id": 7,
    "producer_epoch": 2,
    "base_sequence": 2**31 - 1,
    "base_offset": 40,
    "leader_epoch": 3,
}


@pytest.mark.parametrize("codec", list(Codec))
@pytest.mark.parametrize("seed", range(12))
def test_the_remaining_records_do_not_change(seed: int, codec: Codec) -> None:
    rng = random.Random(seed)
    batch = build(random_samples(rng), codec, **FIELDS)
    header = check_batch(batch)
    before = decode_records(batch)
    kept = sorted(rng.sample(range(len(before)), rng.randint(1, len(before))))
    records = read_keys(b"xyz" + batch, 3, header)
    columns = decode_columns(batch)
    assert (records.offsets, records.timestamps, records.keys) == columns[:3]
    assert records.tombstones == [at for at, value in enumerate(columns.values) if value is None]
    for horizon in (None, START_MS + 10**9):
        after = retain_records(header, records, kept, new_horizon_ms=horizon)
        assert decode_records(after) == [before[index] for index in kept]
        found = check_batch(after)
        assert (found.codec, found.records_count) == (codec, len(kept))
        assert (found.base_offset, found.last_offset) == (header.base_offset, header.last_offset)
        assert found[9:12] == header[9:12]  # producer id, epoch, sequence
        assert found.leader_epoch == 3
        assert found.max_timestamp == max(before[index].timestamp for index in kept)
        assert delete_horizon_ms(found) == horizon


def test_a_second_removal_keeps_the_delete_horizon() -> None:
    samples = [Sample(START_MS + at, b"k%d" % at, None) for at in range(3)]
    batch = build(samples, base_offset=5)
    header = check_batch(batch)
    once = retain_records(header, read_keys(batch, 0, header), [0, 2], new_horizon_ms=9)
    header = check_batch(once)
    twice = retain_records(header, read_keys(once, 0, header), [1])
    assert delete_horizon_ms(check_batch(twice)) == 9
    (record,) = decode_records(twice)
    assert (record.offset, record.timestamp, record.key) == (7, START_MS + 2, b"k2")


def test_the_brokers_timestamps_remain() -> None:
    batch = bytearray(build([Sample(START_MS, b"a", b""), Sample(START_MS + 9, b"b", None)]))
    stamp_log_append_time(batch, START_MS + 50)
    header = check_batch(batch)
    records = read_keys(batch, 0, header)
    after = retain_records(header, records, [1], new_horizon_ms=START_MS + 99)
    (record,) = decode_records(after)
    assert (record.timestamp, record.timestamp_type) == (START_MS + 50, LOG_APPEND_TIME)


def test_an_empty_batch_keeps_offsets_and_sequences() -> None:
    header = check_batch(build([Sample(START_MS, b"a", b"")] * 4, Codec.GZIP, **FIELDS))
    empty = empty_batch(header)
    assert len(empty) == 61
    found = check_batch(empty)
    assert decode_records(empty) == []
    assert (found.base_offset, found.last_offset, found.last_sequence) == (40, 43, 2)
    assert (found.producer_id, found.producer_epoch) == (7, 2)
    assert (found.base_timestamp, found.max_timestamp, found.codec) == (-1, START_MS, Codec.NONE)


@pytest.mark.parametrize("seed", range(20))
def test_damaged_records_are_refused_or_have_as_many_keys_as_the_header_says(seed: int) -> None:
    """A producer can send anything with a correct checksum."""
    rng = random.Random(seed)
    batch = build([Sample(START_MS + at, b"key%d" % at, b"v" * at) for at in range(9)])
    header = check_batch(batch)
    for _ in range(200):
        damaged = bytearray(batch)
        damaged[rng.randrange(61, len(batch))] = rng.randrange(256)
        try:
            records = read_keys(damaged, 0, header)
        except CorruptBatchError:
            continue
        assert len(records.keys) == len(records.ends) == len(records.offsets) == 9
        assert records.ends[-1] == len(records.data)
        assert records.offsets == sorted(set(records.offsets))
