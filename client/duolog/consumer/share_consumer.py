"""`ShareConsumer`: takes records from topics as from a queue, as a member of a share group.

One task sends the heartbeats. If no records are buffered, `poll` sends a fetch to each broker that
leads an assigned partition. It returns as soon as one response has records.

Source: KIP-932, Kafka `KafkaShareConsumer`.
"""

import asyncio
import contextlib
import random
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import repeat
from operator import attrgetter
from ssl import SSLContext
from typing import Final, NamedTuple, Self

from duolog_protocol.batches.batch_headers import CorruptBatchError, check_crc
from duolog_protocol.batches.batch_joining import joined_batches
from duolog_protocol.batches.record_decoding import Headers, decode_columns, tuples_of
from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerError,
    ConfigError,
    Error,
    broker_error,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.security.token_provider import TokenProvider

from ..arguments import Names, names
from ..brokers.client_core import ClientCore
from ..brokers.cluster_client import TopicUser
from ..brokers.connection import Purpose
from ..brokers.coordinator_calls import Coordinators
from ..brokers.settings import (
    at_least,
    one_of,
    short_text,
)
from ..clock import Clock, request_ms, within
from ..default_addresses import DEFAULT_BROKERS
from ..errors import IllegalOperationError, RecordDecodeError
from ..values import Health
from .pure.fetch_sizes import decoded_size, max_response_bytes, max_result_bytes
from .share_session import FetchLimits, PartitionId, ShareSession

_OUTCOMES: Final = {
    "accept": share.ACCEPT,
    "release": share.RELEASE,
    "reject": share.REJECT,
    "renew": share.RENEW,
}
_MODES: Final = {"batch_optimized": share.BATCH_OPTIMIZED, "record_limit": share.RECORD_LIMIT}
_REJOIN: Final = {
    KafkaErrorCode.UNKNOWN_MEMBER_ID,
    KafkaErrorCode.FENCED_MEMBER_EPOCH,
    KafkaErrorCode.GROUP_ID_NOT_FOUND,
}
LEAVE_SECONDS: Final = 5.0
_OFFSET_OF: Final = attrgetter("offset")


