"""Runs the planned changes of leader (handovers) on the old leader, and answers PrepareHandover.

The module `pure.handover` explains the protocol and makes the decisions. Handovers are rare
and short, so this module polls their state, which keeps them out of the path of appends and
fetches.
"""

import asyncio
from collections.abc import Callable, Set
from typing import Final

from duolog_protocol.broker.handover_messages import (
    PREPARE_HANDOVER,
    Leadership,
    PrepareHandoverRequest,
    PrepareHandoverResponse,
)
from duolog_protocol.errors import StorageError
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..metadata.metadata_image import BrokerInfo, PartitionImage
from ..network.requests import Handler, RequestContext, route
from .isrs import Isrs
from .pure.catch_up import Backlog
from .pure.handover import Handover, HandoverStage, Urgency
from .pure.partition import Partition
from .pure.purgatory import Purgatory
from .replica_table import ReplicaTable

_GATHER_MS: Final = 50
"""Maximum time that a partition whose ISR has caught up waits for the other partitions of the same
PrepareHandover request."""
_CHECK_SECONDS: Final = 0.1
_STOP_WAIT_MS: Final = 3_000
"""Time for which a controlled shutdown waits for all in-sync followers to catch up. By default,
Docker kills a process after 10 s."""


class Handovers:
    """The planned changes of leader in progress, for the partitions that this broker leads."""

    def __init__(
        self,
        table: ReplicaTable,
        isrs: Isrs,
        purgatory: Purgatory,
        *,
        timeout_ms: int,
        fetch_bytes: int,
        clock: Clock,
        log: Logger,
    ) -> None:
        """`timeout_ms` is `broker.session.timeout.ms`, `fetch_bytes` `replica.fetch.max.bytes`."""
        self._table = table
        self._running = table.handovers
        self._isrs = isrs
        self._purgatory = purgatory
        self._timeout_ms = timeout_ms
        self._fetch_bytes = fetch_bytes
        self._clock = clock
        self._log = log
        self._has_zkserver = True
        self._has_work = asyncio.Event()
        self._offered: set[tuple[str, int]] | None = None
        self._overdue_ms: int | None = None
        """Time from which a shutdown stops waiting for slow followers; None before a shutdown."""
        self.handlers: dict[int, Handler] = route(PREPARE_HANDOVER, self._on_prepare)

    async def _on_prepare(
        self, context: RequestContext[PrepareHandoverResponse], request: PrepareHandoverRequest
    ) -> None:
        context.answer(await self.prepare(request))

    async def prepare(self, request: PrepareHandoverRequest) -> PrepareHandoverResponse:
        """Begin or extend handovers. Returns the partitions that are ready for a new leader.

        The call waits briefly for their followers to catch up.
        """
        # The controller lists the handovers that it no longer wants, so that appends can resume. In
        # both of its lists, an entry's first two fields are the topic and the partition.
        start_ms = self._clock.now_ms()
        for withdrawn in request.withdrawn:
            if running := self._running.get(withdrawn[:2]):
                running.on_withdrawn(start_ms)

        waiting = {wanted: self._begin(wanted, start_ms) for wanted in request.partitions}
        ready: list[Leadership] = []

        while True:
            self._step_all()
            for wanted, handover in list(waiting.items()):
                state = self._state(wanted[:2])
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

    def begin_stop(self) -> Set[tuple[str, int]]:
        """Make the handovers urgent, because the broker is shutting down.

        Returns the set of partitions whose leadership is being handed over. It is a live set, to
        which later handovers are added.
        """
        self._overdue_ms = self._clock.now_ms() + _STOP_WAIT_MS
        self._offered = set(self._running)
        return self._offered

    def awaited_offsets_count(self) -> int:
        """Return how many offsets the ISRs have yet to copy in partitions with paused writes."""
        return sum(
            max(handover.target_offset - self._state(key).replicated_end_offset, 0)
            for key, handover in self._running.items()
            if handover.stage is HandoverStage.PAUSED
        )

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
            handover = Handover(
                wanted.leader_epoch, self._state(key), self._backlog(key), now_ms, self._timeout_ms
            )
            self._running[key] = handover
            self._purgatory.on_changed(key)  # releases the batches that an older handover held
            self._has_work.set()

        handover.on_requested(now_ms)
        return handover

    def _step_all(self) -> None:
        """Advance all handovers, and remove those that have ended."""
        now_ms = self._clock.now_ms()
        abandoned_count = 0
        has_open_offers = False
        for key, handover in list(self._running.items()):
            self._step(key, handover, now_ms)
            if handover.stage is not HandoverStage.ENDED:
                continue
            del self._running[key]
            self._purgatory.on_changed(key)

            state = self._state(key)
            for replica_id in sorted(handover.left_behind & state.followers.keys()):
                self._isrs.expand(self._table.replicas[key], replica_id)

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

    def _step(self, key: tuple[str, int], handover: Handover, now_ms: int) -> None:
        state = self._state(key)
        image = self._table.image
        partition = image.partition(*key)
        was_holding = handover.holds_writes(state)
        handover.step(
            state,
            self._backlog(key),
            now_ms,
            urgency=self._urgency(partition, now_ms),
            has_zkserver=self._has_zkserver,
        )

        # Produce requests that were held during the pause can now be answered.
        if was_holding and not handover.holds_writes(state):
            self._purgatory.on_changed(key)
        if not state.is_leader or partition is None or handover.stage is HandoverStage.ENDED:
            return

        if handover.stage is HandoverStage.REVOKING:
            # The offer is a partition epoch, on which the controller's write is conditional.
            # Writing the same ISR again raises that epoch, so the controller's write fails.
            change = state.renewal()
        else:
            fit = {broker.broker_id for broker in image.brokers.values() if _can_lead(broker)}
            removed = _about_to_be_removed(partition)
            change = handover.leave_behind(state, now_ms, removed=removed, fit=fit)
        self._isrs.change(self._table.replicas[key], change)

    def _urgency(self, partition: PartitionImage | None, now_ms: int) -> Urgency:
        if self._overdue_ms is not None:
            return Urgency.OVERDUE if now_ms >= self._overdue_ms else Urgency.STOPPING
        if partition is not None and partition.assignment.is_in_progress:
            return Urgency.REQUIRED
        return Urgency.OPTIONAL

    def _state(self, key: tuple[str, int]) -> Partition:
        """Return a partition's replication state, or an empty state if its log is not open yet."""
        replica = self._table.replicas.get(key)
        return Partition() if replica is None else replica.state

    def _backlog(self, key: tuple[str, int]) -> Backlog:
        replica = self._table.replicas.get(key)
        if replica is None:
            return Backlog(log_end_offset=0, appended_bytes=0, lag_bytes=0)

        log = replica.log
        offset = replica.state.replicated_end_offset
        lag_bytes = 0
        if replica.state.is_leader and offset < log.log_end_offset:
            try:
                lag_bytes = log.segments.bytes_from(offset)
            except StorageError, OSError:
                lag_bytes = log.size_bytes  # the follower's fetch reports the damage

        fits_one_fetch = lag_bytes <= self._fetch_bytes
        return Backlog(log.log_end_offset, replica.received_bytes, lag_bytes, fits_one_fetch)


def _can_lead(broker: BrokerInfo) -> bool:
    return broker.can_store and not broker.is_stopping


def _about_to_be_removed(partition: PartitionImage) -> tuple[int, ...]:
    """Return the replicas that a reassignment removes, once all that stay are in sync."""
    is_complete = set(partition.assignment.target) <= set(partition.isr)
    return partition.removing_replicas if is_complete else ()
