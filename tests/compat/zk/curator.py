"""Run the tests of Apache Curator's recipes, from their published jar, with zkserver.

    python -m tests.compat.zk.curator [--server apache] [--jobs 4] [WORD...]

A word selects the classes whose names contain it. Each class has its own JVM, and a failed test is
repeated twice, both as in Curator's own build. All classes but those in `EXCEPTIONS` must
pass.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import zipfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.harness.downloads import JVM, java_class_path, maven

VERSION: Final = "5.9.0"
ARTIFACTS: Final = (
    *(f"org.apache.curator:curator-{name}:{VERSION}" for name in ("recipes", "test")),
    *(f"org.apache.curator:curator-{name}:{VERSION}:tests" for name in ("recipes", "framework")),
    "org.junit.jupiter:junit-jupiter:5.10.2",
    "org.junit.jupiter:junit-jupiter-api:5.10.2",
    "org.junit.platform:junit-platform-launcher:1.10.2",
    "org.apache.commons:commons-math:2.2",
    "org.assertj:assertj-core:3.23.1",
    "org.awaitility:awaitility:4.1.1",
    "commons-cli:commons-cli:1.5.0",
)
SOURCES: Final = Path(__file__).parent / "curator_classes"
EXCEPTIONS: Final = {
    "TestLeaderSelectorEdges": "it injects faults with a Java class inside the server",
}
"""Class -> why it is not run with zkserver."""
ATTEMPTS: Final = 3
CLASS_SECONDS: Final = 900


def classes_of(jar: Path) -> list[str]:
    """Return the full names of the classes that Maven would search for tests."""
    with zipfile.ZipFile(jar) as archive:
        paths = [each for each in archive.namelist() if re.search(r"/Test\w+\.class$", each)]
    return sorted(each.removesuffix(".class").replace("/", ".") for each in paths)


def run_tests(class_path: str, names: list[str], directory: Path) -> dict[str, str]:
    """Return the status of each method. Kills the servers that the tests have left."""
    options = [f"-Dpython={sys.executable}", f"-Djava.io.tmpdir={directory}", "-ea"]
    log = directory / "tests.log"
    with log.open("w") as output:
        process = subprocess.Popen(
            [*JVM, *options, "-cp", class_path, "RunTests", *names],
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLASS_SECONDS)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    found = re.findall(r"^outcome (\w+) (\S+)$", log.read_text(errors="replace"), re.MULTILINE)
    found.sort(key=lambda each: each[0] == "FAILED")  # one failed repetition fails the method
    return {name: status for status, name in found} | ({"-": "FAILED"} if process.wait() else {})


def run_class(class_path: str, name: str, directory: Path) -> Counter[str]:
    """Run a class, print its result, and return the number of tests by status."""
    outcomes: dict[str, str] = {}
    short, selected, repeated = name.rpartition(".")[2], [name], set()
    for attempt in range(1, ATTEMPTS + 1):
        (folder := directory / f"{short}-{attempt}").mkdir()
        outcomes.pop("-", None)
        outcomes |= run_tests(class_path, selected, folder)
        failed = [each for each, status in outcomes.items() if status == "FAILED"]
        if not failed:
            break
        repeated.update(failed)
        selected = [name] if "-" in failed else [f"{name}#{each}" for each in failed]
    counts = Counter(outcomes.values()) + Counter(repeated=len(repeated - {*failed}))
    notes = [f"{'FAILED' if each in failed else 'repeated'} {each}" for each in sorted(repeated)]
    print("; ".join([f"{short}: {counts['SUCCESSFUL']} passed", *notes]), flush=True)
    return counts


def main() -> int:
    """Run the tests. The directory with the logs stays after a failure."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("words", nargs="*")
    options.add_argument("--server", choices=("ours", "apache"), default="ours")
    options.add_argument("--jobs", type=int, default=4, help="the tests mostly wait")
    given = options.parse_args()
    jars = maven(f"curator-{VERSION}", *ARTIFACTS)
    is_ours = given.server == "ours"
    sources = sorted(SOURCES.glob("*.java" if is_ours else "RunTests.java"))
    class_path = java_class_path(f"curator-{given.server}", jars, *sources)
    names = [
        name
        for name in classes_of(jars / f"curator-recipes-{VERSION}-tests.jar")
        if any(word in name for word in given.words or [""])
        and not (is_ours and name.rpartition(".")[2] in EXCEPTIONS)
    ]
    directory = Path(tempfile.mkdtemp(prefix="curator-"))
    print(f"{len(names)} classes; logs: {directory}", flush=True)
    with ThreadPoolExecutor(given.jobs) as pool:
        total = sum(pool.map(lambda name: run_class(class_path, name, directory), names), Counter())
    print(
        f"{total['SUCCESSFUL']} passed ({total['repeated']} of them when repeated), "
        f"{total['FAILED']} failed, {total['ABORTED']} skipped by Curator"
    )
    if total["FAILED"] or not total["SUCCESSFUL"]:
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
