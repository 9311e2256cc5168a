"""Requests and responses that pass through the codec of Kafka's protocol."""

from typing import Any

from duolog_protocol.broker import broker_messages as broker
from duolog_protocol.kafka.codec import KafkaCodec

from .oracle import Codec

TOPIC_ID = "AAAAAAAAAAAAAAAAAAAABw"
RAW_ID = (7).to_bytes(16, "big")


def read(codec: KafkaCodec, key: int, version: int, body: dict[str, Any]) -> Any:
    frame = Codec(key, version).request(11, "test", body)
    return codec.read((frame, 0, len(frame)))


def reply(key: int, version: int, pieces: list[Any]) -> dict[str, Any]:
    correlation_id, body = Codec(key, version).response(b"".join(pieces))
    assert correlation_id == 11
    return body


def fetch_body(*topics: dict[str, Any], **changes: Any) -> dict[str, Any]:
    partition = {"Partition": 0, "CurrentLeaderEpoch": -1, "FetchOffset": 3}
    partition |= {"LastFetchedEpoch": -1, "LogStartOffset": -1, "PartitionMaxBytes": 100}
    body = {"ReplicaId": -1, "MaxWaitMs": 5, "MinBytes": 1, "MaxBytes": 1000, "IsolationLevel": 0}
    body |= {"SessionId": 0, "SessionEpoch": 0, "ForgottenTopicsData": [], "RackId": ""}
    body["Topics"] = [{**topic, "Partitions": [partition]} for topic in topics]
    return body | changes


def fetched(topic: str, error_code: int, records: bytes) -> broker.FetchPartitionResponse:
    return broker.FetchPartitionResponse(
        topic, 0, error_code, 9, 9, 0, (), -1, None, -1, -1, records
    )
