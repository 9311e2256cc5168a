"""A producer and consumer groups that move between clusters, and record what they see."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from .programs import WAIT_SECONDS, require

TOPIC = "orders"
PARTITIONS = 3
RECORDS_PER_SECOND = 500
QUIET = {"log_level": 0}


@contextmanager
def _in_thread(work: Callable[[threading.Event], None]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(work, stop)
        try:
            yield
        finally:
            stop.set()
            done.result()


class Orders:
    """Writes increasing numbers; a number's partition is its remainder."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self.flush_seconds = WAIT_SECONDS
        """Maximum wait for the last acknowledgements."""
        self._numbers = itertools.count()

    def write_history(self, servers: str, count: int) -> None:
        """Write an aborted transaction, so that offsets differ in a copy, and then records."""
        producer = Producer({"bootstrap.servers": servers, "transactional.id": "history", **QUIET})
        producer.init_transactions(WAIT_SECONDS)
        producer.begin_transaction()
        for number in range(-300, 0):
            producer.produce(TOPIC, b"%d" % number, partition=number % PARTITIONS)
        producer.flush(WAIT_SECONDS)
        producer.abort_transaction(WAIT_SECONDS)
        producer.begin_transaction()
        self._send(producer, count)
        producer.commit_transaction(WAIT_SECONDS)

    def writing(self, servers: str) -> AbstractContextManager[None]:
        def work(stop: threading.Event) -> None:
            producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, **QUIET})
            while not stop.wait(0.02):
                self._send(producer, RECORDS_PER_SECOND // 50)
                producer.poll(0)
            producer.flush(self.flush_seconds)
            producer.purge()

        return _in_thread(work)

    def _send(self, producer: Producer, count: int) -> None:
        def delivered(error, message) -> None:
            if error is None:
                self.acknowledged.add(int(message.value()))

        for number in itertools.islice(self._numbers, count):
            partition = number % PARTITIONS
            producer.produce(TOPIC, b"%d" % number, partition=partition, on_delivery=delivered)


class Group:
    """A group with one member."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.seen: Counter[int] = Counter()
        self._newest = [-1] * PARTITIONS

    @property
    def repeated_count(self) -> int:
        return self.seen.total() - len(self.seen)

    def reading(self, servers: str, reset: str = "error") -> AbstractContextManager[None]:
        """Read during the block. By default, a partition without a committed offset is an error."""

        def work(stop: threading.Event) -> None:
            settings = {
                "bootstrap.servers": servers,
                "group.id": self.name,
                "auto.offset.reset": reset,
                "auto.commit.interval.ms": 1000,
                "session.timeout.ms": 10_000,
            }
            with closing(Consumer(settings | QUIET)) as consumer:
                consumer.subscribe([TOPIC])
                while not stop.is_set():
                    for message in consumer.consume(1000, 0.05):
                        require(not message.error(), f"{self.name}: {message.error()}")
                        self._note(int(message.value()), message.partition())

        return _in_thread(work)

    def _note(self, number: int, partition: int) -> None:
        require(number >= 0, f"{self.name} has read a record of an aborted transaction")
        require(number % PARTITIONS == partition, f"record {number} is in partition {partition}")
        if number not in self.seen:
            require(number > self._newest[partition], f"{self.name}: {number} is out of order")
            self._newest[partition] = number
        self.seen[number] += 1


def committed_offsets(admin: AdminClient, group: Group) -> dict[int, int]:
    asked = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group.name)])
    found = asked[group.name].result().topic_partitions
    return {each.partition: each.offset for each in found if each.offset >= 0}


def end_offsets(admin: AdminClient) -> dict[int, int]:
    wanted = {TopicPartition(TOPIC, each): OffsetSpec.latest() for each in range(PARTITIONS)}
    return {key.partition: each.result().offset for key, each in admin.list_offsets(wanted).items()}
