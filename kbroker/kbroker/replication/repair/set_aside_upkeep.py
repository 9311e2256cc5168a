"""Deletes the records that repairs have moved out of logs, once they are redundant or expired.

A *set-aside copy* is a directory with records that the broker has moved out of a log during a
repair, instead of deleting them. When the partition's replica is healthy and in sync again, this
module compares the copy with the log, once after each start of the broker. The module
`storage.repair.set_aside_rules` then decides: the copy is deleted if the log has all its records,
or after the topic's retention time.
"""

from functools import partial
from typing import Final

from duolog_protocol.errors import ConfigError, StorageError
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.steps import Steps, blocking, guarded, start_steps
from duolog_runtime.logs import Logger

from ...metadata.topic_rules.topic_config import TopicConfig
from ...storage.maintenance import LogJob
from ...storage.manager.log_manager import LogManager
from ...storage.removal import Reason
from ...storage.repair.comparison import Served, missing_records
from ...storage.repair.set_aside import Cause, Copy
from ...storage.repair.set_aside_rules import may_delete
from ...storage.retention import UNLIMITED
from ..pure.replica_health import HEALTHY, Role
from ..replica import Replica
from ..replica_table import ReplicaTable, config_of
from .replica_faults import ReplicaFaults

IDLE_CHECK_MS: Final = 5_000
"""Interval between checks of the set-aside records, while none waits to be compared with its
log."""


