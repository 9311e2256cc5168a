"""Read-only access to sessions, ephemerals and watches, for four-letter words and HTTP commands.

Every list has a limit, and iteration stops when it is reached. Unlimited lists made ZooKeeper
servers unavailable (CVE-2017-5637).
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from ..tree.session_tracker import Session
from ..tree.state import ReplicatedState
from .tally import Tally
from .watches import Watches

if TYPE_CHECKING:
    from .core import ZkCore


class Listing[K, V](NamedTuple):
    """Groups of values, up to a limit."""

    groups: list[tuple[K, list[V]]]
    complete: bool
    """Whether nothing was left out."""


class WatchSummary(NamedTuple):
    """Number of watches."""

    connections: int
    paths: int
    """Number of watched paths; a path counts once for each kind of watch on it."""
    watches: int


def inspect_core(core: ZkCore) -> CoreInspection:
    """Return access to the current state of a core."""
    return CoreInspection(core.state, core._watches, core._credentials.failed_count)


class CoreInspection:
    """The current state of one core. Do not keep it: the core may replace `state`."""

    def __init__(
        self, state: ReplicatedState, watches: Watches, auth_failed_count: int = 0
    ) -> None:
        self._state = state
        self._watches = watches
        self.auth_failed_count = auth_failed_count
        """Number of credentials that failed verification since the start."""

    def session_deadlines(self, limit: int) -> Listing[int, int]:
        """Session ids by the time at which they expire if the client stays silent (ms,
        monotonic)."""
        buckets: dict[int, list[int]] = {}
        sessions = self._state.sessions
        for session, _ in zip(sessions.values(), range(limit), strict=False):
            buckets.setdefault(session.bucket_ms, []).append(session.session_id)
        return Listing(sorted(buckets.items()), len(sessions) <= limit)

    def ephemerals(self, limit: int) -> Listing[int, str]:
        """Paths of ephemeral nodes, by session id."""
        return bounded(
            (
                (session.session_id, session.ephemerals)
                for session in self._state.sessions.values()
                if session.ephemerals
            ),
            limit,
        )

    def watches_by_session(self, limit: int) -> Listing[int, str]:
        """Watched paths, by session id. A path with several kinds of watch is listed once."""
        return bounded(
            (
                (session.session_id, dict.fromkeys(path for _, path in watched))
                for session, watched in self._watchers()
            ),
            limit,
        )

    def watches_by_path(self, limit: int) -> Listing[str, int]:
        """Ids of the watching sessions, by path."""
        return bounded(
            (
                (path, (c.session.session_id for c in watchers if c.session is not None))
                for path, watchers in self._watches.by_path()
            ),
            limit,
        )

    def watch_summary(self) -> WatchSummary:
        """Number of watches, all kinds together."""
        connections = sum(1 for _ in self._watchers())
        return WatchSummary(connections, self._watches.path_count, self._watches.count)

    @property
    def notified_counts(self) -> dict[int, Tally]:
        """Number of connections notified per event, by event type."""
        return self._watches.notified_counts

    def _watchers(self) -> Iterator[tuple[Session, Iterable[tuple[int, str]]]]:
        for session in self._state.sessions.values():
            connection = session.connection
            if connection is not None and connection.watched:
                yield session, connection.watched


def bounded[K, V](groups: Iterable[tuple[K, Iterable[V]]], limit: int) -> Listing[K, V]:
    """Return the first groups, with at most `limit` values in total. The last group may be
    incomplete."""
    taken: list[tuple[K, list[V]]] = []
    left = limit
    for key, values in groups:
        if left == 0:
            return Listing(taken, False)
        kept: list[V] = []
        for value in values:
            if left == 0:
                taken.append((key, kept))
                return Listing(taken, False)
            kept.append(value)
            left -= 1
        taken.append((key, kept))
    return Listing(taken, True)
