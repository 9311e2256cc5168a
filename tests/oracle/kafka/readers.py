"""Read partition 0 of a topic with real consumers, up to the record with the value LAST."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import closing

import aiokafka
import confluent_kafka
import kafka

LAST = b"last"
READ_SECONDS = 30


def _options(address: str, isolation: str) -> dict:
    return {
        "bootstrap_servers": address,
        "isolation_level": isolation,
        "auto_offset_reset": "earliest",
    }


def _aiokafka(address: str, topic: str, isolation: str) -> Iterator[list]:
    async def start() -> aiokafka.AIOKafkaConsumer:
        consumer = aiokafka.AIOKafkaConsumer(topic, **_options(address, isolation))
        await consumer.start()
        return consumer

    with asyncio.Runner() as runner:
        consumer = runner.run(start())
        try:
            while True:
                found = runner.run(consumer.getmany(timeout_ms=200)).values()
                yield [(each.offset, each.key, each.value) for part in found for each in part]
        finally:
            runner.run(consumer.stop())


def _kafka_python(address: str, topic: str, isolation: str) -> Iterator[list]:
    with closing(kafka.KafkaConsumer(**_options(address, isolation))) as consumer:
        consumer.assign([kafka.TopicPartition(topic, 0)])
        while True:
            found = consumer.poll(200).values()
            yield [(each.offset, each.key, each.value) for part in found for each in part]


def _librdkafka(address: str, topic: str, isolation: str) -> Iterator[list]:
    options = {name.replace("_", "."): each for name, each in _options(address, isolation).items()}
    options |= {"group.id": topic, "enable.auto.commit": False, "check.crcs": True, "log_level": 0}
    with closing(confluent_kafka.Consumer(options)) as consumer:
        consumer.assign(
            [confluent_kafka.TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)]
        )
        while True:
            found = consumer.consume(100, 0.1)
            yield [(each.offset(), each.key(), each.value()) for each in found]


READERS = {"aiokafka": _aiokafka, "kafka-python": _kafka_python, "librdkafka": _librdkafka}


def read(port: int, client: str, topic: str, isolation: str) -> dict:
    """Return the outcome and the records. This function blocks."""
    records, deadline = [], time.monotonic() + READ_SECONDS
    try:
        with closing(READERS[client](f"127.0.0.1:{port}", topic, isolation)) as polls:
            while not records or records[-1][2] != LAST:
                if time.monotonic() > deadline:
                    return {"outcome": "consumer stuck"}
                records += next(polls)
    except Exception as error:
        return {"outcome": f"consumer raised {type(error).__name__}"}
    return {"outcome": "answered", "records": {each[0]: each[1:] for each in records}}
