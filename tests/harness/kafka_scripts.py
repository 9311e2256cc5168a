"""Replays a transcript of Kafka's scripts. `tests/golden/kafka-scripts.txt` has Apache's output."""

import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from tests.harness import ROOT

TRANSCRIPT = ROOT / "tests/golden/kafka-scripts.txt"
_IDS = (
    (r"\[\d{4}-.*\] ERROR .*(\n(\t|\S+Exception|Caused| \().*)*", ""),  # Java's log
    (r"TopicId: \S+", "TopicId: ID"),
    (r"CreateTime:\d+", "CreateTime:TIME"),
    (r"(127\.0\.0\.1|localhost):\d+", "SERVER"),
    (r"console-consumer-\d+", "console-consumer-ID"),
    # Apache's test cluster has these settings, and kbroker's has not.
    (r"(?<=Configs: )min.insync.replicas=1,|,?file.delete.delay.ms=500", ""),
    (r" *min.insync.replicas=1 .*DYNAMIC_DEFAULT_BROKER_CONFIG.*", ""),
    (r"[ \t]+", " "),
)


class Step(NamedTuple):
    """A command line and its result. `TEXT |` before the command is its input."""

    line: str
    output: str
    status: int

    @property
    def text(self) -> str:
        status = f"[status {self.status}]\n" if self.status else ""
        return f"$ {self.line}\n{self.output}{status}"


def recorded() -> list[Step]:
    steps = []
    for block in re.split(r"(?m)^\$ ", TRANSCRIPT.read_text())[1:]:
        line, output, status = re.fullmatch(
            r"(?s)(.*?)\n(.*?)(?:\[status (\d)\]\n)?", block
        ).groups()
        steps.append(Step(line, output, int(status or 0)))
    return steps


def replayed(
    run: Callable[[list[str], bytes], tuple[int, str]], address: str, folder: Path
) -> Iterator[Step]:
    """Call `run(words, input)` for each line. It returns the status and stdout."""
    (folder / "client.properties").write_text("security.protocol=PLAINTEXT\nclient.id=guide\n")
    for step in recorded():
        given, _, command = step.line.rpartition(" | ")
        command = command.replace("SERVER", address).replace("FOLDER", str(folder))
        status, output = run(shlex.split(command), given.encode().decode("unicode_escape").encode())
        for pattern, replacement in _IDS:
            output = re.sub(pattern, replacement, output)
        lines = [each.strip() for each in output.splitlines() if each.strip()]
        if re.search("groups.* --list|--describe --exclude-internal", command):
            lines.sort()  # Kafka prints the order of a hash table
        yield Step(step.line, "".join(f"{each}\n" for each in lines), status)
