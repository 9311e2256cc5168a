"""Finds out whether the disk of the log directory still completes syncs.

The duration of a disk job says little, because one job can sync or read many files. So if jobs are
waiting and no sync of the logs completes, this module writes and syncs one byte. This *test sync*
is the same work on every broker. A disk that makes progress normally needs none.

Time is counted in *ticks*, each a fixed fraction of `broker.session.timeout.ms` (see the module
`controller.pure.liveness`).
"""

from contextlib import closing, suppress
from typing import Final

from duolog_protocol.errors import StorageError
from duolog_runtime.logs import Logger

from ...storage.log_types import NO_ROOM
from ...storage.manager.log_manager import LogManager
from ..pure.liveness import MISSED_TICKS, TIMEOUT_TICKS

TEST_FILE: Final = ".disk-test"
HUNG_DISK_REMEDY: Final = "check that volume and the kernel's log"


class DiskWatch:
    """Detects a stalled disk. The broker's monitor calls `on_tick`."""

    def __init__(self, logs: LogManager, log: Logger) -> None:
        self._logs = logs
        self._log = log
        self._rounds_count = 0
        self._is_testing = False
        self._has_tested = False
        self.waited_ticks = 0
        """Number of ticks for which disk jobs have waited without any sync completing."""

    @property
    def is_overdue(self) -> bool:
        """Whether writes have waited for `broker.session.timeout.ms` with no sync completing."""
        return self.waited_ticks > TIMEOUT_TICKS

    @property
    def has_upkeep(self) -> bool:
        """Whether the thread that opens, truncates and deletes logs is busy.

        The task that applies the controller's decisions may then be waiting for that thread.
        """
        return self._logs.workers.upkeep.pending > 0

    def on_tick(self, *, must_test: bool) -> bool:
        """Check the disk's progress, and sync a one-byte test file if it seems to be stalled.

        `must_test` forces such a test. Returns whether a test has ended since the previous call.
        """
        was_overdue = self.is_overdue
        has_tested, self._has_tested = self._has_tested, False
        rounds_count = sum(self._logs.syncs.durations.counts)
        has_progress = rounds_count != self._rounds_count and not self._is_testing
        self._rounds_count = rounds_count
        if has_tested or has_progress or not self._logs.workers.is_writing:
            self.waited_ticks = 0
        else:
            self.waited_ticks += 1
        directory = self._logs.directory
        if self.is_overdue and not was_overdue:
            self._log.warning("disk_stalled", directory=directory, advice=HUNG_DISK_REMEDY)
        elif was_overdue and not self.is_overdue:
            self._log.info("disk_resumed", directory=directory)
        if (must_test or self.waited_ticks >= MISSED_TICKS) and not self._is_testing:
            self._is_testing = True
            with suppress(StorageError):  # the broker is stopping
                self._logs.workers.journal.submit(self._sync_one_byte, self._on_tested)
        return has_tested

    def _sync_one_byte(self) -> None:
        path = f"{self._logs.directory}/{TEST_FILE}"
        with closing(self._logs.files.open(path, create=True)) as file:
            file.pwrite(b"\n", 0)
            file.sync()

    def _on_tested(self, _result: None, error: BaseException | None) -> None:
        self._is_testing, self._has_tested = False, True
        if isinstance(error, OSError) and error.errno not in NO_ROOM:
            self._logs.failures.on_background_error("disk_not_tested", error)
