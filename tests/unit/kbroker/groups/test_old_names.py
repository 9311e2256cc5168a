"""Names of groups that are gone do not stay in memory."""

from unittest.mock import Mock

from kbroker.coordinator.pure.hashing import partition_of
from kbroker.coordinator.pure.name_caches import clear_name_caches
from kbroker.groups.pure.classic.arrivals import CLIENT_WAIT_MS, Arrivals


def test_a_cleared_cache_gives_the_same_result():
    assert partition_of("a", 50) == 47
    clear_name_caches()
    assert partition_of.cache_info().currsize < 1
    assert partition_of("a", 50) == 47


def test_a_group_that_nobody_has_joined_in_time_is_forgotten():
    clock = Mock(**{"now_ms.return_value": 0})
    arrivals = Arrivals(clock)
    arrivals.on_asked("old", "connection-1", "client")
    arrivals.on_asked("waiting", "connection-2", "client")
    assert arrivals.wait_ms("old", 0) == CLIENT_WAIT_MS
    clock.now_ms.return_value = CLIENT_WAIT_MS
    arrivals.on_asked("new", "connection-3", "client")
    assert [*arrivals._asked] == ["waiting", "new"]
