"""Runs the handovers of the partitions that this broker leads, and answers PrepareHandover.

The module `partitions.handover` makes the decisions. Handovers are rare and short, so this module
polls their state, which keeps them out of the path of appends and fetches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Set
from typing import Any, Final

from duolog_protocol.broker.handover_messages import (
    PREPARE_HANDOVER,
    Leadership,
    PrepareHandoverRequest,
    PrepareHandoverResponse,
)
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ...partitions.handover import Handover, HandoverStage
from ...partitions.partition import Partition
from ...partitions.purgatory import Purgatory
from ..network.requests import Handler, RequestContext
from .isrs import Isrs
from .replica_table import ReplicaTable

_GATHER_MS: Final = 50
"""Maximum time that a ready partition waits for the others of its request."""
_CHECK_SECONDS: Final = 0.1


class Handovers:
    """The handovers in progress."""

    def __init__(
        self,
        table: ReplicaTable,
        isrs: Isrs,
        purgatory: Purgatory,
        *,
        timeout_ms: int,
        clock: Clock,
        log: Logger,
    ) -> None:
        """`timeout_ms` is `broker.session.timeout.ms`."""
        self._table = table
        self._running = table.handovers
        self._isrs = isrs
        self._purgatory = purgatory
        self._timeout_ms = timeout_ms
        self._clock = clock
        self._log = log
        self._has_zkserver = True
        self._has_work = asyncio.Event()
        self._offered: set[tuple[str, int]] | None = None
        self.handlers: dict[int, Handler] = {PREPARE_HANDOVER.key: self._on_prepare}

    async def _on_prepare(self, context: RequestContext, request: PrepareHandoverRequest) -> None:
        context.answer(await self.prepare(request))

    async def prepare(self, request: PrepareHandoverRequest) -> PrepareHandoverResponse:
        """Begin or extend handovers, and return those that are ready after a short wait.

        The controller sends this request before it replaces a healthy leader. A partition is ready
        once this broker has paused its appends and the ISR has every record. The broker then offers
        the partition epoch on which the controller's write must be conditional.
        """
        # The controller lists the handovers that it no longer wants, so that appends can resume. In
        # both of its lists, an entry's first two fields are the topic and the partition.
        start_ms = self._clock.now_ms()
        for withdrawn in request.withdrawn:
            if running := self._running.get(withdrawn[:2]):
                running.on_withdrawn(start_ms)

        waiting = {wanted: self._begin(wanted, start_ms) for wanted in request.partitions}
        ready: list[Leadership] = []

        # Handovers are rare and short, and polling keeps them out of the path of appends.
        while True:
            self._step_all()
            for wanted, handover in list(waiting.items()):
                state, _ = self._position(wanted[:2])
                if handover.stage is HandoverStage.ENDED:
                    del waiting[wanted]
                elif (epoch := handover.offer(state, wanted.partition_epoch)) is not None:
                    del waiting[wanted]
                    ready.append(Leadership(*wanted[:2], handover.leader_epoch, epoch))

                    # A controlled shutdown tracks which partitions it has handed over.
                    if self._offered is not None:
                        self._offered.add(wanted[:2])

            # Ready partitions are paused, so they wait only briefly for the rest. In any case, the
            # controller's next request must arrive before the handovers expire.
            limit_ms = _GATHER_MS if ready else self._timeout_ms // 4
            waited_ms = self._clock.now_ms() - start_ms
            if not waiting or waited_ms >= limit_ms:
                return PrepareHandoverResponse(error_code=0, ready=tuple(ready))
            await asyncio.sleep(max(waited_ms // 4, 1) / 1000)

    def watch_offers(self) -> Set[tuple[str, int]]:
        """Return a growing set of the partitions that are handed over from now on."""
        self._offered = set(self._running)
        return self._offered

    async def run(self, has_zkserver: Callable[[], bool]) -> None:
        """End the handovers that have completed or expired, until cancelled."""
        while True:
            await self._has_work.wait()
            await asyncio.sleep(_CHECK_SECONDS)
            self._has_zkserver = has_zkserver()
            self._step_all()
            if not self._running:
                self._has_work.clear()

    def _begin(self, wanted: Leadership, now_ms: int) -> Handover:
        key = wanted.topic, wanted.partition
        handover = self._running.get(key)
        if handover is None or handover.leader_epoch < wanted.leader_epoch:
            state, end_offset = self._position(key)
            handover = Handover(wanted.leader_epoch, state, end_offset, now_ms, self._timeout_ms)
            self._running[key] = handover
            self._purgatory.on_changed(key)  # releases the batches that an older handover held
            self._has_work.set()

        handover.on_requested(now_ms)
        return handover

    def _step_all(self) -> None:
        """Advance all planned changes of leader, and remove those that have ended.

        In a handover, this leader pauses its appends and offers the controller to replace it. If
        that takes too long, it revokes the offer and resumes.
        """
        now_ms = self._clock.now_ms()
        abandoned_count = 0
        has_open_offers = False
        for key, handover in list(self._running.items()):
            state, end_offset = self._position(key)
            handover.step(state, end_offset, now_ms, has_zkserver=self._has_zkserver)

            if handover.stage is HandoverStage.REVOKING:
                # The offer is a partition epoch, on which the controller's write is conditional.
                # Writing the same ISR again raises that epoch, so the controller's write fails.
                self._isrs.change(self._table.replicas[key], state.renewal())
            elif handover.stage is HandoverStage.ENDED:
                # Produce requests that were held during the pause can now be answered.
                del self._running[key]
                self._purgatory.on_changed(key)

                # This broker still leads, so the handover has failed. If its offer could not be
                # revoked, the controller may yet act on it.
                if state.is_leader and state.leader_epoch == handover.leader_epoch:
                    abandoned_count += 1
                    has_open_offers |= handover.has_open_offer(state)

        if has_open_offers:
            advice = "if the controller has replaced this leader, writes with acks=1 can be lost"
            self._log.warning("handover_abandoned", partitions=abandoned_count, advice=advice)
        elif abandoned_count:
            self._log.info("handover_abandoned", partitions=abandoned_count)

    def _position(self, key: Any) -> tuple[Partition, int]:
        """Return a partition's state and log end offset. Its log may not be open yet."""
        replica = self._table.replicas.get(key)
        if replica is None:
            return Partition(), 0
        return replica.state, replica.log.log_end_offset
