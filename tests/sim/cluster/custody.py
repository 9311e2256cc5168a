"""Follows each acknowledged record on the disks of a simulated cluster.

    NoCopyDeleted   only an injected fault takes the last copy of an acknowledged record
    HealthIsTrue    `health` does not say healthy while such a record is on a disk, but not served
    OneDoor         only `kbroker.storage.removal` unlinks or shortens a segment

The search in the files uses no code of the broker.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from duolog_cluster.sim.cluster import SimMember
from duolog_cluster.sim.disk import SimDisk, SimFile
from duolog_protocol.checksums import crc32c
from duolog_protocol.types import TopicPartition
from kbroker.storage import removal
from tests.sim.violation import Violation

HEADER_BYTES = 61


def _has_copy(content: bytes, batch: bytes) -> bool:
    """No checksum covers the leader epoch, so a copy stays valid if a flipped bit has raised it."""
    start = content.find(batch[:12])
    while start >= 0:
        found = content[start : start + len(batch)]
        if found[16:] == batch[16:] and found[12:16] >= batch[12:16]:
            return True
        start = content.find(batch[:12], start + 1)
    return False


def _batch_around(content: bytes, position: int) -> bytes | None:
    for at in range(position - HEADER_BYTES, max(position - 400, -1), -1):
        end = at + 12 + int.from_bytes(content[at + 8 : at + 12])
        is_plausible = content[at + 16] == 2 and position < end <= len(content)
        if (
            is_plausible
            and crc32c(content[at + 21 : end]).to_bytes(4) == content[at + 17 : at + 21]
        ):
            return content[at:end]
    return None


class Custody:
    """The acknowledged records for which the brokers are responsible."""

    def __init__(self, brokers: list[SimMember]) -> None:
        self._brokers = brokers
        self._batches: dict[bytes, bytes] = {}
        """The bytes of its batch, by the value of each record."""
        self._keys: dict[bytes, TopicPartition] = {}

    def _segments(self) -> dict[str, bytes]:
        return {
            f"{member.name}:{path}": content
            for member in self._brokers
            for path, content in member.machine.disk.contents().items()
            if path.endswith(".log")
        }

    def on_acknowledged(self, value: bytes, key: TopicPartition, offset: int) -> None:
        """A fault can have taken the record while its acknowledgement was on the way.

        A retry can have left further batches with the value, at other offsets or in older epochs.
        """
        batches = [
            batch
            for content in self._segments().values()
            for found in re.finditer(re.escape(value), content)
            if (batch := _batch_around(content, found.start()))
            and 0 <= offset - int.from_bytes(batch[:8]) <= int.from_bytes(batch[23:27])
        ]
        if batches:
            self._batches[value], self._keys[value] = max(batches, key=lambda x: x[12:16]), key

    def release(self, values: set[bytes]) -> None:
        """The operator has saved these records elsewhere."""
        for value in values:
            self._batches.pop(value, None)

    def on_deletion_ordered(self, key: TopicPartition, end_offset: int) -> None:
        offsets = {value: int.from_bytes(batch[:8]) for value, batch in self._batches.items()}
        self.release({x for x, at in offsets.items() if self._keys[x] == key and at < end_offset})

    def _places(self) -> dict[bytes, list[str]]:
        segments = self._segments()
        return {
            value: [path for path, content in segments.items() if _has_copy(content, batch)]
            for value, batch in self._batches.items()
        }

    def check(self) -> None:
        if gone := [value for value, paths in self._places().items() if not paths]:
            raise Violation(f"NoCopyDeleted: no disk has {gone} any more")

    @contextmanager
    def fault(self) -> Iterator[None]:
        """Excuse the brokers for the records that vanish in this context."""
        self.check()
        yield
        self.release({value for value, paths in self._places().items() if not paths})

    def unserved(self, served: set[bytes]) -> dict[bytes, list[str]]:
        """Return the records that no consumer has got, with the files that have them."""
        return {value: paths for value, paths in self._places().items() if value not in served}


@contextmanager
def watching_the_door() -> Iterator[None]:
    """Raise Violation in code of kbroker that unlinks or shortens a segment by itself."""

    def check(path: str) -> None:
        frame = sys._getframe(2)
        while frame and not frame.f_globals["__name__"].startswith(("kbroker.", "tests.")):
            frame = frame.f_back
        name = frame.f_globals["__name__"] if frame else ""
        is_segment = ".log" in path.rpartition("/")[2]
        if is_segment and name.startswith("kbroker.") and name != removal.__name__:
            raise Violation(f"OneDoor: {name} removes or shortens {path}")

    def unlink(disk: SimDisk, path: str) -> None:
        check(path)
        real_unlink(disk, path)

    def truncate(file: SimFile, size_bytes: int) -> None:
        check(file.path)
        real_truncate(file, size_bytes)

    real_unlink, real_truncate = SimDisk.unlink, SimFile.truncate
    with (
        mock.patch.object(SimDisk, "unlink", unlink),
        mock.patch.object(SimFile, "truncate", truncate),
    ):
        yield
