"""Six jobs of a Python program, for duolog's client, aiokafka and confluent-kafka.

All producers are idempotent. Each record is read back and compared, and so is the last commit.
"""

import time
import uuid
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, Final

import aiokafka
import confluent_kafka
from tests.harness.processes import NoFigureError

import duolog

from ..common.session import Figures

PARTITIONS_COUNT: Final = 12
WIDE_COUNT: Final = 1_000
"""Number of partitions in the job that shows what idle ones cost."""
RECORDS_COUNT: Final = 400_000
STEPS_COUNT: Final = 4_000
"""Number of repetitions of a job that waits for each response."""
_BURST_COUNT: Final = 20_000
_TIMEOUT_S: Final = 60
_WIDE_TOPIC: Final = "bench-wide"
_WIDE_S: Final = 2
_KEYS: Final = [b"%d" % each for each in range(_BURST_COUNT)]
_VALUE_OF: Final = {key: key.ljust(100, b"x") for key in _KEYS}
_SINGLE: Final = b"s" * 100


def _demand(holds: bool, what: str) -> None:
    if not holds:
        raise NoFigureError(f"wrong: {what}")


async def _rate(step: Callable[[], Awaitable[None]], steps_count: int, size: int = 1) -> float:
    """Return the operations per second; each step has `size` of them."""
    start = time.perf_counter()
    for _ in range(steps_count):
        await step()
    return steps_count * size / (time.perf_counter() - start)


