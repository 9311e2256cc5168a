"""Fetch and start the programs of Kafka Connect, and wait for their effects."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeVar

from tests.compat.kafka.clients import JVM, prepared, run
from tests.harness.processes import Process
from tests.sim.violation import Violation

T = TypeVar("T")
VERSION = "4.3.1"
"""Release of MirrorMaker and Connect; the broker of Apache Kafka is 4.4."""
WAIT_SECONDS = 300
_ARTIFACTS = (
    ("org.apache.kafka", "connect-mirror", VERSION),
    ("org.apache.kafka", "connect-file", VERSION),
    ("org.slf4j", "slf4j-simple", "1.7.36"),
)
_POM = (
    '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>'
    "<groupId>local</groupId><artifactId>connect</artifactId><version>1</version><dependencies>"
    + "".join(
        f"<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId>"
        f"<version>{version}</version></dependency>"
        for group, name, version in _ARTIFACTS
    )
    + "</dependencies></project>"
)


def start(java_class: str, original: Path, copy: Path, addresses: Mapping[str, str]) -> Process:
    """Run a program with a copy of its settings, in which only the addresses differ."""

    def fetch(folder: Path) -> None:
        (folder / "pom.xml").write_text(_POM)
        run(["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=lib"], folder)

    text = original.read_text()
    for name, address in addresses.items():
        text, count = re.subn(rf"(?m)^{re.escape(name)} = .*", f"{name} = {address}", text)
        assert count == 1, (original, name)
    copy.write_text(text)
    jars = f"{prepared(f'connect-{VERSION}', [_POM], fetch)}/lib/*"
    command = [*JVM, "-cp", jars, f"org.apache.kafka.connect.{java_class}", str(copy)]
    return Process(command, copy.with_suffix(".log"))


def until(what: str, result: Callable[[], T]) -> T:
    """Return the first true result. Raises Violation after WAIT_SECONDS."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := result()):
        if time.monotonic() > deadline:
            raise Violation(f"not within {WAIT_SECONDS} s: {what}")
        threading.Event().wait(0.2)
    return found


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Violation(problem)
