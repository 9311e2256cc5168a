"""A consumer's fetch session with one broker: decides what each fetch lists. No I/O.

In a session, a request lists only the partitions whose fetch offset has changed, and a response
only those with news. This pays while most partitions are idle, so a session begins after a few
responses in which they were. It covers only that steady state. After a seek, a pause, a rebalance,
an error or a new leader, the session ends, and requests list all partitions again. The consumer
therefore never has to repair a broker's view of its partitions.

    closed -> open     a broker accepts a full request with the epoch 0
    open   -> open     a request lists new offsets of the same partitions
    open   -> closed   anything else; the next request also ends the broker's side

Source: KIP-227; Kafka `FetchSessionHandler`, which also adds and removes partitions.
"""

from typing import Final

from duolog_protocol.broker.broker_messages import FetchPartition

from .fetch_positions import PartitionPosition

NO_SESSION: Final = -1
"""The epoch of a request outside a session."""
MIN_IDLE_COUNT = 8  # mypyc would inline a `Final`, which a simulation could not replace
"""Number of idle partitions from which a session costs less than listing them. It lasts until half
of them are busy."""
MIN_QUIET_COUNT = 4
"""Number of responses with that many idle partitions that precede a session, so that a program
which keeps seeking or pausing doesn't begin one each time."""
_LAST_EPOCH: Final = 2**31 - 1

Asked = dict[PartitionPosition, tuple[int, int, FetchPartition]]
"""The partitions that a fetch reads, in order, each with its version, its offset and its entry."""


class FetchSession:
    """What one broker remembers of a consumer's fetches, on the connection for long polls."""

    def __init__(self, link: object) -> None:
        self.link = link
        self.session_id = 0
        """The id in the broker's last response. It outlasts `close`, to end the broker's side."""
        self._epoch = 0
        """The epoch of the last request."""
        self._quiet_count = 0
        self._answered_ms = 0
        """Time until which the broker would have reported the deletion of a topic."""
        self._assignment_version = 0
        self.asked: Asked = {}
        """The partitions of the open session, as the broker knows them."""

    @property
    def is_open(self) -> bool:
        """Whether the next request lists only changes."""
        return len(self.asked) > 0

    def covers(self, state: PartitionPosition) -> bool:
        """Return whether the session has followed a partition since its last seek."""
        asked = self.asked.get(state)
        return asked is not None and asked[0] == state.version

    def fits(
        self,
        wanted: list[PartitionPosition],
        active: list[PartitionPosition],
        assignment_version: int,
    ) -> bool:
        """Return whether the session still has exactly the partitions to fetch from its broker.

        `wanted` are those of the `active` partitions that the consumer would fetch there now.
        """
        if assignment_version != self._assignment_version:
            return False
        for state in wanted:
            if not self.covers(state):
                return False
        member_count = 0
        for state in active:
            if state in self.asked:
                member_count += 1
        return member_count == len(wanted)

    def next_epoch(self) -> int:
        """Return the epoch of a new request: 0 asks for a session, and a higher one is in it."""
        if self.is_open:
            self._epoch = self._epoch % _LAST_EPOCH + 1
        elif self._quiet_count >= MIN_QUIET_COUNT:
            self._epoch = 0
        else:
            self._epoch = NO_SESSION
        return self._epoch

    def must_list(self, state: PartitionPosition, position: FetchPartition) -> bool:
        """Return whether the broker lacks a partition's position, which then counts as sent."""
        if self.asked[state][2] == position:
            return False
        self.asked[state] = (state.version, state.fetch_offset, position)
        return True

    def open(self, asked: Asked, assignment_version: int) -> None:
        """Begin with the partitions of the full request that the broker has accepted."""
        self.asked = asked
        self._assignment_version = assignment_version

    def on_answered(self, session_id: int, at_ms: int, idle_count: int, behind_count: int) -> None:
        """Record a response, in which `behind_count` partitions did not get all their records."""
        self.session_id = session_id
        if session_id:
            self._answered_ms = at_ms

        # Partitions with a backlog compete for room, and only a full request sets their order.
        min_count = MIN_IDLE_COUNT // 2 if self.is_open else MIN_IDLE_COUNT
        is_quiet = idle_count >= min_count and behind_count <= 1
        is_refused = self._epoch != NO_SESSION and not session_id
        if is_quiet and not is_refused:
            self._quiet_count += 1
        else:
            self.close()

    def close(self) -> None:
        """Let requests list all partitions again. Idempotent."""
        for state in self.asked:
            state.fetched_ms = max(state.fetched_ms, self._answered_ms)
            state.set_active(True)
        self.asked = {}  # an outstanding request keeps the old object
        self._quiet_count = 0
