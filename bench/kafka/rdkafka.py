"""Measure a broker with librdkafka, through `bulk_load.c` and through confluent-kafka.

Every record is counted: a figure exists only if all records were delivered or consumed.
"""

import os
import shlex
import time
import uuid
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, Final

from confluent_kafka import Producer
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)
from confluent_kafka.cimpl import NewTopic
from tests.harness.ports import accepts
from tests.harness.processes import NoFigureError, StartError, lines_of
from tests.harness.waits import poll

from ..common import programs

TOOL_S: Final = 300
LINGER_MS: Final = 5
WARMUP_COUNT: Final = 500
UP_S: Final = 60
DELETION_S: Final = 1


def create_topic(
    port: int, configs: dict[str, str] | None = None, replicas: int = 1, partitions: int = 1
) -> str:
    """Create a topic and return its name."""
    name = f"bench-{uuid.uuid4().hex[:12]}"
    admin = _admin(port)
    topic = NewTopic(name, partitions, replicas, config=configs or {})
    admin.create_topics([topic])[name].result(UP_S)
    return name


def delete_topic(port: int, name: str) -> None:
    """Delete a topic, and leave the brokers time to remove its files."""
    admin = _admin(port)
    admin.delete_topics([name])[name].result(60)
    time.sleep(DELETION_S)


def wait_for_brokers(port: int, count: int) -> None:
    """Wait until a broker knows `count` brokers. Raises StartError."""
    _wait_until_open(port)
    admin = _admin(port)
    late = StartError(f"the cluster has no {count} brokers after {UP_S} s")
    poll(lambda: len(admin.list_topics(timeout=UP_S).brokers) >= count, UP_S, lambda: late)


def sync_each_write(port: int) -> None:
    """Let all running nodes of Apache Kafka sync each write from now on. Raises StartError."""
    admin, name = _admin(port), "log.flush.interval.messages"
    change = [ConfigEntry(name, "1", incremental_operation=AlterConfigOpType.SET)]
    brokers = [
        ConfigResource("broker", str(each), incremental_configs=change)
        for each in admin.list_topics(timeout=UP_S).brokers
    ]
    for each in brokers:
        admin.incremental_alter_configs([each])[each].result(UP_S)

    def is_applied() -> bool:
        return all(admin.describe_configs([x])[x].result(UP_S)[name].value == "1" for x in brokers)

    poll(is_applied, UP_S, lambda: StartError(f"the nodes have not applied {name}"))


def _admin(port: int) -> AdminClient:
    return AdminClient({"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0})


@cache
def bulk_load() -> Path:
    """Return the load generator, linked to the installed librdkafka. Raises NoFigureError."""

    def pkg_config(option: str) -> str:
        return lines_of(["pkg-config", option, "rdkafka"], timeout_s=UP_S, what="pkg-config")

    try:
        (headers,) = shlex.split(pkg_config("--variable=includedir"))
        (libraries,) = shlex.split(pkg_config("--variable=libdir"))
    except (StartError, OSError) as error:
        raise NoFigureError(
            "librdkafka was not found: install Debian's packages librdkafka-dev and pkg-config, "
            "or conda-forge's librdkafka and pkg-config"
        ) from error
    flags = [f"-isystem{headers}", f"-L{libraries}", f"-Wl,-rpath,{libraries}", "-lrdkafka"]
    return programs.build([Path(__file__).with_name("bulk_load.c")], flags)


def _run_bulk_load(verb: str, *arguments: object) -> str:
    """Return the last line of the output, which can follow warnings of the library."""
    command = [str(each) for each in (bulk_load(), verb, *arguments)]
    return lines_of(command, timeout_s=TOOL_S, what=f"bulk_load {verb}").splitlines()[-1]


def library_version() -> str:
    """Return the version of the load generator's librdkafka."""
    return _run_bulk_load("version")


def _bulk_rate(verb: str, port: int, *arguments: object) -> float:
    address = f"bootstrap.servers=127.0.0.1:{port}"
    return float(_run_bulk_load(verb, *arguments, address, "log_level=0"))


def produced_per_s(port: int, topic: str, size: int, count: int, *settings: str) -> float:
    """Send `count` records of `size` bytes with acks=all. Returns records per second."""
    usual = "acks=all", f"linger.ms={LINGER_MS}", "queue.buffering.max.messages=1000000"
    return _bulk_rate("produce", port, topic, count, size, *usual, *settings)


def consumed_per_s(port: int, topic: str, size: int, count: int, *settings: str) -> float:
    """Read `count` records of `size` bytes from the start. Returns records per second."""
    # If its queue fills up, librdkafka stops fetching for a second.
    queue = "queued.min.messages=10000000", "queued.max.messages.kbytes=2000000"
    return _bulk_rate("consume", port, topic, count, size, *queue, *settings)


def repeated(rate_of: Callable[[], float], count: int, seconds: float) -> tuple[float, int]:
    """Repeat a load of `count` records for at least `seconds`. Returns its rate and its records."""
    total_count, total_s = 0, 0.0
    while not total_count or total_s < seconds:
        total_s += count / rate_of()
        total_count += count
    return total_count / total_s, total_count


def one_at_a_time(port: int, topic: str, count: int, *, one_core: bool = True) -> dict[str, float]:
    """Wait for each acknowledgement before the next record.

    With `one_core`, the client uses only the first core. The caller restricts the broker to it.
    """
    cores = os.sched_getaffinity(0)
    if one_core:
        os.sched_setaffinity(0, {min(cores)})  # inherited by the threads of librdkafka
    try:
        producer = _producer(port)
        for _ in range(WARMUP_COUNT):
            _send_one(producer, topic)
        took = []
        for _ in range(count):
            start = time.perf_counter()
            _send_one(producer, topic)
            took.append(time.perf_counter() - start)
    finally:
        os.sched_setaffinity(0, cores)
    took.sort()
    return {
        "single": count / sum(took),
        "single_p50_ms": took[count // 2] * 1e3,
        "single_p99_ms": took[count * 99 // 100] * 1e3,
    }


def first_record_at(port: int, topic: str) -> float:
    """Wait until the broker acknowledges a record. Returns the time in monotonic seconds."""
    _wait_until_open(port)
    _send_one(_producer(port), topic)
    return time.monotonic()


def _wait_until_open(port: int) -> None:
    late = StartError(f"port {port} did not open within {UP_S} s")
    poll(lambda: accepts(port), UP_S, lambda: late, pause_s=0.002)


def _producer(port: int) -> Producer:
    settings: dict[str, Any] = {
        "bootstrap.servers": f"127.0.0.1:{port}",
        "acks": "all",
        "linger.ms": 0,
        "retry.backoff.ms": 10,
        "topic.metadata.refresh.fast.interval.ms": 10,
        "log_level": 0,
    }
    return Producer(settings)


def _send_one(producer: Producer, topic: str) -> None:
    errors: list[Any] = []
    producer.produce(
        topic, b"x" * 100, partition=0, on_delivery=lambda error, _message: errors.append(error)
    )
    while not errors:
        producer.poll(1)
    if errors[0] is not None:
        raise NoFigureError(f"a record was refused: {errors[0]}")
