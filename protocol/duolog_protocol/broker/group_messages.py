"""Messages of consumer groups: coordinators, membership, committed offsets.

API keys and fields are those of Kafka 4.4, newest version. Kafka groups partitions by topic; here
each partition names its topic. Requests in older versions of Kafka's protocol are converted to
these messages. `error_code` fields are `KafkaErrorCode`s.
"""

from collections.abc import Iterable
from typing import Any, Final

from ..apis import AnyApi
from ..tuples import NamedTuple
from .acl_types import (
    READ_GROUP,
    READ_TOPICS,
    AclOperation,
    AclResourceType,
    Needs,
)
from .declaration import NEVER, DeclaredApi

GROUP_KEY_TYPE: Final = 0
TRANSACTION_KEY_TYPE: Final = 1
UNKNOWN_OFFSET: Final = -1
"""Offset in a response for a partition without a committed offset."""


class FindCoordinatorRequest(NamedTuple):
    """Find the brokers that coordinate groups or transactions."""

    key_type: int
    """0 if the keys are group ids, 1 if they are transactional ids."""
    keys: tuple[str, ...]


class Coordinator(NamedTuple):
    """The coordinator of one key."""

    key: str
    node_id: int
    """-1 on an error."""
    host: str
    port: int
    error_code: int
    error_message: str | None


class FindCoordinatorResponse(NamedTuple):
    """One coordinator per key, in the order of the request."""

    coordinators: tuple[Coordinator, ...]


class JoinGroupProtocol(NamedTuple):
    """An assignment strategy that a member supports, for example `range`."""

    name: str
    metadata: bytes
    """The member's subscription (`ConsumerProtocolSubscription`)."""


class JoinGroupRequest(NamedTuple):
    """Join a group, or join it again for its next generation."""

    group_id: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    """Maximum time for the members to join again in a rebalance; -1 means the session timeout."""
    member_id: str
    """Empty for a new member."""
    group_instance_id: str | None
    """Name of a static member (KIP-345)."""
    protocol_type: str
    protocols: tuple[JoinGroupProtocol, ...]
    """In order of preference."""
    reason: str | None
    is_member_id_required: bool
    """Whether the client supports the error MEMBER_ID_REQUIRED (KIP-394). Kafka's clients support
    it from version 4 of JoinGroup."""
    can_skip_assignment: bool
    """Whether the client supports `skip_assignment` in the response. Kafka's clients support it
    from version 9 of JoinGroup."""


class JoinGroupMember(NamedTuple):
    """A member in the response to the leader of its group."""

    member_id: str
    group_instance_id: str | None
    metadata: bytes


class JoinGroupResponse(NamedTuple):
    """The new generation. `members` is empty for all members except the leader."""

    error_code: int
    generation_id: int
    protocol_type: str | None
    protocol_name: str | None
    leader: str
    skip_assignment: bool
    """Whether the leader must keep the current assignments instead of computing new ones."""
    member_id: str
    members: tuple[JoinGroupMember, ...]


class SyncGroupAssignment(NamedTuple):
    """The partitions of one member."""

    member_id: str
    assignment: bytes
    """`ConsumerProtocolAssignment`."""


class SyncGroupRequest(NamedTuple):
    """Request the assignment of a member. The leader also sends the assignments of all members."""

    group_id: str
    generation_id: int
    member_id: str
    group_instance_id: str | None
    protocol_type: str | None
    protocol_name: str | None
    assignments: tuple[SyncGroupAssignment, ...]


class SyncGroupResponse(NamedTuple):
    """The member's assignment."""

    error_code: int
    protocol_type: str | None
    protocol_name: str | None
    assignment: bytes


class HeartbeatRequest(NamedTuple):
    """Extend the session of a member."""

    group_id: str
    generation_id: int
    member_id: str
    group_instance_id: str | None


