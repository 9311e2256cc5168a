"""The share consumers of Java, confluent-kafka and duolog behind one interface."""

import asyncio
import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import confluent_kafka

import duolog
from tests.harness.downloads import java_class_path, kafka_jars
from tests.harness.originals import JAVA, QUICK_JAVA

from .servers import CURRENT


class Delivered(NamedTuple):
    partition: int
    offset: int
    delivery_count: int


class Member(Protocol):
    async def start(self, settings: dict[str, Any]) -> None:
        """Subscribe to the topic that has the name of the group."""

    async def poll(self, outcome: str) -> list[Delivered]:
        """Wait briefly for records, and give them the outcome unless it is empty."""

    async def commit(self) -> int:
        """Return the number of partitions whose acknowledgements failed."""

    async def commit_later(self) -> None:
        """Commit without waiting for the result."""

    async def close(self) -> None:
        """Leave the group."""


def start_java(stack: ExitStack) -> subprocess.Popen:
    """Start a process for `JavaMember`s, which must take turns."""
    source = Path(__file__).with_name("ShareMembers.java")
    class_path = java_class_path("share-members", kafka_jars(CURRENT), source)
    command = [JAVA, *QUICK_JAVA, "-cp", class_path, "ShareMembers"]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


class JavaMember:
    def __init__(self, process: subprocess.Popen) -> None:
        self._process = process

    async def _call(self, *words: str) -> Any:
        print(id(self), *words, file=self._process.stdin, flush=True)
        return json.loads(await asyncio.to_thread(self._process.stdout.readline))

    async def start(self, settings: dict[str, Any]) -> None:
        await self._call("start", *[f"{name}={value}" for name, value in settings.items()])

    async def poll(self, outcome: str) -> list[Delivered]:
        return [Delivered(*fields) for fields in await self._call("poll", outcome.upper())]

    async def commit(self) -> int:
        return await self._call("commit")

    async def commit_later(self) -> None:
        await self._call("commit-later")

    async def close(self) -> None:
        await self._call("close")


class ConfluentMember:
    async def start(self, settings: dict[str, Any]) -> None:
        self._consumer = confluent_kafka.ShareConsumer(settings | {"log_level": 0})
        self._consumer.subscribe([settings["group.id"]])

    async def poll(self, outcome: str) -> list[Delivered]:
        deliveries = []
        for record in await asyncio.to_thread(self._consumer.poll, 0.2):
            fields = record.partition(), record.offset(), record.delivery_count()
            deliveries.append(Delivered(*fields))
            if outcome:
                self._consumer.acknowledge(record, confluent_kafka.AcknowledgeType[outcome.upper()])
        return deliveries

    async def commit(self) -> int:
        errors = await asyncio.to_thread(self._consumer.commit_sync, 30)
        return sum(map(bool, errors.values()))

    async def commit_later(self) -> None:
        self._consumer.commit_async()

    async def close(self) -> None:
        await asyncio.to_thread(self._consumer.close)


class DuologMember:
    async def start(self, settings: dict[str, Any]) -> None:
        options = {name.replace(".", "_"): value for name, value in settings.items()}
        self._consumer = duolog.ShareConsumer(settings["group.id"], **options)
        await self._consumer.start()

    async def poll(self, outcome: str) -> list[Delivered]:
        deliveries = []
        for record in await self._consumer.poll(200):
            deliveries.append(Delivered(record.partition, record.offset, record.delivery_count))
            if outcome:
                self._consumer.acknowledge(record, outcome)
        return deliveries

    async def commit(self) -> int:
        return len(await self._consumer.commit())

    async def commit_later(self) -> None:
        """This client has no such call; its next poll sends the acknowledgements."""

    async def close(self) -> None:
        await self._consumer.stop()
