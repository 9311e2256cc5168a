"""Tells the controller what this broker knows about its disk: lost logs, log ends, lack of space.

The registration carries all of it. A loss needs a new broker epoch, so that no leader adds the
replica to an ISR for a fetch that it has sent before the loss (KIP-903).
"""

from __future__ import annotations

from ..control_plane import FaultyReplicas
from ..logs.space import DiskSpace
from .cluster_control import ClusterControl
from .directory_marks import DirectoryMarks


class DiskReports:
    """Runs at the end of each round of the control task."""

    def __init__(
        self,
        control: ClusterControl,
        marks: DirectoryMarks,
        faults: FaultyReplicas,
        space: DiskSpace,
    ) -> None:
        self._link = link = control.link
        self._marks = marks
        self._faults = faults
        self._space = space
        faults.on_changed = space.on_changed = link.wake
        link.add_report(self._report)

    async def _report(self) -> None:
        registrar, continuity = self._link.registrar, self._marks.continuity
        if lost := self._faults.new_losses():
            epoch = registrar.epoch
            await self._marks.on_disk(lambda: continuity.lose_logs(lost))
            self._faults.on_lost(lost, epoch)
        if lost or continuity.has_new_loss:
            self._link.lose_registration("a log has lost records")
            return
        await registrar.update(
            is_full=self._space.is_full, log_ends=self._faults.log_ends() or None
        )
