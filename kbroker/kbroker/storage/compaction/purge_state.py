"""Stores the purge offset of a log, below which compaction may remove tombstones and markers.

The module `replication.pure.purge_rules` decides the offset. The offset is valid only until the
next unclean election, so this module also stores the leader epoch of the last such election that
the log has caught up with. Both files are in the directory of the log, so that they stay with the
segments when an operator copies or restores them.
"""

from collections.abc import Callable, Collection
from typing import Final

from duolog_runtime.disk.files import Files

from ..directory.text_files import StateFile, encode_numbers, read_numbers
from ..file_names import PURGE_FILE, UNCLEAN_EPOCH_FILE

NO_LIMIT: Final = 1 << 62


class PurgeState:
    """The purge offset of one log, below which compaction may remove tombstones and markers.

    It also tracks the expired tombstones and markers that must stay until this offset rises. A new
    object permits no removal, until `on_assigned`, `lead` or `follow` is called.
    """

    __slots__ = (
        "_epoch_file",
        "_file",
        "_held_end",
        "_is_only_replica",
        "_matched_epoch",
        "_offset",
        "_saved",
        "_wanted_end",
    )

    def __init__(self, files: Files, directory: str) -> None:
        self._file = StateFile(files, f"{directory}/{PURGE_FILE}")
        self._epoch_file = StateFile(files, f"{directory}/{UNCLEAN_EPOCH_FILE}")
        self._matched_epoch = -1
        self._offset = 0
        self._held_end = 0
        self._wanted_end = 0
        self._is_only_replica = False
        self._saved = 0, 0

    def load(self, files: Files) -> None:
        """Read the purge offset and the epoch of the last unclean election; blocking.

        A missing or damaged file is ignored. Raises OSError.
        """
        offsets = read_numbers(files, self._file.path, 2)
        if offsets and all(0 <= offset < NO_LIMIT for offset in offsets):
            self._offset, self._held_end = offsets
            self._saved = self._offset, self._held_end
        if epochs := read_numbers(files, self._epoch_file.path, 1):
            (self._matched_epoch,) = epochs

    @property
    def matched_epoch(self) -> int:
        """Leader epoch of the last unclean election that this log has caught up with, or -1.

        A replica catches up by winning that election, or by copying the log of the winner.
        """
        return self._matched_epoch

    @property
    def offset(self) -> int:
        """The purge offset, which may not be stored yet."""
        return self._offset

    @property
    def held_end(self) -> int:
        """The offset after the last expired tombstone or marker that compaction had to keep.

        Compaction keeps them if they are not below the purge offset. 0 if it has kept none.
        """
        return self._held_end

    @property
    def wanted_end(self) -> int:
        """The offset up to which this log must be compacted, so that replicas can drop tombstones.

        It is the highest `held_end` of all replicas.
        """
        return self._wanted_end

    @property
    def limit(self) -> int:
        """The offset below which a compaction that starts now may remove tombstones and markers."""
        if self._is_only_replica:
            return NO_LIMIT
        return min(self._offset, self._saved[0])

    @property
    def is_released(self) -> bool:
        """Whether the purge offset has passed all expired tombstones and markers that were kept.

        Another compaction can then remove them. False if the last compaction kept none.
        """
        return 0 < self.held_end <= self.limit

    @property
    def is_saved(self) -> bool:
        """Whether the files are up to date."""
        return self._saved == (self.offset, self.held_end) and self._are_writes_complete

    @property
    def _are_writes_complete(self) -> bool:
        """Whether the latest writes of the purge offset file and the epoch file have succeeded.

        After a failed write, the content of the file is unknown.
        """
        return self._file.is_current and self._epoch_file.is_current

    def is_saved_from(self, end_offset: int) -> bool:
        """Return whether the files are current enough for a follower to append at `end_offset`.

        The stored purge offset may differ from the one in memory if neither exceeds `end_offset`.
        """
        has_offset = max(self.offset, end_offset) == max(self._saved[0], end_offset)
        return has_offset and self._are_writes_complete

    def on_matched(self, unclean_epoch: int) -> None:
        """Record that this log has caught up with the unclean election of `unclean_epoch`.

        Either this replica has won the election, or its log is a copy of the winner's.
        """
        if unclean_epoch != self._matched_epoch:
            self._matched_epoch = unclean_epoch
            self._epoch_file.on_changed()

    def on_assigned(self, replicas: Collection[int]) -> None:
        """Record the partition's assigned replicas, including those outside the ISR.

        If this is the only replica, the purge offset does not limit the removal of tombstones.
        """
        self._is_only_replica = len(replicas) == 1

    def lead(self, offset: int, *, compacted_offset: int) -> None:
        """On a leader, raise the purge offset to `offset`.

        It must not exceed `compacted_offset`, up to which the leader's own log is compacted.
        """
        assert self._offset < offset <= compacted_offset, (self._offset, offset, compacted_offset)
        self._offset = offset

    def follow(self, offset: int, *, leader_offset: int) -> None:
        """On a follower, set the purge offset, below which compaction may remove tombstones.

        It must not be raised above `leader_offset`, the leader's purge offset.
        """
        highest = max(self._offset, leader_offset)
        assert offset <= highest, (offset, self._offset, leader_offset)
        self._offset = offset

    def want(self, end_offset: int) -> None:
        """Record that a replica keeps tombstones until this log is compacted up to `end_offset`."""
        self._wanted_end = end_offset

    def on_compacted(self, held_end: int) -> None:
        """Note the end offset of the expired tombstones and markers that were kept; 0 if none."""
        assert 0 <= held_end < NO_LIMIT, held_end
        self._held_end = held_end

    def lower(self, end_offset: int) -> None:
        """Lower the purge offset and `held_end` to `end_offset`, where the log is truncated.

        Different records will get the later offsets, so the old values must not apply to them.
        """
        assert end_offset >= 0, end_offset
        self._offset = min(self._offset, end_offset)
        self._held_end = min(self._held_end, end_offset)
        self._wanted_end = 0

    def saving(self) -> Callable[[], None]:
        """Return a call for the upkeep thread that stores the present offsets. Raises OSError."""
        offsets = self.offset, self.held_end
        writes = [self._file.writing(encode_numbers(offsets))]
        if not self._epoch_file.is_current:
            writes.append(self._epoch_file.writing(encode_numbers([self._matched_epoch])))

        def save() -> None:
            for write in writes:
                write()
            self._saved = offsets

        return save
