"""Puts the recent past of a group's offsets into words. These facts change no status. No I/O."""

from typing import Any, NamedTuple

from duolog.admin import any_group
from duolog_protocol.broker.activity_messages import DELETED, WENT_BACK, OffsetEvent

from ..phrases import counted
from .report import GroupReport, PartitionProgress


class ShownEvent(NamedTuple):
    """An `OffsetEvent` with its text."""

    kind: str
    topic: str
    partition: int
    old_offset: int | None
    """None if the group has no commit."""
    new_offset: int
    reason: str
    age_ms: int | None = None
    """None if only the present offsets show the event."""
    client_id: str = ""
    connection: str = ""
    member_id: str = ""


def offset_events(report: GroupReport) -> list[ShownEvent]:
    """Return the events with an unknown time, and then the others, the oldest first."""
    remembered = report.offset_history.events if report.offset_history else ()
    events = [_shown(each) for each in remembered if each.kind in (WENT_BACK, DELETED)]
    if report.group.group_type == any_group.SHARE:
        return events
    deletions = [each for each in events if each.kind == DELETED]
    known = {(each.topic, each.partition, each.old_offset, each.new_offset) for each in deletions}
    present = [event for each in report.partitions if (event := _present_deletion(each))]
    unknown = [
        x for x in present if (x.topic, x.partition, x.old_offset, x.new_offset) not in known
    ]
    return unknown + events


def offset_fields(report: GroupReport) -> dict[str, Any]:
    """Return the committers and the events, for JSON. Unknown committers are None."""
    history = report.offset_history
    return {
        "committers": [each._asdict() for each in history.committers] if history else None,
        "offset_events": [each._asdict() for each in offset_events(report)],
    }


def _shown(event: OffsetEvent) -> ShownEvent:
    name, old, new = f"{event.topic}-{event.partition}", event.old_offset, event.new_offset
    if event.kind == WENT_BACK:
        distance = counted(old - new, "offset")
        reason = f"the commit of {name} went back by {distance}, from {old} to {new}"
    else:
        reason = _deletion_text(name, old, new)
    return ShownEvent(reason=reason, **event._asdict())


def _present_deletion(progress: PartitionProgress) -> ShownEvent | None:
    committed, start = progress.committed, progress.start
    if start is None or not 0 <= (committed or 0) < start:
        return None
    topic, number = progress.tp
    reason = _deletion_text(f"{topic}-{number}", committed, start)
    return ShownEvent(DELETED, topic, number, committed, start, reason)


def _deletion_text(name: str, committed: int | None, start: int) -> str:
    deletion = f"the records of {name} before offset {start} were deleted"
    if committed is None:
        return f"{deletion}, and the group has no commit there"
    return f"{deletion} while the commit was {committed}"
