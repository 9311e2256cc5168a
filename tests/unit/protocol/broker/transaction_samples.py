"""Examples of the messages of transactions: producer 7 has the transactional id `payments`."""

from typing import Any

from duolog_protocol.broker import transaction_messages as txn
from duolog_protocol.broker.group_messages import (
    OffsetCommitPartition,
    PartitionResult,
    TopicPartitionName,
)
from duolog_protocol.error_codes import KafkaErrorCode as Code

PARTITIONS = (TopicPartitionName("orders", 0), TopicPartitionName("orders", 1))
RESULTS = (PartitionResult("orders", 0, 0), PartitionResult("orders", 1, Code.INVALID_TXN_STATE))
OFFSETS = (OffsetCommitPartition("orders", 0, 42, 5, None),)
TIME_MS = 1_700_000_000_000

TRANSACTION_REQUESTS: dict[int, list[Any]] = {
    txn.ADD_PARTITIONS_TO_TXN.key: [
        txn.AddPartitionsToTxnRequest(
            (txn.TransactionPartitions("payments", 7, 2, False, PARTITIONS),)
        )
    ],
    txn.ADD_OFFSETS_TO_TXN.key: [txn.AddOffsetsToTxnRequest("payments", 7, 2, "billing")],
    txn.END_TXN.key: [txn.EndTxnRequest("payments", 7, 2, True)],
    txn.WRITE_TXN_MARKERS.key: [
        txn.WriteTxnMarkersRequest((txn.TxnMarker(7, 2, False, PARTITIONS, 4),))
    ],
    txn.TXN_OFFSET_COMMIT.key: [
        txn.TxnOffsetCommitRequest("payments", "billing", 7, 2, 3, "app-7f0c", None, OFFSETS)
    ],
    txn.DESCRIBE_PRODUCERS.key: [txn.DescribeProducersRequest(PARTITIONS)],
    txn.DESCRIBE_TRANSACTIONS.key: [txn.DescribeTransactionsRequest(("payments",))],
    txn.LIST_TRANSACTIONS.key: [txn.ListTransactionsRequest(("Ongoing", "Open"), (7,), -1)],
}
TRANSACTION_RESPONSES: dict[int, list[Any]] = {
    txn.ADD_PARTITIONS_TO_TXN.key: [
        txn.AddPartitionsToTxnResponse(0, (txn.TransactionPartitionResults("payments", RESULTS),))
    ],
    txn.ADD_OFFSETS_TO_TXN.key: [txn.AddOffsetsToTxnResponse(0)],
    txn.END_TXN.key: [txn.EndTxnResponse(Code.PRODUCER_FENCED)],
    txn.WRITE_TXN_MARKERS.key: [txn.WriteTxnMarkersResponse((txn.TxnMarkerResult(7, RESULTS),))],
    txn.TXN_OFFSET_COMMIT.key: [txn.TxnOffsetCommitResponse(RESULTS)],
    txn.DESCRIBE_PRODUCERS.key: [
        txn.DescribeProducersResponse(
            (
                txn.PartitionProducers(
                    "orders", 0, 0, None, (txn.ActiveProducer(7, 2, 99, TIME_MS, 4, 100),)
                ),
            )
        )
    ],
    txn.DESCRIBE_TRANSACTIONS.key: [
        txn.DescribeTransactionsResponse(
            (txn.DescribedTransaction(0, "payments", "Ongoing", 60_000, TIME_MS, 7, 2, PARTITIONS),)
        )
    ],
    txn.LIST_TRANSACTIONS.key: [
        txn.ListTransactionsResponse(
            0, ("Open",), (txn.ListedTransaction("payments", 7, "Ongoing"),)
        )
    ],
}
