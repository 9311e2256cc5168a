"""The four requests of the classic protocol, which both classic and consumer groups serve."""

from typing import Final, Protocol

from duolog_protocol.broker.group_messages import (
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeftMember,
    SyncGroupRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode

from .errors import join_error, sync_error
from .members import ClientIdentity, JoinReply, SyncReply

_UNKNOWN: Final = KafkaErrorCode.UNKNOWN_MEMBER_ID


class ClassicRequests(Protocol):
    """Serves JoinGroup, SyncGroup, Heartbeat and LeaveGroup for one group."""

    def join(self, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply) -> None: ...
    def sync(self, request: SyncGroupRequest, reply: SyncReply) -> None: ...
    def heartbeat(self, request: HeartbeatRequest) -> KafkaErrorCode: ...
    def leave(self, request: LeaveGroupRequest) -> LeaveGroupResponse: ...


class _NoClassicMembers:
    def join(self, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply) -> None:
        reply(join_error(_UNKNOWN, request.member_id))

    def sync(self, request: SyncGroupRequest, reply: SyncReply) -> None:
        reply(sync_error(_UNKNOWN))

    def heartbeat(self, request: HeartbeatRequest) -> KafkaErrorCode:
        return _UNKNOWN

    def leave(self, request: LeaveGroupRequest) -> LeaveGroupResponse:
        results = [
            LeftMember(member.member_id, member.group_instance_id, int(_UNKNOWN))
            for member in request.members
        ]
        return LeaveGroupResponse(error_code=0, members=tuple(results))


NO_CLASSIC_MEMBERS: Final[ClassicRequests] = _NoClassicMembers()
"""Rejects every member as unknown, on behalf of a share group or a group that doesn't exist."""
