"""Which producers must repeat their batch when a partition doesn't know them."""

import pytest

from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.error_codes import KafkaErrorCode
from tests.unit.kbroker.network.kafka_support import API_VERSIONS, produce
from tests.unit.kbroker.replication.replica_support import encode
from tests.unit.protocol.kafka.oracle import Codec

from .support import connection

pytestmark = pytest.mark.one_loop
RETRY = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
CLIENTS = [
    # Software name and version, Produce version, and the error of an unknown producer's batch.
    (None, None, 7, 0),  # KafkaJS
    ("sarama", "v1.45.1", 7, 0),
    ("sarama", "v1.49.0", 8, RETRY),
    ("librdkafka", "2.3.0", 7, RETRY),
    ("confluent-kafka-go", "2.3.0", 7, RETRY),
    ("an-application", "1.0-librdkafka-v2.3.0", 7, RETRY),
]


async def test_only_legacy_producers_are_spared_the_rejection():
    async def error_of_new_producer(client, version):
        request = produce(b"")
        batch = encode(b"a", producer_id=next(producer_ids), producer_epoch=0, base_sequence=40)
        request["TopicData"][0]["PartitionData"][0]["Records"] = batch
        response = await client.ask(Codec(0, version), request)
        return response["Responses"][0]["PartitionResponses"][0]["ErrorCode"]

    producer_ids = iter(range(100))
    async with Cluster(topics={"t": 1}) as cluster:
        for name, software_version, version, expected in CLIENTS:
            async with connection(cluster) as client:
                if name:
                    software = {
                        "ClientSoftwareName": name,
                        "ClientSoftwareVersion": software_version,
                    }
                    await client.ask(API_VERSIONS, software)

                # The first request opens the fast path for the others.
                errors = [await error_of_new_producer(client, version) for _ in range(3)]
            assert errors == [expected] * 3, (name, version)
