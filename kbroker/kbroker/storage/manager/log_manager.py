"""Manages the log directory: its lock and owner, the directory of each log, and the checkpoints.

Other modules of this package do the remaining work. The module `group_commit` syncs the logs, and
the module `deletions` applies retention and truncations. The module `space` tracks whether the disk
is full, and the module `failures` handles all other disk errors. The module `checkpoint_schedule`
writes the checkpoints of single logs.

Source: Kafka `LogManager`.
"""

import errno
import random
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Final

from duolog_protocol.errors import (
    DataDirectoryError,
    DiskFullError,
    StorageError,
)
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor, run_on_disk
from duolog_runtime.disk.file_pool import FilePool, default_pool_size
from duolog_runtime.disk.files import LOCK_REMEDY, DirectoryLockedError, File, Files, make_directory
from duolog_runtime.logs import Logger

from ...metadata.topic_rules.topic_config import TopicConfig
from ...metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ...produce.producer_state import ProducerStates
from .. import removal
from ..directory import journal
from ..directory.identity import Label, LabelDefect, read_label
from ..directory.loss_history import LossHistory
from ..directory.text_files import (
    CheckpointFormatError,
    LogDirCheckpoints,
    MetaProperties,
    read_partition_metadata,
    take_clean_shutdown,
    write_clean_shutdown,
    write_partition_metadata,
)
from ..file_names import LOG_SUFFIX, PARTITION_METADATA_FILE, file_name, own_files, segment_bases
from ..flush import sync_if_present
from ..log import Log
from ..log_types import NO_ROOM, unless_no_room
from ..memory_tail import TailBudget
from ..recovery import RecoveryReport, create_log, finish_recovery, open_log
from ..removal import DELETED_DIRECTORY_SUFFIX, Reason
from ..repair import fallback
from ..repair.lost_offsets import (
    EndFacts,
    LostOffsets,
    end_of_segments,
    has_filled_segment,
    highest_named_offset,
    proven_end,
)
from ..repair.set_aside import Cause, Copy, SetAside, other_name
from ..scan import ReadProgress
from .checkpoint_schedule import Checkpointer
from .deletions import Deletions
from .directory_owner import checked_owner, claim, partitions_in
from .failures import FAILED_SYNC_FILE, LOCK_FILE, Failures
from .group_commit import GroupCommit
from .interfaces import LogDirectoryListener, Scheduler
from .leftovers import Leftovers
from .log_settings import log_config
from .metadata_file import read_metadata_copy
from .opening_syncs import OpeningSyncs
from .space import DiskSpace
from .workers import Workers

MAX_LOGS_WITHOUT_FILES: Final = 4
"""Maximum number of empty logs that get their files only at their first append, not counting
internal topics. That append runs in the event loop, and one request can append to all of them."""


class OpenedLog(NamedTuple):
    """A log that `open_or_create` has opened."""

    log: Log
    producers: ProducerStates
    loss: str | None = None
    """Why the log has lost its newest records; None if it is complete."""


