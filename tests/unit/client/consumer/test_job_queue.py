"""Which record a handler gets next, and what a commit may then cover."""

import pytest

from duolog.consumer.pure.backlog import RECORD_BYTES
from duolog.consumer.pure.fetch_positions import PartitionPosition
from duolog.consumer.pure.retry_gate import NEVER_MS

from ..producer.queue_support import Partition, job_queue, record


@pytest.mark.parametrize(
    ("order", "rounds"),
    [
        ("key", [[0, 1, 3, 4], [2]]),
        ("partition", [[0], [1], [2], [3], [4]]),
        ("none", [[0, 1, 2, 3, 4]]),
    ],
)
def test_the_oldest_records_start_unless_their_key_is_busy(order, rounds):
    partition = Partition("aba..", order)
    for offsets in rounds:
        assert (partition.committable(), partition.start()) == (offsets[0], offsets)
        partition.end(*offsets)
    assert partition.committable() == 99 and partition.backlog.is_drained()
    partition.add("a", 5)
    assert partition.start() == [5]


@pytest.mark.parametrize("cause", ["is_held", "is_draining"])
def test_a_drain_ends_with_the_last_started_record(cause):
    partition = Partition("aabc")
    assert partition.backlog.is_drained()
    assert partition.start(2) == [0, 2]
    setattr(partition.state if cause == "is_held" else partition.queue, cause, True)
    partition.end(0)
    assert partition.start() == [1] and not partition.backlog.is_drained()
    partition.end(1)
    assert not partition.backlog.is_drained()
    partition.end(2)
    assert (partition.start(), partition.committable()) == ([], 3)
    assert partition.backlog.is_drained()


@pytest.mark.parametrize("cause", ["is_paused", "is_released", "is_held"])
def test_deferred_records_start_in_order_after_a_resume(cause):
    partition = Partition("ab")
    setattr(partition.state, cause, True)
    assert partition.start() == []
    setattr(partition.state, cause, False)
    partition.queue.resume(partition.backlog)
    assert partition.start() == [0, 1]


def test_no_commit_covers_abandoned_records():
    partition = Partition("aab")
    partition.start(1)
    partition.backlog.abandon()
    partition.end(0)
    assert (partition.start(), partition.committable()) == ([], 0)


def test_a_seek_skips_only_the_records_that_have_not_started():
    partition = Partition("aab")
    partition.start(1)
    partition.backlog.skip_waiting()
    assert partition.committable() == 0
    partition.end(0)
    assert (partition.committable(), partition.start()) == (99, [])


def test_the_program_can_finish_a_record_by_committing_its_end():
    partition = Partition("a", first=5)
    partition.state.progress.on_finished_before(5)
    assert partition.committable() == 5
    partition.state.progress.on_finished_before(6)
    assert partition.committable() == 99


@pytest.mark.parametrize(("spare_bytes", "room"), [(-1, 0), (0, 0), (1, 9)])
def test_partitions_share_the_memory_for_keys_values_and_headers(spare_bytes, room):
    queue = job_queue(max_bytes=2 * (RECORD_BYTES + 7) + spare_bytes)
    queue.partition_count, state = 2, PartitionPosition("t", 0)
    for offset in range(3):
        assert queue.room(state) == 10
        queue.add(state, [record(offset, b"k", b"vv", [("a", b"hhhh"), ("b", None)])])
        assert queue.room(state) == room
        queue.on_succeeded(queue.start_next())


def test_a_retry_starts_once_although_its_partition_is_paused_and_drains():
    partition = Partition("ab", retries=1)
    assert partition.fail(*partition.start(1)) == ["RETRY"]
    assert (partition.backlog.running_count, partition.backlog.retrying_count) == (0, 1)
    partition.state.is_paused = partition.state.is_held = True
    for now_ms, offsets in (99, []), (100, [0]), (200, []):
        partition.queue.on_time(now_ms)
        assert partition.start() == offsets
    assert (partition.backlog.running_count, partition.backlog.retrying_count) == (1, 0)
    partition.backlog.end_drain()
    assert partition.backlog.is_drained()


def test_no_drain_waits_for_the_end_of_an_outage():
    partition = Partition("ab")
    partition.fail(*partition.start(1), is_outage=True)
    assert partition.backlog.is_drained()
    partition.queue.on_time(100)
    assert partition.start(1) == [0] and not partition.backlog.is_drained()


def test_a_record_keeps_its_used_attempts_if_its_partition_returns():
    partition = Partition("a", retries=1)
    partition.fail(*partition.start())
    partition.state.is_released = True
    partition.queue.on_time(100)
    assert partition.start() == [] and partition.backlog.retrying_count == 0
    partition.state.is_released = False
    partition.queue.resume(partition.backlog)
    assert partition.fail(*partition.start()) == ["GIVE_UP"]
    partition.queue.on_dead_letter(partition.jobs[0])
    assert (partition.committable(), partition.backlog.pending_count) == (99, 0)


