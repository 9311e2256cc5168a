"""Tracks the clients that have sent FindCoordinator for a group, and will probably join it.

A consumer normally joins its group within milliseconds after this request. If it joins after the
first generation has begun, it must wait until the other members send their next heartbeat, which
takes seconds. The first rebalance therefore waits a short time for these clients (see the module
`initial_delay`).

The number of consumers that are about to join can only be estimated. Some clients repeat
FindCoordinator on each of their connections, and consumers of one program may have the same client
id. So there are at least as many consumers as client ids, and at most as many as connections.
librdkafka often closes its first connection before the response, and repeats the request 50 ms
later; these two requests count as one.
"""

from collections import OrderedDict
from typing import Final

from ....coordinator.pure.timers import Clock

CLIENT_WAIT_MS: Final = 1_000
"""Maximum time from FindCoordinator to JoinGroup, for the first connection of a client id."""
CONNECTION_WAIT_MS: Final = 50
"""Maximum time for its other connections. They may belong to a consumer that has joined already."""
MAX_GROUPS: Final = 1_000
"""Maximum number of groups with expected clients. Above it, the oldest group is forgotten."""
MAX_CONNECTIONS: Final = 1_000
"""Maximum number of connections that are remembered for one group."""


class Arrivals:
    """Tracks the clients that are about to join a group."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._asked: OrderedDict[str, dict[str, tuple[str, int, bool]]] = OrderedDict()
        """For each group and connection: client id, time, and whether the request was answered."""

    def on_asked(
        self, group_id: str, connection: str, client_id: str, *, is_answered: bool = True
    ) -> None:
        """Record that a client sent FindCoordinator for this group."""
        asked = self._asked.setdefault(group_id, {})
        if is_answered and connection not in asked:
            for earlier, (its_id, _, was_answered) in asked.items():
                if its_id == client_id and not was_answered:
                    del asked[earlier]
                    break
        if len(asked) < MAX_CONNECTIONS:
            asked[connection] = client_id, self._clock.now_ms(), is_answered
        self._asked.move_to_end(group_id)
        oldest = next(iter(self._asked))
        if len(self._asked) > MAX_GROUPS or (oldest != group_id and not self.wait_ms(oldest, 0)):
            del self._asked[oldest]  # a client that only commits never begins a generation

    def wait_ms(self, group_id: str, members_count: int) -> int:
        """Return the time to wait for further clients; 0 if all expected clients have joined."""
        now_ms = self._clock.now_ms()
        asked = [
            (client_id, now_ms - asked_ms, is_answered)
            for client_id, asked_ms, is_answered in self._asked.get(group_id, {}).values()
            if now_ms - asked_ms < CLIENT_WAIT_MS
        ]
        if len(asked) <= members_count:
            return 0
        are_all_clients_there = len({client_id for client_id, _, _ in asked}) <= members_count
        are_all_clients_there &= all(is_answered for _, _, is_answered in asked)
        wait_ms = CONNECTION_WAIT_MS if are_all_clients_there else CLIENT_WAIT_MS
        return max(wait_ms - min([age_ms for _, age_ms, _ in asked]), 0)

    def clear(self, group_id: str) -> None:
        """Forget the expected clients of a group, because a generation has begun."""
        self._asked.pop(group_id, None)
