"""Check that chaos finds usual bugs and accepts their corrections: `make chaos-examples`.

Each program must pass without chaos, fail within five seeds, and pass 20 seeds once corrected.
The arguments go to pytest. It needs npm, for kafkajs.
"""

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from tests.harness.pytest_runs import run_pytest

ROOT = Path(__file__).resolve().parents[3]
NODE = ROOT / ".kafka-clients/chaos"
PROGRAMS_COUNT = 14
SEEDS_COUNT = 20


def outcomes(*options, **variables):
    """Return the results of each program, in the order of its seeds."""
    files = [*Path(__file__).parent.glob("*programs.py"), ROOT / "examples/chaos"]
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, f"--rootdir={ROOT}", "-q", "-rA"]
    environ = os.environ | {"NODE_PATH": str(NODE / "node_modules")} | variables
    done = subprocess.run(
        [*command, "--tb=short", "--show-capture=no", *options, *sys.argv[1:], *files],
        env=environ,
        capture_output=True,
        text=True,
        check=False,
    )
    (NODE / "last-run.txt").write_text(done.stdout)
    found = defaultdict(dict)
    pattern = r"^(PASSED|FAILED|ERROR) \S*::(\w+)(?:\[chaos(\d+)\])?"
    for result, name, seed in re.findall(pattern, done.stdout, re.MULTILINE):
        found[name][int(seed or 1)] = result == "PASSED"
    return found


def works_beside_reruns():
    """Return whether pytest-rerunfailures repeats a flaky test, and hides no failure of chaos."""
    install = ["install", "-qU", "--no-deps", f"--target={NODE}/python", "pytest-rerunfailures"]
    subprocess.run([sys.executable, "-m", "pip", *install], check=True)
    options = "--reruns=2", "-n2", "--duolog-chaos=1", "--duolog-chaos-only=gap@batch.1.1"
    tests = Path(__file__).with_name("flaky.py")
    printed = run_pytest(tests, "--noconftest", *options, PYTHONPATH=f"{NODE}/python")
    print(f"beside pytest-rerunfailures: {printed.splitlines()[-1].strip('= ')}")
    wanted = ("FAILED .*test_with_a_fault", "1 failed, 1 passed,.* 1 rerun")
    return all(re.search(each, printed) for each in wanted)


def main():
    NODE.mkdir(parents=True, exist_ok=True)
    subprocess.run(["npm", "install", "-s", "--prefix", NODE, "kafkajs@2.2.4"], check=True)
    plain, buggy = outcomes(), outcomes("--duolog-chaos=1-5", "--duolog-chaos-shrink=0")
    fixed = outcomes(f"--duolog-chaos=1-{SEEDS_COUNT}", FIXED="1")
    right_count = 0
    for name in sorted(plain):
        failing = sorted(seed for seed, has_passed in buggy[name].items() if not has_passed)
        passed_count = sum(fixed[name].values())
        right_count += bool(plain[name][1] and failing and passed_count == SEEDS_COUNT)
        without = "passes" if plain[name][1] else "FAILS"
        corrected = f"corrected: {passed_count} of {SEEDS_COUNT}"
        print(f"{name}: {without}; fails with seeds {failing}; {corrected}")
    count = max(len(plain), 1) if "-k" in sys.argv else PROGRAMS_COUNT
    print(f"{right_count} of {count} right")
    return not works_beside_reruns() or right_count != count


if __name__ == "__main__":
    sys.exit(main())
