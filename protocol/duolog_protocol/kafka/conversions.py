"""Conversions between Kafka messages and native messages that differ in more than the layout.

Native messages are those of duolog's own protocol, with which the broker's request handlers work.
Each conversion is a pure function. It raises `RefusedError` to answer a request with an error,
without calling the handler.
"""

from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final, Self

from ..batches.batch_headers import CODEC_AT, CODEC_MASK, MAGIC, CorruptBatchError, iter_headers
from ..batches.compression import Codec
from ..batches.old_message_sets import MAGIC_AT, OldMessages, convert_some, to_batch
from ..broker import admin_messages as admin
from ..broker import broker_messages as broker
from ..broker import group_messages as group
from ..codec import Piece
from ..error_codes import KafkaErrorCode
from ..errors import BrokerError, DecodeError
from ..tuples import NamedTuple
from . import api_versions, versions
from .api_versions import KafkaApiVersionsResponse
from .error_responses import retriable_code
from .notation import LAST_VERSION
from .wire import UNKNOWN_ID_MARK, RequestTopics, topic_id_bytes

NO_OPERATIONS: Final = -(1 << 31)
"""Value of `authorizedOperations` if the client has not requested them."""
TOPIC_OPERATIONS: Final = sum(1 << operation for operation in (3, 4, 5, 6, 7, 8, 10, 11))
"""All operations on a topic. The bit numbers are the codes of Kafka's `AclOperation`."""
GROUP_OPERATIONS: Final = sum(1 << operation for operation in (3, 6, 8, 10, 11))
CLUSTER_OPERATIONS: Final = sum(1 << operation for operation in (5, 7, 8, 9, 10, 11, 12))
FIRST_PRODUCE_WITH_BATCHES: Final = 3
"""First version of Produce with record batches (magic 2)."""
FIRST_PRODUCE_WITH_ZSTD: Final = 7
FIRST_PRODUCE_WITH_ABORTABLE: Final = 11
FIRST_FETCH_WITH_BATCHES: Final = 4
"""First version of Fetch with record batches (magic 2)."""
FIRST_FETCH_WITH_ZSTD: Final = 10
FIRST_INIT_WITH_PRODUCER_FENCED: Final = 4
MAX_CONVERTED_BYTES: Final = 1024 * 1024
"""Maximum size of the records in one response after a conversion to an old format."""
MAX_CONVERSION_COST: Final = 5_000
"""Maximum work for such a response, in messages: see `convert_some`."""


class Conversion(NamedTuple):
    """Conversion of the messages of one API. None means that a message needs no conversion."""

    request: type[Any] | None = None
    """Class of the Kafka request."""
    response: type[Any] | None = None
    read: Callable[[Any, int, RequestTopics | None], Any] | None = None
    """(Kafka request, version, topics) -> native request."""
    write: Callable[[Any, Any, int, RequestTopics | None], Any] | None = None
    """(Kafka request, native response, version, topics) -> Kafka response."""
    last_version: int = LAST_VERSION
    """Last version that needs the conversion."""


# ---- Produce -----------------------------------------------------------------------------------


class RecordError(NamedTuple):
    """The reason why a record was refused (KIP-467)."""

    batch_index: int
    """Position of the record in its batch."""
    message: str | None


class RejectedRecords(broker.ProduceResponse):
    """A response with the errors of single records, which only Kafka's protocol has."""

    record_errors: Mapping[tuple[str, int], tuple[RecordError, ...]]
    """By topic and partition."""

    def __new__(
        cls,
        partitions: tuple[broker.ProducePartitionResponse, ...],
        record_errors: Mapping[tuple[str, int], tuple[RecordError, ...]],
    ) -> Self:
        """Create a response that is equal to a `ProduceResponse` with the same partitions."""
        found = super().__new__(cls, partitions)
        found.record_errors = record_errors
        return found


class KafkaProducePartitionResponse(NamedTuple):
    """`ProducePartitionResponse` with the errors of single records."""

    topic: str
    partition: int
    error_code: int
    error_message: str | None
    base_offset: int
    log_append_time_ms: int
    log_start_offset: int
    leader_id: int
    leader_epoch: int
    record_errors: tuple[RecordError, ...]


