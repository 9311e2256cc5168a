"""Deletes the logs that the metadata no longer assigns to this broker, or renames and keeps them.

The module `controller.pure.deletion_orders` decides: a log with records is deleted only if the
controller has explicitly ordered that. This module collects the facts about each log, and performs
the decision. The methods of the class `UnassignedLogs` do blocking file I/O.

A lack of disk space or file descriptors interrupts this work as a crash would. The logs are closed
and the orders stay, so a later scan of the directory finds what is left. A directory that is
protected or busy holds up only its own partition.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from duolog_protocol.types import TopicPartition
from duolog_runtime.logs import Logger

from ..controller.pure.deletion_orders import Fate, UnassignedLog, carried_out, fate_of
from ..metadata.metadata_image import DeletionOrder, MetadataImage, PartitionImage
from ..storage.directory.identity import read_label
from ..storage.directory.text_files import CheckpointFormatError, read_partition_metadata
from ..storage.file_names import LEADER_EPOCHS_FILE, segment_bases
from ..storage.log import Log
from ..storage.log_types import NO_ROOM
from ..storage.manager.log_manager import LogManager
from ..storage.removal import Reason
from ..storage.repair.set_aside import Cause
from ..storage.state import epoch_cache
from .replica import Replica

_REASONS: Final = {
    Fate.DELETE_WITH_TOPIC: Reason.TOPIC_DELETED,
    Fate.DELETE_AFTER_MOVE: Reason.REASSIGNED,
    Fate.DELETE_EMPTY: Reason.EMPTY,
}
_CAUSES: Final = {
    Fate.KEEP_DROPPED: Cause.DROPPED,
    Fate.KEEP_UNASSIGNED: Cause.UNASSIGNED,
    Fate.KEEP_STRAY: Cause.STRAY,
}
Closed = tuple[UnassignedLog, Log | None]
"""What is known about a log whose replica was removed, and the log itself if it was open."""


def state_of(
    image: MetadataImage, key: TopicPartition, topic_id: str | None
) -> PartitionImage | None:
    """Return a partition's metadata; None if it is missing, or its topic has another id."""
    topic = image.topics.get(key.topic)
    return topic.partitions.get(key.partition) if topic and topic.topic_id == topic_id else None


def facts_of(
    replica: Replica, directory_id: str, *, was_in_sync: bool, is_outdated: bool
) -> UnassignedLog:
    """Collect the facts that decide whether an open, unassigned log is deleted or kept.

    The replica's leader epoch counts only if it was in the ISR: otherwise it may not have truncated
    to match that epoch's leader yet.
    """
    log = replica.log
    return UnassignedLog(
        replica.topic_id,
        replica.key.partition,
        directory_id,
        has_records=log.size_bytes > 0,
        start_offset=log.log_start_offset,
        last_epoch=max(log.last_record_epoch, replica.state.leader_epoch if was_in_sync else -1),
        is_disputed=is_outdated or replica.refusal is not None,
    )


