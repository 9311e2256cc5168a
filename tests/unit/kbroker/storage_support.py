"""What the tests of the log storage share: real batches, and a log on a simulated disk."""

import struct
from collections.abc import Sequence

from duolog_protocol.batches.batch_headers import BatchHeader, read_header
from duolog_protocol.checksums import Buffer, crc32c
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.steps import run_now
from kbroker.produce.producer_state import ProducerStates
from kbroker.storage import expiry, truncation
from kbroker.storage.directory.text_files import LogDirCheckpoints
from kbroker.storage.log import Log
from kbroker.storage.log_types import LogConfig
from kbroker.storage.maintenance import LogJob
from kbroker.storage.memory_tail import TailBudget
from kbroker.storage.recovery import RecoveryReport, create_log, open_log
from kbroker.storage.removal import Reason
from tests.harness.disks import ScratchDisk

PARTITION = TopicPartition("t", 0)
DIRECTORY = "data/t-0"


def _varint(value: int) -> bytes:
    value = (value << 1) ^ (value >> 63)
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def batch(
    base_offset: int,
    count: int = 1,
    *,
    timestamps: Sequence[int] | None = None,
    epoch: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
    size: int = 10,
    attributes: int = 0,
) -> bytes:
    """An uncompressed RecordBatch v2 with `count` records of `size` bytes each."""
    times = list(timestamps) if timestamps is not None else [1000 + base_offset] * count
    assert len(times) == count, (times, count)
    records = b""
    for delta, timestamp in enumerate(times):
        body = (
            b"\0"
            + _varint(timestamp - times[0])
            + _varint(delta)
            + _varint(-1)
            + _varint(size)
            + bytes([(base_offset + delta) % 251]) * size
            + _varint(0)
        )
        records += _varint(len(body)) + body
    rest = (
        struct.pack(">hiqqqhii", attributes, count - 1, times[0], max(times), *producer, count)
        + records
    )
    return struct.pack(">qiibI", base_offset, 9 + len(rest), epoch, 2, crc32c(rest)) + rest


def header_of(data: Buffer) -> BatchHeader:
    return read_header(data, 0)


def append(log: Log, *batches: bytes, wall_ms: int = 0) -> None:
    log.append(list(batches), [header_of(data) for data in batches], wall_ms=wall_ms)


def find(log: Log, timestamp_ms: int):
    return run_now(log.list_offset(timestamp_ms, log.log_end_offset))


def as_retention(log: Log, steps):
    log.check_online()
    return run_now(log.maintenance.run(LogJob.RETENTION, steps))


def delete_hidden(log: Log):
    return as_retention(log, expiry.delete_hidden(log, Reason.DELETE_RECORDS)) or []


def content(log: Log, *, max_bytes: int = 1 << 20, end_offset: int | None = None) -> bytes:
    """All batches from the log start on, read slice by slice."""
    data = b""
    offset = log.log_start_offset
    end = log.log_end_offset if end_offset is None else end_offset
    while offset < end:
        part = log.read(offset, max_bytes=max_bytes, end_offset=end)
        if not part.size_bytes:
            break
        pieces = b"".join(part.read())
        assert len(pieces) == part.size_bytes, (offset, len(pieces), part)
        data += pieces
        assert part.end_offset > offset, part
        offset = part.end_offset
    return data


def small_config(**changes: int) -> LogConfig:
    """Tiny segments and dense indexes, so that everything happens in every test."""
    settings = {
        "segment_bytes": 300,
        "index_interval_bytes": 90,
        "memory_tail_bytes": 0,
        "retention_ms": -1,
    }
    return LogConfig(**(settings | changes))


class Store:
    """One log and what it needs around it."""

    def __init__(self, files: ScratchDisk | None = None, config: LogConfig | None = None) -> None:
        self.files = files or ScratchDisk()
        self.config = config or small_config()
        self.checkpoints = LogDirCheckpoints(self.files, "data")
        self.producers = ProducerStates()
        self.report = RecoveryReport()
        self.budget = TailBudget(1 << 20)

    def create(self) -> Log:
        log = create_log(
            self.files,
            DIRECTORY,
            config=self.config,
            checkpoints=self.checkpoints.partition(PARTITION),
            producers=self.producers,
            wall_ms=0,
            tail_budget=self.budget,
        )
        log.create_files()
        return log

    def open(self, *, clean: bool = False, has_whole_writes: bool = False, record_loss=None) -> Log:
        return open_log(
            self.files,
            DIRECTORY,
            config=self.config,
            checkpoints=self.checkpoints.partition(PARTITION),
            producers=self.producers,
            clean=clean,
            wall_ms=0,
            tail_budget=self.budget,
            report=self.report,
            has_whole_writes=has_whole_writes,
            record_loss=record_loss,
        )

    def reopened(self, files: ScratchDisk | None = None) -> Store:
        """Another process on the same files (a copy, unless given)."""
        return Store(files or self.files.copy(), self.config)

    def checkpoint(self, log: Log) -> None:
        log.stage_checkpoints()
        self.checkpoints.write()


def truncate_to(log, offset, *, fully=False):
    return run_now(truncation.truncate(log, offset, fully=fully))


def apply_retention(log, *, high_watermark, wall_ms):
    reason = as_retention(
        log, expiry.hide_expired(log, high_watermark=high_watermark, wall_ms=wall_ms)
    )
    return [] if reason is None else as_retention(log, expiry.delete_hidden(log, reason))
