"""Messages between a client and kbroker.

API keys and fields are those of Kafka. Where Kafka nests partitions in topics, the list here is
flat and every partition names its topic. The context of every response is `throttle_time_ms`. An
error code inside a body is a `KafkaErrorCode` and concerns that entry only; the error code of the
envelope concerns the whole request.
"""

# No postponed annotations: NamedTuple would compile each of them, which delays the start.
from typing import Final, NamedTuple

from ..apis import API_VERSIONS, AnyApi, Api
from ..codec import (
    BOOL,
    INT8,
    INT16,
    INT32,
    INT64,
    MAX_ARRAY_COUNT,
    FieldType,
    Piece,
    Schema,
    array,
    long_list,
    records,
    since,
    string,
    structure,
)
from ..types import TopicPartition

MAX_FRAME_BYTES: Final = 100 * 1024 * 1024
"""Default of the maximum size of a request (`socket.request.max.bytes`)."""
MAX_RESPONSE_BYTES: Final = (1 << 31) - 1
"""Maximum size of any frame, whatever the settings of the broker."""
MAX_TOPIC_NAME_BYTES: Final = 249
MAX_PARTITIONS_PER_REQUEST: Final = 10_000
MAX_TOPICS_PER_REQUEST: Final = 10_000
INLINE_COUNT: Final = 16
"""Maximum number of list elements that are encoded in the header; a longer list is an attachment.

A list that does not fit into the header is an attachment too.
"""
MAX_LIST_BYTES: Final = 64 * 1024 * 1024
MAX_LIST_ENTRIES: Final = 1_000_000

LATEST_TIMESTAMP: Final = -1
EARLIEST_TIMESTAMP: Final = -2
MAX_TIMESTAMP: Final = -3

# The bound is above MAX_TOPIC_NAME_BYTES, so that a topic name that is too long gets the error
# INVALID_TOPIC_EXCEPTION and not a closed connection.
_TOPIC: Final = string(1024)
_NAME: Final = string(0x7FFF)
"""As long as a string in Kafka's protocol."""
_TEXT: Final = string(0x7FFF, nullable=True)
_BATCHES: Final = records(MAX_RESPONSE_BYTES)


def _short_or_long_list(of: FieldType, max_count: int) -> FieldType:
    """A list that is usually short: inline up to `INLINE_COUNT` elements, else an attachment."""
    return long_list(of, max_count, MAX_LIST_BYTES, inline_count=INLINE_COUNT)


class ProducePartition(NamedTuple):
    """The record batch for one partition."""

    topic: str
    partition: int
    records: Piece
    """Exactly one RecordBatch v2, opaque."""


class ProduceRequest(NamedTuple):
    """Append records. With `acks` 0 the broker sends no response."""

    transactional_id: str | None
    acks: int
    """0, 1 or -1 (all in-sync replicas)."""
    timeout_ms: int
    """Maximum time to wait for the acknowledgements of replicas."""
    partitions: tuple[ProducePartition, ...]
    is_transaction_v2: bool = False
    """The request also adds its partitions to the transaction (KIP-890)."""


class ProducePartitionResponse(NamedTuple):
    """The offset at which the batch of one partition was appended, or an error."""

    topic: str
    partition: int
    error_code: int
    error_message: str | None
    base_offset: int
    """-1 if an error is reported."""
    log_append_time_ms: int
    """-1 unless the topic uses LogAppendTime."""
    log_start_offset: int
    leader_id: int
    """With NOT_LEADER_OR_FOLLOWER the leader that this broker knows (KIP-951), otherwise -1."""
    leader_epoch: int


class ProduceResponse(NamedTuple):
    """One entry for each partition of the request, in the same order."""

    partitions: tuple[ProducePartitionResponse, ...]


class FetchPartition(NamedTuple):
    """The position to read from in one partition."""

    topic: str
    partition: int
    current_leader_epoch: int
    """-1 skips the check of the leader epoch."""
    fetch_offset: int
    last_fetched_epoch: int
    """-1 skips the check for log divergence."""
    log_start_offset: int
    """The start offset of a follower's log; -1 from a consumer."""
    partition_max_bytes: int


