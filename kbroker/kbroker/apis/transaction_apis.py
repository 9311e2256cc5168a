"""Handlers of transactions: the requests of producers, of other brokers and of administrators.

Source: Kafka `KafkaApis`, KIP-98, KIP-447, KIP-664, KIP-890.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from duolog_protocol.batches.markers import MAX_PRODUCER_EPOCH, Marker
from duolog_protocol.broker import transaction_messages as txn
from duolog_protocol.broker.broker_messages import InitProducerIdRequest, InitProducerIdResponse
from duolog_protocol.broker.group_messages import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    PartitionResult,
    TopicPartitionName,
    UnknownGroupCommit,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError, broker_error
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..coordinator.internal_topic import InternalTopic
from ..coordinator.pure.patterns import Pattern
from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.coordinator import MAX_NAME_BYTES
from ..metadata.topic_rules.topic_names import CONSUMER_OFFSETS, name_problem
from ..network.broker_calls import BrokerCalls
from ..network.dialer import PLAIN_DIALER, Dialer
from ..network.requests import Handler, RequestContext, route
from ..replication.replica_manager import ReplicaManager
from ..settings.broker_config import BrokerConfig
from ..transactions.pure.coordinator import NO_PRODUCER
from ..transactions.pure.state_records import State, Transaction
from ..transactions.pure.transitions import OPEN, Producer
from ..transactions.transaction_coordinator import TransactionCoordinator
from ..transactions.transaction_markers import MarkerWriter
from ..transactions.transaction_verifier import Results, TransactionVerifier
from .activity_apis import commit_source
from .group_apis import with_unknown

NETWORK_MS: Final = 1_000
"""Time that another broker has for an answer, in addition to the timeout of its append."""
MAX_MATCH_US: Final = 20_000
"""Maximum time for which a regular expression occupies the event loop."""
_STATES: Final = frozenset({"Dead", "PrepareEpochFence", *[each.label for each in State]})
"""Valid states in a filter. The first two exist only in Kafka."""


class TransactionApis:
    """Serves transactions. Creates the coordinator and the other parts that the handlers need."""

    def __init__(
        self,
        replicas: ReplicaManager,
        topic: InternalTopic,
        groups: GroupCoordinator,
        config: BrokerConfig,
        *,
        allocate_producer_ids: Callable[[], Awaitable[range]],
        clock: Clock,
        log: Logger,
        dialer: Dialer = PLAIN_DIALER,
    ) -> None:
        self._replicas = replicas
        self._groups = groups
        self._allocate_producer_ids = allocate_producer_ids
        self._producer_ids = iter(range(0))
        self._clock = clock
        self._max_timeout_ms = config.transaction_max_timeout_ms
        self._calls = BrokerCalls(config.offsets_commit_timeout_ms + NETWORK_MS, dialer)
        self.markers = MarkerWriter(replicas, topic, groups, self._calls, clock=clock, log=log)
        self.coordinator = TransactionCoordinator(
            topic,
            self.markers,
            clock=clock,
            log=log,
            expiration_ms=config.transactional_id_expiration_ms,
            check_interval_ms=config.transaction_remove_expired_transaction_cleanup_interval_ms,
            level=lambda: replicas.image.features.transaction_version,
        )
        self.verifier = TransactionVerifier(replicas, self.coordinator, self._calls, clock)
        replicas.roles.listen(topic.name, self.coordinator)
        self.handlers: dict[int, Handler] = {
            **route(txn.ADD_PARTITIONS_TO_TXN, self.on_add_partitions),
            **route(txn.ADD_OFFSETS_TO_TXN, self.on_add_offsets),
            **route(txn.END_TXN, self.on_end),
            **route(txn.WRITE_TXN_MARKERS, self.on_write_markers),
            **route(txn.TXN_OFFSET_COMMIT, self.on_offset_commit),
            **route(txn.DESCRIBE_PRODUCERS, self.on_describe_producers),
            **route(txn.DESCRIBE_TRANSACTIONS, self.on_describe_transactions),
            **route(txn.LIST_TRANSACTIONS, self.on_list_transactions),
        }

    def stop(self) -> None:
        """Refuse all waiting and further requests, and close the connections to other brokers."""
        self.coordinator.stop()
        self._calls.close()

    # ---- producers -----------------------------------------------------------------------------

    async def _unused_id(self) -> int:
        """Return a producer id for a transactional id that has no epochs left."""
        while (producer_id := next(self._producer_ids, None)) is None:
            self._producer_ids = iter(await self._allocate_producer_ids())
        return producer_id

    async def init_producer(
        self, request: InitProducerIdRequest, unused_id: int
    ) -> InitProducerIdResponse:
        """Answer InitProducerId with a transactional id. Raises BrokerError."""
        transactional_id = request.transactional_id or ""
        if not 0 < len(transactional_id.encode()) <= MAX_NAME_BYTES:
            raise InvalidRequestError(
                f"transactional id must be 1 to {MAX_NAME_BYTES} bytes long, not "
                f"{len(transactional_id.encode())}"
            )
        if (request.producer_id < 0) != (request.producer_epoch < 0):
            raise InvalidRequestError(
                f"producer id is {request.producer_id} and epoch is {request.producer_epoch}: "
                "set both or neither"
            )
        if not 0 < request.transaction_timeout_ms <= self._max_timeout_ms:
            raise broker_error(
                KafkaErrorCode.INVALID_TRANSACTION_TIMEOUT,
                f"transaction timeout is {request.transaction_timeout_ms} ms, but must be between "
                f"1 and the broker's transaction.max.timeout.ms={self._max_timeout_ms}",
            )
        done: asyncio.Future[Transaction | KafkaErrorCode] = asyncio.Future()
        coordinator = self.coordinator.find(transactional_id)
        if isinstance(coordinator, KafkaErrorCode):
            done.set_result(coordinator)
        else:
            coordinator.init_producer(request, unused_id, done.set_result)
        found = await asyncio.shield(done)
        if isinstance(found, KafkaErrorCode):
            raise broker_error(
                int(found), f"transactional id {transactional_id[:100]!r}: {found.name}"
            )
        return InitProducerIdResponse(found.producer_id, found.producer_epoch)

    def on_add_partitions(
        self,
        context: RequestContext[txn.AddPartitionsToTxnResponse],
        request: txn.AddPartitionsToTxnRequest,
    ) -> None:
        """Add partitions to transactions, or verify that they were added."""
        results: dict[int, txn.TransactionPartitionResults] = {}

        def finish(index: int, codes: Sequence[int]) -> None:
            wanted = request.transactions[index]
            found = [
                PartitionResult(*each, int(code))
                for each, code in zip(wanted.partitions, codes, strict=True)
            ]
            results[index] = txn.TransactionPartitionResults(wanted.transactional_id, tuple(found))
            if len(results) == len(request.transactions):
                ordered = tuple([results[each] for each in range(len(results))])
                context.answer(txn.AddPartitionsToTxnResponse(0, ordered))

        if not request.transactions:
            context.answer(txn.AddPartitionsToTxnResponse(0, ()))
        for index, each in enumerate(request.transactions):
            self._add_partitions(each, partial(finish, index))

    def _add_partitions(
        self, wanted: txn.TransactionPartitions, reply: Callable[[Sequence[int]], None]
    ) -> None:
        transactional_id, partitions = wanted.transactional_id, wanted.partitions
        producer = (wanted.producer_id, wanted.producer_epoch)
        image = self._replicas.image
        coordinator = self.coordinator.find(transactional_id)
        if not all(image.partition(*each) for each in partitions):
            skipped = KafkaErrorCode.OPERATION_NOT_ATTEMPTED
            unknown = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            reply([skipped if image.partition(*each) else unknown for each in partitions])
        elif isinstance(coordinator, KafkaErrorCode):
            reply([coordinator] * len(partitions))
        elif wanted.verify_only:
            coordinator.verify_all(transactional_id, producer, partitions, reply)
        else:
            coordinator.add_partitions(
                transactional_id, producer, partitions, lambda code: reply([code] * len(partitions))
            )

    def on_add_offsets(
        self,
        context: RequestContext[txn.AddOffsetsToTxnResponse],
        request: txn.AddOffsetsToTxnRequest,
    ) -> None:
        """Add the partition of `__consumer_offsets` that stores a group to a transaction."""

        def reply(error_code: KafkaErrorCode) -> None:
            context.answer(txn.AddOffsetsToTxnResponse(int(error_code)))

        coordinator = self.coordinator.find(request.transactional_id)
        if isinstance(coordinator, KafkaErrorCode):
            reply(coordinator)
        else:
            producer = (request.producer_id, request.producer_epoch)
            partitions = [self._partition_of_group(request.group_id)]
            coordinator.add_partitions(request.transactional_id, producer, partitions, reply)

    def _partition_of_group(self, group_id: str) -> TopicPartitionName:
        return TopicPartitionName(CONSUMER_OFFSETS, self._groups.partition_of(group_id))

    def on_end(
        self, context: RequestContext[txn.EndTxnResponse], request: txn.EndTxnRequest
    ) -> Awaitable[None] | None:
        """Commit or abort a transaction."""

        async def with_new_id() -> None:
            self._end(context, request, await self._unused_id())

        if request.is_transaction_v2 and request.producer_epoch + 1 >= MAX_PRODUCER_EPOCH:
            return with_new_id()
        self._end(context, request, -1)
        return None

    def _end(
        self,
        context: RequestContext[txn.EndTxnResponse],
        request: txn.EndTxnRequest,
        unused_id: int,
    ) -> None:
        def reply(error_code: KafkaErrorCode, following: Producer = NO_PRODUCER) -> None:
            context.answer(txn.EndTxnResponse(int(error_code), *following))

        name, producer = request.transactional_id, (request.producer_id, request.producer_epoch)
        coordinator = self.coordinator.find(name)
        if isinstance(coordinator, KafkaErrorCode):
            reply(coordinator)
        elif request.is_transaction_v2:
            coordinator.end_with_epoch(name, producer, request.is_committed, unused_id, reply)
        else:
            coordinator.end(name, producer, request.is_committed, reply)

    def on_offset_commit(
        self,
        context: RequestContext[txn.TxnOffsetCommitResponse],
        request: txn.TxnOffsetCommitRequest,
    ) -> Awaitable[None] | None:
        """Store offsets of a group, which take effect if the transaction is committed."""
        image = self._replicas.image
        known = tuple(
            [each for each in request.partitions if image.partition(each.topic, each.partition)]
        )
        key = self._partition_of_group(request.group_id)
        producer = (request.producer_id, request.producer_epoch)
        source = commit_source(context, request.member_id)

        def reply(response: OffsetCommitResponse) -> None:
            results = with_unknown(request.partitions, response.partitions)
            is_unknown = isinstance(response, UnknownGroupCommit)
            kind = txn.UnknownGroupTxnCommit if is_unknown else txn.TxnOffsetCommitResponse
            context.answer(kind(results))

        def write(results: Results) -> None:
            found = results.get(key) or self._groups.find(request.group_id, may_be_unnamed=True)
            if isinstance(found, KafkaErrorCode):
                refused = [
                    PartitionResult(each.topic, each.partition, int(found)) for each in known
                ]
                reply(OffsetCommitResponse(tuple(refused)))
                return
            member = (request.generation_id, request.member_id, request.group_instance_id)
            commit = OffsetCommitRequest(request.group_id, *member, -1, known)
            found.commit_offsets(commit, reply, producer, source)
            self._groups.append_now(key.partition)  # while the verification is valid

        return self.verifier.verify(
            request.transactional_id, {key: producer}, write, adds=request.is_transaction_v2
        )

    # ---- markers -------------------------------------------------------------------------------

    async def on_write_markers(
        self,
        context: RequestContext[txn.WriteTxnMarkersResponse],
        request: txn.WriteTxnMarkersRequest,
    ) -> None:
        """Append markers to partitions that this broker leads."""
        markers = [_marker_of(each) for each in request.markers]
        versions = request.transaction_versions or (0,) * len(markers)
        if len(versions) != len(markers):
            raise InvalidRequestError(
                f"request has {len(markers)} markers and {len(versions)} transaction versions: "
                "send one version for each marker, or none"
            )
        appends = [
            (marker, self.markers.append(marker, version, each.partitions))
            for marker, version, each in zip(markers, versions, request.markers, strict=True)
        ]
        results = [txn.TxnMarkerResult(marker.producer_id, await done) for marker, done in appends]
        context.answer(txn.WriteTxnMarkersResponse(tuple(results)))

    # ---- administration ------------------------------------------------------------------------

    def on_describe_producers(
        self,
        context: RequestContext[txn.DescribeProducersResponse],
        request: txn.DescribeProducersRequest,
    ) -> None:
        """Describe the producers of partitions that have a replica on this broker."""
        found = [self._producers_of(each) for each in dict.fromkeys(request.partitions)]
        context.answer(txn.DescribeProducersResponse(tuple(found)))

    def _producers_of(self, key: TopicPartitionName) -> txn.PartitionProducers:
        replica = self._replicas.get(key)
        if replica is None:
            code, text = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER, "has no replica on this broker"
            if name_problem(key.topic):
                code, text = KafkaErrorCode.INVALID_TOPIC_EXCEPTION, "has an invalid topic name"
            elif self._replicas.image.partition(*key) is None:
                code, text = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "does not exist"
            return txn.PartitionProducers(
                *key, int(code), f"{key.topic[:249]}-{key.partition} {text}", ()
            )
        producers = replica.producers
        newest = {
            row[0]: txn.ActiveProducer(*row[:3], producers.last_timestamp_ms(row[0]), *row[6:])
            for row in producers.snapshot()
        }
        return txn.PartitionProducers(*key, 0, None, tuple(newest.values()))

    def on_describe_transactions(
        self,
        context: RequestContext[txn.DescribeTransactionsResponse],
        request: txn.DescribeTransactionsRequest,
    ) -> None:
        """Describe transactional ids that this broker coordinates."""
        found = [self._describe(each) for each in dict.fromkeys(request.transactional_ids)]
        context.answer(txn.DescribeTransactionsResponse(tuple(found)))

    def _describe(self, transactional_id: str) -> txn.DescribedTransaction:
        coordinator = self.coordinator.find(transactional_id)
        code = KafkaErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        if isinstance(coordinator, KafkaErrorCode):
            code = coordinator
        elif (found := coordinator.transactions.get(transactional_id)) is not None:
            return txn.DescribedTransaction(
                error_code=0,
                transactional_id=transactional_id,
                state=found.state.label,
                timeout_ms=found.timeout_ms,
                start_time_ms=found.start_timestamp_ms if found.state in OPEN else -1,
                producer_id=found.producer_id,
                producer_epoch=found.producer_epoch,
                partitions=tuple(sorted(found.partitions)),
            )
        return txn.DescribedTransaction(int(code), transactional_id, "", 0, -1, -1, -1, ())

    def on_list_transactions(
        self,
        context: RequestContext[txn.ListTransactionsResponse],
        request: txn.ListTransactionsRequest,
    ) -> Awaitable[None] | None:
        """List the transactional ids that this broker coordinates."""
        states, producer_ids = set(request.states), set(request.producer_ids)
        before_ms = self._clock.wall_ms() - request.min_duration_ms
        listed = [
            txn.ListedTransaction(transactional_id, each.producer_id, each.state.label)
            for coordinator in self.coordinator.coordinators
            for transactional_id, each in coordinator.transactions.items()
            if (not states or each.state.label in states)
            and (not producer_ids or each.producer_id in producer_ids)
            and (request.min_duration_ms < 0 or _started_ms(each) < before_ms)
        ]
        code = int(self.coordinator.listing_problem)
        found = txn.ListTransactionsResponse(code, tuple(sorted(states - _STATES)), tuple(listed))
        if request.id_pattern:
            return _answer_matching(context, found, Pattern(request.id_pattern, for_topics=False))
        context.answer(found)
        return None


def _started_ms(transaction: Transaction) -> int:
    """Return when the last transaction began; -1 if the present producer has begun none."""
    return -1 if transaction.state == State.EMPTY else transaction.start_timestamp_ms


async def _answer_matching(
    context: RequestContext[txn.ListTransactionsResponse],
    response: txn.ListTransactionsResponse,
    pattern: Pattern,
) -> None:
    """Answer with the ids that match. Other requests run between the slices of this work."""
    kept, spent_us = [], 0
    for each in response.transactions:
        cost_us = pattern.cost(each.transactional_id)
        if cost_us > MAX_MATCH_US:
            text = (
                "the pattern is too long to be matched against a transactional id of "
                f"{len(each.transactional_id)} characters"
            )
            raise BrokerError(text, KafkaErrorCode.INVALID_REGULAR_EXPRESSION)
        spent_us += cost_us
        if spent_us > MAX_MATCH_US:
            spent_us = cost_us
            await asyncio.sleep(0)
        if pattern.matches(each.transactional_id):
            kept.append(each)
    context.answer(response._replace(transactions=tuple(kept)))


def _marker_of(entry: txn.TxnMarker) -> Marker:
    """Return the marker of a request. Raises InvalidRequestError."""
    producer_id, epoch, is_committed, _, coordinator_epoch = entry
    if (
        producer_id < 0
        or not 0 <= epoch <= MAX_PRODUCER_EPOCH
        or not -1 <= coordinator_epoch < 1 << 31
    ):
        raise InvalidRequestError(
            f"invalid marker with producer id {producer_id}, epoch {epoch} and coordinator epoch "
            f"{coordinator_epoch}: use the values that DescribeProducers reports"
        )
    return Marker(producer_id, epoch, is_committed, coordinator_epoch)
