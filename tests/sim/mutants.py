"""Runs the planted bugs of all simulations."""

import time
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final, NamedTuple

from .broker import replica_mutants
from .client import program_mutants
from .cluster import (
    compaction_mutants,
    disaster_mutants,
    handover_mutants,
    share_mutants,
    transaction_mutants,
)
from .cluster import mutants as cluster_mutants
from .groups import classic_mutants, consumer_mutants
from .planted import Mutant, violation_of
from .runner import run_seed
from .zk import mutants as zk_mutants
from .zk import stranger_mutants

MUTANTS: Final[dict[str, dict[str, Mutant]]] = {
    "ensemble": zk_mutants.MUTANTS,
    "strangers": stranger_mutants.MUTANTS,
    "groups": classic_mutants.MUTANTS,
    "consumer-groups": consumer_mutants.MUTANTS,
    "replicas": replica_mutants.MUTANTS,
    "cluster": cluster_mutants.MUTANTS,
    "planned": handover_mutants.MUTANTS,
    "waits": handover_mutants.WAIT_MUTANTS,
    "disasters": disaster_mutants.MUTANTS,
    "compaction": compaction_mutants.MUTANTS,
    "transactions": transaction_mutants.MUTANTS,
    "shares": share_mutants.MUTANTS,
    "programs": program_mutants.MUTANTS,
    "handlers": program_mutants.HANDLER_MUTANTS,
    "calls": program_mutants.CALL_MUTANTS,
}
"""Simulation -> its planted bugs by name."""


class Finding(NamedTuple):
    """The history that has found a planted bug."""

    where: str
    violation: str


def find(world: str, name: str, seeds: Iterable[int] | None = None) -> Finding | None:
    """Return the first history that fails with a mutant: one of `seeds`, or else one of its own.

    Raises Violation if that history also fails without the mutant.
    """
    mutant = MUTANTS[world][name]
    histories = [("a scenario", each) for each in mutant.scenarios if seeds is None]
    for seed in mutant.seeds if seeds is None else seeds:
        histories.append((f"seed {seed}", partial(run_seed, world, seed)))
    for where, history in histories:
        with mutant():
            violation = violation_of(history)
        if violation is not None:
            history()
            return Finding(where, violation)
    return None


def find_all(worlds: Iterable[str], names: Collection[str]) -> bool:
    """Run the mutants with these names, or all, and return whether each one was found."""
    missed_count = 0
    for world in worlds:
        started_s, found = time.process_time(), []
        for name in MUTANTS[world]:
            if not names or name in names:
                found.append(finding := find(world, name))
                result = f"{finding.where}, {finding.violation}" if finding else "NOT FOUND"
                print(f"  {name}: {result}".partition("\n")[0][:160], flush=True)
        missed_count += found.count(None)
        if found:
            print(
                f"{world}: {len(found) - found.count(None)} of {len(found)} planted bugs found "
                f"in {time.process_time() - started_s:.0f} s of CPU time",
                flush=True,
            )
    return not missed_count
