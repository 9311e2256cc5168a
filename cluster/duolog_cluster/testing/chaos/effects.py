"""Records what the faults of chaos mode did to a test's records, such as duplicates and delays.

The threads of all brokers use this module at once.
"""

from collections import Counter, deque
from copy import copy
from functools import cached_property, partial
from math import inf
from threading import Lock
from typing import Final

from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.broker.broker_messages import DELETE_TOPICS, FETCH, PRODUCE
from duolog_protocol.broker.group_messages import OFFSET_COMMIT
from duolog_protocol.broker.transaction_messages import TXN_OFFSET_COMMIT

from ..faults.exchange import Connection, Exchange, Partition
from ..observation.batches import contents_of
from ..observation.members import ObservedConsumers
from .evidence import Effect, Effects
from .plan import Plan

_RETRY_SECONDS: Final = 3.0
"""A client that retries a batch has done so after this time."""
_KEPT_BATCHES: Final = 20


class _ProducedBatch:
    """The records of a Produce request for one partition."""

    def __init__(self, exchange: Exchange, key: Partition, data: bytes, at_s: float) -> None:
        self.exchange = exchange
        self.key = key
        self._data = data
        self.at_s = at_s
        self.is_overtaken = False

    @cached_property
    def contents(self) -> set[int]:
        """Of a batch that a fault has kept from the log: the records that are still missing."""
        try:
            return set(contents_of(self._data))
        except CorruptBatchError:
            return set()

    @property
    def is_idempotent(self) -> bool:
        return bool(self.contents) and read_header(self._data).producer_id >= 0

    @property
    def is_held(self) -> bool:
        return self.exchange.may_start is not None and not self.exchange.is_started

    def is_abandoned(self, now_s: float) -> bool:
        if self.is_held:
            return self.exchange.connection.is_closed()
        return self.is_overtaken or now_s - self.at_s > _RETRY_SECONDS


