"""The memory tail: bounded per log and in total, never a view into somebody's buffer."""

from kbroker.storage.memory_tail import BUFFER_OVERHEAD_BYTES, MemoryTail, TailBudget
from tests.unit.kbroker.storage_support import batch


def put(tail: MemoryTail, *offsets: int) -> None:
    data = b"".join(batch(offset) for offset in offsets)
    tail.append(data, offsets[0], offsets[-1] + 1)


ONE = len(batch(0))
COST = ONE + BUFFER_OVERHEAD_BYTES


def test_a_log_keeps_its_newest_batches_within_its_limit() -> None:
    budget = TailBudget(10**6)
    tail = MemoryTail(3 * ONE, budget)
    for offset in range(1000):
        put(tail, offset)
    assert (tail.size_bytes, budget.used_bytes) == (3 * ONE, 3 * COST)
    assert not tail.holds(996)
    assert tail.holds(997)
    put(tail, *range(1000, 1004))  # larger than the limit: not worth keeping
    assert tail.size_bytes == budget.used_bytes == 0
    assert not tail.holds(1003)


def test_the_shared_limit_evicts_batches_of_the_least_recently_written_log() -> None:
    budget = TailBudget(4 * COST)
    cold, warm = MemoryTail(10**6, budget), MemoryTail(10**6, budget)
    put(cold, 0)
    put(warm, 0)
    put(cold, 1)
    put(warm, 1)
    put(warm, 2)
    assert budget.used_bytes == 4 * COST
    assert (cold.size_bytes, warm.size_bytes) == (ONE, 3 * ONE)
    assert cold.holds(1)
    assert not cold.holds(0)
    for offset in range(3, 9):
        put(warm, offset)
    assert (cold.size_bytes, warm.size_bytes) == (0, 4 * ONE)


def test_a_set_of_batches_is_cut_at_batch_boundaries() -> None:
    tail = MemoryTail(10**6, TailBudget(10**6))
    put(tail, 0, 1, 2, 3)
    put(tail, 4, 5)
    for start in range(6):
        for end in range(7):
            for limit in (1, ONE, 2 * ONE + 5, 10 * ONE):
                run = tail.read(start, limit, end, min_one_batch=True)
                count = min(max(1, limit // ONE), max(0, end - start))
                expected = b"".join(batch(offset) for offset in range(start, start + count))
                assert b"".join(run.buffers) == expected, (start, end, limit)
                assert run.end_offset == start + count
                assert run.size_bytes == len(expected)


def test_a_cached_batch_is_unaffected_when_the_caller_reuses_its_memoryview() -> None:
    tail = MemoryTail(10**6, TailBudget(10**6))
    received = bytearray(batch(0))
    tail.append(memoryview(received), 0, 1)
    received[:] = bytes(len(received))
    assert b"".join(tail.read(0, 10**6, 1, min_one_batch=True).buffers) == batch(0)


def test_batches_are_evicted_at_the_second_age_check_after_their_append() -> None:
    budget = TailBudget(10**6)
    tail = MemoryTail(10**6, budget)
    put(tail, 0, 1)
    budget.drop_old()
    put(tail, 2)
    assert tail.holds(0)
    budget.drop_old()
    assert tail.holds(2) and not tail.holds(1)
    budget.drop_old()
    budget.drop_old()
    assert budget.used_bytes == 0
