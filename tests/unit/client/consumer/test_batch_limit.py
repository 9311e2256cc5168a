"""The size of batches after late commits."""

from duolog.consumer.pure.batch_limit import RECOVERY_BATCH_COUNT, BatchLimit


def test_the_limit_begins_at_the_second_late_batch_and_ends_by_itself() -> None:
    batches = BatchLimit()
    for record_count, limit in [(3, None), (3, 1), (1, 1)]:
        batches.on_returned(record_count)
        batches.on_late_commit()
        batches.on_late_commit()
        assert batches.limit == limit
    for record_count, limit in [(1, 2), (2, 4), (3, None)]:
        for _ in range(RECOVERY_BATCH_COUNT):
            batches.on_returned(record_count)
        assert batches.limit == limit
