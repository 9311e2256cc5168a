"""Which jobs may work on a log at the same time, for every pair."""

from contextlib import suppress
from itertools import product

import pytest

from duolog_runtime.disk.steps import blocking, run_now
from kbroker.storage.maintenance import LogJob, Maintenance

EXPECTED = """
TRUNCATION     - - - - - - - - -
RETENTION      - - - - - - - + +
PATCH          - - - - - - - + +
COMPACTION     ! - - - + + - + -
SEALING        - - - + - - - + +
LABEL_CHECK    - - - + - - - + +
SEGMENT_CHECK  - - - - - - - + +
CHECKPOINT     ! + + + + + + - +
COMPARISON     ! + + - + + + + -
"""
"""A row is the running job, and the columns are the same jobs as they try to start.

- means that the second job is refused, + that both run, and ! that the first one loses its claim.
"""


def outcome(first, second):
    maintenance = Maintenance()
    with maintenance.claim(first) as claim:
        if maintenance.allows(second):
            with maintenance.claim(second):
                found = "+" if claim.is_valid() else "!"
        else:
            found = "-"
            with pytest.raises(AssertionError, match=f"{first.value.text} is running"):
                maintenance.claim(second)
    assert all(map(maintenance.allows, LogJob)), "all claims are released"
    return found


def test_each_pair_of_jobs_overlaps_or_conflicts_as_the_table_says():
    rows = {LogJob[name]: row for name, *row in map(str.split, EXPECTED.strip().splitlines())}
    assert {first: [outcome(first, second) for second in rows] for first in rows} == rows


def test_whether_two_jobs_may_overlap_does_not_depend_on_which_starts_first():
    for first, second in product(LogJob, LogJob):
        both = outcome(first, second) + outcome(second, first)
        assert both in ("++", "--", "!-", "-!"), (first, second)
        if first is second or first is LogJob.TRUNCATION:
            assert both.startswith("-"), (first, second)


def test_releasing_a_preempted_claim_does_not_release_a_newer_one():
    maintenance = Maintenance()
    old = maintenance.claim(LogJob.COMPACTION)
    maintenance.claim(LogJob.TRUNCATION).release()
    new = maintenance.claim(LogJob.COMPACTION)
    old.release()
    assert new.is_valid() and not old.is_valid()


@pytest.mark.parametrize("end", [Maintenance.close, lambda x: x.claim(LogJob.TRUNCATION)])
def test_a_job_stops_when_it_loses_its_claim_and_does_not_start_without_one(end):
    def steps():
        done.append("before")
        yield from blocking(lambda: end(maintenance))
        done.append("after")

    maintenance, done = Maintenance(), []
    for _ in range(2):
        run_now(maintenance.run(LogJob.COMPARISON, steps()))
    assert done == ["before"]


def test_a_job_that_loses_its_claim_returns_nothing_even_if_it_catches_the_error():
    def fail():
        maintenance.close()
        raise FileNotFoundError

    def steps():
        with suppress(FileNotFoundError):
            yield from blocking(fail)
        return "outdated"

    maintenance = Maintenance()
    assert run_now(maintenance.run(LogJob.COMPARISON, steps())) is None


def test_a_failed_job_releases_the_log_and_can_be_disabled():
    maintenance = Maintenance()
    with pytest.raises(ZeroDivisionError):
        run_now(maintenance.run(LogJob.COMPACTION, blocking(lambda: 1 / 0)))
    maintenance.disable(LogJob.COMPACTION)
    assert [job for job in LogJob if not maintenance.allows(job)] == [LogJob.COMPACTION]
