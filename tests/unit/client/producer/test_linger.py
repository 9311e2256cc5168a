"""When batches that are not full leave, and how they share the buffer."""

import random

import pytest

from duolog.producer.pure.accumulator import Accumulator, AccumulatorSettings

MB = 1 << 20


class Buffer:
    """A producer's buffer whose broker stores each batch at once."""

    def __init__(self, partition_count, linger_ms=5, batch_size=16_384):
        settings = AccumulatorSettings(batch_size, 32 * MB, MB, linger_ms, 120_000, False)
        self.accumulator = Accumulator(settings, random.Random(1), int)
        self.queues = self.accumulator.set_partitions("t", partition_count, []).queues
        self.now_ms = self.last_send_ms = self.sent_count = 0
        self.batches = []
        """The number of records of each batch, and the wait of its first one."""

    def send(self, count):
        accumulator = self.accumulator
        for _ in range(count):
            queue = self.queues[self.sent_count % len(self.queues)]
            batch = queue.open or accumulator.new_batch(queue, 100, self.now_ms)
            batch.records.append((self.now_ms, None, None, ()))
            if queue.open is None:
                assert accumulator.has_room(batch.reserved_bytes)
                assert accumulator.open_batch(queue, batch, self.now_ms, accumulator.flush_count)
            self.sent_count += 1
            self.last_send_ms = self.now_ms

    def run(self, duration_ms, records_per_ms=0):
        for _ in range(duration_ms):
            self.send(records_per_ms)
            if self.accumulator.deadline_ms(self.now_ms) <= self.now_ms:
                self._drain()
            self.now_ms += 1

    def _drain(self):
        accumulator = self.accumulator
        while requests := accumulator.drain(self.now_ms, lambda *_: 1, str, self.last_send_ms):
            for batch in requests[0].batches:
                self.batches.append((len(batch.records), self.now_ms - batch.records[0][0]))
                accumulator.on_success(batch)

    def waits_ms(self):
        return {wait_ms for _, wait_ms in self.batches}


@pytest.mark.parametrize(("partition_count", "records_per_ms"), [(1, 1), (12, 50), (1_000, 4)])
@pytest.mark.parametrize("linger_ms", [1, 5])
def test_batches_within_the_budget_leave_after_the_linger(
    partition_count, records_per_ms, linger_ms
):
    buffer = Buffer(partition_count, linger_ms)
    buffer.run(40 if linger_ms == 1 else 300, records_per_ms)
    assert buffer.waits_ms() == {linger_ms}


@pytest.mark.parametrize("partition_count", [100, 1_000])
@pytest.mark.parametrize("linger_ms", [0, 5])
def test_a_quick_program_gets_five_batches_a_ms_from_any_number_of_partitions(
    partition_count, linger_ms
):
    buffer = Buffer(partition_count, linger_ms)
    buffer.run(800, 30)
    assert len(buffer.batches) <= 5 * 800 + 250 + partition_count
    assert max(buffer.waits_ms()) <= max(partition_count // 5, 6) + linger_ms


def test_held_batches_leave_when_the_program_pauses_and_a_lone_record_waits_as_usual():
    buffer = Buffer(1_000)
    buffer.run(50, 100)
    assert buffer.accumulator.used_bytes
    buffer.run(11)
    assert buffer.accumulator.is_empty
    buffer.send(1)
    buffer.run(6)
    assert buffer.batches[-1] == (1, 5)


@pytest.mark.parametrize(("partition_count", "batch_size"), [(3_000, 16_384), (40, MB)])
def test_each_partition_gets_a_batch_although_the_buffer_is_too_small_for_full_ones(
    partition_count, batch_size
):
    buffer = Buffer(partition_count, batch_size=batch_size)
    buffer.send(partition_count * 2 // 3)
    buffer.run(300)
    buffer.send(partition_count)
    assert buffer.accumulator.used_bytes <= 32 * MB
    assert all(each.open is not None for each in buffer.queues)
