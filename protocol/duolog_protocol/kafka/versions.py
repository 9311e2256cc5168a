"""Conversions for the APIs whose errors and rules depend on the version of the request.

The broker's request handlers do not know which version of Kafka's API a client has used, so the
functions here adapt requests and responses to that version. The table `CONVERSIONS` in the module
`conversions` assigns these functions to their APIs.

Source: Kafka `KafkaApis`, `AbstractResponse` and its subclasses.
"""

from collections.abc import Container, Iterable
from typing import Any, Final

from ..broker import admin_messages as admin
from ..broker import broker_messages as broker
from ..broker import group_messages as group
from ..broker import transaction_messages as txn
from ..broker.consumer_group_messages import (
    ConsumerGroupHeartbeatRequest,
)
from ..error_codes import KafkaErrorCode
from ..tuples import NamedTuple
from .wire import UNKNOWN_ID_MARK, RequestTopics

_FIRST_WITH_TIMESTAMP: Final = {-1: 0, -2: 0, -3: 7, -4: 8, -5: 9, -6: 11}
"""First version of ListOffsets that has each special timestamp."""
_UNKNOWN_TOPIC: Final = (
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED,
)


class RefusedError(Exception):
    """Raised for a request that the codec answers with an error, without calling the handler."""

    def __init__(self, code: int, response: Any) -> None:
        super().__init__(code)
        self.code = code
        self.response = response
        """The native response; `code` is its error code if the message has no such field."""


def with_unknown_ids(entries: Iterable[Any], codes: Container[int] = _UNKNOWN_TOPIC) -> list[Any]:
    """Report UNKNOWN_TOPIC_ID instead of `codes` for the entries whose topic id has no name."""
    return [
        each._replace(error_code=KafkaErrorCode.UNKNOWN_TOPIC_ID)
        if each.error_code in codes and each.topic.startswith(UNKNOWN_ID_MARK)
        else each
        for each in entries
    ]


class OffsetsBeforeRequest(broker.ListOffsetsRequest):
    """A request of version 0, which gets the log end for a time after the last record."""


def read_list_offsets(
    request: broker.ListOffsetsRequest, version: int, _topics: RequestTopics | None
) -> broker.ListOffsetsRequest:
    """Mark a request of version 0."""
    return request if version else OffsetsBeforeRequest(*request)


def write_list_offsets(
    request: broker.ListOffsetsRequest,
    response: broker.ListOffsetsResponse,
    version: int,
    _topics: RequestTopics | None,
) -> Any:
    """Refuse the special timestamps of later versions. Version 0 has a list of offsets."""
    if version == 0:
        return (
            [
                each._replace(offset=() if each.offset < 0 else (each.offset,))  # type: ignore[arg-type]
                for each in response.partitions
            ],
            response.gaps,
        )
    unsupported = {
        each[:2]
        for each in request.partitions
        if each.timestamp_ms < 0
        and version < _FIRST_WITH_TIMESTAMP.get(each.timestamp_ms, version + 1)
    }
    if not unsupported:
        return response
    earlier = (KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED, KafkaErrorCode.INVALID_REQUEST)
    return (
        [
            (*each[:2], KafkaErrorCode.UNSUPPORTED_VERSION, -1, -1, -1)
            if each[:2] in unsupported and each.error_code not in earlier
            else each
            for each in response.partitions
        ],
        response.gaps,
    )


def _replaced(results: Iterable[group.PartitionResult], old: int, new: int) -> list[Any]:
    return [(topic, number, new if code == old else code) for topic, number, code in results]


# ---- Groups ------------------------------------------------------------------------------------


def write_offset_commit(
    _request: group.OffsetCommitRequest,
    response: group.OffsetCommitResponse,
    version: int,
    topics: RequestTopics | None,
) -> Any:
    """Report an unknown group with its own error code, from version 9 on."""
    is_unknown_group = version >= 9 and isinstance(response, group.UnknownGroupCommit)
    if topics is not None and topics.has_unknown:
        response = group.OffsetCommitResponse(tuple(with_unknown_ids(response.partitions)))
    if not is_unknown_group:
        return response
    old, new = KafkaErrorCode.ILLEGAL_GENERATION, KafkaErrorCode.GROUP_ID_NOT_FOUND
    return (_replaced(response.partitions, old, new),)


def read_consumer_heartbeat(
    request: ConsumerGroupHeartbeatRequest, version: int, _topics: RequestTopics | None
) -> ConsumerGroupHeartbeatRequest:
    """Require a member id from version 1 on, in which the client chooses it (KIP-1082)."""
    if version >= 1 and not request.member_id.strip():
        # With this epoch the handler refuses the id, after the check of the permissions.
        return request._replace(member_epoch=-1)
    return request


def read_sync_group(
    request: group.SyncGroupRequest, version: int, _topics: RequestTopics | None
) -> group.SyncGroupRequest:
    """Require the type and name of the protocol, from version 5 on (KIP-559)."""
    if version >= 5 and None in (request.protocol_type, request.protocol_name):
        code = KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL
        raise RefusedError(code, group.SyncGroupResponse(code, None, None, b""))
    return request


