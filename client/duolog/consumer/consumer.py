"""`Consumer`: reads records, alone or as a member of a consumer group.

Owns the settings, the life cycle, the subscription and commits. `consumer_positions.py` and
`consumer_records.py` have the other public calls. The fetcher requests data in the background;
`core/fetch_positions.py` keeps the positions, `group_member.py` the membership. Method names are
aiokafka's; settings are Kafka's in snake_case.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import re
from collections.abc import Callable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from duolog_protocol.broker.broker_messages import BROKER_APIS
from duolog_protocol.errors import ConnectionClosedError
from duolog_protocol.types import TopicPartition

from ..arguments import Names, Partitions, committed_offsets, each_partition, names
from ..brokers.cluster_client import ClusterClient
from ..brokers.security import checked_security
from ..brokers.settings import (
    ISOLATION_LEVELS,
    addresses,
    at_least,
    cluster_settings,
    group_settings,
    one_of,
    random_source,
    short_text,
)
from ..clock import Clock, SystemClock
from ..core.fetch_positions import RESET_TIMESTAMPS, Decoder
from ..errors import IllegalOperationError
from ..values import ConsumerRebalanceListener, ConsumerRecord, OffsetAndMetadata
from .fetcher import Fetcher, FetchSettings
from .records import NO_LIMIT, ConsumerRecords

if TYPE_CHECKING:
    from ssl import SSLContext

    from duolog_runtime.sasl_client import TokenProvider

    from .group_member import GroupMember


class Consumer(ConsumerRecords):
    """Reads records from the partitions that are assigned to it.

    Use it as `async with Consumer("topic", ...) as consumer` and iterate over it, or call `start`,
    `getmany` or `getone`, and `stop`. A cancelled call loses no records: the next call returns
    them.

    Without a group, `start` assigns all partitions of the topics given to the constructor, and
    `assign` replaces the assignment. With `group_id`, the consumers of the group share the
    partitions of these topics, or of those given to `subscribe`, and `commit` stores how far the
    group has read. Settings:

    - `bootstrap_servers`: addresses of some brokers, as a list or separated by commas.
    - `client_id`: name of this client, sent to the brokers.
    - `auto_offset_reset`: where to start if a partition has no position or its position no longer
      exists. "latest": after the last record; "earliest": at the first record; "none": raise
      NoOffsetForPartitionError or OffsetOutOfRangeError.
    - `fetch_min_bytes`, `fetch_max_wait_ms`: a broker answers a fetch as soon as it has this many
      bytes, and at the latest after this time.
    - `fetch_max_bytes`, `max_partition_fetch_bytes`: maximum size of the data that is fetched in
      advance, in total and per partition. A larger batch is still fetched, alone.
    - `max_poll_records`: maximum number of records that `getmany` returns; None means unlimited.
    - `isolation_level`: "read_committed" skips records of aborted transactions and waits for the
      end of open ones; "read_uncommitted" returns all records.
    - `client_rack`: rack of this consumer. A leader may send it to a replica in this rack
      (KIP-392).
    - `group_id`: name of the consumer group; None: no group.
    - `group_instance_id`: name of this member, unique in its group. A member that restarts within
      `session_timeout_ms` gets its partitions back without a rebalance (KIP-345).
    - `group_protocol`: "classic", or "consumer" (KIP-848). With "consumer", the broker assigns the
      partitions and sets the session timeout and the heartbeat interval, and a rebalance stops only
      the partitions that move.
    - `group_remote_assignor`: "uniform" or "range", for the protocol "consumer"; None: the broker's
      default.
    - `partition_assignment_strategy`: how the group distributes partitions, the preferred way
      first: "range", "roundrobin", "sticky" or "cooperative-sticky". All members must have one in
      common.
    - `enable_auto_commit`, `auto_commit_interval_ms`: commit the positions regularly, before a
      rebalance, and in `stop`. A position is that after the last returned record, even if the
      program still processes this record; to commit only processed records, set it to False and
      call `commit`.
    - `session_timeout_ms`: a member that sends no heartbeat for this long leaves the group.
    - `heartbeat_interval_ms`: interval of the heartbeats. A member also learns from them that it
      must take part in a rebalance.
    - `rebalance_timeout_ms`: how long the other members wait for this one in a rebalance, including
      its `ConsumerRebalanceListener`; None: `session_timeout_ms`.
    - `max_poll_interval_ms`: a program that does not ask for records for this long leaves the
      group, until it asks again.
    - `check_crcs`: verify the checksum of each batch.
    - `key_deserializer`, `value_deserializer`: convert the bytes of keys and values.
    - `request_timeout_ms`: maximum time to wait for the response to one request, and the default
      `timeout` of most methods.
    - `retry_backoff_ms`, `reconnect_backoff_ms`: first delay before a request is repeated or a
      broker is connected again. Each failure doubles the delay, up to the `..._max_ms` setting.
    - `socket_connection_setup_timeout_ms`: maximum time to open a connection.
    - `metadata_max_age_ms`: interval at which the metadata is refreshed if nothing else causes it.
    - `allow_auto_create_topics`: let the broker create a missing topic.
    - `rng`, `clock`: replace the random source and the clocks, for simulations.
    - `security_protocol`, `ssl_context`, `sasl_...`: encryption and login, as for `Producer`.

    An invalid setting raises ConfigError.
    """

    def __init__(
        self,
        *topics: Names,
        bootstrap_servers: str | list[str] = "127.0.0.1:9092",
        client_id: str = "duolog-consumer",
        auto_offset_reset: str = "latest",
        fetch_min_bytes: int = 1,
        fetch_max_wait_ms: int = 500,
        fetch_max_bytes: int = 50 * 1024 * 1024,
        max_partition_fetch_bytes: int = 1024 * 1024,
        max_poll_records: int | None = None,
        isolation_level: str = "read_uncommitted",
        client_rack: str | None = None,
        group_id: str | None = None,
        group_instance_id: str | None = None,
        group_protocol: str = "classic",
        group_remote_assignor: str | None = None,
        partition_assignment_strategy: str | Sequence[str] = ("range", "roundrobin"),
        enable_auto_commit: bool = True,
        auto_commit_interval_ms: int = 5_000,
        session_timeout_ms: int = 10_000,
        heartbeat_interval_ms: int = 3_000,
        rebalance_timeout_ms: int | None = None,
        max_poll_interval_ms: int = 300_000,
        check_crcs: bool = True,
        key_deserializer: Callable[[bytes], Any] | None = None,
        value_deserializer: Callable[[bytes], Any] | None = None,
        request_timeout_ms: int = 30_000,
        retry_backoff_ms: int = 100,
        retry_backoff_max_ms: int = 1000,
        reconnect_backoff_ms: int = 50,
        reconnect_backoff_max_ms: int = 1000,
        socket_connection_setup_timeout_ms: int = 10_000,
        metadata_max_age_ms: int = 300_000,
        allow_auto_create_topics: bool = False,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        security_protocol: str = "PLAINTEXT",
        ssl_context: SSLContext | None = None,
        sasl_mechanism: str = "PLAIN",
        sasl_plain_username: str | None = None,
        sasl_plain_password: str | None = None,
        sasl_oauth_token_provider: TokenProvider | None = None,
    ) -> None:
        one_of("auto_offset_reset", auto_offset_reset, tuple(RESET_TIMESTAMPS))
        one_of("isolation_level", isolation_level, ISOLATION_LEVELS)
        for name, value, bound in (
            ("fetch_min_bytes", fetch_min_bytes, 0),
            ("fetch_max_wait_ms", fetch_max_wait_ms, 0),
            ("fetch_max_bytes", fetch_max_bytes, 1),
            ("max_partition_fetch_bytes", max_partition_fetch_bytes, 1),
        ):
            at_least(name, value, bound)
        if client_rack not in (None, ""):
            short_text("client_rack", client_rack, 32_767)
        if max_poll_records is not None:
            at_least("max_poll_records", max_poll_records, 1)
        self._addresses = addresses(bootstrap_servers, security_protocol)
        self._cluster_settings = cluster_settings(
            client_id=client_id,
            request_timeout_ms=request_timeout_ms,
            retry_backoff_ms=retry_backoff_ms,
            retry_backoff_max_ms=retry_backoff_max_ms,
            metadata_max_age_ms=metadata_max_age_ms,
            reconnect_backoff_ms=reconnect_backoff_ms,
            reconnect_backoff_max_ms=reconnect_backoff_max_ms,
            socket_connection_setup_timeout_ms=socket_connection_setup_timeout_ms,
            security=checked_security(
                *(security_protocol, ssl_context, sasl_mechanism),
                *(sasl_plain_username, sasl_plain_password, sasl_oauth_token_provider),
            ),
        )
        self._reset_timestamp = RESET_TIMESTAMPS[auto_offset_reset]
        self._fetch_settings = FetchSettings(
            fetch_min_bytes=fetch_min_bytes,
            fetch_max_wait_ms=fetch_max_wait_ms,
            fetch_max_bytes=fetch_max_bytes,
            max_partition_fetch_bytes=max_partition_fetch_bytes,
            isolation_level=ISOLATION_LEVELS[isolation_level],
            request_timeout_ms=request_timeout_ms,
            reset_timestamp=self._reset_timestamp,
            client_rack=client_rack or "",
        )
        self._decoder = Decoder(
            ConsumerRecord,
            check_crcs,
            isolation_level == "read_committed",
            _finisher(key_deserializer, value_deserializer),
        )
        self._group_id = group_id
        self._group_settings = group_settings(
            group_id=group_id,
            group_instance_id=group_instance_id,
            group_protocol=group_protocol,
            group_remote_assignor=group_remote_assignor,
            partition_assignment_strategy=partition_assignment_strategy,
            session_timeout_ms=session_timeout_ms,
            rebalance_timeout_ms=rebalance_timeout_ms,
            heartbeat_interval_ms=heartbeat_interval_ms,
            max_poll_interval_ms=max_poll_interval_ms,
        )
        at_least("auto_commit_interval_ms", auto_commit_interval_ms, 1)
        self._commit_interval_ms = auto_commit_interval_ms if enable_auto_commit else None
        self._topics = tuple([name for each in topics for name in names("topics", each)])
        self._subscribed = frozenset(self._topics)
        self._pattern: re.Pattern[str] | None = None
        self._listener: ConsumerRebalanceListener | None = None
        self._matching: frozenset[str] | None = None
        """The subscribed topics; None until the subscription takes effect."""
        self._metadata_version = 0
        self._max_poll_records = max_poll_records or NO_LIMIT
        self._allow_auto_create_topics = allow_auto_create_topics
        self._request_timeout_ms = request_timeout_ms
        self._rng = random_source(rng)
        self._clock = clock or SystemClock()
        self._assigned = {}
        self._member = None
        self._progress = None
        self._turn = 0
        self._denied_topics = []
        self._without_yield = 0
        self._started = self._stopped = False

    async def start(self, timeout: float | None = None) -> None:
        """Connect to the cluster and start to fetch.

        `timeout` is in seconds; the default is `request_timeout_ms`. Raises TransportError if no
        bootstrap server answers in time, and UnknownTopicOrPartitionError if a topic is not
        available in time. A consumer can be started only once.

        With a group, this method waits until the group has assigned partitions. If that takes
        longer than `timeout`, it returns, and the partitions follow later. Raises BrokerError if
        the group does not accept this consumer.
        """
        if self._started:
            raise ConnectionClosedError("a consumer can be started only once")
        self._started = True
        self._progress = asyncio.Event()
        apis = BROKER_APIS
        if self._group_id is not None:
            from duolog_protocol.broker.consumer_group_messages import CONSUMER_GROUP_APIS
            from duolog_protocol.broker.group_messages import GROUP_APIS

            apis = apis | GROUP_APIS | CONSUMER_GROUP_APIS
        self._cluster = ClusterClient(
            self._addresses,
            self._cluster_settings,
            owner="consumer",
            allow_auto_topic_creation=self._allow_auto_create_topics,
            clock=self._clock,
            rng=self._rng,
            on_change=self._on_cluster_change,
            apis=apis,
        )
        self._fetcher = Fetcher(self._cluster, self._fetch_settings, self._progress.set)
        self._fetcher.assigned = self._assigned
        try:
            await self._cluster.start(timeout)
            partitions = [
                TopicPartition(topic, partition)
                for topic in self._topics
                for partition in sorted(await self.partitions_for_topic(topic, timeout))
            ]
            self._cluster.tasks.spawn("fetcher", self._fetcher.run())
            if self._group_id is not None:
                await self._start_member(timeout)
            elif partitions:
                self._replace_assignment(partitions)
            elif self._is_subscribed:
                self._apply_subscription()
        except (Exception, asyncio.CancelledError, KeyboardInterrupt, SystemExit):
            await self._cluster.stop()
            raise

    async def _start_member(self, timeout: float | None) -> None:
        from ..core.group_membership import GroupSettings
        from .group_member import GroupMember

        self._member = GroupMember(
            self._cluster,
            GroupSettings(**self._group_settings),
            self._assigned,
            reset_timestamp=self._reset_timestamp,
            commit_interval_ms=self._commit_interval_ms,
            on_change=self._wake_fetcher,
        )
        self._cluster.tasks.spawn("group member", self._member.run())
        self._member.restore()
        if self._is_subscribed:
            self._apply_subscription()
            limit = self._request_timeout_ms / 1000 if timeout is None else timeout
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limit):
                    await self._member.settled()

    async def stop(self) -> None:
        """Close the connections and end all waiting calls. Idempotent.

        A member of a group commits its positions before, if `enable_auto_commit` is True, and
        leaves the group.
        """
        if not self._started or self._stopped:
            return
        self._stopped = True
        assert self._progress is not None
        self._progress.set()
        try:
            if self._member is not None:
                await self._member.close()
        finally:
            await self._cluster.stop()

    async def __aenter__(self) -> Consumer:
        await self.start()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.stop()

    # -- subscription ----------------------------------------------------------------------

    def subscribe(
        self,
        topics: Names = (),
        pattern: str | None = None,
        listener: ConsumerRebalanceListener | None = None,
    ) -> None:
        """Read one or more topics, or all topics whose names match a regular expression.

        Replaces the previous subscription and the topics given to the constructor. The members of
        the group share the partitions; without a group, this consumer reads all of them. New
        partitions, and new topics that match, are added when the metadata is refreshed
        (`metadata_max_age_ms`). The pattern must match from the start of the name, as in
        `re.match`; internal topics never match. `listener` is called in each rebalance.
        """
        wanted = frozenset(names("topics", topics))
        if bool(wanted) == (pattern is not None):
            raise ValueError("subscribe needs either topics or a pattern")
        self._topics = ()
        self._subscribed = wanted
        self._pattern = None if pattern is None else re.compile(pattern)
        self._listener = listener
        self._matching = None
        if self._is_running:
            self._apply_subscription()

    def unsubscribe(self) -> None:
        """Stop reading, and leave the group.

        A member of a group first commits and calls its listener, in the background.
        """
        was_subscribed = self._is_subscribed
        self._topics = ()
        self._subscribed, self._pattern, self._matching = frozenset(), None, None
        if self._member is not None and was_subscribed:
            self._member.subscribe(None)
        else:
            self._replace_assignment(())

    def subscription(self) -> set[str]:
        """Return the names of the subscribed topics; with a pattern, those that match it."""
        return set(self._subscribed if self._matching is None else self._matching)

    @property
    def _is_subscribed(self) -> bool:
        return bool(self._subscribed) or self._pattern is not None

    @property
    def _is_running(self) -> bool:
        is_joined = self._group_id is None or self._member is not None
        return self._started and not self._stopped and is_joined

    def _apply_subscription(self) -> None:
        if self._member is not None:
            self._member.listener = self._listener
        self._cluster.follow(self._subscribed, all_topics=self._pattern is not None)
        self._follow_topics()

    def _follow_topics(self) -> None:
        """Adapt the assignment to the metadata of the subscribed topics."""
        if self._topics and self._group_id is None:
            return  # the topics of the constructor keep the partitions that they had in `start`
        topics, metadata = self._subscribed, self._cluster.metadata
        if self._pattern is not None:
            if not metadata.has_all_topics:
                return
            topics = metadata.matching_topics(self._pattern)
        self._denied_topics = metadata.denied(topics)
        if self._denied_topics and self._progress is not None:
            self._progress.set()
        is_changed, self._matching = topics != self._matching, topics
        if self._member is None:
            partitions = metadata.partitions_of(topics)
            if partitions != self._assigned.keys():
                self._replace_assignment(sorted(partitions))
        elif is_changed:
            self._member.subscribe(topics)
        else:
            self._member.on_metadata()

    def _on_cluster_change(self) -> None:
        self._fetcher.wake()
        if self._cluster.failure is not None:
            assert self._progress is not None
            self._progress.set()
        elif self._is_subscribed and self._is_running:
            version = self._cluster.metadata.version
            if version != self._metadata_version:
                self._metadata_version = version
                self._follow_topics()

    # -- committed offsets -----------------------------------------------------------------

    async def commit(
        self,
        offsets: Mapping[TopicPartition, int | tuple[int, str] | OffsetAndMetadata] | None = None,
        timeout: float | None = None,
    ) -> None:
        """Store how far the group has read; None commits the positions of all partitions.

        An offset is that of the next record to read: that of the last processed record plus 1. It
        can have a text: `(offset, "text")`. Raises CommitFailedError if another member may read
        these partitions, and RequestTimeoutError after `timeout` seconds.
        """
        self._check()
        member = self._group_member()
        limit_ms = self._limit_ms(timeout)
        if offsets is None:
            await member.commit(lambda: member.positions(self._assigned), timeout_ms=limit_ms)
            return
        wanted = committed_offsets(offsets)
        if not self._is_subscribed:
            for each in wanted:
                self._state(each)
        await member.commit(lambda: wanted, timeout_ms=limit_ms)

    async def committed(
        self, partition: TopicPartition, timeout: float | None = None
    ) -> int | None:
        """Return the committed offset of a partition, or None if the group has committed none."""
        self._check()
        found = await self._group_member().committed(
            [partition], timeout_ms=self._limit_ms(timeout)
        )
        offset = found.get(TopicPartition(*partition))
        return None if offset is None else offset.offset

    async def seek_to_committed(
        self, *partitions: Partitions, timeout: float | None = None
    ) -> dict[TopicPartition, int | None]:
        """Set the position to the committed offset, for these partitions or all assigned ones.

        Returns these offsets. A partition without one starts where `auto_offset_reset` says.
        """
        self._check()
        wanted = each_partition(partitions) or tuple(self._assigned)
        states = [self._state(each) for each in wanted]
        found = await self._group_member().committed(wanted, timeout_ms=self._limit_ms(timeout))
        offsets = {tp: found[tp].offset if tp in found else None for tp in wanted}
        for state in states:
            committed = found.get(state.topic_partition)
            state.uncommitted_start = None
            if committed is None:
                state.reset(self._reset_timestamp)
            else:
                state.seek(committed.offset, committed.leader_epoch)
        if not partitions:
            self._group_member().forget_given_up()
        self._wake_fetcher()
        return offsets

    def _group_member(self) -> GroupMember:
        if self._member is None:
            raise ValueError("committed offsets belong to a group: give the consumer a group_id")
        return self._member

    def _transaction_member(self) -> GroupMember:
        """Return the membership for a `Producer` that commits the positions of this consumer."""
        self._check()
        member = self._group_member()
        if self._commit_interval_ms is not None:
            raise IllegalOperationError(
                f"the consumer of group {self._group_id!r} also commits outside of transactions: "
                "set enable_auto_commit=False"
            )
        return member

    def _limit_ms(self, timeout: float | None) -> int:
        return self._request_timeout_ms if timeout is None else round(timeout * 1000)


def _finisher(
    key_deserializer: Callable[[bytes], Any] | None,
    value_deserializer: Callable[[bytes], Any] | None,
) -> Callable[[Any], Any] | None:
    if key_deserializer is None and value_deserializer is None:
        return None

    def finish(record: ConsumerRecord) -> ConsumerRecord:
        key: Any = record.key
        value: Any = record.value
        if key is not None and key_deserializer is not None:
            key = key_deserializer(key)
        if value is not None and value_deserializer is not None:
            value = value_deserializer(value)
        return record._replace(key=key, value=value)

    return finish