class HeartbeatResponse(NamedTuple):
    """The result. After REBALANCE_IN_PROGRESS, the member must join again."""

    error_code: int


class LeavingMember(NamedTuple):
    """A member that leaves, identified by its member id or its instance id."""

    member_id: str
    group_instance_id: str | None
    reason: str | None


class LeaveGroupRequest(NamedTuple):
    """Remove members from a group without waiting for their session timeout."""

    group_id: str
    members: tuple[LeavingMember, ...]


class LeftMember(NamedTuple):
    """The result for one member."""

    member_id: str
    group_instance_id: str | None
    error_code: int


class LeaveGroupResponse(NamedTuple):
    """One result per member, in the order of the request."""

    error_code: int
    members: tuple[LeftMember, ...]


class OffsetCommitPartition(NamedTuple):
    """An offset to commit."""

    topic: str
    partition: int
    offset: int
    """The offset of the next record to read."""
    leader_epoch: int
    """-1 means unknown."""
    metadata: str | None
    """Any text, which OffsetFetch returns. Nil comes back as an empty string."""


class OffsetCommitRequest(NamedTuple):
    """Commit offsets.

    A client that is not a member of the group sends generation -1 and an empty member id.
    """

    group_id: str
    generation_id: int
    member_id: str
    group_instance_id: str | None
    retention_ms: int
    """Time until the offsets expire; -1 means the broker's `offsets.retention.minutes`."""
    partitions: tuple[OffsetCommitPartition, ...]


class PartitionResult(NamedTuple):
    """The result for one partition."""

    topic: str
    partition: int
    error_code: int


class OffsetCommitResponse(NamedTuple):
    """One result per partition, in the order of the request."""

    partitions: tuple[PartitionResult, ...]


class UnknownGroupCommit(OffsetCommitResponse):
    """Refuses a member of an unknown group. Kafka's protocol has its own error code for that."""


class TopicPartitionName(NamedTuple):
    """A partition."""

    topic: str
    partition: int


class OffsetFetchGroup(NamedTuple):
    """Request for the committed offsets of one group."""

    group_id: str
    member_id: str | None
    """None, except from a member that uses ConsumerGroupHeartbeat."""
    member_epoch: int
    """-1, except from such a member."""
    partitions: tuple[TopicPartitionName, ...] | None
    """None means all partitions with a committed offset."""


class OffsetFetchRequest(NamedTuple):
    """Read committed offsets."""

    groups: tuple[OffsetFetchGroup, ...]
    require_stable: bool
    """Whether a partition in an open transaction has the error UNSTABLE_OFFSET_COMMIT instead of
    an offset."""


class CommittedOffset(NamedTuple):
    """The committed offset of one partition, or -1 if it has none."""

    topic: str
    partition: int
    offset: int
    leader_epoch: int
    metadata: str | None
    error_code: int


class OffsetFetchGroupResponse(NamedTuple):
    """The committed offsets of one group."""

    group_id: str
    error_code: int
    partitions: tuple[CommittedOffset, ...]


class OffsetFetchResponse(NamedTuple):
    """One entry per group, in the order of the request."""

    groups: tuple[OffsetFetchGroupResponse, ...]


class DescribeGroupsRequest(NamedTuple):
    """Describe groups with their members."""

    groups: tuple[str, ...]
    include_authorized_operations: bool