class KafkaProduceResponse(NamedTuple):
    """Kafka's `ProduceResponse`."""

    partitions: list[KafkaProducePartitionResponse]


_NO_RECORD_ERRORS: Final[tuple[tuple[RecordError, ...]]] = ((),)


def _read_produce(
    request: broker.ProduceRequest, version: int, _topics: RequestTopics | None
) -> broker.ProduceRequest:
    """Convert messages in an old format (magic 0 or 1) to record batches.

    Before version 7, partitions with zstd batches are omitted; `_write_produce` adds their error.
    """
    if version >= FIRST_PRODUCE_WITH_ZSTD:
        return request
    partitions = tuple([each for each in request.partitions if not _has_zstd(each.records)])
    if len(partitions) < len(request.partitions) and request.acks == 0:
        raise DecodeError(f"Produce request, version {version}, has zstd batches and acks=0")
    if version < FIRST_PRODUCE_WITH_BATCHES:
        partitions = tuple([_marked_if_old(each) for each in partitions])
    return request._replace(partitions=partitions)


def _has_zstd(records: Piece) -> bool:
    if len(records) <= CODEC_AT or records[MAGIC_AT] != MAGIC:
        return False
    return records[CODEC_AT] & CODEC_MASK == Codec.ZSTD


def _marked_if_old(partition: broker.ProducePartition) -> broker.ProducePartition:
    records = partition.records
    if len(records) <= MAGIC_AT or records[MAGIC_AT] == MAGIC:
        return partition
    return partition._replace(records=OldMessages(records))


def with_batch(partition: broker.ProducePartition) -> broker.ProducePartition:
    """Convert the records of a partition if they are `OldMessages`."""
    if type(partition.records) is not OldMessages:
        return partition
    try:
        return partition._replace(records=to_batch(partition.records))
    except CorruptBatchError, BrokerError:
        return partition  # the broker detects the same error and reports it for this partition


def _write_produce(
    request: broker.ProduceRequest,
    response: broker.ProduceResponse,
    version: int,
    topics: RequestTopics | None,
) -> Any:
    """Add the errors of records and of omitted partitions.

    Also replaces errors that Kafka's producers do not retry: see `retriable_code`.
    """
    partitions = response.partitions
    if version < FIRST_PRODUCE_WITH_ZSTD and len(partitions) < len(request.partitions):
        answered = {each[:2]: each for each in partitions}
        partitions = tuple(
            [answered.get(each[:2]) or _without_zstd(each, version) for each in request.partitions]
        )
    if topics is not None and topics.has_unknown:
        partitions = tuple(versions.with_unknown_ids(partitions))
    found: list[tuple[Any, ...]] = []
    for each in partitions:
        if not each[2]:
            found.append(each + _NO_RECORD_ERRORS)
            continue
        code = retriable_code(broker.PRODUCE.key, each.error_code)
        is_unverified = code == KafkaErrorCode.INVALID_TXN_STATE and request.transactional_id
        if is_unverified and version >= FIRST_PRODUCE_WITH_ABORTABLE:
            code = KafkaErrorCode.TRANSACTION_ABORTABLE
        errors: tuple[RecordError, ...] = ()
        if isinstance(response, RejectedRecords):
            errors = response.record_errors.get((each.topic, each.partition), ())
        found.append((*each._replace(error_code=code), errors))
    return (found,)


def _without_zstd(
    partition: broker.ProducePartition, version: int
) -> broker.ProducePartitionResponse:
    """Return the error for a partition that `_read_produce` has omitted."""
    code = KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    text = f"zstd needs version {FIRST_PRODUCE_WITH_ZSTD} of Produce; the request has {version}"
    return broker.ProducePartitionResponse(*partition[:2], code, text, -1, -1, -1, -1, -1)


# ---- Fetch -------------------------------------------------------------------------------------


