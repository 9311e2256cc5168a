"""The files of a log that one round of syncs makes durable.

The log creates a `FlushTarget` in its own thread, the disk thread calls `sync`, and the log then
takes the target back and updates `durable_end_offset`. A target covers only what was appended
before it was created.
"""

from __future__ import annotations

from collections.abc import Sequence

from duolog_runtime.files import File, Files
from kbroker.storage.segment import Segment


class FlushTarget:
    """Files to sync so that everything below `end_offset` is durable."""

    __slots__ = (
        "_files",
        "directories",
        "end_offset",
        "generation",
        "is_synced",
        "log_files",
        "other_paths",
        "segments",
        "sizes",
    )

    def __init__(
        self,
        files: Files,
        *,
        end_offset: int,
        generation: int,
        segments: Sequence[Segment],
        other_paths: Sequence[str],
        directories: Sequence[str],
    ) -> None:
        self._files = files
        self.end_offset = end_offset
        self.generation = generation
        """Number of truncations of the log when the target was created."""
        self.segments = segments
        self.sizes = [segment.size_bytes for segment in segments]
        self.log_files: list[File] = [segment.file for segment in segments]
        self.other_paths = other_paths
        """Index and snapshot files of segments sealed since the last round; checkpoints of a new
        log."""
        self.directories = directories
        """Directories with file names that are not durable yet."""
        self.is_synced = False

    def sync(self, synced_directories: set[str] | None = None) -> None:
        """Sync all files; appends may continue. After an OSError, the log must go offline.

        Targets that were created together can share `synced_directories`, to sync each one once.
        """
        synced = set() if synced_directories is None else synced_directories
        for file in self.log_files:
            file.sync()
        for path in self.other_paths:
            try:
                file = self._files.open(path)
            except FileNotFoundError:
                continue  # deleted by retention or truncation meanwhile
            try:
                file.sync()
            finally:
                file.close()
        for directory in self.directories:
            if directory not in synced:
                self._files.sync_dir(directory)
                synced.add(directory)
        self.is_synced = True
