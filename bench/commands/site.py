"""The servers and the data of the jobs, and the measurement of one job."""

import argparse
import itertools
import json
import os
import shlex
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final
from urllib.request import ProxyHandler, Request, build_opener

from tests.harness.processes import NoFigureError, Process
from tests.harness.waits import poll

import duolog

from ..common.session import Figures

TIMEOUT_S: Final = 600
PEER: Final = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("peers.py"))])
KCAT_READ: Final = "kcat -b $BROKERS -Ceq -X fetch.wait.max.ms=10 -X queued.min.messages=2000000"
"""With its defaults, kcat would mostly wait."""
_METER: Final = """
import os, sys
shell = os.posix_spawnp("bash", ["bash", "-o", "pipefail", "-c", sys.argv[1]], os.environ)
_, status, usage = os.wait4(shell, 0)
print("", usage.ru_utime + usage.ru_stime, usage.ru_maxrss, file=sys.stderr)
sys.exit(status != 0)
"""
"""Runs a command from a small process, because a child's peak memory starts at its parent's."""
Digest = tuple[int, int]


def digest(lines: Iterable[bytes]) -> Digest:
    """Return the number of lines, and a checksum that doesn't depend on their order."""
    count = total = 0
    for checksum in map(zlib.crc32, lines):
        count += 1
        total += checksum
    return count, total


def require(actual: object, expected: object) -> None:
    """Raise NoFigureError for a wrong result."""
    if actual != expected:
        raise NoFigureError(f"the result is {actual!s:.200}, but should be {expected!s:.200}")


def _tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, also of those that have exited."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]
    seconds = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # a thread or a worker can exit at any time
            seconds += sum(_tree_cpu_s(int(child)) for child in children.read_text().split())
    return seconds


