"""Sends the controller's PrepareHandover requests, in tasks that the control task never awaits.

The module `controller.pure.planned_moves` decides what to ask. If a leader cannot be asked, its
partitions move without a handover, which is as safe as a failover.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from typing import Final

from duolog_protocol.broker.handover_messages import (
    PREPARE_HANDOVER,
    PrepareHandoverRequest,
    PrepareHandoverResponse,
)
from duolog_protocol.errors import Error
from duolog_runtime.logs import Logger
from duolog_runtime.supervision import spawn

from ...metadata.metadata_image import BrokerInfo
from ...network.broker_calls import BrokerCalls
from ...network.dialer import Dialer
from ..pure.planned_moves import PlannedMoves

LocalHandover = Callable[[PrepareHandoverRequest], Awaitable[PrepareHandoverResponse]]
"""Answers the request for the partitions that the controller leads itself."""
_RETRY_COUNT: Final = 2
_RETRY_SECONDS: Final = 0.1


class HandoverCalls:
    """At most one request to each leader at a time."""

    def __init__(
        self,
        moves: PlannedMoves,
        local: LocalHandover,
        *,
        dialer: Dialer,
        timeout_ms: int,
        log: Logger,
        on_answer: Callable[[], None],
    ) -> None:
        self._moves = moves
        self._local = local
        self._dialer = dialer
        self._timeout_ms = timeout_ms
        self._log = log
        self._on_answer = on_answer
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, brokers: Mapping[int, BrokerInfo], own_id: int) -> None:
        """Ask the leaders of the partitions whose changes were held back."""
        for leader_id, request in self._moves.take_requests(brokers).items():
            asking = self._ask(brokers[leader_id], request, is_local=leader_id == own_id)
            task = spawn(asking, name=f"handover-{leader_id}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def stop(self) -> None:
        """Cancel the requests. Their leaders resume by themselves."""
        for task in self._tasks:
            task.cancel()

    async def _ask(
        self, leader: BrokerInfo, request: PrepareHandoverRequest, *, is_local: bool
    ) -> None:
        try:
            response = await (self._local(request) if is_local else self._call(leader, request))
            ready = response.ready
        except Error as error:
            ready = request.partitions
            if ready:
                self._log.warning(
                    "handover_skipped",
                    leader_id=leader.broker_id,
                    partitions=len(ready),
                    error=str(error),
                    advice="writes in flight may be duplicated, or lost if they use acks=1",
                )

        self._moves.on_answer(leader.broker_id, ready)
        self._on_answer()

    async def _call(
        self, leader: BrokerInfo, request: PrepareHandoverRequest
    ) -> PrepareHandoverResponse:
        retries_left = _RETRY_COUNT
        with closing(BrokerCalls(self._timeout_ms, self._dialer)) as calls:
            while True:
                try:
                    response: PrepareHandoverResponse
                    response = await calls.call(leader, PREPARE_HANDOVER, request)
                    return response
                except Error as error:
                    if not error.retriable or not retries_left:
                        raise
                retries_left -= 1
                await asyncio.sleep(_RETRY_SECONDS)
