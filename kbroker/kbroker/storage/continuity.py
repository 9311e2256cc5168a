"""The file `log-continuity`: since which broker epochs the logs have lost no records.

The registration of the broker has these epochs, so that the controller does not elect a replica
that has lost acknowledged records. A new directory has lost all records. A directory has lost its
unsynced records if the machine has booted since a broker ended without a clean shutdown. A killed
process alone loses nothing, because the page cache survives it.

Source: KIP-966, which counts every unclean shutdown as a loss.
"""

from __future__ import annotations

from typing import Final

from duolog_runtime.files import Files

from .checkpoints import CheckpointFormatError, read_table, write_table

CONTINUITY_FILE: Final = "log-continuity"
THIS_EPOCH: Final = 0
"""Stands for the next broker epoch, in the file and in the registration."""


class Continuity:
    """See the module; `BrokerInfo` describes the epochs. All methods block."""

    def __init__(self, files: Files, directory: str, boot_id: str, *, was_clean: bool) -> None:
        """Read the file, and record a boot of the machine. Raises CheckpointFormatError."""
        self._files = files
        self._path = f"{directory}/{CONTINUITY_FILE}"
        self._boot_id = boot_id
        self.directory_epoch = THIS_EPOCH
        self.crash_epoch = -1
        if not files.exists(self._path):
            return
        try:
            ((last_boot_id, *epochs),) = read_table(files, self._path, columns=3)
            self.directory_epoch, self.crash_epoch = map(int, epochs)
        except ValueError as error:
            raise CheckpointFormatError(self._path, 3, "not one row with two epochs") from error
        if last_boot_id != boot_id:
            if not was_clean:
                self.crash_epoch = THIS_EPOCH
            self._write()

    def on_registered(self, broker_epoch: int) -> None:
        """Record the first broker epoch after a loss, before the logs get any new record."""
        if THIS_EPOCH in (self.directory_epoch, self.crash_epoch):
            if self.directory_epoch == THIS_EPOCH:
                self.directory_epoch = broker_epoch
            if self.crash_epoch == THIS_EPOCH:
                self.crash_epoch = broker_epoch
            self._write()

    def _write(self) -> None:
        row = self._boot_id, self.directory_epoch, self.crash_epoch
        write_table(self._files, self._path, [row])
