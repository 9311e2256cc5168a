"""Start the image with the Kafka modules of Testcontainers: `make testcontainers-check`.

Needs a Docker engine, npm, Maven and Go. Each program in `testcontainers/` starts the image in each
mode of its module, prints `READY MODE ADDRESS`, and waits for a line. Meanwhile confluent-kafka
writes a record and reads it in a group. `DUOLOG_BASE` replaces the base of the image.

An engine that cannot pull needs `TESTCONTAINERS_RYUK_DISABLED=true`,
`TESTCONTAINERS_CHECKS_DISABLE=true` and `TESTCONTAINERS_HOST_OVERRIDE=localhost`.
"""

import argparse
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, Producer

ROOT = Path(__file__).resolve().parents[2]
IMAGE = "duolog-check:7.9.0"
LANGUAGES = {
    "python": (
        f"{sys.executable} -m pip install -q --target site testcontainers==4.16.0",
        f"PYTHONPATH=site {sys.executable} start.py",
        2,
    ),
    "java": ("mvn -q dependency:copy-dependencies", "java -cp 'target/dependency/*' Start.java", 4),
    "node": ("npm install -s --prefix . @testcontainers/kafka@12", "node start.js", 2),
    "go": (
        "rm -f go.mod && go mod init check"
        " && go get github.com/testcontainers/testcontainers-go/modules/kafka@v0.45.0"
        " && go build -o start start.go",
        "./start",
        1,
    ),
}
"""Language -> the command that installs its module, the program, and its number of modes."""


def round_trip(address: str) -> bool:
    settings = {"bootstrap.servers": address, "log_level": 0}
    producer = Producer(settings | {"enable.idempotence": True})
    producer.produce("orders", b"2 chairs")
    producer.flush(30)
    with closing(Consumer(settings | {"group.id": "g", "auto.offset.reset": "earliest"})) as reader:
        reader.subscribe(["orders"])
        record = reader.poll(30)
        if record is None or record.value() != b"2 chairs":
            return False
        return reader.commit(record, asynchronous=False)[0].offset == 1


def check(language: str, directory: Path) -> bool:
    _, program, modes_count = LANGUAGES[language]
    results = []
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(f"{program} {IMAGE}", shell=True, cwd=directory, **pipes) as process:
        for line in process.stdout:
            if line.startswith("READY "):
                _, mode, address = line.split()
                results.append(round_trip(address))
                print(language, mode, "passed" if results[-1] else "FAILED", flush=True)
                print(file=process.stdin, flush=True)
    return process.returncode == 0 and results == [True] * modes_count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=LANGUAGES, default=list(LANGUAGES))
    steps = ["install", "build", "run"]
    parser.add_argument("--steps", nargs="+", choices=steps, default=steps)
    parser.add_argument("--directory", type=Path, default=ROOT / ".kafka-clients/testcontainers")
    options = parser.parse_args()
    for language in options.only:
        directory = options.directory / language
        shutil.copytree(Path(__file__).with_name("testcontainers"), directory, dirs_exist_ok=True)
        if "install" in options.steps:
            subprocess.run(LANGUAGES[language][0], shell=True, cwd=directory, check=True)
    if "build" in options.steps:
        base = [f"--build-arg=BASE={name}"] if (name := os.environ.get("DUOLOG_BASE")) else []
        subprocess.run(["docker", "build", "-q", "-t", IMAGE, *base, ROOT], check=True)
    if "run" not in options.steps:
        return 0
    failed = [each for each in options.only if not check(each, options.directory / each)]
    print(f"failed: {', '.join(failed)}" if failed else "passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
