"""The requests and responses that run transactions, and those that list and describe them.

The API keys and fields are those of Kafka 4.4, newest version. Kafka groups partitions by topic;
here each partition names its topic. `error_code` fields are `KafkaErrorCode`s. InitProducerId is in
`broker_messages`.
"""

from typing import Annotated, Final

from ..apis import AnyApi
from ..derived_schema import Since
from ..tuples import NamedTuple
from .acl_types import (
    READ_GROUP,
    READ_TOPICS,
    WRITE_TRANSACTION,
    AclOperation,
    AclResourceType,
    Needs,
)
from .declaration import DeclaredApi
from .group_messages import (
    OffsetCommitPartition,
    PartitionResult,
    TopicPartitionName,
    partition_results,
)


class TransactionPartitions(NamedTuple):
    """Partitions that a transaction is to write to."""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    verify_only: bool
    """Only check that the partitions are part of the transaction (KIP-890)."""
    partitions: tuple[TopicPartitionName, ...]


class AddPartitionsToTxnRequest(NamedTuple):
    """Add partitions to transactions. A producer sends one transaction, a broker several."""

    transactions: tuple[TransactionPartitions, ...]


class TransactionPartitionResults(NamedTuple):
    """The results for the partitions of one transaction."""

    transactional_id: str
    partitions: tuple[PartitionResult, ...]


class AddPartitionsToTxnResponse(NamedTuple):
    """One entry per transaction, in the order of the request."""

    error_code: int
    transactions: tuple[TransactionPartitionResults, ...]


class AddOffsetsToTxnRequest(NamedTuple):
    """Add the committed offsets of a group to a transaction."""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    group_id: str


class AddOffsetsToTxnResponse(NamedTuple):
    """The result."""

    error_code: int


class EndTxnRequest(NamedTuple):
    """Commit or abort a transaction."""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    is_committed: bool
    """False: aborted."""
    is_transaction_v2: Annotated[bool, Since(1)] = False
    """The producer gets a new epoch (KIP-890)."""


class EndTxnResponse(NamedTuple):
    """The result; with `is_transaction_v2`, also the id and epoch for the next transaction."""

    error_code: int
    producer_id: Annotated[int, Since(1)] = -1
    producer_epoch: Annotated[int, Since(1)] = -1


class TxnMarker(NamedTuple):
    """The result of one transaction, to be written to its partitions."""

    producer_id: int
    producer_epoch: int
    is_committed: bool
    partitions: tuple[TopicPartitionName, ...]
    coordinator_epoch: int
    """Leader epoch of the coordinator's partition. An operator takes it from DescribeProducers."""


class WriteTxnMarkersRequest(NamedTuple):
    """End transactions in partitions. A coordinator or an operator sends it to their leader."""

    markers: tuple[TxnMarker, ...]
    transaction_versions: Annotated[tuple[int, ...], Since(1)] = ()
    """Level of `transaction.version` of each marker (KIP-1228); empty means 0 for all."""


class TxnMarkerResult(NamedTuple):
    """The results for the partitions of one marker."""

    producer_id: int
    partitions: tuple[PartitionResult, ...]


class WriteTxnMarkersResponse(NamedTuple):
    """One entry per marker, in the order of the request."""

    markers: tuple[TxnMarkerResult, ...]


class TxnOffsetCommitRequest(NamedTuple):
    """Commit offsets of a group as part of a transaction."""

    transactional_id: str
    group_id: str
    producer_id: int
    producer_epoch: int
    generation_id: int
    """-1: do not check the membership."""
    member_id: str
    group_instance_id: str | None
    partitions: tuple[OffsetCommitPartition, ...]
    is_transaction_v2: Annotated[bool, Since(1)] = False
    """The request also adds the group to the transaction (KIP-890)."""


class TxnOffsetCommitResponse(NamedTuple):
    """One result per partition, in the order of the request."""

    partitions: tuple[PartitionResult, ...]


class UnknownGroupTxnCommit(TxnOffsetCommitResponse):
    """Refuses a member of an unknown group. Kafka's protocol has its own error code for that."""


class DescribeProducersRequest(NamedTuple):
    """Describe the producers that write to partitions (KIP-664)."""

    partitions: tuple[TopicPartitionName, ...]