class DescribedMember(NamedTuple):
    """A member of a group."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    """`/` and the address of the client, as Kafka writes it."""
    metadata: bytes
    assignment: bytes


class DescribedGroup(NamedTuple):
    """A group with its members. A group that does not exist has the state `Dead`."""

    error_code: int
    error_message: str | None
    group_id: str
    state: str
    protocol_type: str
    protocol_name: str
    members: tuple[DescribedMember, ...]


class DescribeGroupsResponse(NamedTuple):
    """One entry per group, in the order of the request."""

    groups: tuple[DescribedGroup, ...]


class ListGroupsRequest(NamedTuple):
    """List groups with one of these states and one of these types; empty means any."""

    states: tuple[str, ...]
    types: tuple[str, ...]


class ListedGroup(NamedTuple):
    """A group in a list."""

    group_id: str
    protocol_type: str
    state: str
    group_type: str
    """`classic` or `consumer`."""


class ListGroupsResponse(NamedTuple):
    """The groups that this broker coordinates."""

    error_code: int
    groups: tuple[ListedGroup, ...]


class DeleteGroupsRequest(NamedTuple):
    """Delete groups and their offsets. A group with members is not deleted."""

    groups: tuple[str, ...]


class DeletedGroup(NamedTuple):
    """The result for one group."""

    group_id: str
    error_code: int


class DeleteGroupsResponse(NamedTuple):
    """One result per group, in the order of the request."""

    groups: tuple[DeletedGroup, ...]


class OffsetDeleteRequest(NamedTuple):
    """Delete committed offsets. Offsets of topics to which a member subscribes are kept."""

    group_id: str
    partitions: tuple[TopicPartitionName, ...]


class OffsetDeleteResponse(NamedTuple):
    """One result per partition, in the order of the request."""

    error_code: int
    partitions: tuple[PartitionResult, ...]


class DescribeRebalanceRequest(NamedTuple):
    """Ask why a group last rebalanced. Kafka's protocol has no such request."""

    group_id: str


class DescribeRebalanceResponse(NamedTuple):
    """The reason is empty and the time is -1 unless this coordinator has seen a rebalance."""

    error_code: int
    reason: str
    time_ms: int


def partition_results(partitions: Iterable[Any], code: int) -> tuple[PartitionResult, ...]:
    """Return the same result for each of the partitions of a request."""
    return tuple([PartitionResult(each.topic, each.partition, code) for each in partitions])


OFFSET_COMMIT: Final = DeclaredApi(
    8,
    "OffsetCommit",
    OffsetCommitRequest,
    OffsetCommitResponse,
    kafka_versions=range(11),
    flexible_from=8,
    kafka_request="""
        group_id s,
        generation_id i@1+=-1,
        member_id s@1+="",
        group_instance_id s?@7+=None,
        retention_ms l@2-4=-1,
        partitions [
            topic s@0-9,
            topic t@10+,
            *[
                partition i,
                offset l,
                leader_epoch i@6+=-1,
                commit_timestamp_ms l@1,
                metadata s?
            ]
        ]
    """,
    kafka_response="""
        throttle_time_ms i@3+,
        partitions [
            topic s@0-9,
            topic t@10+,
            *[
                partition i,
                error_code h
            ]
        ]
    """,
    needs=(READ_GROUP, READ_TOPICS),
    refusal=lambda request, code, _text: OffsetCommitResponse(
        partition_results(request.partitions, code)
    ),
)


def _refuse_offset_fetch(request: OffsetFetchRequest, code: int, _text: str) -> OffsetFetchResponse:
    return OffsetFetchResponse(
        tuple([OffsetFetchGroupResponse(each.group_id, code, ()) for each in request.groups])
    )


OFFSET_FETCH: Final = DeclaredApi(
    9,
    "OffsetFetch",
    OffsetFetchRequest,
    OffsetFetchResponse,
    kafka_versions=range(11),
    flexible_from=6,
    kafka_request="""
        groups <group_id s,
        member_id =None,
        member_epoch =-1,
        partitions [
            topic s,
            *partition [i]
        ]?>@0-7,
        groups [
            group_id s,
            member_id s?@9+=None,
            member_epoch i@9+=-1,
            partitions [
                topic s@0-9,
                topic t@10+,
                *partition [i]
            ]?
        ]@8+,
        require_stable z@7+=False
    """,
    kafka_response="""
        throttle_time_ms i@3+,
        groups <partitions [
            topic s,
            *[
                partition i,
                offset l,
                leader_epoch i@5+,
                metadata s?,
                error_code h
            ]
        ],
        error_code h@2+>@0-7,
        groups [
            group_id s,
            partitions [
                topic s@0-9,
                topic t@10+,
                *[
                    partition i,
                    offset l,
                    leader_epoch i,
                    metadata s?,
                    error_code h
                ]
            ],
            error_code h
        ]@8+
    """,
    needs=(Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, each="groups"),),
    refusal=_refuse_offset_fetch,
)


