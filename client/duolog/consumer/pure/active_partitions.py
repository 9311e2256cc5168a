"""Tells a consumer which of its partitions need attention, so that idle ones cost nothing. No I/O.

A partition is *idle* if it has nothing to return, and the fetcher has nothing to say about it: it
is paused, or a fetch session already waits for its next records. All others are *active*. Only the
fetcher makes a partition idle. A response, a seek or an error makes that partition active again,
and a change of the assignment or of the metadata does so for all of them.

It is always safe to call a partition active, because the fetcher then checks it again.
"""

from typing import Any

from duolog_protocol.types import TopicPartition

from .fetch_positions import PartitionPosition


class ActivePartitions:
    """The assigned partitions in their order, each with a flag that says whether it is active."""

    def __init__(self, assigned: dict[TopicPartition, PartitionPosition]) -> None:
        self.assigned = assigned
        self.version = 0
        """Increases with each change of the assignment."""
        self._states: list[PartitionPosition] | None = None
        self._flags = bytearray()
        """One byte for each partition, so that `find` skips thousands of idle ones at once."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy that of an unstarted consumer. By itself, `copy` cannot create a compiled object."""
        return ActivePartitions, (self.assigned,)

    def on_assignment_changed(self) -> None:
        """Record that partitions were added, removed or replaced."""
        self.version += 1
        self._states = None

    def activate_all(self) -> None:
        """Make every partition active."""
        self._flags[:] = b"\1" * len(self._flags)

    def all_states(self) -> list[PartitionPosition]:
        """Return the idle and the active partitions. The caller must not change the list."""
        if self._states is None:
            self._states = list(self.assigned.values())
            self._flags = bytearray(b"\1" * len(self._states))
            for index, state in enumerate(self._states):
                state.use_active_flag(self._flags, index)
        return self._states

    def states(self) -> list[PartitionPosition]:
        """Return the active partitions. The caller must not change the list."""
        states = self.all_states()
        if 0 not in self._flags:
            return states

        active: list[PartitionPosition] = []
        index = self._flags.find(1)
        while index >= 0:
            active.append(states[index])
            index = self._flags.find(1, index + 1)
        return active

    def next_turn(self, turn: int) -> int:
        """Return the first turn of an active partition from `turn` on, or a round later if none is.

        A turn is an index into `all_states` that wraps around.
        """
        count = max(len(self.all_states()), 1)
        start = turn % count
        index = self._flags.find(1, start)
        if index >= 0:
            return turn + index - start
        index = self._flags.find(1)
        return turn + count if index < 0 else turn + count + index - start
