"""Sets records aside: moves them out of a log into a separate directory, instead of deleting them.

A broker does this if it must drop records that may exist nowhere else, for example from a damaged
log or after an unclean election. An operator can then still read them.

The directory with such records is called a *copy*. It lies beside the directories of the logs, is
named `TOPIC-PARTITION.TIME-CAUSE`, and contains ordinary segment files. A whole log or a whole
segment is moved by renaming it. Bytes are copied only if a part of a segment must be set aside.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from enum import Enum
from itertools import pairwise
from typing import Final

from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File, Files

from .. import removal
from ..directory.identity import read_label
from ..directory.text_files import (
    CheckpointFormatError,
    encode_numbers,
    read_numbers,
    read_partition_metadata,
    write_atomically,
    write_partition_metadata,
)
from ..file_names import (
    FALLBACK_FILE,
    LOG_SUFFIX,
    PARTITION_METADATA_FILE,
    START_FILE,
    file_name,
    segment_bases,
)
from ..removal import Reason
from ..renaming import rename_directory
from ..scan import WALK_CHUNK_BYTES, scan_headers
from .salvage import first_offset_after
from .set_aside_rules import Position, set_aside_time

MAX_NAME_BYTES: Final = 255
"""Maximum length of a file name. A topic name has at most 249 characters, all ASCII."""
_CHUNK_BYTES: Final = 1024 * 1024


class Cause(Enum):
    """Why records were set aside. The value ends the name of their directory."""

    DAMAGED = "damaged"
    """The log was damaged, and another replica is expected to have the records."""
    DROPPED = "dropped"
    """The partition continued without the records, which may have been acknowledged."""
    UNCONFIRMED = "unconfirmed"
    """A leader that was killed lacks the records.

    They were never acknowledged, unless the leader's disk has lost synced data.
    """
    UNASSIGNED = "unassigned"
    """The metadata does not assign the log to this broker, and nobody has ordered its deletion."""
    STRAY = "stray"
    """As UNASSIGNED, but the controller records no deletions; the topic is probably deleted."""


_NAME: Final = re.compile(rf"(.+)-(\d+)\.([^.]+)-({'|'.join(each.value for each in Cause)})")


def is_set_aside(name: str) -> bool:
    """Return whether `name` is that of a directory with set-aside records."""
    return _NAME.fullmatch(name) is not None


class Fallback(NamedTuple):
    """The offsets of a log that was set aside whole, which are needed to restore it.

    The module `fallback` keeps such a log while its replica fetches a replacement.
    """

    start_offset: int
    end_offset: int
    last_epoch: int
    recovery_point: int
    high_watermark: int
    cleaned_offset: int


class Copy(NamedTuple):
    """One directory with records that are set aside."""

    name: str
    topic: str
    """The topic's name, cut short if it does not fit into the directory's name."""
    partition: int
    cause: Cause
    topic_id: str | None
    start_offset: int
    size_bytes: int
    deleted_below: int
    """DeleteRecords has deleted the records below this offset, even if a segment still has them."""
    set_aside_ms: int
    """Wall-clock time from the directory's name, or else when this process found the copy."""
    is_new: bool = False
    """This process has set the records aside."""
    fallback: Fallback | None = None

    def is_of(self, topic_id: str, partition: int) -> bool:
        """Return whether the records belong to this partition."""
        return (self.topic_id, self.partition) == (topic_id, partition)


class Tail(NamedTuple):
    """The end of a segment file."""

    file: File
    position: int
    end_position: int
    start_offset: int


def _tail_from(file: File, offset: int) -> Tail | None:
    """Return the batches of a segment that end after `offset`; None if there are none."""
    size_bytes = file.size()
    for position, header in scan_headers(file, 0, size_bytes, chunk_bytes=WALK_CHUNK_BYTES):
        if header.next_offset > offset:
            return Tail(file, position, size_bytes, header.base_offset)
    return None


def other_name(name: str, token: int, suffix: str) -> str:
    """Return `TOPIC-PARTITION.TOKEN` plus `suffix`, as a new name for a partition's directory.

    The topic is shortened if the name would be too long.
    """
    topic, _, partition = name.rpartition("-")
    end = f"-{partition}.{token:016x}{suffix}"
    return topic[: MAX_NAME_BYTES - len(end)] + end


