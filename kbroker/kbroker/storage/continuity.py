"""The file `log-continuity`: since which broker epochs the logs have lost no records.

The registration of the broker has these epochs, so that the controller does not elect a replica
that has lost acknowledged records. A new directory has lost all records. A directory has lost its
unsynced records if the machine has booted since a broker ended without a clean shutdown. A killed
process alone loses nothing, because the page cache survives it. A single log is lost if it has a
checkpoint but no directory.

Source: KIP-966, which counts every unclean shutdown as a loss.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from duolog_runtime.files import Files

from .checkpoints import CheckpointFormatError, read_table, write_table

CONTINUITY_FILE: Final = "log-continuity"
THIS_EPOCH: Final = 0
"""Stands for the next broker epoch, in the file and in the registration."""
_MAX_LOST_LOGS: Final = 2_000
"""With more lost logs, the whole directory counts as new: the registration has a limited size."""


class Continuity:
    """Tracks losses of records; `BrokerInfo` describes the epochs. All methods block."""

    def __init__(
        self,
        files: Files,
        directory: str,
        boot_id: str,
        *,
        was_clean: bool,
        lost: Collection[tuple[str, int]] = (),
    ) -> None:
        """Read the file, and record a boot and lost logs. Raises CheckpointFormatError."""
        self._files = files
        self._path = f"{directory}/{CONTINUITY_FILE}"
        self._boot_id = boot_id
        self.directory_epoch = THIS_EPOCH
        self.crash_epoch = -1
        self.log_epochs: dict[tuple[str, int], int] = {}
        if not files.exists(self._path):
            return
        try:
            (last_boot_id, *epochs), *logs = read_table(files, self._path, columns=3)
            self.directory_epoch, self.crash_epoch = map(int, epochs)
            self.log_epochs = {(topic, int(number)): int(epoch) for topic, number, epoch in logs}
        except ValueError as error:
            raise CheckpointFormatError(self._path, 3, "a row or a number is missing") from error
        if last_boot_id != boot_id and not was_clean:
            self.crash_epoch = THIS_EPOCH
        self.log_epochs |= dict.fromkeys(lost, THIS_EPOCH)
        if len(self.log_epochs) > _MAX_LOST_LOGS:
            self.directory_epoch, self.log_epochs = THIS_EPOCH, {}
        if last_boot_id != boot_id or lost:
            self._write()

    def on_registered(self, broker_epoch: int) -> None:
        """Record the first broker epoch after a loss, before the logs get any new record."""

        def known(epoch: int) -> int:
            return broker_epoch if epoch == THIS_EPOCH else epoch

        if THIS_EPOCH in (self.directory_epoch, self.crash_epoch, *self.log_epochs.values()):
            self.directory_epoch = known(self.directory_epoch)
            self.crash_epoch = known(self.crash_epoch)
            self.log_epochs = {key: known(epoch) for key, epoch in self.log_epochs.items()}
            self._write()

    def _write(self) -> None:
        logs = [(*key, epoch) for key, epoch in self.log_epochs.items()]
        first = self._boot_id, self.directory_epoch, self.crash_epoch
        write_table(self._files, self._path, [first, *logs])