class IncrementalFetchResponse(broker.FetchResponse):
    """A response in a fetch session. It can have topics that its request does not name."""

    topic_ids: Mapping[str, str]

    def __new__(
        cls,
        session_id: int,
        partitions: tuple[broker.FetchPartitionResponse, ...],
        topic_ids: Mapping[str, str],
    ) -> Self:
        """Create a response that is equal to a `FetchResponse` with the first two fields."""
        found = tuple.__new__(cls, (session_id, partitions))
        found.topic_ids = topic_ids
        return found


def _write_fetch(
    request: broker.FetchRequest,
    response: broker.FetchResponse,
    version: int,
    topics: RequestTopics | None,
) -> broker.FetchResponse:
    if version < FIRST_FETCH_WITH_BATCHES:
        return _with_old_messages(request, response, 0 if version < 2 else 1)
    if topics is not None and type(response) is IncrementalFetchResponse:
        for found in response.partitions:
            if found.topic not in topics:
                topics[found.topic] = topic_id_bytes(response.topic_ids[found.topic])
    if topics is None or not topics.has_unknown:
        return response
    return response._replace(
        partitions=tuple(
            [
                each._replace(error_code=KafkaErrorCode.UNKNOWN_TOPIC_ID)
                if each.topic.startswith(UNKNOWN_ID_MARK)
                else each
                for each in response.partitions
            ]
        )
    )


def _with_old_messages(
    request: broker.FetchRequest, response: broker.FetchResponse, magic: int
) -> broker.FetchResponse:
    """Convert record batches for a consumer that supports only old message formats.

    The size of a response is limited, because the conversion blocks the event loop. The consumer
    fetches the remaining records with its next request.
    """
    limit, budget = MAX_CONVERTED_BYTES, MAX_CONVERSION_COST
    zstd = KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    wanted = {(each.topic, each.partition): each for each in request.partitions}
    partitions: list[broker.FetchPartitionResponse] = []
    for found in response.partitions:
        records, code = b"", found.error_code
        if found.records and limit > 0 and budget > 0:
            asked = wanted[found.topic, found.partition]
            max_bytes = min(limit, asked.partition_max_bytes)
            try:
                known = _before_zstd(found.records, asked.fetch_offset)
                records, budget = convert_some(known, magic, asked.fetch_offset, max_bytes, budget)
                if not records and len(known) < len(found.records):
                    code = zstd
            except CorruptBatchError:
                code = KafkaErrorCode.CORRUPT_MESSAGE
        limit -= len(records)
        partitions.append(found._replace(error_code=code, records=records))
    return response._replace(partitions=tuple(partitions))


def _before_zstd(records: Piece, start_offset: int) -> Piece:
    """Return the batches before the first zstd batch, which old consumers cannot read."""
    for position, header in islice(iter_headers(records), MAX_CONVERSION_COST):
        if header.codec == Codec.ZSTD and header.last_offset >= start_offset:
            return memoryview(records)[:position]
    return records


def refuse_fetch(
    response: broker.FetchResponse, problem: Callable[[str, int], int]
) -> broker.FetchResponse:
    """Replace the results of partitions for which `problem` returns an error code, not 0."""
    partitions: list[broker.FetchPartitionResponse] = []
    for each in response.partitions:
        code = problem(each.topic, each.partition)
        if code and each.error_code != KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED:
            failed = (code, -1, -1, -1, (), -1, None, -1, -1, b"")
            partitions.append(broker.FetchPartitionResponse(each.topic, each.partition, *failed))
        else:
            partitions.append(each)
    return response._replace(partitions=tuple(partitions))


# ---- Metadata ----------------------------------------------------------------------------------


class TopicReference(NamedTuple):
    """A topic, identified by name or by id."""

    topic_id: str
    name: str | None


class KafkaMetadataRequest(NamedTuple):
    """Kafka's `MetadataRequest`. Before version 9, `topics` is a list of names."""

    topics: tuple[TopicReference, ...] | None
    allow_auto_topic_creation: bool
    include_cluster_authorized_operations: bool
    include_topic_authorized_operations: bool


