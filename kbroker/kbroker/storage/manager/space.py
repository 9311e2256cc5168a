"""Tracks whether the disk of the log directory is full, and uses the broker's reserved space.

The *reserve* is a file that only occupies space, and that the broker can delete in an emergency.

The disk counts as full as soon as a write fails for lack of space. Failed writes of a compaction,
or of the journal (the write-ahead file that all logs share), do not count. The disk has room again
when the reserve exists at its full size, and the same amount of space is free in addition.

The reserved space is never used for the records of producers. If any other write lacks space, such
as a write of a coordinator, of recovery or of a checkpoint, the broker deletes the reserve so that
this write can succeed. The broker then refuses producers until the disk has room again.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger

from ...metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..directory.reserve import Reserve
from ..file_names import CLEANED_SUFFIX, LOG_SUFFIX, TEMPORARY_SUFFIX
from ..repair.set_aside import is_set_aside
from .metadata_file import METADATA_FILE

CHECK_MS: Final = 500
"""Interval in which the broker calls `DiskSpace.check`."""

FULL_DISK_REMEDY: Final = (
    "add space, and never delete log files by hand. If you can do without its records, "
    "delete a topic, or lower its retention.ms until whole segments expire"
)


class DiskSpace:
    """Tracks whether the disk is full. Only `make_room` may be called outside the event loop."""

    def __init__(
        self,
        files: Files,
        directory: str,
        reserve_bytes: int,
        worker: DiskExecutor,
        log: Logger,
        on_changed: Callable[[], object] = lambda: None,
    ) -> None:
        """Start with a disk that does not count as full.

        `files` is used for the reserve file itself, so it must not be the wrapper that calls
        `make_room` when a write lacks space.
        """
        self.is_full = False
        self.refusal: str | None = None
        """Why produce requests are rejected without trying to write; None if they are accepted."""
        self._on_changed = on_changed
        self._reserve = Reserve(files, directory, reserve_bytes)
        self._directory = directory
        self._worker = worker
        self._log = log
        self._failures_count = 0
        """Number of writes that lacked space."""
        self._seen_count = 0
        self._has_reserve = not reserve_bytes
        self._is_filling = False
        self._is_recovering = False

    @contextmanager
    def recovering(self) -> Iterator[None]:
        """Within the block, let a segment write delete the reserve file if the disk is full.

        This is for the replay of the journal, whose writes restore acknowledged records.
        """
        self._is_recovering = True
        try:
            yield
        finally:
            self._is_recovering = False

    def make_room(self, path: str) -> bool:
        """Record that a write lacks space. Returns whether the reserve has made room for it."""
        if (
            path.endswith((CLEANED_SUFFIX, METADATA_FILE + TEMPORARY_SUFFIX))
            or ".journal." in path.rpartition("/")[2]
        ):
            return False  # the broker continues without these files
        self._failures_count += 1
        *_, partition, name = path.split("/")
        is_exempt = is_set_aside(partition) or partition.rpartition("-")[0] in INTERNAL_TOPICS
        if name.endswith(LOG_SUFFIX) and not is_exempt and not self._is_recovering:
            return False
        with suppress(OSError):
            if self._reserve.release():
                self._has_reserve = False
                self.refusal = f"the disk of {self._directory} is full"
                return True
        return False

    def check(self) -> None:
        """Mark the disk as full if a write has lacked space, and check whether it has room again.

        The check tries to recreate the reserve file in the background, if that file is missing or
        the disk is full. Once this succeeds, the disk no longer counts as full.
        """
        if self._seen_count != self._failures_count:
            self._seen_count = self._failures_count
            self._set_full(True)
        if (self.is_full or not self._has_reserve) and not self._is_filling:
            self._is_filling = True
            fill = partial(self._reserve.fill, with_margin=self.is_full)
            self._worker.submit(fill, self._on_filled)

    def _on_filled(self, is_filled: bool | None, _error: BaseException | None) -> None:
        self._is_filling = False
        if is_filled and self._seen_count == self._failures_count:
            self._has_reserve, self.refusal = True, None
            self._set_full(False)
        elif self.is_full and not self._has_reserve:  # an earlier process has released it
            self.refusal = f"the disk of {self._directory} is full"

    def _set_full(self, is_full: bool) -> None:
        if is_full == self.is_full:
            return
        self.is_full = is_full
        if is_full:
            self._log.warning("disk_full", directory=self._directory, advice=FULL_DISK_REMEDY)
        else:
            self._log.info("disk_has_room", directory=self._directory)
        self._on_changed()