class LogManager:
    """All logs of the log directory.

    Methods that are described as blocking run in `workers.upkeep`, the others in the event loop.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        disk: DiskExecutor,
        *,
        listener: LogDirectoryListener,
        scheduler: Scheduler,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        memory_tail_bytes: int,
        memory_tails_bytes: int,
        max_producer_ids: int,
        new_worker: Callable[[str], DiskExecutor] | None = None,
        journal_bytes: int = 0,
        max_open_files: int = 0,
        reserve_bytes: int = 0,
    ) -> None:
        """Prepare the manager; `open_directory` then opens the log directory.

        `new_worker` creates a named executor for each kind of blocking work. Without it, all such
        work runs on `disk`.
        """
        self.directory = directory
        self.logs: dict[TopicPartition, Log] = {}
        self.label_defects: dict[TopicPartition, LabelDefect] = {}
        """The logs that could not be opened because their `partition.metadata` is wrong."""
        self.files = FilePool(files, max_open_files or default_pool_size())
        self.workers = Workers.separate(new_worker) if new_worker else Workers.shared(disk)
        self.space = DiskSpace(
            files, directory, reserve_bytes, self.workers.search, log, listener.on_space_changed
        )
        self.files.make_room = self.space.make_room
        self.failures = failures = Failures(self.files, directory, log, listener)
        self.syncs = GroupCommit(
            failures,
            self.workers,
            journal_bytes=journal_bytes,
            clock=clock,
            scheduler=scheduler,
            rng=rng,
            may_journal=lambda: not self.space.is_full,
        )
        self.deletions = Deletions(self.logs, self.workers.upkeep, failures, clock=clock, log=log)
        self.checkpointer = Checkpointer(
            self.logs, self.workers.upkeep, syncs=self.syncs, space=self.space, failures=failures
        )
        self.opening_syncs = OpeningSyncs(self.workers, failures)
        self.recovering: tuple[TopicPartition, ReadProgress] | None = None
        """The partition whose existing log is being opened, and the progress of its recovery."""
        self.just_opened: set[TopicPartition] = set()
        """The logs that `open_or_create` has returned, but that were not passed to `add` yet."""
        self.set_aside = SetAside(self.files, directory, clock.wall_ms, self._on_set_aside)
        self._disk = disk
        self._clock = clock
        self._rng = rng
        self._log = log
        self._memory_tail_bytes = memory_tail_bytes
        self.tails = TailBudget(memory_tails_bytes)
        self._max_producer_ids = max_producer_ids
        self._lock: File | None = None
        self.found_owner: MetaProperties | None = None
        self.owner: MetaProperties | None = None
        """The broker and cluster that own the directory. Set by `claim_directory`."""
        self._was_clean = self._has_whole_writes = False
        self._checkpoints: LogDirCheckpoints | None = None
        self.loss_history: LossHistory | None = None
        """When the logs last lost records. Set by `read_loss_history`."""
        self.lost_offsets: LostOffsets
        """The former end offset of each log that has lost its end. Set by `open_directory`."""
        self._former_ends: dict[tuple[str, int], int] = {}
        """The checkpointed ends of the logs that are not open yet, by topic id and partition."""
        self._abandoned: set[TopicPartition] = set()
        """The logs that this process has closed uncleanly, and may open again."""
        self._retired_directories: list[str] = []
        self.leftovers = Leftovers(failures, log)
        self._without_files: list[Log] = []
        self._starts_to_save: list[Callable[[], None]] = []
        self._checkpointing = False
        self._next_checkpoint: dict[TopicPartition, int] | None = None

    # ---- the directory -------------------------------------------------------------------------

    def open_directory(self, broker_id: int = -1) -> MetaProperties | None:
        """Lock and open the directory; blocking. Returns its owner, None if it is new.

        Raises DataDirectoryError if another process uses the directory, if a sync of it has failed
        before, or if it does not belong to a broker. Raises ConfigError if it belongs to another
        one than `broker_id`, where -1 means any. A refused directory stays unchanged.
        """
        files = self.files
        with self.failures.recording_failed_syncs():
            make_directory(files, self.directory)
        try:
            self._lock = files.lock(f"{self.directory}/{LOCK_FILE}")
        except DirectoryLockedError as error:
            raise DataDirectoryError(
                f"{self.directory} is in use by another broker process: {LOCK_REMEDY}"
            ) from error
        if files.exists(f"{self.directory}/{FAILED_SYNC_FILE}"):
            self.release()
            raise DataDirectoryError(
                f"a sync of {self.directory} has failed: its files may be readable only from the "
                f"page cache. Check the disk, reboot the machine, then remove {FAILED_SYNC_FILE}"
            )
        owner = self.found_owner = checked_owner(files, self.directory, broker_id)
        with self.failures.recording_failed_syncs():
            # A process that was killed may have created partition directories without a sync.
            # Without this sync, a power failure could still remove them after the broker has used
            # them.
            files.sync_dir(self.directory)
            self._checkpoints = LogDirCheckpoints(files, self.directory)
            self.lost_offsets = LostOffsets(files, self.directory)
            self._was_clean = take_clean_shutdown(files, self.directory) is not None
            self._replay_journal()
        for name in files.list(self.directory):
            if removal.is_retired_directory(name):
                with unless_no_room():
                    self.leftovers.remove_old(self._path(name))
        self.set_aside.load()
        for copy in self.set_aside.copies.values():
            if not copy.size_bytes:  # a crash has interrupted it
                with unless_no_room():
                    self.delete_copy(copy.name, Reason.EMPTY)
        return owner

    def _replay_journal(self) -> None:
        paths = [self._path(f"{topic}-{number}") for topic, number in self.partitions_on_disk()]
        with self.space.recovering():
            segments = journal.replay(self.files, self.directory, paths)
        if restored_bytes := sum(segments.values()):
            self._log.info("journal_replayed", restored_bytes=restored_bytes)

        for path in segments:
            self.opening_syncs.add(partial(sync_if_present, self.files, path))
        self.opening_syncs.then(partial(journal.remove, self.files, self.directory))

    def read_loss_history(self, boot_id: str) -> LossHistory:
        """Read when the logs of the open directory last lost records; blocking."""
        assert self._checkpoints is not None
        synced = {key for key, at in self._checkpoints.recovery_points.written.items() if at > 0}
        on_disk = self.partitions_on_disk()
        lost = sorted(synced.difference(on_disk))
        # A clean stop stores the end of each log. Without that line, nothing proves a log whole.
        unproven = [x for x in on_disk if self._was_clean and x not in synced and self._was_used(x)]
        with self.failures.recording_failed_syncs():
            found = LossHistory(
                self.files, self.directory, boot_id, was_clean=self._was_clean, lost=lost + unproven
            )
        self.loss_history, self._has_whole_writes = found, found.has_whole_writes
        self._read_former_ends({*lost})
        self.forget_checkpoints(lost)
        return found

    def _read_former_ends(self, lost: set[TopicPartition]) -> None:
        """Remember each log's checkpointed end offset by topic id, to detect lost records.

        The checkpoint files cannot serve for that later: they have no topic ids, and they drop the
        line of a log whose directory is gone. `lost` are the partitions without a directory.
        """
        copy = read_metadata_copy(self.files, self.directory)
        for topic in copy.topics if copy else ():
            for number in topic.partitions:
                key = TopicPartition(topic.name, number)
                if key in lost:
                    self.lost_offsets.note(topic.topic_id, number, self._checkpointed_end(key))
                elif end_offset := self._checkpointed_end(key):
                    self._former_ends[topic.topic_id, number] = end_offset
        self.save_lost_offsets()

    def _checkpointed_end(self, key: TopicPartition) -> int:
        assert self._checkpoints is not None
        offsets = self._checkpoints.partition(key)
        return max(offsets.recovery_point, offsets.high_watermark)

    def stored_offsets(self, key: TopicPartition, topic_id: str) -> range:
        """Return offsets that a log has at least, before it is opened; blocking."""
        assert self._checkpoints is not None
        name = f"{key.topic}-{key.partition}"
        path = self._path(name)
        if not self.files.exists(path) or self._topic_id_on_disk(key, path) != topic_id:
            return range(0)

        start = self._checkpoints.partition(key).log_start_offset or 0
        least_end = start + 1 if self.holds_records(name) else start
        return range(start, max(least_end, self._checkpointed_end(key)))

    def save_lost_offsets(self) -> None:
        """Store the former end offsets of logs that lost records; blocking.

        Does nothing if the disk is full.
        """
        with unless_no_room(), self.failures.recording_failed_syncs():
            self.lost_offsets.write()

    def _was_used(self, key: TopicPartition) -> bool:
        name = f"{key.topic}-{key.partition}"
        try:
            return any(segment_bases(self.files.list(self._path(name)))) or self.holds_records(name)
        except NotADirectoryError:
            return False

    def claim_directory(self, broker_id: int, cluster_id: str) -> None:
        """Write the owner of a new directory, or check it; blocking. Raises DataDirectoryError."""
        with self.failures.recording_failed_syncs():
            new = MetaProperties(broker_id, cluster_id, "")
            self.owner = claim(self.files, self.directory, self.found_owner, new, self._rng)

    @property
    def directory_id(self) -> str:
        """The id of the directory; empty before `claim_directory`."""
        return "" if self.owner is None else self.owner.directory_id

    def partitions_on_disk(self) -> list[TopicPartition]:
        """Return the partitions that have a log in the log directory; blocking.

        An operator's folder such as `backup-2024` is named like a partition, and may even contain a
        copy of a log. A folder therefore counts only if its `partition.metadata` matches its name,
        or if the broker already knows that partition.
        """
        keys = partitions_in(self.files, self.directory)
        synced = self._checkpoints.recovery_points.written if self._checkpoints else {}
        foreign = {
            key
            for key in keys
            if key not in synced and key not in self.logs and not self._has_own_label(key)
        }

        copy = read_metadata_copy(self.files, self.directory) if foreign else None
        for topic in copy.topics if copy else ():
            foreign.difference_update((topic.name, number) for number in topic.partitions)
        return [key for key in keys if key not in foreign]

    def _has_own_label(self, key: TopicPartition) -> bool:
        name = f"{key.topic}-{key.partition}"
        if (label := read_label(self.files, self._path(name))) is not None:
            return label.name == name
        # Apache Kafka and early releases wrote only the topic id.
        return self.files.exists(f"{self._path(name)}/{PARTITION_METADATA_FILE}")

    # ---- logs ----------------------------------------------------------------------------------

    def open_or_create(
        self, key: TopicPartition, topic_id: str, topic: TopicConfig, *, has_others: bool = False
    ) -> OpenedLog:
        """Open or create a partition's log; blocking. Raises StorageError, OSError.

        An existing directory is set aside if it has another topic id, or records but no topic id.
        `has_others` means that the partition has other replicas. A damaged log is then opened up
        to its readable end.
        """
        assert key not in self.logs, key
        self.label_defects.pop(key, None)
        try:
            with self.failures.recording_failed_syncs():
                opened = self._open_noting_end(key, topic_id, topic, has_others)
        finally:
            self.recovering = None
        self.just_opened.add(key)
        return opened

    def _open_noting_end(
        self, key: TopicPartition, topic_id: str, topic: TopicConfig, has_others: bool
    ) -> OpenedLog:
        """Open a log. If it has become shorter, record its former end offset in `lost_offsets`."""
        assert self._checkpoints is not None
        path, copies = self._path(f"{key.topic}-{key.partition}"), self.set_aside.copies
        end, named = self._former_ends.get((topic_id, key.partition), 0), 0
        if self.files.exists(path) and self._topic_id_on_disk(key, path) == topic_id:
            end = max(end, self._checkpointed_end(key))
            named = highest_named_offset(own_files(self.files, path))
        has_recovery_point = key in self._checkpoints.recovery_points.written
        opened = self._open_or_create(key, topic_id, topic, has_others)
        set_aside_ends = [
            end_of_segments(self.files, self._path(name))
            for name, copy in self.set_aside.copies.items()
            if name not in copies and copy.is_of(topic_id, key.partition)
        ]
        facts = EndFacts(
            checkpointed_end=end,
            named_end=named,
            set_aside_end=max(set_aside_ends, default=0),
            has_recovery_point=has_recovery_point,
            is_damaged=bool(opened.loss),
            may_lack_unsynced=not (self._has_whole_writes or self._was_clean),
            is_replicated=has_others,
        )
        end = max(proven_end(facts), self.lost_offsets.former_end(topic_id, key.partition))
        possible_end = self.lost_offsets.highest_possible_end(topic_id, key.partition)
        if opened.log.log_end_offset < end:
            # Only a clean stop records the very end. Otherwise more records may have followed.
            if not (has_others or self._was_clean or key.topic in INTERNAL_TOPICS):
                end = max(end, possible_end)
            self.lost_offsets.note(topic_id, key.partition, end)
            self.save_lost_offsets()
        self._former_ends.pop((topic_id, key.partition), None)
        return opened

    def _open_or_create(
        self, key: TopicPartition, topic_id: str, topic: TopicConfig, has_others: bool
    ) -> OpenedLog:
        assert self._checkpoints is not None
        files, name = self.files, f"{key.topic}-{key.partition}"
        path, loss = self._path(name), None
        config = log_config(topic, self._memory_tail_bytes)
        producers = ProducerStates(self._max_producer_ids)
        record_loss = partial(self.record_loss, key) if has_others else None
        known = self._topic_id_on_disk(key, path) if files.exists(path) else None
        if known is not None and known != topic_id:
            self.set_directory_aside(key, Cause.UNASSIGNED)
            known = None
        label = None if self.owner is None else Label(name, self.owner)
        if known is not None and label is not None:
            self._relabel(path, topic_id, label)
        if known is None or self._was_never_used(key, name):
            if known is None and files.exists(path):
                loss = self._clear_unnamed(key, record_loss)
            elif known is None and record_loss and self._is_set_aside(topic_id, key.partition):
                record_loss()  # the ISR of a znode that was put back still names this broker
                loss = "the log was set aside while the metadata did not assign it"
            log = create_log(
                files,
                path,
                config=config,
                checkpoints=self._checkpoints.partition(key),
                producers=producers,
                wall_ms=self._clock.wall_ms(),
                tail_budget=self.tails,
                topic_id=None if known else topic_id,
                label="" if label is None else label.text,
            )
            if known or not self._may_stay_without_files(key, log):
                try:
                    log.create_files()
                except OSError:
                    log.abandon()  # the segment file may be open already
                    raise
            return OpenedLog(log, producers, loss)
        report = RecoveryReport()
        self.recovering = key, report.progress
        log = open_log(
            files,
            path,
            config=config,
            checkpoints=self._checkpoints.partition(key),
            producers=producers,
            clean=self._was_clean and key not in self._abandoned,
            wall_ms=self._clock.wall_ms(),
            tail_budget=self.tails,
            report=report,
            has_whole_writes=self._has_whole_writes,
            set_aside=self.set_aside,
            record_loss=record_loss,
            defers_syncs=True,
        )
        log.compactor.purge.load(files)
        if not report.clean:
            self._log.info(
                "log_recovered",
                topic=key.topic,
                partition=key.partition,
                log_end_offset=log.log_end_offset,
                scanned_bytes=report.scanned_bytes,
                skipped_bytes=report.skipped_bytes,
                cut_bytes=report.cut_bytes,
            )
        if not report.clean:
            parents = self.opening_syncs.synced_parents
            self.opening_syncs.add(partial(self._finish_recovery, log, parents))
        elif not self.was_synced(key):
            log.mark_unsynced()
            log.flush()
        return OpenedLog(log, producers, None if report.loss is None else str(report.loss))

    def _finish_recovery(self, log: Log, synced_parents: set[str]) -> None:
        # The previous process may have ended before the first sync of the log.
        may_be_new = log.checkpoints.recovery_point == 0
        if may_be_new and not log.size_bytes:
            log.flush()  # once it is marked, an empty log syncs nothing
        if may_be_new:
            log.mark_unsynced()

        finish_recovery(log, synced_parents)
        self.checkpointer.write_now(log)  # a further crash need not repeat this recovery

    def _relabel(self, path: str, topic_id: str, label: Label) -> None:
        """Name this broker as the owner of a log that is copied or from an earlier release."""
        with unless_no_room():
            if read_label(self.files, path) != label:
                write_partition_metadata(self.files, path, topic_id, label.text, durably=True)

    def _is_set_aside(self, topic_id: str, partition: int) -> bool:
        copies = self.set_aside.copies.values()
        return any(x.cause is Cause.UNASSIGNED and x.is_of(topic_id, partition) for x in copies)

    def record_loss(self, key: TopicPartition) -> None:
        """Note that a log has lost records, for the broker's next registration; blocking."""
        if self.loss_history is not None:
            self.loss_history.lose_logs([key])

    def _clear_unnamed(
        self, key: TopicPartition, record_loss: Callable[[], None] | None
    ) -> str | None:
        """Empty a log directory without a topic id, or set it aside if it has records.

        Returns a description of the loss if those records may have been acknowledged.
        """
        name = f"{key.topic}-{key.partition}"
        if not self.holds_records(name):  # its creation was interrupted
            removal.empty_directory(self.files, self._path(name), Reason.EMPTY)
            return None
        # A power failure before the first sync can take the file, but no acknowledged record.
        is_loss = self.was_synced(key) or self._has_whole_writes or self._was_clean
        if is_loss and record_loss is not None:
            record_loss()
        self.set_directory_aside(key, Cause.DROPPED)
        return f"{self._path(name)}/{PARTITION_METADATA_FILE} is missing" if is_loss else None

    def _was_never_used(self, key: TopicPartition, name: str) -> bool:
        """Return whether a log has never had a record, so that it needs no recovery."""
        assert self._checkpoints is not None
        offsets = self._checkpoints.partition(key)
        return not (
            offsets.recovery_point
            or offsets.log_start_offset
            or self.files.list(self._path(name))
            != [file_name(0, LOG_SUFFIX), PARTITION_METADATA_FILE]
            or self.holds_records(name)
        )

    def _may_stay_without_files(self, key: TopicPartition, log: Log) -> bool:
        if key.topic in INTERNAL_TOPICS:
            return True
        others = [each for each in self._without_files if not (each.has_files or each.offline)]
        self._without_files = [*others, log][:MAX_LOGS_WITHOUT_FILES]
        return len(others) < MAX_LOGS_WITHOUT_FILES

    def _topic_id_on_disk(self, key: TopicPartition, path: str) -> str | None:
        """Return the topic id of a partition directory, None if it has no valid one.

        Raises CheckpointFormatError if `partition.metadata` of a synced log is damaged. A log that
        was never synced can lose the file in a power failure.
        """
        try:
            return read_partition_metadata(self.files, path)
        except CheckpointFormatError:
            if self.was_synced(key):
                self.label_defects[key] = LabelDefect.UNREADABLE
                raise
            return None

    def was_synced(self, key: TopicPartition) -> bool:
        """Return whether the checkpoint says that a log has had records on the disk."""
        assert self._checkpoints is not None
        return self._checkpoints.partition(key).recovery_point > 0

    def high_watermark(self, key: TopicPartition) -> int:
        """Return the high watermark of the last checkpoint, 0 if there is none."""
        assert self._checkpoints is not None
        return self._checkpoints.partition(key).high_watermark

    def lower_high_watermarks(self, ends: Mapping[TopicPartition, int]) -> None:
        """Reduce checkpointed high watermarks to the ends of shortened logs; blocking."""
        assert self._checkpoints is not None
        for key, end_offset in ends.items():
            self._checkpoints.partition(key).stage_high_watermark(end_offset)
        self._checkpoints.high_watermarks.write()

    def configure(self, log: Log, topic: TopicConfig) -> None:
        """Apply changed settings of a topic to an open log."""
        log.configure(log_config(topic, self._memory_tail_bytes))

    def add(self, key: TopicPartition, log: Log) -> None:
        """Add a log that `open_or_create` has returned."""
        self.logs[key] = log
        self.just_opened.discard(key)

    @property
    def is_ahead(self) -> bool:
        """Whether zkserver was restored from a backup, and the logs may be newer than it knows."""
        return self.loss_history is not None and self.loss_history.is_ahead

    def set_directory_aside(self, key: TopicPartition, cause: Cause) -> None:
        """Set the directory of a partition aside; blocking."""
        with self.failures.recording_failed_syncs():
            self.set_aside.add_directory(f"{key.topic}-{key.partition}", cause)

    def _on_set_aside(self, copy: Copy) -> None:
        name = f"{copy.topic}-{copy.partition}"
        self._log.warning("partition_put_aside", partition=name, directory=copy.name)

    def set_log_aside(self, key: TopicPartition, log: Log | None, cause: Cause) -> None:
        """Close a log that `forget` has removed, and set it aside; blocking.

        The caller then calls `forget_checkpoints`.
        """
        if log is not None:
            try:
                log.unsynced.leave_journal()  # the journal restores no segment that is set aside
            except OSError:
                if self.files.has_failed_sync:
                    raise
            log.abandon()
        if self.files.exists(self._path(f"{key.topic}-{key.partition}")):
            self.set_directory_aside(key, cause)

    def put_back(self, key: TopicPartition, log: Log | None, name: str) -> None:
        """Restore a partition's earlier log from the set-aside directory `name`; blocking.

        The current log, which the caller has removed with `forget`, is set aside in its turn.
        """
        assert self._checkpoints is not None
        self.set_aside.load()
        copy = self.set_aside.copies.get(name)
        if copy is None:  # an operator has just deleted it
            return

        self.set_log_aside(key, log, Cause.DAMAGED)
        self.forget_checkpoints([key])
        self._abandoned.add(key)
        fallback.put_back(self.set_aside, copy, key, self._checkpoints)
        self._log.warning("log_put_back", topic=key.topic, partition=key.partition, directory=name)

    def forget(self, key: TopicPartition) -> Log | None:
        """Remove a log from memory and return it. `delete` can then delete its files."""
        log = self.logs.pop(key, None)
        if log is not None:
            self._abandoned.add(key)
            log.go_offline("the partition was deleted")
            log.tail.clear()
            self.deletions.retention_failed.discard(log)
        return log

    def delete(
        self, logs: Mapping[TopicPartition, Log | None], reason: Reason
    ) -> list[TopicPartition]:
        """Delete the directories of partitions that `forget` has removed; blocking.

        The directories are renamed first, so that a crash cannot leave half of a partition. If that
        fails, as on a full disk or for a mount point, the files are deleted in place. That is safe
        because the deletion is still pending after a crash.

        Returns the deleted partitions, which omit those whose directories refuse both ways. Raises
        OSError.
        """
        deleted = []
        for key, log in logs.items():
            assert key not in self.logs, key
            if log is not None:
                log.abandon()
            name = f"{key.topic}-{key.partition}"
            with self.leftovers.warning_if_refused(self._path(name)):
                if self.files.exists(self._path(name)):
                    self._retire_directory(name, reason)
                deleted.append(key)

        self.remove_retired_directories()  # before the checkpoints, which need space
        self.forget_checkpoints(deleted)
        return deleted

    def _retire_directory(self, name: str, reason: Reason) -> None:
        token = self._rng.getrandbits(64)
        new_path = self._path(other_name(name, token, DELETED_DIRECTORY_SUFFIX))
        self._retired_directories.append(new_path)
        try:
            removal.retire_directory(self.files, self._path(name), new_path, reason)
        except OSError as error:
            if error.errno == errno.EIO:
                raise
            removal.remove_directory(self.files, self._path(name), reason)

    def remove_retired_directories(self) -> None:
        """Remove the directories that `delete` has renamed, including `leftovers`; blocking.

        Raises OSError, after which the next call removes the rest.
        """
        for path in sorted(self.leftovers.paths):
            self.leftovers.remove_old(path)

        if self._retired_directories:
            with self.failures.recording_failed_syncs():
                self.files.sync_dir(self.directory)
        while self._retired_directories:
            self.leftovers.remove_new(self._retired_directories.pop())

    def delete_copy(self, name: str, reason: Reason) -> None:
        """Delete a set-aside directory; blocking. It stays among the copies if that is refused."""
        with self.leftovers.warning_if_refused(self._path(name)):
            self.set_aside.remove(name, reason)
            self._log.info("set_aside_deleted", directory=name, reason=reason.name)

    def forget_checkpoints(self, keys: Collection[TopicPartition]) -> None:
        """Remove the checkpoints of partitions that have no directory any more; blocking."""
        assert self._checkpoints is not None
        self._abandoned.difference_update(keys)
        try:
            with self.failures.recording_failed_syncs():
                self._checkpoints.forget(keys)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            # The next checkpoint removes the lines, or a new partition with this name does.
            self._log.warning("checkpoint_failed", error=str(error))

    # ---- checkpoints and closing ---------------------------------------------------------------

    @property
    def is_syncing(self) -> bool:
        """Whether a round of syncs is running or scheduled."""
        return self.syncs.is_syncing

    def write_cleaned_offsets(self) -> None:
        """Write the checkpoint of compacted offsets; blocking."""
        assert self._checkpoints is not None
        self._checkpoints.cleaned_offsets.write()

    def checkpoint(self, high_watermarks: dict[TopicPartition, int]) -> None:
        """Write recovery points, log start offsets and high watermarks, in the background.

        Afterwards, `Checkpointer` writes the checkpoint file of each log that needs one. A call
        during a running write waits for that write; of several such calls, only the last one runs.
        """
        assert self._checkpoints is not None
        if self._checkpointing:
            self._next_checkpoint = high_watermarks
            return
        for log in self.logs.values():
            log.stage_checkpoints()
        self._stage_high_watermarks(self._checkpoints, high_watermarks)

        def checkpointed(_result: None, error: BaseException | None) -> None:
            self._checkpointing = False
            following, self._next_checkpoint = self._next_checkpoint, None
            if error is not None:
                self.failures.on_background_error("checkpoint_failed", error)
            elif following is not None:
                with suppress(StorageError):  # raised if the thread is already closed
                    self.checkpoint(following)

        self._checkpointing = True
        self.workers.upkeep.submit(self._checkpoints.write, checkpointed)
        self.checkpointer.start()

    def save_log_start(self, log: Log, on_saved: Callable[[], None] = lambda: None) -> None:
        """Make the log start offset durable in the background; many logs share one write.

        `on_saved` is not called after an error: the next checkpoint then stores the offset.
        """
        log.stage_checkpoints()
        self._starts_to_save.append(on_saved)
        if len(self._starts_to_save) == 1:
            self._save_log_starts()

    def _save_log_starts(self) -> None:
        assert self._checkpoints is not None
        count = len(self._starts_to_save)

        def saved(_result: None, error: BaseException | None) -> None:
            callbacks = self._starts_to_save[:count]
            del self._starts_to_save[:count]
            if self._starts_to_save:
                self._save_log_starts()
            if error is not None:
                self.failures.on_background_error("checkpoint_failed", error)
                return
            for each in callbacks:
                each()

        with suppress(StorageError):  # raised if the thread is already closed
            self.workers.upkeep.submit(self._checkpoints.log_start_offsets.write, saved)

    async def stop(self) -> None:
        """End the background work and sync the logs, so that `close` can follow."""
        self.syncs.stop()
        self.deletions.stop()
        self.checkpointer.stop()
        self._next_checkpoint = None
        self._starts_to_save.clear()
        for worker in (*self.workers.syncers, self.workers.upkeep, self._disk):
            if worker.pending:
                await run_on_disk(worker, lambda: None)
        await self.syncs.for_each_log(list(self.logs.values()), self._sync_for_close)

    def _sync_for_close(self, log: Log) -> None:
        if log.is_available and not self.failures.has_failed_sync:
            # Only one thread can release the reserve of a full disk. `close` tries again.
            with suppress(DiskFullError), self.failures.recording_failed_syncs():
                log.sync_for_close()

    def close(
        self,
        broker_epoch: int,
        high_watermarks: Mapping[TopicPartition, int] = MappingProxyType({}),
    ) -> None:
        """Close every log and write the clean-shutdown file; blocking, after the last append."""
        if self._checkpoints is not None and not self.failures.has_failed_sync:
            self._stage_high_watermarks(self._checkpoints, high_watermarks)
            with self.failures.recording_failed_syncs():
                self._close_logs(self._checkpoints, broker_epoch)
        self.release()

    def _stage_high_watermarks(
        self, checkpoints: LogDirCheckpoints, high_watermarks: Mapping[TopicPartition, int]
    ) -> None:
        for key, high_watermark in high_watermarks.items():
            if key in self.logs:
                checkpoints.partition(key).stage_high_watermark(high_watermark)

    def _close_logs(self, checkpoints: LogDirCheckpoints, broker_epoch: int) -> None:
        # Logs that this process has not opened are clean if the previous shutdown was clean.
        clean = self._was_clean or all(key in self.logs for key in self.partitions_on_disk())
        closed: list[Log] = []
        for log in self.logs.values():
            if log.is_available:
                log.close()
                closed.append(log)
            else:
                clean = False
        self.deletions.unlink_all()
        checkpoints.write()
        for log in closed:
            self.checkpointer.write_now(log)
        if clean:
            journal.remove(self.files, self.directory)
            write_clean_shutdown(self.files, self.directory, broker_epoch)

    def record_removed_logs(self) -> None:
        """Write a recovery point for each log that failed because its directory is gone; blocking.

        The next start reports a missing directory as a loss only if its partition has a recovery
        point, and a recently created log has none yet.
        """
        if self._checkpoints is None or self.failures.has_failed_sync:
            return

        recovery_points = self._checkpoints.recovery_points
        failed = {key: log for key, log in self.logs.items() if log.offline and log.has_files}
        removed = {key: log for key, log in failed.items() if not self.files.exists(log.directory)}
        for key, log in removed.items():
            recovery_points.stage(key, log.durable_end_offset)
        if removed:
            with suppress(OSError):  # the broker is already stopping with an error
                recovery_points.write()

    def release(self) -> None:
        """Unlock the log directory without writing anything. Idempotent."""
        self.syncs.stop()
        self.deletions.stop()
        self.checkpointer.stop()
        self.files.close_descriptors()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    # ---- directories ---------------------------------------------------------------------------

    def _path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def holds_records(self, name: str) -> bool:
        """Return whether the directory of a log has a segment that is not empty; blocking."""
        return has_filled_segment(self.files, self._path(name))
