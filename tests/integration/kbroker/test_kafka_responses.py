"""Responses in Kafka's protocol with the same details as from Apache Kafka 3.9."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.broker.admin_messages import ConfigSource
from duolog_protocol.error_codes import KafkaErrorCode
from tests.unit.kbroker.network.kafka_support import Client, produce
from tests.unit.protocol.kafka.oracle import Codec

from .support import connection, create

FAR_AHEAD_MS = 1 << 50


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with Cluster() as cluster, connection(cluster) as found:
        yield found


async def test_a_created_topic_is_described(client: Client) -> None:
    for validate_only in (True, False):
        made = await create(client, "t", validate_only=validate_only, retention_ms="5000")
        assert (made["ErrorCode"], made["NumPartitions"], made["ReplicationFactor"]) == (0, 3, 1)
        assert (made["TopicId"] == bytes(16)) == validate_only
        configs = {each["Name"]: each for each in made["Configs"]}
        assert configs["retention.ms"] == {
            "Name": "retention.ms",
            "Value": "5000",
            "ReadOnly": False,
            "ConfigSource": ConfigSource.TOPIC_CONFIG,
            "IsSensitive": False,
        }
        assert configs["segment.ms"]["Value"] == "604800000"
        assert configs["segment.ms"]["ConfigSource"] == ConfigSource.DEFAULT_CONFIG
    again = await create(client, "t", version=5)
    assert again["ErrorCode"] == KafkaErrorCode.TOPIC_ALREADY_EXISTS
    assert (again["NumPartitions"], again["ReplicationFactor"], again["Configs"]) == (-1, -1, [])


async def refusal(client: Client, topic: str, *records: tuple[int, bytes | None]) -> dict[str, Any]:
    """The result of a batch with the given timestamps and keys."""
    builder = BatchBuilder()
    for timestamp, key in records:
        builder.append(timestamp, key, b"value")
    body = produce(b"", topic=topic)
    body["TopicData"][0]["PartitionData"][0]["Records"] = builder.build()
    found = await client.ask(Codec(0, 8), body)
    (partition,) = found["Responses"][0]["PartitionResponses"]
    return partition  # type: ignore[no-any-return]


async def test_a_refused_batch_names_its_invalid_records(client: Client) -> None:
    await create(client, "c", cleanup_policy="compact", message_timestamp_after_max_ms="1000")
    found = await refusal(client, "c", (5, b"key"), (5, None), (5, b"key"), (5, None))
    assert found["ErrorCode"] == KafkaErrorCode.INVALID_RECORD
    assert [each["BatchIndex"] for each in found["RecordErrors"]] == [1, 3]
    assert "without key" in found["RecordErrors"][0]["BatchIndexErrorMessage"]
    assert "without key" in found["ErrorMessage"]
    found = await refusal(client, "c", (5, None), (FAR_AHEAD_MS, b"key"))
    assert found["ErrorCode"] == KafkaErrorCode.INVALID_TIMESTAMP
    assert [each["BatchIndex"] for each in found["RecordErrors"]] == [0, 1]
    assert str(FAR_AHEAD_MS) in found["RecordErrors"][1]["BatchIndexErrorMessage"]
    found = await refusal(client, "c", (5, b"key"))
    assert (found["ErrorCode"], found["RecordErrors"], found["ErrorMessage"]) == (0, [], None)


async def fetch_error(client: Client, topic: str, version: int) -> int:
    partition = {"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1000}
    body = {
        "ReplicaId": -1,
        "MaxWaitMs": 0,
        "MinBytes": 0,
        "MaxBytes": 1000,
        "Topics": [{"Topic": topic, "Partitions": [partition]}],
    }
    if version >= 4:
        body["IsolationLevel"] = 0
    found = await client.ask(Codec(1, version), body)
    code: int = found["Responses"][0]["Partitions"][0]["ErrorCode"]
    return code


async def test_a_topic_can_refuse_old_consumers(client: Client) -> None:
    await create(client, "t")
    await create(client, "new", message_downconversion_enable="false")
    await create(client, "zstd", compression_type="zstd")
    found = {
        topic: [await fetch_error(client, topic, version) for version in (3, 4)]
        for topic in ("t", "new", "zstd")
    }
    zstd = KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert found == {
        "t": [0, 0],
        "new": [KafkaErrorCode.UNSUPPORTED_VERSION, 0],
        "zstd": [zstd, 0],
    }


async def test_repeated_lookups_of_a_partition_are_refused(client: Client) -> None:
    await create(client, "t")
    partitions = [{"PartitionIndex": index, "Timestamp": -1} for index in (0, 1, 0)]
    body = {"ReplicaId": -1, "Topics": [{"Name": "t", "Partitions": partitions}]}
    found = (await client.ask(Codec(2, 1), body))["Topics"][0]["Partitions"]
    refused = KafkaErrorCode.INVALID_REQUEST
    assert [each["ErrorCode"] for each in found] == [refused, 0, refused]


async def test_a_repeated_resource_is_described_again_in_order(client: Client) -> None:
    await create(client, "t")
    resources = [
        {"ResourceType": 2, "ResourceName": name, "ConfigurationKeys": None}
        for name in ("t", "u", "t", "t")
    ]
    body = {"Resources": resources, "IncludeSynonyms": False}
    found = (await client.ask(Codec(32, 1), body))["Results"]
    assert [each["ResourceName"] for each in found] == ["t", "u", "t", "t"]


async def test_the_last_accepted_one_of_pipelined_commits_counts(client: Client) -> None:
    await create(client, "t")
    await client.ask(Codec(10, 0), {"Key": "g"})
    for offset, generation in ((30, -1), (40, 7), (20, -1), (10, 7)):
        partition = {"PartitionIndex": 0, "CommittedOffset": offset, "CommittedMetadata": ""}
        member = {"GenerationIdOrMemberEpoch": generation, "MemberId": "", "RetentionTimeMs": -1}
        topics = [{"Name": "t", "Partitions": [partition]}]
        client.send(Codec(8, 2), {"GroupId": "g", "Topics": topics} | member)
    client.send(Codec(9, 1), {"GroupId": "g", "Topics": [{"Name": "t", "PartitionIndexes": [0]}]})

    *commits, fetched = [each["Topics"][0]["Partitions"][0] for each in await client.responses()]
    assert [each["ErrorCode"] != 0 for each in commits] == [False, True, False, True]
    assert fetched["CommittedOffset"] == 20
