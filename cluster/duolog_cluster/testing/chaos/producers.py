"""The faults that chaos mode injects into Produce requests and transactions.

It also adds data that production topics have and tests usually lack, such as tombstones, aborted
records and transaction markers, around the records of the tested program.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from duolog import Producer
from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.batches.markers import Marker
from duolog_protocol.batches.record_decoding import Record, decode_records
from duolog_protocol.broker import transaction_messages as txn
from duolog_protocol.broker.broker_messages import ProducePartitionResponse, ProduceResponse
from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.transactions.pure.coordinator import PartitionTransactions
from kbroker.transactions.pure.state_records import State

from ...operations.topic_settings import TopicSettings
from ..faults.exchange import Connection, Exchange, Partition
from ..member import CHAOS_CLIENT_ID
from ..observation.findings import Findings
from .brokers import BrokerChaos, is_replicated
from .context import ChaosContext, now_s
from .crashes import Crashes
from .target import ChaosTarget

STALL_SECONDS: Final = 6.0
_OVERTAKING_SECONDS: Final = 0.3
"""Maximum time for which a refusal waits for later batches."""
_OVERTAKING: Final = (False, False, True, False)
"""Which of the later batches are refused too. The distance of 3 separates odd and even pairs."""
_MAX_MARKERS: Final = 1000
_MAX_COPIES: Final = 100
_MARKER: Final = Marker(1 << 62, 0, False, 0)
"""The end of a transaction without records, of a producer id that no client gets."""
_COPY_SECONDS: Final = 10.0
_ODD_HEADERS: Final = (("duolog-chaos", None), ("duolog-chaos", b"\xff\x00"), ("", b""))
_COPIES: Final[dict[str, Callable[[Record], Record]]] = {
    "tombstone": lambda record: record._replace(value=None, headers=()),
    "null-key": lambda record: record._replace(key=None),
    "empty-value": lambda record: record._replace(value=b""),
    "odd-headers": lambda record: record._replace(headers=(*record.headers, *_ODD_HEADERS)),
    "duplicate": lambda record: record,
}
"""The kinds that store a copy of a batch's first record, with their changes."""


