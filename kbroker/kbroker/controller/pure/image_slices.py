"""Divides the partitions of the cluster metadata into small slices. No I/O.

The controller elects the leaders of one slice at a time, so a large cluster does not block its
event loop.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ...metadata.metadata_image import MetadataImage, PartitionImage

SLICE_PARTITIONS: Final = 200

Slice = list[tuple[str, int]]


def slices(image: MetadataImage, settled: MetadataImage | None) -> Iterator[Slice]:
    """Yield the partitions, except those with the same state and the same brokers in `settled`."""
    unsettled = _unsettled(image, settled)
    while partitions := list(islice(unsettled, SLICE_PARTITIONS)):
        yield partitions


def _unsettled(image: MetadataImage, settled: MetadataImage | None) -> Iterator[tuple[str, int]]:
    # Images share the objects that have not changed, so comparing identities is enough.
    old_topics = settled.topics if settled and settled.brokers == image.brokers else {}
    for name, topic in image.topics.items():
        old = old_topics.get(name)
        if old is topic:
            continue

        old_states = old.partitions if old and old.configs is topic.configs else {}
        for number, state in topic.partitions.items():
            if old_states.get(number) is not state:
                yield name, number


def part_of(image: MetadataImage, partitions: Slice) -> MetadataImage:
    """Return the image with only these partitions."""
    states: dict[str, dict[int, PartitionImage]] = {}
    for name, number in partitions:
        states.setdefault(name, {})[number] = image.topics[name].partitions[number]
    topics = {name: image.topics[name]._replace(partitions=part) for name, part in states.items()}
    return image._replace(topics=topics)
