"""What the tests of compaction share: keyed batches, and a run in one thread."""

from collections.abc import Callable, Sequence

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import Record, decode_records
from duolog_protocol.batches.records import BatchBuilder
from kbroker.storage.compaction.compaction import Slice
from kbroker.storage.compaction.compaction_plan import CompactionConfig
from kbroker.storage.log import Log
from kbroker.storage.log_types import LogConfig
from tests.unit.kbroker.storage_support import content, small_config

Pair = tuple[bytes | None, bytes | None]


def keyed(
    base_offset: int,
    pairs: Sequence[Pair],
    codec: Codec = Codec.NONE,
    *,
    timestamp: int | None = None,
    **fields: int,
) -> bytes:
    """Return a batch; by default the timestamp of a record is 1000 + its offset."""
    builder = BatchBuilder()
    for delta, (key, value) in enumerate(pairs):
        builder.append(1000 + base_offset + delta if timestamp is None else timestamp, key, value)
    return builder.build(codec, base_offset=base_offset, **({"leader_epoch": 0} | fields))


def compacted_config(*, segment_bytes: int = 300, **settings: float) -> LogConfig:
    """Return the settings of a compacted topic that is always due."""
    compaction = CompactionConfig(**({"min_dirty_ratio": 0} | settings))  # type: ignore[arg-type]
    return small_config(segment_bytes=segment_bytes, compaction=compaction)


def compact(
    log: Log,
    *,
    wall_ms: int = 0,
    memory_bytes: int = 1 << 20,
    high_watermark: int | None = None,
    replicas: Sequence[int] = (1,),
    after_slice: Callable[[Slice | None], None] = lambda _: None,
    syncs_first: bool = True,
) -> int:
    """Compact the log as far as possible; return the number of slices that this took."""
    if syncs_first:
        log.flush()
    log.compactor.purge.on_assigned(replicas)
    high_watermark = log.log_end_offset if high_watermark is None else high_watermark
    plan = log.plan_compaction(high_watermark=high_watermark, wall_ms=wall_ms)
    run = log.start_compaction(plan, memory_bytes=memory_bytes, wall_ms=wall_ms)
    count = 0
    while True:
        done = run.step()
        log.unlink_deleted(log.take_slice(run, done))
        after_slice(done)
        if done is None:
            return count
        count += 1


def records(log: Log, **limits: int) -> list[Record]:
    """Return all records of a log."""
    data = content(log, **limits)
    return [
        record for position, _ in iter_headers(data) for record in decode_records(data, position)
    ]


def pairs_of(log: Log) -> list[tuple[int, bytes | None, bytes | None]]:
    """Return offset, key and value of all records."""
    return [(record.offset, record.key, record.value) for record in records(log)]
