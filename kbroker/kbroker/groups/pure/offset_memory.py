"""Remembers which clients have committed a group's offsets, and what has happened to the offsets.

These facts explain records that a group has read twice or has missed. They are not stored. Clients
choose their ids, so both the number of entries and the length of each text are limited.

For speed, the build compiles this module with mypyc.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.broker.activity_messages import (
    DELETED,
    WENT_BACK,
    Committer,
    OffsetEvent,
    OffsetHistory,
)

if TYPE_CHECKING:
    from .partition_names import PartitionName

MAX_COMMITTERS: Final = 32
MAX_COMMITTER_AGE_MS: Final = 3_600_000
MAX_EVENTS: Final = 32
"""Maximum for each kind, so that retention does not displace the commits that went back."""
_MAX_CHARS: Final = 255


class CommitSource:
    """The client that has sent a commit. Repeated commits of a connection share one object."""

    def __init__(self, client_id: str, connection: str, member_id: str) -> None:
        self.names: tuple[str, ...] = client_id[:_MAX_CHARS], connection, member_id[:_MAX_CHARS]


_NOBODY: Final = CommitSource("", "", "")


class _Event(NamedTuple):
    time_ms: int
    partition: tuple[str, int]
    old_offset: int
    new_offset: int
    source: CommitSource


class OffsetMemory:
    """The recent past of one group's offsets. All times are in ms since 1970."""

    def __init__(self) -> None:
        self._committed_ms: dict[tuple[str, ...], int] = {}
        """The last commit of each `CommitSource.names`, the oldest first."""
        self._went_back: list[_Event] = []
        self._deleted: list[_Event] = []

    def on_committed(self, source: CommitSource, time_ms: int) -> None:
        """Record the last commit of a client."""
        committed_ms = self._committed_ms
        committed_ms.pop(source.names, None)
        committed_ms[source.names] = time_ms
        if len(committed_ms) > MAX_COMMITTERS:
            del committed_ms[next(iter(committed_ms))]

    def on_went_back(
        self, partition: PartitionName, old: int, new: int, source: CommitSource, time_ms: int
    ) -> None:
        """Record that a commit has replaced the offset `old` with the lower offset `new`."""
        assert 0 <= new < old, (partition, old, new)
        self._went_back.append(_Event(time_ms, partition, old, new, source))
        del self._went_back[:-MAX_EVENTS]

    def on_deleted(
        self, partition: PartitionName, committed: int, log_start: int, time_ms: int
    ) -> None:
        """Record that the log starts after the commit. One event covers a commit that stays."""
        assert 0 <= committed < log_start, (partition, committed, log_start)
        for at, each in enumerate(self._deleted):
            if each.old_offset == committed and each.partition == partition:
                del self._deleted[at]
                break
        self._deleted.append(_Event(time_ms, partition, committed, log_start, _NOBODY))
        del self._deleted[:-MAX_EVENTS]

    def describe(self, group_id: str, now_ms: int) -> OffsetHistory:
        """Return the entry of DescribeActivity."""
        committers = []
        for (client_id, connection, member_id), time_ms in self._committed_ms.items():
            age_ms = max(now_ms - time_ms, 0)
            if age_ms < MAX_COMMITTER_AGE_MS:
                committers.append(Committer(client_id, connection, member_id, age_ms))
        events = [_described(each, WENT_BACK, now_ms) for each in self._went_back]
        events += [_described(each, DELETED, now_ms) for each in self._deleted]
        events.sort(key=lambda each: -each.age_ms)
        return OffsetHistory(group_id, tuple(committers), tuple(events))


def _described(event: _Event, kind: str, now_ms: int) -> OffsetEvent:
    topic, number = event.partition
    client_id, connection, member_id = event.source.names
    return OffsetEvent(
        topic=topic,
        partition=number,
        age_ms=max(now_ms - event.time_ms, 0),
        kind=kind,
        old_offset=event.old_offset,
        new_offset=event.new_offset,
        client_id=client_id,
        connection=connection,
        member_id=member_id,
    )
