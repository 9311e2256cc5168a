"""Connects this broker's follower replicas to their leaders, and sends ISR changes to ZooKeeper.

The ISR changes are those of the partitions that this broker leads.

There is one `LeaderLink` for each other broker that leads partitions which this broker follows.

Source: Kafka `ReplicaFetcherManager`, `AlterPartitionManager`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerError,
    Error,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ClientLink, new_scratch

from ..controller.pure.leader_election import isr_with_current_epoch
from ..metadata.metadata_image import BrokerInfo
from ..network.dialer import PLAIN_DIALER, Dialer
from ..storage.manager.log_manager import LogManager
from .compaction_reports import CompactionReports
from .isrs import Isrs
from .leader_link import LeaderLink
from .pure.fetch_session import DEFAULT_LIMITS, FollowerFetchLimits
from .pure.partition import IsrChange
from .purge_offsets import PurgeOffsets
from .repair.batch_repair import BatchRepair
from .replica import Replica
from .replica_fetcher import ReplicaFetcher
from .replica_table import ReplicaTable

CONNECT_SECONDS: Final = 10.0
RECONNECT_MS: Final = 50
RECONNECT_MAX_MS: Final = 1_000
ISR_RETRY_SECONDS: Final = 0.2
MAX_ISR_WRITES: Final = 100
"""Maximum number of concurrent writes to zkserver."""
_FINAL: Final = (
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    KafkaErrorCode.INVALID_UPDATE_VERSION,
    KafkaErrorCode.FENCED_LEADER_EPOCH,
)
"""Errors after which an ISR write is not retried.

