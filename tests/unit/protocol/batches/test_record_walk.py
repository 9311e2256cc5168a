"""Both forms of the record walk agree with the consumer's decoder, wherever the chunks end."""

import random
import runpy
from itertools import pairwise
from types import SimpleNamespace

import pytest

from duolog_protocol.batches import record_walk, walk_form
from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.batches.batch_walks import find_time
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import decode_columns
from duolog_protocol.batches.records import stamp_log_append_time
from duolog_protocol.batches.varints import encode_varint
from tests.harness import ROOT
from tests.unit.protocol.batches.batch_samples import GOLDEN_RECORDS, Sample, build, random_samples

SOURCE = ROOT / "protocol/duolog_protocol/batches/record_walk.py"
INT64 = range(-(1 << 63), 1 << 63)


@pytest.fixture(params=["interpreted", "compiled"])
def form(request):
    if request.param == "interpreted":
        return SimpleNamespace(**runpy.run_path(str(SOURCE)))
    if not walk_form.IS_COMPILED:
        pytest.skip("this installation has no compiled record walk")
    return record_walk


def cut(data, rng):
    """Divide data at random places; chunks can be empty."""
    places = sorted(rng.choices(range(len(data) + 1), k=rng.choice((0, 1, 5, 200))))
    chunks = [data[start:end] for start, end in pairwise([0, *places, len(data)])]
    return [(chunk, index == len(places)) for index, chunk in enumerate(chunks)]


def walked(form, batch, rng, has_columns=True):
    """Return the walk, and offset, timestamp, key and "is a tombstone" of each record."""
    header, rows = read_header(batch), []
    walk = form.Walk(
        header.records_count, header.last_offset_delta, header.base_timestamp, has_columns
    )
    for chunk in cut(batch[61:], rng):
        walk.feed(*chunk)
        tombstones = [index in walk.tombstones for index in range(len(walk.keys))]
        rows += zip(walk.offset_deltas, walk.timestamps, walk.keys, tombstones, strict=True)
    return walk, rows


def decoded(batch):
    columns = decode_columns(batch, 0, read_header(batch))
    return list(zip(*columns[:3], [each is None for each in columns.values], strict=True))


def test_valid_records_are_listed(form):
    for seed in range(25):
        rng = random.Random(seed)
        samples = random_samples(rng)
        batch, times = build(samples), [each.timestamp_ms for each in samples]
        assert walked(form, batch, rng)[1] == decoded(batch), seed
        walk, _ = walked(form, batch, rng, has_columns=False)
        assert (walk.min_timestamp, walk.max_timestamp) == (min(times), max(-1, *times))
        assert walk.lacks_key == any(each.key is None for each in samples)


def test_damaged_records_are_refused_exactly_if_a_consumer_cannot_decode_them(form):
    rng, original, refused_count = random.Random(1), build(GOLDEN_RECORDS[:4] * 2), 0
    for _ in range(1000):
        batch = bytearray(original)
        at = rng.randrange(61, len(batch))
        byte = rng.choice((0, 1, 2, 3, 0x80, 0xFF, rng.randrange(256)))
        batch[at : at + rng.choice((0, 1, 1, 1, 99))] = [byte] * rng.choice((0, 1, 1, 1, 4, 9, 10))
        batch[8:12] = (len(batch) - 12).to_bytes(4, "big")
        try:
            expected = decoded(batch)
        except CorruptBatchError:
            refused_count += 1
            with pytest.raises(ValueError):
                walked(form, bytes(batch), rng, rng.random() < 0.5)
        else:
            assert walked(form, bytes(batch), rng)[1] == expected
    assert 500 < refused_count < 950


def test_timestamps_at_the_limits_of_64_bits(form):
    edges = (INT64[0], INT64[1], -2, -1, 0, 1, 1 << 62, INT64[-2], INT64[-1])
    for base in edges:
        for delta in edges:
            body = b"\0" + encode_varint(delta) + b"\0\1\1\0"
            record, walk = encode_varint(len(body)) + body, form.Walk(1, 0, base, True)
            if base + delta not in INT64:
                with pytest.raises(ValueError, match="64 bits"):
                    walk.feed(record, True)
                continue
            walk.feed(record, True)
            assert walk.timestamps == [base + delta]
            rebased = form.Selection(b"\1", base, 0).feed(record, True)
            assert rebased[2:-4] == encode_varint(base + delta)


