"""The errors that clients get when an append of their coordinator fails.

Source: Kafka `GroupMetadataManager.maybeConvertOffsetCommitError` and `storeGroup`.
"""

from duolog_protocol.error_codes import KafkaErrorCode


def commit_error(append_error: KafkaErrorCode) -> KafkaErrorCode:
    """Return the error of a commit for the error of its append."""
    return _COMMIT_ERRORS.get(append_error, append_error)


_COMMIT_ERRORS = {
    KafkaErrorCode.NETWORK_EXCEPTION: KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_ENOUGH_REPLICAS: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_LEADER_OR_FOLLOWER: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.BROKER_NOT_AVAILABLE: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.KAFKA_STORAGE_ERROR: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.MESSAGE_TOO_LARGE: KafkaErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    KafkaErrorCode.RECORD_LIST_TOO_LARGE: KafkaErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    KafkaErrorCode.INVALID_FETCH_SIZE: KafkaErrorCode.INVALID_COMMIT_OFFSET_SIZE,
}


def store_error(append_error: KafkaErrorCode) -> KafkaErrorCode:
    """Return the error of JoinGroup or SyncGroup for the error of the append of a generation."""
    return _STORE_ERRORS.get(append_error, append_error)


_STORE_ERRORS = {
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_ENOUGH_REPLICAS: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.NOT_LEADER_OR_FOLLOWER: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.BROKER_NOT_AVAILABLE: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.KAFKA_STORAGE_ERROR: KafkaErrorCode.NOT_COORDINATOR,
    KafkaErrorCode.REQUEST_TIMED_OUT: KafkaErrorCode.REBALANCE_IN_PROGRESS,
    KafkaErrorCode.MESSAGE_TOO_LARGE: KafkaErrorCode.UNKNOWN_SERVER_ERROR,
    KafkaErrorCode.RECORD_LIST_TOO_LARGE: KafkaErrorCode.UNKNOWN_SERVER_ERROR,
    KafkaErrorCode.INVALID_FETCH_SIZE: KafkaErrorCode.UNKNOWN_SERVER_ERROR,
}