def test_an_abandoned_retry_does_not_hold_back_its_repetition():
    partition = Partition("a", retries=1)
    partition.fail(*partition.start())
    partition.queue.abandon(partition.backlog)
    partition.add("a", 0)
    assert partition.start() == [0] and partition.queue.deadline_ms() == NEVER_MS


@pytest.mark.parametrize(
    ("order", "rounds"),
    [
        ("key", [[[0, 1, 2], [3, 5, 6]], [[4, 7]]]),
        ("partition", [[[0, 1, 2]], [[3, 4, 5]], [[6, 7]]]),
        ("none", [[[0, 1, 2], [3, 4, 5], [6, 7]]]),
    ],
)
def test_no_two_running_batches_have_the_same_key(order, rounds):
    partition = Partition("abaca.cb", order, batch_size=3)
    for batches in rounds:
        assert partition.batches() == batches
        partition.end(*[each[0] for each in batches])
    assert partition.committable() == 99


def test_a_batch_waits_until_it_is_full_or_its_oldest_record_has_waited():
    partition = Partition("aa", batch_size=4, batch_wait_ms=200)
    assert partition.batches() == [] and partition.queue.startable_count() == 0
    partition.queue.on_time(50)
    partition.add("b", 2)
    assert partition.queue.startable_count() == 0 and partition.queue.deadline_ms() == 200
    partition.add("cd", 3)
    assert partition.batches() == [[0, 1, 2, 3]]
    for now_ms, batches in (249, []), (250, [[4]]):
        partition.queue.on_time(now_ms)
        assert partition.batches() == batches


def test_a_batch_that_cannot_fill_does_not_wait():
    partition = Partition("a", max_records=2, batch_size=4, batch_wait_ms=200)
    assert partition.batches() == []
    partition.add("b", 1)
    assert partition.batches() == [[0, 1]]


def test_a_batch_is_halved_until_its_bad_record_has_failed_alone():
    partition = Partition("abcdbfgh", batch_size=8, retries=1, has_dead_letters=True)
    calls = []
    while partition.committable() < 99:
        partition.queue.on_time(partition.gate.now_ms + 100)
        for batch in partition.batches(1):
            verdict = partition.fail(batch[0])[0] if 1 in batch else partition.end(batch[0])
            calls.append((batch, verdict))
            if verdict == "GIVE_UP":
                partition.queue.on_dead_letter(partition.jobs[1])
    assert calls == [
        ([*range(8)], "RETRY"),
        ([*range(8)], "SPLIT"),
        ([0, 1, 2, 3], "SPLIT"),
        ([0, 1], "SPLIT"),
        ([0], None),
        ([1], "RETRY"),
        ([1], "GIVE_UP"),
        ([2, 3], None),
        ([4, 5, 6, 7], None),
    ]


def test_a_batch_is_not_split_without_a_dead_letter_topic():
    partition = Partition("ab", batch_size=2)
    assert partition.fail(*partition.start()) == ["GIVE_UP"] and partition.committable() == 0


def test_a_part_of_an_outage_has_its_retries_without_a_dead_letter_topic():
    partition = Partition("abcd", batch_size=4, retries=1)
    for now_ms, verdict in (0, "RETRY"), (1_000, "RETRY"), (2_000, "SPLIT"):
        partition.queue.on_time(now_ms)
        assert partition.fail(*partition.start(), is_outage=True) == [verdict]
    assert partition.batches(1) == [[0, 1]] and partition.fail(0) == ["RETRY"]


def test_a_record_that_has_left_its_waiting_batch_can_wait_beside_it():
    partition, other = Partition("a", batch_size=9, retries=9), PartitionPosition("t", 1)
    partition.queue.add(other, [record(7, b"a")])
    partition.fail(*partition.start())
    partition.state.is_released = True
    partition.queue.on_time(100)
    assert partition.fail(*partition.start()) == ["RETRY"]
    partition.state.is_released = False
    partition.queue.resume(partition.backlog)
    partition.fail(*partition.start())
    partition.queue.on_time(1_000)
    assert sorted(partition.start()) == [0, 7]


def test_an_isolated_record_runs_alone_and_the_others_keep_their_attempts():
    partition = Partition("abcde", batch_size=5, retries=1)
    job = partition.jobs[partition.start()[0]]
    partition.queue.isolate(job, job.records[2:3])
    assert partition.batches() == [[0, 1], [2], [3, 4]]
    assert partition.fail(0, 2, 3) == ["RETRY"] * 3


@pytest.mark.parametrize("event", ["released", "abandoned"])
def test_the_retry_of_a_batch_lacks_the_records_of_a_partition_that_has_moved(event):
    partition, other = Partition("aa", batch_size=9, retries=1), PartitionPosition("t", 1)
    partition.queue.add(other, [record(7, b"a"), record(8, b"a")])
    assert partition.batches() == [[0, 1, 7, 8]]
    partition.fail(0)
    if event == "released":
        partition.state.is_released = True
    else:
        partition.queue.abandon(partition.backlog)
    partition.queue.on_time(100)
    assert partition.batches() == [[7, 8]]
    partition.end(7)
    assert (partition.committable(), other.progress.committable(99)) == (0, 99)


