"""Remembers when the logs of a broker last lost records, in the file `log-continuity`.

The time of each loss is stored as a broker epoch. The broker publishes these epochs in its
registration, so that the controller does not elect a replica that has lost acknowledged records.
These events count as losses:

- A new data directory has lost all records. So has one that was restored from an older copy, which
  the module `last_run` detects.
- All logs have lost their unsynced records if the broker ended without a clean shutdown, and the
  machine has rebooted since. A killed process alone loses nothing, because the page cache survives.
- A single log has lost records if it is damaged, or if a checkpoint file lists it but its directory
  is missing.

Source: KIP-966, which counts every unclean shutdown as a loss.
"""

from collections.abc import Collection, Sequence
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_runtime.disk.files import Files

from .last_run import REBUILT, DirectoryGeneration, LastRun
from .text_files import CheckpointFormatError, checked_rows, checksum_row, read_table, write_table

CONTINUITY_FILE: Final = "log-continuity"
AHEAD_FILE: Final = "ahead-of-zkserver"
THIS_EPOCH: Final = 0
"""Placeholder for the broker epoch that the next registration gets, which is not known yet."""
_MAX_LOST_LOGS: Final = 2_000
"""Maximum number of logs with a loss that a registration lists, because its size is limited.

With more, the whole directory counts as new.
"""