def _refuse_find_coordinator(
    request: FindCoordinatorRequest, code: int, text: str
) -> FindCoordinatorResponse:
    return FindCoordinatorResponse(
        tuple([Coordinator(key, -1, "", -1, code, text) for key in request.keys])
    )


FIND_COORDINATOR: Final = DeclaredApi(
    10,
    "FindCoordinator",
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    kafka_versions=range(7),
    flexible_from=3,
    kafka_request="""
        keys <s>@0-3,
        key_type b@1+=0,
        keys [s]@4+
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        coordinators <error_code h,
        error_message s?@1+,
        node_id i,
        host s,
        port i>@0-3,
        coordinators [
            key s,
            node_id i,
            host s,
            port i,
            error_code h,
            error_message s?
        ]@4+
    """,
    needs=(),
    refusal=_refuse_find_coordinator,
)
JOIN_GROUP: Final = DeclaredApi(
    11,
    "JoinGroup",
    JoinGroupRequest,
    JoinGroupResponse,
    kafka_versions=range(10),
    flexible_from=6,
    kafka_request="""
        group_id s,
        session_timeout_ms i,
        rebalance_timeout_ms i@1+=-1,
        member_id s,
        group_instance_id s?@5+=None,
        protocol_type s,
        protocols [
            name s,
            metadata y
        ],
        reason s?@8+=None,
        is_member_id_required true@4+=False,
        can_skip_assignment true@9+=False
    """,
    kafka_response="""
        throttle_time_ms i@2+,
        error_code h,
        generation_id i,
        protocol_type s?@7+,
        protocol_name s?,
        leader s,
        skip_assignment z@9+,
        member_id s,
        members [
            member_id s,
            group_instance_id s?@5+,
            metadata y
        ]
    """,
    needs=(READ_GROUP,),
    refusal=lambda _, code, _text: JoinGroupResponse(code, -1, None, None, "", False, "", ()),
)
HEARTBEAT: Final = DeclaredApi(
    12,
    "Heartbeat",
    HeartbeatRequest,
    HeartbeatResponse,
    kafka_versions=range(5),
    flexible_from=4,
    kafka_request="""
        group_id s,
        generation_id i,
        member_id s,
        group_instance_id s?@3+=None
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        error_code h
    """,
    needs=(READ_GROUP,),
    refusal=lambda _, code, _text: HeartbeatResponse(code),
)
LEAVE_GROUP: Final = DeclaredApi(
    13,
    "LeaveGroup",
    LeaveGroupRequest,
    LeaveGroupResponse,
    kafka_versions=range(6),
    flexible_from=4,
    kafka_request="""
        group_id s,
        members <member_id s,
        group_instance_id =None,
        reason =None>@0-2,
        members [
            member_id s,
            group_instance_id s?,
            reason s?@5+=None
        ]@3+
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        error_code h,
        members [
            member_id s,
            group_instance_id s?,
            error_code h
        ]@3+
    """,
    needs=(READ_GROUP,),
    refusal=lambda _, code, _text: LeaveGroupResponse(code, ()),
)
SYNC_GROUP: Final = DeclaredApi(
    14,
    "SyncGroup",
    SyncGroupRequest,
    SyncGroupResponse,
    kafka_versions=range(6),
    flexible_from=4,
    kafka_request="""
        group_id s,
        generation_id i,
        member_id s,
        group_instance_id s?@3+=None,
        protocol_type s?@5+=None,
        protocol_name s?@5+=None,
        assignments [
            member_id s,
            assignment y
        ]
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        error_code h,
        protocol_type s?@5+,
        protocol_name s?@5+,
        assignment y
    """,
    needs=(READ_GROUP,),
    refusal=lambda _, code, _text: SyncGroupResponse(code, None, None, b""),
)


