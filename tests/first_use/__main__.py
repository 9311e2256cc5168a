"""Check what a new user relies on: `python -m tests.first_use CHECK`.

speed    100 tests, each with a fresh broker and zkserver, take at most 7.5 times as long as one,
         on one core
leaks    100 pairs in one process leave no thread, file or growing memory behind
pages    the commands of the README and of the tutorial work and print what the pages show, in an
         empty environment; needs the package index. With DUOLOG_COMPILE=never it takes less time
install  each command of docs/install.md installs duolog; needs the package index
forms    `pip install .` works with and without a C compiler, and both installations pass the tests
         of record batches; needs the package index and a compiler
client   duolog-client is small, works alone, and can be installed and removed beside duolog; needs
         the package index and a compiler. With DUOLOG_COMPILE=never only its wheel is compiled
"""

import argparse
import asyncio
import ctypes
import gc
import os
import re
import statistics
import sys
import tempfile
import threading
import time
from pathlib import Path

from duolog import Producer, ZkClient
from duolog_cluster.testing.blocking import BlockingCluster
from tests.harness import ROOT
from tests.integration.cli.installation_support import run

from .client_only import check_client
from .follow import FORMS, follow, follow_installation

USUAL_FORMS = ("pip-clone", "pip-wheel", "pip-sdist", "pip-git", "uv-wheel", "uv-git")
COUNT = 100
MAX_RATIO = 7.5
"""For the time of all tests to that of one test. Both include the start of pytest."""
WARM_UP_COUNT = 120
"""The process grows by about 4 MB during its first hundred pairs, and then stays level."""
READINGS_COUNT = 50
"""A single reading of the resident memory varies by 2 MB or more, so the median of these counts."""
MAX_GROWTH = {"threads": 0, "descriptors": 0, "files": 0, "objects": COUNT, "resident KiB": 2048}
TESTS = f"""
import asyncio

import pytest

from duolog import Producer


async def send(servers):
    async with Producer(bootstrap_servers=servers) as producer:
        return await producer.send_and_wait("orders", b"x")


@pytest.mark.duolog(topics={{"orders": 1}})
@pytest.mark.parametrize("number", range({COUNT}))
def test_the_topic_is_new(duolog_cluster, number):
    assert asyncio.run(send(duolog_cluster.bootstrap_servers)).offset == 0
"""
ROUNDS = 5
TESTS_PER_TURN = 10
ONE_TEST = (sys.executable, "-m", "pytest", "-q", "test_orders.py::test_the_topic_is_new[0]")
TURNS = f"""
import subprocess
import time


def pytest_runtest_protocol(item):
    if item.callspec.params["number"] % {TESTS_PER_TURN} == {TESTS_PER_TURN // 2}:
        start = time.monotonic()
        subprocess.run({ONE_TEST}, stdout=subprocess.DEVNULL, check=True)
        print("one test took", time.monotonic() - start, "s")
"""
"""A plugin that pauses the run of all tests for runs of one test. A machine's speed changes within
seconds, so both times must come from the same seconds. CPU times would miss a new wait."""


def speed(directory: Path) -> bool:
    # The threads of a test often wake each other. Across cores, that takes 5 to 500 µs.
    if hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    (directory / "test_orders.py").write_text(TESTS)
    (directory / "turns.py").write_text(TURNS)
    run(*ONE_TEST, directory=directory)  # writes the bytecode files
    ratio = statistics.median(_ratio_of_round(directory) for _ in range(ROUNDS))
    print(f"median ratio {ratio:.2f}, of at most {MAX_RATIO}")
    return ratio <= MAX_RATIO


def _ratio_of_round(directory: Path) -> float:
    start = time.monotonic()
    printed = run(sys.executable, "-m", "pytest", "-q", "-p", "turns", directory=directory)
    total_s = time.monotonic() - start
    pauses_s = [float(each) for each in re.findall(r"one test took (\S+) s", printed)]
    assert f"{COUNT} passed" in printed and len(pauses_s) == COUNT // TESTS_PER_TURN, printed
    all_s, one_s = total_s - sum(pauses_s), statistics.mean(pauses_s)
    ratio = all_s / one_s
    print(f"{COUNT} tests take {all_s:.1f} s, and one takes {one_s:.2f} s: ratio {ratio:.2f}")
    return ratio


def leaks(directory: Path) -> bool:
    async def use(cluster: BlockingCluster) -> None:
        async with Producer(bootstrap_servers=cluster.bootstrap_servers) as producer:
            await producer.send_and_wait("orders", bytes(100_000))
        async with ZkClient(cluster.zookeeper) as zk:
            await zk.create("/worker", bytes(100_000))

    def resident_kib() -> int:
        gc.collect()
        ctypes.CDLL(None).malloc_trim(0)  # glibc keeps a varying amount of freed memory
        return int(re.findall(r"VmRSS:\s*(\d+)", Path("/proc/self/status").read_text())[0])

    def used_after(count: int) -> list[int]:
        readings_kib = []
        for number in range(count):
            with BlockingCluster(topics={"orders": 1}) as cluster:
                asyncio.run(use(cluster))
            if number >= count - READINGS_COUNT:
                readings_kib.append(resident_kib())
        return [
            threading.active_count(),
            len(os.listdir("/proc/self/fd")),
            len(os.listdir(directory)),
            len(gc.get_objects()),
            statistics.median_low(readings_kib),
        ]

    tempfile.tempdir = str(directory)
    rows = list(zip(MAX_GROWTH, used_after(WARM_UP_COUNT), used_after(COUNT), strict=True))
    for name, before, after in rows:
        print(f"{name}: {before} before, {after} after {COUNT} pairs")
    return all(after - before <= MAX_GROWTH[name] for name, before, after in rows)


def pages(directory: Path, *wanted: str) -> bool:
    for form in wanted or USUAL_FORMS:
        (directory / form).mkdir()
        follow(directory / form, form)
    return True


def install(directory: Path) -> bool:
    follow_installation(directory)
    return True


def forms(directory: Path) -> bool:
    run(sys.executable, "-m", "venv", "environment", directory=directory)
    commands = directory / "environment" / "bin"
    pip = commands / "pip"
    run(pip, "install", "pytest", "pytest-asyncio", "aiokafka", directory=directory)
    for form, variables in (("interpreted", {"CC": "no-such-compiler"}), ("compiled", {})):
        run(pip, "install", ROOT, directory=directory, environment=os.environ | variables)
        version = run(commands / "kbroker", "--version", directory=directory).strip()
        # Without the source roots in `pythonpath`, the tests import the installed packages.
        options = ("-o", "pythonpath=.", "-p", "no:cacheprovider")
        tests = ("tests/unit/protocol/batches", "tests/integration/kbroker/test_stored_records.py")
        printed = run(commands / "pytest", *options, *tests, directory=ROOT)
        print(f"{version}, wanted {form}: {printed.splitlines()[-1]}", flush=True)
        if form not in version:
            return False
    return True


def client(directory: Path) -> bool:
    check_client(directory)
    return True


def main() -> int:
    checks = {each.__name__: each for each in (speed, leaks, pages, install, forms, client)}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("check", choices=checks)
    parser.add_argument(
        "--form",
        choices=FORMS,
        action="append",
        default=[],
        help="installer and source for `pages`",
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="duolog-first-use-") as directory:
        has_passed = checks[arguments.check](Path(directory), *arguments.form)
    print("passed" if has_passed else "failed")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
