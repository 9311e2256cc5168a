"""A coordinator's state follows the order of its log, in whatever order the results arrive."""

import pytest

from duolog_protocol.batches.markers import Marker
from duolog_protocol.error_codes import KafkaErrorCode as Code
from kbroker.coordinator.pure.record_writer import RecordWriter

OK, TIMED_OUT, MOVED = Code.NONE, Code.REQUEST_TIMED_OUT, Code.NOT_COORDINATOR


class Coordinator:
    """Notes the records that are applied, and the results of the writes."""

    def __init__(self):
        self.applied = []
        self.results = []
        self.settled = []
        self.writer = RecordWriter(
            self.applied.append, lambda: None, lambda text: (text.encode(), b"")
        )

    def write(self, record):
        def on_written(code):
            self.results.append((record[0], code))
            self.writer.when_settled(code, lambda: self.settled.append(record[0]))

        self.writer.write([record], on_written)

    def append(self, record):
        """Return a batch with only this record."""
        self.write(record)
        return self.writer.take_batch(0)


@pytest.fixture
def coordinator():
    return Coordinator()


def test_a_batch_is_applied_once_all_earlier_ones_have_a_result(coordinator):
    first, second, third = map(coordinator.append, "abc")
    coordinator.writer.on_appended(third, OK)
    coordinator.writer.on_appended(second, MOVED)
    assert coordinator.results == []

    coordinator.writer.on_appended(first, OK)
    assert coordinator.applied == ["a", "c"]
    assert coordinator.results == [("a", OK), ("b", MOVED), ("c", OK)]


@pytest.mark.parametrize(("final_code", "applied"), [(OK, ["a", "b"]), (MOVED, ["b"])])
def test_a_batch_that_timed_out_takes_effect_only_if_it_commits(coordinator, final_code, applied):
    first, second = map(coordinator.append, "ab")
    coordinator.writer.on_appended(first, TIMED_OUT)
    coordinator.writer.on_appended(second, OK)
    assert coordinator.results == [("a", TIMED_OUT)]
    assert coordinator.applied == coordinator.settled == []

    coordinator.writer.on_appended(first, final_code)
    assert coordinator.applied == applied
    assert coordinator.settled == ["a", "b"]
    assert coordinator.results == [("a", TIMED_OUT), ("b", OK)]


def test_one_result_settles_all_timed_out_batches_that_waited_for_it(coordinator):
    batches = [coordinator.append(record) for record in "abc"]
    for batch in batches:
        coordinator.writer.on_appended(batch, TIMED_OUT)
    for batch in reversed(batches):
        assert coordinator.applied == []
        coordinator.writer.on_appended(batch, OK)
    assert coordinator.applied == coordinator.settled == ["a", "b", "c"]


def test_the_writer_is_full_while_it_keeps_256_kib_of_timed_out_batches(coordinator):
    batches = [coordinator.append("a" * 140_000) for _ in range(2)]
    is_full = []
    for code in (TIMED_OUT, OK):
        for batch in batches:
            coordinator.writer.on_appended(batch, code)
            is_full.append(coordinator.writer.is_full)
    assert is_full == [False, True, False, False]


def test_small_writes_share_a_batch_but_a_marker_or_a_large_write_does_not(coordinator):
    for record in ("a", "b", "c" * 70_000, "d"):
        coordinator.write(record)
    coordinator.writer.write_marker(Marker(7, 0, True, 0), lambda _: None)
    coordinator.write("e")
    batches = iter(lambda: coordinator.writer.take_batch(0), None)
    assert [len(batch.decisions) for batch in batches] == [2, 1, 1, 1, 1]


def test_a_wait_for_the_writes_so_far_ignores_later_ones(coordinator):
    finished = []
    first = coordinator.append("a")
    coordinator.writer.when_finished(lambda: finished.append(list(coordinator.applied)))
    coordinator.append("b")
    assert finished == []

    coordinator.writer.on_appended(first, OK)
    assert finished == [["a"]]


def test_a_former_coordinator_fails_only_the_writes_that_are_in_no_batch(coordinator):
    coordinator.append("a")
    coordinator.write("b")
    coordinator.writer.refuse(MOVED)
    assert coordinator.results == [("b", MOVED)]
    assert not coordinator.writer.has_decisions
