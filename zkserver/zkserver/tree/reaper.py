"""Finds empty containers and expired TTL nodes.

A container expires when its last child is deleted, or after some minutes if it never had a child. A
TTL node expires when it has no children and was not changed for its time to live. The deletion is
an ordinary transaction. The age of a node is the leader's wall clock time minus the node's `mtime`,
which an earlier leader's clock may have set. Source: ZooKeeper `ContainerManager`.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from .datatree import CONTAINER_TTL, DataTree, Node

MAX_EXAMINED_PER_STEP: Final = 10_000
"""Maximum number of nodes examined in one step, so that requests are not delayed."""
_NEXT_SLICE_MS: Final = 10


class Reaper:
    """Scans the tree's `reapable` nodes in slices."""

    def __init__(self, *, interval_ms: int, max_deletions: int, never_used_ms: int) -> None:
        self._interval_ms = interval_ms
        self._max_deletions = max_deletions
        self._never_used_ms = never_used_ms
        self._next_scan_ms: int | None = None
        """Time of the next scan (ms, monotonic); None if there are no nodes to scan."""
        self._unscanned: deque[str] = deque()
        """Paths that the current scan has not examined yet."""
        self._deletions_left = 0
        """Number of deletions that the current scan may still make."""

    def deadline_ms(self, tree: DataTree, now_ms: int) -> int | None:
        """Return when `take` must be called next."""
        if not tree.reapable:
            self._next_scan_ms = None
        elif self._next_scan_ms is None:
            self._next_scan_ms = now_ms + self._interval_ms
        return self._next_scan_ms

    def take(self, tree: DataTree, now_ms: int, wall_ms: int) -> Iterator[str]:
        """Yield the paths of expired nodes. Each call examines one slice, if it is time for it."""
        if self._next_scan_ms is None or now_ms < self._next_scan_ms:
            return
        waiting = self._unscanned
        if not waiting:
            waiting.extend(tree.reapable)
            self._deletions_left = self._max_deletions
        for _ in range(min(len(waiting), MAX_EXAMINED_PER_STEP)):
            path = waiting.popleft()
            node = tree.reapable.get(path)
            if node is not None and self._deletions_left and self._is_expired(node, wall_ms):
                self._deletions_left -= 1
                yield path
        if not self._deletions_left:
            waiting.clear()
        delay_ms = _NEXT_SLICE_MS if waiting else self._interval_ms
        self._next_scan_ms = now_ms + delay_ms

    def _is_expired(self, node: Node, wall_ms: int) -> bool:
        if node.children:
            return False
        age_ms = wall_ms - node.mtime
        if node.ttl_ms != CONTAINER_TTL:
            return age_ms > node.ttl_ms
        return node.creates != 0 or 0 < self._never_used_ms < age_ms