class KafkaTopicMetadata(NamedTuple):
    """A topic with its partitions."""

    error_code: int
    name: str | None
    topic_id: str
    is_internal: bool
    partitions: list[broker.PartitionMetadata]
    authorized_operations: int


class KafkaMetadataResponse(NamedTuple):
    """Kafka's `MetadataResponse`."""

    brokers: list[broker.BrokerMetadata]
    cluster_id: str
    controller_id: int
    topics: list[KafkaTopicMetadata]
    cluster_authorized_operations: int


def _read_metadata(
    request: KafkaMetadataRequest, version: int, topics: RequestTopics | None
) -> broker.MetadataRequest:
    wanted: Any = request.topics
    if version == 0 and not wanted:
        wanted = None  # all topics
    elif version >= 9 and wanted:
        wanted = _names(wanted, topics)
    return broker.MetadataRequest(
        wanted, request.allow_auto_topic_creation, request.include_topic_authorized_operations
    )


def _write_metadata(
    request: KafkaMetadataRequest,
    response: broker.MetadataResponse,
    version: int,
    _topics: RequestTopics | None,
) -> KafkaMetadataResponse:
    operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else NO_OPERATIONS
    topics = [_with_partitions(topic, version, operations) for topic in response.topics]
    for partition in response.partitions:
        topics[partition.topic_index].partitions.append(partition)
    return KafkaMetadataResponse(
        response.brokers,
        response.cluster_id,
        response.controller_id,
        topics,
        CLUSTER_OPERATIONS if request.include_cluster_authorized_operations else NO_OPERATIONS,
    )


def _with_partitions(
    topic: broker.TopicMetadata, version: int, operations: int
) -> KafkaTopicMetadata:
    """Return a topic with an empty list of partitions, which the caller fills."""
    if not topic.name.startswith(UNKNOWN_ID_MARK):
        return KafkaTopicMetadata(*topic, [], operations)
    topic_id = topic.name[len(UNKNOWN_ID_MARK) :]
    name = None if version >= 12 else ""
    code = KafkaErrorCode.UNKNOWN_TOPIC_ID
    return KafkaTopicMetadata(code, name, topic_id, False, [], NO_OPERATIONS)


def _names(references: tuple[TopicReference, ...], topics: RequestTopics | None) -> tuple[str, ...]:
    """Return the names of topics that are identified by name or by id.

    The id is used if there is one, because the Java client then sends an empty name.
    """
    return tuple(
        [
            topics.name_of(topic_id) if topic_id and topics is not None else name or ""
            for topic_id, name in references
        ]
    )


# ---- CreateTopics ------------------------------------------------------------------------------


class CreatedTopics(broker.CreateTopicsResponse):
    """A response with the settings of the new topics, which only Kafka's protocol has."""

    configs: Mapping[str, tuple[admin.DescribedConfig, ...]]
    """By topic."""

    def __new__(
        cls,
        topics: tuple[broker.CreateTopicResponse, ...],
        configs: Mapping[str, tuple[admin.DescribedConfig, ...]],
    ) -> Self:
        """Create a response that is equal to a `CreateTopicsResponse` with the same topics."""
        found = super().__new__(cls, topics)
        found.configs = configs
        return found


class KafkaCreateTopicResponse(NamedTuple):
    """`CreateTopicResponse` with the settings of the topic."""

    name: str
    topic_id: str
    error_code: int
    error_message: str | None
    num_partitions: int
    replication_factor: int
    configs: tuple[admin.DescribedConfig, ...]
    config_error_code: int = 0
    """Reason why the settings are omitted."""


class KafkaCreateTopicsResponse(NamedTuple):
    """Kafka's `CreateTopicsResponse`."""

    topics: list[KafkaCreateTopicResponse]


