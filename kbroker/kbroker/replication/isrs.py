"""Shrinks and expands the ISRs of the partitions that this broker leads.

The module `pure.partition` decides each change. Source: Kafka `Partition.maybeShrinkIsr`.
"""

from collections.abc import Callable

from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..controller.pure.lifecycle import BrokerStage
from .pure.partition import IsrChange
from .pure.purgatory import Purgatory
from .replica import Replica
from .replica_table import ReplicaTable


class Isrs:
    """Adds followers to ISRs and removes them, and counts the changes."""

    def __init__(
        self,
        table: ReplicaTable,
        purgatory: Purgatory,
        write: Callable[[Replica, IsrChange], None] | None,
        *,
        clock: Clock,
        log: Logger,
        max_lag_ms: int,
    ) -> None:
        """`write` saves an ISR change and then calls `on_written`. If None, ISRs never change."""
        self._table = table
        self._purgatory = purgatory
        self._write = write
        self._clock = clock
        self._log = log
        self._max_lag_ms = max_lag_ms
        self.shrinks_count = 0
        self.expansions_count = 0

    def expand_all(self, replica_id: int) -> None:
        """Add a follower to the ISR of every partition in which it has caught up."""
        for replica in self._table.replicas.values():
            state = replica.state
            if replica_id in state.followers and replica_id not in state.isr:
                self.expand(replica, replica_id)

    def expand(self, replica: Replica, replica_id: int) -> None:
        """Add a follower to the ISR of one partition if it has caught up."""
        if replica_id in replica.state.isr:
            return

        handover = self._table.handovers.get(replica.key)
        if handover is not None and replica_id in handover.left_behind:
            return

        # A follower that cannot store records would stall writes, so it joins only an ISR that is
        # too small without it.
        follower = self._table.image.brokers.get(replica_id)
        if follower is not None and not follower.can_store and replica.state.has_min_isr:
            return
        if self._has_lost_records(replica, replica_id):
            return

        epoch = None if follower is None or follower.is_stopping else follower.epoch
        change = replica.state.expansion(
            replica_id, epoch, replica.log.log_end_offset, self._clock.now_ms(), self._max_lag_ms
        )
        self.change(replica, change)

    def _has_lost_records(self, replica: Replica, replica_id: int) -> bool:
        """Return whether a follower has old records that the leader has lost.

        The follower must save these records before it joins the ISR. Otherwise the partition would
        look fully replicated while that repair is still pending.
        """
        state = self._table.image.partition(*replica.key)
        follower = replica.state.followers.get(replica_id)
        if state is None or follower is None or not state.lost_below:
            return False
        return follower.log_start_offset < min(state.lost_below, replica.log.log_start_offset)

    def shrink_all(self) -> None:
        """Remove lagging followers from the ISRs of all partitions that this broker leads."""
        for replica in self._table.replicas.values():
            if replica.state.followers:
                self._shrink(replica)

    def _shrink(self, replica: Replica) -> None:
        change = replica.state.shrinkage(
            replica.log.log_end_offset,
            self._clock.now_ms(),
            self._max_lag_ms,
            self._registered_epochs(),
        )
        self.change(replica, change)

    def _registered_epochs(self) -> dict[int, int]:
        return {broker.broker_id: broker.epoch for broker in self._table.image.brokers.values()}

    def change(self, replica: Replica, change: IsrChange | None) -> None:
        """Start to write an ISR change, unless it is None or this broker is not registered."""
        is_registered = self._table.lifecycle.stage is BrokerStage.SERVING
        if change is not None and self._write is not None and is_registered:
            replica.state.begin_change(change)
            self._write(replica, change)

    def to_write(self, replica: Replica, change: IsrChange) -> tuple[int, ...]:
        """Return the members of the ISR to write for a change, on its first attempt or a retry.

        A follower that stops, or has restarted since the decision to add it, is omitted (KIP-903).
        """
        brokers = self._table.image.brokers.values()
        epochs = {broker.broker_id: broker.epoch for broker in brokers if not broker.is_stopping}
        return replica.state.eligible(change, epochs)

    def on_written(
        self, replica: Replica, change: IsrChange, isr: tuple[int, ...], partition_epoch: int
    ) -> None:
        """Apply an ISR change that zkserver has stored, and start the next one if it is due."""
        before = replica.state.isr
        if replica.state.pending_change is change:
            replica.state.end_change(change, isr, partition_epoch)
            self._purgatory.on_changed(replica.key)

            self.shrinks_count += len(isr) < len(before)
            self.expansions_count += len(isr) > len(before)
            topic, partition = replica.key
            self._log.info("isr_changed", topic=topic, partition=partition, isr=isr, before=before)

            # Only one change is written at a time, so the next one may be due already.
            self._shrink(replica)
            for replica_id in replica.state.followers:
                self.expand(replica, replica_id)
