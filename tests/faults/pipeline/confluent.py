"""The program of the pipeline with confluent-kafka.

librdkafka 2.16 can hang in `send_offsets_to_transaction`, if it has removed the broker
that it knows as the group's coordinator (https://github.com/confluentinc/librdkafka/issues/5511).
It removes brokers when all of them are unreachable, which `metadata.recovery.strategy` prevents.
It also removes a broker that is missing in the metadata; then this program asks for a restart.
"""

import itertools
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from . import (
    ABORT_EVERY,
    FENCED_STATUS,
    GROUP,
    HEARTBEAT_INTERVAL_MS,
    INPUT,
    OUTPUT,
    SESSION_TIMEOUT_MS,
    STUCK_STATUS,
    TRANSACTION_TIMEOUT_MS,
    WORK_SECONDS,
    transform,
)

pause = threading.Event().wait


def retry(call: Callable[..., None], *arguments: Any) -> None:
    """Repeat a call while its error is retriable."""
    while True:
        try:
            return call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            print(error, file=sys.stderr)


def send_offsets(producer: Producer, offsets: list[TopicPartition], consumer: Consumer) -> None:
    """Send offsets, or end the process. The hanging call ignores its own timeout."""
    watchdog = threading.Timer(1.5 * TRANSACTION_TIMEOUT_MS / 1000, os._exit, [STUCK_STATUS])
    watchdog.start()
    try:
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
    finally:
        watchdog.cancel()


def main(servers: str, transactional_id: str) -> None:
    common = {"bootstrap.servers": servers, "reconnect.backoff.max.ms": 200, "log_level": 2}
    producer = Producer(
        {
            **common,
            "metadata.recovery.strategy": "none",
            "transactional.id": transactional_id,
            "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
        }
    )
    retry(producer.init_transactions)
    consumer = Consumer(
        {
            **common,
            "group.id": GROUP,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            "session.timeout.ms": SESSION_TIMEOUT_MS,
            "heartbeat.interval.ms": HEARTBEAT_INTERVAL_MS,
        }
    )
    batch: list[Message] = []
    consumer.subscribe([INPUT], on_revoke=lambda *_: batch.clear())
    for number in itertools.count():
        batch.clear()
        while (message := consumer.poll(0 if batch else 1)) is not None or not batch:
            if message is not None and message.error():
                print(message.error(), file=sys.stderr)
            elif message is not None:
                batch.append(message)
        ends = {each.partition(): each.offset() + 1 for each in batch}
        offsets = [TopicPartition(INPUT, *each) for each in ends.items()]
        producer.begin_transaction()
        try:
            for each in batch:
                value = transform(each.value(), transactional_id)
                producer.produce(OUTPUT, value, partition=each.partition())
            pause(WORK_SECONDS)
            retry(send_offsets, producer, offsets, consumer)
            pause(WORK_SECONDS)
            if number % ABORT_EVERY:
                retry(producer.commit_transaction)
                continue
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            print(error, file=sys.stderr)
        # An abort would drop batches that may be stored, and librdkafka reuses their sequences.
        producer.flush()
        retry(producer.abort_transaction)
        for start in {each.partition(): each.offset() for each in reversed(batch)}.items():
            consumer.seek(TopicPartition(INPUT, *start))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except KafkaException as failure:
        if failure.args[0].code() != KafkaError._FENCED:
            raise
        os._exit(FENCED_STATUS)
