"""Decides the next state of a transactional id. The functions change nothing.

    Empty, Complete*  -- InitProducerId -------------------> Empty, next epoch
    Empty, Complete*  -- AddPartitionsToTxn ---------------> Ongoing
    Ongoing           -- AddPartitionsToTxn ---------------> Ongoing
    Ongoing           -- EndTxn ---------------------------> PrepareCommit or PrepareAbort
    Ongoing           -- InitProducerId, timeout ----------> PrepareAbort, next epoch
    Prepare*          -- all partitions have the marker ---> Complete*

A function returns an error code if the request needs no record; NONE answers a retry.

Source: Kafka `TransactionCoordinator`, `TransactionMetadata`, KIP-98.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from duolog_protocol.batches.markers import MAX_PRODUCER_EPOCH
from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode

from .state_records import State, Transaction

OK: Final = KafkaErrorCode.NONE
PREPARED: Final = (State.PREPARE_COMMIT, State.PREPARE_ABORT)
OPEN: Final = (State.ONGOING, *PREPARED)

Producer = tuple[int, int]
"""A producer id and its epoch."""


def producer_problem(current: Transaction, producer: Producer) -> KafkaErrorCode:
    """Return the error for a producer that does not own the transactional id, else NONE."""
    producer_id, producer_epoch = producer
    if producer_id != current.producer_id:
        return KafkaErrorCode.INVALID_PRODUCER_ID_MAPPING
    if producer_epoch != current.producer_epoch:
        return KafkaErrorCode.PRODUCER_FENCED
    return OK


def next_producer(
    current: Transaction | None, unused_id: int, timeout_ms: int, wall_ms: int
) -> Transaction:
    """Begin a new epoch, or a new producer id. The last epoch is reserved for `fence`."""
    producer_id, epoch = unused_id, 0
    if current is not None and current.producer_epoch + 1 < MAX_PRODUCER_EPOCH:
        producer_id, epoch = current.producer_id, current.producer_epoch + 1
    return Transaction(producer_id, epoch, timeout_ms, State.EMPTY, frozenset(), wall_ms, -1)


def add_partitions(
    partitions: Collection[TopicPartitionName], current: Transaction, wall_ms: int
) -> Transaction | KafkaErrorCode:
    """Add partitions to the transaction. The first ones begin it."""
    if current.partitions.issuperset(partitions):
        return OK
    is_ongoing = current.state is State.ONGOING
    return current._replace(
        state=State.ONGOING,
        partitions=current.partitions.union(partitions),
        update_timestamp_ms=wall_ms,
        start_timestamp_ms=current.start_timestamp_ms if is_ongoing else wall_ms,
        previous=None,
    )


def end(is_committed: bool, current: Transaction, wall_ms: int) -> Transaction | KafkaErrorCode:
    """Decide the result of the transaction, as its producer requests."""
    if current.state is State.ONGOING:
        state = State.PREPARE_COMMIT if is_committed else State.PREPARE_ABORT
        return current._replace(state=state, update_timestamp_ms=wall_ms)
    wanted = State.COMPLETE_COMMIT if is_committed else State.COMPLETE_ABORT
    return OK if current.state is wanted else KafkaErrorCode.INVALID_TXN_STATE


def fence(current: Transaction, wall_ms: int) -> Transaction:
    """Abort the transaction in a new epoch, so that its producer cannot continue it."""
    assert current.state is State.ONGOING, current
    epoch = min(current.producer_epoch + 1, MAX_PRODUCER_EPOCH)
    return current._replace(
        producer_epoch=epoch, state=State.PREPARE_ABORT, update_timestamp_ms=wall_ms
    )


def complete(current: Transaction, wall_ms: int) -> Transaction:
    """Complete a transaction whose markers are written."""
    assert current.state in PREPARED, current
    state = State.COMPLETE_COMMIT if current.state is State.PREPARE_COMMIT else State.COMPLETE_ABORT
    return current._replace(state=state, partitions=frozenset(), update_timestamp_ms=wall_ms)
