"""All exceptions of the client. Each can also be imported from `duolog`.

This module defines those of groups, transactions and administration; most belong to one error
code of Kafka, and `group_error` converts a code. The others are defined in
`duolog_protocol.errors` and `core/delivery_errors.py`. All are subclasses of `Error`.
"""

from __future__ import annotations

from typing import Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    AuthenticationFailedError,
    AuthFailedError,
    AuthorizationError,
    BadArgumentsError,
    BadVersionError,
    BrokerError,
    BrokerNotAvailableError,
    BrokerRequestTimedOutError,
    ClusterAuthorizationFailedError,
    ConfigError,
    ConnectionClosedError,
    ConnectionLostError,
    CorruptMessageError,
    DecodeError,
    DuplicateSequenceNumberError,
    EphemeralOnLocalSessionError,
    Error,
    FencedLeaderEpochError,
    FrameTooLargeError,
    GroupAuthorizationFailedError,
    IllegalSaslStateError,
    InvalidACLError,
    InvalidConfigError,
    InvalidPartitionsError,
    InvalidProducerEpochError,
    InvalidRecordError,
    InvalidReplicaAssignmentError,
    InvalidReplicationFactorError,
    InvalidRequestError,
    InvalidRequiredAcksError,
    InvalidTimestampError,
    InvalidTopicError,
    KafkaStorageError,
    LeaderNotAvailableError,
    LocalProtocolError,
    LockTimeoutError,
    MarshallingError,
    MessageTooLargeError,
    NewConfigNoQuorumError,
    NoAuthError,
    NoChildrenForEphemeralsError,
    NodeExistsError,
    NoNodeError,
    NotControllerError,
    NotEmptyError,
    NotEnoughReplicasAfterAppendError,
    NotEnoughReplicasError,
    NotLeaderOrFollowerError,
    NotReadOnlyError,
    NoWatcherError,
    OffsetNotAvailableError,
    OffsetOutOfRangeError,
    OutOfOrderSequenceNumberError,
    ProtocolError,
    QuotaExceededError,
    ReconfigDisabledError,
    ReconfigInProgressError,
    RecordListTooLargeError,
    RemoteProtocolError,
    RequestTimeoutError,
    RequestTooLargeError,
    RolledBackError,
    SaslAuthRequiredError,
    SecurityDisabledError,
    ServerBehindClientError,
    ServerError,
    ServerTimedOutError,
    SessionExpiredError,
    SessionMovedError,
    StorageFullError,
    SystemZkError,
    ThrottledOpError,
    ThrottlingQuotaExceededError,
    TlsError,
    TopicAlreadyExistsError,
    TopicAuthorizationFailedError,
    TransactionalIdAuthorizationFailedError,
    TransportError,
    UnimplementedError,
    UnknownLeaderEpochError,
    UnknownProducerIdError,
    UnknownSessionError,
    UnknownTopicOrPartitionError,
    UnsupportedCompressionTypeError,
    UnsupportedVersionError,
    WatchOverflowError,
    ZkError,
    broker_error,
)

from .core.delivery_errors import (
    BufferFullError,
    DeliveryUnknownError,
    LogTruncationError,
    NoOffsetForPartitionError,
    RecordDecodeError,
    RecordExpiredError,
)
from .core.server_kind import WrongServerError