class FetchRequest(NamedTuple):
    """Read record batches. The broker answers once it has `min_bytes` or after `max_wait_ms`."""

    replica_id: int
    """-1 means a consumer."""
    replica_epoch: int
    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation_level: int
    """0 read_uncommitted, 1 read_committed."""
    session_id: int
    """0 means no fetch session (KIP-227). A consumer's session belongs to its connection."""
    session_epoch: int
    """Number of the request in its session; 0 begins one, -1 means no session."""
    rack_id: str
    partitions: tuple[FetchPartition, ...]
    topic_ids: tuple[str, ...] = ()
    """From a follower: the topic id of each entry of `partitions` (KIP-516)."""
    forgotten: tuple[TopicPartition, ...] = ()
    """From a consumer: the partitions that leave its session."""


class AbortedTransaction(NamedTuple):
    """An aborted transaction, whose records a read_committed consumer skips."""

    producer_id: int
    first_offset: int


class EpochEndOffset(NamedTuple):
    """The end offset of the latest leader epoch that both logs may have in common (KIP-595)."""

    leader_epoch: int
    end_offset: int


class FetchPartitionResponse(NamedTuple):
    """The result of reading one partition."""

    topic: str
    partition: int
    error_code: int
    high_watermark: int
    last_stable_offset: int
    log_start_offset: int
    aborted_transactions: tuple[AbortedTransaction, ...]
    preferred_read_replica: int
    diverging_epoch: EpochEndOffset | None
    leader_id: int
    leader_epoch: int
    records: Piece
    """Complete batches, of which the first may begin before the fetch offset; the last may be
    truncated."""


class FetchResponse(NamedTuple):
    """One entry for each partition of the request, in the same order.

    In a session, one entry for each partition with changes.
    """

    session_id: int
    partitions: tuple[FetchPartitionResponse, ...]


class ListOffsetsPartition(NamedTuple):
    """The timestamp to look up in one partition."""

    topic: str
    partition: int
    current_leader_epoch: int
    timestamp_ms: int
    """-1 is the log end, -2 the log start, -3 the record with the largest timestamp. Any other
    value selects the first record with this timestamp or a later one."""


class ListOffsetsRequest(NamedTuple):
    """Look up offsets by timestamp."""

    replica_id: int
    isolation_level: int
    partitions: tuple[ListOffsetsPartition, ...]


class ListOffsetsPartitionResponse(NamedTuple):
    """The offset that was found; -1 if no record is late enough."""

    topic: str
    partition: int
    error_code: int
    timestamp_ms: int
    offset: int
    leader_epoch: int


class ListOffsetsResponse(NamedTuple):
    """One entry for each partition of the request, in the same order."""

    partitions: tuple[ListOffsetsPartitionResponse, ...]


class MetadataRequest(NamedTuple):
    """Request the brokers, the topics and the partition leaders; `topics` None means all topics."""

    topics: tuple[str, ...] | None
    allow_auto_topic_creation: bool
    include_topic_authorized_operations: bool


class BrokerMetadata(NamedTuple):
    """A live broker."""

    node_id: int
    host: str
    port: int
    rack: str | None


class TopicMetadata(NamedTuple):
    """A topic. Its partitions are in `MetadataResponse.partitions`."""

    error_code: int
    name: str
    topic_id: str
    """The base64url form of the 16 bytes: 22 characters."""
    is_internal: bool


class PartitionMetadata(NamedTuple):
    """A partition of the topic at index `topic_index` of `MetadataResponse.topics`."""

    topic_index: int
    error_code: int
    partition: int
    leader_id: int
    leader_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    offline_replicas: tuple[int, ...]


class MetadataResponse(NamedTuple):
    """The cluster state that this broker knows."""

    cluster_id: str
    controller_id: int
    """-1 if the broker knows no controller."""
    brokers: list[BrokerMetadata]
    topics: list[TopicMetadata]
    partitions: list[PartitionMetadata]


class ReplicaAssignment(NamedTuple):
    """The brokers that hold a partition; the first one is the preferred leader."""

    partition: int
    replicas: tuple[int, ...]


class TopicConfig(NamedTuple):
    """A topic setting. The value None removes the setting."""

    name: str
    value: str | None