class ShareRecord(NamedTuple):
    """A record on which a consumer has a lock: the fields of `ConsumerRecord`, and one more."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    timestamp_type: int
    key: bytes | None
    value: bytes | None
    headers: Headers
    delivery_count: int
    """1 for the first delivery. After a failure of the leader, a number can repeat."""


_Lock = tuple[ShareSession, PartitionId]
_Batches = Iterator[tuple[list[ShareRecord], int]]
"""Decodes a batch, or several small ones, in each step. Yields the acquired records and bytes."""


class ShareConsumer:
    """Shares the records of topics with the other members of its group.

    Use it as `async with ShareConsumer("topic", group_id="workers") as consumer`, or call `start`
    and `stop`. Each record goes to one member at a time. It is delivered again if the member
    releases it, stops, or lets its lock expire. Settings:

    - `group_id`: name of the share group. The group's settings on the brokers decide where it
      starts (`share.auto.offset.reset`), its isolation level and the duration of the locks: see
      `Admin.alter_group_configs`.
    - `share_acknowledgement_mode`: "implicit": `poll` and `commit` accept the records of the
      previous `poll`; "explicit": the program calls `acknowledge` for each record.
    - `max_poll_records`: number of records that a fetch acquires from one broker.
    - `share_acquire_mode`: "batch_optimized" exceeds that number to complete a batch;
      "record_limit" never does.
    - The other arguments mean the same as in `Consumer`. An invalid one raises ConfigError.
    """

    def __init__(
        self,
        *topics: Names,
        group_id: str,
        bootstrap_servers: str | list[str] = DEFAULT_BROKERS,
        client_id: str | None = "duolog-share-consumer",
        share_acknowledgement_mode: str = "implicit",
        share_acquire_mode: str = "batch_optimized",
        max_poll_records: int = 500,
        fetch_max_wait_ms: int = 500,
        fetch_max_bytes: int = 50 * 1024 * 1024,
        request_timeout_ms: int = 30_000,
        retry_backoff_ms: int = 100,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        security_protocol: str = "PLAINTEXT",
        ssl_context: SSLContext | None = None,
        sasl_mechanism: str = "PLAIN",
        sasl_plain_username: str | None = None,
        sasl_plain_password: str | None = None,
        sasl_oauth_token_provider: TokenProvider | None = None,
        wire_protocol: str = "auto",
        connections_max_idle_ms: int = 180_000,
        retry_backoff_max_ms: int = 1000,
        reconnect_backoff_ms: int = 50,
        reconnect_backoff_max_ms: int = 1000,
        socket_connection_setup_timeout_ms: int = 10_000,
        metadata_max_age_ms: int = 300_000,
    ) -> None:
        self._core = ClientCore(
            "share consumer",
            bootstrap_servers=bootstrap_servers,
            client_id=client_id,
            request_timeout_ms=request_timeout_ms,
            retry_backoff_ms=retry_backoff_ms,
            retry_backoff_max_ms=retry_backoff_max_ms,
            reconnect_backoff_ms=reconnect_backoff_ms,
            reconnect_backoff_max_ms=reconnect_backoff_max_ms,
            socket_connection_setup_timeout_ms=socket_connection_setup_timeout_ms,
            connections_max_idle_ms=connections_max_idle_ms,
            metadata_max_age_ms=metadata_max_age_ms,
            wire_protocol=wire_protocol,
            rng=rng,
            clock=clock,
            security_protocol=security_protocol,
            ssl_context=ssl_context,
            sasl_mechanism=sasl_mechanism,
            sasl_plain_username=sasl_plain_username,
            sasl_plain_password=sasl_plain_password,
            sasl_oauth_token_provider=sasl_oauth_token_provider,
        )
        self._settings = self._core.settings
        one_of("share_acknowledgement_mode", share_acknowledgement_mode, ("implicit", "explicit"))
        one_of("share_acquire_mode", share_acquire_mode, tuple(_MODES))
        short_text("group_id", group_id, 32_767)
        max_poll_records = at_least("max_poll_records", max_poll_records, 1)
        fetch_max_wait_ms = at_least("fetch_max_wait_ms", fetch_max_wait_ms, 0)
        fetch_max_bytes = at_least("fetch_max_bytes", fetch_max_bytes, 1)
        self._topics = tuple([name for each in topics for name in names("topics", each)])
        if not self._topics:
            raise ConfigError("topics", topics, "must name at least one topic")
        self._limits = FetchLimits(
            max_wait_ms=fetch_max_wait_ms,
            min_bytes=1,
            max_bytes=max_response_bytes(fetch_max_bytes),
            max_records=max_poll_records,
            batch_size=max_poll_records,
            acquire_mode=_MODES[share_acquire_mode],
        )
        self._result_bytes = max_result_bytes(fetch_max_bytes)
        self._is_explicit = share_acknowledgement_mode == "explicit"
        self._group_id, self._clock = group_id, self._core.clock
        self._assigned: list[PartitionId] = []
        self._topic_names: dict[str, str] = {}
        self._sessions: dict[int, ShareSession] = {}
        self._fetching: set[int] = set()
        self._fetched: deque[tuple[_Batches, _Lock]] = deque()
        self._held: dict[tuple[str, int, int], _Lock] = {}
        """In the explicit mode, the records that `poll` has returned and that have no outcome."""
        self._returned: list[tuple[_Lock, list[ShareRecord]]] = []
        """In the implicit mode, the records of the last `poll`."""
        self._renewed: set[tuple[str, int, int]] = set()
        self._unconfirmed: dict[ShareSession, None] = {}
        self._failures: dict[TopicPartition, Error] = {}
        self._problem: Error | None = None
        self._changed = asyncio.Event()
        self._has_errors = False

    async def start(self, timeout: float | None = None) -> None:
        """Join the group. `timeout` is in seconds; the default is `request_timeout_ms`.

        A new group with the default settings gets the records that are written from now on.
        Raises TransportError, and BrokerError if the group does not accept this consumer.
        """
        user = TopicUser(lambda: self._topics)
        cluster = self._cluster = self._core.open(ALL_APIS, self._changed.set, user=user)
        self._epoch = share.FIRST_EPOCH
        self._heartbeats: asyncio.Task[None] | None = None
        self._names = self._group_id, f"{self._core.rng.getrandbits(128):032x}"
        self._sessions, self._fetching = {}, set()  # those of a start that has failed
        self._coordinators = Coordinators(cluster, Purpose.GROUP)

        async def join() -> None:
            timeout_ms = request_ms(timeout, self._settings.request_timeout_ms)
            await cluster.until_topics(self._topics, timeout_ms)
            interval_ms = await self._heartbeat(timeout_ms)
            self._heartbeats = cluster.tasks.spawn("heartbeats", self._keep_member(interval_ms))
            late = f"the start of the partitions was not found within {timeout_ms} ms"
            async with within(timeout_ms / 1000, f"{late}: repeat `start`"):
                await self._open_sessions()

        await self._core.connect(timeout, join=join, stop=self.stop)

    async def _open_sessions(self) -> None:
        """Fetch no records, which makes the leaders choose the start of a new group."""
        while True:
            self._has_errors = False
            for node_id, partitions in self._by_leader().items():
                self._fetch_from(node_id, partitions, FetchLimits(0, 0, 0, 0, 0, 0))
            while self._fetching:
                await self._wait()
            if not self._has_errors:
                return
            await asyncio.sleep(self._settings.retry_backoff_ms / 1000)

    async def stop(self) -> None:
        """Send the acknowledgements, release all other records, and leave the group. Idempotent.

        This method accepts no records, also in the implicit mode: call `commit` before it.
        """
        await self._core.stop(self._leave)

    async def _leave(self) -> None:
        self._changed.set()
        if self._heartbeats is None:  # `start` has not joined the group yet
            return
        self._heartbeats.cancel()
        with contextlib.suppress(Error, TimeoutError):
            async with asyncio.timeout(LEAVE_SECONDS):
                sessions = [*self._sessions.values()]
                await asyncio.gather(*[self._confirm(each, closes=True) for each in sessions])
                self._epoch = share.FINAL_EPOCH
                await self._heartbeat(self._settings.request_timeout_ms)

    def health(self) -> Health:
        """Return the state of this consumer, without a request."""
        return self._cluster.health() if self._core.is_running else Health("stopped")

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.stop()

    # ---- records -------------------------------------------------------------------------------

    async def poll(self, timeout_ms: int = 1000) -> list[ShareRecord]:
        """Return acquired records; none if there are none within `timeout_ms`.

        A cancelled call loses no records. Raises IllegalOperationError if a record of the previous
        call has no acknowledgement in the explicit mode, and errors that a retry cannot solve.
        """
        self._accept_implicitly()
        if missing := self._held.keys() - self._renewed:
            raise IllegalOperationError(
                f"acknowledge {min(missing)} (topic, partition, offset) before the next poll: "
                "in the explicit mode, each record needs an outcome"
            )
        for session in list(self._unconfirmed):
            if session.unsent:
                self._cluster.tasks.spawn("acknowledge", self._confirm(session))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                while not (records := self._take()):
                    for node_id, partitions in self._by_leader().items():
                        self._fetch_from(node_id, partitions, self._limits)
                    await self._wait()
                return records
        return self._take()

    def _take(self) -> list[ShareRecord]:
        """Decode the fetched batches, up to the maximum size of a result."""
        taken: list[ShareRecord] = []
        free_bytes = self._result_bytes
        while self._fetched and free_bytes > 0:
            batches, lock = self._fetched[0]
            try:
                batch = next(batches, None)
            except CorruptBatchError as error:  # its locks expire, up to the delivery limit
                topic_id, number = lock[1]
                name = f"{self._topic_names[topic_id]}-{number}"
                self._problem = RecordDecodeError(f"{name} cannot be read: {error}")
                batch = None
            if batch is None:
                self._fetched.popleft()
                continue
            records, size_bytes = batch
            if self._is_explicit:
                self._held |= {record[:3]: lock for record in records}
            else:
                self._returned.append((lock, records))
            taken += records
            free_bytes -= size_bytes
        return taken

    def acknowledge(self, record: ShareRecord, outcome: str = "accept") -> None:
        """Decide on a record in the explicit mode. The next `poll` or `commit` sends the outcome.

        "accept": it is processed; "release": deliver it again; "reject": never deliver it again;
        "renew": restart the time of its lock, and decide later.
        """
        one_of("outcome", outcome, tuple(_OUTCOMES))
        self._core.check()
        key = record[:3]
        if not self._is_explicit:
            raise IllegalOperationError('acknowledge needs share_acknowledgement_mode="explicit"')
        if key not in self._held:
            raise IllegalOperationError(f"{key} is not a record of `poll` that needs an outcome")
        if outcome == "renew":
            self._renewed.add(key)
            self._decide(self._held[key], [record.offset], share.RENEW)
        else:
            self._renewed.discard(key)
            self._decide(self._held.pop(key), [record.offset], _OUTCOMES[outcome])

    async def commit(self) -> dict[TopicPartition, Error]:
        """Send the acknowledgements, and wait until they are durable.

        Returns the partitions for which some have failed since the previous call, for example
        because a lock has expired. Their records may be delivered again.
        """
        self._accept_implicitly()
        # A cancelled request would break its session.
        tasks = [self._cluster.tasks.spawn("commit", self._confirm(x)) for x in self._unconfirmed]
        if tasks:
            await asyncio.wait(tasks)
            self._cluster.check()
        failures, self._failures = self._failures, {}
        return failures

    def _accept_implicitly(self) -> None:
        self._core.check()
        self._cluster.check()
        for lock, records in self._returned:
            self._decide(lock, map(_OFFSET_OF, records), share.ACCEPT)
        self._returned.clear()

    def _decide(self, lock: _Lock, offsets: Iterable[int], kind: int) -> None:
        session, key = lock
        session.unsent.setdefault(key, {}).update(dict.fromkeys(offsets, kind))
        self._unconfirmed[session] = None

    async def _confirm(self, session: ShareSession, *, closes: bool = False) -> None:
        async with session.lock:
            for (topic_id, number), error in (await session.acknowledge(closes=closes)).items():
                self._failures[TopicPartition(self._topic_names[topic_id], number)] = error
            if not session.unsent:
                self._unconfirmed.pop(session, None)

    async def _wait(self) -> None:
        if self._problem is None:
            self._changed.clear()
            await self._changed.wait()
        self._core.check()
        self._cluster.check()
        if self._problem is not None and not self._fetched:
            problem, self._problem = self._problem, None
            raise problem

    # ---- fetches -------------------------------------------------------------------------------

    def _by_leader(self) -> dict[int, set[PartitionId]]:
        """Return the assigned partitions by leader; none for a leader that has lost all."""
        metadata = self._cluster.metadata
        known = {each.topic_id: each.name for each in metadata.topics.values()}
        self._topic_names |= known
        found: dict[int, set[PartitionId]] = {
            node_id: set() for node_id, each in self._sessions.items() if each.partitions
        }
        for topic_id, number in self._assigned:
            leader_id = metadata.leader_of(known.get(topic_id, ""), number)
            if leader_id < 0:
                self._has_errors = True
                self._cluster.request_refresh()
            else:
                found.setdefault(leader_id, set()).add((topic_id, number))
        return found

    def _fetch_from(self, node_id: int, partitions: set[PartitionId], limits: FetchLimits) -> None:
        if node_id in self._fetching:
            return
        session = self._sessions.get(node_id)
        if session is None or session.failure is not None:
            self._sessions.pop(node_id, None)
            if not partitions:
                return
            session = self._sessions[node_id] = ShareSession(self._cluster, node_id, self._names)
        self._fetching.add(node_id)
        self._cluster.tasks.spawn("fetch", self._fetch(node_id, session, partitions, limits))

    async def _fetch(
        self, node_id: int, session: ShareSession, partitions: set[PartitionId], limits: FetchLimits
    ) -> None:
        errors: list[Error] = []
        try:
            async with session.lock:
                results = await session.fetch(partitions, limits)
        except Error as error:
            results, errors = {}, [error]
        for key, each in results.items():
            if each.error_code:
                errors.append(broker_error(each.error_code, each.error_message or ""))
            if each.acquired:
                self._fetched.append((self._batches(session, key, each), (session, key)))
        for problem in errors:  # Java's client also fetches again after UNKNOWN_SERVER_ERROR
            if not problem.retriable and getattr(problem, "code", 0) != BrokerError.code:
                self._problem = problem
        if errors:
            self._has_errors = True
            self._changed.set()
            self._cluster.request_refresh()
            await asyncio.sleep(self._settings.retry_backoff_ms / 1000)
        self._fetching.discard(node_id)
        self._changed.set()

    def _batches(
        self, session: ShareSession, key: PartitionId, found: share.FetchedPartition
    ) -> _Batches:
        topic = self._topic_names[key[0]]
        delivery_counts: dict[int, int] = {}
        for first, last, delivery_count in found.acquired:
            delivery_counts |= dict.fromkeys(range(first, last + 1), delivery_count)
        for stretch in joined_batches(found.records, found.acquired[-1].last_offset + 1):
            data, position, header = stretch.data, stretch.position, stretch.header
            if not stretch.is_joined:
                check_crc(data, position, header)
            if header.is_control:
                continue
            offsets, timestamps, keys, values, headers = decode_columns(data, position, header)
            counts = [*map(delivery_counts.pop, offsets, repeat(0))]
            place = repeat(topic), repeat(key[1]), offsets
            kinds = repeat(header.timestamp_type)
            columns = *place, timestamps, kinds, keys, values, headers, counts
            records = tuples_of(ShareRecord, *columns)
            if 0 in counts:
                records = [each for each in records if each.delivery_count]
            if records:
                yield records, decoded_size(header, records)
        if delivery_counts:
            self._decide((session, key), delivery_counts, share.GAP)
        if session.unsent:
            self._cluster.tasks.spawn("gaps", self._confirm(session))

    # ---- membership ----------------------------------------------------------------------------

    async def _keep_member(self, interval_ms: int) -> None:
        while True:
            await asyncio.sleep(interval_ms / 1000)
            try:
                interval_ms = await self._heartbeat(self._settings.request_timeout_ms)
            except Error as error:
                if not error.retriable:
                    self._problem = error
            self._changed.set()

    async def _heartbeat(self, timeout_ms: int) -> int:
        """Send a heartbeat, and join again if necessary. Returns the time until the next one."""
        topics = self._topics if self._epoch == share.FIRST_EPOCH else None
        request = share.ShareGroupHeartbeatRequest(*self._names, self._epoch, None, topics)
        try:
            _, code, response = await self._coordinators.ask_one(
                share.SHARE_GROUP_HEARTBEAT, self._names[0], request, timeout_ms=timeout_ms
            )
            if code:
                raise broker_error(code, response.error_message or "")
        except BrokerError as error:
            if error.code == KafkaErrorCode.GROUP_ID_NOT_FOUND and self._epoch == share.FIRST_EPOCH:
                text = f"{error}: use another group_id, or delete that group"
                raise broker_error(error.code, text) from error
            if error.code not in _REJOIN or self._epoch <= share.FIRST_EPOCH:
                raise
            self._epoch = share.FIRST_EPOCH
            return await self._heartbeat(timeout_ms)
        self._epoch = response.member_epoch
        if response.assignment is not None:
            assigned = response.assignment.topics
            self._assigned = [(x.topic_id, number) for x in assigned for number in x.partitions]
        return int(response.heartbeat_interval_ms)
