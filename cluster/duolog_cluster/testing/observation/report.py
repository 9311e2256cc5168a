"""The state of a cluster as text, for the report of a failed test."""

from collections.abc import Sequence
from typing import Final

from kbroker.metadata.metadata_image import MetadataImage

from ..member import Member
from .partitions import describe_partition

_REPORTED_EVENTS: Final = 20
_REPORTED_PARTITIONS: Final = 20


def describe_cluster(members: Sequence[Member], images: Sequence[MetadataImage]) -> list[str]:
    """Return lines for the servers with their latest warnings, and for the partitions."""
    partitions = [
        f"partition {name}-{number}: {describe_partition(state)}"
        for image in images[:1]
        for name, topic in sorted(image.topics.items())
        if not name.startswith("__")
        for number, state in topic.partitions.items()
    ]
    if (more := len(partitions) - _REPORTED_PARTITIONS) > 0:
        partitions[_REPORTED_PARTITIONS:] = [f"and {more} more"]
    return [*map(_describe, members), *partitions]


def _describe(member: Member) -> str:
    state = "stopped"
    if member.is_paused:
        state = "paused"
    elif member.is_running:
        state = "isolated" if member.is_isolated else "running"
    elif member.task and not member.task.cancelled() and (error := member.task.exception()):
        state = f"ended with {error!r}"
    if member.is_wired:
        state += f", id {member.broker_id}"
    events = [
        f"  {level}: {event} " + " ".join(f"{name}={value!r}" for name, value in values.items())
        for level, event, values in member.log.records
        if level in {"warning", "error"}
    ]
    return "\n".join([f"{member.name} {member.address} {state}", *events[-_REPORTED_EVENTS:]])
