"""Divides the partitions of the cluster metadata into small slices. No I/O.

The controller elects the leaders of one slice at a time, so a large cluster does not block its
event loop.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from .metadata_image import MetadataImage, PartitionImage

SLICE_PARTITIONS: Final = 200

Slice = list[tuple[str, int]]


def slices(image: MetadataImage, settled: MetadataImage | None) -> Iterator[Slice]:
    """Yield the partitions, except those with the same state and the same brokers in `settled`."""
    known = settled.topics if settled and settled.brokers == image.brokers else {}
    changed = (
        (name, number)
        for name, topic in image.topics.items()
        if (old := known.get(name)) is not topic
        for number, state in topic.partitions.items()
        if not old or old.configs is not topic.configs or old.partitions.get(number) is not state
    )
    while found := list(islice(changed, SLICE_PARTITIONS)):
        yield found


def part_of(image: MetadataImage, partitions: Slice) -> MetadataImage:
    """Return the image with only these partitions."""
    states: dict[str, dict[int, PartitionImage]] = {}
    for name, number in partitions:
        states.setdefault(name, {})[number] = image.topics[name].partitions[number]
    topics = {name: image.topics[name]._replace(partitions=each) for name, each in states.items()}
    return image._replace(topics=topics)