class SetAside:
    """Manages the set-aside copies of a log directory.

    The methods block, raise OSError, and must all run in the same thread.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        wall_ms: Callable[[], int],
        on_added: Callable[[Copy], None] = lambda _copy: None,
    ) -> None:
        self.files = files
        self._directory = directory
        self._wall_ms = wall_ms
        self._on_added = on_added
        self._begun: set[str] = set()
        """Copies whose segments have not arrived yet. Nobody may compare or delete them."""
        self.copies: Mapping[str, Copy] = {}
        """The copies by name. A change replaces the mapping, so other threads may read it."""

    def path_of(self, name: str) -> str:
        """Return the path of the subdirectory `name` of the log directory."""
        return f"{self._directory}/{name}"

    def load(self) -> None:
        """Read the copies that are on the disk; an operator may have added or removed some."""
        known, found = self.copies, {}
        for name in filter(is_set_aside, self.files.list(self._directory)):
            if name not in self._begun:
                with suppress(NotADirectoryError, FileNotFoundError, PermissionError):
                    is_known = name in known and (known[name].size_bytes or known[name].is_new)
                    if is_known:
                        found[name] = known[name]
                    elif removal.may_be_log(self.files, self.path_of(name)):
                        found[name] = self._read(name)
        self.copies = found

    def add_directory(self, name: str, cause: Cause) -> None:
        """Set a closed log aside by renaming its whole directory, durably.

        The new name begins with the partition that the log's `partition.metadata` names, if any.
        """
        label = read_label(self.files, self.path_of(name))
        new_name = self._unused_name(name if label is None else label.name, cause)

        # Reading comes first, so that no error can hide a copy that exists.
        copy = self._read(new_name, folder=name)
        rename_directory(self.files, self.path_of(name), self.path_of(new_name))
        self._add(copy)
        self.files.sync_dir(self._directory)

    def take_directory(self, name: str, log_name: str) -> None:
        """Rename the set-aside directory `name` to `log_name`, durably, so it is a log again."""
        rename_directory(self.files, self.path_of(name), self.path_of(log_name))
        self.copies = {key: each for key, each in self.copies.items() if key != name}
        self.files.sync_dir(self._directory)
        self._delete_notes(log_name, START_FILE, FALLBACK_FILE)

    def _delete_notes(self, name: str, *notes: str) -> None:
        """Delete the metadata files `notes` from the directory `name`, durably."""
        for note in notes:
            with suppress(FileNotFoundError):
                self.files.unlink(f"{self.path_of(name)}/{note}")
        self.files.sync_dir(self.path_of(name))

    def release(self, name: str, dropped_offset: int) -> None:
        """Give up the option to restore the set-aside log `name`, durably.

        It becomes an ordinary set-aside copy. Its batches from `dropped_offset` on move to a
        separate copy with the cause DROPPED.
        """
        copy = self.copies.get(name)
        if copy is None or copy.fallback is None:
            return
        self._delete_notes(name, FALLBACK_FILE)

        try:
            if dropped_offset < copy.fallback.end_offset:
                self._split(copy, max(dropped_offset, copy.deleted_below))
        finally:
            self._read_again(copy)
        if not self.copies[name].size_bytes:
            self.remove(name, Reason.EMPTY)

    def _split(self, copy: Copy, offset: int) -> None:
        """Move the batches that end after `offset` from `copy` to a new set-aside directory."""
        directory = self.path_of(copy.name)
        bases = segment_bases(self.files.list(directory))
        paths = [f"{directory}/{file_name(base, LOG_SUFFIX)}" for base in bases]
        kept_count = bisect_left(bases, offset)

        with ExitStack() as stack:
            tail = None
            if kept_count:
                file = stack.enter_context(closing(self.files.open(paths[kept_count - 1])))
                tail = _tail_from(file, offset)
            name = self._begin(f"{copy.topic}-{copy.partition}", copy.topic_id, Cause.DROPPED, tail)
            self.move_segments(name, paths[kept_count:][::-1])
            if tail is not None:
                removal.shorten(tail.file, tail.position, Reason.COPIED)
                tail.file.sync()

    def begin(self, name: str, cause: Cause, tail: Tail | None) -> str:
        """Create a set-aside directory for records of the log `name`, and return its name.

        `tail`, the end of a segment, is copied into it. The log is unchanged, even after an error.
        The caller must call `move_segments` next.
        """
        return self._begin(name, self._topic_id(name), cause, tail)

    def _begin(self, name: str, topic_id: str | None, cause: Cause, tail: Tail | None) -> str:
        files, new_name = self.files, self._unused_name(name, cause)
        path = self.path_of(new_name)
        files.mkdir(path)
        try:
            if topic_id:
                write_partition_metadata(files, path, topic_id)
                with closing(files.open(f"{path}/{PARTITION_METADATA_FILE}")) as file:
                    file.sync()
            if tail is not None:
                self._write_tail(path, tail)
            files.sync_dir(path)
            files.sync_dir(self._directory)
        except OSError:
            with suppress(OSError):
                removal.remove_directory(files, path, Reason.COPIED)
            raise
        self._begun.add(new_name)
        return new_name

    def move_segments(self, name: str, paths: Sequence[str]) -> None:
        """Move whole segment files into the copy that `begin` has created, durably."""
        directory = self.path_of(name)
        try:
            for path in paths:
                with closing(self.files.open(path)) as file:
                    file.sync()
                self.files.rename(path, f"{directory}/{path.rpartition('/')[2]}")
        finally:
            self._begun.discard(name)  # after an error, `load` finds the segments that have arrived
        self._add(self._read(name))
        self.files.sync_dir(directory)

    def remove(self, name: str, reason: Reason) -> None:
        """Delete the set-aside directory `name` with its records, durably."""
        assert is_set_aside(name), name
        with suppress(FileNotFoundError):
            removal.remove_directory(self.files, self.path_of(name), reason)
        self.copies = {key: each for key, each in self.copies.items() if key != name}
        self.files.sync_dir(self._directory)

    def delete_before(self, name: str, position: Position) -> bool:
        """Apply DeleteRecords to a copy, durably. Returns whether that has changed it.

        As in a log, a segment stays on the disk until all its records are deleted.
        """
        if (copy := self.copies.get(name)) is None:
            return False
        files, path = self.files, self.path_of(name)
        start_offset = first_offset_after(files, path, position)
        if start_offset is None:
            self.remove(name, Reason.DELETE_RECORDS)
            return True
        if start_offset <= copy.start_offset:
            return False
        bases = segment_bases(files.list(path))
        hidden = [base for base, following in pairwise(bases) if following <= start_offset]
        paths = [f"{path}/{file_name(base, LOG_SUFFIX)}" for base in hidden]
        removal.unlink(files, paths, Reason.DELETE_RECORDS)
        write_atomically(files, f"{path}/{START_FILE}", encode_numbers([start_offset]))
        self._read_again(copy)
        return True

    def _read_again(self, copy: Copy) -> None:
        changed = self._read(copy.name)._replace(is_new=copy.is_new, set_aside_ms=copy.set_aside_ms)
        self.copies = {**self.copies, copy.name: changed}

    def _write_tail(self, directory: str, tail: Tail) -> None:
        path = f"{directory}/{file_name(tail.start_offset, LOG_SUFFIX)}"
        with closing(self.files.open(path, create=True)) as file:
            for at in range(tail.position, tail.end_position, _CHUNK_BYTES):
                chunk = tail.file.pread(min(_CHUNK_BYTES, tail.end_position - at), at)
                file.pwrite(chunk, at - tail.position)
            file.sync()

    def _unused_name(self, name: str, cause: Cause) -> str:
        token = self._wall_ms()
        while self.files.exists(self.path_of(found := other_name(name, token, f"-{cause.value}"))):
            token += 1
        return found

    def _add(self, copy: Copy) -> None:
        copy = copy._replace(is_new=True)
        self.copies = {**self.copies, copy.name: copy}
        self._on_added(copy)

    def _read(self, name: str, folder: str = "") -> Copy:
        """Read the properties of the set-aside directory `name` from the disk.

        `folder` is the directory's current name, if it has not been renamed to `name` yet.
        """
        folder = folder or name
        parts = _NAME.fullmatch(name)
        assert parts is not None, name
        topic, partition, token, cause = parts.groups()

        bases, size_bytes = segment_bases(self.files.list(self.path_of(folder))), 0
        for base in bases:
            path = f"{self.path_of(folder)}/{file_name(base, LOG_SUFFIX)}"
            with closing(self.files.open(path)) as file:
                size_bytes += file.size()

        deleted_below = self._deleted_below(folder)
        return Copy(
            name,
            topic,
            int(partition),
            Cause(cause),
            topic_id=self._topic_id(folder),
            start_offset=max(min(bases, default=0), deleted_below),
            deleted_below=deleted_below,
            size_bytes=size_bytes,
            set_aside_ms=set_aside_time(token, self._wall_ms()),
            fallback=self._fallback(folder),
        )

    def _fallback(self, name: str) -> Fallback | None:
        path = f"{self.path_of(name)}/{FALLBACK_FILE}"
        numbers = read_numbers(self.files, path, len(Fallback._fields))
        return Fallback(*numbers) if numbers and min(numbers) >= 0 else None

    def _deleted_below(self, name: str) -> int:
        numbers = read_numbers(self.files, f"{self.path_of(name)}/{START_FILE}", 1)
        return numbers[0] if numbers else 0

    def _topic_id(self, name: str) -> str | None:
        try:
            return read_partition_metadata(self.files, self.path_of(name))
        except CheckpointFormatError:
            return None