__all__ = [
    "AuthFailedError",
    "AuthenticationFailedError",
    "AuthorizationError",
    "BadArgumentsError",
    "BadVersionError",
    "BrokerError",
    "BrokerNotAvailableError",
    "BrokerRequestTimedOutError",
    "BufferFullError",
    "ClusterAuthorizationFailedError",
    "CommitFailedError",
    "ConcurrentTransactionsError",
    "ConfigError",
    "ConnectionClosedError",
    "ConnectionLostError",
    "CoordinatorLoadInProgressError",
    "CoordinatorNotAvailableError",
    "CorruptMessageError",
    "DecodeError",
    "DeliveryUnknownError",
    "DuplicateSequenceNumberError",
    "ElectionNotNeededError",
    "EphemeralOnLocalSessionError",
    "Error",
    "FencedInstanceIdError",
    "FencedLeaderEpochError",
    "FrameTooLargeError",
    "GroupAuthorizationFailedError",
    "GroupIdNotFoundError",
    "GroupMaxSizeReachedError",
    "GroupSubscribedToTopicError",
    "IllegalGenerationError",
    "IllegalOperation",
    "IllegalOperationError",
    "IllegalSaslStateError",
    "InconsistentGroupProtocolError",
    "InvalidACLError",
    "InvalidConfigError",
    "InvalidGroupIdError",
    "InvalidPartitionsError",
    "InvalidProducerEpochError",
    "InvalidProducerIdMappingError",
    "InvalidRecordError",
    "InvalidReplicaAssignmentError",
    "InvalidReplicationFactorError",
    "InvalidRequestError",
    "InvalidRequiredAcksError",
    "InvalidSessionTimeoutError",
    "InvalidTimestampError",
    "InvalidTopicError",
    "InvalidTransactionTimeoutError",
    "InvalidTxnStateError",
    "KafkaStorageError",
    "LeaderNotAvailableError",
    "LocalProtocolError",
    "LockTimeoutError",
    "LogTruncationError",
    "MarshallingError",
    "MessageTooLargeError",
    "NewConfigNoQuorumError",
    "NoAuthError",
    "NoChildrenForEphemeralsError",
    "NoNodeError",
    "NoOffsetForPartitionError",
    "NoWatcherError",
    "NodeExistsError",
    "NonEmptyGroupError",
    "NotControllerError",
    "NotCoordinatorError",
    "NotEmptyError",
    "NotEnoughReplicasAfterAppendError",
    "NotEnoughReplicasError",
    "NotLeaderOrFollowerError",
    "NotReadOnlyError",
    "OffsetMetadataTooLargeError",
    "OffsetNotAvailableError",
    "OffsetOutOfRangeError",
    "OutOfOrderSequenceNumberError",
    "PreferredLeaderNotAvailableError",
    "ProducerFenced",
    "ProducerFencedError",
    "ProtocolError",
    "QuotaExceededError",
    "RebalanceInProgressError",
    "ReconfigDisabledError",
    "ReconfigInProgressError",
    "RecordDecodeError",
    "RecordExpiredError",
    "RecordListTooLargeError",
    "RemoteProtocolError",
    "RequestTimeoutError",
    "RequestTooLargeError",
    "RolledBackError",
    "SaslAuthRequiredError",
    "SecurityDisabledError",
    "ServerBehindClientError",
    "ServerError",
    "ServerTimedOutError",
    "SessionExpiredError",
    "SessionMovedError",
    "StorageFullError",
    "SystemZkError",
    "ThrottledOpError",
    "ThrottlingQuotaExceededError",
    "TlsError",
    "TopicAlreadyExistsError",
    "TopicAuthorizationFailedError",
    "TransactionAbortedError",
    "TransactionalIdAuthorizationFailedError",
    "TransactionalIdNotFoundError",
    "TransportError",
    "UnimplementedError",
    "UnknownLeaderEpochError",
    "UnknownMemberIdError",
    "UnknownProducerIdError",
    "UnknownSessionError",
    "UnknownTopicOrPartitionError",
    "UnstableOffsetCommitError",
    "UnsupportedCompressionTypeError",
    "UnsupportedVersionError",
    "WatchOverflowError",
    "WrongServerError",
    "ZkError",
]


class CommitFailedError(Error):
    """The offsets were not committed, because another member may own the partitions."""


class CoordinatorLoadInProgressError(BrokerError):
    """The coordinator is still loading its groups or transactions."""

    code = KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    retriable = True


class CoordinatorNotAvailableError(BrokerError):
    """The group or transactional id has no coordinator at the moment."""

    code = KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
    retriable = True


class NotCoordinatorError(BrokerError):
    """The broker is not the coordinator of the group or transactional id."""

    code = KafkaErrorCode.NOT_COORDINATOR
    retriable = True


class OffsetMetadataTooLargeError(BrokerError):
    """The metadata of a committed offset is longer than offset.metadata.max.bytes."""

    code = KafkaErrorCode.OFFSET_METADATA_TOO_LARGE


class IllegalGenerationError(BrokerError):
    """The group has a newer generation than the member."""

    code = KafkaErrorCode.ILLEGAL_GENERATION