class SetAsideUpkeep:
    """Deletes set-aside records once they have expired, or the live log has them too.

    Records are set aside when a repair moves them to another directory instead of deleting them.
    All methods run in the event loop; the files are read in the upkeep thread.
    """

    def __init__(
        self,
        table: ReplicaTable,
        faults: ReplicaFaults,
        logs: LogManager,
        topic_defaults: TopicConfig,
        *,
        clock: Clock,
        log: Logger,
    ) -> None:
        self._table = table
        self._faults = faults
        self._logs = logs
        self._topic_defaults = topic_defaults
        self._clock = clock
        self._log = log
        self.missing: dict[Copy, int] = {}
        """For each set-aside directory that was compared: how many of its records the log lacks."""
        self._ends_in_sync: dict[str, int] = {}
        self._unreadable: set[str] = set()
        self._is_running = False
        self._checked: object = None
        """The set-aside directories at the last check; None if a comparison must be retried."""
        self._next_check_ms = 0
        self._may_expire = False

    def check(self, *, may_expire: bool = True) -> None:
        """Start a background check for records saved by repairs that can now be deleted.

        Does nothing if no check is due, or one is running. Without `may_expire`, no records are
        deleted for their age.
        """
        self._may_expire = may_expire
        copies = self._logs.set_aside.copies
        now_ms = self._clock.now_ms()
        is_due = copies is not self._checked or now_ms >= self._next_check_ms
        if copies and is_due and not self._is_running:
            self._is_running = True
            self._next_check_ms = now_ms + IDLE_CHECK_MS
            steps = guarded(self._check_all(), lambda: not self._logs.deletions.is_stopped)
            start_steps(steps, self._logs.workers.upkeep)

    def cause_of(self, copy: Copy) -> Cause:
        """Return the reason why the records in the directory `copy` were moved out of their log.

        If their topic has since been replaced by one of the same name, the reason becomes
        UNASSIGNED, because they must not be compared with the new topic's records.
        """
        topic = self._table.image.topics.get(copy.topic)
        is_replaced = topic is not None and copy.topic_id not in (None, topic.topic_id)
        return Cause.UNASSIGNED if is_replaced and copy.cause is not Cause.STRAY else copy.cause

    def _check_all(self) -> Steps[None]:
        set_aside = self._logs.set_aside
        try:
            yield from blocking(set_aside.load)
            for name in self._ends_in_sync.keys() - set_aside.copies.keys():
                del self._ends_in_sync[name]
            present = {*set_aside.copies.values()}
            self.missing = {copy: count for copy, count in self.missing.items() if copy in present}
            self._checked = set_aside.copies
            for copy in set_aside.copies.values():
                if reason := (yield from self._reason_to_delete(copy)):
                    assert self._may_expire or reason is not Reason.RETENTION_TIME, copy.name
                    yield from blocking(partial(self._logs.delete_copy, copy.name, reason))
        except (OSError, StorageError) as error:
            self._logs.failures.on_background_error("set_aside_not_checked", error)
        finally:
            self._is_running = False

    def _reason_to_delete(self, copy: Copy) -> Steps[Reason | None]:
        if not copy.size_bytes:
            return Reason.EMPTY if copy.is_new else None
        replica = self._replica_of(copy) if copy.fallback is None else None
        if replica is not None and copy not in self.missing and copy.name not in self._unreadable:
            steps = self._compare(copy, replica)
            missing_count = yield from replica.log.maintenance.run(LogJob.COMPARISON, steps)
            if missing_count is None:
                self._checked = None
            else:
                self.missing[copy] = missing_count
        return may_delete(
            missing_count=self.missing.get(copy),
            age_ms=self._clock.wall_ms() - copy.set_aside_ms,
            retention_ms=self._retention_ms(copy) if self._may_expire else UNLIMITED,
        )

    def _retention_ms(self, copy: Copy) -> int:
        topic = self._table.image.topic_with_id(copy.topic_id, copy.topic)
        try:
            config = None if topic is None else config_of(topic, self._topic_defaults)
        except ConfigError:
            return UNLIMITED
        return config.retention_ms if config is not None and config.has_retention else UNLIMITED

    def _compare(self, copy: Copy, replica: Replica) -> Steps[int | None]:
        """Count the records in the directory `copy` that the replica's current log lacks.

        Returns None if they cannot be compared now, for example because the replica is not in sync.
        """
        if (served := self._served(copy, replica)) is None:
            return None

        log = replica.log
        set_aside = self._logs.set_aside
        generation = log.unsynced.generation
        try:
            missing_count = yield from missing_records(
                set_aside.files, set_aside.path_of(copy.name), served, copy.deleted_below
            )
        except FileNotFoundError:
            return None  # retention or a command has deleted a file
        except OSError as error:  # a damaged copy can be on damaged sectors
            self._unreadable.add(copy.name)
            self._log.warning("set_aside_not_compared", directory=copy.name, error=str(error))
            return None
        return missing_count if log.unsynced.generation == generation else None

    def _replica_of(self, copy: Copy) -> Replica | None:
        topic = self._table.image.topic_with_id(copy.topic_id, copy.topic)
        replica = None if topic is None else self._table.replicas.get((topic.name, copy.partition))
        return replica if replica is not None and replica.topic_id == copy.topic_id else None

    def _served(self, copy: Copy, replica: Replica) -> Served | None:
        """Describe the live log, for the comparison that decides whether `copy` can be deleted.

        A copy is a directory of records that a repair has moved out of the log. It is redundant if
        the log has each of those records, or lacks it for a harmless reason: it was deleted on
        purpose (`deleted`), compacted away (`epochs`), or never acknowledged (`settled_epochs`).

        Returns None until the replica is healthy and in sync, and its log is synced to disk.
        """
        log = replica.log
        state = self._table.image.partition(*replica.key)
        if state is None or self._faults.health(replica.key) != HEALTHY:
            return None

        # The replica must be in sync, and must have taken up its role in the current leader epoch.
        role = self._faults.role(state)
        if (
            role in (Role.OUTSIDE, Role.UNDECIDED)
            or replica.state.leader_epoch != state.leader_epoch
        ):
            return None

        # A replica in sync has all committed records, but they replace the copy only once they are
        # durable. The end is noted once, because a busy log is never synced up to its current end.
        needed_offset = self._ends_in_sync.setdefault(copy.name, log.log_end_offset)
        if log.durable_end_offset < min(needed_offset, log.log_end_offset):
            self._logs.syncs.sync_for_upkeep(log)
            return None

        # A copy that was set aside for damage has the same history as the log, so deletion explains
        # a record below the log's start, unless an elected leader had lost it (`lost_below`). Any
        # other copy has diverged, and only identical batches count.
        is_same_history = copy.cause is Cause.DAMAGED
        start_offset = log.log_start_offset

        # Compaction explains a gap only if the log was fetched again from another replica. In a
        # sole replica, the gap may be the damage itself.
        was_fetched_again = is_same_history and role is not Role.ONLY_REPLICA

        # A leader epoch is settled if it has ended and no election since could have lost records,
        # so the log has all its acknowledged records. The risky elections are the unclean ones, and
        # the unproven ones, which had to trust a log after a kill, a loss or a restore. This
        # reasoning holds only if this process made the copy (`is_new`), because a restore of
        # zkserver can hide an unclean election.
        is_settled = copy.is_new and was_fetched_again
        first_epoch = max(state.unclean_epoch, state.unproven_epoch)
        return Served(
            log.directory,
            deleted=range(state.lost_below if is_same_history else start_offset, start_offset),
            end_offset=log.durable_end_offset,
            epochs=log.epochs.entries if log.config.compaction and was_fetched_again else None,
            settled_epochs=range(first_epoch, state.leader_epoch if is_settled else 0),
            unclean_epoch=state.unclean_epoch,
        )
