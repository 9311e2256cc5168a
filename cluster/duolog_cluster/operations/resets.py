"""Chooses the offsets at which a group continues after a reset."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from duolog import Admin, TopicPartition
from duolog.arguments import exact_ms
from duolog.values import OffsetSpec

if TYPE_CHECKING:
    from .samples import Offsets


async def offsets_at(admin: Admin, partitions: Sequence[TopicPartition], which: int) -> Offsets:
    """Look up a timestamp or an `OffsetSpec`. Omits partitions without a record. Raises Error."""
    listed = await admin.list_offsets(dict.fromkeys(partitions, exact_ms(which)))
    return {tp: each.offset for tp, each in listed.items() if each.offset >= 0}


async def nearest_offsets(
    admin: Admin, partitions: Sequence[TopicPartition], to: Offsets | int
) -> Offsets:
    """Return the offsets within the logs that are nearest to offsets, a time or an `OffsetSpec`."""
    starts = await offsets_at(admin, partitions, OffsetSpec.EARLIEST)
    ends = await offsets_at(admin, partitions, OffsetSpec.LATEST)
    if to in (OffsetSpec.EARLIEST, OffsetSpec.LATEST):
        to = ends | starts if to == OffsetSpec.EARLIEST else ends
    wanted = ends | await offsets_at(admin, partitions, to) if isinstance(to, int) else to
    return {tp: min(max(wanted[tp], starts[tp]), ends[tp]) for tp in partitions if tp in wanted}


def by_topic(offsets: Offsets) -> dict[str, Offsets]:
    """Divide offsets by their topics."""
    parts: dict[str, Offsets] = {}
    for partition, offset in offsets.items():
        parts.setdefault(partition.topic, {})[partition] = offset
    return parts
