"""Runs the transactions of all partitions of `__transaction_state` that this broker leads.

The package `kbroker.transactions` makes the decisions; this module connects that code to the log
and to the writer of transaction markers. The coordinator epoch is the leader epoch of the
`__transaction_state` partition. Each marker carries this epoch, so the partitions of a transaction
can refuse the markers of a former coordinator.

Source: Kafka `TransactionCoordinator`, `TransactionStateManager`.
"""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from duolog_protocol.batches.markers import Marker
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..coordinator.coordinator_host import CoordinatorHost, LedPartition
from ..coordinator.internal_topic import InternalTopic
from ..coordinator.pure.replay import Replay
from ..groups.pure.coordinator import MAX_NAME_BYTES
from .pure.coordinator import PartitionTransactions
from .pure.state_records import State, Transaction, decode_record
from .transaction_markers import MarkerWriter

REPLICATION_CHECK_SECONDS: Final = 0.02


class TransactionCoordinator(CoordinatorHost[PartitionTransactions]):
    """The host of the transactional ids of this broker."""

    subject = "transaction"
    topic: InternalTopic

    def __init__(
        self,
        topic: InternalTopic,
        markers: MarkerWriter,
        *,
        clock: Clock,
        log: Logger,
        expiration_ms: int,
        check_interval_ms: int,
        level: Callable[[], int],
    ) -> None:
        """`expiration_ms` is `transactional.id.expiration.ms`, `level` `transaction.version`."""
        super().__init__(topic, clock=clock, log=log, check_interval_ms=check_interval_ms)
        self._markers = markers
        self._level = level
        self.loads_count = 0
        self.loads_ms = 0
        """Total time in which partitions were loaded."""
        self.longest_load_ms = 0
        self._expiration_ms = expiration_ms

    def find(self, transactional_id: str) -> PartitionTransactions | KafkaErrorCode:
        """Return the coordinator of an id, or the error if this broker cannot serve the id."""
        if not 0 < len(transactional_id.encode()) <= MAX_NAME_BYTES:
            return KafkaErrorCode.INVALID_REQUEST
        partition = self.partition_of(transactional_id)
        if self.topic.coordinator_of(partition) is None:
            return KafkaErrorCode.NOT_COORDINATOR  # the number of partitions may be unknown, too
        return self.find_partition(partition)

    def _new_coordinator(self, led: LedPartition[PartitionTransactions]) -> PartitionTransactions:
        def on_prepared(transactional_id: str, transaction: Transaction) -> None:
            self._jobs.put_nowait(partial(self._complete, led, transactional_id, transaction))

        return PartitionTransactions(
            self._timers,
            self._clock,
            log=self._log,
            on_decided=partial(self._append_soon, led),
            on_prepared=on_prepared,
            level=self._level,
        )

    async def _restore(self, led: LedPartition[PartitionTransactions]) -> int:
        began_ms = self._clock.now_ms()
        # A decision above the high watermark can still be lost, so it must not cause markers.
        while not led.is_lost and not self.topic.knows_high_watermark(led.number):  # noqa: ASYNC110
            await asyncio.sleep(REPLICATION_CHECK_SECONDS)
        await self._load(led, Replay(led.coordinator.apply, decode_record))
        duration_ms = self._clock.now_ms() - began_ms
        self.loads_count += 1
        self.loads_ms += duration_ms
        self.longest_load_ms = max(self.longest_load_ms, duration_ms)
        return len(led.coordinator.transactions)

    async def _complete(
        self, led: LedPartition[PartitionTransactions], transactional_id: str, decided: Transaction
    ) -> None:
        is_committed = decided.state is State.PREPARE_COMMIT
        marker = Marker(decided.producer_id, decided.producer_epoch, is_committed, led.leader_epoch)
        await self._markers.deliver(
            marker, decided.version, decided.partitions, lambda: led.is_lost
        )
        led.coordinator.on_markers_written(transactional_id)

    def on_topics_deleted(self, topics: frozenset[str]) -> None:
        """Keep the transactions: `MarkerWriter` skips deleted partitions."""

    async def clean_up(self) -> None:
        """Delete the transactional ids that have expired."""
        await self._sweep(self._cleaning_steps())

    def _cleaning_steps(self) -> Iterator[int]:
        for coordinator in self.coordinators:
            for transactional_id in list(coordinator.transactions):
                coordinator.clean_up(transactional_id, self._expiration_ms)
                yield 0
