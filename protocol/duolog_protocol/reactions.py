"""Lists the error codes of Kafka after which a client retries or refreshes its metadata.

The exception class `BrokerError` takes its flags, such as `retriable`, from these lists. The client
raises every other code to the program. Source: the subclasses of `RetriableException` and
`InvalidMetadataException` in Kafka's `Errors`.
"""

from typing import Final

from .error_codes import KafkaErrorCode as Code

REFRESH: Final = frozenset[int](
    {
        Code.UNKNOWN_TOPIC_OR_PARTITION,
        Code.LEADER_NOT_AVAILABLE,
        Code.NOT_LEADER_OR_FOLLOWER,
        Code.REPLICA_NOT_AVAILABLE,
        Code.NETWORK_EXCEPTION,
        Code.KAFKA_STORAGE_ERROR,
        Code.LISTENER_NOT_FOUND,
        Code.FENCED_LEADER_EPOCH,
        Code.ELIGIBLE_LEADERS_NOT_AVAILABLE,
        Code.UNKNOWN_TOPIC_ID,
        Code.INCONSISTENT_TOPIC_ID,
        Code.NOT_CONTROLLER,  # the metadata names the controller
        Code.BROKER_NOT_AVAILABLE,  # Java raises it; a kbroker sends it until it has registered
    }
)
"""Refresh the metadata, then repeat the request."""

RETRY: Final = REFRESH | {
    Code.CORRUPT_MESSAGE,
    Code.REQUEST_TIMED_OUT,
    Code.COORDINATOR_LOAD_IN_PROGRESS,
    Code.COORDINATOR_NOT_AVAILABLE,
    Code.NOT_COORDINATOR,
    Code.NOT_ENOUGH_REPLICAS,
    Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    Code.CONCURRENT_TRANSACTIONS,
    Code.FETCH_SESSION_ID_NOT_FOUND,
    Code.INVALID_FETCH_SESSION_EPOCH,
    Code.FETCH_SESSION_TOPIC_ID_ERROR,
    Code.UNKNOWN_LEADER_EPOCH,
    Code.OFFSET_NOT_AVAILABLE,
    Code.PREFERRED_LEADER_NOT_AVAILABLE,
    Code.UNSTABLE_OFFSET_COMMIT,
    Code.THROTTLING_QUOTA_EXCEEDED,
    Code.SHARE_SESSION_NOT_FOUND,
    Code.INVALID_SHARE_SESSION_EPOCH,
    Code.SHARE_SESSION_LIMIT_REACHED,
    Code.REBALANCE_IN_PROGRESS,  # Java's consumer handles it outside its table
}
"""Repeat the request."""

INDEFINITE: Final = frozenset[int](
    {
        Code.NOT_LEADER_OR_FOLLOWER,  # a batch that waited for replicas may be in the log
        Code.REQUEST_TIMED_OUT,
        Code.NETWORK_EXCEPTION,
        Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        Code.PRODUCER_FENCED,  # a commit whose response was lost may have succeeded before
    }
)
"""The broker may have executed the request."""
