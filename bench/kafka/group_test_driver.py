"""Runs a test that uses a consumer group, once for each line of its input; prints the times.

    python bench/kafka/group_test_driver.py aiokafka|confluent-kafka

It imports nothing from `bench`, so that the interpreter of another release can run it.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from duolog_cluster.testing.blocking import BlockingCluster

TOPIC: Final = "orders"
VALUES: Final = {b"%d" % number for number in range(10)}
TIMEOUT_S: Final = 30


async def with_aiokafka(servers: str) -> set[bytes]:
    """Produce, consume in a group and commit, with the library's defaults."""
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer  # type: ignore[import-untyped]

    async with asyncio.timeout(TIMEOUT_S):
        async with AIOKafkaProducer(bootstrap_servers=servers) as producer:
            for value in VALUES:
                await producer.send(TOPIC, value, value)
        async with AIOKafkaConsumer(
            TOPIC, bootstrap_servers=servers, group_id="billing", auto_offset_reset="earliest"
        ) as consumer:
            found = {(await consumer.getone()).value for _ in VALUES}
            await consumer.commit()
    return found


def with_confluent_kafka(servers: str) -> set[bytes]:
    """Produce, consume in a group and commit, with the library's defaults."""
    from confluent_kafka import Consumer, Producer

    client: dict[str, Any] = {"bootstrap.servers": servers}
    producer = Producer(client)
    for value in VALUES:
        producer.produce(TOPIC, value, value)
    producer.flush(TIMEOUT_S)
    consumer = Consumer(client | {"group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    found = {each.value() or b"" for each in consumer.consume(len(VALUES), TIMEOUT_S)}
    consumer.commit(asynchronous=False)
    consumer.close()
    return found


LIBRARIES: Final[dict[str, Callable[[str], set[bytes]]]] = {
    "aiokafka": lambda servers: asyncio.run(with_aiokafka(servers)),
    "confluent-kafka": with_confluent_kafka,
}


def _threads_cpu_s() -> float:
    """Return the CPU time of the servers: all threads of Python except this one."""
    others = {each.ident for each in threading.enumerate()} - {threading.get_ident()}
    return sum(time.clock_gettime(time.pthread_getcpuclockid(each)) for each in others if each)


def whole_test(library: str) -> dict[str, float]:
    """Run one test with a new cluster, and return its times in ms."""
    began = time.perf_counter()
    with BlockingCluster(topics={TOPIC: 3}) as cluster:
        started = time.perf_counter()
        found = LIBRARIES[library](cluster.bootstrap_servers)
        assert found == VALUES, found
        apis = cluster.brokers[0].server.connections.counters.values()
        # A fetch waits as long as its client asks; the creation of the topic is part of the start.
        waits = [each for each in apis if each.name not in {"Fetch", "CreateTopics"}]
        requests_s = sum(each.durations.total_us for each in waits) / 1e6
        cpu_s = _threads_cpu_s() - time.process_time()
        used = time.perf_counter()
    ended = time.perf_counter()
    shares = {"start": started - began, "requests": requests_s, "stop": ended - used}
    shares |= {"servers": sum(shares.values()), "whole": ended - began}
    return {
        name: 1e3 * each for name, each in (shares | {"cpu": cpu_s + time.process_time()}).items()
    }


if __name__ == "__main__":
    for _ in sys.stdin:
        print(json.dumps(whole_test(sys.argv[1])), flush=True)
