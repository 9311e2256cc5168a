"""Tracks the appends and files of a log that are not synced to disk yet, and makes them durable.

The usual way is a sync of the files. The log creates a *target* (the class `FlushTarget`), which
lists the files to sync. Another thread calls the target's method `sync`. Afterwards, in its own
thread, the log advances `durable_end_offset`, the offset below which its records are durable. A
target covers only the records that were appended before the target was created.

Small appends can instead be copied to a write-ahead file that all logs share (see the module
`journal`).
"""

import errno
import threading
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from typing import Final

from duolog_runtime.disk.files import Buffer, File, Files

from .directory.journal import ENTRY, TokenFile
from .file_names import PARTITION_METADATA_FILE
from .log_types import NO_ROOM
from .segment import Segment

MAX_ENTRY_BYTES: Final = 64 * 1024
"""Maximum size of a journal entry. Copying more bytes costs as much as syncing the segment."""


class Unsynced:
    """Tracks what the next sync of one log must cover."""

    __slots__ = (
        "_entry",
        "_entry_position",
        "directory",
        "files",
        "generation",
        "is_closed",
        "is_new",
        "lock",
        "paths",
        "token_file",
    )

    def __init__(self, files: Files, directory: str) -> None:
        self.files = files
        self.directory = directory
        self.generation = 0
        """Number of truncations. A sync that started before one does not cover later appends."""
        self.is_new = False
        """Whether the log's directory and its files may exist only in the page cache."""
        self.paths: dict[str, object] = {}
        """Written files other than segments. The value identifies the last write."""
        self.token_file: TokenFile | None = None
        """The token file that is durable in the directory."""
        self.lock = threading.Lock()
        """Held during a sync, so that no thread uses the directory after `close`."""
        self.is_closed = False
        self._entry: bytearray | None = None
        """The bytes appended since the last sync began; None if the journal cannot take them."""
        self._entry_position = 0

    def add_paths(self, paths: Iterable[str]) -> None:
        """Have the next sync cover files that were written."""
        self.paths.update(dict.fromkeys(paths, object()))

    def on_appended(self, data: Buffer) -> None:
        """Keep a copy of appended batches for the journal."""
        entry = self._entry
        if entry is not None and len(entry) + len(data) <= MAX_ENTRY_BYTES:
            entry += data
        else:
            self._entry = None

    @property
    def fits_journal(self) -> bool:
        """Whether the journal can take the appends since the last sync began."""
        return self._entry is not None

    def take_entry(self, active: Segment, entries: list[Buffer]) -> TokenFile | None:
        """Add the appends since the last call to `entries`, as one entry for the journal.

        Returns the `TokenFile` that ties the entry to the active segment, or None if the log must
        sync its own files instead (see `target`). The previous journal write or sync must have
        succeeded.
        """
        token_file, entry = self.token_file, self._entry
        if entry is None or token_file is None or token_file.segment is not active or self.paths:
            return None
        position = self._entry_position
        assert position + len(entry) == active.size_bytes, (position, len(entry), active.path)
        if entry:
            entries += (ENTRY.pack(token_file.token, position, len(entry)), entry)
            self._entry, self._entry_position = bytearray(), active.size_bytes
        return token_file

    def require_target(self) -> None:
        """Make the next sync use the log's own files, because a journal write may have failed."""
        self._entry = None

    def target(
        self,
        segments: Sequence[Segment],
        durable_end_offset: int,
        token: int | None,
        *,
        syncs_each_append: bool,
    ) -> FlushTarget | None:
        """Return the files that the next sync must cover; None if there is nothing to sync.

        With a random `token`, the sync may also create a `TokenFile`, which lets later appends to
        the active segment use the journal.
        """
        active = segments[-1]
        if self.is_new and active.end_offset == segments[0].base_offset:
            return None  # if a power failure destroys an empty log, the next start creates it again
        dirty: list[Segment] = []
        for segment in reversed(segments):
            if not segment.name_synced or segment.synced_bytes != segment.size_bytes:
                dirty.append(segment)
            elif segment.end_offset <= durable_end_offset:
                break
        if not dirty and active.end_offset <= durable_end_offset:
            return None
        target = FlushTarget(self, active.end_offset, dirty)
        is_small = active.size_bytes - active.synced_bytes <= MAX_ENTRY_BYTES
        # A token file needs a sync of the directory, which a new segment gets anyway.
        is_worth_token = syncs_each_append if target.has_new_names else is_small
        if self.token_file is not None and self.token_file.segment is active:
            target.token_file = self.token_file
        elif token is not None and is_worth_token:
            target.token_file = TokenFile(self.directory, active, token)
        self._entry = None if target.token_file is None else bytearray()
        self._entry_position = active.size_bytes
        return target

    def on_synced(self, target: FlushTarget) -> None:
        """Mark the files in `target` as synced. The log must not have been truncated meanwhile."""
        for segment, _, size_bytes in target.segments:
            segment.name_synced = True
            segment.synced_bytes = max(segment.synced_bytes, size_bytes)
        for path, write in target.paths.items():
            if self.paths.get(path) is write:
                del self.paths[path]
        self.is_new = False
        self.token_file = target.token_file

    def write_back(self, token_file: TokenFile) -> None:
        """Sync a segment, so that the journal may overwrite its entries. Raises OSError."""
        with self.lock:
            # A log gives up a token file only after it has synced the segment.
            if token_file is self.token_file and not self.is_closed:
                _sync_segment(token_file.segment, None)

    def leave_journal(self) -> None:
        """Sync the segment, then invalidate the log's journal entries; blocking. Raises OSError."""
        token_file = self.token_file
        if token_file is not None:
            self.write_back(token_file)
            with suppress(FileNotFoundError):
                self.files.unlink(token_file.path)
            self.files.sync_dir(self.directory)
        self.token_file = self._entry = None

    def close(self) -> None:
        """Wait for a running sync, and skip all later ones."""
        with self.lock:
            self.is_closed = True


