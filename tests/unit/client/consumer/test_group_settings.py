"""Settings of group members, and a broker without consumer groups."""

from typing import Any

import pytest

from duolog import Consumer
from duolog_protocol.errors import ConfigError, LocalProtocolError
from tests.unit.client.fake_broker import FakeCluster


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"group_id": ""}, "group_id = '': must be a name that is not empty"),
        ({"group_instance_id": "a"}, "group_instance_id = 'a': needs a group_id"),
        ({"partition_assignment_strategy": "best"}, "must be one of 'range', 'roundrobin'"),
        ({"partition_assignment_strategy": ()}, "must have at least one name"),
        ({"heartbeat_interval_ms": 10_000}, "less than session_timeout_ms, which is 10000"),
        ({"session_timeout_ms": 0}, "session_timeout_ms = 0: must be a number of at least 1"),
        ({"rebalance_timeout_ms": 0}, "rebalance_timeout_ms = 0: must be a number of at least 1"),
        ({"max_poll_interval_ms": 0}, "max_poll_interval_ms = 0: must be a number of at least 1"),
        ({"auto_commit_interval_ms": 0}, "auto_commit_interval_ms = 0: must be a number"),
    ],
)
def test_wrong_settings_are_refused(settings: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError) as refused:
        Consumer("t", **{"group_id": None, **settings})
    assert text in str(refused.value)


async def test_a_broker_without_groups_is_reported() -> None:
    """Brokers of the first release have no groups."""
    cluster = FakeCluster()
    servers = await cluster.start()
    cluster.add_topic("t")
    try:
        consumer = Consumer("t", bootstrap_servers=servers, group_id="g")
        with pytest.raises(LocalProtocolError, match="does not offer FindCoordinator"):
            await consumer.start()
    finally:
        await cluster.stop()
