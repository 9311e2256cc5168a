"""Detects that somebody has swapped or replaced the directory of a partition while the broker runs.

The broker opens files by their paths, so after such a swap it would serve and overwrite another
partition's records. This module therefore periodically checks the *label* of each log. The label
consists of the lines in the file `partition.metadata` that name the partition and the broker that
owns the log.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from duolog_protocol.errors import CorruptRecordError, StorageError
from duolog_runtime.steps import Steps, blocking, guarded, start_steps

from ...storage.identity import read_label
from ...storage.log import Log
from .log_manager import LogManager

_STEP_LOGS: Final = 100


class LabelCheck:
    """Reads the labels of all open logs in the upkeep thread."""

    def __init__(self, logs: LogManager) -> None:
        self._logs = logs
        self._is_running = False

    def start(self) -> None:
        """Start a check, unless one is running."""
        if not self._is_running:
            self._is_running, logs = True, self._logs
            steps = guarded(self._check_all(), lambda: not logs.deletions.is_stopped)
            start_steps(steps, logs.workers.upkeep)

    def _check_all(self) -> Steps[None]:
        logs = [each for each in self._logs.logs.values() if each.has_files]
        with suppress(OSError, StorageError):  # the next check tries again
            for at in range(0, len(logs), _STEP_LOGS):
                misplaced = yield from blocking(partial(_misplaced, logs[at : at + _STEP_LOGS]))
                for log, name in misplaced:
                    if log.offline is None and not log.is_busy:
                        problem = f"the directory has the log of {name}"
                        log.go_offline(problem)
                        log.damage.report(CorruptRecordError(log.directory, 0, problem))
        self._is_running = False


def _misplaced(logs: list[Log]) -> list[tuple[Log, str]]:
    labels = [(each, read_label(each.files, each.directory)) for each in logs]
    return [(log, x.name) for log, x in labels if x and not log.directory.endswith(f"/{x.name}")]
