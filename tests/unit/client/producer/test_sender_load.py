"""Batches wait longer than `linger_ms` only while the producer cannot keep up."""

import pytest

from duolog.producer.pure.linger import Linger, SenderLoad
from duolog.producer.pure.partition_queue import PartitionQueue
from duolog.producer.pure.producer_batch import ProducerBatch


@pytest.mark.parametrize(
    ("record_count", "spent_ms", "is_held"),
    [
        pytest.param(800, 8, False, id="8,000 records a second"),
        pytest.param(800, 50, True, id="the same on a slow machine"),
        pytest.param(20_000, 8, True, id="only the wait keeps the batches few"),
    ],
)
def test_batches_wait_only_for_a_busy_sender(record_count, spent_ms, is_held):
    load = SenderLoad()
    for start_ms in range(-1_000, 1, 100):
        load.keeps_up(start_ms)
        load.on_sent(800, record_count, start_ms, start_ms + spent_ms)
    linger, batch = Linger(5, load), ProducerBatch("t", 0, 1_000, 100)
    queue = PartitionQueue("t", 0, idempotent=False)
    queue.open = batch
    linger.entries += [(100, batch, queue)] * 800 + [(105, batch, queue)]
    assert len(linger.take_due(100, activity=1)) == 800
    assert len(linger.take_due(105, activity=2)) == (0 if is_held else 1)
