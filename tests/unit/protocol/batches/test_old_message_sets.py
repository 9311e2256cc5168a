"""Messages with magic 0 and 1, against bytes of Kafka 0.10 brokers and another implementation."""

import zlib
from typing import Any

import pytest

from duolog_protocol.batches.batch_headers import CONTROL_BIT, CorruptBatchError, check_batch
from duolog_protocol.batches.batch_rewriting import read_keys, retain_records
from duolog_protocol.batches.compression import Codec, compress, repair_lz4_header
from duolog_protocol.batches.old_message_sets import convert_some, to_batch
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.batches.records import BatchBuilder, stamp_log_append_time
from duolog_protocol.errors import InvalidRecordError, UnsupportedCompressionTypeError
from tests.unit.protocol.batches.batch_samples import START_MS, Sample, build

from .batch_samples import MAGIC_0, MAGIC_1


def from_batches(data, magic, *, start_offset, max_bytes):
    return convert_some(data, magic, start_offset, max_bytes, budget=1 << 62)[0]


@pytest.mark.parametrize(
    ("message", "magic", "timestamp"), [(MAGIC_0, 0, -1), (MAGIC_1, 1, 1503648000942)]
)
def test_bytes_of_kafka(message: bytes, magic: int, timestamp: int) -> None:
    batch = to_batch(message + message)
    assert [
        (each.offset, each.timestamp, each.key, each.value) for each in decode_records(batch)
    ] == [
        (0, timestamp, None, b"123"),
        (1, timestamp, None, b"123"),
    ]
    assert from_batches(batch, magic, start_offset=0, max_bytes=len(message)) == message


def encoded(
    magic: int, codec: int, messages: list[tuple[int, bytes | None, bytes | None]]
) -> bytes:
    """Return what aiokafka sends to an old broker."""
    legacy: Any = pytest.importorskip("aiokafka.record.legacy_records")
    builder = legacy.LegacyRecordBatchBuilder(
        magic=magic, compression_type=codec, batch_size=1 << 20
    )
    for offset, (timestamp, key, value) in enumerate(messages):
        assert builder.append(offset, timestamp=timestamp, key=key, value=value)
    return bytes(builder.build())


@pytest.mark.parametrize(
    ("magic", "codec"), [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2), (1, 3)]
)
def test_sets_of_another_implementation(magic: int, codec: int) -> None:
    messages = [(START_MS + at, b"k%d" % at, b"value" * at or None) for at in range(20)]
    batch = to_batch(encoded(magic, codec, messages))
    header = check_batch(batch)
    assert (header.codec, header.records_count, header.last_offset_delta) == (codec, 20, 19)
    expected = [(at if magic else -1, key, value) for at, key, value in messages]
    assert [each[3:4] + each[5:7] for each in decode_records(batch)] == expected


@pytest.mark.parametrize("magic", [0, 1])
def test_another_implementation_reads_what_is_converted(magic: int) -> None:
    legacy: Any = pytest.importorskip("kafka.record.memory_records")
    samples = [Sample(START_MS + at, b"k", b"%d" % at, (("h", b""),)) for at in range(5)]
    data = build(samples, Codec.GZIP, base_offset=7) + build(samples[:2], base_offset=20)
    found = []
    records = legacy.MemoryRecords(from_batches(data, magic, start_offset=9, max_bytes=10_000))
    while (batch := records.next_batch()) is not None:
        found += [(each.offset, each.timestamp, each.key, each.value) for each in batch]
    expected = [
        (offset, START_MS + offset - 7, b"k", b"%d" % (offset - 7)) for offset in (9, 10, 11)
    ]
    expected += [(20, START_MS, b"k", b"0"), (21, START_MS + 1, b"k", b"1")]
    assert found == [(each[0], each[1] if magic else None, *each[2:]) for each in expected]


def test_the_limit_cuts_between_messages_but_never_before_the_first() -> None:
    data = build([Sample(START_MS, None, b"123")] * 9)
    size = len(MAGIC_1)
    for max_bytes, count in ((1, 1), (size, 1), (3 * size - 1, 2), (3 * size, 3), (1 << 20, 9)):
        found = from_batches(data, 1, start_offset=0, max_bytes=max_bytes)
        assert len(found) == count * size, max_bytes


