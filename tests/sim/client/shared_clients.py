"""Random programs whose tasks share one client. `ProgramWorld` runs one of them for each seed.

    Flushed  a task's `flush` returns only if its own records are stored, or it has seen them fail
    Stored   a `commit()` in another task returns only if it has stored the reader's batch
    Atomic   the records of a transaction's tasks are committed with it, or never
    Sent     `run` commits no record whose handler has sent one that is not stored

The topic "keyed" refuses a record without a key.
"""

import asyncio
import contextlib
import random
from typing import Any

from duolog import Error, NewTopic, TopicPartition
from duolog_cluster.sim import SimCluster
from tests.harness.waits import wait
from tests.sim.cluster.transaction_ledger import require


async def _pause(rng: random.Random) -> None:
    await wait(rng.choice([0, 0, 0.001, 0.02, 0.3]))


async def _filled(cluster: SimCluster, topic: str, count: int) -> TopicPartition:
    async with cluster.admin() as admin:
        await admin.create_topics(NewTopic(topic, 1, len(cluster.brokers)))
    async with cluster.producer() as producer:
        for number in range(count):
            await producer.send(topic, b"%d" % number)
    return TopicPartition(topic, 0)


async def shared_producer(cluster: SimCluster, rng: random.Random) -> None:
    async def request() -> None:
        await _pause(rng)
        keys = rng.choices([None, b"key"], k=rng.randint(1, 3))
        futures = [await producer.send("keyed", b"", key) for key in keys]
        if rng.random() < 0.5:
            futures.clear()
        await _pause(rng)
        has_looked = bool(futures) and rng.random() < 0.3
        if has_looked:
            await asyncio.gather(*futures, return_exceptions=True)
        with contextlib.suppress(Error):
            await producer.flush()
            require(has_looked or all(keys), "Flushed", keys)

    producer = cluster.producer()
    await producer.start()
    try:
        await asyncio.gather(*[request() for _ in range(rng.randint(2, 6))])
    finally:
        with contextlib.suppress(Error):  # a good record may have shared a refused batch
            await producer.stop()


async def committing_worker(cluster: SimCluster, rng: random.Random) -> None:
    async def work(end: int) -> None:
        await _pause(rng)
        with contextlib.suppress(Error):
            await consumer.commit(timeout=2)
            committed = await consumer.committed(partition) or 0
            require(committed >= end, "Stored", (committed, end))

    partition = await _filled(cluster, "batches", 9)
    consumer = cluster.consumer(group_id="batches", enable_auto_commit=rng.random() < 0.5)
    consumer.assign(partition)
    async with consumer:
        workers = []
        while batches := await consumer.getmany(timeout_ms=3_000, max_records=3):
            workers.append(asyncio.create_task(work(batches[partition][-1].offset + 1)))
            await wait(rng.choice([0, 0.5, 3]))
        await asyncio.gather(*workers)


async def tasks_of_transactions(cluster: SimCluster, rng: random.Random) -> None:
    async def send(number: int) -> None:
        await _pause(rng)
        with contextlib.suppress(Error):
            sent[await producer.send("ledger", b"%d" % number)] = number

    partition = await _filled(cluster, "ledger", 0)
    sent: dict[Any, int] = {}
    tasks, committed, maybe = [], set(), set()
    async with cluster.producer(transactional_id="bank") as producer:
        for number in range(rng.randint(2, 5)):
            with contextlib.suppress(LookupError, Error):
                async with producer.transaction():
                    tasks += [asyncio.create_task(send(number)) for _ in range(3)]
                    await _pause(rng)
                    await _pause(rng)
                    if rng.random() < 0.5:
                        raise LookupError
                    maybe.add(number)
                committed.add(number)
        await asyncio.gather(*tasks)

    found = []
    async with cluster.consumer(auto_offset_reset="earliest") as consumer:
        consumer.assign(partition)
        while batches := await consumer.getmany(timeout_ms=3_000):
            found += [int(record.value) for record in batches[partition]]
    require(set(found) <= maybe, "Atomic", (found, maybe))
    for number in committed:
        require(found.count(number) <= list(sent.values()).count(number), "Atomic", (found, number))


async def sending_handlers(cluster: SimCluster, rng: random.Random) -> None:
    async def handle(record: Any) -> None:
        await _pause(rng)
        key = None if record.offset == refused else b"key"
        sending = producer.send("keyed", record.value, key)
        await (asyncio.create_task(sending) if rng.random() < 0.3 else sending)

    partition = await _filled(cluster, "forwarded", 12)
    refused = rng.randrange(12)
    consumer = cluster.consumer(group_id="forwarders", auto_commit_interval_ms=100)
    consumer.assign(partition)
    with contextlib.suppress(Error, TimeoutError):
        async with cluster.producer(linger_ms=rng.choice([0, 500])) as producer, consumer:
            await asyncio.wait_for(consumer.run(handle, concurrency=rng.choice([1, 4])), 10)

    async with cluster.admin() as admin:
        offsets = await admin.list_consumer_group_offsets("forwarders")
    committed = offsets[partition].offset if offsets else 0
    require(committed <= refused, "Sent", (committed, refused))


PROGRAMS = (shared_producer, committing_worker, tasks_of_transactions, sending_handlers)
