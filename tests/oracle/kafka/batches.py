"""Valid and invalid record batches. aiokafka writes and reads them."""

import gzip
import struct
import time
from collections import namedtuple
from dataclasses import dataclass, field
from typing import Any

from aiokafka import codec
from aiokafka.record.default_records import DefaultRecordBatchBuilder
from aiokafka.record.legacy_records import LegacyRecordBatchBuilder
from aiokafka.record.memory_records import MemoryRecords
from aiokafka.record.util import calc_crc32c

from .steps import HOUR_MS, INT32_MAX, PAST_MS, UNKNOWN_PRODUCER

HEADER = struct.Struct(">qiibIhiqqqhii")
Header = namedtuple(
    "Header",
    "base_offset length leader_epoch magic crc attributes last_offset_delta first_timestamp "
    "max_timestamp producer_id producer_epoch base_sequence count",
)
CRC_AT, MAGIC_AT = 17, 16
COMPRESS = [
    bytes,
    lambda data: gzip.compress(data, 1, mtime=0),
    codec.snappy_encode,
    lambda data: _lz4_frame("604082", data),
    codec.zstd_encode,
]
"""By the number of the codec."""
GZIP, LZ4, ZSTD = 1, 3, 4

HEADER_FLAWS = {
    "count too high": lambda h: {"count": h.count + 1, "last_offset_delta": h.count},
    "count too low": lambda h: {"count": h.count - 1, "last_offset_delta": h.count - 2},
    "negative count": lambda h: {"count": -1},
    "wrong last offset": lambda h: {"last_offset_delta": h.count},
    "base offset not 0": lambda h: {"base_offset": 7},
    "leader epoch set": lambda h: {"leader_epoch": 9},
    "understated timestamp": lambda h: {"max_timestamp": h.first_timestamp},
    "overstated timestamp": lambda h: {"max_timestamp": PAST_MS + 5000},
    "control batch": lambda h: {"attributes": h.attributes | 32},
    "append time set": lambda h: {"attributes": h.attributes | 8},
    "unknown codec": lambda h: {"attributes": h.attributes | 7},
    "unknown magic": lambda h: {"magic": 3},
    "no sequence": lambda h: {"producer_id": UNKNOWN_PRODUCER, "base_sequence": -1},
}
RECORD_FLAWS = {
    "record cut short": lambda data: data[:-2],
    "bytes after records": lambda data: data + b"\0\0",
}
FRAME_FLAWS = {
    "wrong checksum": lambda data: data[:-1] + bytes([data[-1] ^ 1]),
    "batch cut short": lambda data: data[:-1],
    "two batches": lambda data: data + data,
    "no batch": lambda data: b"",
}
FLAWS = [
    "linked lz4 blocks",
    "not compressed",
    "gap in offsets",
    *HEADER_FLAWS,
    *RECORD_FLAWS,
    *FRAME_FLAWS,
]


def _lz4_frame(descriptor: str, data: bytes) -> bytes:
    """Return a frame with one uncompressed block. The descriptor includes its checksum."""
    size = struct.pack("<I", len(data) | 1 << 31)
    return bytes.fromhex("04224d18" + descriptor) + size + data + bytes(4)