The change stays pending until newer metadata arrives: an earlier attempt may have succeeded.
"""


AlterIsr = Callable[[TopicPartition, tuple[int, ...], int, int], Awaitable[int]]
"""Writes a partition's ISR if its partition epoch and leader epoch still match, and returns the new
partition epoch. Raises BrokerError."""


class ReplicationLinks:
    """Does the network I/O of replication: fetches from leaders, and writes ISR changes.

    It fetches the partitions that this broker follows, and writes the ISRs of those that it leads.
    It implements `replica_roles.Replication`.
    """

    def __init__(
        self,
        replicas: ReplicaTable,
        logs: LogManager,
        *,
        clock: Clock,
        log: Logger,
        limits: FollowerFetchLimits = DEFAULT_LIMITS,
        on_link: Callable[[int, bool], None] = lambda _broker_id, _is_open: None,
        lag_check_seconds: float = 15.0,
        dialer: Dialer = PLAIN_DIALER,
    ) -> None:
        """`on_link` is called when the connection to a leader has opened or closed."""
        self.on_link = on_link
        self._dialer = dialer
        self._replicas = replicas
        self._logs = logs
        self._clock = clock
        self._log = log
        self.limits = limits
        self._lag_check_seconds = lag_check_seconds

        self._brokers: Mapping[int, BrokerInfo] = {}
        self.sources: dict[int, LeaderLink] = {}
        """The connection to each leader, by broker id."""
        self.purge_offsets = PurgeOffsets(replicas, logs)
        self._reports: dict[int, CompactionReports] = {}
        self._reporting: dict[int, tuple[object, asyncio.Task[None]]] = {}
        """For each leader: its broker epoch and address, and the task that reports compactions."""
        self._scratch = new_scratch()
        self._tasks: asyncio.TaskGroup | None = None
        """The background tasks, such as attempts to connect; None unless `run` is running."""
        self._changes: dict[TopicPartition, tuple[Replica, IsrChange]] = {}
        """The changes of ISRs to write."""
        self._patched: set[Replica] = set()
        """The replicas whose repair is running."""
        self._wanted = asyncio.Event()
        """Set when there are changes of ISRs to write."""

    async def run(self, isrs: Isrs, alter_isr: AlterIsr) -> None:
        """Fetch, write ISRs and look for followers that lag, until the call is cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                try:
                    self._fetch_from_all()
                    await self._maintain_isrs(isrs, alter_isr)
                finally:
                    self._tasks = None
                    for source in self.sources.values():
                        source.broker = None
        finally:
            for source in self.sources.values():
                if source.timer is not None:
                    source.timer.cancel()
                if source.link is not None:
                    source.link.abort()

    # ---- fetches -------------------------------------------------------------------------------

    def follow(self, replica: Replica) -> None:
        """Start to fetch a partition from its current leader, in a new leader epoch."""
        self.unfollow(replica)
        leader_id = replica.state.leader.leader_id
        if leader_id < 0 or leader_id == self._replicas.broker_id:
            return

        source = self.sources.get(leader_id)
        if source is None:
            source = self.sources[leader_id] = self._new_source(leader_id)
        self._reports[leader_id].check(replica)
        source.fetcher.add(replica)
        source.fetch_soon()

    def unfollow(self, replica: Replica) -> None:
        """Stop fetching a partition. Does nothing if it is not followed."""
        for source in self.sources.values():
            source.fetcher.remove(replica.key)
        for reports in self._reports.values():
            reports.remove(replica)

    def on_brokers(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Update the registered brokers, and reconnect to leaders that have registered again."""
        previous = self._brokers
        self._brokers = brokers
        for broker_id, source in self.sources.items():
            old = previous.get(broker_id)
            new = brokers.get(broker_id)
            if old is None or new is None or old.epoch != new.epoch:
                source.failures = source.retry_at_ms = 0
                source.disconnect()  # the process at its other end may hang
        self._fetch_from_all()

    def reconnect(self, leader_id: int) -> None:
        """Replace the connection to a leader, if there is one."""
        if (link := self.sources[leader_id].link) is not None:
            link.abort()

    def _new_source(self, broker_id: int) -> LeaderLink:
        """Create the fetcher, the connection and the compaction reporter for one leader.

        The fetcher builds the requests and applies the responses, and the link sends them. A
        compacted log pauses until `reports` has checked with the leader that it has missed no
        tombstone. `_update` gives the link the leader's current address.
        """

        def fetch_soon() -> None:
            self.sources[broker_id].fetch_soon()

        reports = self._reports[broker_id] = CompactionReports(
            self._replicas,
            self.purge_offsets,
            self._dialer,
            max_backoff_ms=self.limits.backoff_ms,
            on_resumed=fetch_soon,
        )
        fetcher = ReplicaFetcher(
            self._logs,
            clock=self._clock,
            log=self._log,
            on_ready=fetch_soon,
            limits=self.limits,
            throttle=self._replicas.follower_throttle,
            check=reports.check,
        )
        source = LeaderLink(fetcher, self._replicas, self._clock, self._start_connecting)
        self._update(broker_id, source)
        return source

    def _fetch_from_all(self) -> None:
        for broker_id, source in self.sources.items():
            self._update(broker_id, source)
            source.fetch()

    def _update(self, broker_id: int, source: LeaderLink) -> None:
        """Give the connection to a leader that broker's current address and broker epoch."""
        broker = source.broker = None if self._tasks is None else self._brokers.get(broker_id)
        if broker is not None and source.address != self._dialer.address_of(broker):
            source.disconnect()  # the broker has restarted at another address
        self._report_to(broker_id, broker)

    def _start_connecting(self, source: LeaderLink, broker: BrokerInfo) -> None:
        assert self._tasks is not None, broker
        self._tasks.create_task(self._connect(source, broker))

    async def _connect(self, source: LeaderLink, broker: BrokerInfo) -> None:
        """Try once to connect to a leader, and then fetch from it or schedule the next attempt.

        `source` is this follower's state for that leader, and outlives each connection (`link`).
        """
        link: ClientLink | None = None
        address = self._dialer.address_of(broker)

        def on_closed(_reason: BaseException | None) -> None:
            # A connection that was already dropped or replaced must not clear its successor.
            if link is not None and source.link is link:
                source.link = None
                self.on_link(broker.broker_id, False)
                source.fetch_soon()

        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                link = await self._dialer.open(broker, on_closed, self._scratch)
        except (Error, TimeoutError) as error:
            # Back off exponentially, and warn only once per outage.
            delay_ms = min(RECONNECT_MS << min(source.failures, 10), RECONNECT_MAX_MS)
            source.retry_at_ms = self._clock.now_ms() + delay_ms
            source.failures += 1
            if source.failures == 1:
                self._log.warning(
                    "leader_unreachable",
                    leader_id=broker.broker_id,
                    address=f"{address[0]}:{address[1]}",
                    error=str(error) or f"no answer within {CONNECT_SECONDS} s",
                )
        else:
            # The requests and the fetch session of the previous connection are gone.
            source.failures = 0
            source.link = None if link.closed else link
            source.address = address
            source.in_flight = 0
            source.fetcher.on_connected()
            self.on_link(broker.broker_id, not link.closed)
        finally:
            source.is_connecting = False

        # The leader's registration may have changed during the attempt.
        self._update(broker.broker_id, source)
        source.fetch()

    # ---- compaction ----------------------------------------------------------------------------

    @property
    def is_reporting(self) -> bool:
        """Whether a compaction report to some leader is queued or still in flight."""
        return any(self._reports[leader_id].is_busy for leader_id in self._reporting)

    def report_compactions(self) -> None:
        """Start to report the progress of this broker's compactions to all its leaders."""
        for reports in self._reports.values():
            reports.exchange_soon()

    def _report_to(self, broker_id: int, broker: BrokerInfo | None) -> None:
        """Keep one task per leader for compaction reports; replace it if the leader reregisters."""
        wanted = None
        if broker is not None and not broker.is_silent:
            wanted = broker.epoch, self._dialer.address_of(broker)

        if broker_id in self._reporting and self._reporting[broker_id][0] != wanted:
            self._reporting.pop(broker_id)[1].cancel()
        if broker and wanted and self._tasks and broker_id not in self._reporting:
            task = self._tasks.create_task(self._reports[broker_id].run(broker), name="reports")
            self._reporting[broker_id] = wanted, task

    # ---- repairs -------------------------------------------------------------------------------

    def patch(self, replica: Replica, done: Callable[[Replica, bool], None]) -> None:
        """Start to overwrite a log's damaged batches with those of another replica.

        `done` is told whether that has worked. Does nothing if the partition is gone, replication
        is not running, or this log is already being patched.
        """
        image = self._replicas.image
        own_id = self._replicas.broker_id
        state = image.partition(*replica.key)
        brokers = image.live_brokers
        if state is None or self._tasks is None or replica in self._patched:
            return

        # Only members of the ISR that have not restarted since they joined it are trusted.
        sources = [
            brokers[broker_id]
            for broker_id in isr_with_current_epoch(state, brokers)
            if broker_id != own_id
        ]

        async def run() -> None:
            try:
                repair = BatchRepair(replica, self._logs, self._dialer, self._log)
                done(replica, await repair.run(sources))
            finally:
                self._patched.discard(replica)

        self._patched.add(replica)
        self._tasks.create_task(run(), name="patch")

    # ---- ISRs ----------------------------------------------------------------------------------

    def write_isr(self, replica: Replica, change: IsrChange) -> None:
        """Queue an ISR change to be written to zkserver. `Isrs.on_written` gets the result."""
        self._changes[replica.key] = (replica, change)
        self._wanted.set()

    async def _maintain_isrs(self, isrs: Isrs, alter_isr: AlterIsr) -> None:
        next_check_ms = self._clock.now_ms()
        while True:
            now_ms = self._clock.now_ms()
            if now_ms >= next_check_ms:
                isrs.shrink_all()
                next_check_ms = now_ms + int(self._lag_check_seconds * 1000)

            with suppress(TimeoutError):
                async with asyncio.timeout((next_check_ms - now_ms) / 1000):
                    await self._wanted.wait()
            if self._changes:
                await self._write_isrs(isrs, alter_isr)

    async def _write_isrs(self, isrs: Isrs, alter_isr: AlterIsr) -> None:
        changes = list(self._changes.items())[:MAX_ISR_WRITES]
        results = await asyncio.gather(
            *[self._write_isr(isrs, alter_isr, *pending) for _, pending in changes]
        )

        # A newer change may have replaced an entry during its write.
        for (key, pending), is_done in zip(changes, results, strict=True):
            if is_done and self._changes.get(key) is pending:
                del self._changes[key]
        if not self._changes:
            self._wanted.clear()
        elif not all(results):
            await asyncio.sleep(ISR_RETRY_SECONDS)

    async def _write_isr(
        self, isrs: Isrs, alter_isr: AlterIsr, replica: Replica, change: IsrChange
    ) -> bool:
        """Write a leader's change of its ISR to zkserver. Returns false if it must be retried."""
        # Newer metadata may have made the change obsolete while it was queued.
        if replica.state.pending_change is not change:
            return True

        # A new member that has restarted or begun to stop since the decision is left out.
        isr = isrs.to_write(replica, change)
        try:
            partition_epoch = await alter_isr(
                replica.key, isr, change.partition_epoch, change.leader_epoch
            )
        except BrokerError as error:
            topic, partition = replica.key
            self._log.info(
                "isr_not_changed",
                topic=topic,
                partition=partition,
                isr=isr,
                error=str(error),
            )

            # A final error means that the partition has changed, so new metadata will settle the
            # matter. After any other error, the write may or may not have happened.
            return error.code in _FINAL

        isrs.on_written(replica, change, isr, partition_epoch)
        return True