def _write_create_topics(
    _request: broker.CreateTopicsRequest,
    response: broker.CreateTopicsResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> KafkaCreateTopicsResponse:
    """Add the settings of created topics. The response has no data of topics with an error."""
    configs = response.configs if isinstance(response, CreatedTopics) else {}
    return KafkaCreateTopicsResponse(
        [
            KafkaCreateTopicResponse(*each[:4], -1, -1, ())
            if each.error_code
            else KafkaCreateTopicResponse(*each, configs.get(each.name, ()))
            for each in response.topics
        ]
    )


# ---- DeleteTopics ------------------------------------------------------------------------------


class KafkaDeleteTopicsRequest(NamedTuple):
    """Kafka's `DeleteTopicsRequest`. Before version 6, `topics` is a list of names."""

    topics: tuple[TopicReference, ...]
    timeout_ms: int


class NameById(str):
    """The name that a topic id had when a request arrived. Another topic can get the name later."""

    topic_id: str

    def __new__(cls, name: str, topic_id: str) -> Self:
        """Create a text that is equal to `name`."""
        found = super().__new__(cls, name)
        found.topic_id = topic_id
        return found


def _is_unambiguous(topic: TopicReference) -> bool:
    return (topic.name is None) == bool(topic.topic_id)


def _read_delete_topics(
    request: KafkaDeleteTopicsRequest, _version: int, topics: RequestTopics | None
) -> broker.DeleteTopicsRequest:
    names: Any = request.topics
    if topics is not None:
        names = tuple(
            NameById(topics.name_of(topic_id), topic_id) if topic_id else name
            for topic_id, name in filter(_is_unambiguous, names)
        )
    return broker.DeleteTopicsRequest(names, request.timeout_ms)


def _write_delete_topics(
    request: KafkaDeleteTopicsRequest,
    response: broker.DeleteTopicsResponse,
    version: int,
    topics: RequestTopics | None,
) -> Any:
    if version < 3:  # KIP-322
        new, old = KafkaErrorCode.TOPIC_DELETION_DISABLED, KafkaErrorCode.INVALID_REQUEST
        results = [
            x._replace(error_code=old) if x.error_code == new else x for x in response.topics
        ]
        return response._replace(topics=tuple(results))
    if topics is None:
        return response
    refusal = (KafkaErrorCode.INVALID_REQUEST, "give either the name or the id of the topic")
    ambiguous: list[Any] = [
        (each.name, each.topic_id, *refusal) for each in request.topics if not _is_unambiguous(each)
    ]
    return (
        ambiguous
        + [
            (None, each.name[len(UNKNOWN_ID_MARK) :], KafkaErrorCode.UNKNOWN_TOPIC_ID, None)
            if each.name.startswith(UNKNOWN_ID_MARK)
            else each
            for each in response.topics
        ],
    )


# ---- Groups ------------------------------------------------------------------------------------


class KafkaDescribedGroup(NamedTuple):
    """`DescribedGroup` with the operations that the client may use on the group."""

    error_code: int
    error_message: str | None
    group_id: str
    state: str
    protocol_type: str
    protocol_name: str
    members: tuple[group.DescribedMember, ...]
    authorized_operations: int


class KafkaDescribeGroupsResponse(NamedTuple):
    """Kafka's `DescribeGroupsResponse`."""

    groups: list[KafkaDescribedGroup]


def _write_describe_groups(
    request: group.DescribeGroupsRequest,
    response: group.DescribeGroupsResponse,
    version: int,
    _topics: RequestTopics | None,
) -> KafkaDescribeGroupsResponse:
    """From version 6 on, a group that does not exist has an error (KIP-1043)."""
    operations = GROUP_OPERATIONS if request.include_authorized_operations else NO_OPERATIONS
    missing = KafkaErrorCode.GROUP_ID_NOT_FOUND

    def described(each: group.DescribedGroup) -> KafkaDescribedGroup:
        if each.error_code:
            return KafkaDescribedGroup(*each, NO_OPERATIONS)
        if version >= 6 and each.state == "Dead":
            text = "The group does not exist."
            return KafkaDescribedGroup(missing, text, *each[2:], NO_OPERATIONS)
        return KafkaDescribedGroup(*each, operations)

    return KafkaDescribeGroupsResponse([described(each) for each in response.groups])


# ---- Administration ----------------------------------------------------------------------------


def _write_describe_configs(
    _request: admin.DescribeResourcesRequest,
    response: admin.DescribeResourcesResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> admin.DescribeResourcesResponse:
    """Convert to version 0, which has a flag for default values instead of the source."""
    return admin.DescribeResourcesResponse(
        tuple([each._replace(configs=_without_sources(each)) for each in response.resources])
    )


def _without_sources(resource: admin.DescribedResource) -> tuple[admin.DescribedConfig, ...]:
    default = admin.ConfigSource.DEFAULT_CONFIG
    return tuple([each._replace(source=each.source == default) for each in resource.configs])


class KafkaDescribeClusterRequest(NamedTuple):
    """Kafka's `DescribeClusterRequest`."""

    include_authorized_operations: bool
    endpoint_type: int
    include_fenced_brokers: bool


class KafkaClusterBroker(NamedTuple):
    """`ClusterBroker` with its state."""

    broker_id: int
    host: str
    port: int
    rack: str | None
    is_fenced: bool


class KafkaDescribeClusterResponse(NamedTuple):
    """`DescribeClusterResponse` with the operations that the client may use on the cluster."""

    error_code: int
    error_message: str | None
    endpoint_type: int
    cluster_id: str
    controller_id: int
    brokers: tuple[KafkaClusterBroker, ...]
    authorized_operations: int


def _read_describe_cluster(
    request: KafkaDescribeClusterRequest, _version: int, _topics: RequestTopics | None
) -> admin.DescribeClusterRequest:
    return admin.DescribeClusterRequest(request.endpoint_type, request.include_fenced_brokers)


def _write_describe_cluster(
    request: KafkaDescribeClusterRequest,
    response: admin.DescribeClusterResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> KafkaDescribeClusterResponse:
    has_operations = request.include_authorized_operations and not response.error_code
    operations = CLUSTER_OPERATIONS if has_operations else NO_OPERATIONS
    brokers = [KafkaClusterBroker(*each, is_fenced=False) for each in response.brokers]
    brokers += [KafkaClusterBroker(*each, is_fenced=True) for each in response.fenced_brokers]
    return KafkaDescribeClusterResponse(*response[:5], tuple(brokers), operations)


CONVERSIONS: Final[dict[int, Conversion]] = {
    0: Conversion(response=KafkaProduceResponse, read=_read_produce, write=_write_produce),
    1: Conversion(write=_write_fetch),
    2: Conversion(read=versions.read_list_offsets, write=versions.write_list_offsets),
    3: Conversion(KafkaMetadataRequest, KafkaMetadataResponse, _read_metadata, _write_metadata),
    8: Conversion(write=versions.write_offset_commit),
    9: Conversion(write=versions.write_offset_fetch),
    11: Conversion(write=versions.write_join_group, last_version=6),
    13: Conversion(write=versions.write_leave_group, last_version=2),
    14: Conversion(read=versions.read_sync_group),
    15: Conversion(response=KafkaDescribeGroupsResponse, write=_write_describe_groups),
    18: Conversion(
        api_versions.KafkaApiVersionsRequest, KafkaApiVersionsResponse, api_versions.read_request
    ),
    19: Conversion(response=KafkaCreateTopicsResponse, write=_write_create_topics),
    20: Conversion(KafkaDeleteTopicsRequest, None, _read_delete_topics, _write_delete_topics),
    22: Conversion(read=versions.read_init_producer_id),
    24: Conversion(write=versions.write_add_partitions),
    25: Conversion(write=versions.write_old_fencing, last_version=1),
    26: Conversion(write=versions.write_old_fencing, last_version=1),
    27: Conversion(versions.KafkaWriteMarkersRequest, read=versions.read_markers),
    28: Conversion(write=versions.write_txn_offset_commit),
    32: Conversion(write=_write_describe_configs, last_version=0),
    45: Conversion(None, versions.KafkaReassignmentsResponse, write=versions.write_reassignments),
    68: Conversion(read=versions.read_consumer_heartbeat),
    60: Conversion(
        KafkaDescribeClusterRequest,
        KafkaDescribeClusterResponse,
        _read_describe_cluster,
        _write_describe_cluster,
    ),
}
"""By Kafka API key."""
