"""Deletion by topic id in the admin queue, and the limits that Kafka lacks."""

import asyncio

import pytest

from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.broker.admin_messages import NewPartitions
from duolog_protocol.broker.broker_messages import NewTopicRequest
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.controller.admin_queue import Job
from tests.unit.protocol.kafka.oracle import Codec

from .support import connection, create

pytestmark = pytest.mark.one_loop


async def test_a_queued_deletion_by_id_spares_a_new_topic_with_the_same_name():
    async with asyncio.timeout(20), Cluster() as cluster, connection(cluster) as client:
        control = cluster.brokers[0].server.control
        queue = control.link.requests
        topic = {"Name": None, "TopicId": (await create(client, "t"))["TopicId"]}

        async def wait_for_the_others(items):
            while len(queue) < 4:  # noqa: ASYNC110
                await asyncio.sleep(0)
            return items

        *_, (new,), response = await asyncio.gather(
            queue.submit(Job([0], wait_for_the_others, None)),
            control.delete_topics(("t",), 0),
            control.create_topics((NewTopicRequest("t", 1, 1, (), ()),), 0, False),
            client.ask(Codec(20, 6), {"Topics": [topic], "TimeoutMs": 10_000}),
        )
        refusal = {"ErrorCode": KafkaErrorCode.UNKNOWN_TOPIC_ID, "ErrorMessage": None}
        assert response["Responses"] == [topic | refusal]
        assert control.image.topics["t"].topic_id == new.topic_id


async def test_the_limits_follow_their_settings():
    settings = {
        "max_partitions_per_topic": 20_000,
        "group_max_pending_members": 1,
        "max_request_elements": 2,
        "offsets_topic_num_partitions": 1,
    }
    cluster = Cluster(broker_settings=settings, topics={"t": 3})
    async with asyncio.timeout(20), cluster, connection(cluster) as client:
        control = cluster.brokers[0].server.control
        for count, code in ((10_003, 0), (10_004, KafkaErrorCode.INVALID_PARTITIONS)):
            (result,) = await control.create_partitions((NewPartitions("t", count, None),), 0, True)
            assert result.error_code == code

        await client.ask(Codec(10, 0), {"Key": "g"})
        join = {"GroupId": "g", "SessionTimeoutMs": 9000, "RebalanceTimeoutMs": 9000}
        join |= {"MemberId": "", "ProtocolType": "p", "Protocols": [{"Name": "n", "Metadata": b""}]}
        for code in (KafkaErrorCode.MEMBER_ID_REQUIRED, KafkaErrorCode.GROUP_MAX_SIZE_REACHED):
            assert (await client.ask(Codec(11, 4), join))["ErrorCode"] == code

        assert len((await client.ask(Codec(15, 0), {"Groups": ["a", "b"]}))["Groups"]) == 2
        with pytest.raises((EOFError, ConnectionError)):
            await client.ask(Codec(15, 0), {"Groups": ["a", "b", "c"]})


async def test_a_group_with_the_longest_name_and_many_offsets_can_be_deleted():
    cluster = Cluster(broker_settings={"offsets_topic_num_partitions": 1}, topics={"t": 40})
    async with asyncio.timeout(20), cluster, connection(cluster) as client:
        name = "g" * 32_767
        await client.ask(Codec(10, 0), {"Key": name})
        for numbers in (range(20), range(20, 40)):
            offset = {"CommittedOffset": 1, "CommittedMetadata": ""}
            topic = {"Name": "t", "Partitions": [offset | {"PartitionIndex": n} for n in numbers]}
            found = await client.ask(Codec(8, 0), {"GroupId": name, "Topics": [topic]})
            assert found["Topics"][0]["Partitions"][0]["ErrorCode"] == 0
        (result,) = (await client.ask(Codec(42, 0), {"GroupsNames": [name]}))["Results"]
        assert result["ErrorCode"] == 0
