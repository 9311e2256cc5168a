"""A group whose coordinator is forgotten while another request uses it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from duolog.brokers.coordinator_calls import Coordinators
from duolog.errors import CoordinatorNotAvailableError
from duolog_protocol.broker.group_messages import HEARTBEAT, Coordinator, FindCoordinatorResponse


class Cluster:
    """Answers FindCoordinator, and runs `meanwhile` before the answer."""

    def __init__(self) -> None:
        self.meanwhile: Any = lambda: None

    async def look_up(self, _api: Any, request: Any, **_options: Any) -> FindCoordinatorResponse:
        self.meanwhile()
        found = [Coordinator(key, 1, "127.0.0.1", 9092, 0, None) for key in request.keys]
        return FindCoordinatorResponse(tuple(found))


async def test_a_coordinator_that_is_forgotten_meanwhile_is_still_returned() -> None:
    cluster: Any = Cluster()
    coordinators = Coordinators(cluster)
    await coordinators.find(["a"], timeout_ms=1000)
    cluster.meanwhile = lambda: coordinators.forget("a")
    address = ("127.0.0.1", 9092)
    assert await coordinators.find(["a", "b"], timeout_ms=1000) == {"a": address, "b": address}


async def test_a_request_without_a_known_coordinator_can_be_retried() -> None:
    cluster: Any = SimpleNamespace()
    with pytest.raises(CoordinatorNotAvailableError) as refused:
        await Coordinators(cluster).call("a", HEARTBEAT, None, timeout_ms=1000)
    assert refused.value.retriable
