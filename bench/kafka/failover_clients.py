"""The clients of `failover`, with their default settings.

Each is a context manager that yields a `Step`. A producer's step sends a record and waits for its
acknowledgement. A member's step receives the next record and commits its offset.
"""

import argparse
import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import aiokafka
import confluent_kafka
from tests.harness.clusters import send_to_all
from tests.harness.processes import NoFigureError, Process

import duolog

TIMEOUT_S: Final = 60
Step = Callable[[], object]


class Setting(NamedTuple):
    """The cluster, the topic and the group of a client."""

    bootstrap: str
    topic: str
    partitions: int
    group: str | None
    """None for a producer."""
    directory: Path
    arguments: argparse.Namespace


Client = Callable[[Setting], AbstractContextManager[Step]]


@contextmanager
def _in_thread(new: Callable[[], Any], step: Callable[[Any], Any]) -> Iterator[Step]:
    """Run an asyncio client in a thread, so that it also works between its steps."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()

    def call(work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, loop).result(TIMEOUT_S)

    async def start() -> Any:
        return await new().__aenter__()

    try:
        client = call(start())
        yield lambda: call(step(client))
        call(client.__aexit__(None, None, None))
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def native(at: Setting) -> AbstractContextManager[Step]:
    """Use duolog's producer. A step sends a record to each partition."""
    return _in_thread(
        lambda: duolog.Producer(bootstrap_servers=at.bootstrap),
        lambda producer: send_to_all(producer, [at.topic], at.partitions),
    )


def with_aiokafka(at: Setting) -> AbstractContextManager[Step]:
    """Use aiokafka."""

    async def receive(consumer: Any) -> None:
        await consumer.getone()
        await consumer.commit()

    settings = {"bootstrap_servers": at.bootstrap}
    if at.group is None:
        return _in_thread(
            lambda: aiokafka.AIOKafkaProducer(enable_idempotence=True, **settings),
            lambda producer: producer.send_and_wait(at.topic, b"x"),
        )
    settings |= {"group_id": at.group, "auto_offset_reset": "earliest"}
    return _in_thread(lambda: aiokafka.AIOKafkaConsumer(at.topic, **settings), receive)


@contextmanager
def with_librdkafka(at: Setting) -> Iterator[Step]:
    """Use confluent-kafka."""
    settings: dict[str, Any] = {"bootstrap.servers": at.bootstrap, "log_level": 0}
    if at.group is None:
        producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})

        def send() -> None:
            errors: list[object] = []
            producer.produce(at.topic, b"x", on_delivery=lambda error, _: errors.append(error))
            if producer.flush(TIMEOUT_S) or errors != [None]:
                raise NoFigureError(f"a record was not acknowledged: {errors}")

        yield send
        producer.close()
        return
    settings |= {"group.id": at.group, "auto.offset.reset": "earliest"}
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.subscribe([at.topic])

        def receive() -> None:
            message = consumer.poll(TIMEOUT_S)
            if message is None or message.error():
                raise NoFigureError(f"no record arrived: {message and message.error()}")
            consumer.commit(message=message, asynchronous=False)

        yield receive


@contextmanager
def with_java(at: Setting) -> Iterator[Step]:
    """Use Kafka's Java clients."""
    command = [at.arguments.java, "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    command += [
        "-cp",
        f"{at.arguments.kafka_libs}/*",
        str(Path(__file__).with_name("Failover.java")),
    ]
    command += [at.bootstrap, at.topic, *([] if at.group is None else [at.group])]
    with Process(command, at.directory / f"{at.topic}.log", speaks=True, listens=True) as java:
        yield lambda: java.ask("1")


CLIENTS: Final[dict[str, Client]] = {
    "duolog": native,
    "librdkafka": with_librdkafka,
    "aiokafka": with_aiokafka,
    "Java": with_java,
}
