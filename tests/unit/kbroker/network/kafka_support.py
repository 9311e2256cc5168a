"""A raw connection to a broker in Kafka's protocol, and common requests."""

import asyncio
from typing import Any

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.record_decoding import decode_records
from tests.unit.kbroker.replication.replica_support import encode
from tests.unit.protocol.kafka.oracle import Codec

from .connections_support import ServedBroker

PRODUCE, FETCH, METADATA, API_VERSIONS = Codec(0, 9), Codec(1, 4), Codec(3, 9), Codec(18, 3)
OPENED: list[asyncio.StreamWriter] = []
"""Connections of the running test."""
HELLO = {"ClientSoftwareName": "test", "ClientSoftwareVersion": "1"}


class Client:
    """One connection that may send several requests before it reads a response."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.expected: list[Codec] = []

    def send(self, codec: Codec, body: dict[str, Any], *, is_answered: bool = True) -> None:
        frame = codec.request(len(self.expected), "client", body)
        self.writer.write(len(frame).to_bytes(4, "big") + frame)
        if is_answered:
            self.expected.append(codec)

    async def responses(self) -> list[dict[str, Any]]:
        found = []
        for number, codec in enumerate(self.expected):
            size = await self.reader.readexactly(4)
            frame = size + await self.reader.readexactly(int.from_bytes(size, "big"))
            correlation_id, body = codec.response(frame)
            assert correlation_id == number
            found.append(body)
        self.expected.clear()
        return found

    async def ask(self, codec: Codec, body: dict[str, Any]) -> dict[str, Any]:
        self.send(codec, body)
        (found,) = await self.responses()
        return found


async def connect(world: ServedBroker) -> Client:
    client = Client(*await asyncio.open_connection("127.0.0.1", world.port))
    OPENED.append(client.writer)
    topics = [{"Name": "t"}]
    found = await client.ask(METADATA, metadata(topics))
    assert [each["Name"] for each in found["Topics"]] == ["t"]
    return client


def metadata(topics: list[dict[str, Any]] | None) -> dict[str, Any]:
    return {
        "Topics": topics,
        "AllowAutoTopicCreation": True,
        "IncludeClusterAuthorizedOperations": False,
        "IncludeTopicAuthorizedOperations": False,
    }


def produce(value: bytes, acks: int = -1, topic: str = "t") -> dict[str, Any]:
    partition = {"Index": 0, "Records": encode(value)}
    return {
        "TransactionalId": None,
        "Acks": acks,
        "TimeoutMs": 10_000,
        "TopicData": [{"Name": topic, "PartitionData": [partition]}],
    }


def fetch(offset: int, wait_ms: int = 10_000) -> dict[str, Any]:
    partition = {"Partition": 0, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}
    return {
        "ReplicaId": -1,
        "MaxWaitMs": wait_ms,
        "MinBytes": 1,
        "MaxBytes": 1 << 20,
        "IsolationLevel": 0,
        "Topics": [{"Topic": "t", "Partitions": [partition]}],
    }


def values(response: dict[str, Any]) -> list[bytes | None]:
    data = response["Responses"][0]["Partitions"][0]["Records"]
    return [
        record.value
        for position, _ in iter_headers(data)
        for record in decode_records(data, position)
    ]
