"""The members of one group, and the protocols (assignors) that all of them support.

This module only holds data. `ClassicGroup` decides when the data changes.

Source: Kafka `GroupMetadata`, `MemberMetadata`.
"""

from collections import Counter
from collections.abc import Callable

from duolog_protocol.broker.group_messages import (
    DescribedMember,
    JoinGroupMember,
    JoinGroupProtocol,
    JoinGroupResponse,
    SyncGroupResponse,
)
from duolog_protocol.tuples import NamedTuple

from ....coordinator.pure.timers import Timer
from ..offsets_topic_records import StoredMember

JoinReply = Callable[[JoinGroupResponse], None]
SyncReply = Callable[[SyncGroupResponse], None]
Protocols = tuple[JoinGroupProtocol, ...]


class ClientIdentity(NamedTuple):
    """The program behind a request."""

    client_id: str
    host: str
    """`/` and the address, as Kafka writes it."""


class Member:
    """One member."""

    __slots__ = (
        "assignment",
        "client",
        "group_instance_id",
        "is_new",
        "join_reply",
        "member_id",
        "protocols",
        "rebalance_timeout_ms",
        "session_timeout_ms",
        "session_timer",
        "sync_reply",
    )

    def __init__(
        self,
        member_id: str,
        group_instance_id: str | None,
        client: ClientIdentity,
        protocols: Protocols,
        *,
        rebalance_timeout_ms: int,
        session_timeout_ms: int,
        on_session_expired: Callable[[Member], None],
    ) -> None:
        self.member_id = member_id
        self.group_instance_id = group_instance_id
        """Set for a static member."""
        self.client = client
        self.protocols = protocols
        self.rebalance_timeout_ms = rebalance_timeout_ms
        self.session_timeout_ms = session_timeout_ms
        self.assignment = b""
        self.join_reply: JoinReply | None = None
        """Set while a JoinGroup request waits. Changed by `Members.set_join_reply` only."""
        self.sync_reply: SyncReply | None = None
        """Set while a SyncGroup request waits."""
        self.is_new = False
        """The first JoinGroup request waits: the client cannot send heartbeats yet."""
        self.session_timer = Timer(lambda: on_session_expired(self))

    def metadata(self, protocol_name: str) -> bytes:
        """Return the subscription for a protocol that the member supports."""
        return next(
            protocol.metadata for protocol in self.protocols if protocol.name == protocol_name
        )

    def describe(self, protocol_name: str | None) -> DescribedMember:
        """Return the DescribeGroups entry, with the subscription for `protocol_name` if given."""
        subscription = b"" if protocol_name is None else self.metadata(protocol_name)
        return DescribedMember(
            self.member_id, self.group_instance_id, *self.client, subscription, self.assignment
        )

    def as_stored(self, protocol_name: str | None, assignment: bytes) -> StoredMember:
        """Return the member's entry in the record of a generation."""
        return StoredMember(
            self.member_id,
            self.group_instance_id,
            *self.client,
            self.rebalance_timeout_ms,
            self.session_timeout_ms,
            b"" if protocol_name is None else self.metadata(protocol_name),
            assignment,
        )

    def answer_sync(self, response: SyncGroupResponse) -> None:
        """Answer the waiting SyncGroup request, if there is one."""
        reply = self.sync_reply
        self.sync_reply = None
        if reply is not None:
            reply(response)