def test_markers_are_left_out_and_the_brokers_clock_is_named() -> None:
    marker = build([Sample(START_MS, b"\0\0\0\1", b"")], attributes=CONTROL_BIT)
    assert from_batches(marker, 1, start_offset=0, max_bytes=1000) == b""
    batch = bytearray(build([Sample(START_MS, None, b"v")]))
    stamp_log_append_time(batch, START_MS + 5)
    message = from_batches(batch, 1, start_offset=0, max_bytes=1000)
    assert message[17] == 8
    assert message[18:26] == (START_MS + 5).to_bytes(8, "big")


def wrapper(inner: bytes, codec: int = 1, magic: int = 1, value: bytes | None = None) -> bytes:
    """Return a message around a set, which is compressed here unless `value` has it."""
    if value is None:
        value = inner if codec > Codec.ZSTD else compress(Codec(codec), inner)
    body = bytes((magic, codec)) + bytes(8 * magic) + b"\xff" * 4 + len(value).to_bytes(4, "big")
    body += value
    message = zlib.crc32(body).to_bytes(4, "big") + body
    return bytes(8) + len(message).to_bytes(4, "big") + message


@pytest.mark.parametrize(
    ("messages", "error", "words"),
    [
        (b"", CorruptBatchError, "do not contain a message"),
        (MAGIC_1[:-1], CorruptBatchError, "do not contain a message"),
        (MAGIC_1[:-1] + b"4", CorruptBatchError, "CRC"),
        (bytes(11) + b"\x03abc", CorruptBatchError, "3 bytes"),
        (MAGIC_1 + MAGIC_0, InvalidRecordError, "magic 1 and 0"),
        (wrapper(MAGIC_1) * 2, InvalidRecordError, "the only one"),
        (wrapper(MAGIC_1) + MAGIC_1, InvalidRecordError, "the only one"),
        (wrapper(MAGIC_0), InvalidRecordError, "another format"),
        (wrapper(wrapper(MAGIC_1)), InvalidRecordError, "another format or codec"),
        (wrapper(b""), InvalidRecordError, "contains no messages"),
        (wrapper(MAGIC_1, 4), UnsupportedCompressionTypeError, "codec 4"),
        (wrapper(MAGIC_1, 7), UnsupportedCompressionTypeError, "codec 7"),
        (wrapper(MAGIC_1[:-1] + b"4"), CorruptBatchError, "CRC"),
    ],
)
def test_invalid_sets(messages: bytes, error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        to_batch(messages)


def test_a_message_that_is_cut_at_the_end_is_ignored() -> None:
    assert to_batch(MAGIC_1 + MAGIC_1[:-1]) == to_batch(MAGIC_1)


def test_every_flipped_bit_is_refused_or_harmless() -> None:
    """Offset and size lie outside the CRC; the broker assigns the offsets."""
    good = to_batch(MAGIC_1)
    for bit in range(8 * len(MAGIC_1)):
        damaged = bytearray(MAGIC_1)
        damaged[bit // 8] ^= 1 << bit % 8
        if bit < 64:
            assert to_batch(damaged) == good
        else:
            with pytest.raises(CorruptBatchError):
                to_batch(damaged)


def test_lz4_of_java_with_magic_0_has_a_wrong_header_checksum() -> None:
    cramjam = pytest.importorskip("cramjam")
    frames = [compress(Codec.LZ4, MAGIC_0), bytes(cramjam.lz4.compress(MAGIC_0))]
    assert frames[0][:7] != frames[1][:7]
    for frame in frames:
        assert repair_lz4_header(frame) == frame
        damaged = frame[:6] + bytes([frame[6] ^ 0x55]) + frame[7:]
        if frame is frames[0]:
            assert repair_lz4_header(damaged) == frame
            assert decode_records(to_batch(wrapper(b"", 3, 0, damaged)))[0].value == b"123"


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.GZIP])
@pytest.mark.parametrize("budget", [1, 7, 60, 100])
def test_conversions_with_a_budget_add_up_to_all_messages(codec: Codec, budget: int) -> None:
    builder = BatchBuilder()
    for number in range(90):
        builder.append(START_MS + number, b"%02d" % number, bytes(3000))
    data = b""
    for base_offset in (0, 90):
        batch = builder.build(codec, base_offset=base_offset)
        header, kept = check_batch(batch), [each for each in range(90) if each % 3 != 2]
        data += retain_records(header, read_keys(batch, 0, header), kept)
    whole = from_batches(data, 1, start_offset=0, max_bytes=1 << 30)
    found, offset, size = b"", 0, len(whole) // 120
    while part := convert_some(data, 1, offset, 1 << 30, budget)[0]:
        assert len(part) <= budget * size
        found, offset = found + part, int.from_bytes(part[-size:][:8]) + 1
    assert found == whole
