"""What a group remembers about its commits: the clients, and the events of its offsets."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import ManualClock
from kbroker.groups.deletion_watch import STEP_COST, DeletionWatch
from kbroker.groups.pure.commits import POSITION, Commit, Layout
from kbroker.groups.pure.committed_offsets import CommittedOffsets
from kbroker.groups.pure.offset_memory import CommitSource
from tests.harness.waits import until

LAYOUT = Layout("g", (("t", 0), ("t", 1)), (b"1" * 16,) * 2)
ANN, BOB = CommitSource("ann", "h:1", "ann-1"), CommitSource("bob", "h:2", "")
NOW_MS = 10_000


def commit(offsets, now_ms, source, *numbers, is_repeated=True, layout=LAYOUT, epoch=-1):
    change = Commit(layout, [POSITION.pack(each, epoch) for each in numbers], None, now_ms, -1)
    change.is_repeated, change.source = is_repeated, source
    offsets.update(change)


def events(offsets):
    return [each[1:7] for each in offsets.history("g", NOW_MS).events]


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_commit_that_went_back_is_remembered_after_the_group_has_caught_up(is_repeated):
    offsets = CommittedOffsets()
    for now_ms, number in enumerate([100, 700, 317, 500, 700]):
        commit(offsets, now_ms, ANN, 5, number, is_repeated=is_repeated)
    assert events(offsets) == [(1, NOW_MS - 2, "went-back", 700, 317, "ann")]
    assert offsets.history("g", NOW_MS).committers == (("ann", "h:1", "ann-1", NOW_MS - 4),)


@pytest.mark.parametrize("seed", range(20))
def test_commits_that_stay_unread_hide_no_event_and_no_client(seed):
    rng, offsets = random.Random(seed), CommittedOffsets()
    numbers, source, expected, last_ms = [250, 250], ANN, [], {}
    commit(offsets, 0, source, *numbers)
    last_ms["ann"] = 0
    for now_ms in range(100, 5_000, 100):
        source = rng.choice([source] * 4 + [ANN, BOB])
        last_ms[source.names[0]] = now_ms
        for at, old in enumerate(numbers):
            numbers[at] = old + rng.choice([-3, *range(9)])
            if numbers[at] < old:
                expected.append((at, NOW_MS - now_ms, "went-back", old, old - 3, source.names[0]))
        commit(offsets, now_ms, source, *numbers, epoch=rng.randrange(3))
        if rng.random() < 0.1:
            assert offsets.get(("t", 0)).offset == numbers[0]
    assert events(offsets) == expected
    committers = offsets.history("g", NOW_MS).committers
    assert {each.client_id: NOW_MS - each.age_ms for each in committers} == last_ms


def test_a_new_topic_and_a_removed_offset_are_no_step_back():
    offsets = CommittedOffsets()
    commit(offsets, 1, ANN, 9, 9)
    commit(offsets, 2, ANN, -1, 9)
    commit(offsets, 3, ANN, 2, 2, layout=Layout("g", LAYOUT.names, (b"2" * 16,) * 2))
    assert events(offsets) == []


def test_the_memory_is_bounded_and_committers_expire():
    offsets = CommittedOffsets()
    for number in range(100):
        source = CommitSource(f"{number:<9000}", "h:1", "m" * 9000)
        commit(offsets, number, source, 1000 - number, 1000 - number)
        offsets.note_log_starts({("t", 0): 2000}, number)
    history = offsets.history("g", 100)
    assert [each.age_ms for each in history.committers] == list(range(32, 0, -1))
    assert sorted(each.kind for each in history.events) == ["deleted"] * 32 + ["went-back"] * 32
    assert {len(each.client_id + each.member_id) for each in history.committers} == {510}
    assert max(len(each.client_id + each.member_id) for each in history.events) == 510
    assert len(offsets.history("g", 3_600_098).committers) == 1


def test_deletions_past_one_commit_are_one_event():
    offsets = CommittedOffsets()
    commit(offsets, 1, ANN, 10, 50)
    offsets.note_log_starts({("t", 0): 10, ("other", 0): 99}, 2)
    assert events(offsets) == []
    offsets.note_log_starts({("t", 0): 20, ("t", 1): 20}, 3)
    offsets.note_log_starts({("t", 0): 30}, 4)
    commit(offsets, 5, ANN, 60, 60)
    assert events(offsets) == [(0, NOW_MS - 4, "deleted", 10, 30, "")]


async def test_many_groups_are_searched_in_steps_and_miss_no_later_deletion():
    groups = {at: SimpleNamespace(offsets=CommittedOffsets()) for at in range(2 * STEP_COST)}
    for each in groups.values():
        commit(each.offsets, 1, ANN, 10, 10)
    host = SimpleNamespace(coordinators=[SimpleNamespace(groups=groups)], is_stopped=False)
    watch = DeletionWatch(host, ManualClock())

    def counts():
        return [len(events(each.offsets)) for each in groups.values()]

    watch.on_start_moved(TopicPartition("t", 0), 20)
    next_turn = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_soon(lambda: next_turn.set_result(sum(counts())))
    assert await next_turn == STEP_COST // 2
    watch.on_start_moved(TopicPartition("t", 1), 20)
    await until(lambda: len(events(groups[len(groups) - 1].offsets)) == 2)
    assert set(counts()) == {2}
