"""Remembers the former end offset of a log that has lost records, so that no offset is reused.

A group that has committed a lost offset would otherwise skip the new record with that offset. When
such a log leads, it first appends a batch without records that covers the lost offsets. Followers
and consumers know such batches from compaction.

If a sole replica can't know its former end, it skips to its *ceiling*, which zkserver stores before
the log can reach it (see `server.offset_ceilings`).
"""

from collections import deque
from collections.abc import Iterable
from contextlib import closing
from enum import Enum
from typing import Final

from duolog_protocol.batches.batch_headers import read_header
from duolog_protocol.batches.records import encode_batch_header
from duolog_protocol.broker.offset_gaps import CEILING_STEP
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.files import Files

from ..directory.text_files import OffsetCheckpoint
from ..file_names import LOG_SUFFIX, file_name, segment_bases
from ..log import Log
from .salvage import valid_batches

LOST_OFFSETS_FILE: Final = "lost-offset-checkpoint"
_MAX_GAP: Final = 1 << 40
"""Maximum number of offsets to skip. A larger gap can only come from a corrupt offset."""


class UnknownEnds(Enum):
    """The sole replicas whose ends are unknown. The values are no valid topic ids."""

    ALL = "#all"
    """The directory was empty or an older copy."""
    UNSYNCED = "#unsynced"
    """The machine has failed, which affects the topics with `durability=replicated`."""


class LostOffsets:
    """The former end offsets of logs, by topic id, because a recreated topic starts at offset 0."""

    def __init__(self, files: Files, directory: str) -> None:
        """Read the file. Raises CheckpointFormatError."""
        self._file = OffsetCheckpoint(files, f"{directory}/{LOST_OFFSETS_FILE}")
        self._ends = dict(self._file.written)
        self.ceilings: dict[tuple[str, int], int] = {}
        """By topic id and partition, as last read from zkserver."""
        self._resumed: dict[tuple[str, int], int] = {}
        """The ceilings that this process has replaced by higher ones, for logs to skip to."""

    def ceiling(self, topic_id: str, partition: int) -> int:
        """Return the end offset that a sole replica must not exceed."""
        return self.ceilings.get((topic_id, partition), CEILING_STEP)

    def note_former_ceiling(self, topic_id: str, partition: int, offset: int) -> None:
        """Record in memory that a log continues at an offset that was its ceiling until now."""
        self.note(topic_id, partition, offset)
        self._resumed[topic_id, partition] = offset

    def highest_possible_end(self, topic_id: str, partition: int) -> int:
        """Return an offset that a sole replica had not passed when it was last open."""
        return self._resumed.pop((topic_id, partition), self.ceiling(topic_id, partition))

    @property
    def doubts(self) -> set[UnknownEnds]:
        """The losses for which the former ends have yet to be noted."""
        return {doubt for doubt in UnknownEnds if self.former_end(doubt.value, 0)}

    def add_doubt(self, doubt: UnknownEnds) -> None:
        """Record a loss in memory. Once written, it outlasts a crash before the ends are noted."""
        self.note(doubt.value, 0, 1)

    def clear_doubts(self) -> None:
        """Record in memory that the former ends are noted."""
        for doubt in self.doubts:
            key = TopicPartition(doubt.value, 0)
            del self._ends[key]
            self._file.stage(key, None)

    def note(self, topic_id: str, partition: int, end_offset: int) -> None:
        """Record in memory that a log has reached an offset."""
        key = TopicPartition(topic_id, partition)
        if end_offset > self._ends.get(key, 0):
            self._ends[key] = end_offset
            self._file.stage(key, end_offset)

    def former_end(self, topic_id: str, partition: int) -> int:
        """Return the highest noted offset of a log; 0 if there is none."""
        return self._ends.get(TopicPartition(topic_id, partition), 0)

    def write(self) -> None:
        """Make the noted offsets durable; blocking. Raises OSError."""
        self._file.write()

    def skip(
        self, log: Log, topic_id: str, partition: int, leader_epoch: int, wall_ms: int
    ) -> range:
        """Extend the log of a new leader to its former end, and return the skipped offsets.

        Raises DiskFullError, LogOfflineError.
        """
        start, end = log.log_end_offset, self.former_end(topic_id, partition)
        while (offset := log.log_end_offset) < end < start + _MAX_GAP:
            next_ceiling = (offset // CEILING_STEP + 1) * CEILING_STEP
            batch = encode_batch_header(
                b"",
                attributes=0,
                last_offset_delta=min(end, next_ceiling) - offset - 1,
                base_timestamp=-1,
                max_timestamp=-1,
                producer_id=-1,
                producer_epoch=-1,
                base_sequence=-1,
                records_count=0,
                base_offset=offset,
                leader_epoch=leader_epoch,
            )
            log.append([batch], [read_header(batch)], wall_ms=wall_ms)
        return range(start, log.log_end_offset)


class EndFacts(NamedTuple):
    """The evidence for the end offset that a log had before it was opened."""

    checkpointed_end: int
    named_end: int
    """The highest offset in the names of its files."""
    set_aside_end: int
    """End of the records that its recovery has set aside."""
    has_recovery_point: bool
    """Whether the checkpoint file lists the log. An operator deletes its line to accept a loss."""
    is_damaged: bool
    may_lack_unsynced: bool
    """The machine has rebooted after an unclean stop."""
    is_replicated: bool


def proven_end(facts: EndFacts) -> int:
    """Return the end offset that a log is known to have had before it was opened. No I/O.

    Returns 0 if a power failure may have removed unsynced records from an undamaged log, because a
    shorter log is then expected. A loss that an operator has accepted still counts.
    """
    is_accepted_loss = facts.checkpointed_end > 0 and not facts.has_recovery_point
    if facts.may_lack_unsynced and not (facts.is_damaged or is_accepted_loss):
        return 0
    # A killed truncation of a follower leaves names beyond the end, but no loss.
    ends = [facts.named_end] if facts.is_damaged or not facts.is_replicated else []
    return max(facts.checkpointed_end, facts.set_aside_end, *ends)


def highest_named_offset(names: Iterable[str]) -> int:
    """Return the highest offset in the names of segments, indexes and snapshots."""
    numbered = [each for each in names if each[:20].isdecimal() and each[20:21] == "."]
    return max((int(each[:20]) for each in numbered), default=0)


def has_filled_segment(files: Files, directory: str) -> bool:
    """Return whether a directory has a segment that is not empty; blocking. Raises OSError."""
    for name in files.list(directory):
        if name.endswith(LOG_SUFFIX):
            with closing(files.open(f"{directory}/{name}")) as file:
                if file.size() > 0:
                    return True
    return False


def end_of_segments(files: Files, directory: str) -> int:
    """Return the end of the last valid batch in a directory; blocking. Raises OSError."""
    for base in reversed(segment_bases(files.list(directory))):
        with closing(files.open(f"{directory}/{file_name(base, LOG_SUFFIX)}")) as file:
            # Not the highest end: the checksum of a batch does not cover its offset.
            if last := deque(valid_batches(file, 0, base), maxlen=1):
                return last[0].header.next_offset
    return 0