def test_long_keys_are_equal_exactly_if_all_their_bytes_are(form):
    rng = random.Random(2)
    keys = [bytes(size) + last for size in (1022, 1023, 1024, 9000) for last in (b"a", b"b")]
    batch = build([Sample(0, key, b"v") for key in keys])
    (listed,) = {tuple(row[2] for row in walked(form, batch, rng)[1]) for _ in range(30)}
    assert len(set(listed)) == len(keys)
    assert listed[:4] == tuple(keys[:4])
    assert max(map(len, listed)) < 2000


def test_a_selection_keeps_the_chosen_records_unchanged(form):
    for seed in range(25):
        rng = random.Random(seed)
        batch = build(random_samples(rng))
        header, share = read_header(batch), rng.random()
        flags = bytes(rng.random() < share for _ in range(header.records_count))
        new_base = rng.choice((header.base_timestamp, rng.randrange(1 << 45)))
        selection = form.Selection(flags, header.base_timestamp, new_base)
        data = b"".join(selection.feed(*chunk) for chunk in cut(batch[61:], rng))
        new = header._replace(
            batch_length=49 + len(data), records_count=sum(flags), base_timestamp=new_base
        )
        found = decode_columns(bytes(61) + data, 0, new)
        expected = [row for row in zip(*decode_columns(batch), strict=True) if flags[row[0]]]
        assert list(zip(*found, strict=True)) == expected, seed
        assert selection.max_timestamp == max([-1, *found.timestamps])


@pytest.mark.parametrize("base", [-3000, (1 << 26) - 6000])
def test_the_table_of_keys_agrees_with_a_dictionary(form, base):
    rng = random.Random(base)
    keys = rng.choices([None, b"", b"\0", *(b"%d" % each for each in range(8000))], k=12_000)
    deltas = list(range(len(keys)))
    last = {key: at for at, key in enumerate(keys) if key is not None and base + at >= 0}
    table = form.KeyTable(len(last))
    assert table.put(keys, deltas, base) == len(keys)
    assert table.keys_count == len(last)
    expected = [key is not None and last.get(key, -1) <= at for at, key in enumerate(keys)]
    assert list(table.newest(keys, deltas, base)) == expected


def test_a_range_is_replaced_only_if_each_of_its_offsets_is(form):
    table = form.KeyTable(10)
    table.put([b"a", b"b", b"a", b"c", b"b", b"a", b"b"], [6, 7, 8, 9, 10, 11, 12], 0)
    ends = [*range(-1, 14), 1 << 40]
    found = [(first, last) for first in ends for last in ends if table.are_replaced(first, last)]
    assert found == [(6, 6), (6, 7), (6, 8), (7, 7), (7, 8), (8, 8), (10, 10)]


def test_a_full_table_takes_only_known_keys_and_near_offsets(form):
    table = form.KeyTable(2)
    assert table.put([b"a", b"b", b"a", b"c", b"b"], [0, 1, 2, 3, 4], 0) == 3
    assert table.put([b"a", b"a"], [0, 1], record_walk.MAX_TABLE_OFFSET) == 1
    assert list(table.newest([b"a", b"b", b"a", b"c"], [0, 1, 2, 3], 0)) == [0, 1, 0, 1]


@pytest.mark.parametrize("codec", Codec)
def test_a_search_finds_the_first_record_that_is_late_enough(codec):
    samples = [Sample(time, None, bytes(50_000)) for time in (5, 9, 7, 12)]
    batch = bytearray(build(samples, codec, base_offset=100))
    asked = ((0, 0), (6, 0), (6, 102), (12, 0), (13, 0))
    found = [find_time(batch, 0, read_header(batch), *each) for each in asked]
    assert found == [(5, 100), (9, 101), (7, 102), (12, 103), None]
    stamp_log_append_time(batch, 50)
    assert find_time(batch, 0, read_header(batch), 20, 101) == (50, 101)
