"""Messages of share groups, for both Kafka's protocol and duolog's native protocol.

Source: KIP-932, KIP-1206 (acquire mode), KIP-1222 (renew), KIP-1226 (lag).
"""

from collections.abc import Iterable
from typing import Annotated, Any, Final

from ..derived_schema import Since
from ..tuples import NamedTuple
from .acl_types import AclOperation, AclResourceType, Needs
from .declaration import DeclaredApi, Int8, Int16, Int32, Records, Uuid
from .offset_gaps import count_between

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
"""The types of acknowledgements. `GAP` means that the offset has no record."""
BATCH_OPTIMIZED, RECORD_LIMIT = range(2)
"""The acquire modes: whether a fetch may exceed `max_records` to complete a batch."""
FIRST_EPOCH: Final = 0
"""The epoch with which a member joins its group or opens a session."""
FINAL_EPOCH: Final = -1
"""The epoch with which a member leaves its group or closes a session."""
NO_OPERATIONS: Final = -(1 << 31)

_READ_GROUP: Final = Needs(AclOperation.READ, AclResourceType.GROUP, "group_id")

# ---- members -----------------------------------------------------------------------------------


class ShareGroupHeartbeatRequest(NamedTuple):
    """Join a group, stay in it, or leave it."""

    group_id: str
    member_id: str
    """The member chooses its id."""
    member_epoch: Int32
    rack_id: str | None = None
    subscribed_topics: tuple[str, ...] | None = None
    """None means unchanged."""


class AssignedTopic(NamedTuple):
    """Partitions of one topic."""

    topic_id: Uuid
    partitions: tuple[Int32, ...]


class ShareAssignment(NamedTuple):
    """The partitions from which a member fetches. Other members may fetch from them too."""

    topics: tuple[AssignedTopic, ...]


class ShareGroupHeartbeatResponse(NamedTuple):
    """The epoch of the member, and its assignment if that has changed."""

    error_code: Int16
    error_message: str | None = None
    member_id: str | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: ShareAssignment | None = None


class ShareGroupDescribeRequest(NamedTuple):
    """Describe share groups with their members."""

    groups: tuple[str, ...]
    include_authorized_operations: bool = False


class DescribedShareTopic(NamedTuple):
    """Partitions of one topic, with its name."""

    topic_id: Uuid
    topic: str
    partitions: tuple[Int32, ...]


class DescribedShareAssignment(NamedTuple):
    """The assignment that a member has got."""

    topics: tuple[DescribedShareTopic, ...]


class DescribedShareMember(NamedTuple):
    """One member of a share group."""

    member_id: str
    rack_id: str | None
    member_epoch: Int32
    client_id: str
    client_host: str
    subscribed_topics: tuple[str, ...]
    assignment: DescribedShareAssignment


class DescribedShareGroup(NamedTuple):
    """One share group; its state is `Empty` or `Stable`."""

    error_code: Int16
    error_message: str | None
    group_id: str
    state: str = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor: str = ""
    members: tuple[DescribedShareMember, ...] = ()
    authorized_operations: Int32 = NO_OPERATIONS


class ShareGroupDescribeResponse(NamedTuple):
    """One description per group."""

    groups: tuple[DescribedShareGroup, ...]


SHARE_GROUP_HEARTBEAT: Final = DeclaredApi(
    76,
    "ShareGroupHeartbeat",
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    kafka_versions=range(1, 2),
    flexible_from=0,
    needs=(_READ_GROUP,),
    refusal=lambda _request, code, text: ShareGroupHeartbeatResponse(code, text),
)
SHARE_GROUP_DESCRIBE: Final = DeclaredApi(
    77,
    "ShareGroupDescribe",
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    kafka_versions=range(1, 2),
    flexible_from=0,
    needs=(Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, each="groups"),),
    refusal=lambda request, code, text: ShareGroupDescribeResponse(
        tuple([DescribedShareGroup(code, text, each) for each in request.groups])
    ),
)

