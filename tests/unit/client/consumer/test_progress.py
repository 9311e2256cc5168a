"""`Progress`: which offset may be committed. `make mutation` checks these tests."""

from itertools import permutations

import pytest

from duolog.consumer.pure.finished_offsets import PREFIX
from duolog.consumer.pure.progress import Progress


def test_a_commit_ends_at_the_first_unfinished_record_in_any_order() -> None:
    for order in permutations([3, 4, 7, 8]):
        progress = Progress()
        spans = {offset: progress.on_returned(offset, offset + 1) for offset in sorted(order)}
        for offset in order:
            assert progress.committable(10) == min(spans)
            progress.on_finished(spans.pop(offset))
        assert (progress.committable(10), progress.uncommitted_start) == (10, 3)


def test_a_commit_follows_a_position_that_was_set_back() -> None:
    progress = Progress()
    progress.on_returned(5, 9)
    assert progress.committable(2) == 2


@pytest.mark.parametrize(("offset", "committable"), [(2, 5), (6, 6), (8, 8), (9, 20), (10, 20)])
def test_the_programs_commit_finishes_the_records_before_it(offset, committable) -> None:
    progress = Progress()
    span = progress.on_returned(5, 9)
    progress.on_finished_before(offset)
    assert progress.committable(20) == committable
    assert progress.is_in_progress(span) == (offset < 9)


def test_a_span_that_advances_has_exactly_the_next_record() -> None:
    progress = Progress()
    span = progress.on_returned(5, 6)
    progress.on_advanced(span, 8)
    assert (span.end, progress.committable(9), progress.uncommitted_start) == (9, 8, 5)
    progress.on_committed(9, 9)
    progress.on_advanced(span, 11)
    assert progress.uncommitted_start == 11


def test_abandoned_records_hold_the_commit_until_they_are_repeated() -> None:
    progress = Progress()
    finished, first, second = (progress.on_returned(x, x + 1) for x in (1, 2, 3))
    progress.on_finished(finished)
    for each in (finished, first, second):
        progress.on_abandoned(each)
    progress.on_finished(first)  # too late
    assert progress.committable(4) == progress.repeat_abandoned(4) == 2
    assert progress.committable(9) == progress.repeat_abandoned(9) == 9


@pytest.mark.parametrize(("position", "start"), [(6, 7), (7, None), (8, 7)])
def test_only_a_commit_of_the_position_leaves_nothing_uncommitted(position, start) -> None:
    progress = Progress()
    progress.on_returned(5, 6)
    progress.on_committed(7, position)
    assert (progress.committed, progress.uncommitted_start) == (7, start)


@pytest.mark.parametrize(("end", "start"), [(3, 3), (7, 5)])
def test_an_abort_goes_back_to_the_first_uncommitted_record_that_exists(end, start) -> None:
    progress = Progress()
    progress.on_truncated(0)
    progress.on_returned(5, 9)
    progress.on_truncated(end)
    assert [progress.repeat_uncommitted(9) for _ in range(2)] == [start, 9]


@pytest.mark.parametrize(
    ("start", "end", "committable"),
    [(2, 4, 5), (2, 5, 5), (2, 7, 7), (5, 7, 7), (6, 7, 5), (5, 9, 20), (5, 12, 20)],
)
def test_a_span_loses_the_first_records_that_were_returned_again(start, end, committable) -> None:
    progress = Progress()
    progress.on_returned_again(progress.on_returned(5, 9), start, end)
    assert progress.committable(20) == committable


def test_a_commit_is_known_by_its_offset_and_its_list_of_finished_records() -> None:
    progress = Progress()
    progress.on_committed(5, 9, PREFIX + "b")
    commits = [(offset, PREFIX + bits) for offset in (4, 5, 6) for bits in "abc"]
    assert [each for each in commits if progress.is_committed(*each)] == [(5, PREFIX + "b")]
    progress.on_committed(5, 9, "the program's own text")
    assert progress.is_committed(5, "")


def test_finished_records_can_be_forgotten() -> None:
    progress = Progress()
    assert progress.finished_end == 0
    progress.on_finished(progress.on_returned(5, 6))
    progress.finished.add(5)
    progress.forget_listed()
    assert (progress.finished.has(5), progress.finished_end) == (False, 6)
    progress.forget_finished()
    assert progress.finished_end == 0
