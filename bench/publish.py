"""Measure the published benchmarks, and write their tables and their chart.

    make bench ARGS=publish                 all scripts; allow two hours on an idle machine
    make bench ARGS="publish shapes"        repeat one script, and keep the other results
    make bench ARGS="publish --trial"       try all steps with small loads, in bench/build/trial

The results of each script are stored in bench/published as soon as it ends. A missed target is a
result. A script that fails, or whose JVM does not become steady, stores nothing; the others still
run. The exit status is 0 if the page was written, and 2 if not.
"""

import argparse
import json
import os
import platform
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from importlib.metadata import version
from pathlib import Path
from typing import Final

from tests.harness import downloads, originals
from tests.harness.processes import NoFigureError, lines_of

from duolog_runtime.version import VERSION

from . import page
from .common import programs
from .common.results import SCRIPTS, store
from .common.session import HERE
from .kafka import rdkafka
from .zk import generator

KAFKA_VERSION: Final = "4.4.0"
ZOOKEEPER_VERSION: Final = "3.9.6"
TRIAL: Final = HERE / "build" / "trial"
MIN_OPEN_FILES: Final = 11_000
"""`zk_scale` opens 10,000 sessions."""


def _missing_for_originals() -> list[str]:
    remedies = {originals.JAVA: "install Java 25 or newer, or set JAVA", "mvn": "install Maven"}
    problems = [
        f"{program} is missing: {remedy}"
        for program, remedy in remedies.items()
        if not shutil.which(program)
    ]
    if programs.compiler() is None:
        problems.append("a C compiler is missing: install `cc`, or set CC")
    if (limit := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < MIN_OPEN_FILES:
        problems.append(f"the hard limit of open files is {limit}: raise it to {MIN_OPEN_FILES}")
    return problems


def check_machine(arguments: argparse.Namespace, *, needs_originals: bool) -> None:
    """Raise NoFigureError with all that the scripts would miss later."""
    problems = _missing_for_originals() if needs_originals else []
    if "commands" in (arguments.scripts or SCRIPTS):
        problems += [f"{x} is missing: install it" for x in ("kcat", "jq") if not shutil.which(x)]
    if not arguments.trial and "compiled" not in _version_of(sys.executable, "-m", "kbroker"):
        problems.append("kbroker is interpreted: run `make compile`, and unset DUOLOG_COMPILE")
    if problems:
        raise NoFigureError("\n".join(problems))


def _version_of(*command: str) -> str:
    return lines_of([*command, "--version"], timeout_s=60, what=command[-1])


def fetch_tools() -> list[str]:
    """Fetch the originals and build the load generators. Returns the originals' options."""
    generator.build()
    rdkafka.bulk_load()
    return [
        f"--kafka-libs={downloads.kafka_jars(KAFKA_VERSION)}",
        f"--zookeeper-classpath={downloads.zookeeper_jars(ZOOKEEPER_VERSION)}/*",
    ]


def describe_processor(cpuinfo: str) -> str:
    """Return the processor's name and numbers. Virtual machines give many models the same name."""
    fields = dict(re.findall(r"(?m)^(model name|cpu family|model)\s*: (.*)$", cpuinfo))
    name: str = fields.get("model name", platform.machine())
    if "cpu family" not in fields:
        return name
    return f"{name} family {fields['cpu family']} model {fields['model']}"


def describe_setup(*, needs_originals: bool) -> dict[str, str]:
    """Return the hardware and the versions, as the page shows them."""
    model = describe_processor(Path("/proc/cpuinfo").read_text())
    setup = {"duolog": VERSION, "Processor": f"{model}, {len(os.sched_getaffinity(0))} cores"}
    python = f"{platform.python_implementation()} {platform.python_version()}"
    if not needs_originals:
        return setup | {"Runtimes": python}
    java = " ".join(_version_of(originals.JAVA).split()[:2])
    clients = [f"{name} {version(name)}" for name in ("confluent-kafka", "aiokafka")]
    return setup | {
        "Runtimes": f"{python}, {java}",
        "Originals": f"Apache Kafka {KAFKA_VERSION}, Apache ZooKeeper {ZOOKEEPER_VERSION}",
        "Other clients": ", ".join(clients),
    }


def _run(command: list[str]) -> int:
    """`subprocess.run` would kill an interrupted script before that has stopped its servers."""
    child = subprocess.Popen(command, cwd=HERE.parent)
    try:
        return child.wait()
    except SystemExit:
        child.terminate()
        raise
    finally:
        child.wait()


def measure(name: str, tools: list[str], directory: Path, arguments: argparse.Namespace) -> None:
    """Run a script in a process of its own, and store its results. Raises NoFigureError."""
    words, max_warm_s = SCRIPTS[name].arguments.split(), arguments.max_warm
    if arguments.trial:
        words += [*SCRIPTS[name].trial.split(), "--pairs", "1"]
        max_warm_s = 0
    with tempfile.NamedTemporaryFile() as file:
        common = [*tools, "--no-claims", f"--max-warm={max_warm_s}", f"--save={file.name}"]
        if status := _run([sys.executable, "-m", "bench", name, *words, *common]):
            raise NoFigureError(f"the script has ended with status {status}")
        saved = json.load(file)
    for each in saved["warm_ups"]:
        if not (each["is_steady"] or arguments.trial):
            raise NoFigureError(f"{each['what']} was still getting faster: raise --max-warm")
    if SCRIPTS[name].needs_originals:
        saved["librdkafka"] = rdkafka.library_version()
    setup = describe_setup(needs_originals=SCRIPTS[name].needs_originals)
    store(directory, name, {"arguments": " ".join(words), "setup": setup, **saved})


def publish(arguments: argparse.Namespace) -> None:
    """Measure the chosen scripts, and write the page. Raises NoFigureError and NotRunError."""
    remaining = list(arguments.scripts or SCRIPTS)
    needs_originals = any(SCRIPTS[name].needs_originals for name in remaining)
    check_machine(arguments, needs_originals=needs_originals)
    tools = fetch_tools() if needs_originals else []
    directory = HERE
    if arguments.trial:
        directory = TRIAL
        directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(HERE / "README.md", directory)
    try:
        for name in tuple(remaining):
            start = time.monotonic()
            try:
                measure(name, tools, directory, arguments)
            except NoFigureError as error:
                print(f"{name} FAILED: {error}", file=sys.stderr)
            else:
                remaining.remove(name)
                print(f"{name} stored after {(time.monotonic() - start) / 60:.1f} min", flush=True)
    finally:
        if remaining:
            words = " ".join(["--trial", *remaining] if arguments.trial else remaining)
            print(f'to continue, run: make bench ARGS="publish {words}"', file=sys.stderr)
    if remaining:
        raise NoFigureError("the page is unchanged")
    page.write(directory)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the command and return the exit status."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("scripts", nargs="*", metavar="SCRIPT", help=", ".join(SCRIPTS))
    options.add_argument("--trial", action="store_true", help="use small loads; publish nothing")
    options.add_argument(
        "--max-warm",
        type=float,
        default=300,
        help="maximum warm-up of each JVM for one load, in s (default %(default)s)",
    )
    arguments = options.parse_args(arguments_given)
    if unknown := set(arguments.scripts) - set(SCRIPTS):
        options.error(f"unknown script {min(unknown)!r}; choose from {', '.join(SCRIPTS)}")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each start would compile its modules
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        publish(arguments)
    except (NoFigureError, downloads.NotRunError) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


if __name__ == "__main__":
    sys.exit(main())
