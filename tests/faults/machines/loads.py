"""Kafka's clients under a steady load. Each one runs in a thread, and records its longest wait."""

import threading
import time
from collections import Counter
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.compat.kafka.clients import JAVA_4, java_program
from tests.harness.waits import poll

from .servers import BOOTSTRAP_SERVERS

TOPICS = ORDERS, PAYMENTS, CLICKS = "orders", "payments", "clicks"
PARTITIONS = 6
_VALUE = bytes(2_000)
_PAUSE_S = 0.1
_CREATION_S = 15
_INTERRUPTED = ("BROKER_NOT_AVAILABLE", "REQUEST_TIMED_OUT", "_DESTROY_BROKER")
"""librdkafka reports the last one if the broker that it waits for disappears from the metadata."""


def java_command():
    """Build the Java producer, which needs the network at its first use."""
    return java_program(
        "machines", "kafka-clients", JAVA_4, Path(__file__).with_name("Steady.java")
    )


class Loads:
    """A producer, a transactional producer, and a group that reads the records of both."""

    def __init__(self, settings):
        self._settings = {"bootstrap.servers": BOOTSTRAP_SERVERS, "log_level": 0} | settings
        self.longest_s = {}
        self.errors = []
        self.stop_writing = threading.Event()
        self.stop_reading = threading.Event()
        self.acknowledged = set()
        self._read = {}
        """Key by topic, partition and offset. A group may read one offset twice."""

    def _record_wait(self, name, began):
        self.longest_s[name] = max(self.longest_s.get(name, 0), time.monotonic() - began)

    @property
    def unread_count(self):
        return len(self.acknowledged - set(self._read.values()))

    @property
    def surplus_count(self):
        """Number of records that are stored twice, or were never acknowledged."""
        return (Counter(self._read.values()) - Counter(self.acknowledged)).total()

    def produce(self):
        def on_delivery(error, message):
            if error:
                self.errors.append(f"a record has failed: {error}")
            else:
                self.acknowledged.add(message.key())
                self._record_wait("write", float(message.key().split()[0]))

        producer = Producer(self._settings | {"enable.idempotence": True})
        while not self.stop_writing.wait(_PAUSE_S):
            for number, key in enumerate(_new_keys(ORDERS)):
                producer.produce(ORDERS, _VALUE, key, number, on_delivery)
            producer.poll(0)
        assert producer.flush(120) == 0

    def use_new_topic(self):
        """Create a topic, and write one record to each of its partitions."""
        admin, producer = AdminClient(self._settings), Producer(self._settings)
        _create_topic(admin, "new")
        began, errors = time.monotonic(), []
        for number in range(PARTITIONS):
            producer.produce("new", _VALUE, None, number, lambda error, _: errors.append(error))
        assert producer.flush(120) == 0
        self.errors += map(str, filter(None, errors))
        self._record_wait("write to a new topic", began)

    def transact(self):
        # On a thin link, a transaction waits until the repair. The check measures that wait.
        own = {"transactional.id": PAYMENTS, "transaction.timeout.ms": 300_000}
        producer = Producer(self._settings | own)
        producer.init_transactions(60)
        began = time.monotonic()
        while not self.stop_writing.wait(5 * _PAUSE_S):
            keys = _new_keys(PAYMENTS)
            producer.begin_transaction()
            for number, key in enumerate(keys):
                producer.produce(PAYMENTS, b"paid", key, number)
            try:
                producer.commit_transaction(300)
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                producer.abort_transaction(300)
            else:
                self.acknowledged.update(keys)
                self._record_wait("transaction", began)
                began = time.monotonic()

    def consume(self):
        committed_at = time.monotonic()

        def on_commit(error, _offsets):
            nonlocal committed_at
            if not error:
                self._record_wait("commit", committed_at)
                committed_at = time.monotonic()

        own = {"group.id": "readers", "auto.offset.reset": "earliest", "on_commit": on_commit}
        consumer = Consumer(self._settings | own)
        consumer.subscribe([ORDERS, PAYMENTS])
        while not self.stop_reading.is_set():
            for each in consumer.consume(500, _PAUSE_S):
                place = each.topic(), each.partition(), each.offset()
                if not each.error() and place not in self._read:
                    self._read[place] = each.key()
                    self._record_wait("read", float(each.key().split()[0]))
        consumer.close()


def _create_topic(admin, name):
    """Create a topic, and retry if a failover interrupts the request, as the manual advises."""
    errors = []

    def is_created():
        try:
            admin.create_topics([NewTopic(name, PARTITIONS, 3)])[name].result()
        except KafkaException as failure:
            error = failure.args[0]
            if errors and error.name() == "TOPIC_ALREADY_EXISTS":
                return True
            if error.name() not in _INTERRUPTED:
                raise
            errors.append(error)
            return False
        return True

    poll(is_created, _CREATION_S, lambda: TimeoutError(errors), pause_s=1)


def _new_keys(topic):
    """Return a unique key for each partition, which begins with the present time."""
    return [f"{time.monotonic()} {topic} {number}".encode() for number in range(PARTITIONS)]
