"""Conversions for the APIs whose errors and rules depend on the version of the request.

Handlers do not know the version. `conversions.CONVERSIONS` assigns these functions to their APIs.

Source: Kafka `KafkaApis`, `AbstractResponse` and its subclasses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from ..apis import ApiVersionsRequest
from ..broker import broker_messages as broker
from ..broker import group_messages as group
from ..broker import transaction_messages as txn
from ..error_codes import KafkaErrorCode
from .wire import RequestTopics

_FIRST_WITH_TIMESTAMP: Final = {-1: 0, -2: 0, -3: 7, -4: 8, -5: 9}
"""First version of ListOffsets that has each special timestamp."""
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?")


class RefusedError(Exception):
    """Raised for a request that the codec answers with an error, without calling the handler."""

    def __init__(self, code: int, response: Any) -> None:
        super().__init__(code)
        self.code = code
        self.response = response
        """The native response; `code` is its error code if the message has no such field."""


def read_api_versions(
    request: ApiVersionsRequest, version: int, _topics: RequestTopics | None
) -> ApiVersionsRequest:
    """Refuse an invalid name or version of the client's software (KIP-511)."""
    if version >= 3 and not all(map(_SOFTWARE.fullmatch, request)):
        raise RefusedError(KafkaErrorCode.INVALID_REQUEST, ((),))
    return request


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
    )


def _replaced(results: Iterable[group.PartitionResult], old: int, new: int) -> list[Any]:
    return [(topic, number, new if code == old else code) for topic, number, code in results]


# ---- Groups ------------------------------------------------------------------------------------


def write_offset_commit(
    _request: group.OffsetCommitRequest,
    response: group.OffsetCommitResponse,
    version: int,
    _topics: RequestTopics | None,
) -> Any:
    """Report an unknown group with its own error code, from version 9 on."""
    if version < 9 or not isinstance(response, group.UnknownGroupCommit):
        return response
    old, new = KafkaErrorCode.ILLEGAL_GENERATION, KafkaErrorCode.GROUP_ID_NOT_FOUND
    return (_replaced(response.partitions, old, new),)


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
    _version: int,
    _topics: RequestTopics | None,
) -> group.OffsetFetchResponse:
    """Report an error of the group for each partition: versions 0 and 1 have no group error."""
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
    """Apply `old_fencing_code` to a response that has only an error code."""
    return (old_fencing_code(response.error_code),)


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
    _topics: RequestTopics | None,
) -> Any:
    """Let the producer abort after a failed verification, from version 4 on (KIP-890)."""
    return response if version < 4 else (_replaced(response.partitions, *_ABORTABLE),)