# ---- records -----------------------------------------------------------------------------------


class AcknowledgementBatch(NamedTuple):
    """Acknowledgements of consecutive offsets."""

    first_offset: int
    last_offset: int
    types: tuple[Int8, ...]
    """One type for all offsets, or one for each."""


class PartitionAcknowledgements(NamedTuple):
    """One partition, with batches in the order of their offsets."""

    partition: Int32
    batches: tuple[AcknowledgementBatch, ...] = ()


class TopicAcknowledgements(NamedTuple):
    """Partitions of one topic."""

    topic_id: Uuid
    partitions: tuple[PartitionAcknowledgements, ...]


class ForgottenPartitions(NamedTuple):
    """Partitions that leave a session."""

    topic_id: Uuid
    partitions: tuple[Int32, ...]


class ShareFetchRequest(NamedTuple):
    """Acknowledge records, and acquire new ones from the partitions of the session."""

    group_id: str | None
    member_id: str | None
    session_epoch: Int32
    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32
    max_records: Int32
    batch_size: Int32
    acquire_mode: Annotated[Int8, "@2+=0"]
    is_renew: Annotated[bool, "@2+=False"]
    """Whether the acknowledgements may have the type `RENEW`. Such a request acquires nothing."""
    topics: tuple[TopicAcknowledgements, ...]
    """Partitions that enter the session or have acknowledgements."""
    forgotten: tuple[ForgottenPartitions, ...]


class CurrentLeader(NamedTuple):
    """The leader of a partition, after NOT_LEADER_OR_FOLLOWER."""

    leader_id: Int32 = 0
    leader_epoch: Int32 = 0


class AcquiredRecords(NamedTuple):
    """Consecutive offsets on which the member has got a lock."""

    first_offset: int
    last_offset: int
    delivery_count: Int16


class FetchedPartition(NamedTuple):
    """The results of the fetch and of the acknowledgements of one partition."""

    partition: Int32
    error_code: Int16 = 0
    error_message: str | None = None
    acknowledge_error_code: Int16 = 0
    acknowledge_error_message: str | None = None
    current_leader: CurrentLeader = CurrentLeader()
    records: Records = b""
    """Complete batches, which can also contain records that were not acquired."""
    acquired: tuple[AcquiredRecords, ...] = ()


class FetchedTopic(NamedTuple):
    """Partitions of one topic."""

    topic_id: Uuid
    partitions: tuple[FetchedPartition, ...]


class LeaderEndpoint(NamedTuple):
    """The address of a broker that a `CurrentLeader` names."""

    node_id: Int32
    host: str
    port: Int32
    rack: str | None


class ShareFetchResponse(NamedTuple):
    """The partitions of the request, and those with records or errors."""

    error_code: Int16
    error_message: str | None = None
    lock_duration_ms: Int32 = 0
    topics: tuple[FetchedTopic, ...] = ()
    endpoints: tuple[LeaderEndpoint, ...] = ()


class ShareAcknowledgeRequest(NamedTuple):
    """Acknowledge records in an open session."""

    group_id: str | None
    member_id: str | None
    session_epoch: Int32
    is_renew: Annotated[bool, "@2+=False"]
    topics: tuple[TopicAcknowledgements, ...]


class AcknowledgedPartition(NamedTuple):
    """The result for one partition. Without an error, the acknowledgements are durable."""

    partition: Int32
    error_code: Int16
    error_message: str | None
    current_leader: CurrentLeader


class AcknowledgedTopic(NamedTuple):
    """Partitions of one topic."""

    topic_id: Uuid
    partitions: tuple[AcknowledgedPartition, ...]


class ShareAcknowledgeResponse(NamedTuple):
    """One result per partition."""

    error_code: Int16
    error_message: str | None = None
    lock_duration_ms: Annotated[Int32, "@2+=0"] = 0
    topics: tuple[AcknowledgedTopic, ...] = ()
    endpoints: tuple[LeaderEndpoint, ...] = ()


