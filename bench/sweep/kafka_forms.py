"""Each form of producer and consumer, and the same job for confluent-kafka.

All records have keys, and all producers are idempotent. The offsets of the broker must match the
number of sent records, and a consumer checks the size of each value.
"""

import asyncio
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import confluent_kafka
import uvloop
from tests.harness.ports import free_ports
from tests.harness.processes import kbroker, zkserver
from tests.harness.tls_files import DATA, client_context, copy_tls_files

import duolog

from .delay import proxy
from .points import Point, demand, until

TRANSACTION_COUNT: Final = 1_000
"""Number of records in a transaction, unless the producer waits for each."""
BACKLOG_COUNT: Final = 150_000
BACKLOG_BYTES: Final = 150_000_000
_KEYS: Final = [b"%d" % each for each in range(20_000)]
_TIMEOUT_S: Final = 120
_Records = list[tuple[str, bytes]]


class Load:
    """The topics and the settings of one point, on a running broker."""

    def __init__(self, point: Point, port: int, seconds: float) -> None:
        self.point, self.seconds = point, seconds
        self.ours: dict[str, Any] = {"bootstrap_servers": f"127.0.0.1:{port}"}
        self.theirs: dict[str, Any] = {"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0}
        if point.tls:
            self.ours |= {"security_protocol": "SSL", "ssl_context": client_context()}
            self.theirs |= {"security.protocol": "SSL", "ssl.ca.location": str(DATA / "ca.pem")}
        self.value = random.Random(1).randbytes(point.size // 2).hex().encode()
        self.headers = [(f"header-{each}", b"value") for each in range(point.headers)] or None
        self.admin = duolog.BlockingAdmin(**self.ours)
        self.written, self.read = self._create("written"), self._create("read")
        self.backlog_count = min(BACKLOG_COUNT, BACKLOG_BYTES // point.size)
        self.backlog_count = max(round(self.backlog_count * min(2 * seconds, 1)), 2)

    def _create(self, prefix: str) -> list[str]:
        names = [f"{prefix}-{each}" for each in range(self.point.topics)]
        topics = [duolog.NewTopic(each, self.point.partitions, 1) for each in names]
        self.admin.create_topics(topics, timeout=_TIMEOUT_S)
        return names

    def steps(self, topics: list[str], *, waits: bool) -> Iterator[_Records]:
        """Yield the records that a worker sends between two looks at the clock, without an end."""
        count = TRANSACTION_COUNT if self.point.transactions else 100
        count = 1 if waits else max(min(count, 1_000_000 // self.point.size), 1)
        records = [(topics[at % len(topics)], key) for at, key in enumerate(_KEYS)]
        random.shuffle(records)
        steps = [records[at : at + count] for at in range(0, len(records), count)]
        return (steps[at % len(steps)] for at in range(1 << 60))

    def end_sum(self) -> int:
        """Return the sum of the end offsets of the written topics."""
        numbers = range(self.point.partitions)
        partitions = [duolog.TopicPartition(name, at) for name in self.written for at in numbers]
        with duolog.BlockingConsumer(**self.ours) as consumer:
            return sum(consumer.end_offsets(partitions).values())

    def producer_settings(self) -> dict[str, Any]:
        """Return the arguments of our producers."""
        name = uuid.uuid4().hex if self.point.transactions else None
        codec = None if self.point.codec == "none" else self.point.codec
        return self.ours | {"compression_type": codec, "transactional_id": name}

    def consumer_settings(self) -> dict[str, Any]:
        """Return the arguments of our consumers. They have librdkafka's isolation level."""
        start = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
        return self.ours | start | {"group_id": uuid.uuid4().hex}


@contextmanager
def load_of(point: Point, directory: Path, seconds: float) -> Iterator[Load]:
    """Start a broker for one point."""
    port, outer_port = free_ports(2)
    outer_port = outer_port if point.delay else port
    scheme = "SSL" if point.tls else "PLAINTEXT"
    flags = ["--durability=replicated", "--group-initial-rebalance-delay-ms=0"]
    flags += [f"--listeners={scheme}://127.0.0.1:{port}"]
    flags += [f"--advertised-listeners={scheme}://127.0.0.1:{outer_port}"]
    if point.tls:
        files = copy_tls_files(directory / "tls")
        flags += [f"--ssl-keystore-location={files}/server.pem"]
        flags += [f"--ssl-key-location={files}/server.key"]
        flags += [f"--ssl-truststore-location={files}/ca.pem"]
    with ExitStack() as stack:
        if point.delay:
            stack.enter_context(proxy(directory, outer_port, port, point.delay))
        coordinator = stack.enter_context(zkserver(directory / "zkserver"))
        stack.enter_context(kbroker(directory / "kbroker", coordinator.port, *flags))
        load = Load(point, outer_port, seconds)
        with load.admin:
            yield load


# ---- producers -----------------------------------------------------------------------------------


def _sent_rate(load: Load, send_for: Callable[[float], int]) -> float:
    """`send_for` sends for some seconds, flushes, and returns the number of records."""
    send_for(load.seconds / 2)
    before, began = load.end_sum(), time.perf_counter()
    count = send_for(load.seconds)
    rate = count / (time.perf_counter() - began)
    stored_count = load.end_sum() - before
    has_markers = load.point.transactions
    demand(stored_count > count if has_markers else stored_count == count, "the stored records")
    return rate


def _in_threads(
    load: Load, producer: Any, send: Callable[[_Records], object], waits: bool
) -> float:
    all_steps = [load.steps(load.written, waits=waits) for _ in range(load.point.workers)]

    def work(steps: Iterator[_Records], is_running: Callable[[], bool]) -> int:
        count = 0
        while is_running():
            if load.point.transactions:
                producer.begin_transaction()
            send(step := next(steps))
            if load.point.transactions:
                producer.commit_transaction()
            count += len(step)
        return count

    def send_for(seconds: float) -> int:
        is_running = until(seconds)
        with ThreadPoolExecutor(load.point.workers) as pool:
            count = sum(pool.map(lambda steps: work(steps, is_running), all_steps))
        producer.flush(_TIMEOUT_S)
        return count

    return _sent_rate(load, send_for)


def asyncio_send(load: Load, *, waits: bool) -> float:
    """Return the records per second of `Producer`. With `waits`, it waits for each."""
    producer = duolog.Producer(**load.producer_settings())
    send: Callable[..., Awaitable[object]] = producer.send_and_wait if waits else producer.send
    all_steps = [load.steps(load.written, waits=waits) for _ in range(load.point.workers)]

    async def work(steps: Iterator[_Records], is_running: Callable[[], bool]) -> int:
        count, value, headers = 0, load.value, load.headers
        while is_running():
            if load.point.transactions:
                await producer.begin_transaction()
            for topic, key in (step := next(steps)):
                await send(topic, value, key, headers=headers)
            if load.point.transactions:
                await producer.commit_transaction()
            count += len(step)
        return count

    async def send_for(seconds: float) -> int:
        is_running = until(seconds)
        counts = await asyncio.gather(*[work(each, is_running) for each in all_steps])
        await producer.flush()
        return sum(counts)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(producer.start())
        for each in load.written:
            runner.run(producer.partitions_for(each))
        rate = _sent_rate(load, lambda seconds: runner.run(send_for(seconds)))
        runner.run(producer.stop())
    return rate


def blocking_send(load: Load, *, waits: bool) -> float:
    """Return the records per second of `BlockingProducer`."""

    def send_all(step: _Records) -> None:
        for topic, key in step:
            send(topic, value, key, headers=headers)

    value, headers = load.value, load.headers
    with duolog.BlockingProducer(**load.producer_settings()) as producer:
        send: Callable[..., object] = producer.send_and_wait if waits else producer.send
        for each in load.written:
            producer.partitions_for(each)
        return _in_threads(load, producer, send_all, waits)


def _their_producer(load: Load, topics: list[str]) -> Any:
    settings = {"enable.idempotence": True, "compression.type": load.point.codec}
    settings |= {"message.max.bytes": 1_048_576, "queue.buffering.max.kbytes": 32_768}
    if topics is load.read:
        settings["batch.num.messages"] = load.point.batch
    if load.point.transactions:
        settings["transactional.id"] = uuid.uuid4().hex
    producer: Any = confluent_kafka.Producer(load.theirs | settings)
    if load.point.transactions:
        producer.init_transactions(_TIMEOUT_S)
    for each in topics:
        producer.list_topics(each, _TIMEOUT_S)
    return producer


def _produce(producer: Any, step: _Records, load: Load) -> None:
    value, headers = load.value, load.headers
    for topic, key in step:
        while True:
            try:
                producer.produce(topic, value, key, headers=headers)
                break
            except BufferError:
                producer.poll(0.001)
    producer.poll(0)


def their_send(load: Load, *, waits: bool) -> float:
    """Return the records per second of confluent-kafka. To wait for a record, it flushes."""

    def send_all(step: _Records) -> None:
        _produce(producer, step, load)
        if waits:
            producer.flush(_TIMEOUT_S)

    producer = _their_producer(load, load.written)
    return _in_threads(load, producer, send_all, waits)


def fill(load: Load) -> None:
    """Store the backlog that each consumer reads."""
    producer, steps, count = _their_producer(load, load.read), load.steps(load.read, waits=False), 0
    while count < load.backlog_count:
        if load.point.transactions:
            producer.begin_transaction()
        _produce(producer, step := next(steps), load)
        if load.point.transactions:
            producer.commit_transaction()
        count += len(step)
    demand(not producer.flush(_TIMEOUT_S), "records without a response")


# ---- consumers -----------------------------------------------------------------------------------


class _Tally:
    """Times the records from the first one to the last one, or to a time limit."""

    def __init__(self, load: Load) -> None:
        self._load, self._size = load, len(load.value)
        self._count = 0
        self._check_count = 1
        self._began = self.rate = 0.0

    def is_last(self, value: bytes | None) -> bool:
        if value is None or len(value) != self._size:
            demand(False, "the size of a value")
        self._count += 1
        return self._count == self._check_count and self._is_over()

    def _is_over(self) -> bool:
        now = time.perf_counter()
        self._began = self._began or now
        if self._count < self._load.backlog_count and now - self._began < 4 * self._load.seconds:
            self._check_count = min(self._count + 100, self._load.backlog_count)
            return False
        self.rate = self._count / (now - self._began)
        return True


def asyncio_read(load: Load, form: str) -> float:
    """Return the records per second of `Consumer` in "for", "getmany" or "run"."""
    tally, consumer = _Tally(load), duolog.Consumer(load.read, **load.consumer_settings())

    async def handle(record: duolog.ConsumerRecord) -> None:
        if tally.is_last(record.value):
            await consumer.stop()

    async def read() -> None:
        async with consumer:
            if form == "run":
                await consumer.run(handle, concurrency=load.point.workers)
            elif form == "for":
                async for record in consumer:
                    if tally.is_last(record.value):
                        break
            while not tally.rate:
                batches = await consumer.getmany(timeout_ms=1_000, max_records=500)
                for records in batches.values():
                    for record in records:
                        tally.is_last(record.value)

    uvloop.run(read())
    return tally.rate


def blocking_read(load: Load, form: str) -> float:
    """Return the records per second of `BlockingConsumer` in "for", "run" or "batches"."""

    def handle(record: duolog.ConsumerRecord) -> None:
        if tally.is_last(record.value):
            consumer.stop()

    def handle_all(records: list[duolog.ConsumerRecord]) -> None:
        for each in records:
            handle(each)

    tally = _Tally(load)
    with duolog.BlockingConsumer(load.read, **load.consumer_settings()) as consumer:
        if form == "run":
            consumer.run(handle, concurrency=load.point.workers)
        elif form == "batches":
            consumer.run(handle_all, concurrency=load.point.workers, batch_size=500)
        else:
            for record in consumer:
                if tally.is_last(record.value):
                    break
    return tally.rate


def their_read(load: Load) -> float:
    """Return the records per second of confluent-kafka's `poll`, in one thread."""
    # By default, a consumer whose queue was full stops fetching for a second.
    settings = {"auto.offset.reset": "earliest", "fetch.queue.backoff.ms": 10}
    consumer: Any = confluent_kafka.Consumer(
        load.theirs | settings | {"group.id": uuid.uuid4().hex}
    )
    consumer.subscribe(load.read)
    tally = _Tally(load)
    has_headers = load.headers is not None
    while not tally.is_last((record := consumer.poll(_TIMEOUT_S)).value()):
        if has_headers:  # confluent-kafka decodes them only on demand
            record.headers()
    consumer.close()
    return tally.rate
