"""Tells the operator what an empty member waits for, and handles the file that ends the wait.

An empty member votes only after it has heard all voters (see `zab/election.py`). The file
`initialize` in its data directory lets it go ahead without them. The server notices the file while
it runs, and removes it once it has a history. Source: ZOOKEEPER-261.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger

from ..storage.recovery import INITIALIZE
from ..storage.removal import Reason, delete

_FIRST_WARNING_MS: Final = 2_000
"""Servers that are started together hear each other within this time."""
_WARNING_INTERVAL_MS: Final = 30_000


def waiting_advice(missing_voters: Iterable[int], directory: str) -> str:
    """Return why an empty member doesn't vote, and what the operator can do about it."""
    names = " and ".join(f"server {server_id}" for server_id in sorted(missing_voters))
    return (
        f"it has no data, so it votes only after it has heard from {names}. Start every voter, or "
        f"create the file {directory}/{INITIALIZE} to go ahead and give up any writes that only "
        "the missing voters have"
    )


class EmptyMember:
    """The file `initialize` of one data directory, and the warning that names it."""

    def __init__(
        self, files: Files, directory: str, disk: DiskExecutor, log: Logger, now_ms: int
    ) -> None:
        self._files = files
        self._directory = directory
        self._path = f"{directory}/{INITIALIZE}"
        self._disk = disk
        self._log = log
        self._next_warning_ms = now_ms + _FIRST_WARNING_MS

    def may_go_ahead(self) -> bool:
        """Return whether the file exists."""
        return self._files.exists(self._path)

    def warn(self, missing_voters: frozenset[int], now_ms: int) -> None:
        """Log the voters that this server is waiting for, if any, at a limited rate."""
        if missing_voters and now_ms >= self._next_warning_ms:
            self._next_warning_ms = now_ms + _WARNING_INTERVAL_MS
            hint = waiting_advice(missing_voters, self._directory)
            self._log.warning("waiting_for_voters", voters=sorted(missing_voters), hint=hint)

    def remove_file(self) -> None:
        """Start to remove the file, if it exists."""
        if self.may_go_ahead():
            self._disk.submit(
                partial(delete, self._files, self._path, Reason.USED), self._on_removed
            )

    def _on_removed(self, _result: None, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, FileNotFoundError):
            hint = "delete the file, or this server may vote too early after it has lost its data"
            self._log.warning("initialize_not_removed", reason=str(error), hint=hint)
