"""`make operator-mistakes`: try every mistake with a file, directory or znode of a small cluster.

    python -m tests.sim.cluster.slips                      all slips
    python -m tests.sim.cluster.slips --sample 40 --seed 1
    python -m tests.sim.cluster.slips --only 'remove /brokers/topics/triple running' --journal

The topics have one or three replicas, and were moved, compacted, or deleted and created again. A
slip removes something, empties it, replaces it by an older version, or swaps it with a neighbour's;
on one server or on all; running or stopped. An operator then follows the messages and `health`.

    NoCopyDeleted   each acknowledged record that the slip has left on some disk stays on some disk
    HealthIsTrue    `health` says healthy only if all of them are served, and a write and a
                    `read_committed` read succeed

The module `wrong_broker` adds wrong defaults, clocks and ports.
"""

import argparse
import os
import random
import re
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence

from .slip_stage import SlipStage
from .slip_table import Slip, slips_of
from .wrong_broker import wrong_broker_slips


def _in_child(stage: SlipStage, slip: Slip, shows_journal: bool) -> tuple[int, int]:
    """Play a slip in a copy of this process. Returns its id, and the pipe with the outcome."""
    reading, writing = os.pipe()
    sys.stdout.flush()
    if child := os.fork():
        os.close(writing)
        return child, reading
    try:
        stage.journal.clear()
        stage.run_steps(lambda: stage.suffer(slip))
        outcome = stage.outcome
    except BaseException as error:
        outcome = f"VIOLATION {str(error) or repr(error)}"
        if shows_journal:
            traceback.print_exc()
    if shows_journal:
        stage.print_journal()
    sys.stdout.flush()
    os.write(writing, outcome.encode()[:2_000])
    os._exit(0)


def outcomes(
    stage: SlipStage, slips: Sequence[Slip], jobs: int = 1, shows_journal: bool = False
) -> Iterator[tuple[Slip, str]]:
    """Yield the outcome of each slip. All start from the present state of the stage."""
    running: list[tuple[Slip, int, int]] = []

    def oldest() -> tuple[Slip, str]:
        slip, child, pipe = running.pop(0)
        with open(pipe, "rb") as file:
            text = file.read().decode(errors="replace")
        os.waitpid(child, 0)
        return slip, text or "VIOLATION the process has ended"

    for slip in slips:
        running.append((slip, *_in_child(stage, slip, shows_journal)))
        if len(running) == jobs:
            yield oldest()
    while running:
        yield oldest()


def main() -> int:
    """Run the slips. The exit status is 1 after a violation."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default="", help="regular expression for the names of slips")
    parser.add_argument("--sample", type=int, help="number of slips, drawn at random")
    parser.add_argument("--seed", type=int, default=0, help="seed of the sample")
    parser.add_argument("--jobs", type=int, default=2, help="number of processes")
    parser.add_argument("--journal", action="store_true", help="print the events of each slip")
    parser.add_argument("--verbose", action="store_true", help="print the outcome of each slip")
    options = parser.parse_args()
    counts, started = Counter[str](), time.perf_counter()
    for zk_count in (1, 3):
        stage = SlipStage(zk_count)
        with stage.opened():
            stage.run_steps(stage.prepare)
            slips = [*(wrong_broker_slips(stage) if zk_count == 1 else ()), *slips_of(stage)]
            slips = [each for each in slips if re.search(options.only, str(each))]
            if options.sample is not None:
                count = options.sample // 10 if zk_count > 1 else options.sample * 9 // 10
                slips = random.Random(options.seed).sample(slips, min(count, len(slips)))
            for slip, outcome in outcomes(stage, slips, options.jobs, options.journal):
                counts[outcome.partition(" ")[0].rstrip(":")] += 1
                if options.verbose or outcome.startswith("VIOLATION"):
                    print(f"{slip}: {outcome}", flush=True)
    print(
        f"{counts.total()} slips, {counts['VIOLATION']} violations; {counts['healthy']} end "
        f"healthy, {counts['reported']} with a problem that is reported; "
        f"{time.perf_counter() - started:.0f} s"
    )
    return 1 if counts["VIOLATION"] or not counts else 0


if __name__ == "__main__":
    sys.exit(main())