@dataclass(slots=True)
class Batch:
    """The records of one partition in a Produce request."""

    partition: tuple[str, int] = field(repr=False)
    records: list[tuple]
    """Timestamp (None: now), key, value (a number: so many bytes), headers."""
    codec: int = 0
    magic: int = 2
    producer: str = ""
    is_transactional: bool = False
    epoch_delta: int = 0
    sequence_delta: int = 0
    flaw: str = ""

    def identity(self, memory: dict) -> tuple[int, int, int]:
        """Return producer id, epoch and sequence."""
        if not self.producer:
            return -1, -1, -1
        producer_id = memory.get(("producer_id", self.producer), UNKNOWN_PRODUCER)
        epoch = max(memory.get(("producer_epoch", self.producer), 0) + self.epoch_delta, 0)
        sequence = memory.get((producer_id, epoch, self.partition), 0) + self.sequence_delta
        return producer_id, epoch, max(sequence, 0)

    def resolve(self, memory: dict) -> bytes:
        if self.magic < 2:
            builder = LegacyRecordBatchBuilder(self.magic, self.codec, INT32_MAX)
        else:
            identity = self.identity(memory)
            builder = DefaultRecordBatchBuilder(2, 0, self.is_transactional, *identity, INT32_MAX)
        first = 7 if self.flaw == "gap in offsets" else 0
        # A segment with `segment.ms=1` then ends before each batch.
        now_ms = memory["now"] = max(time.time_ns() // 1_000_000, memory.get("now", 0)) + 5
        for offset, (timestamp, key, value, headers) in enumerate(self.records, first):
            data = bytes(value) if isinstance(value, int) else value
            builder.append(offset, now_ms if timestamp is None else timestamp, key, data, headers)
        built = bytes(builder.build())
        return FRAME_FLAWS.get(self.flaw, bytes)(built if self.magic < 2 else self._finish(built))

    def _finish(self, built: bytes) -> bytes:
        header = Header(*HEADER.unpack_from(built))
        body = RECORD_FLAWS.get(self.flaw, bytes)(built[HEADER.size :])
        if self.flaw == "linked lz4 blocks":
            number, body = LZ4, _lz4_frame("4040c0", body)
        elif self.flaw == "not compressed":
            number = GZIP
        else:
            # Kafka stores an uncompressed batch with a gap, and consumers then skip records.
            number = GZIP if self.flaw == "gap in offsets" else self.codec
            body = bytes(COMPRESS[number](body))
        header = header._replace(
            length=HEADER.size - 12 + len(body),
            attributes=header.attributes | number,
            last_offset_delta=header.count - 1,
        )
        if self.flaw in HEADER_FLAWS:
            header = header._replace(**HEADER_FLAWS[self.flaw](header))
        data = HEADER.pack(*header) + body
        checked = data[CRC_AT + 4 :]
        return data[:CRC_AT] + struct.pack(">I", calc_crc32c(checked)) + checked


def normal_time(timestamp: int | None) -> Any:
    """Replace a time from a clock; keep the timestamps of programs."""
    return "now" if timestamp and HOUR_MS < timestamp - PAST_MS < 100 * HOUR_MS else timestamp


def decoded(
    data: bytes, producers: dict[int, str], *, hides_coordinator: bool = False
) -> dict[int, dict]:
    """Return the complete batches by offset. Like a consumer, ignore an incomplete last one.

    `hides_coordinator` omits the values of markers, which have the epoch of their coordinator.
    """
    found, start = {}, 0
    while (end := start + 12 + int.from_bytes(data[start + 8 : start + 12], "big")) <= len(data):
        batch = {"magic": data[start + MAGIC_AT]}
        if batch["magic"] == 2:
            batch = dict(zip(Header._fields, HEADER.unpack_from(data, start), strict=True))
            del batch["length"]
            batch["producer_id"] = producers.get(batch["producer_id"], batch["producer_id"])
            for name in ("first_timestamp", "max_timestamp"):
                batch[name] = normal_time(batch[name])
        try:
            records = MemoryRecords(data[start:end]).next_batch()
            batch["crc"] = records.validate_crc()
            batch["content"] = [
                (each.offset, normal_time(each.timestamp), each.key, each.value, each.headers)
                for each in records
            ]
            if hides_coordinator and records.is_control_batch:
                batch["content"] = [each[:3] for each in batch["content"]]
        except Exception as error:
            batch["content"] = f"unreadable: {type(error).__name__}"
        if batch["magic"] < 2 and batch.get("crc") and isinstance(batch["content"], list):
            # The old formats have single messages, and compression is only a wrapper.
            found |= {each[0]: batch | {"content": [each]} for each in batch["content"]}
        else:
            found[int.from_bytes(data[start : start + 8], "big")] = batch
        start = end
    return found
