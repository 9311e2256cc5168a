"""Older copies of a broker's directory, and flipped bits in its segments."""

import os
import random
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.harness.clusters import Kbroker
from tests.harness.servers import Server

from .small_disks import BALLAST

_CONTEXT_BYTES: Final = 32


class BrokerFiles:
    """Changes the files of brokers for `nemesis.Nemesis`, which decides when."""

    def __init__(self, brokers: Sequence[Kbroker], wait_until_in_sync: Callable[[], None]) -> None:
        self.brokers = brokers
        self.wait_until_in_sync = wait_until_in_sync
        self._flips: list[tuple[Path, int, bytes, bytes]] = []
        """(segment, position, the bytes before the flip, the bytes after it)."""

    def back_up(self, broker: Server) -> None:
        """Copy the directory file by file. A running broker changes it meanwhile."""
        with suppress(shutil.Error):  # files have vanished
            shutil.copytree(
                broker.log_directory,
                broker.directory / "backup",
                ignore=shutil.ignore_patterns(BALLAST),
            )

    def restore(self, broker: Server) -> None:
        """Replace the contents of the directory, which can be a mount point, by the copy."""
        for each in broker.log_directory.iterdir():
            if each.is_dir():
                shutil.rmtree(each)
            else:
                each.unlink()
        shutil.copytree(broker.directory / "backup", broker.log_directory, dirs_exist_ok=True)
        shutil.rmtree(broker.directory / "backup")

    def flip(self, broker: Kbroker, rng: random.Random) -> bool:
        """Flip any bit of a segment, often where the broker leads. Returns False without one."""
        name = "*-[0-9]"
        if rng.random() < 0.5 and (found := broker.metadata()):
            led = [each for each in found.partitions if each.leader_id == broker.server_id]
            names = [f"{found.topics[e.topic_index].name}-{e.partition}" for e in led]
            name = rng.choice(names or [name])
        with suppress(FileNotFoundError):
            logs = sorted(broker.log_directory.glob(f"{name}/*.log"))
            if segments := [each for each in logs if each.stat().st_size]:
                return self._flip_in(rng.choice(segments), rng)
        return False

    def _flip_in(self, segment: Path, rng: random.Random) -> bool:
        with segment.open("r+b", buffering=0) as file:
            if not (data := file.read()):
                return False
            at = rng.randrange(len(data))
            start = max(0, at - _CONTEXT_BYTES)
            before = data[start : at + _CONTEXT_BYTES]
            after = bytearray(before)
            after[at - start] ^= 1 << rng.randrange(8)
            os.pwrite(file.fileno(), after[at - start : at - start + 1], at)
        self._flips.append((segment, start, before, bytes(after)))
        return True

    def undo_flips(self) -> int:
        """Undo the flips that are still in their files, and return their number.

        A broker finds damage only when it reads it. A flip that another broker has copied stays
        there, and the comparison of the replicas finds it.
        """
        count = 0
        while self._flips:
            segment, start, before, after = self._flips.pop()
            with suppress(FileNotFoundError), segment.open("r+b", buffering=0) as file:
                if os.pread(file.fileno(), len(after), start) == after:
                    os.pwrite(file.fileno(), before, start)
                    count += 1
        return count