def write_offset_fetch(
    request: group.OffsetFetchRequest,
    response: group.OffsetFetchResponse,
    version: int,
    topics: RequestTopics | None,
) -> group.OffsetFetchResponse:
    """Report an error of the group for each partition: versions 0 and 1 have no group error.

    A response with topic ids omits the offsets of deleted topics.
    """
    if topics is not None:
        codes = (0, *_UNKNOWN_TOPIC)
        groups = []
        for found in response.groups:
            kept = [each for each in found.partitions if topics.include(each.topic)]
            groups.append(found._replace(partitions=tuple(with_unknown_ids(kept, codes))))
        return group.OffsetFetchResponse(tuple(groups))
    if version > 1:
        return response
    answer = response.groups[0]
    if not answer.error_code:
        return response
    failed = [
        group.CommittedOffset(*each, group.UNKNOWN_OFFSET, -1, "", answer.error_code)
        for each in request.groups[0].partitions or ()
    ]
    return group.OffsetFetchResponse((answer._replace(partitions=tuple(failed)),))


def write_join_group(
    _request: group.JoinGroupRequest,
    response: group.JoinGroupResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> group.JoinGroupResponse:
    """Replace a null protocol name by an empty one: before version 7 it must not be null."""
    if response.protocol_name is None:
        return response._replace(protocol_name="")
    return response


def write_leave_group(
    _request: group.LeaveGroupRequest,
    response: group.LeaveGroupResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> group.LeaveGroupResponse:
    """Move the member's error to the response: before version 3, requests have one member."""
    if not response.error_code and response.members:
        return response._replace(error_code=response.members[0].error_code)
    return response


# ---- Transactions ------------------------------------------------------------------------------

_FENCED: Final = (KafkaErrorCode.PRODUCER_FENCED, KafkaErrorCode.INVALID_PRODUCER_EPOCH)
_ABORTABLE: Final = (KafkaErrorCode.INVALID_TXN_STATE, KafkaErrorCode.TRANSACTION_ABORTABLE)


def old_fencing_code(code: int) -> int:
    """Replace PRODUCER_FENCED for the versions of requests before KIP-588."""
    return KafkaErrorCode.INVALID_PRODUCER_EPOCH if code == KafkaErrorCode.PRODUCER_FENCED else code


def read_init_producer_id(
    request: broker.InitProducerIdRequest, _version: int, _topics: RequestTopics | None
) -> broker.InitProducerIdRequest:
    """Require both or neither of id and epoch, which requests have from version 3 on (KIP-360)."""
    if (request.producer_id == -1) != (request.producer_epoch == -1):
        raise RefusedError(KafkaErrorCode.INVALID_REQUEST, broker.InitProducerIdResponse(-1, -1))
    return request


def write_old_fencing(
    _request: Any, response: Any, _version: int, _topics: RequestTopics | None
) -> Any:
    """Apply `old_fencing_code` to the error code of a response."""
    return response._replace(error_code=old_fencing_code(response.error_code))


class KafkaTxnMarker(NamedTuple):
    """`TxnMarker` with its version."""

    producer_id: int
    producer_epoch: int
    is_committed: bool
    partitions: tuple[group.TopicPartitionName, ...]
    coordinator_epoch: int
    transaction_version: int


class KafkaWriteMarkersRequest(NamedTuple):
    """Kafka's `WriteTxnMarkersRequest`."""

    markers: tuple[KafkaTxnMarker, ...]


def read_markers(
    request: KafkaWriteMarkersRequest, version: int, _topics: RequestTopics | None
) -> txn.WriteTxnMarkersRequest:
    """Move the versions of the markers to a list of their own."""
    return txn.WriteTxnMarkersRequest(
        tuple([txn.TxnMarker(*each[:-1]) for each in request.markers]),
        tuple([each.transaction_version for each in request.markers if version >= 2]),
    )


def write_add_partitions(
    _request: txn.AddPartitionsToTxnRequest,
    response: txn.AddPartitionsToTxnResponse,
    version: int,
    _topics: RequestTopics | None,
) -> Any:
    """Use the old code for a fenced producer, or the new one for a failed verification."""
    codes = _FENCED if version < 2 else _ABORTABLE
    results = [(name, _replaced(partitions, *codes)) for name, partitions in response.transactions]
    return response.error_code, results


def write_txn_offset_commit(
    _request: txn.TxnOffsetCommitRequest,
    response: txn.TxnOffsetCommitResponse,
    version: int,
    topics: RequestTopics | None,
) -> Any:
    """Let the producer abort after a failed verification, from version 4 on (KIP-890).

    Version 6 has its own codes for an unknown group and an old member epoch (KIP-1319).
    """
    results: Any = response.partitions
    illegal = KafkaErrorCode.ILLEGAL_GENERATION
    if topics is not None and topics.has_unknown:
        results = with_unknown_ids(results)
    if version < 6:
        results = _replaced(results, KafkaErrorCode.STALE_MEMBER_EPOCH, illegal)
    elif isinstance(response, txn.UnknownGroupTxnCommit):
        results = _replaced(results, illegal, KafkaErrorCode.GROUP_ID_NOT_FOUND)
    return (results if version < 4 else _replaced(results, *_ABORTABLE),)


# ---- Administration ----------------------------------------------------------------------------


class KafkaReassignmentsResponse(NamedTuple):
    """`AlterReassignmentsResponse` with a flag of its request."""

    error_code: int
    error_message: str | None
    partitions: tuple[admin.ElectionResult, ...]
    allow_replication_factor_change: bool


def write_reassignments(
    request: admin.AlterReassignmentsRequest,
    response: admin.AlterReassignmentsResponse,
    _version: int,
    _topics: RequestTopics | None,
) -> KafkaReassignmentsResponse:
    """Repeat the flag of the request; a refusal has the default."""
    allows = request.allow_replication_factor_change or bool(response.error_code)
    return KafkaReassignmentsResponse(*response, allows)
