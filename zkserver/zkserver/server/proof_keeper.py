"""Keeps a member's proof of its history across restarts (see the module `zab.lineage`).

The log has the ids of its own epochs. This module saves them before the log is purged, and notes
from time to time how far the log is committed. No request waits for these writes.
"""

import contextlib
from collections.abc import Callable, Mapping
from functools import partial

from duolog_protocol.types import epoch_of
from duolog_runtime.descriptors import NO_DESCRIPTOR
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, DiskQueueFullError

from ..storage.epoch_files import NO_SPACE
from ..storage.recovery import DataDirectory
from ..tree.datatree import CONFIG_PATH
from ..tree.digest import digest_of
from ..tree.state import ReplicatedState
from ..wire.quorum_messages import EpochStart
from ..zab.epoch_ends import EpochEnds
from ..zab.lineage import Lineage, epoch_id_of


class ProofKeeper:
    """Reads and writes the proof files of one member."""

    def __init__(
        self, data: DataDirectory, disk: DiskExecutor, halt: Callable[[BaseException], None]
    ) -> None:
        """`halt` stops the server after a disk error."""
        self._data = data
        self._disk = disk
        self._halt = halt
        self._saved_starts: tuple[EpochStart, ...] | None = None
        self._saved_zxid = 0
        self._is_saving_zxid = False
        self._is_newcomer = False
        """Whether the directory comes from an import or from a standalone server."""

    def identify_snapshot(self, state: ReplicatedState) -> None:
        """Give a newcomer's snapshot, which `state` was just loaded from, an epoch id. Blocks.

        The id depends only on the content, so members that have imported the same state agree on
        it. Raises OSError.
        """
        data = self._data
        self._is_newcomer = not data.epochs.was_member and not state.tree.nodes[CONFIG_PATH].data
        if self._is_newcomer and data.snapshot_zxid:
            epoch_id = epoch_id_of(digest_of(state))
            data.proof_files.write_epochs([EpochStart(epoch_of(data.snapshot_zxid), epoch_id, 0)])

    def recover_lineage(self, log: EpochEnds, first_records: Mapping[int, bytes]) -> Lineage:
        """Return the lineage of a recovered log, given each epoch's first record by zxid. Blocks.

        The file counts only for purged records, because an earlier release doesn't update it.
        Raises OSError.
        """
        saved = Lineage(EpochStart(*entry) for entry in self._data.proof_files.read_epochs())
        lineage = saved.up_to(log.first_zxid_before)
        for zxid, record in sorted(first_records.items()):
            previous_zxid = log.last_common(zxid - 1)
            if previous_zxid is not None:
                lineage.begin_epoch(previous_zxid, zxid, record)
        return lineage

    def recover_committed_zxid(self, log: EpochEnds) -> int:
        """Return how far the recovered log is known to be committed. Blocks. Raises OSError."""
        data = self._data
        if self._is_newcomer and log.last_zxid:
            data.proof_files.write_committed(log.last_zxid)

        # In a copy of a running server's directory, the file can be ahead of the log.
        noted_zxid = data.proof_files.read_committed()
        return max(data.earliest_state_zxid(), noted_zxid if log.holds(noted_zxid) else 0)

    def save_lineage(self, lineage: Lineage) -> None:
        """Write the ids of the epochs if they have changed, ahead of all later disk work."""
        if lineage.starts is not self._saved_starts:
            self._saved_starts = lineage.starts
            write = partial(self._data.proof_files.write_epochs, lineage.starts)
            self._disk.submit(write, self._on_lineage_saved)

    def save_committed_zxid(self, zxid: int) -> None:
        """Note a zxid that is committed and durable, unless the previous note is still queued."""
        if zxid in (0, self._saved_zxid) or self._is_saving_zxid:
            return

        # The server also calls this while it stops, and the note is optional.
        with contextlib.suppress(DiskClosedError, DiskQueueFullError):
            write = partial(self._data.proof_files.write_committed, zxid)
            self._disk.submit(write, self._on_zxid_saved)
            self._saved_zxid = zxid
            self._is_saving_zxid = True

    def _on_lineage_saved(self, _: None, error: BaseException | None) -> None:
        if isinstance(error, OSError) and error.errno in NO_SPACE + NO_DESCRIPTOR:
            self._saved_starts = None  # the next call tries again
        elif error is not None and not isinstance(error, DiskClosedError):
            self._halt(error)

    def _on_zxid_saved(self, _: None, error: BaseException | None) -> None:
        self._is_saving_zxid = False
        if error is not None:
            self._saved_zxid = 0
