"""The replicas of this broker that are damaged or do not fit the metadata, and their way back.

A damaged replica is repaired as one that has lost its records:

    found       it serves its sound batches. It waits until another replica is in sync
    lost        the broker records the loss and registers again, so no election relies on the log
    copying     another broker leads: the directory is renamed, and an empty log fetches all records
    (repaired)  the replica is in the ISR, and the renamed directory is deleted

A log that cannot be used at all, or that ends below its high watermark, counts as lost at once.

Source: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from duolog_protocol.types import TopicPartition
from duolog_runtime.logs import Logger

from ...controller.leader_election import awaited_replicas, steady_members
from ...controller.metadata_image import NO_LEADER, LogEnd, LogEnds
from .replica_table import ReplicaTable

MAX_LOG_ENDS: Final = 20_000
"""Maximum number of logs in a registration. The others follow after the elections of these."""


class ReplicaFaults:
    """Tracks the faults. `replica_roles` acts on them, and the control plane reports them."""

    def __init__(self, table: ReplicaTable, log: Logger) -> None:
        self._table = table
        self._log = log
        self.on_changed: Callable[[], object] = lambda: None
        """Called when the control plane has something to report."""
        self.damaged: dict[TopicPartition, str] = {}
        """The first error of each damaged log."""
        self.unusable: set[TopicPartition] = set()
        """Logs that get no role until the controller knows that they are incomplete."""
        self.lost: dict[TopicPartition, int] = {}
        """The last broker epoch in which each lost log counted as complete."""
        self.copying: set[TopicPartition] = set()
        self.waiting: set[TopicPartition] = set()
        """Partitions without a leader, and those whose log has a newer epoch than their state."""

    def on_damaged(self, key: TopicPartition, error: Exception, *, is_usable: bool) -> None:
        """Record damage that a read, a compaction or a recovery has found."""
        if key not in self.damaged or not (is_usable or key in self.unusable):
            self.damaged[key] = str(error)
            if not is_usable:
                self.unusable.add(key)
            self._log.error(
                "log_damaged", topic=key.topic, partition=key.partition, error=str(error)
            )
            self.on_changed()

    def on_shortened(self, key: TopicPartition, end_offset: int, high_watermark: int) -> None:
        """Record that a log has been opened without records that were acknowledged."""
        self.unusable.add(key)
        self._log.warning(
            "log_shortened",
            topic=key.topic,
            partition=key.partition,
            log_end_offset=end_offset,
            high_watermark=high_watermark,
        )
        self.on_changed()

    def forget(self, key: TopicPartition) -> None:
        """Forget a replica that is deleted or replaced."""
        self.damaged.pop(key, None)
        self.lost.pop(key, None)
        for each in (self.unusable, self.copying, self.waiting):
            each.discard(key)

    def forget_deleted_damage(self) -> None:
        """Forget the damage that retention or DeleteRecords has removed."""
        for key in self.damaged.keys() - self.lost.keys() - self.unusable:
            replica = self._table.replicas.get(key)
            places = {} if replica is None else replica.log.damage.places
            if replica is not None and places and max(places) < replica.log.log_start_offset:
                places.clear()
                del self.damaged[key]

    def is_reported(self, key: TopicPartition) -> bool:
        """Return whether the registration in the image names the loss of a log."""
        me = self._table.image.brokers.get(self._table.broker_id)
        return key in self.lost and me is not None and me.epoch > self.lost[key]

    # ---- for the control plane -----------------------------------------------------------------

    def new_losses(self) -> list[TopicPartition]:
        """Return the logs that should count as lost from now on."""
        image, me = self._table.image, self._table.broker_id
        found: list[TopicPartition] = []
        for key in sorted((self.damaged.keys() | self.unusable) - self.lost.keys()):
            state = image.partition(*key)
            if state is not None and len(state.replicas) > 1:
                others = {*steady_members(state, image.brokers)} - {me}
                if key in self.unusable or others:
                    found.append(key)
        return found

    def on_lost(self, keys: list[TopicPartition], broker_epoch: int) -> None:
        """Record that the next registration after `broker_epoch` names these logs."""
        self.lost |= dict.fromkeys(keys, broker_epoch)

    def log_ends(self) -> LogEnds:
        """Return the ends of the logs that wait for an election."""
        ends: dict[tuple[str, int], tuple[int, LogEnd]] = {}
        for key in sorted(self.waiting)[:MAX_LOG_ENDS]:
            replica, state = self._table.replicas.get(key), self._table.image.partition(*key)
            if replica is None or state is None or replica.log.is_truncating:
                continue
            end = LogEnd(replica.log.last_record_epoch, replica.log.log_end_offset)
            if key not in self.unusable:
                ends[replica.topic_id, key.partition] = state.leader_epoch, end
        return ends

    # ---- for operators -------------------------------------------------------------------------

    def waits(self) -> Iterator[tuple[TopicPartition, list[int]]]:
        """Yield each partition without a leader, and the brokers whose return would end that."""
        image = self._table.image
        for key in sorted(self.waiting):
            state = image.partition(*key)
            if state is not None and state.leader_id == NO_LEADER:
                yield key, awaited_replicas(state, image.brokers)
