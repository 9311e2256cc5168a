"""Replaces outdated compacted logs, and keeps each one until its replacement is complete.

A part of a compacted log is not an earlier state of its topic: it can lack any key. So a replica
that fetches its log again keeps the old one as a *fallback* (see `storage.repair.fallback`).

    event                                   effect
    the log predates an unclean election    it becomes the fallback, and an empty log fetches
    the partition has no leader             the broker reports the end of the fallback
    the replica wins an unclean election    the fallback is put back; the new log is set aside
    the replica is in the ISR               the fallback becomes an ordinary set-aside copy

In the last case, the records that the election has given up move into a copy of their own, which an
operator may want to restore. The module `set_aside_upkeep` deletes the rest after a comparison.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from duolog_protocol.errors import StorageError
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ...metadata.metadata_image import LogEnd, PartitionImage
from ...metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ...storage.log import Log
from ...storage.manager.log_manager import LogManager
from ...storage.repair import fallback
from ...storage.repair.set_aside import Cause, Copy
from ..partition_work import PartitionWork, slices
from ..pure.divergence import common_end
from ..pure.purge_rules import PREDATES_ELECTION
from ..pure.replica_health import Role
from ..purge_offsets import has_purge_offset
from ..replica import Replica
from ..replica_table import ReplicaTable
from .replica_faults import ReplicaFaults

MAX_DOUBLED_BYTES: Final = 256 * 1024 * 1024
"""Total size of the compacted logs that are fetched again from one leader at a time. Each needs
disk space twice, so further logs wait."""


class Replacements:
    """Fetches outdated compacted logs again, and keeps each old log until the new one is in sync.

    The coroutines run within `ReplicaRoles.apply_image`, which opens the logs afterwards.
    """

    def __init__(
        self,
        table: ReplicaTable,
        logs: LogManager,
        *,
        work: PartitionWork,
        faults: ReplicaFaults,
        remove: Callable[[TopicPartition], Log | None],
        log: Logger,
    ) -> None:
        """`remove` stops a replica from leading or following, and removes it from memory."""
        self._table = table
        self._logs = logs
        self._work = work
        self._faults = faults
        self._remove = remove
        self._log = log
        self._waiting: dict[Replica, int] = {}
        """The followers that wait to fetch their whole log again, each with the leader epoch in
        which it stopped fetching."""
        self._fallbacks: dict[TopicPartition, Copy] = {}
        """The old logs that are kept while their replacements are fetched, as of the last metadata
        update."""
        self._releasing: set[str] = set()
        """Directory names of the old logs that are being released, now that the new ones are in
        sync."""

    def request(self, key: TopicPartition) -> None:
        """Queue a follower to fetch its whole log again. It is outside the ISR, and paused."""
        replica = self._table.replicas[key]
        self._waiting[replica] = replica.state.leader_epoch
        self._faults.request_round()

    def on_image(self) -> None:
        """Apply new metadata: once a log that was fetched again is in sync, retire its old log.

        The old log is then no longer a candidate in unclean elections, and may be deleted later.
        """
        self._fallbacks = self._find_fallbacks()
        for key in list(self._fallbacks):
            self._release_if_complete(key)
        self._faults.note_fallbacks(self._competing_ends())

    def _find_fallbacks(self) -> dict[TopicPartition, Copy]:
        fallbacks = {}
        for copy in self._logs.set_aside.copies.values():
            if copy.fallback is None or copy.name in self._releasing:
                continue
            topic = self._table.image.topic_with_id(copy.topic_id, copy.topic)
            state = None if topic is None else topic.partitions.get(copy.partition)
            if topic is not None and state is not None and self._table.broker_id in state.replicas:
                fallbacks[TopicPartition(topic.name, copy.partition)] = copy
        return fallbacks

    def _state(self, key: TopicPartition) -> PartitionImage:
        return self._table.image.topics[key.topic].partitions[key.partition]

    # ---- starting over -------------------------------------------------------------------------

    async def start_due(self) -> set[str]:
        """Rename the outdated logs whose turn has come, so that they are fetched from scratch.

        Returns the topics for which the caller must open new, empty logs.
        """
        due = self._due()
        for keys in slices(due):
            await self._start_over(keys)
        return {key.topic for key in due}

    def _due(self) -> list[TopicPartition]:
        """Return the queued partitions that may now start to fetch their whole logs again.

        Each keeps its old log on disk meanwhile, so `MAX_DOUBLED_BYTES` limits how many start.
        """
        doubled_bytes: Counter[int] = Counter()
        for key, copy in self._fallbacks.items():
            doubled_bytes[self._state(key).leader_id] += copy.size_bytes

        due = []
        for replica, leader_epoch in list(self._waiting.items()):
            key = replica.key
            if not self._still_follows(replica, leader_epoch):
                del self._waiting[replica]
                continue
            leader_id = replica.state.leader.leader_id
            is_urgent = key.topic in INTERNAL_TOPICS or key in self._fallbacks
            if doubled_bytes[leader_id] < MAX_DOUBLED_BYTES or is_urgent:
                doubled_bytes[leader_id] += replica.log.size_bytes
                due.append(key)
        return due

    def _still_follows(self, replica: Replica, leader_epoch: int) -> bool:
        state = self._table.image.partition(*replica.key)
        is_open = self._table.replicas.get(replica.key) is replica
        return is_open and state is not None and state.leader_epoch == leader_epoch

    async def _start_over(self, keys: list[TopicPartition]) -> None:
        """Rename compacted logs that predate an unclean election, so that they are fetched again.

        Truncating is not enough: compaction may have removed a record in favor of a later one that
        the election has dropped.

        The caller opens the new, empty logs afterwards. `while_room` runs a function for each
        partition in the disk thread, and stops if the disk is full. The remaining replicas keep
        their old logs, and try again later.
        """
        prepared: list[TopicPartition] = []
        emptied: list[TopicPartition] = []

        # A partial copy of a compacted log can lack any key. So each old log is first marked on
        # disk as a fallback, which is put back if it wins an election before the copy is complete.
        def prepare_one(key: TopicPartition) -> None:
            self.prepare(self._table.replicas[key])
            prepared.append(key)

        await self._work.while_room(keys, prepare_one)

        # The replicas must be out of service before their directories are renamed.
        logs = {key: self._remove(key) for key in prepared}
        for topic, partition in prepared:
            self._log.warning(
                "log_outdated", topic=topic, partition=partition, reason=PREDATES_ELECTION
            )

        # Once its directory is renamed, the partition gets an empty log, to which the old
        # checkpoints and defects don't apply.
        def set_one_aside(key: TopicPartition) -> None:
            # The log is intact, but the label DAMAGED lets it be deleted once the new log proves to
            # have its records. Those that the election has dropped are split off before that.
            self._logs.set_log_aside(key, logs[key], Cause.DAMAGED)
            emptied.append(key)

        await self._work.while_room(prepared, set_one_aside)
        forget = partial(self._logs.forget_checkpoints, emptied)
        await run_on_disk(self._logs.workers.upkeep, forget)
        for key in emptied:
            self._faults.forget(key)

    def prepare(self, replica: Replica) -> None:
        """Prepare an outdated log to be kept while the replica fetches a new one.

        This notes on disk that the old log must be restored if the replica wins an unclean election
        before the new log is in sync. The call blocks. Raises OSError.
        """
        # If there is a fallback already, this log is only an unfinished replacement.
        if replica.key not in self._fallbacks:
            fallback.prepare(replica.log, replica.state.high_watermark)

    # ---- elections -----------------------------------------------------------------------------

    def _competing_ends(self) -> dict[TopicPartition, LogEnd]:
        """Return the log ends with which replicas that are fetching again enter unclean elections.

        Such a replica reports the end of the old log that it has kept, not that of the new one.
        """
        own_id = self._table.broker_id
        ends = {}
        for key, copy in self._fallbacks.items():
            assert copy.fallback is not None, copy
            state = self._state(key)
            may_win_cleanly = (
                own_id in state.isr or own_id in dict(state.eligible) or self._logs.is_ahead
            )
            if not may_win_cleanly:
                ends[key] = LogEnd(copy.fallback.last_epoch, copy.fallback.end_offset)
        return ends

    def _has_just_won(self, replica: Replica) -> bool:
        """Return whether a replica has won an unclean election, and has not led since."""
        state = self._state(replica.key)
        log = replica.log
        if state.leader_id != self._table.broker_id or replica.state.is_leader:
            return False
        if state.leader_epoch != state.unclean_epoch and not has_purge_offset(log):
            return False

        # A broker that restarts before it leads is elected again, in a later epoch.
        has_matched = log.compactor.purge.matched_epoch == state.unclean_epoch
        return not has_matched and log.last_record_epoch < state.unclean_epoch

    def winners(self, keys: list[TopicPartition]) -> list[TopicPartition]:
        """Return the partitions that have won an unclean election while fetching their logs again.

        Their new logs are incomplete, so the old logs must be restored.
        """
        replicas = self._table.replicas
        unfinished = [key for key in keys if key in self._fallbacks and key in replicas]
        return [key for key in unfinished if self._has_just_won(replicas[key])]

    async def put_back(self, keys: list[TopicPartition]) -> bool:
        """Restore these partitions' old logs, in place of the new ones that are partly fetched.

        Returns false if the disk is full.
        """
        names = {key: self._fallbacks.pop(key).name for key in keys}
        unfinished = {key: self._remove(key) for key in keys}
        for key in keys:
            self._faults.forget(key)

        def put_one_back(key: TopicPartition) -> None:
            self._logs.put_back(key, unfinished[key], names[key])

        return await self._work.while_room(keys, put_one_back)

    # ---- complete replacements -----------------------------------------------------------------

    def _release_if_complete(self, key: TopicPartition) -> None:
        replica = self._table.replicas.get(key)
        if replica is None or self._has_just_won(replica):
            return
        if self._faults.role(self._state(key)) not in (Role.OUTSIDE, Role.UNDECIDED):
            self._release(replica, self._fallbacks.pop(key))

    def _release(self, replica: Replica, copy: Copy) -> None:
        """Stop keeping an old log for elections, now that its replacement is in sync.

        `copy` is the old log, which was renamed when the replica began to fetch everything again.
        Until now it was the fallback, to be put back if the replica won an unclean election. From
        now on, it may be deleted once a comparison shows that the new log has its records.
        """
        log = replica.log
        set_aside = self._logs.set_aside
        old = copy.fallback
        assert old is not None, copy
        predates_election = old.last_epoch < self._state(replica.key).unclean_epoch

        # `release` runs in the disk thread, so it gets the log's state as of now.
        end_offset = log.log_end_offset
        epochs = log.epochs.entries
        sync_replacement = fallback.syncing(log)

        def release() -> None:
            # An unclean election has dropped the records after the point where the two logs
            # diverge. They move into a copy of their own, which an operator may want to restore.
            dropped_offset = old.end_offset
            if predates_election:
                old_epochs = fallback.epochs_of(set_aside, copy)
                dropped_offset = common_end(old_epochs, old.end_offset, epochs, end_offset)

            # The old log may be given up only once its replacement is durable.
            with self._logs.failures.recording_failed_syncs():
                sync_replacement()
                set_aside.release(copy.name, max(dropped_offset, old.start_offset))

        def released(_result: None, error: BaseException | None) -> None:
            self._releasing.discard(copy.name)
            if error is not None:
                self._logs.failures.on_background_error("set_aside_not_checked", error)

        # This keeps the next metadata update from treating the old log as a fallback again.
        self._releasing.add(copy.name)
        with suppress(StorageError):  # raised if the thread is already closed
            self._logs.workers.upkeep.submit(release, released)