class ProducerChaos:
    """Injects faults into Produce requests and transactions.

    Its hooks run on the threads of the brokers.
    """

    def __init__(
        self,
        context: ChaosContext,
        cluster: ChaosTarget,
        brokers: BrokerChaos,
        crashes: Crashes,
        findings: Findings,
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._brokers = brokers
        self._crashes = crashes
        self._findings = findings
        self._term = context.term
        self._stalls: dict[str, Callable[[], bool]] = {}
        """By topic: whether its stall has ended."""
        self._overtaking: dict[Connection, tuple[list[bool], Callable[[], bool]]] = {}
        self._markers_left: dict[str, int] = {}
        self._appends: set[asyncio.Future[Any]] = set()

    def _forget_earlier_terms(self) -> None:
        if self._term != self._context.term:
            self._term = self._context.term
            self._stalls, self._overtaking, self._markers_left = {}, {}, {}

    def on_produce(self, exchange: Exchange) -> None:
        """Inject the faults of a Produce request of the program."""
        self._forget_earlier_terms()
        message, connection = exchange.message, exchange.connection
        if not message.partitions:
            return
        partition: Partition = min(each[:2] for each in message.partitions)
        topic = partition[0]
        if topic not in exchange.broker.control.image.topics:
            return
        if self._brokers.is_away(exchange, topic):
            return
        if message.acks == 1 and is_replicated(exchange, partition):
            # Only the kind `unreplicated` loses records, so that a seed repeats the loss.
            state = exchange.broker.control.image.partition(*partition)
            if state is not None and (self._context.is_acting or state.isr == state.replicas):
                exchange.check.request = message._replace(acks=-1)
        refusals, has_ended = self._overtaking.get(connection, ([], lambda: True))
        if now_s() < connection.refuses_until:
            exchange.fail(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
        elif topic in self._stalls and not self._stalls[topic]():
            self._stall(exchange, self._stalls[topic])
        elif refusals and not has_ended():
            if refusals.pop(0):
                exchange.fail(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
        elif not any(_is_leader(exchange, each[:2]) for each in message.partitions):
            return  # the request fails anyway
        elif connection.last_held is None and not self._inject_optional(exchange, partition):
            self.add_data(exchange)
            if exchange.may_start is None and not self._crashes.on_produce(exchange, topic):
                self._inject(exchange, partition)

    def _inject(self, exchange: Exchange, partition: Partition) -> None:
        own = {"stall"} if self._brokers.may_disconnect(exchange) else set()
        if exchange.has_response and not _is_idempotent(exchange):
            own.add("reorder")
        kind = self._brokers.disturb(exchange, "produce", partition[0], partition, own)
        if kind == "stall":
            has_ended = self._stalls[partition[0]] = self._context.after(STALL_SECONDS)
            self._stall(exchange, has_ended)
        elif kind == "reorder":
            refusals, has_ended = list(_OVERTAKING), self._context.after(_OVERTAKING_SECONDS)
            self._overtaking[exchange.connection] = refusals, has_ended
            exchange.fail(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
            exchange.may_answer = lambda: not refusals or has_ended()

    def _stall(self, exchange: Exchange, has_ended: Callable[[], bool]) -> None:
        term = self._context.term

        def close() -> None:
            if self._context.term == term:
                self._findings.excuse_members()
                exchange.connection.is_cut = True
                exchange.connection.link.close()

        exchange.may_start = has_ended
        exchange.on_start.append(close)

    def _inject_optional(self, exchange: Exchange, partition: Partition) -> bool:
        message, topic = exchange.message, partition[0]
        if exchange.has_response and self._is_chosen(exchange, "rejection", topic):
            exchange.fail(KafkaErrorCode.MESSAGE_TOO_LARGE)
            return True
        if message.acks != 1 or not self._is_chosen(exchange, "unreplicated", topic):
            return False
        ends = {x[:2]: exchange.broker.broker.logs.logs.get(x[:2]) for x in message.partitions}
        exchange.check.response = ProduceResponse(
            tuple(
                ProducePartitionResponse(key[0], key[1], 0, None, log.log_end_offset if log else 0)
                for key, log in ends.items()
            )
        )
        self._findings.on_lost(exchange, topic)
        if is_replicated(exchange, partition):
            self._brokers.move_leader(partition)
        return True

    def _is_chosen(self, exchange: Exchange, kind: str, subject: str) -> bool:
        return self._context.inject(exchange, kind, subject, {kind}) is not None

    # ---- data ----------------------------------------------------------------------------------

    def add_data(self, exchange: Exchange) -> None:
        """Store further records before those of a request, and markers behind them."""
        self._forget_earlier_terms()
        if not exchange.message.partitions:
            return
        part = min(exchange.message.partitions, key=lambda each: each[:2])
        topic, kinds = part.topic, []
        if topic.startswith("_"):  # the topics of registries and frameworks have their own rules
            return
        if exchange.message.transactional_id is not None:
            if self._context.inject(exchange, "transactional-batch", topic, {"aborted"}):
                kinds.append("aborted")
        else:
            if self._context.inject(exchange, "batch", topic, {"gap"}):
                self._markers_left[topic] = _MAX_MARKERS
            known = exchange.broker.control.image.topics.get(topic)
            is_compacted = known is not None and TopicSettings(known.configs).is_compacted
            optional = [
                x for x in (*_COPIES, "aborted-input") if not (is_compacted and x == "null-key")
            ]
            kinds += [each for each in optional if self._is_chosen(exchange, each, topic)]
            if is_compacted and self._context.inject(
                exchange, "compacted-batch", topic, {"deleted-key"}
            ):
                kinds.append("tombstone")
            if self._markers_left:
                exchange.on_answer.append(self._add_markers)
        if kinds:
            with suppress(CorruptBatchError):
                records = decode_records(bytes(part.records), topic=topic, partition=part.partition)
                store = partial(self._store_copies, kinds, records[:_MAX_COPIES])
                exchange.may_start = self._context.act(store).done

    def _add_markers(self, exchange: Exchange) -> None:
        stored = [
            TopicPartitionName(each.topic, each.partition)
            for each in exchange.response.partitions
            if self._markers_left.get(each.topic) and not each.error_code
        ]
        for each in stored:
            self._markers_left[each.topic] -= 1
        if stored:
            done = asyncio.ensure_future(
                exchange.broker.transactions.markers.append(_MARKER, 0, tuple(stored))
            )
            self._appends.add(done)
            done.add_done_callback(self._appends.discard)

    async def _store_copies(self, kinds: list[str], records: list[Record]) -> None:
        own: dict[str, Any] = {"client_id": CHAOS_CLIENT_ID, "linger_ms": 0}
        settings = self._cluster._own_settings() | own

        async def send(producer: Producer, copies: list[Record]) -> None:
            for x in copies:
                copy = x.topic, x.value, x.key, x.partition, x.timestamp, list(x.headers)
                await producer.send_and_wait(*copy, timeout=_COPY_SECONDS)

        if plain := [change(records[0]) for kind, change in _COPIES.items() if kind in kinds]:
            async with Producer(**settings) as producer:
                await send(producer, plain)
        if {"aborted", "aborted-input"} & {*kinds}:
            async with Producer(**settings, transactional_id=CHAOS_CLIENT_ID) as producer:
                await producer.begin_transaction()
                await send(producer, records)
                await producer.abort_transaction()
            # An abort is answered before its marker is stored, but the next start waits for it.
            async with Producer(**settings, transactional_id=CHAOS_CLIENT_ID):
                pass

    # ---- transactions --------------------------------------------------------------------------

    def on_transaction(self, exchange: Exchange, moment: str) -> None:
        """Inject the fault of a request to the coordinator of a transaction."""
        message, host = exchange.message, exchange.broker.transactions.coordinator
        is_end = exchange.key == txn.END_TXN.key
        for each in [message] if is_end else message.transactions[:1]:
            name = each.transactional_id
            coordinator = host.find(name)
            if not isinstance(coordinator, PartitionTransactions):
                return
            if is_end and message.is_committed and self._time_out(exchange, coordinator, name):
                return
            partition = host.topic.name, host.partition_of(name)
            self._brokers.disturb(exchange, moment, name, partition)

    def _time_out(self, exchange: Exchange, coordinator: PartitionTransactions, name: str) -> bool:
        def is_open() -> bool:
            found = coordinator.transactions.get(name)
            return found is not None and found.state is State.ONGOING

        if not (is_open() and self._is_chosen(exchange, "transaction-timeout", name)):
            return False
        coordinator.age(name, coordinator.transactions[name].timeout_ms)
        is_late = self._context.after(_COPY_SECONDS)
        exchange.may_start = lambda: not is_open() or is_late()
        return True


def _is_leader(exchange: Exchange, partition: Partition) -> bool:
    state = exchange.broker.control.image.partition(*partition)
    return state is not None and state.leader_id == exchange.broker.broker_id


def _is_idempotent(exchange: Exchange) -> bool:
    try:
        return read_header(exchange.message.partitions[0].records).producer_id >= 0
    except CorruptBatchError:
        return False