class NewTopicRequest(NamedTuple):
    """A topic to create."""

    name: str
    num_partitions: int
    """-1 selects the broker's default, or the number of `assignments` if there are any."""
    replication_factor: int
    """-1 selects the broker's default, or the number of replicas in `assignments` if there are any.
    """
    assignments: tuple[ReplicaAssignment, ...]
    configs: tuple[TopicConfig, ...]


class CreateTopicsRequest(NamedTuple):
    """Create topics. Each topic succeeds or fails independently."""

    topics: list[NewTopicRequest]
    timeout_ms: int
    validate_only: bool


class CreateTopicResponse(NamedTuple):
    """The result for one topic."""

    name: str
    topic_id: str
    error_code: int
    error_message: str | None
    num_partitions: int
    replication_factor: int


class CreateTopicsResponse(NamedTuple):
    """One entry for each topic of the request, in the same order."""

    topics: tuple[CreateTopicResponse, ...]


class DeleteTopicsRequest(NamedTuple):
    """Delete topics. Each topic succeeds or fails independently."""

    names: tuple[str, ...]
    timeout_ms: int


class DeleteTopicResponse(NamedTuple):
    """The result for one topic."""

    name: str
    topic_id: str
    error_code: int
    error_message: str | None


class DeleteTopicsResponse(NamedTuple):
    """One entry for each topic of the request, in the same order."""

    topics: tuple[DeleteTopicResponse, ...]


class InitProducerIdRequest(NamedTuple):
    """Request a producer id."""

    transactional_id: str | None
    transaction_timeout_ms: int
    producer_id: int
    """-1, or the producer's current id to get the same id with a higher epoch (KIP-360)."""
    producer_epoch: int


class InitProducerIdResponse(NamedTuple):
    """The producer id and its epoch."""

    producer_id: int
    producer_epoch: int


class DescribeConfigsRequest(NamedTuple):
    """Request all settings of topics."""

    topics: tuple[str, ...]


class ConfigEntry(NamedTuple):
    """The effective value of a setting."""

    name: str
    value: str
    is_default: bool
    documentation: str


class DescribeConfigsResult(NamedTuple):
    """The settings of one topic."""

    topic: str
    error_code: int
    error_message: str | None
    entries: tuple[ConfigEntry, ...]


class DescribeConfigsResponse(NamedTuple):
    """One entry for each topic of the request, in the same order."""

    results: list[DescribeConfigsResult]


_BROKER_IDS: Final = array(INT32)

