"""Records for the tests of record batches, including those of the golden file."""

import random
from typing import NamedTuple

from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.records import BatchBuilder, encode_batch_header

MAGIC_0 = bytes.fromhex("0000000000000000 00000011 feb01dbf 00 00 ffffffff 00000003 313233")
MAGIC_1 = bytes.fromhex(
    "0000000000000000 00000019 478628c2 01 00 0000015e1867abae ffffffff 00000003 313233"
)
"""The value 123 without a key, as brokers of Kafka 0.10 and 0.11 have returned it."""

START_MS = 1_700_000_000_000


class Sample(NamedTuple):
    """The arguments of `BatchBuilder.append`."""

    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()


GOLDEN_RECORDS = [
    Sample(START_MS, b"k", b"v"),
    Sample(START_MS + 5, None, b"xxx", (("h", b"1"), ("n", None))),
    Sample(START_MS - 3, b"earlier than the first", b""),
    Sample(START_MS + 10_000, b"", None),
    Sample(START_MS + 1, "ключ".encode(), b"to be compressed " * 12, (("имя", b"\x00\xff"),)),
    *(Sample(START_MS + 64, b"same", b"shape %02d" % each) for each in range(12)),
    Sample(START_MS + (1 << 33), None, bytes(range(256))),
]
"""The records of every batch of `tests/golden/batches.txt`."""


def build(samples: list[Sample], codec: Codec = Codec.NONE, **fields: int) -> bytes:
    """Return a batch with these records."""
    builder = BatchBuilder()
    for sample in samples:
        builder.append(*sample)
    return builder.build(codec, **fields)


def random_samples(rng: random.Random) -> list[Sample]:
    """Return varied records: runs of equal layout, mixtures, null and long values, headers."""
    found: list[Sample] = []
    timestamp = START_MS
    spread = rng.choice((0, 1, 50, 10_000, 1 << 40))
    for _ in range(rng.choice((1, 2, 5, 30))):
        key_bytes, value_bytes = rng.randrange(80), rng.choice((0, 3, 60, 64, 100, 300, 9000))
        shape = rng.randrange(6)
        for _ in range(rng.choice((1, 1, 2, 20, 90))):
            timestamp += rng.randint(-spread, spread)
            key = None if shape == 0 else rng.randbytes(key_bytes)
            value = None if shape == 1 else rng.randbytes(value_bytes)
            headers: tuple[tuple[str, bytes | None], ...] = ()
            if shape == 2:
                headers = (("trace", rng.randbytes(8)), ("é" * rng.randrange(90), None))
            elif shape == 3:
                key, value = rng.randbytes(rng.randrange(9)), rng.randbytes(rng.randrange(99))
            found.append(Sample(timestamp, key, value, headers))
    return found


def around(records: bytes, count: int, codec: Codec = Codec.NONE, **fields: int) -> bytes:
    """Return a batch that contains `records`, which may be invalid, with a correct CRC."""
    values = {
        "attributes": int(codec),
        "last_offset_delta": max(count - 1, 0),
        "base_timestamp": START_MS,
        "max_timestamp": START_MS,
        "producer_id": -1,
        "producer_epoch": -1,
        "base_sequence": -1,
        "records_count": count,
    }
    return encode_batch_header(records, **values | fields)