class AsyncioJobs:
    """The jobs for a client with aiokafka's interface."""

    def __init__(
        self, producer: Any, consumer: Any, partition: Any, topic: str, width: int
    ) -> None:
        self._producer, self._consumer, self._topic = producer, consumer, topic
        self._partitions = [partition(topic, each) for each in range(width)]

    async def start(self) -> None:
        """Connect."""
        await self._producer.start()
        await self._consumer.start()
        await self._producer.partitions_for(self._topic)

    async def stop(self) -> None:
        """Disconnect."""
        await self._producer.stop()
        await self._consumer.stop()

    async def read_from_start(self) -> None:
        """Assign all partitions."""
        self._consumer.assign(self._partitions)
        await self._consumer.seek_to_beginning()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or continue fetching."""
        (self._consumer.pause if is_paused else self._consumer.resume)(*self._partitions)

    async def send_burst(self) -> None:
        """Send a record for each key, and wait for all of them."""
        producer, topic = self._producer, self._topic
        for key, value in _VALUE_OF.items():
            await producer.send(topic, value, key=key)
        await producer.flush()

    async def iterate(self) -> None:
        """Read the records of all bursts."""
        left = RECORDS_COUNT
        async for record in self._consumer:
            if record.value != _VALUE_OF[record.key]:
                _demand(False, f"the value at offset {record.offset}")
            left -= 1
            if not left:
                break

        # duolog would repeat the record at which the loop was left.
        self._consumer.seek(self._partitions[record.partition], record.offset + 1)

    async def send_one(self) -> None:
        """Send a record, and wait for it."""
        await self._producer.send_and_wait(self._topic, _SINGLE, partition=0)

    async def receive_one(self) -> None:
        """Read a record of `send_one`."""
        _demand((await self._consumer.getone()).value == _SINGLE, "the value of a single record")

    async def commit(self, offset: int) -> None:
        """Commit one offset for all partitions."""
        await self._consumer.commit(dict.fromkeys(self._partitions, offset))


class ConfluentJobs:
    """The methods of `AsyncioJobs` for confluent-kafka. They block."""

    def __init__(self, address: str, topic: str, width: int) -> None:
        settings = {"bootstrap.servers": address, "log_level": 0}
        # By default, a consumer whose queue was full stops fetching for a second.
        own = {"group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        self._producer: Any = confluent_kafka.Producer(settings | {"enable.idempotence": True})
        self._consumer: Any = confluent_kafka.Consumer(settings | own)
        self._topic = topic
        self._width = width

    def _at(self, offset: int) -> list[Any]:
        numbers = range(self._width)
        return [confluent_kafka.TopicPartition(self._topic, each, offset) for each in numbers]

    async def start(self) -> None:
        """Connect."""
        self._producer.list_topics(self._topic, _TIMEOUT_S)
        self._consumer.list_topics(self._topic, _TIMEOUT_S)

    async def stop(self) -> None:
        """Disconnect."""
        self._consumer.close()

    async def read_from_start(self) -> None:
        """Assign all partitions."""
        self._consumer.assign(self._at(confluent_kafka.OFFSET_BEGINNING))

    def set_paused(self, is_paused: bool) -> None:
        """Stop or continue fetching."""
        (self._consumer.pause if is_paused else self._consumer.resume)(self._at(0))

    async def send_burst(self) -> None:
        """Send a record for each key, and wait for all of them."""
        producer, topic = self._producer, self._topic
        for key, value in _VALUE_OF.items():
            producer.produce(topic, value, key)
        _demand(not producer.flush(_TIMEOUT_S), "records without a response")

    async def iterate(self) -> None:
        """Read the records of all bursts."""
        consumer = self._consumer
        for _ in range(RECORDS_COUNT):
            record = consumer.poll(_TIMEOUT_S)
            if record.value() != _VALUE_OF[record.key()]:
                _demand(False, f"the value at offset {record.offset()}")

    async def send_one(self) -> None:
        """Send a record, and wait for it."""
        self._producer.produce(self._topic, _SINGLE, partition=0)
        _demand(not self._producer.flush(_TIMEOUT_S), "a record without a response")

    async def receive_one(self) -> None:
        """Read a record of `send_one`."""
        _demand(self._consumer.poll(_TIMEOUT_S).value() == _SINGLE, "the value of a single record")

    async def commit(self, offset: int) -> None:
        """Commit one offset for all partitions."""
        self._consumer.commit(offsets=self._at(offset), asynchronous=False)


def _jobs_of(client: str, address: str, topic: str, width: int) -> AsyncioJobs | ConfluentJobs:
    if client == "confluent-kafka":
        return ConfluentJobs(address, topic, width)
    common: dict[str, Any] = {"bootstrap_servers": address}
    group: dict[str, Any] = {"group_id": topic, "enable_auto_commit": False}
    if client == "aiokafka":
        producer = aiokafka.AIOKafkaProducer(**common, enable_idempotence=True)
        consumer = aiokafka.AIOKafkaConsumer(**common, **group)
        return AsyncioJobs(producer, consumer, aiokafka.TopicPartition, topic, width)
    common["wire_protocol"] = client
    ours = duolog.Producer(**common), duolog.Consumer(**common, **group)
    return AsyncioJobs(*ours, duolog.TopicPartition, topic, width)


async def measure(client: str, address: str) -> Figures:
    """Return the rate of each job. `client` is another library, or a `wire_protocol` of ours."""
    topic = f"bench-{uuid.uuid4().hex[:12]}"
    async with duolog.Admin(bootstrap_servers=address) as admin:
        await admin.create_topics([duolog.NewTopic(topic, PARTITIONS_COUNT, 1)])
        jobs = _jobs_of(client, address, topic, PARTITIONS_COUNT)
        await jobs.start()
        try:
            found = await _run(jobs)
            stored = await admin.list_consumer_group_offsets(topic)
        finally:
            await jobs.stop()
        offsets = [each.offset for each in stored.values()]
        _demand(offsets == [STEPS_COUNT] * PARTITIONS_COUNT, f"the committed offsets {offsets}")
        await admin.delete_topics([topic])

        # All runs share this topic, because its deletion would keep the broker busy in the next.
        if _WIDE_TOPIC not in await admin.list_topics():
            await admin.create_topics([duolog.NewTopic(_WIDE_TOPIC, WIDE_COUNT, 1)])
        found["wide_round_trip"] = await _run_wide(
            _jobs_of(client, address, _WIDE_TOPIC, WIDE_COUNT)
        )
        await admin.delete_records({duolog.TopicPartition(_WIDE_TOPIC, 0): -1})
    return found


async def _run_wide(jobs: AsyncioJobs | ConfluentJobs) -> float:
    """Return the round trips per second. Their number is not fixed, as clients differ widely."""

    async def round_trip() -> None:
        await jobs.send_one()
        await jobs.receive_one()

    await jobs.start()
    try:
        await jobs.read_from_start()
        await _rate(round_trip, 50)  # until each partition has its position
        start, steps_count = time.perf_counter(), 0
        while (elapsed_s := time.perf_counter() - start) < _WIDE_S:
            await round_trip()
            steps_count += 1
    finally:
        await jobs.stop()
    return steps_count / elapsed_s


async def _run(jobs: AsyncioJobs | ConfluentJobs) -> Figures:
    offsets = count()

    async def round_trip() -> None:
        await jobs.send_one()
        await jobs.receive_one()

    async def commit() -> None:
        await jobs.commit(next(offsets))

    found = {"keyed": await _rate(jobs.send_burst, RECORDS_COUNT // _BURST_COUNT, _BURST_COUNT)}
    await jobs.read_from_start()
    found["iterate"] = await _rate(jobs.iterate, 1, RECORDS_COUNT)
    await round_trip()  # waits for the fetch that has found the end
    found["round_trip"] = await _rate(round_trip, STEPS_COUNT)
    await commit()  # finds the coordinator
    found["commit"] = await _rate(commit, STEPS_COUNT)
    jobs.set_paused(True)
    found["single"] = await _rate(jobs.send_one, STEPS_COUNT)
    jobs.set_paused(False)
    for _ in range(STEPS_COUNT):
        await jobs.receive_one()
    return found
