"""Clients that ask for a coordinator are expected for a short time, and in limited numbers."""

from duolog_runtime.clocks import ManualClock
from kbroker.groups.pure.classic.arrivals import MAX_CONNECTIONS, MAX_GROUPS, Arrivals


def test_a_client_with_its_own_id_is_expected_longer_than_a_second_connection() -> None:
    clock = ManualClock()
    arrivals = Arrivals(clock)
    assert arrivals.wait_ms("g", 1) == 0
    arrivals.on_asked("g", "1", "a")
    assert arrivals.wait_ms("g", 1) == 0
    arrivals.on_asked("g", "2", "a")
    assert arrivals.wait_ms("g", 1) == 50
    arrivals.on_asked("g", "3", "b")
    assert [arrivals.wait_ms("g", count) for count in (1, 2, 3)] == [1_000, 50, 0]
    clock.advance(50)
    assert [arrivals.wait_ms("g", count) for count in (1, 2, 3)] == [950, 0, 0]
    clock.advance(950)
    assert arrivals.wait_ms("g", 1) == 0
    arrivals.on_asked("g", "4", "b")
    arrivals.clear("g")
    assert arrivals.wait_ms("g", 0) == 0


def test_groups_and_connections_are_limited() -> None:
    arrivals = Arrivals(ManualClock())
    for number in range(MAX_GROUPS + 1):
        arrivals.on_asked(f"g{number}", "1", "a")
    assert (arrivals.wait_ms("g0", 0), arrivals.wait_ms("g1", 0)) == (0, 1_000)
    for number in range(MAX_CONNECTIONS + 1):
        arrivals.on_asked("g1", f"{number}", f"{number}")
    assert arrivals.wait_ms("g1", MAX_CONNECTIONS) == 0


def test_a_request_whose_connection_was_closed_and_its_repetition_are_one_client() -> None:
    arrivals = Arrivals(ManualClock())
    for connection in "12":
        arrivals.on_asked("g", connection, "rdkafka", is_answered=False)
    arrivals.on_asked("g", "3", "rdkafka")
    arrivals.on_asked("g", "3", "rdkafka")
    assert arrivals.wait_ms("g", 1) == 1_000
    arrivals.on_asked("g", "4", "rdkafka")
    assert arrivals.wait_ms("g", 2) == 0
