"""One group: its committed offsets, its members, and the records that delete it.

Source: Kafka `GroupMetadata`, KIP-211 (expiry of offsets).
"""

from __future__ import annotations

from collections.abc import Sequence

from duolog_protocol.broker.group_messages import DescribedGroup, DescribedMember, ListedGroup

from .committed_offsets import CommittedOffsets, PartitionName
from .membership import GroupState, Membership
from .offsets_topic_records import NO_TIMESTAMP, GroupKey, OffsetKey, OffsetValue, Record
from .subscriptions import CONSUMER_PROTOCOL_TYPE
from .surroundings import Surroundings


class Group:
    """One consumer group: its membership and its offsets."""

    __slots__ = ("group_id", "membership", "offsets")

    def __init__(self, group_id: str, around: Surroundings) -> None:
        self.group_id = group_id
        self.offsets = CommittedOffsets()
        self.membership = Membership(group_id, around)

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members. It may have offsets."""
        return self.membership.state is GroupState.EMPTY

    @property
    def is_unused(self) -> bool:
        """Whether the log has no record of the group and no client waits for it."""
        membership = self.membership
        return (
            self.is_empty
            and membership.generation_id == 0
            and not membership.members.pending
            and not self.offsets
        )

    def tombstones(self, partitions: Sequence[PartitionName], *, with_group: bool) -> list[Record]:
        """Return the records that delete these offsets, and optionally a then empty group."""
        records: list[Record] = [
            (OffsetKey(self.group_id, *partition), None)
            for partition in partitions
            if partition in self.offsets
        ]
        # A group that never had members has no record besides its offsets.
        if (
            with_group
            and self.is_empty
            and self.membership.generation_id > 0
            and self.offsets.are_all_among(partitions)
        ):
            records.append((GroupKey(self.group_id), None))
        return records

    def expired_partitions(self, now_ms: int, retention_ms: int) -> list[PartitionName]:
        """Return the partitions whose offsets have expired.

        The retention time begins when the last member leaves. In a group that never had members,
        and for topics to which a stable group does not subscribe, it begins with the commit.
        """
        membership = self.membership
        subscribed: frozenset[str] = frozenset()
        since_ms = NO_TIMESTAMP
        if membership.protocol_type is not None:
            if self.is_empty:
                since_ms = membership.state_timestamp_ms
            elif (
                membership.state is GroupState.STABLE
                and membership.protocol_type == CONSUMER_PROTOCOL_TYPE
                and membership.subscribed_topics is not None
            ):
                subscribed = membership.subscribed_topics
            else:
                return []

        def is_expired(topic: str, value: OffsetValue) -> bool:
            if topic in subscribed:
                return False
            if value.expire_timestamp_ms != NO_TIMESTAMP:
                return now_ms >= value.expire_timestamp_ms
            begin_ms = value.commit_timestamp_ms if since_ms == NO_TIMESTAMP else since_ms
            return now_ms - begin_ms >= retention_ms

        return self.offsets.select(is_expired)

    def describe(self) -> DescribedGroup:
        """Describe the group. Only a stable group has a protocol and subscriptions."""
        membership = self.membership
        name = membership.protocol_name or ""
        is_stable = membership.state is GroupState.STABLE
        members = [
            DescribedMember(
                each.member_id,
                each.group_instance_id,
                *each.client,
                each.metadata(name) if is_stable else b"",
                each.assignment,
            )
            for each in membership.members.by_id.values()
        ]
        return DescribedGroup(
            0,
            None,
            self.group_id,
            membership.state.value,
            membership.protocol_type or "",
            name if is_stable else "",
            tuple(members),
        )

    def as_listed(self) -> ListedGroup:
        """Return the entry of ListGroups."""
        membership = self.membership
        return ListedGroup(
            self.group_id, membership.protocol_type or "", membership.state.value, "classic"
        )
