"""Caches decoded OffsetCommit requests for the fast path, one for each set of partitions.

A consumer commits a few sets of partitions again and again. The fast path is the optimized code for
such repeated requests. It puts the new offsets into the cached request for the set, and passes that
request to the handler. This applies only if all the partitions exist and no offset has a metadata
string.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.group_messages import OffsetCommitPartition

from ...groups.pure.commits import Repetition
from ...groups.pure.repeated_commit import RepeatedCommit
from ...network.fast_paths import FallBack

if TYPE_CHECKING:
    from duolog_protocol.broker.group_messages import OffsetCommitRequest

    from ...metadata.metadata_image import MetadataImage

MAX_PARTITIONS: Final = 256
"""Maximum number of partitions in all sets of one fast path; each takes up to 2 KB."""


class PartitionSet:
    """The request for one list of partitions."""

    def __init__(self, message: RepeatedCommit) -> None:
        self._message = message
        self._repetition = message.repetition = Repetition()
        self.success = b""
        """A part of the response without errors, if the protocol encodes it in advance."""

    def with_positions(self, positions: Sequence[bytes]) -> RepeatedCommit:
        """Return the request with new offsets, each as a `commits.POSITION`."""
        self._repetition.positions = positions
        return self._message


class PartitionSets:
    """The sets that one member commits in one generation."""

    def __init__(self, first: OffsetCommitRequest, image: MetadataImage) -> None:
        self._first = first._replace(partitions=())
        self._image = image
        self.known: dict[Any, PartitionSet] = {}
        """By a key that the protocol derives from the partitions."""
        self._partitions_count = 0

    def add(self, key: object, names: list[tuple[str, int]]) -> PartitionSet:
        """Remember a new set; it replaces all others if there is no room. Raises FallBack."""
        if not 0 < len(names) <= MAX_PARTITIONS:
            raise FallBack
        partitions: list[OffsetCommitPartition] = []
        for topic, number in names:
            if self._image.partition(topic, number) is None:
                raise FallBack  # the handler would commit only the other offsets
            partitions.append(OffsetCommitPartition(topic, number, -1, -1, ""))
        if self._partitions_count + len(names) > MAX_PARTITIONS:
            self.known, self._partitions_count = {}, 0
        self._partitions_count += len(names)
        message = RepeatedCommit(*self._first._replace(partitions=tuple(partitions)))
        found = self.known[key] = PartitionSet(message)
        return found
