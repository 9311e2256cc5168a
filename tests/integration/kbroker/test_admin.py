"""`Admin` against a broker in the test's process."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiokafka import AIOKafkaConsumer

from duolog import Admin, NewTopic, Producer, TopicPartition
from duolog.errors import (
    GroupIdNotFoundError,
    GroupSubscribedToTopicError,
    NonEmptyGroupError,
    UnknownMemberIdError,
)
from duolog.values import AppendValue, NewPartitions, OffsetAndMetadata, PartitionLag, SubtractValue
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.errors import (
    BrokerNotAvailableError,
    InvalidConfigError,
    InvalidPartitionsError,
    InvalidRequestError,
    OffsetOutOfRangeError,
    UnknownTopicOrPartitionError,
)

T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with asyncio.timeout(60), Cluster() as found:
        yield found


@pytest.fixture
async def admin(cluster: Cluster) -> AsyncIterator[Admin]:
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as found:
        await found.create_topics([NewTopic("t", 2)])
        yield found


async def produce(cluster: Cluster, partition: int, count: int) -> None:
    async with Producer(bootstrap_servers=cluster.bootstrap_servers) as producer:
        for number in range(count):
            await producer.send_and_wait("t", b"%d" % number, partition=partition)


async def test_partitions_are_added(admin: Admin) -> None:
    await admin.create_partitions({"t": 3}, validate_only=True)
    await admin.create_partitions({"t": 3})
    (topic,) = await admin.describe_topics(["t"])
    assert len(topic.partitions) == 3
    (broker,) = (await admin.describe_cluster()).brokers
    await admin.create_partitions({"t": NewPartitions(4, [[broker.node_id]])})
    assert await admin.delete_records({TopicPartition("t", 3): 0}) == {("t", 3): 0}
    with pytest.raises(InvalidPartitionsError):
        await admin.create_partitions({"t": 2})
    with pytest.raises(UnknownTopicOrPartitionError):
        await admin.create_partitions({"nowhere": 2})


async def test_records_are_deleted_up_to_an_offset(cluster: Cluster, admin: Admin) -> None:
    await produce(cluster, 0, 5)
    assert await admin.delete_records({T0: 2, T1: 0}) == {T0: 2, T1: 0}
    assert await admin.delete_records({T0: -1}) == {T0: 5}
    with pytest.raises(OffsetOutOfRangeError, match=r"^t-0: The offset is not in"):
        await admin.delete_records({T0: 9})
    with pytest.raises(UnknownTopicOrPartitionError):
        await admin.delete_records({TopicPartition("t", 7): 0})


async def test_the_preferred_leader_already_leads(admin: Admin) -> None:
    assert await admin.elect_leaders([T0, T1]) == set()
    assert await admin.elect_leaders() == set()
    with pytest.raises(UnknownTopicOrPartitionError):
        await admin.elect_leaders([TopicPartition("nowhere", 0)])


async def test_log_dirs_have_the_sizes_of_partitions(cluster: Cluster, admin: Admin) -> None:
    await produce(cluster, 1, 3)
    ((broker_id, (directory,)),) = (await admin.describe_log_dirs()).items()
    sizes = {each.topic_partition: each.size_bytes for each in directory.replicas}
    assert sizes[T0] == 0 < sizes[T1]
    assert directory.error is None and directory.total_bytes >= directory.usable_bytes
    assert (await admin.describe_log_dirs([broker_id])).keys() == {broker_id}
    with pytest.raises(BrokerNotAvailableError, match=f"broker 7 .* these are: {broker_id}"):
        await admin.describe_log_dirs([7])


async def test_topic_settings_are_changed_and_reset(admin: Admin) -> None:
    async def value(name: str) -> tuple[str, bool]:
        return (await admin.describe_configs(["t"]))["t"][name][:2]

    await admin.alter_configs({"t": {"retention.ms": 5000, "preallocate": True}})
    assert await value("retention.ms") == ("5000", False)
    assert await value("preallocate") == ("true", False)
    await admin.alter_configs({"t": {"retention.ms": None}})
    assert await value("retention.ms") == ("604800000", True)
    assert await value("preallocate") == ("true", False)
    await admin.alter_configs({"t": {"cleanup.policy": AppendValue("compact")}})
    assert await value("cleanup.policy") == ("delete,compact", False)
    await admin.alter_configs({"t": {"cleanup.policy": SubtractValue("delete")}})
    assert await value("cleanup.policy") == ("compact", False)
    await admin.alter_configs({"t": {"retention.ms": 7}}, validate_only=True)
    assert await value("retention.ms") == ("604800000", True)
    with pytest.raises(InvalidConfigError, match=r"nearest one is retention\.ms"):
        await admin.alter_configs({"t": {"retention.mss": 1}})
    with pytest.raises(UnknownTopicOrPartitionError):
        await admin.alter_configs({"nowhere": {"retention.ms": 1}})


async def test_broker_settings_are_changed_while_it_runs(admin: Admin) -> None:
    ((broker_id, before),) = (await admin.describe_broker_configs()).items()
    assert before["log.dirs"].is_read_only
    assert not before["log.retention.ms"].is_read_only
    await admin.alter_broker_configs({broker_id: {"log.retention.ms": 9000}})
    after = (await admin.describe_broker_configs([broker_id]))[broker_id]["log.retention.ms"]
    assert (after.value, after.source) == ("9000", "dynamic_broker_config")
    assert (await admin.describe_configs(["t"]))["t"]["retention.ms"].value == "9000"
    await admin.alter_broker_configs(
        {broker_id: {"log.retention.ms": None}, None: {"log.retention.ms": 8000}}
    )
    after = (await admin.describe_broker_configs([broker_id]))[broker_id]["log.retention.ms"]
    assert (after.value, after.source) == ("8000", "dynamic_default_broker_config")
    with pytest.raises(InvalidRequestError, match=r"log\.dirs"):
        await admin.alter_broker_configs({broker_id: {"log.dirs": "x"}})


async def test_offsets_of_a_group_are_set_read_and_deleted(cluster: Cluster, admin: Admin) -> None:
    await produce(cluster, 0, 5)
    await admin.alter_consumer_group_offsets("g", {T0: 2, T1: OffsetAndMetadata(0, "note")})
    assert await admin.list_consumer_group_offsets("g") == {T0: (2, "", -1), T1: (0, "note", -1)}
    assert (await admin.list_consumer_group_offsets("g", [T0])).keys() == {T0}
    assert await admin.consumer_group_lag("g") == {
        T0: PartitionLag(2, 5, 3),
        T1: PartitionLag(0, 0, 0),
    }
    await admin.delete_consumer_group_offsets("g", [T1])
    assert (await admin.list_consumer_group_offsets("g")).keys() == {T0}
    with pytest.raises(UnknownTopicOrPartitionError):
        await admin.alter_consumer_group_offsets("g", {TopicPartition("nowhere", 0): 1})
    await admin.delete_consumer_groups(["g"])
    assert await admin.list_consumer_groups() == []
    assert await admin.list_consumer_group_offsets("g") == {}
    for refused in (
        admin.delete_consumer_groups(["g"]),
        admin.delete_consumer_group_offsets("g", [T0]),
        admin.describe_consumer_groups(["g"]),
        admin.consumer_group_lag("g"),
    ):
        with pytest.raises(GroupIdNotFoundError, match="group 'g' does not exist"):
            await refused


async def test_groups_with_members_are_described_and_protected(
    cluster: Cluster, admin: Admin
) -> None:
    consumer = AIOKafkaConsumer(
        "t",
        bootstrap_servers=cluster.bootstrap_servers,
        client_id="reader",
        group_id="g",
        group_instance_id="reader-1",
        auto_offset_reset="earliest",
    )
    await consumer.start()
    try:
        await produce(cluster, 0, 3)
        await consumer.getone()
        (listed,) = await admin.list_consumer_groups(states=["Stable"])
        assert listed == ("g", "consumer", "Stable", "classic")
        assert await admin.list_consumer_groups(states=["Empty"]) == []
        (group,) = await admin.describe_consumer_groups(["g"])
        (member,) = group.members
        assert (group.state, group.assignor) == ("Stable", "roundrobin")
        assert (member.client_id, member.group_instance_id) == ("reader", "reader-1")
        assert (member.host, member.topics, member.assignment) == ("127.0.0.1", ("t",), (T0, T1))
        assert (await admin.consumer_group_lag("g"))[T0] == PartitionLag(None, 3, None)
        for refused in (
            admin.delete_consumer_groups(["g"]),
            admin.alter_consumer_group_offsets("g", {T0: 1}),
        ):
            with pytest.raises(NonEmptyGroupError, match="'g' has members: stop its consumers"):
                await refused
        with pytest.raises(GroupSubscribedToTopicError):
            await admin.delete_consumer_group_offsets("g", [T0])
        with pytest.raises(UnknownMemberIdError, match="no static member 'reader-2'"):
            await admin.remove_members_from_consumer_group("g", ["reader-2"])
    finally:
        await consumer.stop()
    await admin.remove_members_from_consumer_group("g", ["reader-1"])
    (group,) = await admin.describe_consumer_groups(["g"])
    assert (group.state, group.members) == ("Empty", ())
