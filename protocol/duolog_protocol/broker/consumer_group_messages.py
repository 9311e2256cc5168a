"""Messages of the consumer protocol, in which the broker assigns the partitions.

Source: KIP-848, KIP-1082 (member ids of clients), KIP-1099 (member types).
"""

from collections.abc import Callable
from typing import Annotated, Final

from ..tuples import NamedTuple
from .acl_types import AclOperation, AclResourceType, Needs
from .declaration import DeclaredApi, Int8, Int16, Int32, Uuid

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
"""A static member stops, and keeps its partitions until its session expires."""
NO_OPERATIONS: Final = -(2**31)


class TopicPartitions(NamedTuple):
    """Partitions of one topic."""

    topic_id: Uuid
    partitions: tuple[Int32, ...]


class ConsumerGroupHeartbeatRequest(NamedTuple):
    """Join a group, stay in it, or leave it. None and -1 mean that a value has not changed."""

    group_id: str
    member_id: str
    member_epoch: Int32
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: Int32 = -1
    """Maximum time that the member takes to give up partitions."""
    subscribed_topic_names: tuple[str, ...] | None = None
    subscribed_topic_regex: Annotated[str | None, "@1+=None"] = None
    """In the syntax of RE2; it must match the whole name."""
    server_assignor: str | None = None
    topic_partitions: tuple[TopicPartitions, ...] | None = None
    """The partitions that the member owns."""


class RestrictedHeartbeat(ConsumerGroupHeartbeatRequest):
    """The request of a client that may not see all topics."""

    may_describe: Callable[[str], bool]


class MemberAssignment(NamedTuple):
    """All partitions that a member may read."""

    topic_partitions: tuple[TopicPartitions, ...]


class ConsumerGroupHeartbeatResponse(NamedTuple):
    """The epoch of the member, and its partitions if they may have changed."""

    error_code: Int16
    error_message: str | None
    member_id: str | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: MemberAssignment | None = None


class ConsumerGroupDescribeRequest(NamedTuple):
    """Describe consumer groups with their members."""

    group_ids: tuple[str, ...]
    include_authorized_operations: bool


class NamedPartitions(NamedTuple):
    """Partitions of one topic, with its name."""

    topic_id: Uuid
    topic_name: str
    partitions: tuple[Int32, ...]


class DescribedAssignment(NamedTuple):
    """Partitions of one member."""

    topic_partitions: tuple[NamedPartitions, ...]


class DescribedConsumer(NamedTuple):
    """A member of a consumer group."""

    member_id: str
    instance_id: str | None
    rack_id: str | None
    member_epoch: Int32
    client_id: str
    client_host: str
    subscribed_topic_names: tuple[str, ...]
    subscribed_topic_regex: str | None
    assignment: DescribedAssignment
    target_assignment: DescribedAssignment
    member_type: Annotated[Int8, "@1+=-1"]
    """0: the member uses the classic protocol; 1: the consumer protocol."""


class DescribedConsumerGroup(NamedTuple):
    """A consumer group. A group of another kind has the error GROUP_ID_NOT_FOUND."""

    error_code: Int16
    error_message: str | None
    group_id: str
    group_state: str = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: str = ""
    members: tuple[DescribedConsumer, ...] = ()
    authorized_operations: Int32 = NO_OPERATIONS


class ConsumerGroupDescribeResponse(NamedTuple):
    """One entry per group, in the order of the request."""

    groups: tuple[DescribedConsumerGroup, ...]


CONSUMER_GROUP_HEARTBEAT: Final = DeclaredApi(
    68,
    "ConsumerGroupHeartbeat",
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    kafka_versions=range(2),
    flexible_from=0,
    needs=(Needs(AclOperation.READ, AclResourceType.GROUP, "group_id"),),
    refusal=lambda _request, code, text: ConsumerGroupHeartbeatResponse(code, text),
)
CONSUMER_GROUP_DESCRIBE: Final = DeclaredApi(
    69,
    "ConsumerGroupDescribe",
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    kafka_versions=range(2),
    flexible_from=0,
    needs=(
        Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, each="group_ids", results="groups"),
    ),
    refusal=lambda request, code, text: ConsumerGroupDescribeResponse(
        tuple([DescribedConsumerGroup(code, text, each) for each in request.group_ids])
    ),
)

CONSUMER_GROUP_APIS: Final = {
    api.key: api for api in (CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_DESCRIBE)
}