SHARE_FETCH: Final = DeclaredApi(
    78,
    "ShareFetch",
    ShareFetchRequest,
    ShareFetchResponse,
    kafka_versions=range(1, 3),
    flexible_from=0,
    needs=(_READ_GROUP,),
    refusal=lambda _request, code, text: ShareFetchResponse(code, text),
)
SHARE_ACKNOWLEDGE: Final = DeclaredApi(
    79,
    "ShareAcknowledge",
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    kafka_versions=range(1, 3),
    flexible_from=0,
    needs=(_READ_GROUP,),
    refusal=lambda _request, code, text: ShareAcknowledgeResponse(code, text),
)

# ---- offsets -----------------------------------------------------------------------------------


class WantedShareTopic(NamedTuple):
    """Partitions of one topic."""

    topic: str
    partitions: tuple[Int32, ...]


class WantedShareOffsets(NamedTuple):
    """Partitions of one group; None means all of which it has a state."""

    group_id: str
    topics: tuple[WantedShareTopic, ...] | None = None


class DescribeShareGroupOffsetsRequest(NamedTuple):
    """Describe the progress of share groups."""

    groups: tuple[WantedShareOffsets, ...]


class ShareOffset(NamedTuple):
    """The progress in one partition; -1 before the first fetch."""

    partition: Int32
    start_offset: int
    """All records below it are finished."""
    leader_epoch: Int32
    lag: Annotated[int, "@1+=-1"]
    """Number of unfinished offsets up to the high watermark."""
    error_code: Int16 = 0
    error_message: str | None = None


class TopicShareOffsets(NamedTuple):
    """Partitions of one topic."""

    topic: str
    topic_id: Uuid
    partitions: tuple[ShareOffset, ...]


class GroupShareOffsets(NamedTuple):
    """The progress of one group."""

    group_id: str
    topics: tuple[TopicShareOffsets, ...]
    error_code: Int16 = 0
    error_message: str | None = None


class DescribeShareGroupOffsetsResponse(NamedTuple):
    """One result per group."""

    groups: tuple[GroupShareOffsets, ...]


class NewStart(NamedTuple):
    """The offset at which a group continues in one partition."""

    partition: Int32
    start_offset: int


class NewStarts(NamedTuple):
    """Partitions of one topic."""

    topic: str
    partitions: tuple[NewStart, ...]


class AlterShareGroupOffsetsRequest(NamedTuple):
    """Set the start offsets of a group without members, which is created if necessary."""

    group_id: str
    topics: tuple[NewStarts, ...]


class AlteredPartition(NamedTuple):
    """The result for one partition."""

    partition: Int32
    error_code: Int16 = 0
    error_message: str | None = None


class AlteredTopic(NamedTuple):
    """Partitions of one topic."""

    topic: str
    topic_id: Uuid
    partitions: tuple[AlteredPartition, ...]


class AlterShareGroupOffsetsResponse(NamedTuple):
    """An error of the group, or one result per partition."""

    error_code: Int16
    error_message: str | None = None
    topics: tuple[AlteredTopic, ...] = ()


class NamedTopic(NamedTuple):
    """One topic."""

    topic: str


class DeleteShareGroupOffsetsRequest(NamedTuple):
    """Delete the state that a group without members has in some topics."""

    group_id: str
    topics: tuple[NamedTopic, ...]


class ForgottenTopic(NamedTuple):
    """The result for one topic."""

    topic: str
    topic_id: Uuid
    error_code: Int16 = 0
    error_message: str | None = None


class DeleteShareGroupOffsetsResponse(NamedTuple):
    """An error of the group, or one result per topic."""

    error_code: Int16
    error_message: str | None = None
    topics: tuple[ForgottenTopic, ...] = ()


