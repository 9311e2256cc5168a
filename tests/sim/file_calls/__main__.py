"""Fail each file call of short scenarios with each fault, and print the cases that go wrong.

python -m tests.sim.file_calls                                 all cases
python -m tests.sim.file_calls compaction --fault full         one scenario with one fault
python -m tests.sim.file_calls compaction --fault full --at 9  one case, with its traceback
"""

import argparse
import sys
import time

from .scenarios import SCENARIOS
from .sweep import FAULTS, fault_at, sweep


def main() -> int:
    """Read the options, and return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument("--fault", choices=FAULTS, help="only this fault")
    parser.add_argument("--at", type=int, help="only the case whose fault begins at this call")
    parser.add_argument("--step", type=int, default=1, help="only every so many calls")
    options = parser.parse_args()
    if unknown := sorted(set(options.scenarios) - set(SCENARIOS)):
        parser.error(f"{unknown[0]} is not one of {', '.join(SCENARIOS)}")
    names = options.scenarios or list(SCENARIOS)
    faults = [options.fault] if options.fault else list(FAULTS)

    if options.at is not None:
        for name in names:
            for fault in faults:
                SCENARIOS[name](fault_at(fault, options.at))
        return 0

    results = [_run(name, faults, options.step) for name in names]
    cases_count, violations_count = map(sum, zip(*results, strict=True))
    print(f"{cases_count} cases, {violations_count} violations")
    return 1 if violations_count else 0


def _run(name: str, faults: list[str], step: int) -> tuple[int, int]:
    """Sweep one scenario. Returns the numbers of cases and of violations."""
    started_s = time.process_time()
    cases_count = violations_count = 0
    for fault in faults:
        for first, call, violation in sweep(SCENARIOS[name], fault, step):
            cases_count += 1
            if violation is not None:
                violations_count += 1
                print(f"  {name} --fault {fault} --at {first} ({call}): {violation!r}"[:300])

    took_s = time.process_time() - started_s
    print(f"{name}: {cases_count} cases, {violations_count} violations, {took_s:.0f} s", flush=True)
    return cases_count, violations_count


if __name__ == "__main__":
    sys.exit(main())
