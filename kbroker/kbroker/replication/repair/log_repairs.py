"""Finds the defects of logs as they are opened, and performs the repairs that are due.

The state machine in `replication.pure.replica_health` decides whether a log is patched, accepted as
it is, or set aside and copied again. This module never gives a replica a role.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, Protocol

from duolog_protocol.errors import (
    CorruptRecordError,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.executor import DiskExecutor, run_on_disk

from ...controller.pure.leader_election import isr_with_current_epoch
from ...metadata.metadata_image import PartitionImage
from ...metadata.topic_rules.topic_config import Durability, TopicConfig
from ...storage.log import Log
from ...storage.manager.log_manager import LogManager, OpenedLog
from ...storage.repair.set_aside import Cause
from ..partition_work import PartitionWork, slices
from ..pure.replica_health import Done, Effect, Found, LogDefect
from ..replica import Replica
from ..replica_table import ReplicaTable
from .replacements import Replacements
from .replica_faults import ReplicaFaults

_CLOSED: Final = Found(LogDefect.NO_LOG, "the log is closed until there is space to replace it")


class RepairLinks(Protocol):
    """The connections to other brokers that repairs need."""

    def unfollow(self, replica: Replica) -> None:
        """Stop fetching for a replica. Does nothing if it was not followed."""
        ...

    def patch(self, replica: Replica, done: Callable[[Replica, bool], None]) -> None:
        """Start to repair damaged batches, unless that is running. `done` gets the result."""
        ...


class LogRepairs:
    """Repairs damaged or incomplete logs, or replaces them with a new copy of the leader's.

    It runs within `ReplicaRoles.apply_image`, so no repair overlaps a change of the metadata.
    """

    def __init__(
        self,
        table: ReplicaTable,
        logs: LogManager,
        disk: DiskExecutor,
        *,
        work: PartitionWork,
        faults: ReplicaFaults,
        replacements: Replacements,
        replication: RepairLinks | None,
        remove: Callable[[TopicPartition], Log | None],
    ) -> None:
        """`remove` stops a replica from leading or following, forgets it, and returns its log."""
        self._table = table
        self._replicas = table.replicas
        self._logs = logs
        self._disk = disk
        self._work = work
        self._faults = faults
        self._replacements = replacements
        self._replication = replication
        self._remove = remove

    async def perform_due(self) -> set[str]:
        """Run the repairs that damaged or incomplete logs need under the current metadata.

        A state machine for each replica (`_faults`) chooses the repair. Returns the topics whose
        replicas the caller must reopen, or make leaders or followers again.
        """
        # A replica with a defect worse than invalid batches must stop fetching, or it could join
        # the ISR.
        unusable = [key for key, health in self._faults.healths.items() if not health.may_take_role]
        for key in sorted(unusable):
            replica = self._replicas.get(key)
            if replica is not None and replica.log.offline:
                # A log that has gone offline cannot be read any more, so it is closed as well.
                self._remove(key)
                await run_on_disk(self._disk, replica.log.abandon)

                # The high watermark is saved, so that the offsets of lost records aren't reused.
                self._logs.lost_offsets.note(
                    replica.topic_id, key.partition, replica.state.high_watermark
                )
                await run_on_disk(self._disk, self._logs.save_lost_offsets)
            elif replica is not None and self._replication is not None:
                self._replication.unfollow(replica)

        # PATCH overwrites invalid batches with those of another replica. RESUME accepts a log as it
        # is. SET_ASIDE renames it, so that an empty log can copy the leader's.
        due = self._faults.due_effects()
        for key in [key for key, effect in due if effect is Effect.PATCH]:
            if self._replication is None:
                # Without connections to other brokers, the patch fails at once.
                self._faults.on_patched(self._replicas[key], False)
            else:
                self._replication.patch(self._replicas[key], self._faults.on_patched)
        await self._resume([key for key, effect in due if effect is Effect.RESUME])
        for keys in slices([key for key, effect in due if effect is Effect.SET_ASIDE]):
            await self._set_aside(keys)
        return {key.topic for key in unusable}

    async def _resume(self, keys: list[TopicPartition]) -> None:
        """Accept these logs as they are, although records are missing, so that they serve again.

        Their checkpointed high watermarks and log start offsets are adjusted to match.
        """
        logs = {key: self._replicas[key].log for key in keys}
        ends = {
            key: min(log.log_end_offset, self._logs.high_watermark(key))
            for key, log in logs.items()
        }
        if await self._lower_high_watermarks(ends):
            for key, log in logs.items():
                if log.missing_from is not None:
                    log.accept_missing_start()
                    self._logs.save_log_start(log)
                self._faults.step(key, Done.RESUMED)

    async def _set_aside(self, keys: list[TopicPartition]) -> None:
        """Rename and keep defective logs, so that their replicas can fetch everything again."""
        # A log that has only missed tombstones (TOO_OLD) is intact. `prepare` marks it so that it
        # can be put back if it wins an election before the new copy is complete.
        intact = {
            key: self._replicas[key]
            for key in keys
            if key in self._replicas and self._faults.health(key).defects is LogDefect.TOO_OLD
        }
        logs = {key: self._remove(key) for key in keys if key in self._replicas}
        outdated = {key for key in keys if LogDefect.OUTDATED in self._faults.health(key).defects}
        emptied: list[TopicPartition] = []

        # Marking the logs as closed keeps them from reopening if the disk is too full to go on.
        for key in keys:
            self._faults.step(key, _CLOSED)

        def set_one_aside(key: TopicPartition) -> None:
            if key in intact:
                self._replacements.prepare(intact[key])

            # The cause later helps decide whether the renamed log may be deleted. DROPPED means
            # that the partition has continued without some of its records. DAMAGED means that the
            # leader is expected to have them all.
            cause = Cause.DROPPED if key in outdated else Cause.DAMAGED
            self._logs.set_log_aside(key, logs.get(key), cause)
            emptied.append(key)

        # This runs in the disk thread, and stops at the first log for which there is no room. The
        # old checkpoints must not apply to the new, empty logs.
        await self._work.while_room(keys, set_one_aside)
        await run_on_disk(self._disk, partial(self._logs.forget_checkpoints, emptied))
        for key in emptied:
            self._faults.step(key, Done.EMPTIED)

    def on_opened(
        self, key: TopicPartition, opened: OpenedLog, partition: PartitionImage, config: TopicConfig
    ) -> None:
        """Report the defects that the recovery of a log has found, and watch for new damage."""
        for defect, reason in self._defects_of(key, opened, partition, config):
            self._faults.on_found(key, defect, reason)
        opened.log.damage.on_found = partial(self._on_damaged, key, opened.log)

    async def accept_short_logs(self, opened: Mapping[TopicPartition, OpenedLog]) -> None:
        """Lower each checkpointed high watermark that is past the end of its newly opened log.

        Logs that must be repaired before they may lead or fetch are skipped.
        """
        ends: dict[TopicPartition, int] = {}
        for key, opened_log in opened.items():
            is_short = opened_log.log.log_end_offset < self._logs.high_watermark(key)
            if is_short and self._faults.health(key).may_take_role:
                ends[key] = opened_log.log.log_end_offset
        await self._lower_high_watermarks(ends)

    def _defects_of(
        self, key: TopicPartition, opened: OpenedLog, partition: PartitionImage, config: TopicConfig
    ) -> Iterator[tuple[LogDefect, object]]:
        """Yield the defects of a log that has just been opened, with their reasons.

        BATCH means an invalid batch, START and END that the oldest or newest records are missing,
        and OUTDATED that the log may have records that the leader lacks.
        """
        log = opened.log
        high_watermark = self._logs.high_watermark(key)
        for error in log.damage.places.values():
            yield LogDefect.BATCH, error
        if log.missing_from is not None:
            offsets = f"{log.missing_from} to {log.log_start_offset - 1}"
            yield LogDefect.START, f"the segments with the offsets {offsets} are missing"

        # The other defects matter only if another replica could have a better log.
        if len(partition.replicas) == 1:
            return

        # Recovery has cut the log off at damage, although synced records followed.
        if opened.loss is not None:
            yield LogDefect.END, opened.loss

        # A log that syncs before it acknowledges must reach its checkpointed high watermark. Other
        # logs may lose their end in a power failure, which the broker reports when it registers.
        if log.log_end_offset < high_watermark and config.durability is Durability.FSYNC:
            yield LogDefect.END, f"the log ends at {log.log_end_offset}, before {high_watermark}"

        # `is_ahead` means that zkserver was restored from a backup older than this directory. If
        # the partition already has a live leader that has not restarted since its election, it has
        # continued without this log.
        is_led = partition.leader_id in isr_with_current_epoch(
            partition, self._table.image.live_brokers
        )
        if self._logs.is_ahead and is_led and log.size_bytes:
            # Both histories can have used the same leader epoch for different records.
            yield LogDefect.OUTDATED, "the partition was resumed from older zkserver metadata"

    async def _lower_high_watermarks(self, ends: Mapping[TopicPartition, int]) -> bool:
        """Lower checkpointed high watermarks with one write. Returns false if the disk is full."""
        named_in_log = [min(ends)] if ends else []
        return await self._work.while_room(
            named_in_log, lambda _: self._logs.lower_high_watermarks(ends)
        )

    def _on_damaged(self, key: TopicPartition, log: Log, error: CorruptRecordError) -> None:
        self._faults.on_found(
            key, LogDefect.BATCH if log.offline is None else LogDefect.NO_LOG, error
        )
