"""The operations of `Admin` on transactions and on the producers of partitions (KIP-664)."""

from collections.abc import Iterable

from duolog_protocol.broker import transaction_messages as tm
from duolog_protocol.broker.broker_messages import INIT_PRODUCER_ID, InitProducerIdRequest
from duolog_protocol.broker.group_messages import (
    TRANSACTION_KEY_TYPE,
    PartitionResult,
    TopicPartitionName,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import InvalidRequestError, broker_error_about
from duolog_protocol.types import TopicPartition

from ..arguments import Names, Partitions, integer, names, several, whole_number
from ..arguments import partitions as as_partitions
from ..brokers.coordinator_calls import Coordinators, GroupResult
from ..brokers.leader_calls import ask_leaders
from ..brokers.outcomes import Outcomes
from ..errors import InvalidTxnStateError
from ..values import ProducerState, TransactionDescription, TransactionListing
from .calls import Caller

OPEN_STATES = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")


async def list_transactions(
    self: Caller,
    *,
    states: Names | None = None,
    producer_ids: int | Iterable[int] | None = None,
    min_duration_ms: int | None = None,
    timeout: float | None = None,
) -> list[TransactionListing]:
    """Return all transactional ids, sorted.

    `states` and `producer_ids` select some of them; `min_duration_ms` selects transactions that
    began longer ago. Raises InvalidRequestError for an unknown state.
    """
    duration_ms = whole_number("min_duration_ms", min_duration_ms)
    wanted_states = None if states is None else names("states", states)
    wanted_ids = None if producer_ids is None else several("producer_ids", producer_ids, int)
    if () in (wanted_states, wanted_ids):
        return []  # a broker would read an empty filter as all transactions

    request = tm.ListTransactionsRequest(
        wanted_states or (), wanted_ids or (), -1 if duration_ms is None else duration_ms
    )
    found: list[TransactionListing] = []
    for node_id in await self._calls.broker_ids(None, timeout):
        response: tm.ListTransactionsResponse = await self._calls.node(
            node_id, tm.LIST_TRANSACTIONS, request, timeout
        )
        if response.error_code:
            raise broker_error_about(response.error_code, f"broker {node_id}")
        if response.unknown_states:
            raise InvalidRequestError(
                f"transactions have no state {response.unknown_states[0]!r}: use Empty, "
                f"{', '.join(OPEN_STATES)}, CompleteCommit or CompleteAbort"
            )
        found += [TransactionListing(*each, node_id) for each in response.transactions]
    return sorted(found)


async def describe_transactions(
    self: Caller, transactional_ids: Names, *, timeout: float | None = None
) -> list[TransactionDescription]:
    """Return the states of transactional ids, in order. Raises TransactionalIdNotFoundError."""
    with Outcomes() as outcomes:
        return await _describe(self, transactional_ids, outcomes, timeout)


async def _describe(
    self: Caller, transactional_ids: Names, outcomes: Outcomes, timeout: float | None
) -> list[TransactionDescription]:
    """Return the ids that exist, and add the errors of the others to `outcomes`."""
    wanted = names("transactional_ids", transactional_ids)
    found = await _coordinators(self).ask(
        tm.DESCRIBE_TRANSACTIONS,
        wanted,
        tm.DescribeTransactionsRequest,
        lambda response: [
            GroupResult(each.transactional_id, each.error_code, each)
            for each in response.transactions
        ],
        timeout_ms=self._calls.timeout_ms(timeout),
    )
    for name in wanted:
        code, subject = found[name].error_code, f"transactional id {name!r}"
        if code:
            is_missing = code == KafkaErrorCode.TRANSACTIONAL_ID_NOT_FOUND
            outcomes.add(subject, code, f"{subject} does not exist" if is_missing else None)
    return [_description(found[name].result) for name in wanted if not found[name].error_code]


async def fence_producers(
    self: Caller, transactional_ids: Names, *, timeout: float | None = None
) -> None:
    """Abort the open transactions of these ids; their producers get ProducerFencedError.

    A commit that the coordinator has stored is completed. Raises TransactionalIdNotFoundError.
    """
    coordinators = _coordinators(self)
    with Outcomes(is_write=True) as outcomes:
        for each in await _describe(self, transactional_ids, outcomes, timeout):
            result = await coordinators.ask_one(
                INIT_PRODUCER_ID,
                each.transactional_id,
                InitProducerIdRequest(each.transactional_id, each.timeout_ms, -1, -1),
                timeout_ms=self._calls.timeout_ms(timeout),
            )
            outcomes.add(f"transactional id {each.transactional_id!r}", result.error_code)


async def describe_producers(
    self: Caller, partitions: Partitions, *, timeout: float | None = None
) -> dict[TopicPartition, list[ProducerState]]:
    """Return the producers that each partition remembers, with their open transactions."""
    cluster = self._calls.cluster()

    async def ask(
        node_id: int, part: list[TopicPartition]
    ) -> dict[TopicPartition, tm.PartitionProducers]:
        request = tm.DescribeProducersRequest(tuple(map(TopicPartitionName._make, part)))
        response = await cluster.call_node(node_id, tm.DESCRIBE_PRODUCERS, request)
        return {TopicPartition(*each[:2]): each for each in response.partitions}

    wanted = dict.fromkeys(as_partitions(partitions))
    timeout_ms = self._calls.timeout_ms(timeout)
    late = f"the producers were not described within {timeout_ms} ms"
    found = await ask_leaders(cluster, wanted, ask, timeout_ms=timeout_ms, late=late)
    return {tp: sorted(map(_producer, found[tp].producers)) for tp in wanted}


async def abort_transaction(
    self: Caller, partition: TopicPartition, start_offset: int, *, timeout: float | None = None
) -> None:
    """Abort a hanging transaction: one that is open in a partition, but has no coordinator.

    `start_offset` is its `transaction_start_offset` in `describe_producers`. Raises
    InvalidTxnStateError if no open transaction starts there, or if a running coordinator knows
    it, which could commit it in other partitions; `fence_producers` ends such a transaction.
    """
    cluster = self._calls.cluster()
    ((tp, producers),) = (await describe_producers(self, partition, timeout=timeout)).items()
    where = f"offset {start_offset} of {tp.topic}-{tp.partition}"
    by_start = {each.transaction_start_offset: each for each in producers}
    by_start.pop(None, None)
    owner = by_start.get(integer("start_offset", start_offset))
    if owner is None:
        starts = ", ".join(map(str, by_start)) or "none"
        raise InvalidTxnStateError(
            f"no open transaction starts at {where}; start offsets of open ones: {starts}"
        )
    listed = await list_transactions(
        self, states=OPEN_STATES, producer_ids=owner.producer_id, timeout=timeout
    )
    ids = [each.transactional_id for each in listed]
    for known in await describe_transactions(self, ids, timeout=timeout):
        if tp in known.partitions:
            raise InvalidTxnStateError(
                f"the transaction at {where} belongs to transactional id "
                f"{known.transactional_id!r}: abort it by this id, in all its partitions"
            )
    marker = tm.TxnMarker(
        owner.producer_id,
        owner.producer_epoch,
        is_committed=False,
        partitions=(TopicPartitionName(*tp),),
        coordinator_epoch=max(owner.coordinator_epoch, 0),
    )

    async def ask(
        node_id: int, _part: list[TopicPartition]
    ) -> dict[TopicPartition, PartitionResult]:
        request = tm.WriteTxnMarkersRequest((marker,))
        response = await cluster.call_node(node_id, tm.WRITE_TXN_MARKERS, request)
        return {tp: response.markers[0].partitions[0]}

    timeout_ms = self._calls.timeout_ms(timeout)
    late = f"the transaction at {where} was not aborted within {timeout_ms} ms"
    await ask_leaders(cluster, [tp], ask, timeout_ms=timeout_ms, late=late)


def _coordinators(self: Caller) -> Coordinators:
    return Coordinators(self._calls.cluster(), key_type=TRANSACTION_KEY_TYPE)


def _description(found: tm.DescribedTransaction) -> TransactionDescription:
    return TransactionDescription(
        transactional_id=found.transactional_id,
        state=found.state,
        producer_id=found.producer_id,
        producer_epoch=found.producer_epoch,
        timeout_ms=found.timeout_ms,
        start_time_ms=None if found.start_time_ms < 0 else found.start_time_ms,
        partitions=tuple(sorted(map(TopicPartition._make, found.partitions))),
    )


def _producer(found: tm.ActiveProducer) -> ProducerState:
    start = found.transaction_start_offset
    return ProducerState(*found[:5], None if start < 0 else start)
