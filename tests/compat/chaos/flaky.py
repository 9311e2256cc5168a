"""Two tests that fail only in their first attempt."""

from itertools import count

plain_attempts, disturbed_attempts = count(), count()


def test_without_a_fault(duolog_session_cluster):
    assert next(plain_attempts)


def test_with_a_fault(duolog_cluster):
    duolog_cluster.produce("a", "x")
    assert next(disturbed_attempts)