class ActiveProducer(NamedTuple):
    """A producer that a partition remembers."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    """-1: none."""
    last_timestamp_ms: int
    coordinator_epoch: int
    transaction_start_offset: int
    """First offset of its open transaction, -1 if it has none."""


class PartitionProducers(NamedTuple):
    """The producers of one partition."""

    topic: str
    partition: int
    error_code: int
    error_message: str | None
    producers: tuple[ActiveProducer, ...]


class DescribeProducersResponse(NamedTuple):
    """One entry per partition, in the order of the request."""

    partitions: tuple[PartitionProducers, ...]


class DescribeTransactionsRequest(NamedTuple):
    """Describe transactions."""

    transactional_ids: tuple[str, ...]


class DescribedTransaction(NamedTuple):
    """The state of one transactional id."""

    error_code: int
    transactional_id: str
    state: str
    """Kafka's name of it, such as `Ongoing`."""
    timeout_ms: int
    start_time_ms: int
    """-1 if no transaction is open."""
    producer_id: int
    producer_epoch: int
    partitions: tuple[TopicPartitionName, ...]


class DescribeTransactionsResponse(NamedTuple):
    """One entry per transactional id, in the order of the request."""

    transactions: tuple[DescribedTransaction, ...]


class ListTransactionsRequest(NamedTuple):
    """List transactions; an empty filter matches all."""

    states: tuple[str, ...]
    producer_ids: tuple[int, ...]
    min_duration_ms: int
    """List only transactions that are open for longer; -1: list all."""
    id_pattern: Annotated[str | None, Since(1)] = None
    """Regular expression that the whole transactional id must match (KIP-1152)."""


class ListedTransaction(NamedTuple):
    """A transactional id in a list."""

    transactional_id: str
    producer_id: int
    state: str


class ListTransactionsResponse(NamedTuple):
    """The transactional ids that this broker coordinates."""

    error_code: int
    unknown_states: tuple[str, ...]
    """States of the filter that do not exist."""
    transactions: tuple[ListedTransaction, ...]


def _refuse_add_partitions_to_txn(
    request: AddPartitionsToTxnRequest, code: int, _text: str
) -> AddPartitionsToTxnResponse:
    results = [
        TransactionPartitionResults(each.transactional_id, partition_results(each.partitions, code))
        for each in request.transactions
    ]
    return AddPartitionsToTxnResponse(code, tuple(results))


ADD_PARTITIONS_TO_TXN: Final = DeclaredApi(
    24,
    "AddPartitionsToTxn",
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    kafka_versions=range(6),
    flexible_from=3,
    kafka_request="""
        transactions <transactional_id s,
        producer_id l,
        producer_epoch h,
        verify_only =False,
        partitions [
            topic s,
            *partition [i]
        ]>@0-3,
        transactions [
            transactional_id s,
            producer_id l,
            producer_epoch h,
            verify_only z,
            partitions [
                topic s,
                *partition [i]
            ]
        ]@4+
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h@4+,
        transactions [
            transactional_id s,
            partitions [
                topic s,
                *[
                    partition i,
                    error_code h
                ]
            ]
        ]@4+,
        transactions <partitions [
            topic s,
            *[
                partition i,
                error_code h
            ]
        ]>@0-3
    """,
    needs=(),
    has_broker_form=True,
    refusal=_refuse_add_partitions_to_txn,
)
ADD_OFFSETS_TO_TXN: Final = DeclaredApi(
    25,
    "AddOffsetsToTxn",
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    kafka_versions=range(5),
    flexible_from=3,
    kafka_request="""
        transactional_id s,
        producer_id l,
        producer_epoch h,
        group_id s
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h
    """,
    needs=(WRITE_TRANSACTION, READ_GROUP),
    refusal=lambda _, code, _text: AddOffsetsToTxnResponse(code),
)
END_TXN: Final = DeclaredApi(
    26,
    "EndTxn",
    EndTxnRequest,
    EndTxnResponse,
    max_version=1,
    kafka_versions=range(6),
    flexible_from=3,
    kafka_request="""
        transactional_id s,
        producer_id l,
        producer_epoch h,
        is_committed z,
        is_transaction_v2 true@5+=False
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h,
        producer_id l@5+,
        producer_epoch h@5+
    """,
    needs=(WRITE_TRANSACTION,),
    refusal=lambda _, code, _text: EndTxnResponse(code),
)


def _refuse_write_txn_markers(
    request: WriteTxnMarkersRequest, code: int, _text: str
) -> WriteTxnMarkersResponse:
    results = [
        TxnMarkerResult(each.producer_id, partition_results(each.partitions, code))
        for each in request.markers
    ]
    return WriteTxnMarkersResponse(tuple(results))


