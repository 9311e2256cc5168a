"""Check what a new user relies on: `python -m tests.first_use speed|leaks|install|forms`.

speed    pytest runs 100 tests, each with a fresh broker and zkserver, in under 10 s
leaks    100 pairs in one process leave no thread, file or growing memory behind
install  a wheel, a source distribution and a git URL (the last commit) each give working daemons
         and fixtures in a new environment; pip needs its package index for this
forms    `pip install .` works with and without a C compiler, and both installations pass the tests
         of record batches; needs the package index and a compiler
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import gc
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from duolog import Producer, ZkClient
from duolog_cluster.testing.blocking import BlockingCluster
from tests.integration.cli.installation_support import readme_test, run

from .harness import ROOT

COUNT = 100
MAX_SECONDS = 10
WARM_UP_COUNT = 20
MAX_GROWTH = {"threads": 0, "descriptors": 0, "files": 0, "objects": COUNT, "resident KiB": 4096}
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


def speed(directory: Path) -> bool:
    (directory / "test_orders.py").write_text(TESTS)
    start = time.monotonic()
    printed = run(sys.executable, "-m", "pytest", "-q", directory=directory)
    seconds = time.monotonic() - start
    print(f"{printed.splitlines()[-1]}; {seconds:.1f} s with the start of pytest")
    return f"{COUNT} passed" in printed and seconds < MAX_SECONDS


def leaks(directory: Path) -> bool:
    async def use(cluster: BlockingCluster) -> None:
        async with Producer(bootstrap_servers=cluster.bootstrap_servers) as producer:
            await producer.send_and_wait("orders", bytes(100_000))
        async with ZkClient(cluster.zookeeper) as zk:
            await zk.create("/worker", bytes(100_000))

    def used_after(count: int) -> list[int]:
        for _ in range(count):
            with BlockingCluster(topics={"orders": 1}) as cluster:
                asyncio.run(use(cluster))
        gc.collect()
        ctypes.CDLL(None).malloc_trim(0)  # glibc keeps a varying amount of freed memory
        return [
            threading.active_count(),
            len(os.listdir("/proc/self/fd")),
            len(os.listdir(directory)),
            len(gc.get_objects()),
            int(re.findall(r"VmRSS:\s*(\d+)", Path("/proc/self/status").read_text())[0]),
        ]

    tempfile.tempdir = str(directory)
    rows = list(zip(MAX_GROWTH, used_after(WARM_UP_COUNT), used_after(COUNT), strict=True))
    for name, before, after in rows:
        print(f"{name}: {before} before, {after} after {COUNT} pairs")
    return all(after - before <= MAX_GROWTH[name] for name, before, after in rows)


def install(directory: Path) -> bool:
    run(sys.executable, "-m", "hatchling", "build", "-d", directory, directory=ROOT)
    commit = run("git", "rev-parse", "HEAD", directory=ROOT).strip()
    (wheel,), (sdist,) = directory.glob("*.whl"), directory.glob("*.tar.gz")
    sources = {"wheel": wheel, "sdist": sdist, "git": f"git+{ROOT.as_uri()}@{commit}"}
    (directory / "test_shop.py").write_text(readme_test())
    for name, source in sources.items():
        run(sys.executable, "-m", "venv", name, directory=directory)
        commands = directory / name / "bin"
        run(commands / "pip", "install", source, directory=directory)
        for daemon in ("zkserver", "kbroker"):
            run(commands / daemon, "--version", directory=directory)
        duolog = commands / "duolog"
        run(duolog, "completion", "bash", directory=directory)
        with subprocess.Popen([duolog, "up", "--port=0", "--json"], stdout=subprocess.PIPE) as up:
            try:
                assert up.stdout is not None
                servers = json.loads(up.stdout.readline())["bootstrap_servers"]
                words = ("cluster", "health", "--wait=30", "-b", servers)
                health = run(duolog, *words, directory=directory).strip()
            finally:
                up.terminate()
        packages = ("pytest", "pytest-asyncio", "aiokafka", "kazoo")
        run(commands / "pip", "install", *packages, directory=directory)
        printed = run(commands / "pytest", "-q", "test_shop.py", directory=directory)
        print(f"{name}: {health}; README example: {printed.splitlines()[-1]}", flush=True)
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


def main() -> int:
    checks = {each.__name__: each for each in (speed, leaks, install, forms)}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("check", choices=checks)
    with tempfile.TemporaryDirectory(prefix="duolog-first-use-") as directory:
        has_passed = checks[parser.parse_args().check](Path(directory))
    print("passed" if has_passed else "failed")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