def _refuse_describe_groups(
    request: DescribeGroupsRequest, code: int, text: str
) -> DescribeGroupsResponse:
    return DescribeGroupsResponse(
        tuple([DescribedGroup(code, text, name, "", "", "", ()) for name in request.groups])
    )


DESCRIBE_GROUPS: Final = DeclaredApi(
    15,
    "DescribeGroups",
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    kafka_versions=range(7),
    flexible_from=5,
    kafka_request="""
        groups [s],
        include_authorized_operations z@3+=False
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        groups [
            error_code h,
            error_message s?@6+,
            group_id s,
            state s,
            protocol_type s,
            protocol_name s,
            members [
                member_id s,
                group_instance_id s?@4+,
                client_id s,
                client_host s,
                metadata y,
                assignment y
            ],
            authorized_operations i@3+
        ]
    """,
    needs=(Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, each="groups"),),
    refusal=_refuse_describe_groups,
)
LIST_GROUPS: Final = DeclaredApi(
    16,
    "ListGroups",
    ListGroupsRequest,
    ListGroupsResponse,
    kafka_versions=range(6),
    flexible_from=3,
    kafka_request="""
        states [s]@4+=(),
        types [s]@5+=()
    """,
    kafka_response="""
        throttle_time_ms i@1+,
        error_code h,
        groups [
            group_id s,
            protocol_type s,
            state s@4+,
            group_type s@5+
        ]
    """,
    needs=(),
    refusal=lambda _, code, _text: ListGroupsResponse(code, ()),
)


def _refuse_delete_groups(
    request: DeleteGroupsRequest, code: int, _text: str
) -> DeleteGroupsResponse:
    return DeleteGroupsResponse(tuple([DeletedGroup(name, code) for name in request.groups]))


DELETE_GROUPS: Final = DeclaredApi(
    42,
    "DeleteGroups",
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    kafka_versions=range(4),
    flexible_from=2,
    kafka_request="groups [s]",
    kafka_response="""
        throttle_time_ms i,
        groups [
            group_id s,
            error_code h,
            error_message s?@3+=None
        ]
    """,
    needs=(),
    refusal=_refuse_delete_groups,
)
OFFSET_DELETE: Final = DeclaredApi(
    47,
    "OffsetDelete",
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    kafka_versions=range(1),
    flexible_from=NEVER,
    kafka_request="""
        group_id s,
        partitions [
            topic s,
            *[
                partition i
            ]
        ]
    """,
    kafka_response="""
        error_code h,
        throttle_time_ms i,
        partitions [
            topic s,
            *[
                partition i,
                error_code h
            ]
        ]
    """,
    needs=(Needs(AclOperation.DELETE, AclResourceType.GROUP, "group_id"),),
    refusal=lambda _, code, _text: OffsetDeleteResponse(code, ()),
)
DESCRIBE_REBALANCE: Final = DeclaredApi(
    2015,
    "DescribeRebalance",
    DescribeRebalanceRequest,
    DescribeRebalanceResponse,
    needs=(Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, "group_id"),),
)

GROUP_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        OFFSET_COMMIT,
        OFFSET_FETCH,
        FIND_COORDINATOR,
        JOIN_GROUP,
        HEARTBEAT,
        LEAVE_GROUP,
        SYNC_GROUP,
        DESCRIBE_GROUPS,
        LIST_GROUPS,
        DELETE_GROUPS,
        OFFSET_DELETE,
        DESCRIBE_REBALANCE,
    )
}
