"""The latest changes of a group's members, which explain its rebalances. They are not stored."""

from typing import Final

from duolog_protocol.broker.activity_messages import GroupChange

from ...coordinator.pure.timers import Clock

MAX_CHANGES: Final = 64
MAX_CHARS: Final = 255


class GroupHistory:
    """The changes of one group with one protocol."""

    __slots__ = ("_changes", "_clock", "_since_ms", "connected")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_ms = clock.now_ms()
        self._changes: list[tuple[int, GroupChange]] = []
        self.connected: set[str] = set()
        """For each open connection: the id of the last member that has joined on it."""

    def add(self, kind: str, reason: str, member_id: str = "", client_id: str = "") -> None:
        """Record a change; `GroupChange` lists the kinds."""
        change = GroupChange(
            0, kind, member_id[:MAX_CHARS], client_id[:MAX_CHARS], reason[:MAX_CHARS], False
        )
        self._changes.append((self._clock.now_ms(), change))
        if len(self._changes) > MAX_CHANGES:
            self._since_ms, _ = self._changes.pop(0)

    def on_returned(self, member_id: str, kinds: tuple[str, ...] = ("left", "removed")) -> None:
        """Record that the process of a former member still runs, unlike one that was replaced."""
        member_id = member_id[:MAX_CHARS]
        for at, (time_ms, each) in enumerate(self._changes):
            if each.member_id == member_id and each.kind in kinds:
                self._changes[at] = time_ms, each._replace(has_returned=True)

    @property
    def known_ms(self) -> int:
        """The period for which no change is missing."""
        return self._clock.now_ms() - self._since_ms

    def changes(self) -> tuple[GroupChange, ...]:
        """Return the changes, the oldest first."""
        now_ms = self._clock.now_ms()
        return tuple(
            [
                GroupChange(now_ms - time_ms, *each[1:-1], each.member_id in self.connected)
                for time_ms, each in self._changes
            ]
        )
