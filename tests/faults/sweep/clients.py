"""The clients of the sweep, and the processes that run their programs."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from tests.compat.kafka.clients import (
    JAVA_4,
    OLD_SARAMA,
    SARAMA,
    go_program,
    java_program,
    node_program,
    python_with,
    sarama_program,
)
from tests.harness import ROOT
from tests.harness.downloads import old_python

_PROGRAMS: Final = Path(__file__).with_name("programs")


class Client(NamedTuple):
    library: str
    command: Callable[[], list[str]]
    """Builds what is missing. Raises NotRunError."""
    group_protocol: str = "classic"
    is_keyless: bool = False
    """Whether the records have no keys, so that the client chooses their partitions."""
    loses_retried_records: bool = False
    """Whether any failed Produce excuses a loss. Only the module `forgotten` runs such a client."""

    @property
    def partitions_count(self) -> int:
        """Size of the output. Keyless rounds skip some partitions, and several share a leader."""
        return 8 if self.is_keyless else 2

    def runs(self, program: str) -> bool:
        """Return whether a program has other cases than with the library's first client."""
        if self.is_keyless:
            return program in ("produce", "transact")
        return self.group_protocol == "classic" or program in ("transform", "consume")


def _python(module: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, "-m", f"{__package__}.programs.{module}"]


@cache
def _java() -> list[str]:
    return java_program("sweep", "kafka-clients", JAVA_4, _PROGRAMS / "Programs.java")


@cache
def _franz_go() -> list[str]:
    return go_program("sweep-franz-go", _PROGRAMS / "host.go", _PROGRAMS / "franz.go")


def _old_confluent() -> list[str]:
    python = python_with("confluent-kafka-2.3", "confluent-kafka==2.3.0", base=old_python())

    # That environment has no duolog, which the packages above the programs import.
    return ["env", f"PYTHONPATH={_PROGRAMS.parent}", python, "-m", "programs.confluent"]


def _sarama(version: str) -> Callable[[], list[str]]:
    sources = _PROGRAMS / "host.go", _PROGRAMS / "sarama.go"
    return lambda: sarama_program("sweep-sarama", version, *sources)


def _kafkajs() -> list[str]:
    return node_program("sweep-kafkajs", _PROGRAMS / "kafka.js")


CLIENTS: Final = {
    "confluent": Client("librdkafka", _python("confluent")),
    "confluent-848": Client("librdkafka", _python("confluent"), "consumer"),
    "confluent-2.3": Client("librdkafka 2.3", _old_confluent),
    "aiokafka": Client("aiokafka", _python("aio")),
    "kafka-python": Client("kafka-python", _python("kafka_python")),
    "duolog": Client("duolog", _python("native")),
    "java": Client("Java", _java),
    "java-848": Client("Java", _java, "consumer"),
    "franz-go": Client("franz-go", _franz_go),
    "franz-go-848": Client("franz-go", _franz_go, "consumer"),
    "sarama": Client("Sarama", _sarama(SARAMA)),
    "sarama-keyless": Client("Sarama", _sarama(SARAMA), is_keyless=True),
    "sarama-1.45": Client("Sarama 1.45", _sarama(OLD_SARAMA), loses_retried_records=True),
    "sarama-1.45-keyless": Client(
        "Sarama 1.45", _sarama(OLD_SARAMA), is_keyless=True, loses_retried_records=True
    ),
    "kafkajs": Client("KafkaJS", _kafkajs),
    "kafkajs-keyless": Client(
        "KafkaJS without keys", _kafkajs, is_keyless=True, loses_retried_records=True
    ),
}


class Event(NamedTuple):
    """A line that a program has printed."""

    kind: str
    text: str = ""


class Host:
    """A process that runs many programs of one client."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self._listeners: dict[str, Callable[[Event], None]] = {}
        self._reader = asyncio.create_task(self._read())
        self.is_retired = False
        """Whether the process takes no further programs, and ends after its last one."""

    @classmethod
    async def start(cls, client: Client) -> Host:
        """Start the process. Raises NotRunError."""
        pipe = asyncio.subprocess.PIPE
        command = client.command() + ["keyless"] * client.is_keyless
        process = await asyncio.create_subprocess_exec(
            *command, cwd=ROOT, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.DEVNULL
        )
        return cls(process)

    def run(self, name: str, arguments: list[str], on_event: Callable[[Event], None]) -> None:
        """Start a program."""
        self._listeners[name] = on_event
        self.tell(name, "start", *arguments)

    def tell(self, *words: str) -> None:
        """Send a line to the process."""
        self._process.stdin.write(f"{' '.join(words)}\n".encode())

    async def release(self, name: str, *, has_ended: bool) -> None:
        """Stop listening to a program. One that hangs can only end with its process."""
        del self._listeners[name]
        self.is_retired |= not has_ended
        if self.is_retired and not self._listeners:
            await self.close()

    async def close(self) -> None:
        """End the process. Idempotent."""
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._reader

    async def _read(self) -> None:
        async for line in self._process.stdout:
            name, *words = line.decode(errors="replace").strip().split(" ", 2)
            if name in self._listeners:
                self._listeners[name](Event(*words))

        self.is_retired = True
        status = await self._process.wait()
        for on_event in self._listeners.values():
            on_event(Event("error", f"the process ended with status {status}"))
            on_event(Event("end"))


class Hosts:
    """The running processes of all clients."""

    def __init__(self) -> None:
        self._started: dict[Client, list[Host]] = {}
        self._starting = asyncio.Lock()

    async def of(self, client: Client) -> Host:
        """Return a process that takes programs of a client."""
        async with self._starting:
            hosts = self._started.setdefault(client, [])
            if not hosts or hosts[-1].is_retired:
                hosts.append(await Host.start(client))
            return hosts[-1]

    async def aclose(self) -> None:
        """End all processes."""
        for hosts in self._started.values():
            for host in hosts:
                await host.close()
