"""The file `last-run`, with which a broker detects that its directory is a restored older copy.

A copy of a directory has every file of its original, so the directory alone cannot prove that it is
current. The broker therefore writes an increasing counter, the *directory generation*, to this file
and then to ZooKeeper. If ZooKeeper has the higher generation, the directory is an older copy.

The file has two slots that are overwritten in turn, so a write needs no space on a full disk, and a
torn write leaves the other slot. `FORMAT.md` describes the file format.
"""

from contextlib import closing
from struct import Struct
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from .text_files import CheckpointFormatError, write_atomically

LAST_RUN_FILE: Final = "last-run"
SLOT_BYTES: Final = 512
_VERSION: Final = 1
_SLOT: Final = Struct(">HQqqqqqI?")

DirectoryGeneration = tuple[int, int]
"""A broker epoch, and a counter of the writes in that epoch."""
NO_GENERATION: Final[DirectoryGeneration] = (-1, 0)
REBUILT: Final[DirectoryGeneration] = (0, 0)
"""The generation between a rebuild of the metadata and the broker's next registration."""


class Run(NamedTuple):
    """What the file `last-run` says about the latest run of a broker on this directory."""

    generation: DirectoryGeneration = NO_GENERATION
    confirmed: DirectoryGeneration = NO_GENERATION
    """The last generation that zkserver is known to have stored."""
    kill_epoch: int = -1
    """See `BrokerInfo.kill_epoch`."""
    recovered_boot: int = 0
    """CRC-32C of the machine's boot id, if all logs were recovered since that boot; else 0."""
    has_stopped: bool = False
    """Whether the broker has stopped, and so has stored no record after this generation."""


class LastRun:
    """Reads and writes the file `last-run`. All methods block."""

    def __init__(self, files: Files, directory: str) -> None:
        """Read the file if it exists. Raises CheckpointFormatError."""
        self._files = files
        self._path = f"{directory}/{LAST_RUN_FILE}"
        self._writes_count = 0
        self.run = Run()
        if not files.exists(self._path):
            return
        with closing(files.open(self._path)) as file:
            slots = [_decode(file.pread(SLOT_BYTES, at)) for at in (0, SLOT_BYTES)]
        if not any(slots):
            rule = (
                "the file is damaged: delete it, and the broker will treat its data as possibly "
                "outdated"
            )
            raise CheckpointFormatError(self._path, 1, rule)
        self._writes_count, self.run = max(filter(None, slots))

    @property
    def exists(self) -> bool:
        return self._writes_count > 0

    def write(self, run: Run) -> None:
        """Replace the content, durably. Raises OSError."""
        count = self._writes_count + 1
        slot = _encode(count, run)
        if self.exists:
            with closing(self._files.open(self._path)) as file:
                file.pwritev_durably([slot], count % 2 * SLOT_BYTES)
        else:
            write_atomically(self._files, self._path, slot + slot)
        self._writes_count, self.run = count, run


def _encode(count: int, run: Run) -> bytes:
    fields = _SLOT.pack(_VERSION, count, *run.generation, *run.confirmed, *run[2:])
    return (crc32c(fields).to_bytes(4) + fields).ljust(SLOT_BYTES, b"\0")


def _decode(slot: bytes) -> tuple[int, Run] | None:
    fields = slot[4 : 4 + _SLOT.size]
    if len(fields) < _SLOT.size or crc32c(fields) != int.from_bytes(slot[:4]):
        return None
    version, count, epoch, number, confirmed_epoch, confirmed_number, *rest = _SLOT.unpack(fields)
    run = Run((epoch, number), (confirmed_epoch, confirmed_number), *rest)
    return (count, run) if version == _VERSION else None
