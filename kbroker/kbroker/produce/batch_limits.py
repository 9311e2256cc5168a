"""Checks a producer's record batch against the settings of its topic, such as its maximum size.

Every batch of a client passes `BatchLimits.check`, whichever code has decoded its request. The
module does no I/O, and the build compiles it with mypyc.

Source: Kafka `UnifiedLog.analyzeAndValidateRecords`, `LogValidator`.
"""

from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT, BatchHeader
from duolog_protocol.checksums import Buffer
from duolog_protocol.error_codes import KafkaErrorCode

from ..metadata.topic_rules.topic_config import TimestampType, TopicConfig
from .record_validation import NO_LIMIT, check_client_records


class Refusal:
    """The error code and message with which a topic rejects a well-formed batch."""

    def __init__(self, code: KafkaErrorCode, message: str) -> None:
        self.code = code
        self.message = message


class BatchLimits:
    """The topic settings that a producer's batch must satisfy in one partition."""

    def __init__(self, config: TopicConfig, topic: str, partition: int, is_internal: bool) -> None:
        self.max_message_bytes: int = config.max_message_bytes
        self.segment_bytes: int = config.segment_bytes
        compression = config.compression()
        self.codec: int = -1 if compression is None else int(compression[0])
        """Compression codec of the stored batches; -1 keeps the producer's codec."""
        self.keeps_timestamps = config.message_timestamp_type is TimestampType.CREATE_TIME
        """Whether records keep the timestamps of their producer, and do not get the broker's."""
        self._before_max_ms: int = NO_LIMIT
        self._after_max_ms: int = NO_LIMIT
        if self.keeps_timestamps:
            self._before_max_ms = config.message_timestamp_before_max_ms
            self._after_max_ms = config.message_timestamp_after_max_ms

        self._compacted_partition = f"{topic}-{partition}" if config.is_compacted else None
        self._internal_topic = topic if is_internal else None

    def check(
        self, batch: bytearray, records: Buffer, wall_ms: int, is_in_transaction: bool
    ) -> BatchHeader | Refusal:
        """Check a producer's batch against the topic's settings. Returns its header or a refusal.

        `batch` is a writable copy of `records`, in which a wrong maximum timestamp is corrected.
        `is_in_transaction` means that the batch is verified as part of a transaction (KIP-890). A
        corrupt batch or an invalid record raises the error of `check_client_records`.
        """
        size = len(batch)
        if self._internal_topic is not None:
            text = f"only brokers may write to {self._internal_topic}"
            return Refusal(KafkaErrorCode.INVALID_TOPIC_EXCEPTION, text)
        if size > self.max_message_bytes:
            text = f"batch of {size} bytes exceeds max.message.bytes={self.max_message_bytes}"
            return Refusal(KafkaErrorCode.MESSAGE_TOO_LARGE, text)

        # This checks the format and the records: their timestamps, and keys if they are required.
        header = check_client_records(
            batch,
            wall_ms=wall_ms,
            compacted_partition=self._compacted_partition,
            before_max_ms=self._before_max_ms,
            after_max_ms=self._after_max_ms,
            received=records,
        )

        if size > self.segment_bytes:
            text = f"batch of {size} bytes exceeds segment.bytes={self.segment_bytes}"
            return Refusal(KafkaErrorCode.RECORD_LIST_TOO_LARGE, text)

        # Without its transactional id, the batch would bypass the check with the coordinator.
        is_transactional = header.attributes & TRANSACTIONAL_BIT and header.producer_id >= 0
        if is_transactional and not is_in_transaction:
            text = (
                "a transactional batch must be sent in a request that includes its transactional id"
            )
            return Refusal(KafkaErrorCode.INVALID_RECORD, text)
        return header
