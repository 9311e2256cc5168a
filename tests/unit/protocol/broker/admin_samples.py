"""Examples of the messages of administration."""

from typing import Any

from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker.admin_messages import (
    ConfigOperation,
    ConfigSource,
    ConfigType,
    ResourceType,
)
from duolog_protocol.error_codes import KafkaErrorCode as Code

ADMIN_REQUESTS: dict[int, list[Any]] = {
    admin.DELETE_RECORDS.key: [
        admin.DeleteRecordsRequest(
            (admin.PartitionOffset("orders", 0, 42), admin.PartitionOffset("orders", 1, -1)),
            timeout_ms=30_000,
        )
    ],
    admin.OFFSET_FOR_LEADER_EPOCH.key: [
        admin.OffsetForLeaderEpochRequest(
            replica_id=-1,
            partitions=(admin.EpochQuery("orders", 0, current_leader_epoch=5, leader_epoch=3),),
        )
    ],
    admin.DESCRIBE_LOG_DIRS.key: [
        admin.DescribeLogDirsRequest((admin.ElectionPartition("orders", 0),)),
        admin.DescribeLogDirsRequest(partitions=None),
    ],
    admin.CREATE_PARTITIONS.key: [
        admin.CreatePartitionsRequest(
            topics=(
                admin.NewPartitions("orders", 4, assignments=None),
                admin.NewPartitions("events", 2, (admin.NewPartitionReplicas((2, 1)),)),
            ),
            timeout_ms=30_000,
            validate_only=False,
        )
    ],
    admin.ALTER_REASSIGNMENTS.key: [
        admin.AlterReassignmentsRequest(
            30_000, (admin.NewReplicas("orders", 0, (2, 3)), admin.NewReplicas("orders", 1, None))
        )
    ],
    admin.LIST_REASSIGNMENTS.key: [admin.ListReassignmentsRequest(30_000, None)],
    admin.ELECT_LEADERS.key: [
        admin.ElectLeadersRequest(0, (admin.ElectionPartition("orders", 0),), timeout_ms=30_000),
        admin.ElectLeadersRequest(1, partitions=None, timeout_ms=30_000),
    ],
    admin.ALTER_CONFIGS.key: [
        admin.AlterConfigsRequest(
            resources=(
                admin.AlteredResource(
                    ResourceType.TOPIC,
                    "orders",
                    (
                        admin.ConfigChange("retention.ms", ConfigOperation.SET, "1000"),
                        admin.ConfigChange("durability", ConfigOperation.DELETE, None),
                    ),
                ),
            ),
            validate_only=False,
            is_replacing=False,
        )
    ],
    admin.DESCRIBE_CLUSTER.key: [
        admin.DescribeClusterRequest(endpoint_type=1),
        admin.DescribeClusterRequest(endpoint_type=1, include_fenced_brokers=True),
    ],
    admin.DESCRIBE_RESOURCES.key: [
        admin.DescribeResourcesRequest(
            resources=(
                admin.ConfigResource(ResourceType.TOPIC, "orders", ("retention.ms",)),
                admin.ConfigResource(ResourceType.BROKER, "1", keys=None),
            ),
            include_synonyms=True,
            include_documentation=False,
        )
    ],
}
ADMIN_RESPONSES: dict[int, list[Any]] = {
    admin.DELETE_RECORDS.key: [
        admin.DeleteRecordsResponse(
            (
                admin.DeletedRecords("orders", 0, 42, 0),
                admin.DeletedRecords("orders", 1, -1, Code.NOT_LEADER_OR_FOLLOWER),
            )
        )
    ],
    admin.OFFSET_FOR_LEADER_EPOCH.key: [
        admin.OffsetForLeaderEpochResponse(
            (admin.EpochEnd("orders", 0, error_code=0, leader_epoch=3, end_offset=40),)
        )
    ],
    admin.DESCRIBE_LOG_DIRS.key: [
        admin.DescribeLogDirsResponse(
            0,
            (
                admin.LogDir(
                    error_code=0,
                    path="/data",
                    partitions=(admin.LogDirPartition("orders", 0, 4096, 0, False),),
                    total_bytes=1 << 40,
                    usable_bytes=1 << 39,
                ),
            ),
        )
    ],
    admin.CREATE_PARTITIONS.key: [
        admin.CreatePartitionsResponse(
            (
                admin.TopicResult("orders", 0, None),
                admin.TopicResult("events", Code.INVALID_PARTITIONS, "has 2 already"),
            )
        )
    ],
    admin.ALTER_REASSIGNMENTS.key: [
        admin.AlterReassignmentsResponse(0, None, (admin.ElectionResult("orders", 0, 0, None),))
    ],
    admin.LIST_REASSIGNMENTS.key: [
        admin.ListReassignmentsResponse(
            0, None, (admin.Reassignment("orders", 0, (2, 3, 1), (3,), (1,)),)
        )
    ],
    admin.ELECT_LEADERS.key: [
        admin.ElectLeadersResponse(
            0, (admin.ElectionResult("orders", 0, Code.ELECTION_NOT_NEEDED, "not needed"),)
        )
    ],
    admin.ALTER_CONFIGS.key: [
        admin.AlterConfigsResponse(
            (admin.AlterConfigsResult(0, None, ResourceType.TOPIC, "orders"),)
        )
    ],
    admin.DESCRIBE_CLUSTER.key: [
        admin.DescribeClusterResponse(
            error_code=0,
            error_message=None,
            endpoint_type=1,
            cluster_id="AAAAAAAAAAAAAAAAAAAAAA",
            controller_id=1,
            brokers=(admin.ClusterBroker(1, "127.0.0.1", 9092, None),),
        ),
        admin.DescribeClusterResponse(
            0, None, 1, "A" * 22, -1, (), fenced_brokers=(admin.ClusterBroker(2, "b", 9092, "a"),)
        ),
    ],
    admin.DESCRIBE_RESOURCES.key: [
        admin.DescribeResourcesResponse(
            (
                admin.DescribedResource(
                    error_code=0,
                    error_message=None,
                    resource_type=ResourceType.TOPIC,
                    name="orders",
                    configs=(
                        admin.DescribedConfig(
                            name="retention.ms",
                            value="1000",
                            is_read_only=False,
                            source=ConfigSource.TOPIC_CONFIG,
                            is_sensitive=False,
                            synonyms=(
                                admin.ConfigSynonym(
                                    "retention.ms", "1000", ConfigSource.TOPIC_CONFIG
                                ),
                                admin.ConfigSynonym(
                                    "log.retention.ms", "5000", ConfigSource.STATIC_BROKER_CONFIG
                                ),
                            ),
                            config_type=ConfigType.LONG,
                            documentation=None,
                        ),
                    ),
                ),
            )
        )
    ],
}
