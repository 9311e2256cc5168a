"""Delays the first rebalance of an empty group, so that more members can join it.

The group first waits for `group.initial.rebalance.delay.ms`. It repeats that wait as long as new
members keep joining (KIP-134). It then waits briefly for the clients that have sent FindCoordinator
but have not joined yet. The module `arrivals` tracks these clients.
"""

from typing import Final

from ..context import GroupContext
from .members import Members

ARRIVALS_WAIT_MS: Final = 250
"""Maximum time that the first generation waits for clients that are about to join.

Consumers that start together then need one rebalance. Kafka has `group.initial.rebalance.delay.ms`
for this purpose only, which delays a single consumer as well."""


class InitialDelay:
    """The delay of one rebalance that began in an empty group."""

    __slots__ = ("_arrivals_end_ms", "_context", "_left_ms", "has_new_member")

    def __init__(self, context: GroupContext, rebalance_timeout_ms: int) -> None:
        self._context = context
        self._left_ms = rebalance_timeout_ms - context.settings.group_initial_rebalance_delay_ms
        """Time by which the configured delay may still be extended."""
        self._arrivals_end_ms: int | None = None
        """End of the wait for expected clients; None during the configured delay."""
        self.has_new_member = False
        """A member joined during the configured delay, which extends it."""

    def extend(self) -> int:
        """Return the extension of the configured delay when its timer fires; 0 ends the delay."""
        if self._arrivals_end_ms is not None:
            return 0
        delay_ms = min(self._context.settings.group_initial_rebalance_delay_ms, self._left_ms)
        if self.has_new_member and delay_ms > 0:
            self.has_new_member = False
            self._left_ms -= delay_ms
            return delay_ms
        self._arrivals_end_ms = self._context.clock.now_ms() + ARRIVALS_WAIT_MS
        return 0

    def arrivals_wait_ms(self, group_id: str, members: Members) -> int | None:
        """Return the remaining wait for expected clients; None during the configured delay."""
        if self._arrivals_end_ms is None:
            return None
        wait_ms = self._arrivals_end_ms - self._context.clock.now_ms()
        if members.have_all_joined:
            wait_ms = min(wait_ms, self._context.arrivals.wait_ms(group_id, len(members)))
        return max(wait_ms, 0)
