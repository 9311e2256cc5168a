"""Error responses of JoinGroup and SyncGroup."""

from duolog_protocol.broker.group_messages import JoinGroupResponse, SyncGroupResponse
from duolog_protocol.error_codes import KafkaErrorCode


def join_error(error_code: KafkaErrorCode, member_id: str = "") -> JoinGroupResponse:
    """Return the response to a refused JoinGroup request."""
    return JoinGroupResponse(int(error_code), -1, None, None, "", False, member_id, ())


def sync_error(error_code: KafkaErrorCode) -> SyncGroupResponse:
    """Return the response to a refused SyncGroup request."""
    return SyncGroupResponse(int(error_code), None, None, b"")
