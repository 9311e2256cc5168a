"""The administrative requests and responses of kbroker, in duolog's own (native) protocol.

The messages that create and delete topics are in the module `broker_messages`.

API keys and fields are those of Kafka 4.4, newest version. Kafka groups partitions by topic; here
each partition names its topic. The API `DESCRIBE_RESOURCES` is Kafka's DescribeConfigs with all its
fields. It has an API key of its own, because the native API with the key of DescribeConfigs (32)
supports only topics.
"""

from enum import IntEnum
from typing import Annotated, Final

from ..apis import AnyApi
from ..derived_schema import Since
from ..tuples import NamedTuple
from .acl_types import (
    AclOperation,
    AclResourceType,
    Needs,
)
from .declaration import DeclaredApi, KafkaApi


class ResourceType(IntEnum):
    """Type of the resource that settings belong to (Kafka's `ConfigResource.Type`)."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


class ConfigSource(IntEnum):
    """Source of a value (Kafka's `ConfigEntry.ConfigSource`)."""

    TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    DYNAMIC_BROKER_LOGGER_CONFIG = 6
    DYNAMIC_GROUP_CONFIG = 8


class ConfigType(IntEnum):
    """The type of a value (Kafka's `ConfigEntry.ConfigType`)."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


class ConfigOperation(IntEnum):
    """Operation of an incremental change (KIP-339)."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class PartitionOffset(NamedTuple):
    """An offset of one partition."""

    topic: str
    partition: int
    offset: int


class DeleteRecordsRequest(NamedTuple):
    """Delete all records before an offset; -1 means the high watermark."""

    partitions: tuple[PartitionOffset, ...]
    timeout_ms: int


class DeletedRecords(NamedTuple):
    """The new log start offset of a partition, -1 on an error."""

    topic: str
    partition: int
    low_watermark: int
    error_code: int


class DeleteRecordsResponse(NamedTuple):
    """One result per partition, in the order of the request."""

    partitions: tuple[DeletedRecords, ...]


class EpochQuery(NamedTuple):
    """Request for the end offset of one leader epoch."""

    topic: str
    partition: int
    current_leader_epoch: int
    """Newest leader epoch that the client knows; -1 disables the check."""
    leader_epoch: int


class OffsetForLeaderEpochRequest(NamedTuple):
    """Find the end offsets of leader epochs (KIP-101, KIP-320)."""

    replica_id: int
    partitions: tuple[EpochQuery, ...]


class EpochEnd(NamedTuple):
    """The end offset of the requested leader epoch, or of the largest epoch before it.

    Epoch and offset are -1 if there is none.
    """

    topic: str
    partition: int
    error_code: int
    leader_epoch: int
    end_offset: int


class OffsetForLeaderEpochResponse(NamedTuple):
    """One result per partition, in the order of the request."""

    partitions: tuple[EpochEnd, ...]


class ConfigResource(NamedTuple):
    """A topic or a broker whose settings are requested."""

    resource_type: int
    name: str
    keys: tuple[str, ...] | None
    """Names of the requested settings; None means all."""


class DescribeResourcesRequest(NamedTuple):
    """Describe settings of topics and brokers."""

    resources: tuple[ConfigResource, ...]
    include_synonyms: bool
    include_documentation: bool


class ConfigSynonym(NamedTuple):
    """A value of a setting, with its source. The first synonym in a list is the effective value."""

    name: str
    value: str | None
    source: int


class DescribedConfig(NamedTuple):
    """A setting with its effective value."""

    name: str
    value: str | None
    is_read_only: bool
    source: int
    """`ConfigSource`."""
    is_sensitive: bool
    synonyms: tuple[ConfigSynonym, ...]
    config_type: int
    """`ConfigType`."""
    documentation: str | None


class DescribedResource(NamedTuple):
    """The settings of one resource."""

    error_code: int
    error_message: str | None
    resource_type: int
    name: str
    configs: tuple[DescribedConfig, ...]


class DescribeResourcesResponse(NamedTuple):
    """One entry per resource, in the order of the request."""

    resources: tuple[DescribedResource, ...]


class ConfigChange(NamedTuple):
    """A change of one setting."""

    name: str
    operation: int
    """`ConfigOperation`."""
    value: str | None


class AlteredResource(NamedTuple):
    """Changes of one resource."""

    resource_type: int
    name: str
    changes: tuple[ConfigChange, ...]


class AlterConfigsRequest(NamedTuple):
    """Change settings."""

    resources: tuple[AlteredResource, ...]
    validate_only: bool
    is_replacing: bool
    """Whether settings that are not in the request return to their defaults, as in Kafka's
    AlterConfigs (key 33)."""


class AlterConfigsResult(NamedTuple):
    """The result for one resource."""

    error_code: int
    error_message: str | None
    resource_type: int
    name: str


class AlterConfigsResponse(NamedTuple):
    """One result per resource, in the order of the request."""

    resources: tuple[AlterConfigsResult, ...]


class NewPartitionReplicas(NamedTuple):
    """The brokers of one new partition, the preferred leader first."""

    replicas: tuple[int, ...]


class NewPartitions(NamedTuple):
    """The new number of partitions of one topic."""

    topic: str
    partition_count: int
    assignments: tuple[NewPartitionReplicas, ...] | None
    """One entry for each new partition; None means that the broker chooses."""


class CreatePartitionsRequest(NamedTuple):
    """Add partitions to topics."""

    topics: tuple[NewPartitions, ...]
    timeout_ms: int
    validate_only: bool


class TopicResult(NamedTuple):
    """The result for one topic."""

    topic: str
    error_code: int
    error_message: str | None


class CreatePartitionsResponse(NamedTuple):
    """One result per topic, in the order of the request."""

    topics: tuple[TopicResult, ...]


class ElectionPartition(NamedTuple):
    """A partition, identified by topic and number."""

    topic: str
    partition: int


class ElectLeadersRequest(NamedTuple):
    """Elect leaders of partitions."""

    election_type: int
    """0 elects the preferred replica, 1 any live replica if no replica in sync is available."""
    partitions: tuple[ElectionPartition, ...] | None
    """None means all partitions."""
    timeout_ms: int


class ElectionResult(NamedTuple):
    """The result for one partition."""

    topic: str
    partition: int
    error_code: int
    error_message: str | None


class ElectLeadersResponse(NamedTuple):
    """One result per partition."""

    error_code: int
    partitions: tuple[ElectionResult, ...]


class NewReplicas(NamedTuple):
    """The brokers to which a partition moves."""

    topic: str
    partition: int
    replicas: tuple[int, ...] | None
    """None cancels the reassignment in progress."""


class AlterReassignmentsRequest(NamedTuple):
    """Begin or cancel reassignments (KIP-455)."""

    timeout_ms: int
    partitions: tuple[NewReplicas, ...]
    allow_replication_factor_change: Annotated[bool, Since(1)] = True
    """False refuses a target with another number of replicas (KIP-860)."""


class AlterReassignmentsResponse(NamedTuple):
    """One result per partition."""

    error_code: int
    error_message: str | None
    partitions: tuple[ElectionResult, ...]


class ListReassignmentsRequest(NamedTuple):
    """List the reassignments in progress."""

    timeout_ms: int
    partitions: tuple[ElectionPartition, ...] | None
    """None means all partitions."""


class Reassignment(NamedTuple):
    """A reassignment in progress."""

    topic: str
    partition: int
    replicas: tuple[int, ...]
    """The old and the new replicas."""
    adding_replicas: tuple[int, ...]
    removing_replicas: tuple[int, ...]


class ListReassignmentsResponse(NamedTuple):
    """The reassignments in progress."""

    error_code: int
    error_message: str | None
    partitions: tuple[Reassignment, ...]


class DescribeClusterRequest(NamedTuple):
    """Describe the cluster."""

    endpoint_type: int
    """1 means brokers, 2 means controllers (KIP-919)."""
    include_fenced_brokers: Annotated[bool, Since(1)] = False


class ClusterBroker(NamedTuple):
    """A broker and its address."""

    broker_id: int
    host: str
    port: int
    rack: str | None


class DescribeClusterResponse(NamedTuple):
    """The brokers and the controller."""

    error_code: int
    error_message: str | None
    endpoint_type: int
    cluster_id: str
    controller_id: int
    brokers: tuple[ClusterBroker, ...]
    fenced_brokers: Annotated[tuple[ClusterBroker, ...], Since(1)] = ()
    """The members that do not run, if the request asks for them (KIP-1073)."""


class DescribeLogDirsRequest(NamedTuple):
    """Describe the log directories of this broker."""

    partitions: tuple[ElectionPartition, ...] | None
    """Partitions to describe; None means all."""


class LogDirPartition(NamedTuple):
    """The log of one partition."""

    topic: str
    partition: int
    size_bytes: int
    offset_lag: int
    """Number of committed records that this replica does not have yet."""
    is_future: bool
    """Whether the log will replace the current one, which is in another directory (KIP-113)."""


class LogDir(NamedTuple):
    """A log directory."""

    error_code: int
    path: str
    partitions: tuple[LogDirPartition, ...]
    total_bytes: int
    usable_bytes: int


class DescribeLogDirsResponse(NamedTuple):
    """The log directories of this broker."""

    error_code: int
    log_dirs: tuple[LogDir, ...]


def _refuse_delete_records(
    request: DeleteRecordsRequest, code: int, _text: str
) -> DeleteRecordsResponse:
    return DeleteRecordsResponse(
        tuple([DeletedRecords(each.topic, each.partition, -1, code) for each in request.partitions])
    )


DELETE_RECORDS: Final = DeclaredApi(
    21,
    "DeleteRecords",
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    kafka_versions=range(3),
    flexible_from=2,
    kafka_request="""
        partitions [
            topic s,
            *[
                partition i,
                offset l
            ]
        ],
        timeout_ms i
    """,
    kafka_response="""
        throttle_time_ms i,
        partitions [
            topic s,
            *[
                partition i,
                low_watermark l,
                error_code h
            ]
        ]
    """,
    needs=(Needs(AclOperation.DELETE, AclResourceType.TOPIC, each="partitions"),),
    refusal=_refuse_delete_records,
)


def _refuse_offset_for_leader_epoch(
    request: OffsetForLeaderEpochRequest, code: int, _text: str
) -> OffsetForLeaderEpochResponse:
    return OffsetForLeaderEpochResponse(
        tuple([EpochEnd(each.topic, each.partition, code, -1, -1) for each in request.partitions])
    )


OFFSET_FOR_LEADER_EPOCH: Final = DeclaredApi(
    23,
    "OffsetForLeaderEpoch",
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    kafka_versions=range(5),
    flexible_from=4,
    kafka_request="""
        replica_id i@3+=-2,
        partitions [
            topic s,
            *[
                partition i,
                current_leader_epoch i@2+=-1,
                leader_epoch i
            ]
        ]
    """,
    kafka_response="""
        throttle_time_ms i@2+,
        partitions [
            topic s,
            *[
                error_code h,
                partition i,
                leader_epoch i@1+,
                end_offset l
            ]
        ]
    """,
    needs=(),
    refusal=_refuse_offset_for_leader_epoch,
)
DESCRIBE_LOG_DIRS: Final = DeclaredApi(
    35,
    "DescribeLogDirs",
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    kafka_versions=range(6),
    flexible_from=2,
    kafka_request="""
        partitions [
            topic s,
            *partition [i]
        ]?
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h@3+,
        log_dirs [
            error_code h,
            path s,
            partitions [
                topic s,
                *[
                    partition i,
                    size_bytes l,
                    offset_lag l,
                    is_future z
                ]
            ],
            total_bytes l@4+,
            usable_bytes l@4+,
            is_cordoned z@5+=False
        ]
    """,
    needs=(Needs(AclOperation.DESCRIBE),),
    refusal=lambda _, code, _text: DescribeLogDirsResponse(code, ()),
)


def _refuse_create_partitions(
    request: CreatePartitionsRequest, code: int, text: str
) -> CreatePartitionsResponse:
    return CreatePartitionsResponse(
        tuple([TopicResult(each.topic, code, text) for each in request.topics])
    )


CREATE_PARTITIONS: Final = DeclaredApi(
    37,
    "CreatePartitions",
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    kafka_versions=range(4),
    flexible_from=2,
    kafka_request="""
        topics [
            topic s,
            partition_count i,
            assignments [
                replicas [i]
            ]?
        ],
        timeout_ms i,
        validate_only z
    """,
    kafka_response="""
        throttle_time_ms i,
        topics [
            topic s,
            error_code h,
            error_message s?
        ]
    """,
    needs=(),
    refusal=_refuse_create_partitions,
)


def _refuse_elect_leaders(
    request: ElectLeadersRequest, code: int, text: str
) -> ElectLeadersResponse:
    return ElectLeadersResponse(
        code,
        tuple([ElectionResult(*each, code, text) for each in request.partitions or ()]),
    )


ELECT_LEADERS: Final = DeclaredApi(
    43,
    "ElectLeaders",
    ElectLeadersRequest,
    ElectLeadersResponse,
    kafka_versions=range(3),
    flexible_from=2,
    kafka_request="""
        election_type b@1+=0,
        partitions [
            topic s,
            *partition [i]
        ]?,
        timeout_ms i
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h@1+,
        partitions [
            topic s,
            *[
                partition i,
                error_code h,
                error_message s?
            ]
        ]
    """,
    needs=(Needs(AclOperation.ALTER),),
    refusal=_refuse_elect_leaders,
)


def _refuse_alter_configs(
    request: AlterConfigsRequest, code: int, text: str
) -> AlterConfigsResponse:
    return AlterConfigsResponse(
        tuple(
            [
                AlterConfigsResult(code, text, each.resource_type, each.name)
                for each in request.resources
            ]
        )
    )


ALTER_CONFIGS: Final = DeclaredApi(
    44,
    "AlterConfigs",
    AlterConfigsRequest,
    AlterConfigsResponse,
    serves=(
        KafkaApi(
            33,
            "AlterConfigs",
            versions=range(3),
            flexible_from=2,
            request="""
                resources [resource_type b, name s, changes [name s, operation =0, value s?]],
                validate_only z, is_replacing true
            """,
            response="""
                throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name
                s]
            """,
        ),
        KafkaApi(
            44,
            "IncrementalAlterConfigs",
            versions=range(2),
            flexible_from=1,
            request="""
                resources [resource_type b, name s, changes [name s, operation b, value s?]],
                validate_only z, is_replacing =False
            """,
            response="""
                throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name
                s]
            """,
        ),
    ),
    needs=(),
    refusal=_refuse_alter_configs,
)
ALTER_REASSIGNMENTS: Final = DeclaredApi(
    45,
    "AlterPartitionReassignments",
    AlterReassignmentsRequest,
    AlterReassignmentsResponse,
    max_version=1,
    kafka_versions=range(2),
    flexible_from=0,
    kafka_request="""
        timeout_ms i,
        allow_replication_factor_change z@1+=True,
        partitions [
            topic s,
            *[
                partition i,
                replicas [i]?
            ]
        ]
    """,
    kafka_response="""
        throttle_time_ms i,
        allow_replication_factor_change z@1+,
        error_code h,
        error_message s?,
        partitions [
            topic s,
            *[
                partition i,
                error_code h,
                error_message s?
            ]
        ]
    """,
    needs=(Needs(AclOperation.ALTER),),
    refusal=lambda request, code, text: AlterReassignmentsResponse(
        code,
        text,
        tuple(
            [ElectionResult(each.topic, each.partition, code, text) for each in request.partitions]
        ),
    ),
)
LIST_REASSIGNMENTS: Final = DeclaredApi(
    46,
    "ListPartitionReassignments",
    ListReassignmentsRequest,
    ListReassignmentsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    kafka_request="""
        timeout_ms i,
        partitions [
            topic s,
            *partition [i]
        ]?
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h,
        error_message s?,
        partitions [
            topic s,
            *[
                partition i,
                replicas [i],
                adding_replicas [i],
                removing_replicas [i]
            ]
        ]
    """,
    needs=(Needs(AclOperation.DESCRIBE),),
    refusal=lambda request, code, text: ListReassignmentsResponse(
        code,
        text,
        tuple([Reassignment(t, n, (), (), ()) for t, n in request.partitions or ()]),
    ),
)
DESCRIBE_CLUSTER: Final = DeclaredApi(
    60,
    "DescribeCluster",
    DescribeClusterRequest,
    DescribeClusterResponse,
    max_version=1,
    kafka_versions=range(3),
    flexible_from=0,
    kafka_request="""
        include_authorized_operations z,
        endpoint_type b@1+=1,
        include_fenced_brokers z@2+=False
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h,
        error_message s?,
        endpoint_type b@1+,
        cluster_id s,
        controller_id i,
        brokers [
            broker_id i,
            host s,
            port i,
            rack s?,
            is_fenced z@2+=False
        ],
        authorized_operations i
    """,
    needs=(),
    refusal=lambda request, code, text: DescribeClusterResponse(
        code, text, request.endpoint_type, "", -1, ()
    ),
)


def _refuse_describe_resources(
    request: DescribeResourcesRequest, code: int, text: str
) -> DescribeResourcesResponse:
    return DescribeResourcesResponse(
        tuple(
            [
                DescribedResource(code, text, each.resource_type, each.name, ())
                for each in request.resources
            ]
        )
    )


DESCRIBE_RESOURCES: Final = DeclaredApi(
    1032,
    "DescribeResources",
    DescribeResourcesRequest,
    DescribeResourcesResponse,
    serves=(
        KafkaApi(
            32,
            "DescribeConfigs",
            versions=range(5),
            flexible_from=4,
            request="""
                resources [resource_type b, name s, keys [s]?], include_synonyms z@1+=False,
                include_documentation z@3+=False
            """,
            response="""
                throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name
                s, configs [name s, value s?, is_read_only z, source z@0, source b@1+, is_sensitive
                z, synonyms [name s, value s?, source b]@1+, config_type b@3+, documentation s?@3+]]
            """,
        ),
    ),
    needs=(),
    refusal=_refuse_describe_resources,
)

ADMIN_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        DELETE_RECORDS,
        OFFSET_FOR_LEADER_EPOCH,
        DESCRIBE_LOG_DIRS,
        CREATE_PARTITIONS,
        ELECT_LEADERS,
        ALTER_CONFIGS,
        DESCRIBE_CLUSTER,
        DESCRIBE_RESOURCES,
        ALTER_REASSIGNMENTS,
        LIST_REASSIGNMENTS,
    )
}
