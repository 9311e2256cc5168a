"""Decides the next state of a transactional id. The functions change nothing.

Each line below is a transition: the old state, the request or event on the arrow, and the new
state. `Prepare*` stands for PrepareCommit or PrepareAbort, and `Complete*` for CompleteCommit or
CompleteAbort. "Next epoch" means that the producer epoch is raised.

    Empty, Complete*  -- InitProducerId -------------------> Empty, next epoch
    Empty, Complete*  -- AddPartitionsToTxn ---------------> Ongoing
    Ongoing           -- AddPartitionsToTxn ---------------> Ongoing
    Ongoing           -- EndTxn ---------------------------> PrepareCommit or PrepareAbort
    Ongoing           -- InitProducerId, timeout ----------> PrepareAbort, next epoch
    Prepare*          -- all partitions have the marker ---> Complete*

Version 2 of the transaction protocol (KIP-890) differs in EndTxn. "The last epoch" is the highest
possible producer epoch.

    Ongoing           -- EndTxn ---------------------------> Prepare*, next epoch
    Empty, Complete*  -- EndTxn that aborts ---------------> PrepareAbort, next epoch
    Prepare*          -- markers with the last epoch ------> Complete*, new producer id

A function returns the new state to store, or an error code if there is nothing to store. The code
NONE means that the request repeats one that has succeeded.

Source: Kafka `TransactionCoordinator`, `TransactionMetadata`, KIP-98, KIP-890.
"""

from collections.abc import Collection
from typing import Final

from duolog_protocol.batches.markers import MAX_PRODUCER_EPOCH
from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode

from .state_records import State, Transaction

OK: Final = KafkaErrorCode.NONE
PREPARED: Final = (State.PREPARE_COMMIT, State.PREPARE_ABORT)
OPEN: Final = (State.ONGOING, *PREPARED)
VERSION_2: Final = 2
"""The level of `transaction.version` from which each transaction has its own epoch."""

Producer = tuple[int, int]
"""A producer id and its epoch."""


def producer_problem(current: Transaction, producer: Producer) -> KafkaErrorCode:
    """Return the error for a producer that does not own the transactional id, else NONE."""
    producer_id, producer_epoch = producer
    owner_id, owner_epoch = current.producer
    if producer_id != owner_id:
        return KafkaErrorCode.INVALID_PRODUCER_ID_MAPPING
    if producer_epoch != owner_epoch:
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
        version=0,
    )


def end(is_committed: bool, current: Transaction, wall_ms: int) -> Transaction | KafkaErrorCode:
    """Decide the result of the transaction, as its producer requests."""
    if current.state is State.ONGOING:
        state = State.PREPARE_COMMIT if is_committed else State.PREPARE_ABORT
        return current._replace(state=state, update_timestamp_ms=wall_ms)
    wanted = State.COMPLETE_COMMIT if is_committed else State.COMPLETE_ABORT
    return OK if current.state is wanted else KafkaErrorCode.INVALID_TXN_STATE


def is_repeated_end(current: Transaction, producer: Producer) -> bool:
    """Return whether the last transaction had this epoch, and its end has begun the next one."""
    return producer == current.previous and current.state is not State.EMPTY


def repeat_end(
    is_committed: bool, unused_id: int, current: Transaction, wall_ms: int
) -> Transaction | KafkaErrorCode:
    """Answer EndTxn of version 2 for a complete transaction: a retry, or one after the timeout."""
    if is_committed and current.state is State.COMPLETE_ABORT:
        return KafkaErrorCode.PRODUCER_FENCED  # Kafka Streams recovers only from this (KAFKA-20785)
    problem = end(is_committed, current, wall_ms)
    if problem is not OK or current.producer_epoch < MAX_PRODUCER_EPOCH:
        return problem
    # `fence` has used the last epoch.
    return current._replace(producer_id=unused_id, producer_epoch=0, update_timestamp_ms=wall_ms)


def end_with_epoch(
    is_committed: bool, unused_id: int, current: Transaction, wall_ms: int
) -> Transaction | KafkaErrorCode:
    """Decide the result and raise the epoch, so that late requests of the transaction are refused.

    An abort needs no ongoing transaction: the producer cannot know whether a batch has begun one.
    """
    is_ongoing = current.state is State.ONGOING
    if is_committed and not is_ongoing:
        # The feature level can rise between a commit and its retry.
        is_retry = current.state is State.COMPLETE_COMMIT and current.version < VERSION_2
        return OK if is_retry else KafkaErrorCode.INVALID_TXN_STATE
    epoch = min(current.producer_epoch + 1, MAX_PRODUCER_EPOCH)
    return current._replace(
        producer_epoch=epoch,
        state=State.PREPARE_COMMIT if is_committed else State.PREPARE_ABORT,
        update_timestamp_ms=wall_ms,
        start_timestamp_ms=current.start_timestamp_ms if is_ongoing else wall_ms,
        previous=current.producer,
        version=VERSION_2,
        next_producer_id=unused_id if epoch == MAX_PRODUCER_EPOCH else -1,
    )


def fence(current: Transaction, level: int, wall_ms: int) -> Transaction:
    """Abort the transaction in a new epoch, so that its producer cannot continue it."""
    assert current.state is State.ONGOING, current
    return current._replace(
        producer_epoch=min(current.producer_epoch + 1, MAX_PRODUCER_EPOCH),
        state=State.PREPARE_ABORT,
        update_timestamp_ms=wall_ms,
        version=VERSION_2 if level >= VERSION_2 else 0,
    )


def complete(current: Transaction, wall_ms: int) -> Transaction:
    """Complete a transaction whose markers are written."""
    assert current.state in PREPARED, current
    state = State.COMPLETE_COMMIT if current.state is State.PREPARE_COMMIT else State.COMPLETE_ABORT
    producer_id, epoch = current.producer
    return current._replace(
        producer_id=producer_id,
        producer_epoch=epoch,
        state=state,
        partitions=frozenset(),
        update_timestamp_ms=wall_ms,
        next_producer_id=-1,
    )