class LossHistory:
    """Remembers in which broker epochs the logs of a directory last lost records.

    `BrokerInfo` describes these epochs. All methods block.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        boot_id: str,
        *,
        was_clean: bool,
        lost: Collection[tuple[str, int]] = (),
    ) -> None:
        """Load the history, and add the losses that this start of the broker has found.

        These are the logs in `lost`, and a reboot after an unclean shutdown. Raises
        CheckpointFormatError.
        """
        self._files = files
        self._path = f"{directory}/{CONTINUITY_FILE}"
        self._boot_id = boot_id
        self.directory_epoch = THIS_EPOCH
        self.crash_epoch = -1
        self.log_epochs: dict[tuple[str, int], int] = {}
        self._ahead_path = f"{directory}/{AHEAD_FILE}"
        self.is_ahead = files.exists(self._ahead_path)
        """Whether zkserver was restored from a backup, and some logs have not rejoined since."""
        self.last_run = LastRun(files, directory)
        run = self.last_run.run
        has_stopped = run.has_stopped if self.last_run.exists else was_clean
        self.kill_epoch = run.kill_epoch if has_stopped else THIS_EPOCH
        self._boot = crc32c(boot_id.encode())
        self.has_whole_writes = run.recovered_boot == self._boot
        """Whether the machine has not rebooted since all logs were recovered.

        No write can then be torn, so an invalid batch that valid ones follow is damage.
        """
        if not files.exists(self._path):
            return
        try:
            rows = checked_rows(self._path, read_table(files, self._path, columns=3))
            (last_boot_id, *epochs), *logs = rows
            self.directory_epoch, self.crash_epoch = map(int, epochs)
            self.log_epochs = {(topic, int(number)): int(epoch) for topic, number, epoch in logs}
        except (ValueError, CheckpointFormatError) as error:
            rule = (
                "the file is damaged: delete it, and the broker will treat its data as possibly "
                "outdated"
            )
            raise CheckpointFormatError(self._path, 3, rule) from error
        if last_boot_id != boot_id and not was_clean:
            self.crash_epoch = THIS_EPOCH
        if last_boot_id != boot_id or lost:
            self.lose_logs(lost)

    @property
    def is_new(self) -> bool:
        """Whether the directory is new or counts as wholly lost, until the broker registers."""
        return self.directory_epoch == THIS_EPOCH

    @property
    def has_new_loss(self) -> bool:
        """Whether records were lost since the broker last registered, unknown to the controller."""
        return THIS_EPOCH in (self.directory_epoch, self.crash_epoch, *self.log_epochs.values())

    def lose_logs(self, lost: Collection[tuple[str, int]]) -> None:
        """Record that these logs have lost records."""
        logs = self.log_epochs | dict.fromkeys(lost, THIS_EPOCH)
        if len(logs) > _MAX_LOST_LOGS:
            self.lose_directory()
        else:
            self._replace(self.directory_epoch, self.crash_epoch, logs)

    def lose_directory(self) -> None:
        """Record that all logs may have lost records, so that the directory counts as new."""
        self._replace(THIS_EPOCH, -1, {})

    def on_registered(self, broker_epoch: int) -> None:
        """Date all unreported losses with the broker epoch of the new registration.

        This must happen before any log gets a new record.
        """

        def known(epoch: int) -> int:
            return broker_epoch if epoch == THIS_EPOCH else epoch

        if self.has_new_loss:
            logs = {key: known(epoch) for key, epoch in self.log_epochs.items()}
            self._replace(known(self.directory_epoch), known(self.crash_epoch), logs)
        self.kill_epoch = known(self.kill_epoch)

    def write_generation(
        self, broker_epoch: int, *, is_recovered: bool, has_stopped: bool
    ) -> DirectoryGeneration:
        """Increase the directory generation in the file `last-run`, and return it.

        The generation is a counter that exposes a directory restored from an older copy.
        `is_recovered` says that all logs were opened.
        """
        run = self.last_run.run
        generation = max((broker_epoch, 0), (run.generation[0], run.generation[1] + 1))
        boot = self._boot if is_recovered or self.has_whole_writes else 0
        self.last_run.write(
            run._replace(
                generation=generation,
                kill_epoch=self.kill_epoch,
                recovered_boot=boot,
                has_stopped=has_stopped,
            )
        )
        return generation

    def write_stop(self) -> None:
        """Record in the file `last-run` that the broker has stopped.

        The generation counter in that file stays as it is, because zkserver would have to store a
        new value too.
        """
        run = self.last_run.run
        self.last_run.write(run._replace(kill_epoch=self.kill_epoch, has_stopped=True))

    def confirm_generation(self, generation: DirectoryGeneration) -> None:
        """Record that zkserver has stored a directory generation."""
        self.last_run.write(self.last_run.run._replace(confirmed=generation))

    def return_to(self, generation: DirectoryGeneration) -> None:
        """Accept that zkserver was restored from a backup, and adopt its directory `generation`.

        The restored ISRs are outdated, so all logs count as having lost records.
        """
        self._files.open(self._ahead_path, create=True).close()
        self.lose_directory()  # syncs the directory
        self.kill_epoch, self.is_ahead = THIS_EPOCH, True
        self.last_run.write(
            self.last_run.run._replace(
                generation=generation, confirmed=generation, has_stopped=False
            )
        )

    def restart_epochs(self, *, is_complete: bool) -> None:
        """Forget the stored broker epochs, which start over after a rebuild of the metadata.

        `is_complete` says that the rebuild has seen this directory in its current state. Otherwise
        it counts as having lost its records.
        """
        self._replace(-1 if is_complete else THIS_EPOCH, -1, {})
        self.kill_epoch = -1
        run = self.last_run.run
        self.last_run.write(run._replace(generation=REBUILT, confirmed=REBUILT, kill_epoch=-1))

    def on_settled(self) -> None:
        """Record that all logs agree with zkserver again, after its restore from a backup."""
        self._files.unlink(self._ahead_path)
        self._files.sync_dir(self._ahead_path.rpartition("/")[0])
        self.is_ahead = False

    def _replace(
        self, directory_epoch: int, crash_epoch: int, log_epochs: dict[tuple[str, int], int]
    ) -> None:
        logs = [(*key, epoch) for key, epoch in log_epochs.items()]
        rows: list[Sequence[object]] = [(self._boot_id, directory_epoch, crash_epoch), *logs]
        write_table(self._files, self._path, [*rows, checksum_row(rows)])
        self.directory_epoch, self.crash_epoch = directory_epoch, crash_epoch
        self.log_epochs = log_epochs
