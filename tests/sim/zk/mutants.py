"""Plant known bugs in the simulated ensemble, one at a time. The invariants must find each of them.

python -m tests.sim.zk.mutants --seeds 200         all mutants, with the number of failing seeds
python -m tests.sim.zk.mutants --only NAME --seed 17  one seed with one mutant, up to its violation
python -m tests.sim.zk.mutants --only NAME --seed 17 --shrink  reduce that seed to a short script

A mutant is a context manager that changes one behaviour. Bugs in the order of disk operations only
show with many seeds, and with crashes at the syncs themselves.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final
from unittest import mock

from duolog_protocol.errors import DiskFullError
from tests.sim.shrinking import Failure, shrink
from zkserver.server.peer_disk import PeerDisk
from zkserver.storage.epoch_files import EpochFiles
from zkserver.storage.txnlog import TxnLog
from zkserver.zab.peer_events import AdoptEpoch, LogRefused
from zkserver.zab.quorum import Quorums

from .core_mutants import CORE_MUTANTS, CoreMutant
from .directed import SCENARIOS
from .ensemble_world import EnsembleWorld
from .snapshot_mutants import SNAPSHOT_MUTANTS

MUTANTS: Final[dict[str, Callable[[], contextlib.AbstractContextManager[Any]]]] = {}


TABLE_HEAD: Final = (
    "# Planted bugs of the simulated ensemble",
    "",
    "`tests/sim/zk/mutants.py` plants these bugs, one at a time. Most of them are known bugs of",
    "ZooKeeper. The table shows in how many random seeds each was found, by which invariants, and",
    "in which scenarios of `tests/sim/zk/directed.py`. To write it again:",
    "",
    "    python -m tests.sim.zk.mutants --seeds 60 --table docs/internals/zab-mutants.md",
    "",
    "| Mutant | Bug | Found in seeds | Found by (seeds) | Found in a scenario |",
    "|---|---|---|---|---|",
)


def mutant(function: Callable[[], Iterator[None]]) -> Callable[[], Iterator[None]]:
    """Register a generator function that applies a change, yields once, and restores the code."""
    MUTANTS[function.__name__] = contextlib.contextmanager(function)
    return function


@mutant
def accepted_epoch_not_durable() -> Iterator[None]:
    """The accepted epoch is only in memory (ZOOKEEPER-2307)."""

    def accept(self: EpochFiles, epoch: int) -> None:
        self.accepted_epoch = epoch

    with mock.patch.object(EpochFiles, "accept", accept):
        yield


@mutant
def current_epoch_not_durable() -> Iterator[None]:
    """The current epoch is only in memory."""

    def adopt(self: EpochFiles, epoch: int) -> None:
        self.current_epoch = epoch

    with mock.patch.object(EpochFiles, "adopt", adopt):
        yield


@mutant
def append_not_synced() -> Iterator[None]:
    """Records are reported as durable before their sync (ZOOKEEPER-3911)."""

    def append_durably(self: TxnLog, records: list[bytes], last_zxid: int) -> None:
        self.append(records, last_zxid)
        self._synced_position = self._position
        self.durable_zxid = self.last_zxid

    with mock.patch.object(TxnLog, "append_durably", append_durably):
        yield


@mutant
def later_work_done_after_a_refused_write() -> Iterator[None]:
    """Work that was queued after a refused write is still done."""

    def appended(self: PeerDisk, first_zxid: int, *rest: Any) -> None:
        if isinstance(rest[-1], DiskFullError):
            self._finish(LogRefused(first_zxid))
        else:
            real(self, first_zxid, *rest)

    real = PeerDisk._appended
    with mock.patch.object(PeerDisk, "_appended", appended):
        yield


@mutant
def epoch_written_before_history() -> Iterator[None]:
    """The current epoch is written before the queued history (ZOOKEEPER-4643)."""

    def put(self: PeerDisk, effect: Any) -> None:
        if isinstance(effect, AdoptEpoch):
            self._queue.appendleft(effect)
            self._start_next()
        else:
            real(self, effect)

    real = PeerDisk.put
    with mock.patch.object(PeerDisk, "put", put):
        yield


@mutant
def quorum_one_too_small() -> Iterator[None]:
    """One voter less than a majority counts as a quorum."""

    def has_quorum(self: Quorums, server_ids: Any) -> bool:
        return len(self.voters.intersection(server_ids)) >= len(self.voters) // 2

    with mock.patch.object(Quorums, "has_quorum", has_quorum):
        yield


MUTANTS.update({each.name: each for each in CORE_MUTANTS + SNAPSHOT_MUTANTS})


def run_mutant(name: str, seeds: range, *, until: int = 0) -> Counter[str]:
    """Return the number of violations by name. With `until`, stop after this number."""
    found: Counter[str] = Counter()
    with MUTANTS[name]():
        for seed in seeds:
            try:
                EnsembleWorld(seed).simulate()
            except Exception as violation:
                found[_name_of(violation)] += 1
                if until and found.total() >= until:
                    break
    return found


def _name_of(violation: Exception) -> str:
    """Return the name of a violation. Raise errors that mean that the mutant itself is outdated."""
    if isinstance(violation, AttributeError | NameError | TypeError):
        raise violation
    return str(violation).partition(":")[0]


def shrink_mutant(name: str, seed: int) -> Failure:
    """Reduce a seed that finds a mutant to a short script. Raises ValueError if it does not."""
    with MUTANTS[name]():
        return shrink(lambda script: EnsembleWorld(seed, script=script).simulate())


def run_directed(name: str, scenarios: Iterable[str] = SCENARIOS) -> Counter[str]:
    """Return the number of violations in scenarios of `directed`, with their scenarios."""
    found: Counter[str] = Counter()
    with MUTANTS[name]():
        for scenario in scenarios:
            try:
                SCENARIOS[scenario]()
            except Exception as violation:
                found[f"{_name_of(violation)} in `{scenario}`"] += 1
    return found


def main() -> int:
    """Run the mutants. The exit status is 1 if one of them was not found."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seeds", type=int, default=100, help="number of seeds for each mutant")
    options.add_argument("--first", type=int, default=0, help="first seed")
    options.add_argument("--seed", type=int, help="run only this seed, and raise its violation")
    options.add_argument("--shrink", action="store_true", help="reduce --seed to a short script")
    options.add_argument("--only", choices=sorted(MUTANTS))
    options.add_argument("--table", type=Path, help="also write the results to this Markdown file")
    given = options.parse_args()
    survivors = 0
    rows: list[str] = []
    for name in MUTANTS:
        if given.only not in {None, name}:
            continue
        if given.shrink:
            failure = shrink_mutant(name, given.seed or 0)
            print(f"{name}: {failure.violation}", *failure.told, sep="\n")
            continue
        if given.seed is not None:
            with MUTANTS[name]():
                EnsembleWorld(given.seed).simulate()
            print(f"{name}: not found by seed {given.seed}")
            continue
        started = time.perf_counter()
        found = run_mutant(name, range(given.first, given.first + given.seeds))
        directed = run_directed(name)
        died = sum(found.values())
        survivors += died == 0 and not directed
        seconds = time.perf_counter() - started
        reasons = ", ".join(f"{reason} {count}" for reason, count in found.most_common())
        told = next(iter(directed), "")
        if len(directed) > 1:
            told += f", and in {len(directed) - 1} more"
        print(f"{name}: found in {died} of {given.seeds} seeds, {seconds:.0f} s: {reasons}; {told}")
        rows.append(f"| {name} | {_bug(name)} | {died} of {given.seeds} | {reasons} | {told} |")
    if given.table is not None:
        given.table.write_text("\n".join([*TABLE_HEAD, *rows, ""]))
    return 1 if survivors else 0


def _bug(name: str) -> str:
    made = MUTANTS[name]
    return made.bug if isinstance(made, CoreMutant) else (made.__doc__ or "")


if __name__ == "__main__":
    sys.exit(main())
