"""Decides whether a set of servers is a quorum, and finds the last zxid a quorum acknowledged.

Source: ZooKeeper `QuorumMaj`, and `SyncedLearnerTracker` for the two configurations of a
reconfiguration.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

_MAX_CONFIGURATIONS: Final = 2


class Quorums:
    """The majority rule for one configuration, or for an old and a new one together."""

    def __init__(self, *configurations: frozenset[int]) -> None:
        """Each argument is a set of voter ids: one set, or two during a reconfiguration."""
        assert 1 <= len(configurations) <= _MAX_CONFIGURATIONS, configurations
        assert all(configurations), f"a configuration has no voters: {configurations}"
        self._configurations = configurations
        self.voters: frozenset[int] = frozenset().union(*configurations)
        """Voters of all configurations."""

    def has_quorum(self, server_ids: AbstractSet[int]) -> bool:
        """Return whether these servers include a majority of each configuration's voters."""
        return all(2 * len(voters & server_ids) > len(voters) for voters in self._configurations)

    def committed_zxid(self, durable: Mapping[int, int]) -> int:
        """Return the highest zxid that a quorum has on disk. Servers not in `durable` count as 0.

        The result is valid only within the current leader's epoch. Records of older epochs are
        committed when a quorum adopts the leader's history, not by counting.
        """
        return min(_durable_on_majority(voters, durable) for voters in self._configurations)


def _durable_on_majority(voters: frozenset[int], durable: Mapping[int, int]) -> int:
    """Return the highest zxid that is durable on more than half of the voters."""
    descending = sorted((durable.get(server_id, 0) for server_id in voters), reverse=True)
    return descending[len(voters) // 2]
