"""Examples of the messages of consumer groups: the group `billing` reads the topic `orders`."""

from typing import Any

from duolog_protocol.broker import group_messages as group
from duolog_protocol.error_codes import KafkaErrorCode as Code

MEMBER = "app-7f0c"
SUBSCRIPTION = b"subscription"
"""In place of an encoded `ConsumerProtocolSubscription`."""
ASSIGNMENT = b"assignment"
"""In place of an encoded `ConsumerProtocolAssignment`."""

GROUP_REQUESTS: dict[int, list[Any]] = {
    group.OFFSET_COMMIT.key: [
        group.OffsetCommitRequest(
            group_id="billing",
            generation_id=3,
            member_id=MEMBER,
            group_instance_id=None,
            retention_ms=-1,
            partitions=(
                group.OffsetCommitPartition("orders", 0, 42, 5, None),
                group.OffsetCommitPartition("orders", 1, 7, -1, "by hand"),
            ),
        )
    ],
    group.OFFSET_FETCH.key: [
        group.OffsetFetchRequest(
            groups=(
                group.OffsetFetchGroup(
                    "billing", None, -1, (group.TopicPartitionName("orders", 0),)
                ),
                group.OffsetFetchGroup("audit", None, -1, partitions=None),
            ),
            require_stable=True,
        )
    ],
    group.FIND_COORDINATOR.key: [
        group.FindCoordinatorRequest(group.GROUP_KEY_TYPE, keys=("billing", "audit"))
    ],
    group.JOIN_GROUP.key: [
        group.JoinGroupRequest(
            group_id="billing",
            session_timeout_ms=45_000,
            rebalance_timeout_ms=300_000,
            member_id="",
            group_instance_id="till-1",
            protocol_type="consumer",
            protocols=(
                group.JoinGroupProtocol("range", SUBSCRIPTION),
                group.JoinGroupProtocol("cooperative-sticky", b""),
            ),
            reason="rejoined",
            is_member_id_required=True,
            can_skip_assignment=False,
        )
    ],
    group.HEARTBEAT.key: [group.HeartbeatRequest("billing", 3, MEMBER, None)],
    group.LEAVE_GROUP.key: [
        group.LeaveGroupRequest(
            "billing",
            members=(
                group.LeavingMember(MEMBER, None, "closed"),
                group.LeavingMember("", "till-1", None),
            ),
        )
    ],
    group.SYNC_GROUP.key: [
        group.SyncGroupRequest(
            group_id="billing",
            generation_id=3,
            member_id=MEMBER,
            group_instance_id=None,
            protocol_type="consumer",
            protocol_name="range",
            assignments=(
                group.SyncGroupAssignment(MEMBER, ASSIGNMENT),
                group.SyncGroupAssignment("till-1-09ab", b""),
            ),
        )
    ],
    group.DESCRIBE_GROUPS.key: [
        group.DescribeGroupsRequest(("billing",), include_authorized_operations=False)
    ],
    group.DESCRIBE_REBALANCE.key: [group.DescribeRebalanceRequest("billing")],
    group.LIST_GROUPS.key: [
        group.ListGroupsRequest(states=("Stable", "Empty"), types=()),
    ],
    group.DELETE_GROUPS.key: [group.DeleteGroupsRequest(("billing", "audit"))],
    group.OFFSET_DELETE.key: [
        group.OffsetDeleteRequest("billing", (group.TopicPartitionName("orders", 1),))
    ],
}
GROUP_RESPONSES: dict[int, list[Any]] = {
    group.OFFSET_COMMIT.key: [
        group.OffsetCommitResponse(
            (
                group.PartitionResult("orders", 0, 0),
                group.PartitionResult("orders", 1, Code.OFFSET_METADATA_TOO_LARGE),
            )
        )
    ],
    group.OFFSET_FETCH.key: [
        group.OffsetFetchResponse(
            (
                group.OffsetFetchGroupResponse(
                    "billing", 0, (group.CommittedOffset("orders", 0, 42, 5, "", 0),)
                ),
                group.OffsetFetchGroupResponse("audit", Code.NOT_COORDINATOR, ()),
            )
        )
    ],
    group.FIND_COORDINATOR.key: [
        group.FindCoordinatorResponse(
            (
                group.Coordinator("billing", 1, "127.0.0.1", 9092, 0, None),
                group.Coordinator("audit", -1, "", -1, Code.COORDINATOR_NOT_AVAILABLE, "no leader"),
            )
        )
    ],
    group.JOIN_GROUP.key: [
        group.JoinGroupResponse(
            error_code=0,
            generation_id=3,
            protocol_type="consumer",
            protocol_name="range",
            leader=MEMBER,
            skip_assignment=False,
            member_id=MEMBER,
            members=(
                group.JoinGroupMember(MEMBER, None, SUBSCRIPTION),
                group.JoinGroupMember("till-1-09ab", "till-1", b""),
            ),
        ),
        group.JoinGroupResponse(Code.MEMBER_ID_REQUIRED, -1, None, None, "", False, MEMBER, ()),
    ],
    group.HEARTBEAT.key: [group.HeartbeatResponse(Code.REBALANCE_IN_PROGRESS)],
    group.LEAVE_GROUP.key: [
        group.LeaveGroupResponse(
            0,
            (
                group.LeftMember(MEMBER, None, 0),
                group.LeftMember("", "till-1", Code.UNKNOWN_MEMBER_ID),
            ),
        )
    ],
    group.SYNC_GROUP.key: [group.SyncGroupResponse(0, "consumer", "range", ASSIGNMENT)],
    group.DESCRIBE_GROUPS.key: [
        group.DescribeGroupsResponse(
            (
                group.DescribedGroup(
                    error_code=0,
                    error_message=None,
                    group_id="billing",
                    state="Stable",
                    protocol_type="consumer",
                    protocol_name="range",
                    members=(
                        group.DescribedMember(
                            MEMBER, None, "app", "/10.0.0.7", SUBSCRIPTION, ASSIGNMENT
                        ),
                    ),
                ),
            )
        )
    ],
    group.DESCRIBE_REBALANCE.key: [group.DescribeRebalanceResponse(0, "member a joined", 1000)],
    group.LIST_GROUPS.key: [
        group.ListGroupsResponse(
            0, (group.ListedGroup("billing", "consumer", "Stable", "classic"),)
        )
    ],
    group.DELETE_GROUPS.key: [
        group.DeleteGroupsResponse(
            (group.DeletedGroup("billing", Code.NON_EMPTY_GROUP), group.DeletedGroup("audit", 0))
        )
    ],
    group.OFFSET_DELETE.key: [
        group.OffsetDeleteResponse(
            0, (group.PartitionResult("orders", 1, Code.GROUP_SUBSCRIBED_TO_TOPIC),)
        )
    ],
}
