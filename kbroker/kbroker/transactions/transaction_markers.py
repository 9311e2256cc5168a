"""Writes the commit or abort markers of a transaction to all its partitions.

The coordinator appends a marker itself if this broker leads the partition. Otherwise it sends
WriteTxnMarkers to the leader.

Source: Kafka `TransactionMarkerChannelManager`, `KafkaApis.handleWriteTxnMarkersRequest`.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

from duolog_protocol.batches.markers import Marker, encode_marker
from duolog_protocol.broker.group_messages import PartitionResult, TopicPartitionName
from duolog_protocol.broker.transaction_messages import (
    WRITE_TXN_MARKERS,
    TxnMarker,
    WriteTxnMarkersRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..coordinator.internal_topic import InternalTopic
from ..groups.group_coordinator import GroupCoordinator
from ..metadata.metadata_image import NO_LEADER
from ..metadata.topic_rules.topic_names import CONSUMER_OFFSETS
from ..network.broker_calls import BrokerCalls
from ..replication.replica_manager import ReplicaManager
from .pure.transitions import VERSION_2

RETRY_MS: Final = 10
RETRY_MAX_MS: Final = 250
DELETED_ATTEMPTS: Final = 6
"""Attempts after which a partition that is not in the metadata counts as deleted. The metadata of a
new coordinator can be older than that of its predecessor."""
WARNING_ATTEMPTS: Final = 40
"""Attempts between two warnings about the same transaction."""
_FINAL: Final = (KafkaErrorCode.NONE, KafkaErrorCode.INVALID_PRODUCER_EPOCH)
"""A partition knows a newer epoch only if another coordinator has completed the transaction."""


class MarkerWriter:
    """Delivers the markers of a transaction to its partitions, with retries."""

    def __init__(
        self,
        replicas: ReplicaManager,
        topic: InternalTopic,
        groups: GroupCoordinator,
        calls: BrokerCalls,
        *,
        clock: Clock,
        log: Logger,
    ) -> None:
        self._replicas = replicas
        self._topic = topic
        self._groups = groups
        self._calls = calls
        self._clock = clock
        self._log = log
        self.leaderless_count = 0
        """Number of markers that wait until their partition has a leader."""

    def append(
        self, marker: Marker, version: int, partitions: Sequence[TopicPartitionName]
    ) -> asyncio.Future[tuple[PartitionResult, ...]]:
        """Append a marker to partitions that this broker leads, now. The results follow.

        `version` is that of the transaction.
        """
        done: asyncio.Future[tuple[PartitionResult, ...]] = asyncio.Future()
        distinct = dict.fromkeys(partitions)
        codes: dict[TopicPartitionName, int] = {}

        def on_written(partition: TopicPartitionName, error_code: KafkaErrorCode) -> None:
            codes[partition] = int(error_code)
            if len(codes) == len(distinct) and not done.cancelled():
                done.set_result(tuple([PartitionResult(*each, codes[each]) for each in partitions]))

        if not partitions:
            done.set_result(())
        batch = encode_marker(marker, self._clock.wall_ms())
        for each in distinct:
            if version >= VERSION_2 and self._is_late(marker, each):
                on_written(each, KafkaErrorCode.INVALID_PRODUCER_EPOCH)
            elif each.topic == CONSUMER_OFFSETS:
                self._groups.end_transaction(each.partition, marker, partial(on_written, each))
            else:
                self._topic.append_to(each, batch, partial(on_written, each))
        return done

    def _is_late(self, marker: Marker, partition: TopicPartitionName) -> bool:
        replica = self._replicas.get(partition)
        return (
            replica is not None
            and replica.state.is_leader
            and replica.producers.is_late_marker(marker)
        )

    async def deliver(
        self,
        marker: Marker,
        version: int,
        partitions: Collection[TopicPartitionName],
        is_lost: Callable[[], bool],
    ) -> None:
        """Write a marker to all partitions that exist, with retries until `is_lost` is true."""
        remaining = sorted(partitions)
        attempts = 0
        while not is_lost():
            image = self._replicas.image
            by_leader: dict[int, list[TopicPartitionName]] = {}
            for each in remaining:
                state = image.partition(*each)
                if state is not None:
                    by_leader.setdefault(state.leader_id, []).append(each)
                elif attempts < DELETED_ATTEMPTS or each.topic in image.unreadable:
                    by_leader.setdefault(NO_LEADER, []).append(each)
            sends = [self._send(marker, version, *each) for each in by_leader.items()]
            results = [await sends[0]] if len(sends) == 1 else await asyncio.gather(*sends)
            failed = [each for found in results for each in found if each.error_code not in _FINAL]
            if not failed:
                return
            remaining = [TopicPartitionName(each.topic, each.partition) for each in failed]
            leaderless_count = len(by_leader.get(NO_LEADER, ()))
            self.leaderless_count += leaderless_count
            await asyncio.sleep(min(RETRY_MS << min(attempts, 10), RETRY_MAX_MS) / 1000)
            self.leaderless_count -= leaderless_count
            attempts += 1
            if attempts % WARNING_ATTEMPTS == 0:
                self._log.warning(
                    "transaction_marker_delayed",
                    producer_id=marker.producer_id,
                    **failed[0]._asdict(),
                )

    async def _send(
        self, marker: Marker, version: int, leader_id: int, partitions: list[TopicPartitionName]
    ) -> Sequence[PartitionResult]:
        if leader_id == self._replicas.broker_id:
            return await self.append(marker, version, partitions)
        code = KafkaErrorCode.LEADER_NOT_AVAILABLE
        leader = self._replicas.image.brokers.get(leader_id)
        if leader is not None:
            producer_id, epoch, is_committed, coordinator_epoch = marker
            entry = TxnMarker(
                producer_id, epoch, is_committed, tuple(partitions), coordinator_epoch
            )
            request = WriteTxnMarkersRequest((entry,), (version,))
            api_version = 1 if version >= VERSION_2 else 0
            try:
                response = await self._calls.call(leader, WRITE_TXN_MARKERS, request, api_version)
            except Error:
                code = KafkaErrorCode.NETWORK_EXCEPTION
            else:
                return tuple(response.markers[0].partitions)
        return [PartitionResult(*each, int(code)) for each in partitions]
