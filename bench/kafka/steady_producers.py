"""Producers with default settings that send at a fixed rate, each in a process of its own.

A record's value is the time at which it was sent, in ns of the monotonic clock. For each record,
the process prints `record SENT ANSWERED OUTCOME`. It flushes and exits when it gets any input.
"""

import argparse
import asyncio
import json
import logging
import re
import select
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import aiokafka
import confluent_kafka
from tests.harness.originals import QUICK_JAVA
from tests.harness.processes import Process
from tests.harness.tls_files import client_context

import duolog

from .three_brokers import AUTHORITY, TIMEOUT_S, Brokers

CLIENTS: Final = ("aiokafka", "librdkafka", "Java", "duolog")
_TICK_S: Final = 0.005


class Load(NamedTuple):
    """Where a producer sends its records, and how many per second."""

    topic: str
    partitions_count: int
    rate: int


class Sent(NamedTuple):
    """The outcome of one record: `ok`, or the name of an error."""

    sent_ns: int
    latency_s: float
    outcome: str


class SteadyProducer(Process):
    """A running producer."""

    def __init__(
        self, client: str, brokers: Brokers, load: Load, log: Path, arguments: argparse.Namespace
    ) -> None:
        """Returns once the first record has an outcome."""
        if client == "Java":
            command = [arguments.java, *QUICK_JAVA, "-cp", f"{arguments.kafka_libs}/*"]
            command += [str(Path(__file__).with_name("Steady.java")), *map(str, load)]
            command += [f"bootstrap.servers={brokers.servers}"]
            if brokers.has_tls:
                command += ["security.protocol=SSL", "ssl.truststore.type=PEM"]
                command += [f"ssl.truststore.location={AUTHORITY}"]
        else:
            job = json.dumps([client, load, brokers.rdkafka_settings])
            command = [sys.executable, "-m", __name__, job]

        super().__init__(command, log, listens=True)
        self.wait_for(lambda: bool(self._records()), TIMEOUT_S)

    def finish(self) -> list[Sent]:
        """Stop sending, and return the outcomes of all records."""
        self.popen.communicate(b"\n", TIMEOUT_S)
        if self.popen.returncode:
            raise self.problem("failed")
        return self._records()

    def _records(self) -> list[Sent]:
        lines = re.findall(r"record (\d+) (\d+) (\w+)", self.log.read_text())
        return [
            Sent(int(sent), (int(end) - int(sent)) / 1e9, outcome) for sent, end, outcome in lines
        ]


def _ticks(load: Load) -> Iterator[list[int]]:
    """Yield the partitions of the records that have become due."""
    start_s = time.monotonic()
    sent_count = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        due_count = int((time.monotonic() - start_s) * load.rate)
        yield [number % load.partitions_count for number in range(sent_count, due_count)]
        sent_count = due_count
        sys.stdout.flush()


def _with_librdkafka(load: Load, settings: dict[str, Any]) -> None:
    def report(error: Any, record: Any) -> None:
        print("record", int(record.value()), time.monotonic_ns(), error.name() if error else "ok")

    producer = confluent_kafka.Producer(settings)
    for partitions in _ticks(load):
        for number in partitions:
            value = b"%d" % time.monotonic_ns()
            producer.produce(load.topic, value, partition=number, on_delivery=report)
        producer.poll(_TICK_S)
    producer.flush()


async def _with_asyncio(producer_class: Any, load: Load, settings: dict[str, Any]) -> None:
    def report(sent_ns: int, delivery: asyncio.Future[Any]) -> None:
        error = delivery.exception()
        print("record", sent_ns, time.monotonic_ns(), type(error).__name__ if error else "ok")

    options = {"bootstrap_servers": settings["bootstrap.servers"]}
    if "security.protocol" in settings:
        options |= {"security_protocol": "SSL", "ssl_context": client_context()}

    async with producer_class(**options) as producer:
        for partitions in _ticks(load):
            for number in partitions:
                sent_ns = time.monotonic_ns()
                delivery = await producer.send(load.topic, b"%d" % sent_ns, partition=number)
                delivery.add_done_callback(partial(report, sent_ns))
            await asyncio.sleep(_TICK_S)


def _produce(client: str, load: list[Any], settings: dict[str, Any]) -> None:
    logging.disable()
    if client == "librdkafka":
        _with_librdkafka(Load(*load), settings)
    else:
        producer_class = duolog.Producer if client == "duolog" else aiokafka.AIOKafkaProducer
        asyncio.run(_with_asyncio(producer_class, Load(*load), settings))


if __name__ == "__main__":
    _produce(*json.loads(sys.argv[1]))
