"""Coordinators that are missing, or are forgotten while another request uses them."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from duolog.brokers.coordinator_calls import Coordinators
from duolog.brokers.timers import Timers
from duolog.errors import CoordinatorNotAvailableError, RequestTimeoutError
from duolog_protocol.broker.group_messages import HEARTBEAT, Coordinator, FindCoordinatorResponse


class Cluster:
    """Answers FindCoordinator, and runs `meanwhile` before the answer."""

    def __init__(self) -> None:
        self.meanwhile: Any = lambda: None
        self.code = self.time_ms = 0
        self.timers = Timers()
        self.metadata = SimpleNamespace(brokers={1: None})
        self.connections = SimpleNamespace(is_apache=True)
        self.clock, self.failure, self.is_started = self, None, False

    def now_ms(self) -> int:
        return self.time_ms

    async def look_up(self, _api: Any, request: Any, **_options: Any) -> FindCoordinatorResponse:
        self.meanwhile()
        found = [Coordinator(key, 1, "127.0.0.1", 9092, self.code, None) for key in request.keys]
        return FindCoordinatorResponse(tuple(found))


async def test_a_coordinator_that_is_forgotten_meanwhile_is_still_returned() -> None:
    cluster: Any = Cluster()
    coordinators = Coordinators(cluster)
    await coordinators.find(["a"], timeout_ms=1000)
    cluster.meanwhile = lambda: coordinators.forget("a")
    address = ("127.0.0.1", 9092)
    assert await coordinators.find(["a", "b"], timeout_ms=1000) == {"a": address, "b": address}


async def test_a_request_without_an_answer_is_repeated_within_a_longer_timeout() -> None:
    cluster: Any = Cluster()
    cluster.settings = SimpleNamespace(request_timeout_ms=1_500)
    cluster.backoff = SimpleNamespace(delay_ms=lambda _attempt: 0)
    cluster.call_watched = AsyncMock(side_effect=[RequestTimeoutError("silent"), "answer"])
    found = await Coordinators(cluster).ask_one(HEARTBEAT, "a", None, timeout_ms=30_000)
    assert found[2] == "answer"
    assert [each.args[3] for each in cluster.call_watched.await_args_list] == [1_500, 1_500]


async def test_a_request_without_a_known_coordinator_can_be_retried() -> None:
    cluster: Any = SimpleNamespace()
    with pytest.raises(CoordinatorNotAvailableError) as refused:
        await Coordinators(cluster).call("a", HEARTBEAT, None, timeout_ms=1000)
    assert refused.value.retriable


@pytest.mark.parametrize(
    ("key_type", "topic"), [(0, "offsets.topic"), (1, "transaction.state.log")]
)
async def test_a_small_apache_cluster_without_coordinators_is_explained(key_type, topic):
    cluster: Any = Cluster()
    cluster.code = CoordinatorNotAvailableError.code
    with pytest.raises(CoordinatorNotAvailableError, match=f"{topic}.replication.* at most 1"):
        await Coordinators(cluster, key_type=key_type).find(["a"], timeout_ms=1000)
