"""When a group had members, from the changes that its coordinator remembers. No I/O.

A commit can only move while a consumer runs. The pauses of a periodic job therefore do not count as
time without progress, but the starts of a consumer that crashes do.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from duolog_protocol.broker.activity_messages import STATIC_RESTART, GroupActivity, GroupChange

DEPARTURES: Final = ("left", "removed")


@dataclass(slots=True)
class Presence:
    """The periods with members, and the runs that have ended. All times are ages in ms."""

    periods: list[tuple[int, int]] = field(default_factory=list)
    """The start and the end of each period."""
    run_starts: list[int] = field(default_factory=list)
    """The join of each member that has crashed since, or has left the group empty."""

    def time_ms(self, within_ms: int) -> int:
        """Return for how much of the last `within_ms` the group had members."""
        return sum(max(min(start, within_ms) - end, 0) for start, end in self.periods)

    def runs_count(self, within_ms: int) -> int:
        """Return the number of runs that began and ended in the last `within_ms`."""
        return sum(start < within_ms for start in self.run_starts)


def presence_of(member_ids: Iterable[str], activity: GroupActivity) -> Presence:
    """Undo the changes one by one, from the current members."""
    presence, members = Presence(), _Members(member_ids)
    end_ms = 0
    for change in reversed(activity.changes):
        if members.count:
            presence.periods.append((change.age_ms, end_ms))
        end_ms = change.age_ms
        if change.kind in DEPARTURES:
            members.undo_departure(change)
        elif change.kind == "joined" and members.undo_join(change):
            presence.run_starts.append(change.age_ms)
    if members.count:
        presence.periods.append((activity.known_ms, end_ms))
    return presence


class _Members:
    """The members at one moment in the past."""

    def __init__(self, member_ids: Iterable[str]) -> None:
        self._ends_run = dict.fromkeys(member_ids, False)
        """By member: whether its later departure ends a run."""
        self._replaced_count = 0
        """Number of static members whose ids are unknown, because a restart has replaced them."""

    @property
    def count(self) -> int:
        return len(self._ends_run) + self._replaced_count

    def undo_departure(self, change: GroupChange) -> None:
        # A member that leaves while others remain is part of a deployment or of scaling down.
        self._ends_run[change.member_id] = change.kind == "removed" or not self.count

    def undo_join(self, change: GroupChange) -> bool:
        """Return whether the join began a run that has ended."""
        has_ended = False
        if change.member_id in self._ends_run:
            has_ended = self._ends_run.pop(change.member_id)
        elif self._replaced_count:
            self._replaced_count -= 1
            has_ended = True
        if change.reason.startswith(STATIC_RESTART):
            self._replaced_count += 1
        return has_ended