class Site:
    """A cluster with a console and a registry. Each set of data is created at its first use."""

    def __init__(self, stack: ExitStack, directory: Path, arguments: argparse.Namespace) -> None:
        self.directory = directory
        self.arguments = arguments
        self._stack = stack
        self._servers: dict[str, Process] = {}
        self._numbers = itertools.count()
        self._prepared: dict[object, Any] = {}
        self._output = directory / "output"

        flags = ["--zk-port=0", "--durability=replicated", f"--brokers={arguments.brokers}"]
        addresses = self._start("up", *flags, f"--data={directory / 'data'}")
        self.brokers: str = addresses["bootstrap_servers"]
        self.zookeeper: str = addresses["zookeeper"]
        self.admin = stack.enter_context(duolog.BlockingAdmin(bootstrap_servers=self.brokers))

    def _start(self, command: str, *flags: str) -> Any:
        words = [sys.executable, "-m", "duolog_cluster", command, "--port=0", "--json", *flags]
        server = Process(words, self.directory / f"{command}.log", speaks=True)
        self._servers[command] = self._stack.enter_context(server)
        return json.loads(server.first_line())

    def url_of(self, service: str) -> str:
        """Return the address of the console or the registry."""
        flags = ["-b", self.brokers] + (["-z", self.zookeeper] if service == "console" else [])
        announced = self.once(service, lambda: self._start(service, *flags))
        return next(str(value) for value in announced.values() if str(value).startswith("http"))

    def call(self, service: str, path: str, body: object = None) -> bytes:
        """Send a request to the console or the registry; with a body, it is a POST."""
        data = None if body is None else json.dumps(body).encode()
        request = Request(self.url_of(service) + path, data, {"Content-Type": "application/json"})
        with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
            return bytes(response.read())

    def once(self, key: object, create: Callable[[], Any]) -> Any:
        """Return the result of the first call with this key."""
        if key not in self._prepared:
            self._prepared[key] = create()
        return self._prepared[key]

    def new_name(self, prefix: str) -> str:
        """Return a name that is not in use."""
        return f"{prefix}{next(self._numbers)}"

    def new_topic(self) -> str:
        """Create an empty topic."""
        name = self.new_name("orders")
        replicas_count = min(self.arguments.brokers, 3)
        self.admin.create_topics([duolog.NewTopic(name, self.arguments.partitions, replicas_count)])
        return name

    def orders(self, count: int) -> Iterator[str]:
        """Yield values of JSON. One in a hundred is PAID, and each customer has one in 1,000."""
        note_bytes = max(self.arguments.value_bytes - 85, 8)
        for number in range(1, count + 1):
            state = "OPEN" if number % 100 else "PAID"
            note = (f"{number * 0x9E3779B1 % 2**32:08x}" * (note_bytes // 8 + 1))[:note_bytes]
            yield (
                f'{{"id":{number},"state":"{state}","mail":"customer-{number % 1000}@example.com",'
                f'"cents":{number % 9973 + 1},"note":"{note}"}}'
            )

    def digest_of(self, count: int, text: str = "") -> Digest:
        """Return the digest of the orders that contain a text."""
        lines = (f"{order}\n".encode() for order in self.orders(count) if text in order)
        expected: Digest = self.once(("digest", count, text), lambda: digest(lines))
        return expected

    def file_of(self, count: int, form: str) -> Path:
        """Return a file of orders in the form "plain", "keyed" or "json"."""
        path = self.directory / f"{form}-{count}"
        if not path.exists():
            with path.open("w") as file:
                for number, order in enumerate(self.orders(count)):
                    if form == "json":
                        print(json.dumps({"key": f"k{number}", "value": order}), file=file)
                    else:
                        file.write(f"k{number}|{order}\n" if form == "keyed" else f"{order}\n")
        return path

    def kcat_write(self, topic: str) -> str:
        """Return the command that sends lines to a topic."""
        return f"kcat -b $BROKERS -P -z {self.arguments.compression} -t {topic}"

    def topic_of(self, count: int, flags: str = "") -> str:
        """Return a topic with keyed orders, which kcat has written with these flags."""

        def fill() -> str:
            topic = self.new_topic()
            write = self.kcat_write(topic)
            if self.arguments.batch_records:
                write += f" -X batch.num.messages={self.arguments.batch_records}"
            self.run(f"{write} -K '|' {flags} -l {self.file_of(count, 'keyed')}")
            return topic

        return str(self.once(("topic", count, flags), fill))

    def run(self, command: str) -> tuple[float, float]:
        """Run a shell command, and return its CPU time and the MB of its largest process."""
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(self.directory),  # without the user's profiles
            "PYTHONPATH": str(self.directory),
            "DUOLOG_COMPILE": os.environ.get("DUOLOG_COMPILE", ""),
            **dict.fromkeys(("BROKERS", "DUOLOG_BOOTSTRAP_SERVERS"), self.brokers),
            **dict.fromkeys(("ZOOKEEPER", "DUOLOG_ZOOKEEPER"), self.zookeeper),
        }
        with self._output.open("wb") as output:
            done = subprocess.run(
                ["timeout", str(TIMEOUT_S), sys.executable, "-S", "-c", _METER, command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.PIPE,
                env=environment,
                check=False,
            )
        if done.returncode:
            raise NoFigureError(f"{command:.100} has failed: {done.stderr[-1000:].decode()}")
        cpu_s, peak_kib = map(float, done.stderr.split()[-2:])
        return cpu_s, peak_kib * 1024 / 1e6

    def lines(self) -> Iterator[bytes]:
        """Yield the output of the last command."""
        with self._output.open("rb") as output:
            yield from output

    def measure(self, job: str | Callable[[], object]) -> Figures:
        """Measure a shell command, or a function that uses the console, with the servers' work."""
        before_s, start = self._settled_cpu_s(), time.monotonic()
        if isinstance(job, str):
            cpu_s, peak_mb = self.run(job)
        else:
            job()
            cpu_s, peak_mb = 0, self._servers["console"].rss_mb("VmHWM")
        wall_s = time.monotonic() - start
        servers_s = self._settled_cpu_s() - before_s
        return {"cpu": cpu_s + servers_s, "servers": servers_s, "wall": wall_s, "memory": peak_mb}

    def _settled_cpu_s(self) -> float:
        """Return the servers' CPU time after their background work, such as deleting files."""
        samples = [-1.0]

        def is_idle() -> bool:
            samples.append(sum(_tree_cpu_s(server.pid) for server in self._servers.values()))
            if samples[-1] - samples[-2] < 0.015:
                return True
            time.sleep(0.1)
            return False

        poll(is_idle, TIMEOUT_S, lambda: NoFigureError("the servers don't become idle"))
        return samples[-1]
