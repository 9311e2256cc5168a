"""Stops the broker after an error of its disk, and remembers a failed sync for the next start.

A sync is never retried: it could succeed although the kernel has dropped the unwritten pages.

Source: Rebello et al., "Can Applications Recover from fsync Failures?" (USENIX ATC 2020).
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from duolog_protocol.errors import LogOfflineError, StorageError
from duolog_runtime.disk.file_pool import FilePool
from duolog_runtime.logs import Logger

from .interfaces import LogDirectoryListener

FAILED_SYNC_FILE: Final = "sync-failed"
LOCK_FILE: Final = ".lock"


class Failures:
    """Handles the errors of one log directory."""

    def __init__(
        self, files: FilePool, directory: str, log: Logger, listener: LogDirectoryListener
    ) -> None:
        self.files = files
        self.directory = directory
        self._log = log
        self._listener = listener
        self._has_failed_sync = False

    @property
    def has_failed_sync(self) -> bool:
        """Whether a sync has failed, even if its thread has not reported this yet."""
        return self._has_failed_sync or self.files.has_failed_sync

    def halt(self, error: StorageError) -> None:
        """Stop the broker, because a log is no longer reliable."""
        if _is_io_error(error):
            self._record_failed_sync()
        self._listener.on_failed(error)

    def halt_for_good(self, error: StorageError) -> None:
        """Stop the broker after a failed sync. The file `sync-failed` prevents the next start."""
        self._record_failed_sync()
        self._listener.on_failed(error)

    def on_background_error(self, event: str, error: BaseException) -> None:
        """Log an error of periodic work on the directory, and halt the broker for an I/O error.

        A failed sync of the directory can lose its entries, including those of new logs. Continuing
        is unsafe, because the next sync would succeed without restoring them.
        """
        self._log.warning(event, error=str(error))
        if _is_io_error(error):
            self.halt_for_good(LogOfflineError(f"{self.directory}: {error}"))

    @contextmanager
    def recording_failed_syncs(self) -> Iterator[None]:
        """Create the file `sync-failed` if the block raises an I/O error, which propagates."""
        try:
            yield
        except (StorageError, OSError) as error:
            if _is_io_error(error):
                self._record_failed_sync()
            raise

    def _record_failed_sync(self) -> None:
        """Create a file that prevents a start of the broker before the machine is rebooted.

        After a failed sync, the page cache can contain data that is not on the disk. The file
        itself needs no sync, because a reboot clears the page cache.
        """
        self._has_failed_sync = True
        path = f"{self.directory}/{FAILED_SYNC_FILE}"
        try:
            try:
                self.files.open(path, create=True).close()
            except OSError:
                self.files.rename(
                    f"{self.directory}/{LOCK_FILE}", path
                )  # needs no space on a full disk
        except OSError as error:
            self._log.error("failed_sync_not_marked", error=str(error))


def _is_io_error(error: BaseException) -> bool:
    """Whether the disk has reported an I/O error, after which the page cache is unreliable."""
    cause = error if isinstance(error, OSError) else error.__cause__
    return isinstance(cause, OSError) and cause.errno == errno.EIO
