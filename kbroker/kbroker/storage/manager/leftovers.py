"""Removes the renamed directories of deleted logs, and remembers those that could not be removed.

After the rename, a deletion is only clean-up. A protected or busy directory therefore causes one
warning, and never stops the broker. The methods block.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger

from .. import removal
from .failures import Failures


class Leftovers:
    """The renamed directories of one log directory that still have to be removed."""

    def __init__(self, failures: Failures, log: Logger) -> None:
        self._failures = failures
        self._log = log
        self.paths: set[str] = set()
        """The directories whose removal has failed."""
        self._reported_paths: set[str] = set()

    def remove_new(self, path: str) -> None:
        """Remove a directory that was just renamed. Raises OSError unless that is a refusal."""
        self._remove(path, removal.remove_retired_directory)

    def remove_old(self, path: str) -> None:
        """Remove a directory that an earlier attempt or process has left. Raises likewise."""
        self._remove(path, removal.remove_leftover)

    def _remove(self, path: str, remove: Callable[[Files, str], None]) -> None:
        self.paths.add(path)
        with self.warning_if_refused(path):
            with suppress(FileNotFoundError):
                remove(self._failures.files, path)
            self.paths.remove(path)

    @contextmanager
    def warning_if_refused(self, path: str) -> Iterator[None]:
        """Give up the rest of a block if a directory can't be removed or renamed, and warn once."""
        try:
            with self._failures.recording_failed_syncs():
                yield
        except OSError as error:
            if not removal.is_refusal(error):
                raise
            if path not in self._reported_paths:
                self._reported_paths.add(path)
                self._log.warning("directory_not_removed", directory=path, error=str(error))
