"""Administration of partitions, leaders, logs and the cluster, through a broker's port."""

import asyncio
import json
from base64 import urlsafe_b64decode
from collections.abc import AsyncIterator

import pytest

from duolog import Producer
from duolog.zk import ZkClient
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.broker import cluster_messages as moves
from duolog_protocol.broker.admin_messages import (
    ALTER_REASSIGNMENTS,
    AlterReassignmentsRequest,
    NewReplicas,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import NotControllerError
from kbroker.metadata import znodes
from tests.harness.waits import until
from tests.unit.kbroker.apis.admin_support import LONG_MS, AdminClient, admin_client
from tests.unit.kbroker.network.kafka_support import Client
from tests.unit.protocol.kafka.oracle import Codec


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with asyncio.timeout(60), Cluster(brokers=2) as found:
        yield found


@pytest.fixture
async def client(cluster: Cluster) -> AsyncIterator[AdminClient]:
    """A client of the controller."""
    async with admin_client(cluster.brokers[0].port) as found:
        yield found


async def grow(
    client: AdminClient, *topics: admin.NewPartitions, validate_only: bool = False
) -> list[int]:
    request = admin.CreatePartitionsRequest(topics, LONG_MS, validate_only)
    response = await client.ask(admin.CREATE_PARTITIONS, request)
    return [each.error_code for each in response.topics]


async def partitions_of(client: AdminClient, topic: str) -> list[kb.PartitionMetadata]:
    response = await client.ask(kb.METADATA, kb.MetadataRequest((topic,), False, False))
    return list(response.partitions)


async def test_a_topic_grows_and_both_brokers_lead_its_new_partitions(
    cluster: Cluster, client: AdminClient
) -> None:
    assert (await client.create("t")).error_code == 0
    assert await grow(client, admin.NewPartitions("t", 4, None), validate_only=True) == [0]
    assert len(await partitions_of(client, "t")) == 1
    assert await grow(client, admin.NewPartitions("t", 4, None)) == [0]
    leaders = [each.leader_id for each in await partitions_of(client, "t")]
    assert sorted(leaders) == [1001, 1001, 1002, 1002]
    other = cluster.brokers[1].server.replicas
    await until(lambda: other.led_count == 2)


async def test_each_topic_of_a_request_has_its_own_error(client: AdminClient) -> None:
    for name in ("a", "b", "twice"):
        assert (await client.create(name)).error_code == 0
    assert await grow(
        client,
        admin.NewPartitions("a", 1, None),
        admin.NewPartitions("b", 2, (admin.NewPartitionReplicas((1002, 1001)),)),
        admin.NewPartitions("missing", 2, None),
        admin.NewPartitions("twice", 2, None),
        admin.NewPartitions("twice", 3, None),
    ) == [
        KafkaErrorCode.INVALID_PARTITIONS,
        0,
        KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        KafkaErrorCode.INVALID_REQUEST,
    ]
    assert (await partitions_of(client, "b"))[1].leader_id == 1002


async def test_a_topic_does_not_grow_while_its_replicas_move(
    cluster: Cluster, client: AdminClient
) -> None:
    assert (await client.create("t")).error_code == 0
    async with ZkClient(cluster.zookeeper) as zk:
        data, _ = await zk.get(znodes.topic_path("t"))
        moving = json.loads(data or b"") | {"adding_replicas": {"0": [1002]}}
        await zk.set(znodes.topic_path("t"), json.dumps(moving).encode())
    code = KafkaErrorCode.REASSIGNMENT_IN_PROGRESS
    assert await grow(client, admin.NewPartitions("t", 2, None)) == [code]


async def test_only_the_controller_changes_partitions(cluster: Cluster) -> None:
    async with admin_client(cluster.brokers[1].port) as client:
        with pytest.raises(
            NotControllerError,
            match="this broker is not the controller: send the request to broker 1001",
        ):
            await grow(client, admin.NewPartitions("t", 2, None))


async def test_elections_that_are_not_needed_are_reported_if_they_were_named(
    client: AdminClient,
) -> None:
    assert (await client.create("t", 2)).error_code == 0
    named = (admin.ElectionPartition("t", 0), admin.ElectionPartition("t", 7))
    response = await client.ask(admin.ELECT_LEADERS, admin.ElectLeadersRequest(0, named, LONG_MS))
    assert [each.error_code for each in response.partitions] == [
        KafkaErrorCode.ELECTION_NOT_NEEDED,
        KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    response = await client.ask(admin.ELECT_LEADERS, admin.ElectLeadersRequest(0, None, LONG_MS))
    assert response.partitions == ()


async def test_the_preferred_leader_is_elected(cluster: Cluster, client: AdminClient) -> None:
    """Another tool has given the partition to broker 1002, and 1001 is in sync."""
    assert (await client.create("t")).error_code == 0
    async with ZkClient(cluster.zookeeper) as zk:
        topic_id = cluster.brokers[0].server.control.image.topics["t"].topic_id
        await zk.set(znodes.topic_path("t"), znodes.encode_topic(topic_id, {0: (1001, 1002)}))
        await zk.set(znodes.state_path("t", 0), znodes.encode_state(1002, 5, (1002, 1001), 1))
    control = cluster.brokers[0].server.control

    def has_learned_both() -> bool:
        partition = control.image.topics["t"].partitions[0]
        return bool((partition.replicas, partition.leader_epoch) == ((1001, 1002), 5))

    await until(has_learned_both)
    named = (admin.ElectionPartition("t", 0),)
    response = await client.ask(admin.ELECT_LEADERS, admin.ElectLeadersRequest(0, named, LONG_MS))
    assert response.partitions == (admin.ElectionResult("t", 0, 0, None),)
    (partition,) = await partitions_of(client, "t")
    assert (partition.leader_id, partition.leader_epoch) == (1001, 6)
    assert sorted(partition.isr) == [1001, 1002]


async def test_the_cluster_is_described(cluster: Cluster, client: AdminClient) -> None:
    response = await client.ask(admin.DESCRIBE_CLUSTER, admin.DescribeClusterRequest(1))
    assert (response.error_code, response.controller_id) == (0, 1001)
    ports = {each.broker_id: each.port for each in response.brokers}
    assert ports == {1001: cluster.brokers[0].port, 1002: cluster.brokers[1].port}
    response = await client.ask(admin.DESCRIBE_CLUSTER, admin.DescribeClusterRequest(2))
    assert response.error_code == KafkaErrorCode.MISMATCHED_ENDPOINT_TYPE


async def delete_records(client: AdminClient, offset: int, topic: str = "t") -> tuple[int, int]:
    """The error code and the new start of the log."""
    wanted = (admin.PartitionOffset(topic, 0, offset),)
    request = admin.DeleteRecordsRequest(wanted, LONG_MS)
    (deleted,) = (await client.ask(admin.DELETE_RECORDS, request)).partitions
    return deleted.error_code, deleted.low_watermark


async def test_records_are_deleted_and_epochs_and_sizes_described() -> None:
    async with (
        asyncio.timeout(60),
        Cluster() as cluster,
        admin_client(cluster.brokers[0].port) as client,
    ):
        assert (await client.create("t")).error_code == 0
        async with Producer(bootstrap_servers=cluster.bootstrap_servers) as producer:
            for _ in range(4):
                await producer.send_and_wait("t", b"x" * 100)
        assert await delete_records(client, 3) == (0, 3)
        assert await delete_records(client, 2) == (0, 3)
        assert await delete_records(client, 5) == (KafkaErrorCode.OFFSET_OUT_OF_RANGE, -1)
        lookup = kb.ListOffsetsPartition("t", 0, -1, kb.EARLIEST_TIMESTAMP)
        request = kb.ListOffsetsRequest(-1, 0, (lookup,))
        assert (await client.ask(kb.LIST_OFFSETS, request)).partitions[0].offset == 3
        assert await delete_records(client, -1) == (0, 4)
        unknown = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert await delete_records(client, 0, "missing") == (unknown, -1)
        assert (await client.create("kept", cleanup_policy="compact")).error_code == 0
        assert await delete_records(client, 0, "kept") == (KafkaErrorCode.POLICY_VIOLATION, -1)

        queries = (
            admin.EpochQuery("t", 0, -1, 0),
            admin.EpochQuery("t", 0, 7, 0),
            admin.EpochQuery("missing", 0, -1, 0),
        )
        ask_for_epochs = admin.OffsetForLeaderEpochRequest(-1, queries)
        response = await client.ask(admin.OFFSET_FOR_LEADER_EPOCH, ask_for_epochs)
        assert response.partitions == (
            admin.EpochEnd("t", 0, 0, 0, 4),
            admin.EpochEnd("t", 0, KafkaErrorCode.UNKNOWN_LEADER_EPOCH, -1, -1),
            admin.EpochEnd("missing", 0, unknown, -1, -1),
        )

        response = await client.ask(admin.DESCRIBE_LOG_DIRS, admin.DescribeLogDirsRequest(None))
        (directory,) = response.log_dirs
        sizes = {each.topic: each.size_bytes for each in directory.partitions}
        assert sizes["t"] > 400
        assert sizes["kept"] == 0
        assert 0 < directory.usable_bytes <= directory.total_bytes

        wanted = moves.WantedLogDir(directory.path, (moves.TopicToMove("t", (0, 99)),))
        move = moves.AlterReplicaLogDirsRequest((wanted,))
        ((moved,),) = await client.ask(moves.ALTER_REPLICA_LOG_DIRS, move)
        assert moved.partitions == ((0, 0), (99, unknown))


async def test_a_topic_is_deleted_by_its_id(cluster: Cluster, client: AdminClient) -> None:
    """Kafka's clients may name the id instead of the topic (KIP-516)."""
    made = await client.create("t")
    connection = await asyncio.open_connection("127.0.0.1", cluster.brokers[0].port)
    kafka_client = Client(*connection)
    topic_id = urlsafe_b64decode(made.topic_id + "==")
    named = [{"Name": None, "TopicId": each} for each in (topic_id, b"7" * 16)]
    request = {"Topics": named, "TimeoutMs": LONG_MS}
    response = await kafka_client.ask(Codec(20, 6), request)
    assert [(each["Name"], each["ErrorCode"]) for each in response["Responses"]] == [
        ("t", 0),
        (None, KafkaErrorCode.UNKNOWN_TOPIC_ID),
    ]
    assert await partitions_of(client, "t") == []
    kafka_client.writer.close()


async def test_topics_without_numbers_take_the_defaults_and_deletion_can_be_forbidden() -> None:
    settings = {"num_partitions": 3, "delete_topic_enable": False}
    async with (
        asyncio.timeout(60),
        Cluster(broker_settings=settings) as cluster,
        admin_client(cluster.brokers[0].port) as client,
    ):
        made = await client.create("t", -1)
        assert (made.error_code, made.num_partitions, made.replication_factor) == (0, 3, 1)
        request = kb.DeleteTopicsRequest(("t",), LONG_MS)
        (refused,) = (await client.ask(kb.DELETE_TOPICS, request)).topics
        assert refused.error_code == KafkaErrorCode.TOPIC_DELETION_DISABLED
        assert len(await partitions_of(client, "t")) == 3


@pytest.mark.one_loop
async def test_a_reassignment_can_forbid_another_number_of_replicas() -> None:
    async with Cluster(brokers=2, broker_settings={"default_replication_factor": 1}) as cluster:
        controller = next(each for each in cluster.brokers if each.server.control.is_controller)
        await controller.server.control.refresh()
        both = tuple(controller.server.control.image.brokers)
        async with admin_client(controller.port) as client:
            await client.create("t")
            for replicas, code in (
                (both, KafkaErrorCode.INVALID_REPLICATION_FACTOR),
                (both[:1], 0),
            ):
                request = AlterReassignmentsRequest(
                    LONG_MS, (NewReplicas("t", 0, replicas),), False
                )
                (result,) = (await client.ask(ALTER_REASSIGNMENTS, request, 1)).partitions
                assert result.error_code == code, result
