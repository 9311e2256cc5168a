"""Limits the memory for incoming requests, and decides which connection may read next. No I/O.

Slow requests get memory while at most three quarters of the budget are used. The last quarter is a
reserve for quick requests, which release their memory soon. Within each kind, the oldest request
goes first.

Two requests may exceed the budget, so that partly received requests cannot deadlock: the quick
request that got memory last, and the *finisher*, which was the oldest of all waiting requests. The
finisher's bytes do not count against the others. The total stays below the limit plus two requests.

Source: Kafka `SimpleMemoryPool` (KIP-72), which allocates a whole request at once.
"""

from collections.abc import Hashable

from duolog_protocol.tuples import NamedTuple


class Turn(NamedTuple):
    """A request's priority among those that wait for memory: quick before slow, then by age."""

    is_slow: bool
    ticket: int
    """Numbers the requests in the order of their arrival."""


class ByteBudget[K: Hashable]:
    """Tracks the request memory of each holder (a connection), and who waits for more."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.is_tight = False
        """Whether more than half of the budget is used."""
        self.held: dict[K, int] = {}
        self.waiting: dict[K, Turn] = {}
        self._last_quick: Turn | None = None
        self._finisher: K | None = None
        self._finisher_ticket = -1

    def hold(self, holder: K, size_bytes: int) -> None:
        """Set how much memory a connection holds: more after `ask` succeeds, or less to free it."""
        assert size_bytes >= 0, size_bytes
        self.used_bytes += size_bytes - self.held.pop(holder, 0)
        if size_bytes:
            self.held[holder] = size_bytes
        elif holder == self._finisher:
            self._finisher = None
        self.is_tight = 2 * self.used_bytes > self.limit_bytes

    def ask(self, holder: K, turn: Turn) -> bool:
        """Return whether a request may take more memory. If not, its connection must wait."""
        if holder == self._finisher and turn.ticket != self._finisher_ticket:
            self.withdraw(holder)
            return False  # it asks again when it has given the memory of that request back

        self.waiting[holder] = turn
        may_exceed = turn == self._last_quick or turn.ticket == self._finisher_ticket
        if not may_exceed:
            if holder != self.next_holder():
                return False
            if not self._has_room(turn):
                self._finisher = holder
                self._finisher_ticket = turn.ticket
            elif not turn.is_slow:
                self._last_quick = turn
        del self.waiting[holder]
        return True

    def withdraw(self, holder: K) -> None:
        """Remove a connection from the queue for memory, if it is queued."""
        self.waiting.pop(holder, None)

    def next_holder(self) -> K | None:
        """Return the waiting connection that may take memory now; None if there is none."""
        waiting = self.waiting
        if not waiting:
            return None
        first = min(waiting, key=waiting.__getitem__)
        if self._has_room(waiting[first]):
            return first
        if self._finisher is None:
            return min(waiting, key=lambda holder: waiting[holder].ticket)
        return None

    def _has_room(self, turn: Turn) -> bool:
        used_bytes = self.used_bytes
        if self._finisher is not None:
            used_bytes -= self.held.get(self._finisher, 0)
        reserve_bytes = self.limit_bytes // 4 if turn.is_slow else 0
        return used_bytes + reserve_bytes <= self.limit_bytes
