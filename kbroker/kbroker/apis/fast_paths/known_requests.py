"""Decides whether a request may open a fast path, in both protocols.

Each rule builds the request again from the fields that the fast paths know, and compares the two.
A request that sets any other field therefore takes the normal path. Name a new field here only
when the fast paths of both protocols honour it.
"""

from typing import Any, Final

from duolog_protocol.broker.broker_messages import FetchRequest, ProduceRequest
from duolog_protocol.broker.group_messages import OffsetCommitRequest

_CONSUMER: Final = -1


def is_known(request: Any) -> bool:
    """Return whether the fast paths know all that a client's request asks for."""
    if isinstance(request, ProduceRequest):
        return _is_known_produce(request)
    if isinstance(request, FetchRequest):
        return _is_known_fetch(request)
    return _is_known_commit(request)


def _is_known_produce(request: ProduceRequest) -> bool:
    return request == ProduceRequest(
        transactional_id=None,
        acks=request.acks,
        timeout_ms=request.timeout_ms,
        partitions=request.partitions,
        # Kafka's later versions imply it. It has no effect outside a transaction.
        is_transaction_v2=request.is_transaction_v2,
    )


def _is_known_fetch(request: FetchRequest) -> bool:
    return request == FetchRequest(
        replica_id=_CONSUMER,
        replica_epoch=_CONSUMER,
        max_wait_ms=request.max_wait_ms,
        min_bytes=request.min_bytes,
        max_bytes=request.max_bytes,
        isolation_level=request.isolation_level,
        session_id=request.session_id,
        session_epoch=request.session_epoch,
        rack_id=request.rack_id,
        partitions=request.partitions,
    )


def _is_known_commit(request: OffsetCommitRequest) -> bool:
    return request == OffsetCommitRequest(
        group_id=request.group_id,
        generation_id=request.generation_id,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
        retention_ms=request.retention_ms,
        partitions=request.partitions,
    )