class EffectWatcher:
    """Watches the requests of the program for one seed."""

    def __init__(self, plan: Plan, members: ObservedConsumers, counts: Counter[str]) -> None:
        """`counts` is that of `Findings`."""
        self._plan = plan
        self._members = members
        self._counts, self._counts_before = counts, counts.copy()
        self._lock = Lock()
        self.requests_count = 0
        self._unanswered: set[Exchange] = set()
        self._unstored: list[_ProducedBatch] = []
        self._stored: deque[_ProducedBatch] = deque(maxlen=_KEPT_BATCHES)
        self._unread: dict[tuple[str, Partition], tuple[int, Connection]] = {}
        """By client id: the end of the records that a fetch has found, until it has them."""
        self._delivered: dict[tuple[str, Partition], int] = {}
        """By group, as is the next attribute."""
        self._committed: dict[tuple[str, Partition], int] = {}
        self._seen: set[Effect] = set()

    def on_request(self, exchange: Exchange) -> None:
        """Examine a request once chaos has chosen its fault, and later its response."""
        self.requests_count += 1
        if exchange.has_response and not exchange.connection.link.closed:
            self._unanswered.add(exchange)
            exchange.on_sent.append(self._unanswered.discard)
        if exchange.key == PRODUCE.key:
            self._on_produce(exchange)
        elif exchange.key == FETCH.key:
            exchange.on_answer.insert(0, self._on_found)  # before chaos shortens the response
            exchange.on_sent.append(self._on_delivered)
        elif exchange.key in (OFFSET_COMMIT.key, TXN_OFFSET_COMMIT.key):
            exchange.on_answer.append(self._on_committed)
        elif exchange.key == DELETE_TOPICS.key:  # a producer that still waits has given nothing up
            names = exchange.message.names
            with self._lock:
                gone = [x for x in self._unstored if x.key[0] in names and x.is_held]
                self._unstored = [x for x in self._unstored if x not in gone or x.is_abandoned(0)]

    def on_spared_request(self, exchange: Exchange) -> None:
        """Notice the retry of a batch after chaos has paused or ended."""
        if self._unstored and exchange.key == PRODUCE.key:
            self._on_produce(exchange)

    def _on_produce(self, exchange: Exchange) -> None:
        now_s = self._plan.seconds()
        response = exchange.check.response
        is_refused = exchange.connection.link.closed or response is not None
        is_held = exchange.may_start is not None
        batches = [  # the broker releases the buffers of a request before it answers
            _ProducedBatch(exchange, each[:2], bytes(each.records), now_s)
            for each in exchange.message.partitions
            if isinstance(each.records, bytes | bytearray | memoryview)
        ]
        with self._lock:
            for each in batches:  # a retry replaces the earlier attempt
                self._remove(each)
            if response is not None and not any(each.error_code for each in response.partitions):
                return  # the fault `unreplicated` reports its loss as a finding
            if is_refused or is_held:
                self._unstored += map(copy, batches)
            else:  # a broker stores a batch even if its connection closes before the response
                self._stored += batches
        hook = partial(self._on_stored, batches)
        if not exchange.has_response:
            exchange.on_start.append(partial(hook, exchange))
        elif not is_refused:
            exchange.on_answer.append(hook)

    def _remove(self, batch: _ProducedBatch) -> None:
        for each in self._unstored:
            if each.key[0] == batch.key[0]:
                each.contents = each.contents - batch.contents
        self._unstored = [each for each in self._unstored if each.contents]

    def _on_stored(self, batches: list[_ProducedBatch], exchange: Exchange) -> None:
        if not exchange.has_response and exchange.connection.link.closed:
            return  # a stall has ended, so the broker does not get the request
        parts = () if exchange.response is None else exchange.response.partitions
        failed = {each[:2] for each in parts if each.error_code}
        with self._lock:
            for batch in batches:
                if batch in self._stored:
                    self._stored.remove(batch)
                if batch.key in failed:
                    continue
                self._remove(batch)
                for each in self._unstored:
                    is_own = each.exchange.seen.client_id == exchange.seen.client_id
                    each.is_overtaken |= is_own and each.key == batch.key
                # A closed connection also loses the responses that the client has not read yet.
                if self._plan.injected and any(
                    each.exchange.connection.link.closed
                    and each.key[0] == batch.key[0]
                    and each.contents & batch.contents
                    and not batch.is_idempotent
                    for each in self._stored
                ):
                    self._seen.add(Effect.DUPLICATES)
                self._stored.append(batch)

    def _on_found(self, exchange: Exchange) -> None:
        with self._lock:
            for key, offsets in exchange.fetched_ranges().items():
                self._unread[exchange.seen.client_id, key] = offsets.stop, exchange.connection

    def _on_delivered(self, exchange: Exchange) -> None:
        member = self._members.reading(exchange.connection)
        with self._lock:
            for key, offsets in exchange.fetched_ranges().items():
                reader = exchange.seen.client_id, key
                if reader in self._unread and offsets.stop >= self._unread[reader][0]:
                    del self._unread[reader]
                if member is not None:
                    known = self._delivered.get((member.group_id, key), 0)
                    if offsets.start < known:
                        self._seen.add(Effect.DELIVERED_TWICE)
                    self._delivered[member.group_id, key] = max(known, offsets.stop)

    def _on_committed(self, exchange: Exchange) -> None:
        stored = {each[:2] for each in exchange.response.partitions if not each.error_code}
        with self._lock:
            for each in exchange.message.partitions:
                if each[:2] in stored:
                    self._committed[exchange.message.group_id, each[:2]] = each.offset

    def effects(self) -> Effects:
        """Return the present state."""
        now_s = self._plan.seconds()
        fault_s = max((each.seconds for each in self._plan.injected), default=-inf)
        with self._lock:
            kinds = {each.split()[0] for each in self._counts.copy() - self._counts_before}
            seen = self._seen | {each for each in Effect if each.name.lower() in kinds}
            for batch in self._unstored:
                seen.add(Effect.ABANDONED if batch.is_abandoned(now_s) else Effect.UNSTORED)
            for _, connection in self._unread.values():
                seen.add(Effect.READER_LEFT if connection.is_closed() else Effect.WAITING)
            if any(self._committed.get(key, 0) < end for key, end in self._delivered.items()):
                seen.add(Effect.UNCOMMITTED)
        for each in self._unanswered.copy():
            if (each.may_start or each.may_answer) and not each.connection.is_closed():
                seen.add(Effect.WAITING)
        return Effects(frozenset(seen), self.requests_count, now_s - fault_s)
