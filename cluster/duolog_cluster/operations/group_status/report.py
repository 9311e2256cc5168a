"""The facts about one group, which the module `observer` reads and the tools render."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from duolog import TopicPartition
from duolog.values import GroupDescription, GroupMember, TransactionDescription
from duolog_protocol.broker.activity_messages import ClientRequests, GroupActivity, OffsetHistory
from duolog_protocol.broker.offset_gaps import count_between

from ..records.batches import NextRecord
from ..samples import GroupFinding
from .presence import Presence


@dataclass(slots=True)
class PartitionProgress:
    """A partition that a group has an offset for, owns or subscribes to. None means unknown."""

    tp: TopicPartition
    committed: int | None
    owner: GroupMember | None
    end: int | None = None
    position: int = 0
    """The offset from which records count as waiting."""
    next: NextRecord | None = None
    commit_age_ms: int = 0
    """Minimum time since the commit has moved. A change of members does not reset it."""
    owner_ms: int = 0
    """Minimum time for which the partition has had its current owner, or none."""
    arrival_ms: int = -1
    """Without a commit: the timestamp of the first record within `owner_ms`."""
    transaction: TransactionDescription | None = None
    has_pending_commit: bool = False
    """An open transaction has an offset of the group for this partition (KIP-447)."""
    start: int | None = None
    """The log start offset. A list of groups reads it only where records wait."""
    gaps: Sequence[range] = ()

    @property
    def owner_id(self) -> str | None:
        """The member id of the owner."""
        return self.owner.member_id if self.owner else None

    @property
    def is_timed(self) -> bool:
        """Whether the timestamp of the oldest waiting record is known."""
        return self.next is not None and (self.next.timestamp_ms or -1) >= 0

    @property
    def lag(self) -> int | None:
        """The difference of offsets, as in Kafka, but without those skipped after a loss."""
        return (
            None
            if self.committed is None or self.end is None
            else count_between(self.committed, self.end, self.gaps)
        )

    @property
    def waiting(self) -> int | None:
        """Maximum number of waiting records; 0 if only markers and aborted records follow."""
        first = self.next.offset if self.next else self.position
        return None if self.end is None else count_between(first, self.end, self.gaps)

    @property
    def is_overtaken(self) -> bool:
        """Whether the log starts after the committed offset, which is 0 without a commit."""
        return (self.committed or 0) < (self.start or 0)

    @property
    def is_held_back(self) -> bool:
        """Whether no committed record is left before an open transaction."""
        return bool(self.next and self.next.timestamp_ms is None and self.waiting)


@dataclass(slots=True)
class GroupReport:
    """A group with its findings, the first of which is its status."""

    group: GroupDescription
    partitions: list[PartitionProgress]
    subscribed: set[str]
    activity: GroupActivity | None = None
    refusals: list[ClientRequests] = field(default_factory=list)
    lookups: Sequence[ClientRequests] = ()
    presence: Presence = field(default_factory=Presence)
    absence: Sequence[GroupFinding] = ()
    """The refusals that can explain why the group has no members."""
    findings: list[GroupFinding] = field(default_factory=list)
    offset_history: OffsetHistory | None = None
    """None in a list of groups, and if the coordinator does not remember commits."""

    @property
    def topics(self) -> set[str]:
        """The topics that the group reads, or has offsets for."""
        return self.subscribed | {each.tp.topic for each in self.partitions}

    @property
    def partial_lag_topics(self) -> set[str]:
        """The topics with a partition that has no known lag, although records may wait in it."""
        return {each.tp.topic for each in self.partitions if each.lag is None and each.waiting != 0}

    def status_fields(self) -> dict[str, Any]:
        """Return the status, all findings and the changes of members, for JSON."""
        changes = [each._asdict() for each in self.activity.changes] if self.activity else None
        findings = [each._asdict() for each in self.findings]
        return findings[0] | {"findings": findings, "changes": changes}
