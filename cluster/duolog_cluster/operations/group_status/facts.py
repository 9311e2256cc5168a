"""The two facts behind a group's status, for each partition. No I/O.

They are the age of the oldest waiting record, and the time since the commit has moved. A partition
has *stopped* if both exceed the patience, and the consumers have had their chance. The other
findings only explain why.
"""

from collections.abc import Container, Sequence
from typing import Final

from duolog_protocol.broker.activity_messages import GroupChange

from .presence import DEPARTURES
from .report import GroupReport, PartitionProgress

PATIENCE_MS: Final = 120_000
_POLL_FACTOR: Final = 2.5
"""With the default patience, this gives the five minutes that a client may take for one poll."""
FRESH_MS: Final = 15_000
"""Three times the interval at which clients commit by default."""
_BRIEF_MS: Final = 5_000
_COMMIT_PRECISION_MS: Final = 1_000
FAILED_RUNS: Final = 2
"""Number of runs without progress that make a crash loop. One can be a restart."""

Partitions = Sequence[PartitionProgress]


class GroupFacts:
    """One report, and what the rules derive from it. `topics` has the topics that exist."""

    def __init__(
        self, report: GroupReport, topics: Container[str], now_ms: int, patience_ms: int
    ) -> None:
        self.report = report
        self.topics = topics
        self.now_ms = now_ms
        self.patience_ms = patience_ms
        self.members = report.group.members
        self.changes: Sequence[GroupChange] = report.activity.changes if report.activity else ()
        self.is_stable = bool(self.members) and report.group.state == "Stable"
        self.is_consuming = self.is_stable and bool(report.subscribed)
        self.read = report.partitions
        """The partitions of the subscribed topics; all of them if no topic is known."""
        if report.subscribed:
            self.read = [each for each in self.read if each.tp.topic in report.subscribed]
        self.waiting = [each for each in self.read if each.waiting and not each.is_held_back]
        """The partitions with records that a consumer can get."""
        self.is_deserted = not self.members and any(each.waiting for each in self.read)
        self._advancing = [each for each in self.read if self._is_advancing(each)]
        self._advancing_owners = {each.owner_id for each in self._advancing}
        self.unmoved = self._unmoved()
        """The waiting partitions for which no backlog elsewhere explains a standing commit."""
        self.stopped = [each for each in self.unmoved if self._has_stopped(each)]

    def membership_ms(self, departure: GroupChange) -> int | None:
        """Return for how long a member that has gone was in the group, if that is known."""
        for each in self.changes:
            is_own_join = each.kind == "joined" and each.member_id == departure.member_id
            if is_own_join and each.age_ms >= departure.age_ms:
                return each.age_ms - departure.age_ms
        return None

    def disconnected(self) -> list[str]:
        """Return the members whose joins a rebalance awaits, and that have no known connection.

        The coordinator learns a member's connection when the member asks for its assignment.
        """
        if self.report.group.state != "PreparingRebalance" or self.report.activity is None:
            return []
        closed = {each.member_id for each in self.changes if not each.is_connected}
        return [each for each in self.report.activity.awaited if each in closed]

    def was_brief(self, departure: GroupChange) -> bool:
        """A new consumer of kafka-python leaves once if its first join ends between two polls."""
        duration_ms = self.membership_ms(departure)
        return duration_ms is not None and duration_ms < _BRIEF_MS

    def is_past_trouble(self) -> bool:
        """Return whether the group has committed since it last lost a member, or lacks nothing."""
        if not self.members:
            return bool(self.read) and not self.is_deserted
        losses = [x for x in self.changes if x.kind in DEPARTURES and x.has_returned]
        lasting = [each for each in losses if not self.was_brief(each)]
        if not lasting or not self.waiting:
            return True
        commit_ages = [each.commit_age_ms for each in self.read if each.committed is not None]
        return any(age_ms < lasting[-1].age_ms for age_ms in commit_ages)

    def record_age_ms(self, partition: PartitionProgress) -> int:
        """Return the age of the oldest waiting record; 0 if it is unknown.

        A consumer without a commit may skip old records, so only later ones count for it.
        """
        time_ms = partition.next.timestamp_ms if partition.next else None
        if partition.committed is None:
            time_ms = partition.arrival_ms
        return 0 if time_ms is None or time_ms < 0 else max(self.now_ms - time_ms, 0)

    def standstill_ms(self, partition: PartitionProgress) -> int:
        """Return the time for which a record has waited, and the commit has not moved."""
        return min(self.record_age_ms(partition), partition.commit_age_ms)

    def failed_runs_count(self, partition: PartitionProgress) -> int:
        """Return the number of consumers that have started and ended during the standstill."""
        return self.report.presence.runs_count(self.standstill_ms(partition) - _COMMIT_PRECISION_MS)

    def owner_advances(self, partition: PartitionProgress) -> bool:
        """Return whether the partition's owner has lately committed in some partition."""
        return partition.owner is not None and partition.owner_id in self._advancing_owners

    def keeps_up(self, partitions: Partitions) -> bool:
        """Return whether the waiting records are fresh, as far as known, and a commit has moved."""
        limit_ms = min(FRESH_MS, self.patience_ms / 2)
        timed = [each for each in partitions if each.is_timed]
        if not timed or any(self.record_age_ms(each) >= limit_ms for each in timed):
            return False
        return any(each.commit_age_ms < limit_ms for each in self.read)

    def _has_stopped(self, partition: PartitionProgress) -> bool:
        standstill_ms = self.standstill_ms(partition)
        if standstill_ms < self.patience_ms:
            return False
        if self.failed_runs_count(partition) >= FAILED_RUNS:
            return True
        if not self.members:
            return False
        limit_ms = self.patience_ms * _POLL_FACTOR
        if self.owner_advances(partition):
            limit_ms = self.patience_ms  # no long poll holds this member up
        return self.report.presence.time_ms(standstill_ms) >= limit_ms

    def _unmoved(self) -> Partitions:
        """A slow member works through the backlog of one partition before it turns to the next."""
        busy_owners = {each.owner_id for each in self._advancing if self._has_backlog(each)}
        left_topics = self._left_topics()

        def is_excused(partition: PartitionProgress) -> bool:
            if partition.tp.topic in left_topics:
                return True
            if self.is_stable and partition.owner_ms >= self.patience_ms * _POLL_FACTOR:
                return partition.owner_id in busy_owners
            return bool(busy_owners)  # any member can have been its owner

        return [each for each in self.waiting if not is_excused(each)]

    def _is_advancing(self, partition: PartitionProgress) -> bool:
        """Return whether the commit has moved lately. Time without members does not count."""
        presence, age_ms = self.report.presence, partition.commit_age_ms
        if partition.committed is None:
            return False
        if presence.runs_count(age_ms - _COMMIT_PRECISION_MS) >= FAILED_RUNS:
            return False
        return presence.time_ms(age_ms) < self.patience_ms

    def _has_backlog(self, partition: PartitionProgress) -> bool:
        """Return whether the last commit has left old records behind."""
        if not partition.waiting:
            return False
        if partition.next is None:  # the observer skips some records, but only if many wait
            return True
        return self.record_age_ms(partition) >= max(self.patience_ms / 2, partition.commit_age_ms)

    def _left_topics(self) -> set[str]:
        """Without a subscription, return the topics whose commits ended long before the others."""
        if self.report.subscribed or not self.read:
            return set()
        limit_ms = min(each.commit_age_ms for each in self.read) + self.patience_ms
        current = {each.tp.topic for each in self.read if each.commit_age_ms <= limit_ms}
        return {each.tp.topic for each in self.read} - current
