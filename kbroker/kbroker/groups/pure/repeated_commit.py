"""An OffsetCommit request for the same partitions as an earlier request, with new offsets.

The broker's optimized code for repeated commits (`apis.fast_paths`) passes it to the coordinator.
"""

from typing import TYPE_CHECKING

from duolog_protocol.broker.group_messages import OffsetCommitRequest

if TYPE_CHECKING:
    from .commits import Repetition


class RepeatedCommit(OffsetCommitRequest):
    """A request for existing partitions, without metadata. Its offsets are in `repetition`."""

    repetition: Repetition
