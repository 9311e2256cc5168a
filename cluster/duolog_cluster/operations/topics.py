"""Summarizes and clones topics."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from duolog import Admin, TopicPartition, UnknownTopicOrPartitionError
from duolog.values import LogDirDescription, TopicDescription
from duolog_protocol.broker.offset_gaps import Gaps, count_between

from .health.availability import Availability
from .samples import Offsets

LogDirs = Mapping[int, Sequence[LogDirDescription]]
PURGING_COMPACTED: Final = (
    "Records cannot be deleted from a topic with cleanup.policy=compact. Set "
    "cleanup.policy=compact,delete, delete the records, and then set it back to compact, because "
    "retention would otherwise remove old keys"
)


class TopicSummary(NamedTuple):
    """The numbers of a topic; None means unknown."""

    name: str
    partitions: int
    replicas: int
    offline: int
    out_of_sync: int
    offsets: int | None
    """Includes transaction markers, aborted records, and the gaps of compaction."""
    size_bytes: int | None
    """Counts the largest replica of each partition."""
    disk_bytes: int | None
    """Counts all replicas."""
    newest_ms: int | None
    unwritable: int
    """The partitions that can't take writes with acks=all, including the offline ones."""


def replica_sizes(log_dirs: LogDirs) -> dict[TopicPartition, list[int]]:
    """Return the bytes of each replica of each partition."""
    sizes: dict[TopicPartition, list[int]] = {}
    for directories in log_dirs.values():
        for directory in directories:
            for each in directory.replicas:
                sizes.setdefault(each.topic_partition, []).append(each.size_bytes)
    return sizes


def summaries(
    topics: Iterable[TopicDescription],
    starts: Offsets,
    ends: Offsets,
    dirs: LogDirs,
    times: Offsets,
    verdicts: Mapping[str, Availability],
    gaps: Gaps,
) -> list[TopicSummary]:
    """Sum up the partitions of each topic. `times` has their highest timestamps."""
    sizes = replica_sizes(dirs)
    all_summaries = []
    for topic in topics:
        own = [TopicPartition(topic.name, each.partition) for each in topic.partitions]
        counts = [
            count_between(starts.get(tp, ends[tp]), ends[tp], gaps.get(tp, ()))
            for tp in own
            if tp in ends
        ]
        largest_bytes = sum(max(sizes.get(tp, [0])) for tp in own)
        total_bytes = sum(sum(sizes.get(tp, ())) for tp in own)
        timestamps = [times[tp] for tp in own if times.get(tp, -1) >= 0]
        states = [verdicts[f"{tp.topic}-{tp.partition}"] for tp in own]
        summary = TopicSummary(
            topic.name,
            partitions=len(own),
            replicas=max([len(each.replicas) for each in topic.partitions], default=0),
            offline=sum(not state.is_readable for state in states),
            out_of_sync=sum(len(x.in_sync) < len(x.partition.state.replicas) for x in states),
            offsets=sum(counts) if counts else None,
            size_bytes=largest_bytes if dirs else None,
            disk_bytes=total_bytes if dirs else None,
            newest_ms=max(timestamps, default=None),
            unwritable=sum(not state.is_writable for state in states),
        )
        all_summaries.append(summary)
    return all_summaries


def count_bound(topic: TopicSummary, starts: Offsets, ends: Offsets, *, is_compacted: bool) -> str:
    """Return how the number of records relates to `topic.offsets`: "", "<=", ">=" or "~"."""
    partitions = [TopicPartition(topic.name, number) for number in range(topic.partitions)]
    has_gaps = is_compacted and bool(topic.offsets)
    if all(tp in starts and tp in ends for tp in partitions):
        return "<=" if has_gaps else ""
    return "~" if has_gaps else ">="


def partitions_in(topic: TopicDescription) -> list[TopicPartition]:
    """Return the partitions of a topic."""
    return [TopicPartition(topic.name, each.partition) for each in topic.partitions]


async def require_partitions(
    admin: Admin, partitions: Collection[TopicPartition]
) -> list[TopicPartition]:
    """Return the partitions if all exist. A request for their offsets would wait for them."""
    topics = await admin.describe_topics(list({key.topic: None for key in partitions}))
    if unknown := {*partitions}.difference(*map(partitions_in, topics)):
        name, number = min(unknown)
        raise UnknownTopicOrPartitionError(f"topic {name!r} has no partition {number}")
    return list(partitions)


def replica_count(topic: TopicDescription) -> int:
    """Return the replication factor. A move adds replicas, so the lowest count is the true one."""
    return min((len(each.replicas) for each in topic.partitions), default=0)
