"""`make sim`: run many seeds of the simulations. For a violation, print how to repeat it.

python -m tests.sim --seeds 5000                           all simulations
python -m tests.sim --only kbroker --seed 17               one seed
python -m tests.sim --only ensemble --seed 17 --shrink     reduce a failing seed to a short script
python -m tests.sim --only cluster --seed 17 --journal     print the events of a seed
python -m tests.sim --mutants [--only WORLD] [NAME ...]    plant bugs: each must be found
python -m tests.sim --mutants --only WORLD NAME --seed 17  one seed with one planted bug
"""

import argparse
import os
import sys
import time

from duolog_protocol.compiled import is_compiled

from . import pairs
from .mutants import MUTANTS, find_all
from .runner import ALL_WORLDS, SHARES, WITH_JOURNALS, WITH_SCRIPTS, run_in_processes, run_seed
from .script import Script
from .shrinking import Failure, attempt, shrink


def tell_script(name: str, seed: int, keep: str | None, planted: list[str]) -> int:
    """Reduce a seed, or repeat it with the given events. The exit status is 1 after a violation."""

    def live(script: Script) -> None:
        run_seed(name, seed, script)

    if keep is None:
        try:
            failure: Failure | None = shrink(live)
        except ValueError as error:
            print(f"{name}: seed {seed}: {error}")
            return 0
    else:
        failure = attempt(live, [int(each) for each in keep.split(",") if each])
    if failure is None:
        print(f"{name}: seed {seed} has no violation with these events")
        return 0
    print(f"{name}: seed {seed}: {failure.violation}")
    print("\n".join(map(str, failure.told)))
    kept = ",".join(map(str, failure.kept))
    more = "".join(f" --mutants {each}" for each in planted)
    print(f"  replay with: python -m tests.sim --only {name} --seed {seed} --keep {kept}{more}")
    return 1


def main() -> int:
    """Read the options, and return the exit status."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument(
        "--seeds", type=int, default=5000, help="number of seeds for each simulation"
    )
    options.add_argument("--first", type=int, default=0, help="first seed")
    options.add_argument("--jobs", type=int, default=2, help="number of processes")
    options.add_argument("--seed", type=int, help="run only this seed")
    options.add_argument("--shrink", action="store_true", help="reduce --seed to a short script")
    options.add_argument("--keep", help="run --seed with only these events, for example 3,17,40")
    options.add_argument("--only", choices=sorted(ALL_WORLDS))
    options.add_argument("--journal", action="store_true", help="print the events of --seed")
    options.add_argument("--mutants", action="store_true", help="plant bugs, one at a time")
    options.add_argument("names", nargs="*", metavar="NAME", help="planted bugs; default: all")
    found = options.parse_args()
    if found.mutants and is_compiled():  # compiled modules ignore planted bugs
        os.execve(sys.executable, sys.orig_argv, os.environ | {"DUOLOG_COMPILE": "never"})
    if found.mutants:
        return run_mutants(options, found)
    if found.names:
        options.error("the names of planted bugs need --mutants")
    return run_worlds(options, found)


def run_mutants(options: argparse.ArgumentParser, found: argparse.Namespace) -> int:
    """Run planted bugs. The exit status is 1 if one of them was not found."""
    if found.only not in (None, *MUTANTS):
        options.error(f"--only {found.only}: choose from {', '.join(MUTANTS)}")
    worlds = [found.only] if found.only else list(MUTANTS)
    names = [name for world in worlds for name in MUTANTS[world]]
    if unknown := set(found.names) - set(names):
        options.error(f"unknown planted bug {min(unknown)}: choose from {', '.join(names)}")
    if found.seed is not None:
        if not found.only or len(found.names) != 1:
            options.error("--mutants with --seed needs --only and one name")
        with MUTANTS[found.only][found.names[0]]():
            return run_worlds(options, found)
    return 0 if find_all(worlds, found.names) else 1


def run_worlds(options: argparse.ArgumentParser, found: argparse.Namespace) -> int:
    """Run seeds. The exit status is 1 after a violation."""
    if found.journal:
        if found.seed is None or found.only not in WITH_JOURNALS:
            options.error(
                f"--journal needs --seed, and --only with one of {', '.join(WITH_JOURNALS)}"
            )
        world = ALL_WORLDS[found.only](found.seed)
        try:
            world.simulate()
        finally:
            world.print_journal()
        return 0
    if found.shrink or found.keep is not None:
        if found.seed is None or found.only not in WITH_SCRIPTS:
            names = ", ".join(sorted(WITH_SCRIPTS))
            options.error(f"--shrink and --keep need --seed, and --only with one of {names}")
        return tell_script(found.only, found.seed, found.keep, found.names)
    status = 0
    for name in ALL_WORLDS:
        if found.only not in {None, name}:
            continue
        if found.seed is not None:
            marks = run_seed(name, found.seed)
            print(f"{name}: seed {found.seed} has no violation; reached {marks}")
            continue
        started = time.perf_counter()
        count = found.seeds if found.only else max(1, found.seeds // SHARES.get(name, 1))
        seeds = range(found.first, found.first + count)
        outcome, cpu_s = run_in_processes(name, seeds, found.jobs)
        seconds = time.perf_counter() - started
        for seed, violation in outcome.failures[:5]:
            print(f"{name}: seed {seed}: {violation}")
            print(f"  replay with: python -m tests.sim --only {name} --seed {seed}")
        situations = sorted(each for each in outcome.marks if not each.startswith(pairs.PREFIX))
        reached = ", ".join(f"{each} {outcome.marks[each]}" for each in situations)
        hours = f"{outcome.simulated_hours:.1f} simulated hours, " * (outcome.simulated_hours > 0)
        print(
            f"{name}: {count} seeds, {len(outcome.failures)} violations, {hours}{seconds:.1f} s, "
            f"{60 * count / cpu_s:,.0f} seeds per CPU-minute\n  reached: {reached}",
            flush=True,
        )
        mechanisms = getattr(ALL_WORLDS[name], "mechanisms", ())
        unreached = pairs.missing(mechanisms, outcome.marks)
        if mechanisms:
            print(pairs.table(mechanisms, outcome.marks))
            print(f"  pairs that no seed reached: {len(unreached)}", flush=True)
        if outcome.failures or (unreached and count >= pairs.SEEDS_FOR_ALL):
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
