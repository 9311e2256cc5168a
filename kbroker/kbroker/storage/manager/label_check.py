"""Detects that somebody has swapped a log's directory or removed a segment while the broker runs.

The broker opens files by their paths, so after such a swap it would serve and overwrite another
partition's records. This module therefore periodically checks the *label* of each log. The label
consists of the lines in the file `partition.metadata` that name the partition and the broker that
owns the log.

A removed file stays writable through its descriptor, so the broker would acknowledge records that
no restart finds. The check therefore also lists the files of each log.
"""

from contextlib import suppress
from functools import partial
from typing import Final

from duolog_protocol.errors import CorruptRecordError, StorageError
from duolog_runtime.disk.steps import Steps, blocking, guarded, start_steps

from ..directory.identity import LabelDefect, read_label
from ..log import Log
from ..maintenance import LogJob
from ..segment import Segment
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
                    if log.maintenance.allows(LogJob.LABEL_CHECK):
                        self._report_misplaced(log, name)
                for log, segment in (
                    yield from blocking(partial(_removed, logs[at : at + _STEP_LOGS]))
                ):
                    _report_removed(log, segment)
        self._is_running = False

    def _report_misplaced(self, log: Log, name: str) -> None:
        for key, open_log in self._logs.logs.items():
            if open_log is log:
                self._logs.label_defects[key] = LabelDefect.OTHER_PARTITION

        problem = f"the directory contains the log of {name}"
        log.go_offline(problem)
        log.damage.report(CorruptRecordError(log.directory, 0, problem))


def _misplaced(logs: list[Log]) -> list[tuple[Log, str]]:
    labels = [(each, read_label(each.files, each.directory)) for each in logs]
    return [(log, x.name) for log, x in labels if x and not log.directory.endswith(f"/{x.name}")]


def _removed(logs: list[Log]) -> list[tuple[Log, Segment]]:
    """Return, for each log, the newest segment whose file is missing."""
    removed: list[tuple[Log, Segment]] = []
    for log in logs:
        segments, names = [*log.segments.items], set()
        with suppress(FileNotFoundError, NotADirectoryError):
            names = {*log.files.list(log.directory)}
        removed += [(log, x) for x in segments if x.path.rpartition("/")[2] not in names][-1:]
    return removed


def _report_removed(log: Log, segment: Segment) -> None:
    """Report a missing file, unless the broker has deleted or replaced it itself."""
    is_changing = not log.maintenance.allows(LogJob.SEGMENT_CHECK)
    if is_changing or segment not in log.segments.items or log.files.exists(segment.path):
        return
    error = CorruptRecordError(segment.path, 0, "the file is missing")
    if segment is log.segments.active:
        log.go_offline(error.problem)
        log.damage.report(error)
    elif segment.end_offset > log.log_start_offset:
        log.damage.add(segment.end_offset - 1, error)