class Members:
    """All members of a group, in the order in which they joined."""

    __slots__ = ("_protocol_counts", "by_id", "joined_count", "leader", "pending", "static_ids")

    def __init__(self) -> None:
        self.by_id: dict[str, Member] = {}
        self.static_ids: dict[str, str] = {}
        """Member ids by instance id."""
        self.leader: str | None = None
        self.pending: dict[str, Timer] = {}
        """Unused member ids that were sent with MEMBER_ID_REQUIRED, with their expiry timers."""
        self.joined_count = 0
        """Number of members whose JoinGroup request waits."""
        self._protocol_counts: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self.by_id)

    @property
    def have_all_joined(self) -> bool:
        """Whether all members have joined, and all clients that were sent a new member id."""
        return self.joined_count == len(self.by_id) and not self.pending

    @property
    def rebalance_timeout_ms(self) -> int:
        """The maximum of the members' rebalance timeouts; 0 if the group has no members."""
        return max([member.rebalance_timeout_ms for member in self.by_id.values()], default=0)

    def add(self, member: Member) -> None:
        """Add a member. The first one becomes the leader."""
        instance_id = member.group_instance_id
        if instance_id is not None:
            assert instance_id not in self.static_ids, instance_id
            self.static_ids[instance_id] = member.member_id
        self.by_id[member.member_id] = member
        self._protocol_counts.update(_names(member.protocols))
        if self.leader is None:
            self.leader = member.member_id

    def remove(self, member_id: str) -> Member | None:
        """Remove a member, if it exists, without a response to its requests."""
        member = self.by_id.pop(member_id, None)
        if member is None:
            return None
        self._withdraw(member.protocols)
        self.set_join_reply(member, None)
        if member.group_instance_id is not None:
            del self.static_ids[member.group_instance_id]
        if self.leader == member_id:
            self.leader = next(iter(self.by_id), None)
        return member

    def rename_static(self, instance_id: str, member_id: str) -> Member:
        """Give a static member another member id; everything else stays."""
        old_id = self.static_ids[instance_id]
        member = self.by_id.pop(old_id)
        member.member_id = member_id
        self.by_id[member_id] = member
        self.static_ids[instance_id] = member_id
        if self.leader == old_id:
            self.leader = member_id
        return member

    def set_protocols(self, member: Member, protocols: Protocols) -> None:
        """Replace the protocols of a member."""
        self._withdraw(member.protocols)
        member.protocols = protocols
        self._protocol_counts.update(_names(protocols))

    def _withdraw(self, protocols: Protocols) -> None:
        counts = self._protocol_counts
        for name in _names(protocols):
            counts[name] -= 1
            if not counts[name]:
                del counts[name]

    def set_join_reply(self, member: Member, reply: JoinReply | None) -> None:
        """Set or clear (None) the reply of the JoinGroup request that waits."""
        self.joined_count += (reply is not None) - (member.join_reply is not None)
        member.join_reply = reply

    def is_any_common(self, protocols: Protocols) -> bool:
        """Whether all members support one of these protocols."""
        counts = self._protocol_counts
        members_count = len(self.by_id)
        return any(counts[protocol.name] == members_count for protocol in protocols)

    def select_protocol(self) -> str:
        """Return the protocol with the most votes among those that all members support.

        Each member votes for the first of them in its own order. There must be members.
        """
        members_count = len(self.by_id)
        common = {name for name, count in self._protocol_counts.items() if count == members_count}

        votes: Counter[str] = Counter()
        for member in self.by_id.values():
            choice = next(protocol.name for protocol in member.protocols if protocol.name in common)
            votes[choice] += 1
        return votes.most_common(1)[0][0]

    def elect_leader(self) -> bool:
        """Choose a leader that has joined the rebalance. Returns False if no member has joined."""
        if self.leader is not None and self.by_id[self.leader].join_reply is not None:
            return True
        for member in self.by_id.values():
            if member.join_reply is not None:
                self.leader = member.member_id
                return True
        return False

    def as_leader_sees_them(self, protocol_name: str) -> tuple[JoinGroupMember, ...]:
        """Return the members with their subscriptions."""
        return tuple(
            [
                JoinGroupMember(
                    member.member_id, member.group_instance_id, member.metadata(protocol_name)
                )
                for member in self.by_id.values()
            ]
        )


def _names(protocols: Protocols) -> set[str]:
    return {protocol.name for protocol in protocols}
