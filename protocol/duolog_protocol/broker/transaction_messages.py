"""Messages of transactions: the coordinator's requests and what administrators see of them.

The API keys and fields are those of Kafka 4.4, newest version. Kafka groups partitions by topic;
here each partition names its topic. `error_code` fields are `KafkaErrorCode`s. InitProducerId is in
`broker_messages`.
"""

# No postponed annotations: NamedTuple would compile each of them, which delays the start.
from typing import Final, NamedTuple

from ..apis import AnyApi
from ..derived_schema import DerivedApi
from .group_messages import OffsetCommitPartition, PartitionResult, TopicPartitionName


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
    is_transaction_v2: bool = False
    """The producer gets a new epoch (KIP-890)."""


class EndTxnResponse(NamedTuple):
    """The result; with `is_transaction_v2`, also the id and epoch for the next transaction."""

    error_code: int
    producer_id: int = -1
    producer_epoch: int = -1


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
    transaction_versions: tuple[int, ...] = ()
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
    is_transaction_v2: bool = False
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
    id_pattern: str | None = None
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


ADD_PARTITIONS_TO_TXN: Final = DerivedApi(
    24, "AddPartitionsToTxn", AddPartitionsToTxnRequest, AddPartitionsToTxnResponse
)
ADD_OFFSETS_TO_TXN: Final = DerivedApi(
    25, "AddOffsetsToTxn", AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
)
END_TXN: Final = DerivedApi(26, "EndTxn", EndTxnRequest, EndTxnResponse, max_version=1)
WRITE_TXN_MARKERS: Final = DerivedApi(
    27, "WriteTxnMarkers", WriteTxnMarkersRequest, WriteTxnMarkersResponse, max_version=1
)
TXN_OFFSET_COMMIT: Final = DerivedApi(
    28, "TxnOffsetCommit", TxnOffsetCommitRequest, TxnOffsetCommitResponse, max_version=1
)
DESCRIBE_PRODUCERS: Final = DerivedApi(
    61, "DescribeProducers", DescribeProducersRequest, DescribeProducersResponse
)
DESCRIBE_TRANSACTIONS: Final = DerivedApi(
    65, "DescribeTransactions", DescribeTransactionsRequest, DescribeTransactionsResponse
)
LIST_TRANSACTIONS: Final = DerivedApi(
    66, "ListTransactions", ListTransactionsRequest, ListTransactionsResponse, max_version=1
)

TRANSACTION_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        *(ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN, END_TXN, WRITE_TXN_MARKERS, TXN_OFFSET_COMMIT),
        *(DESCRIBE_PRODUCERS, DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS),
    )
}