PRODUCE: Final = Api(
    0,
    "Produce",
    Schema(
        ProduceRequest,
        _TEXT,
        INT16,
        INT32,
        _short_or_long_list(
            structure(ProducePartition, _TOPIC, INT32, _BATCHES), MAX_PARTITIONS_PER_REQUEST
        ),
        since(1, BOOL, False),
    ),
    Schema(
        ProduceResponse,
        _short_or_long_list(
            structure(
                ProducePartitionResponse,
                *(_TOPIC, INT32, INT16, _TEXT, INT64, INT64, INT64, INT32, INT32),
            ),
            MAX_PARTITIONS_PER_REQUEST,
        ),
    ),
    max_version=1,
)
FETCH: Final = Api(
    1,
    "Fetch",
    Schema(
        FetchRequest,
        *(INT32, INT64, INT32, INT32, INT32, INT8, INT32, INT32, _NAME),
        _short_or_long_list(
            structure(FetchPartition, _TOPIC, INT32, INT32, INT64, INT32, INT64, INT32),
            MAX_PARTITIONS_PER_REQUEST,
        ),
        since(1, _short_or_long_list(string(22), MAX_PARTITIONS_PER_REQUEST), ()),
        since(
            2,
            _short_or_long_list(
                structure(TopicPartition, _TOPIC, INT32), MAX_PARTITIONS_PER_REQUEST
            ),
            (),
        ),
    ),
    Schema(
        FetchResponse,
        INT32,
        _short_or_long_list(
            structure(
                FetchPartitionResponse,
                *(_TOPIC, INT32, INT16, INT64, INT64, INT64),
                long_list(
                    structure(AbortedTransaction, INT64, INT64),
                    *(MAX_LIST_ENTRIES, MAX_LIST_BYTES),
                    inline_count=MAX_ARRAY_COUNT,
                ),
                INT32,
                structure(EpochEndOffset, INT32, INT64, nullable=True),
                *(INT32, INT32),
                _BATCHES,
            ),
            MAX_PARTITIONS_PER_REQUEST,
        ),
    ),
    max_version=2,
)
LIST_OFFSETS: Final = Api(
    2,
    "ListOffsets",
    Schema(
        ListOffsetsRequest,
        INT32,
        INT8,
        _short_or_long_list(
            structure(ListOffsetsPartition, _TOPIC, INT32, INT32, INT64),
            MAX_PARTITIONS_PER_REQUEST,
        ),
    ),
    Schema(
        ListOffsetsResponse,
        _short_or_long_list(
            structure(ListOffsetsPartitionResponse, _TOPIC, INT32, INT16, INT64, INT64, INT32),
            MAX_PARTITIONS_PER_REQUEST,
        ),
    ),
)
METADATA: Final = Api(
    3,
    "Metadata",
    Schema(
        MetadataRequest,
        long_list(
            *(_TOPIC, MAX_TOPICS_PER_REQUEST, MAX_LIST_BYTES),
            inline_count=INLINE_COUNT,
            nullable=True,
        ),
        BOOL,
        BOOL,
    ),
    Schema(
        MetadataResponse,
        string(64),
        INT32,
        long_list(
            structure(BrokerMetadata, INT32, string(256), INT32, _TEXT),
            MAX_LIST_ENTRIES,
            MAX_LIST_BYTES,
        ),
        long_list(
            structure(TopicMetadata, INT16, _TOPIC, string(64), BOOL),
            MAX_LIST_ENTRIES,
            MAX_LIST_BYTES,
        ),
        long_list(
            structure(
                PartitionMetadata,
                *(INT32, INT16, INT32, INT32, INT32, _BROKER_IDS, _BROKER_IDS, _BROKER_IDS),
            ),
            MAX_LIST_ENTRIES,
            MAX_LIST_BYTES,
        ),
    ),
)
CREATE_TOPICS: Final = Api(
    19,
    "CreateTopics",
    Schema(
        CreateTopicsRequest,
        long_list(
            structure(
                NewTopicRequest,
                _TOPIC,
                INT32,
                INT16,
                long_list(
                    structure(ReplicaAssignment, INT32, _BROKER_IDS),
                    *(MAX_LIST_ENTRIES, MAX_LIST_BYTES),
                    inline_count=MAX_ARRAY_COUNT,
                ),
                array(structure(TopicConfig, string(256), _TEXT), 128),
            ),
            *(128, MAX_LIST_BYTES),
        ),
        INT32,
        BOOL,
    ),
    Schema(
        CreateTopicsResponse,
        _short_or_long_list(
            structure(CreateTopicResponse, _TOPIC, string(64), INT16, _TEXT, INT32, INT16), 128
        ),
    ),
)
DELETE_TOPICS: Final = Api(
    20,
    "DeleteTopics",
    Schema(DeleteTopicsRequest, _short_or_long_list(_TOPIC, 128), INT32),
    Schema(
        DeleteTopicsResponse,
        _short_or_long_list(structure(DeleteTopicResponse, _TOPIC, string(64), INT16, _TEXT), 128),
    ),
)
INIT_PRODUCER_ID: Final = Api(
    22,
    "InitProducerId",
    Schema(InitProducerIdRequest, _TEXT, INT32, INT64, INT16),
    Schema(InitProducerIdResponse, INT64, INT16),
)
DESCRIBE_CONFIGS: Final = Api(
    32,
    "DescribeConfigs",
    Schema(DescribeConfigsRequest, _short_or_long_list(_TOPIC, 128)),
    Schema(
        DescribeConfigsResponse,
        long_list(
            structure(
                DescribeConfigsResult,
                _TOPIC,
                INT16,
                _TEXT,
                array(structure(ConfigEntry, string(256), _NAME, BOOL, _NAME)),
            ),
            *(128, MAX_LIST_BYTES),
        ),
    ),
)

BROKER_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        API_VERSIONS,
        PRODUCE,
        FETCH,
        LIST_OFFSETS,
        METADATA,
        CREATE_TOPICS,
        DELETE_TOPICS,
        INIT_PRODUCER_ID,
        DESCRIBE_CONFIGS,
    )
}