class UnassignedLogs:
    """Deletes, or renames and keeps, the logs that are no longer assigned to this broker.

    An instance works with one version of the cluster metadata, `image`.
    """

    def __init__(
        self,
        logs: LogManager,
        image: MetadataImage,
        broker_id: int,
        *,
        accepts_older_metadata: bool,
        log: Logger,
    ) -> None:
        self._logs = logs
        self._image = image
        self._broker_id = broker_id
        self._is_metadata_older = accepts_older_metadata or logs.is_ahead
        self._log = log
        self._orders: dict[str | None, list[DeletionOrder]] = {}
        for order in carried_out(image.orders, image) if image.orders else ():
            self._orders.setdefault(order.topic_id, []).append(order)
        self.is_complete = True
        """False if a log could not be deleted or renamed for lack of disk space or descriptors."""
        self.stuck: set[TopicPartition] = set()
        """The partitions whose old directories could be neither deleted nor renamed."""
        self._topic_ids: dict[TopicPartition, str | None] = {}
        self._waiting: set[TopicPartition] = set()
        self._is_scan_unfinished = False

    def is_waiting(self, key: TopicPartition) -> bool:
        """Return whether an old log may still occupy a partition's directory. Does no I/O."""
        return self._is_scan_unfinished or key in self._waiting

    @contextmanager
    def _noting_lack_of_room(self) -> Iterator[None]:
        try:
            with self._logs.failures.recording_failed_syncs():
                yield
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            self.is_complete = False
            self._log.warning("partition_not_dropped", error=str(error))

    def clean_up(self) -> None:
        """Remove the renamed directories of logs that were deleted earlier."""
        with self._noting_lack_of_room():
            self._logs.remove_retired_directories()

    def scan(self, open_keys: Collection[tuple[str, int]]) -> None:
        """Search the data directory for unassigned logs that are not open; delete or keep each."""
        self._is_scan_unfinished = True
        self.clean_up()
        with self._noting_lack_of_room():
            others = [key for key in self._logs.partitions_on_disk() if key not in open_keys]
            self._is_scan_unfinished = False
            self.release({}, [key for key in others if key not in self.stuck], is_scan=True)

    def release(
        self,
        closed: Mapping[TopicPartition, Closed],
        unopened: Collection[TopicPartition],
        *,
        is_scan: bool = False,
    ) -> None:
        """Delete or keep the logs that are no longer assigned here, and drop their checkpoints.

        `closed` describes the logs that the caller has just closed. `unopened` has the partitions
        whose logs were not open; this method inspects their files instead.
        """
        logs = self._logs
        unfinished = [*closed, *unopened]
        with self._noting_lack_of_room():
            closed = {**closed, **self._find(unopened, is_scan=is_scan)}
            unfinished = list(closed)
            self._delete_or_keep(closed)
            unfinished = []
        self._waiting.update(unfinished)

        gone = []
        for key, (_, log) in closed.items():
            if log is not None and unfinished:
                log.abandon()
            if not logs.files.exists(self._path(key)):
                gone.append(key)
        logs.forget_checkpoints(gone)

    def _find(
        self, keys: Iterable[TopicPartition], *, is_scan: bool
    ) -> dict[TopicPartition, Closed]:
        """Return those of these closed logs that exist, and are not assigned to this broker."""
        facts_by_key: dict[TopicPartition, UnassignedLog | None] = {}
        for key in keys:
            if key.topic in self._image.unreadable:
                continue
            if is_scan and self._is_assigned(key):
                facts_by_key[key] = self._read(key)
                continue

            # A directory that refuses its deletion may refuse to open its files too.
            self.stuck.add(key)
            with self._logs.leftovers.warning_if_refused(self._path(key)):
                facts_by_key[key] = self._read(key)
                self.stuck.remove(key)
        return {key: (facts, None) for key, facts in facts_by_key.items() if facts is not None}

    def _read(self, key: TopicPartition) -> UnassignedLog | None:
        """Read the facts that decide whether a closed, unassigned log is deleted or kept.

        Returns None if there is no such directory, or if it has a log that this broker should open.
        """
        files = self._logs.files
        name = f"{key.topic}-{key.partition}"
        path = self._path(key)
        try:
            topic_id = read_partition_metadata(files, path)
        except CheckpointFormatError:
            topic_id = None
        except NotADirectoryError:
            return None

        # A directory with the right name can still hold an older topic's log, or one that was
        # renamed by hand. Its label file names the partition and data directory it was made for.
        label = read_label(files, path)
        is_misplaced = label is not None and label.name != name
        is_own = topic_id is None or state_of(self._image, key, topic_id) is not None
        if (self._is_assigned(key) and is_own and not is_misplaced) or not files.exists(path):
            return None

        # When the controller moves a replica away, its order to delete the log names the data
        # directory. A log without a matching label gets no directory id, so no such order applies.
        epochs = epoch_cache.read_entries(files, f"{path}/{LEADER_EPOCHS_FILE}")
        return UnassignedLog(
            topic_id,
            key.partition,
            "" if label is None or is_misplaced else label.owner.directory_id,
            has_records=self._logs.holds_records(name),
            start_offset=min(segment_bases(files.list(path)), default=0),
            last_epoch=epochs[-1][0] if epochs else -1,
        )

    def _path(self, key: TopicPartition) -> str:
        return f"{self._logs.directory}/{key.topic}-{key.partition}"

    def _is_assigned(self, key: TopicPartition) -> bool:
        state = self._image.partition(*key)
        return state is not None and self._broker_id in state.replicas

    def _delete_or_keep(self, closed: Mapping[TopicPartition, Closed]) -> None:
        """Decide for each unassigned log whether to delete or keep it, and do so.

        A missing assignment can be an accident, so `fate_of` lets records be deleted only on the
        controller's explicit order. The outcomes in `_CAUSES` set a log aside instead, which
        renames its directory and keeps it for an operator.
        """
        logs = self._logs
        to_delete: dict[Reason, dict[TopicPartition, Log | None]] = {}
        to_keep: list[tuple[TopicPartition, Log | None, Cause]] = []
        for key, (facts, log) in closed.items():
            self._topic_ids[key] = facts.topic_id
            fate = fate_of(
                facts,
                state_of(self._image, key, facts.topic_id),
                self._orders.get(facts.topic_id, ()),
                are_orders_recorded=self._image.features.deletion_version > 0,
                is_metadata_older=self._is_metadata_older,
            )

            # The partition can be assigned here although its directory has a foreign or empty log.
            # If the checkpoint shows that it once had synced records, those are lost. The broker's
            # next registration says so, and elections then distrust this replica.
            is_unexplained = fate in (Fate.DELETE_EMPTY, Fate.KEEP_UNASSIGNED)
            if is_unexplained and log is None and self._is_assigned(key) and logs.was_synced(key):
                logs.record_loss(key)

            if fate in _CAUSES:
                to_keep.append((key, log, _CAUSES[fate]))
            else:
                to_delete.setdefault(_REASONS[fate], {})[key] = log

        # Deletions come first, because they free the space that a new name may need.
        for reason, group in to_delete.items():
            deleted = logs.delete(group, reason)
            self.stuck |= group.keys() - deleted
            for topic, partition in deleted:
                self._log.info(
                    "partition_dropped", topic=topic, partition=partition, reason=reason.name
                )
        for key, log, cause in to_keep:
            self.stuck.add(key)
            with logs.leftovers.warning_if_refused(self._path(key)):
                logs.set_log_aside(key, log, cause)
                self.stuck.remove(key)

    def ordered_copies(self) -> list[str]:
        """Return the directories in which records of now deleted topics were saved. Does no I/O.

        A repair or a reassignment has saved them. The controller's order to delete the topic covers
        them too.
        """
        return [
            copy.name
            for copy in self._logs.set_aside.copies.values()
            if DeletionOrder(copy.topic_id or "") in self._orders.get(copy.topic_id, ())
        ]

    def undeleted_ids(self) -> frozenset[str | None]:
        """Return the topics of the directories that have survived; None for an unreadable one."""
        copies = self._logs.set_aside.copies
        of_copies = [copies[name].topic_id for name in self.ordered_copies()]
        return frozenset([*map(self._topic_ids.get, self.stuck), *of_copies])

    def delete_copies(self, names: Iterable[str]) -> None:
        """Delete the named directories, in which records of now deleted topics were saved."""
        with self._noting_lack_of_room():
            for name in names:
                self._logs.delete_copy(name, Reason.TOPIC_DELETED)