class FlushTarget:
    """Files to sync so that everything below `end_offset` is durable."""

    __slots__ = (
        "_is_new",
        "_old_token_file",
        "_unsynced",
        "end_offset",
        "generation",
        "has_new_names",
        "is_synced",
        "paths",
        "segments",
        "token_file",
    )

    def __init__(self, unsynced: Unsynced, end_offset: int, segments: Sequence[Segment]) -> None:
        self._unsynced = unsynced
        self._is_new = unsynced.is_new
        self._old_token_file = unsynced.token_file
        self.end_offset = end_offset
        self.generation = unsynced.generation
        self.segments = [(each, each.file, each.size_bytes) for each in segments]
        self.paths = dict(unsynced.paths)
        if self._is_new:
            self.paths[f"{unsynced.directory}/{PARTITION_METADATA_FILE}"] = object()
        self.has_new_names = bool(self.paths) or not all(each.name_synced for each in segments)
        self.token_file: TokenFile | None = None
        """The token file of the log after the sync."""
        self.is_synced = False

    def sync(self, synced_parents: set[str] | None = None) -> None:
        """Sync all files, unless the log is closed. Appends may continue. Raises OSError.

        Targets that were created together can share `synced_parents`, so that each parent directory
        is synced only once.
        """
        unsynced = self._unsynced
        files, synced = unsynced.files, set() if synced_parents is None else synced_parents
        with unsynced.lock:
            if unsynced.is_closed:
                return

            # Recovery must set aside records without a topic id, so those of a new log come last.
            # Otherwise they come first, because their token file may be about to be deleted.
            is_first = self._is_new and self._old_token_file is None
            if not is_first:
                self._sync_segments()

            for path in self.paths:
                sync_if_present(files, path)
            parent = unsynced.directory.rpartition("/")[0] or "."
            if self._is_new and parent not in synced:
                files.sync_dir(parent)
                synced.add(parent)
            if self._replace_token_file(files) or self.has_new_names:
                files.sync_dir(unsynced.directory)

            if is_first:
                self._sync_segments()
        self.is_synced = True

    def _sync_segments(self) -> None:
        """Sync the segments oldest first, because recovery cuts the log at the first gap."""
        for segment, file, _ in reversed(self.segments):
            _sync_segment(segment, file)

    def _replace_token_file(self, files: Files) -> bool:
        """Delete the previous segment's `TokenFile`, and create that of the active segment, if any.

        Returns False if there was nothing to change.
        """
        if self.token_file is self._old_token_file:
            return False
        if self._old_token_file is not None:
            with suppress(FileNotFoundError):
                files.unlink(self._old_token_file.path)
        if self.token_file is not None:
            try:
                files.open(self.token_file.path, create=True).close()
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise
                self.token_file = None
        return True


_GONE: Final = (errno.ENOENT, errno.EBADF)


def sync_if_present(files: Files, path: str) -> None:
    """Sync a file that retention or truncation may delete at any time. Raises OSError."""
    try:
        with closing(files.open(path)) as file:
            file.sync()
    except OSError as error:
        if error.errno not in _GONE:
            raise


def _sync_segment(segment: Segment, file: File | None) -> None:
    try:
        (file or segment.file).sync()
    except OSError as error:
        if not (segment.is_deleted and error.errno in _GONE):
            raise