DESCRIBE_SHARE_GROUP_OFFSETS: Final = DeclaredApi(
    90,
    "DescribeShareGroupOffsets",
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    kafka_versions=range(2),
    flexible_from=0,
    needs=(Needs(AclOperation.DESCRIBE, AclResourceType.GROUP, each="groups"),),
    refusal=lambda request, code, text: DescribeShareGroupOffsetsResponse(
        tuple([GroupShareOffsets(each.group_id, (), code, text) for each in request.groups])
    ),
)
ALTER_SHARE_GROUP_OFFSETS: Final = DeclaredApi(
    91,
    "AlterShareGroupOffsets",
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    needs=(_READ_GROUP,),
    refusal=lambda _request, code, text: AlterShareGroupOffsetsResponse(code, text),
)
DELETE_SHARE_GROUP_OFFSETS: Final = DeclaredApi(
    92,
    "DeleteShareGroupOffsets",
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    needs=(Needs(AclOperation.DELETE, AclResourceType.GROUP, "group_id"),),
    refusal=lambda _request, code, text: DeleteShareGroupOffsetsResponse(code, text),
)

# ---- between brokers, only in the native protocol ----------------------------------------------


class StoredRange(NamedTuple):
    """Consecutive offsets in one state."""

    length: int
    delivery_count: int
    is_done: bool


class ShareProgress(NamedTuple):
    """The durable state of a group in one partition."""

    start_offset: int
    """All offsets below it are finished; -1 before the first fetch."""
    ranges: tuple[StoredRange, ...] = ()
    """The offsets from `start_offset` on, without gaps."""

    def lag(self, end_offset: int, gaps: Iterable[range] = ()) -> int:
        """Return the number of unfinished offsets below `end_offset`, without those of gaps."""
        done = sum([each.length for each in self.ranges if each.is_done])
        return max(count_between(self.start_offset, end_offset, gaps) - done, 0)

    def before(self, end_offset: int) -> ShareProgress:
        """Return the state in which the offsets from `end_offset` on were never delivered."""
        ranges = []
        offset = self.start_offset
        for stored in self.ranges:
            if offset >= end_offset:
                break
            ranges.append(stored._replace(length=min(stored.length, end_offset - offset)))
            offset += stored.length
        return ShareProgress(min(self.start_offset, end_offset), tuple(ranges))


class LeaderEpochStart(NamedTuple):
    """The offset at which a leader epoch begins in a log."""

    leader_epoch: int
    start_offset: int


class StoreShareStateRequest(NamedTuple):
    """Claim or change the state of a partition at the coordinator of the group."""

    group_id: str
    topic_id: str
    partition: int
    leader_epoch: int
    claim: int
    """0 to claim the state. A change has the number from the response to the last claim."""
    sequence: int
    """Grows with each change."""
    progress: ShareProgress
    """The new state. That of a claim applies only if the partition has no state yet."""
    epoch_starts: Annotated[tuple[LeaderEpochStart, ...], Since(1)] = ()
    """In a claim, the newest epochs of the leader's log, in ascending order."""


class StoreShareStateResponse(NamedTuple):
    """Without an error, the state is durable. The response to a claim has it, and a number."""

    error_code: int
    claim: int = 0
    progress: ShareProgress | None = None


STORE_SHARE_STATE: Final = DeclaredApi(
    2030,
    "StoreShareState",
    StoreShareStateRequest,
    StoreShareStateResponse,
    max_version=1,
    needs=(Needs(AclOperation.CLUSTER_ACTION),),
)

SHARE_APIS: Final[dict[int, Any]] = {
    api.key: api
    for api in (
        SHARE_GROUP_HEARTBEAT,
        SHARE_GROUP_DESCRIBE,
        SHARE_FETCH,
        SHARE_ACKNOWLEDGE,
        DESCRIBE_SHARE_GROUP_OFFSETS,
        ALTER_SHARE_GROUP_OFFSETS,
        DELETE_SHARE_GROUP_OFFSETS,
        STORE_SHARE_STATE,
    )
}
