"""The threads of a log directory, whose jobs a simulation runs in a random order."""

import random

from duolog_runtime.disk.executor import InlineDisk


class DiskWorkers:
    """Has the methods of `InlineDisk`. `submit` uses the upkeep thread."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.executors: dict[str, InlineDisk] = {}
        self.submit = self.new("upkeep").submit

    def new(self, name: str) -> InlineDisk:
        return self.executors.setdefault(name, InlineDisk(immediate=False))

    def settings(self) -> dict:
        """Return arguments of `LogManager`, with limits that a short history reaches."""
        return {
            "new_worker": self.new,
            "journal_bytes": self._rng.choice([0, 2, 500, 500, 100_000, 100_000]),
            "max_open_files": self._rng.choice([1, 3, 100]),
        }

    @property
    def pending(self) -> int:
        return sum(each.pending for each in self.executors.values())

    def _busy(self) -> list[InlineDisk]:
        busy = [each for each in self.executors.values() if each.pending]
        self._rng.shuffle(busy)
        return busy

    def run_work(self) -> bool:
        return any(each.run_work() for each in self._busy())

    def deliver(self) -> bool:
        return any(each.deliver() for each in self._busy())

    def run_pending(self) -> None:
        while self.deliver() or self.run_work():
            pass

    def abandon(self) -> None:
        for each in self.executors.values():
            each.abandon()