class InconsistentGroupProtocolError(BrokerError):
    """The members of the group support none of this consumer's assignors: use one of theirs."""

    code = KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL


class InvalidGroupIdError(BrokerError):
    """The group id is invalid: it must not be empty."""

    code = KafkaErrorCode.INVALID_GROUP_ID


class UnknownMemberIdError(BrokerError):
    """The group has no such member."""

    code = KafkaErrorCode.UNKNOWN_MEMBER_ID


class InvalidSessionTimeoutError(BrokerError):
    """The session timeout is outside the limits of the broker (group.min.session.timeout.ms)."""

    code = KafkaErrorCode.INVALID_SESSION_TIMEOUT


class RebalanceInProgressError(BrokerError):
    """The group is rebalancing."""

    code = KafkaErrorCode.REBALANCE_IN_PROGRESS
    retriable = True


class NonEmptyGroupError(BrokerError):
    """The group has members: stop them first."""

    code = KafkaErrorCode.NON_EMPTY_GROUP


class GroupIdNotFoundError(BrokerError):
    """The group does not exist."""

    code = KafkaErrorCode.GROUP_ID_NOT_FOUND


class PreferredLeaderNotAvailableError(BrokerError):
    """The preferred leader of the partition is not alive or not in sync."""

    code = KafkaErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
    retriable = True


class GroupMaxSizeReachedError(BrokerError):
    """The group has as many members as group.max.size allows."""

    code = KafkaErrorCode.GROUP_MAX_SIZE_REACHED


class FencedInstanceIdError(BrokerError):
    """Another consumer with the same group_instance_id has replaced this one."""

    code = KafkaErrorCode.FENCED_INSTANCE_ID


class ElectionNotNeededError(BrokerError):
    """The partition already has the leader that the election would choose."""

    code = KafkaErrorCode.ELECTION_NOT_NEEDED


class GroupSubscribedToTopicError(BrokerError):
    """A member of the group subscribes to the topic: its offsets cannot be deleted."""

    code = KafkaErrorCode.GROUP_SUBSCRIBED_TO_TOPIC


class UnstableOffsetCommitError(BrokerError):
    """An open transaction has offsets of this partition."""

    code = KafkaErrorCode.UNSTABLE_OFFSET_COMMIT
    retriable = True


class ConcurrentTransactionsError(BrokerError):
    """The coordinator is still completing the previous transaction."""

    code = KafkaErrorCode.CONCURRENT_TRANSACTIONS
    retriable = True


class InvalidTxnStateError(BrokerError):
    """The state of the transaction does not allow the request."""

    code = KafkaErrorCode.INVALID_TXN_STATE


class InvalidProducerIdMappingError(BrokerError):
    """The transactional id has expired, or has another producer id."""

    code = KafkaErrorCode.INVALID_PRODUCER_ID_MAPPING


class InvalidTransactionTimeoutError(BrokerError):
    """The transaction timeout is over the limit of the broker (transaction.max.timeout.ms)."""

    code = KafkaErrorCode.INVALID_TRANSACTION_TIMEOUT


class TransactionalIdNotFoundError(BrokerError):
    """The transactional id does not exist."""

    code = KafkaErrorCode.TRANSACTIONAL_ID_NOT_FOUND


class ProducerFencedError(BrokerError):
    """A newer producer has the transactional id, or a transaction has timed out: stop this one."""

    code = KafkaErrorCode.PRODUCER_FENCED
    # A commit whose response was lost may have succeeded before.
    definite = False


class TransactionAbortedError(Error):
    """The transaction will never be committed. After its abort, a new one can repeat the work."""

    retriable = True


class IllegalOperationError(Error):
    """The call is not allowed in this state of the producer, such as outside a transaction."""


# The names in aiokafka.
ProducerFenced = ProducerFencedError
IllegalOperation = IllegalOperationError

_BY_CODE: Final[dict[int, type[BrokerError]]] = {
    int(each.code): each for each in BrokerError.__subclasses__() if each.__module__ == __name__
}


def group_error(code: int, message: str = "") -> BrokerError:
    """Return the exception for an error code in the response of a coordinator or controller."""
    found = _BY_CODE.get(code)
    return broker_error(code, message) if found is None else found(message)
