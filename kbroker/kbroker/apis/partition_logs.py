"""Administrative operations on this broker's logs: DeleteRecords, leader epochs, sizes.

Source: Kafka `ReplicaManager.deleteRecordsOnLocalLog`, `Partition.lastOffsetForLeaderEpoch`,
`ReplicaManager.describeLogDirs`.
"""

import asyncio
import os
from collections.abc import Callable
from typing import Final

from duolog_protocol.broker.admin_messages import (
    DeletedRecords,
    ElectionPartition,
    EpochEnd,
    EpochQuery,
    LogDir,
    LogDirPartition,
    PartitionOffset,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import OffsetOutOfRangeError, StorageError
from duolog_protocol.types import TopicPartition

from ..controller.broker_settings import BrokerSettings
from ..metadata.metadata_image import MetadataImage
from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..replication.delayed import MAX_WAIT_MS
from ..replication.replica_manager import ReplicaManager
from ..storage.directory.reserve import disk_bytes
from ..storage.log import Log
from ..storage.manager.log_manager import LogManager
from ..storage.repair.set_aside_rules import Position

VISIBLE_RECORDS: Final = -1
"""Offset in a DeleteRecords request that means the high watermark."""
_UNKNOWN: Final = -1
_LATE: Final = int(KafkaErrorCode.REQUEST_TIMED_OUT)
_POLL_MS: Final = 20


class PartitionLogs:
    """The logs as administrators see them; `admin_apis.Logs` describes the methods."""

    def __init__(
        self,
        logs: LogManager,
        replicas: ReplicaManager,
        settings: BrokerSettings,
        image: Callable[[], MetadataImage],
        on_deleted: Callable[[TopicPartition, str, Position], None] = lambda *_: None,
    ) -> None:
        """`image` returns the newest cluster metadata. `on_deleted` gets each DeleteRecords."""
        self._on_deleted = on_deleted
        self._logs = logs
        self._replicas = replicas
        self._settings = settings
        self._image = image

    def delete_records(self, partitions: tuple[PartitionOffset, ...]) -> tuple[DeletedRecords, ...]:
        """See `admin_apis.Logs`."""
        high_watermarks = self._replicas.high_watermarks()
        results: list[DeletedRecords] = []
        for topic, number, offset in partitions:
            high_watermark = high_watermarks.get(TopicPartition(topic, number))
            code = self._deletion_problem(topic, number, high_watermark)
            low_watermark = _UNKNOWN
            if code is None and high_watermark is not None:
                log = self._logs.logs[TopicPartition(topic, number)]
                end_offset = high_watermark if offset == VISIBLE_RECORDS else offset
                code = _delete_below(log, end_offset, high_watermark)
                low_watermark = _UNKNOWN if code else log.log_start_offset
                self._logs.save_log_start(log)
                if code is None:
                    self._report(TopicPartition(topic, number), end_offset)
            results.append(DeletedRecords(topic, number, low_watermark, int(code or 0)))
        return tuple(results)

    def _report(self, key: TopicPartition, offset: int) -> None:
        replica = self._replicas.get(key)
        assert replica is not None, key
        log = replica.log
        # A request for the whole log also means the records that earlier leaders have dropped.
        is_whole = offset == log.log_end_offset
        epoch = replica.state.leader_epoch if is_whole else log.epochs.epoch_for_offset(offset - 1)
        self._on_deleted(key, replica.topic_id, Position(epoch, offset))

    async def until_replicated(
        self, deleted: tuple[DeletedRecords, ...], timeout_ms: int
    ) -> tuple[DeletedRecords, ...]:
        """See `admin_apis.Logs`."""
        waiting = deleted
        for _ in range(min(timeout_ms, MAX_WAIT_MS) // _POLL_MS):
            waiting = tuple([each for each in waiting if self._code_of(each) == _LATE])
            if not waiting:
                break
            await asyncio.sleep(_POLL_MS / 1000)
        return tuple([each._replace(error_code=self._code_of(each)) for each in deleted])

    def _code_of(self, deleted: DeletedRecords) -> int:
        replica = self._replicas.get((deleted.topic, deleted.partition))
        if deleted.error_code or replica is None or not replica.state.is_leader:
            return deleted.error_code or int(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
        is_saved = replica.log.saved_start_offset >= deleted.low_watermark
        return 0 if is_saved and replica.state.has_deleted_below(deleted.low_watermark) else _LATE

    def _deletion_problem(
        self, topic: str, number: int, high_watermark: int | None
    ) -> KafkaErrorCode | None:
        if topic in INTERNAL_TOPICS:
            return KafkaErrorCode.INVALID_TOPIC_EXCEPTION
        if high_watermark is None:
            return self._elsewhere(topic, number)
        found = self._image().topics.get(topic)
        own = {} if found is None else found.configs
        if not self._settings.topic_defaults.with_overrides(own).has_retention:
            return KafkaErrorCode.POLICY_VIOLATION  # a compacted topic keeps every key
        return None

    def _elsewhere(self, topic: str, number: int) -> KafkaErrorCode:
        """Return the error for a partition that this broker does not lead."""
        if self._image().partition(topic, number) is None:
            return KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return KafkaErrorCode.NOT_LEADER_OR_FOLLOWER

    def epoch_ends(self, queries: tuple[EpochQuery, ...]) -> tuple[EpochEnd, ...]:
        """See `admin_apis.Logs`."""
        led = self._replicas.high_watermarks()
        results: list[EpochEnd] = []
        for topic, number, current_epoch, epoch in queries:
            key = TopicPartition(topic, number)
            code = self._epoch_problem(topic, number, current_epoch)
            if key not in led and (code is None or key not in self._logs.logs):
                code = self._elsewhere(topic, number)
            end = _UNKNOWN, _UNKNOWN
            if code is None:
                end = self._logs.logs[key].end_offset_for_epoch(epoch)
            results.append(EpochEnd(topic, number, int(code or 0), *end))
        return tuple(results)

    def _epoch_problem(self, topic: str, number: int, current_epoch: int) -> KafkaErrorCode | None:
        """Return the error if the client's leader epoch is not the current one (KIP-320)."""
        partition = self._image().partition(topic, number)
        if partition is None or current_epoch in {_UNKNOWN, partition.leader_epoch}:
            return None
        if current_epoch < partition.leader_epoch:
            return KafkaErrorCode.FENCED_LEADER_EPOCH
        return KafkaErrorCode.UNKNOWN_LEADER_EPOCH

    def log_dir(self, partitions: tuple[ElectionPartition, ...] | None) -> LogDir:
        """See `admin_apis.Logs`."""
        wanted = None if partitions is None else {(each[0], each[1]) for each in partitions}
        path = os.path.abspath(self._logs.directory)
        space = disk_bytes(path) or (_UNKNOWN, _UNKNOWN)
        return LogDir(
            0,
            path,
            tuple(
                [
                    LogDirPartition(key.topic, key.partition, log.size_bytes, 0, False)
                    for key, log in self._logs.logs.items()
                    if wanted is None or key in wanted
                ]
            ),
            *space,
        )


def _delete_below(log: Log, offset: int, high_watermark: int) -> KafkaErrorCode | None:
    """Advance the log start offset. Retention deletes the segment files later."""
    if not 0 <= offset <= high_watermark:
        return KafkaErrorCode.OFFSET_OUT_OF_RANGE
    try:
        log.advance_log_start_offset(offset)
    except OffsetOutOfRangeError:
        return KafkaErrorCode.OFFSET_OUT_OF_RANGE
    except StorageError:
        return KafkaErrorCode.KAFKA_STORAGE_ERROR
    return None