@pytest.mark.parametrize(
    ("topic_id", "epochs", "repeated"),
    [
        ("B", [(3, 0)], [0, 4]),
        ("B", [(2, 0)], [0, 4]),
        ("B", [(2, 0), (3, 1), (4, 3)], [0, 3, 4]),
        ("A", [(3, 0)], [0, 1, 2, 3, 4]),
        ("C", [(3, 0)], [0, 1, 2, 3, 4]),
    ],
)
def test_finished_records_come_again_only_from_another_topic_or_leader(topic_id, epochs, repeated):
    partition = Partition("a")
    partition.end(*partition.start())
    partition.state.topic_id, partition.state._epochs = "B", [(3, 0)]
    partition.add("abc", 0)
    partition.add("de", 3)
    partition.start()
    partition.end(1, 2, 3)
    partition.backlog.abandon()
    partition.end(4, 0)
    partition.state.topic_id, partition.state._epochs = topic_id, epochs
    partition.add("abcd", 0)
    partition.add("e", 4)
    assert partition.start() == repeated


def test_only_records_behind_an_unfinished_one_are_remembered():
    partition = Partition("abc")
    partition.start()
    partition.end(0, 2)
    assert [each for each in range(3) if partition.state.progress.finished.has(each)] == [2]


def sized(size_bytes):
    """Return a record that counts with this size, but needs no memory."""
    return record(0, None, range(size_bytes - RECORD_BYTES))


@pytest.mark.parametrize(("more_bytes", "is_full"), [(-1, False), (0, True), (1, True)])
def test_the_queue_is_full_at_one_and_a_half_times_its_limit(more_bytes, is_full):
    queue, state = job_queue(max_bytes=100_000_000), PartitionPosition("t", 0)
    queue.add(state, [sized(150_000_000 + more_bytes)])
    assert queue.is_full() == is_full
    queue.measure()
    assert queue.is_full() == is_full
    state.is_paused = True
    queue.measure()
    assert not queue.is_full()


def test_a_partition_may_add_its_share_or_half_of_the_spare_memory():
    queue, state = job_queue(max_bytes=12_000), PartitionPosition("t", 0)
    assert queue.room_bytes(state) == 12_000
    queue.add(state, [sized(1_000)])
    assert queue.room_bytes(state) == 11_000
    queue.partition_count = 10
    assert queue.room_bytes(state) == (6_000 - 1_000) // 2
    queue.add(PartitionPosition("t", 1), [sized(6_000)])
    assert queue.room_bytes(state) == 200
    queue.partition_count = 20
    assert queue.room_bytes(state) == 1


def test_ready_records_are_startable_and_need_no_timer():
    assert job_queue().deadline_ms() == NEVER_MS
    queue = Partition("aab").queue
    assert (queue.startable_count(), queue.deadline_ms()) == (2, NEVER_MS)
    queue.on_time(1)
    assert queue.startable_count() == 2


def test_a_late_timer_ends_the_wait_of_a_batch():
    partition = Partition("a", batch_size=4, batch_wait_ms=200)
    assert partition.batches() == []
    partition.queue.on_time(201)
    assert partition.batches() == [[0]]


def test_a_batch_does_not_wait_if_its_backlog_is_too_long():
    partition = Partition("abc", max_records=2, batch_size=4, batch_wait_ms=200)
    assert partition.batches() == [[0, 1, 2]]


def test_records_that_have_started_before_do_not_wait_for_a_full_batch():
    partition = Partition("abc", batch_size=3, batch_wait_ms=200)
    job = partition.jobs[partition.start()[0]]
    partition.queue.isolate(job, job.records[1:2])
    assert partition.batches() == [[0], [1], [2]]
    assert not partition.jobs[1].is_part


def test_the_first_half_of_an_odd_batch_is_the_larger_one():
    partition = Partition("abc", batch_size=3, has_dead_letters=True)
    assert partition.fail(*partition.start()) == ["SPLIT"]
    assert partition.batches() == [[0, 1], [2]]


def test_only_the_last_retry_of_a_job_closes_the_gate():
    partition = Partition("a", retries=2)
    for now_ms, is_closed in (0, False), (1_000, False), (2_000, True):
        partition.queue.on_time(now_ms)
        partition.fail(*partition.start())
        assert partition.gate.is_closed == is_closed


@pytest.mark.parametrize(("letters", "retries"), [("ab", 0), ("a", 1), ("a", 2)])
def test_a_dead_letter_must_have_used_all_its_attempts_alone(letters, retries):
    partition = Partition(letters, batch_size=2, retries=retries)
    partition.fail(*partition.start())
    partition.queue.on_time(1_000)
    partition.start()
    with pytest.raises(AssertionError):
        partition.queue.on_dead_letter(partition.jobs[0])


def test_a_job_is_as_old_as_its_first_record_and_omits_skipped_ones():
    job = Partition("abc", batch_size=3).queue.start_next()
    job.records[1].is_skipped = True
    assert (job.number, job.handled_count(), job.is_cancelled) == (job.records[0].number, 2, False)