WRITE_TXN_MARKERS: Final = DeclaredApi(
    27,
    "WriteTxnMarkers",
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
    max_version=1,
    kafka_versions=range(3),
    flexible_from=1,
    kafka_request="""
        markers [
            producer_id l,
            producer_epoch h,
            is_committed z,
            partitions [
                topic s,
                *partition [i]
            ],
            coordinator_epoch i,
            transaction_version b@2+=0
        ]
    """,
    kafka_response="""
        markers [
            producer_id l,
            partitions [
                topic s,
                *[
                    partition i,
                    error_code h
                ]
            ]
        ]
    """,
    needs=(),
    has_broker_form=True,
    refusal=_refuse_write_txn_markers,
)
TXN_OFFSET_COMMIT: Final = DeclaredApi(
    28,
    "TxnOffsetCommit",
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    max_version=1,
    kafka_versions=range(7),
    flexible_from=3,
    kafka_request="""
        transactional_id s,
        group_id s,
        producer_id l,
        producer_epoch h,
        generation_id i@3+=-1,
        member_id s@3+="",
        group_instance_id s?@3+=None,
        partitions [
            topic s@0-5,
            topic t@6+,
            *[
                partition i,
                offset l,
                leader_epoch i@2+=-1,
                metadata s?
            ]
        ],
        is_transaction_v2 true@5+=False
    """,
    kafka_response="""
        throttle_time_ms i,
        partitions [
            topic s@0-5,
            topic t@6+,
            *[
                partition i,
                error_code h
            ]
        ]
    """,
    needs=(WRITE_TRANSACTION, READ_GROUP, READ_TOPICS),
    refusal=lambda request, code, _text: TxnOffsetCommitResponse(
        partition_results(request.partitions, code)
    ),
)


def _refuse_describe_producers(
    request: DescribeProducersRequest, code: int, text: str
) -> DescribeProducersResponse:
    return DescribeProducersResponse(
        tuple([PartitionProducers(*each, code, text, ()) for each in request.partitions])
    )


DESCRIBE_PRODUCERS: Final = DeclaredApi(
    61,
    "DescribeProducers",
    DescribeProducersRequest,
    DescribeProducersResponse,
    kafka_versions=range(1),
    flexible_from=0,
    kafka_request="""
        partitions [
            topic s,
            *partition [i]
        ]
    """,
    kafka_response="""
        throttle_time_ms i,
        partitions [
            topic s,
            *[
                partition i,
                error_code h,
                error_message s?,
                producers [
                    producer_id l,
                    producer_epoch i,
                    last_sequence i,
                    last_timestamp_ms l,
                    coordinator_epoch i,
                    transaction_start_offset l
                ]
            ]
        ]
    """,
    needs=(READ_TOPICS,),
    refusal=_refuse_describe_producers,
)


def _refuse_describe_transactions(
    request: DescribeTransactionsRequest, code: int, _text: str
) -> DescribeTransactionsResponse:
    return DescribeTransactionsResponse(
        tuple(
            [
                DescribedTransaction(code, each, "", 0, -1, -1, -1, ())
                for each in request.transactional_ids
            ]
        )
    )


DESCRIBE_TRANSACTIONS: Final = DeclaredApi(
    65,
    "DescribeTransactions",
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    kafka_request="transactional_ids [s]",
    kafka_response="""
        throttle_time_ms i,
        transactions [
            error_code h,
            transactional_id s,
            state s,
            timeout_ms i,
            start_time_ms l,
            producer_id l,
            producer_epoch h,
            partitions [
                topic s,
                *partition [i]
            ]
        ]
    """,
    needs=(
        Needs(
            AclOperation.DESCRIBE,
            AclResourceType.TRANSACTIONAL_ID,
            each="transactional_ids",
            results="transactions",
        ),
    ),
    refusal=_refuse_describe_transactions,
)
LIST_TRANSACTIONS: Final = DeclaredApi(
    66,
    "ListTransactions",
    ListTransactionsRequest,
    ListTransactionsResponse,
    max_version=1,
    kafka_versions=range(3),
    flexible_from=0,
    kafka_request="""
        states [s],
        producer_ids [l],
        min_duration_ms l@1+=-1,
        id_pattern s?@2+=None
    """,
    kafka_response="""
        throttle_time_ms i,
        error_code h,
        unknown_states [s],
        transactions [
            transactional_id s,
            producer_id l,
            state s
        ]
    """,
    needs=(),
    refusal=lambda _, code, _text: ListTransactionsResponse(code, (), ()),
)

TRANSACTION_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        ADD_PARTITIONS_TO_TXN,
        ADD_OFFSETS_TO_TXN,
        END_TXN,
        WRITE_TXN_MARKERS,
        TXN_OFFSET_COMMIT,
        DESCRIBE_PRODUCERS,
        DESCRIBE_TRANSACTIONS,
        LIST_TRANSACTIONS,
    )
}
