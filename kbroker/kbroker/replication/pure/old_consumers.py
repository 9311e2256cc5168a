"""Decides whether an old version of Fetch may read a topic, and returns the error code if not.

The oldest consumers need a conversion to the old message format. That format has no zstd, and a
topic can forbid the conversion.

Source: Kafka `KafkaApis.handleFetchRequest`.
"""

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.kafka.conversions import FIRST_FETCH_WITH_BATCHES

from ...metadata.topic_rules.topic_config import TopicConfig


def old_fetch_problem(config: TopicConfig, version: int) -> int:
    """Return the error code if this version of Fetch cannot read a topic so configured, else 0."""
    if version < FIRST_FETCH_WITH_BATCHES and config.compression_type == "zstd":
        return KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    if version < FIRST_FETCH_WITH_BATCHES and not config.message_downconversion_enable:
        return KafkaErrorCode.UNSUPPORTED_VERSION
    return 0
