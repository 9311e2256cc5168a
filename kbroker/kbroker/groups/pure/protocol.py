"""The interface that classic groups, consumer groups and share groups have in common.

The three types share one namespace of group ids, but manage their members in different ways. The
coordinator therefore asks a group's protocol whether a request is valid, instead of testing the
group's type. A type overrides a default method only if it has the feature in question.

Source: Kafka `org.apache.kafka.coordinator.group.Group`.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence, Sized
from typing import ClassVar, Final

from duolog_protocol.broker.group_messages import (
    DescribedGroup,
    OffsetCommitPartition,
    OffsetCommitRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.tuples import NamedTuple

from .context import GroupContext
from .history import GroupHistory
from .offsets_topic_records import NO_TIMESTAMP, Record

NO_REBALANCE: Final = ("", -1)


class OffsetExpiry(NamedTuple):
    """Which of a group's offsets can expire, and when their retention time starts (KIP-211)."""

    exempt_topics: frozenset[str] = frozenset()
    start_ms: int = NO_TIMESTAMP
    """When the last member left. An offset that was committed later counts from its commit."""


class GroupProtocol(ABC):
    """The members of one group, and the rules of the protocol that they use."""

    __slots__ = ("group_id", "history", "last_rebalance")

    group_type: ClassVar[str]
    """The name of the type in ListGroups."""
    members: Sized
    """The members, in a collection that depends on the type."""

    def __init__(self, group_id: str, context: GroupContext) -> None:
        self.group_id = group_id
        self.history = GroupHistory(context.clock)
        self.last_rebalance: tuple[str, int] = NO_REBALANCE
        """Reason and time of the latest rebalance; they are not stored."""

    # ---- state ---------------------------------------------------------------------------------

    @property
    @abstractmethod
    def state(self) -> str:
        """Kafka's name for the group's state."""

    @property
    def protocol_type(self) -> str | None:
        """The protocol type in ListGroups. Only the members of a classic group can choose it."""
        return self.group_type

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not len(self.members)

    @property
    def has_clients(self) -> bool:
        """Whether the group has members, or has issued ids to clients that are about to join."""
        return not self.is_empty

    @property
    def can_expire(self) -> bool:
        """Whether the coordinator may delete the group once it has no committed offsets."""
        return self.is_empty

    def describe_as_classic(self) -> DescribedGroup:
        """Return the entry for DescribeGroups, an API that knows only classic groups."""
        return dead_group(self.group_id)

    # ---- members -------------------------------------------------------------------------------

    @abstractmethod
    def client_ids(self) -> dict[str, str]:
        """Return the client id of each member, by member id."""

    def awaited_members(self) -> list[str]:
        """Return the ids of the members that the current rebalance is waiting for."""
        return []

    def check_join(self, member_id: str) -> KafkaErrorCode:
        """Return an error if a JoinGroup request can neither join nor take over this group."""
        return KafkaErrorCode.NONE

    @abstractmethod
    def begin_rebalance(self, reason: str) -> None:
        """Compute a new assignment although the members have not changed."""

    @abstractmethod
    def evict(self, member_ids: Sequence[str], reason: str) -> None:
        """Remove members without their consent. Unknown ids are ignored."""

    def forget_pending_members(self) -> None:  # noqa: B027
        """Invalidate the member ids that were issued, but that no client has joined with yet."""

    # ---- committed offsets ---------------------------------------------------------------------

    @abstractmethod
    def check_commit(
        self,
        request: OffsetCommitRequest,
        partitions: Sequence[OffsetCommitPartition],
        is_transactional: bool,
    ) -> KafkaErrorCode:
        """Return an error unless the sender of `request` may commit offsets for `partitions`."""

    def check_fetch(self, member_id: str | None, member_epoch: int) -> KafkaErrorCode:
        """Return an error unless the client, which need not be a member, may read the offsets."""
        return KafkaErrorCode.NONE

    def check_offset_deletion(self) -> KafkaErrorCode:
        """Return an error if OffsetDelete must fail as a whole, whichever topics it names."""
        return KafkaErrorCode.NONE

    @abstractmethod
    def subscribed_topics(self) -> frozenset[str] | None:
        """Return the topics that the members subscribe to, or None if they are unknown."""

    @abstractmethod
    def offset_expiry(self) -> OffsetExpiry | None:
        """Return the rule by which offsets expire, or None if no offset may expire now."""

    # ---- lifecycle -----------------------------------------------------------------------------

    @abstractmethod
    def start(self) -> None:
        """Start the sessions of the restored members, after the replay."""

    def clean_up(self) -> None:  # noqa: B027
        """Delete obsolete state other than committed offsets. This is called periodically."""

    @abstractmethod
    def abandon(self, code: KafkaErrorCode) -> None:
        """Stop all timers for good, and fail any requests that wait for a rebalance with `code`."""

    @abstractmethod
    def stored_keys(self) -> Iterable[bytes]:
        """Return the encoded keys of the group's records, except those of committed offsets."""

    def final_tombstones(self) -> list[Record]:
        """Return the tombstones to append together with that of the group's last offset."""
        return []


def is_anonymous(request: OffsetCommitRequest) -> bool:
    """Return whether a commit names no member, as with producers that predate KIP-447."""
    return (request.generation_id, request.member_id, request.group_instance_id) == (-1, "", None)


def dead_group(group_id: str) -> DescribedGroup:
    """Return the DescribeGroups entry for an id that belongs to no classic group."""
    return DescribedGroup(
        error_code=0,
        error_message=None,
        group_id=group_id,
        state="Dead",
        protocol_type="",
        protocol_name="",
        members=(),
    )
