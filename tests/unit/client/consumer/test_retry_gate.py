"""How many records an outage reaches, and how bad records delay the good ones."""

import heapq
import itertools
from types import SimpleNamespace

import pytest

from duolog.consumer.pure.retry_gate import NEVER_MS, QUIET_MS

from ..producer.queue_support import Partition


def play(fails, count=3_000, key_count=None, concurrency=4, is_outage=False, **settings):
    """Run a handler in virtual time. A success takes 10 ms, and a failure no time."""
    settings = {"retries": 4, "has_dead_letters": True, "max_records": 10_000} | settings
    keys = [chr(0x100 + each % (key_count or count)) for each in range(count)]
    partition = Partition(keys, concurrency=concurrency, **settings)
    queue, gate, running = partition.queue, partition.gate, []
    result = SimpleNamespace(handled={}, dead=[], failed=set(), closed_ms=NEVER_MS)
    while gate.now_ms < 600_000:
        while len(running) < concurrency and (job := queue.start_next()):
            offsets = [each.record.offset for each in job.records]
            if not any(fails(each, gate.now_ms) for each in offsets):
                heapq.heappush(running, (gate.now_ms + 10, job.number, job, offsets))
                continue
            result.failed.update(offsets)
            if queue.on_failed(job, is_outage).name == "GIVE_UP":
                queue.on_dead_letter(job)
                result.dead += offsets
            if gate.is_closed:
                result.closed_ms = min(result.closed_ms, gate.now_ms)
        next_ms = min(queue.deadline_ms(), running[0][0] if running else NEVER_MS)
        if not partition.backlog.records or next_ms == NEVER_MS:
            break
        queue.on_time(next_ms)
        while running and running[0][0] <= gate.now_ms:
            _, _, job, offsets = heapq.heappop(running)
            queue.on_succeeded(job)
            result.handled |= dict.fromkeys(offsets, gate.now_ms)
    return result


@pytest.mark.parametrize(
    ("concurrency", "retries", "key_count", "batch_size"),
    [*itertools.product([1, 4, 50], [1, 4], [2, 4, None], [1]), (1, 1, None, 50), (4, 4, 9, 50)],
)
def test_an_outage_makes_at_most_twice_the_dead_letters_of_workers_that_wait(
    concurrency, retries, key_count, batch_size
):
    cycle_ms = 100 * (2**retries - 1)
    for cycles in (0, 1, 3, 8):
        end_ms = 20 + cycles * cycle_ms + cycle_ms // 2
        result = play(
            lambda offset, now_ms, end_ms=end_ms: 20 <= now_ms < end_ms,
            600,
            key_count,
            concurrency,
            retries=retries,
            batch_size=batch_size,
        )
        assert len(result.dead) <= 2 * cycles * concurrency
        assert len(result.dead) + len(result.handled) == 600


def test_an_outage_reaches_the_first_row_the_workers_and_one_probe_in_each_period():
    result = play(lambda offset, now_ms: 20 <= now_ms < 12_020, 100, retries=99)
    assert len(result.failed) == 5 + 6  # probes after 0.1, 0.3, 0.7, 1.5, 3.1 and 6.3 s
    assert not result.dead and len(result.handled) == 100


def test_an_outage_with_retry_forever_makes_no_dead_letter_and_its_end_is_noticed_in_a_second():
    result = play(lambda offset, now_ms: now_ms < 60_000, 100, is_outage=True, retries=0)
    assert not result.dead and len(result.handled) == 100
    assert min(result.handled.values()) <= 61_010 and max(result.handled.values()) < 66_000


@pytest.mark.parametrize("concurrency", [1, 100])
def test_every_second_record_may_be_bad_without_a_delay_of_the_others(concurrency):
    result = play(lambda offset, now_ms: offset % 2, concurrency=concurrency)
    assert max(result.handled.values()) == 1_500 * 10 // concurrency
    assert len(result.dead) == 1_500 and result.closed_ms > max(result.handled.values())


def test_rows_that_occur_by_chance_do_not_close_the_gate():
    result = play(lambda offset, now_ms: offset % 2 if offset < 100 else offset % 20 < 12, 400)
    assert result.closed_ms > max(result.handled.values())


def test_a_long_row_of_bad_records_advances_as_with_workers_that_wait():
    result = play(lambda offset, now_ms: offset < 1_000, 1_001)
    assert result.handled[1_000] == 1_000 * 1_500 // 4 + 10 and len(result.dead) == 1_000


@pytest.mark.parametrize(("step", "delay_ms"), [(1, 16_500), (10, 0)])
def test_records_that_always_report_an_outage_stop_no_other_key(step, delay_ms):
    bad = range(0, 20 * step, step)
    result = play(lambda offset, now_ms: offset in bad, 200, concurrency=1, is_outage=True)
    assert len(result.handled) == 180 and max(result.handled.values()) == 180 * 10 + delay_ms


@pytest.mark.parametrize("has_dead_letters", [False, True])
@pytest.mark.parametrize(("step", "key_count"), [(1, None), (50, None), (1_000, 100)])
def test_a_batch_with_a_record_that_always_reports_an_outage_is_split(
    step, key_count, has_dead_letters
):
    bad = range(0, min(20 * step, 1_000), step)
    settings = {"batch_size": 500, "is_outage": True, "has_dead_letters": has_dead_letters}
    result = play(lambda offset, now_ms: offset in bad, 1_000, key_count, 1, **settings)
    assert len(result.handled) == (990 if key_count else 980) and not result.dead
    assert max(result.handled.values()) < 40_000


def test_one_bad_record_at_the_head_of_a_batch_is_no_outage():
    partition = Partition("a" * 200, max_records=200, batch_size=200, has_dead_letters=True)
    while partition.fail(*partition.start()) == ["SPLIT"]:
        pass
    assert partition.gate.failed_count == 2


def test_parked_records_take_turns_with_those_that_always_report_an_outage():
    result = play(lambda offset, now_ms: offset < 3 or now_ms < 9_000, 6, None, 1, is_outage=True)
    assert sorted(result.handled) == [3, 4, 5]


def test_the_gate_closes_when_a_record_has_used_its_attempts_and_none_has_succeeded():
    partition = Partition("ab", retries=1, concurrency=1)
    for _ in "ab":
        partition.fail(*partition.start(1))
    partition.queue.on_time(100)
    assert partition.fail(*partition.start(1)) == ["GIVE_UP"] and partition.gate.is_closed
    partition.queue.on_dead_letter(partition.jobs[0])
    assert partition.start() == [] and partition.queue.deadline_ms() == 200


def test_a_success_from_before_the_outage_does_not_open_the_gate():
    partition = Partition("abcdefgh", retries=1)
    partition.start()
    partition.fail(1, 2, 3, 4)
    assert not partition.gate.is_closed
    partition.fail(5)
    partition.end(0)
    assert partition.gate.is_closed and partition.gate.failed_count == 5
    partition.end(6)
    assert not partition.gate.is_closed and partition.gate.failed_count == 0


def test_the_gate_opens_when_nothing_has_failed_for_a_while():
    partition = Partition("abcde")
    for offset in partition.start():
        partition.fail(offset)
        partition.queue.on_dead_letter(partition.jobs[offset])
    assert partition.gate.is_closed
    partition.queue.on_time(QUIET_MS - 1)
    assert partition.gate.is_closed and partition.queue.deadline_ms() == QUIET_MS
    partition.queue.on_time(QUIET_MS)
    assert not partition.gate.is_closed and partition.queue.deadline_ms() == NEVER_MS
