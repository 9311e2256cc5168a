"""Both ends of StoreShareState, a request between duolog's brokers that Kafka does not have.

With it, the leader of a partition loads and stores a share group's delivery state on the group's
coordinator. If both are the same broker, the request is a function call.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from duolog_protocol.broker.share_messages import (
    STORE_SHARE_STATE,
    StoreShareStateRequest,
    StoreShareStateResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error

from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.shares.group import ShareGroup
from ..network.broker_calls import BrokerCalls
from ..replication.replica_manager import ReplicaManager

RETRY_SECONDS: Final = 0.1
UNAVAILABLE: Final = KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
_RETRIED: Final = {
    UNAVAILABLE,
    KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
}


class ShareStates:
    """Both ends of StoreShareState. If they are on the same broker, it is a function call."""

    def __init__(
        self,
        groups: GroupCoordinator,
        replicas: ReplicaManager,
        calls: BrokerCalls,
        timeout_ms: int,
    ) -> None:
        self._groups = groups
        self._replicas = replicas
        self._calls = calls
        self._timeout_ms = timeout_ms

    def find(self, group_id: str) -> ShareGroup | KafkaErrorCode:
        """Return a share group that this broker coordinates, or the error for a request."""
        coordinator = self._groups.find(group_id)
        if isinstance(coordinator, KafkaErrorCode):
            return coordinator
        group = coordinator.groups.get(group_id)
        if group is None or not isinstance(group.protocol, ShareGroup):
            return KafkaErrorCode.GROUP_ID_NOT_FOUND
        return group.protocol

    def serve(
        self, request: StoreShareStateRequest, reply: Callable[[StoreShareStateResponse], None]
    ) -> None:
        """Apply a request as the coordinator. The reply follows when the result is durable."""
        group = self.find(request.group_id)
        if isinstance(group, KafkaErrorCode):
            reply(StoreShareStateResponse(int(group)))
        elif group.store.error:
            reply(StoreShareStateResponse(int(UNAVAILABLE)))
        else:
            response = group.progress.store(request)
            group.store.when_stored(
                lambda code: reply(StoreShareStateResponse(int(code)) if code else response)
            )

    async def store(self, request: StoreShareStateRequest) -> StoreShareStateResponse:
        """Send a request until a coordinator has answered it; `UNAVAILABLE` after the timeout."""
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                while True:
                    if (response := await self._ask(request)).error_code not in _RETRIED:
                        return response
                    await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError:
            return StoreShareStateResponse(UNAVAILABLE)

    async def _ask(self, request: StoreShareStateRequest) -> StoreShareStateResponse:
        groups, replicas = self._groups, self._replicas
        found = groups.topic.coordinator_of(groups.partition_of(request.group_id))
        broker = None if found is None else replicas.image.brokers.get(found[0])
        if broker is None:
            return StoreShareStateResponse(UNAVAILABLE)
        if broker.broker_id == replicas.broker_id:
            done: asyncio.Future[StoreShareStateResponse] = asyncio.Future()
            self.serve(request, lambda found: None if done.done() else done.set_result(found))
            return await done
        try:
            response: StoreShareStateResponse = await self._calls.call(
                broker, STORE_SHARE_STATE, request, version=None
            )
        except Error:
            return StoreShareStateResponse(UNAVAILABLE)
        return response
