"""Quotas: the limits of a subtree and its current usage.

A quota on `/a` is the znode `/zookeeper/quota/a/zookeeper_limits`, written by a client. The server
keeps the usage of the subtree in `/zookeeper/quota/a/zookeeper_stats`. This module owns the text
format of both znodes and the arithmetic; the znodes belong to the tree. Source: ZooKeeper `Quotas`,
`StatsTrack`, `DataTree.updateQuotaStat`.

`ReplicatedState.apply` updates the usage, so it depends only on the log and is equal on all
servers; in ZooKeeper each server counts for itself. If several quotas cover a path, the deepest one
applies. Soft limits have no effect (ZooKeeper only logs them). A hard limit rejects the write if
the server enforces quotas.
"""

import re
from typing import Final

from duolog_protocol.tuples import NamedTuple
from duolog_protocol.zk.paths import parent_of

from .datatree import DataTree, Node

QUOTA_ROOT: Final = "/zookeeper/quota"
_LIMITS: Final = "/zookeeper_limits"
_STATS: Final = "/zookeeper_stats"
_UNLIMITED: Final = -1
_INT64_LAST: Final = (1 << 63) - 1
_MAX_TEXT_BYTES: Final = 1024
_PAIRS: Final = re.compile(r"(?:^|[,;=])[ ]*([A-Za-z]+)=(-?[0-9]{1,19})(?=[,;=]|$)")


class Limits(NamedTuple):
    """The limits of one quota; -1 means unlimited."""

    nodes: int = _UNLIMITED
    data_bytes: int = _UNLIMITED
    nodes_hard: int = _UNLIMITED
    bytes_hard: int = _UNLIMITED


class Usage(NamedTuple):
    """Number of znodes in a subtree, including its root, and the total bytes of their data."""

    nodes: int
    data_bytes: int


def quota_problem(subject: str, limits: Limits, used: Usage, more: Usage) -> str | None:
    """Return why a subtree with usage `used` cannot grow by `more`, or None if it can."""
    nodes, data_bytes = used.nodes + more.nodes, used.data_bytes + more.data_bytes
    if more.nodes and limits.nodes_hard > _UNLIMITED and nodes > limits.nodes_hard:
        return f"{subject} has a quota of {limits.nodes_hard} znodes"
    if more.data_bytes and limits.bytes_hard > _UNLIMITED and data_bytes > limits.bytes_hard:
        return f"{subject} has a quota of {limits.bytes_hard} bytes of data"
    return None


def parse_limits(data: bytes | None) -> Limits:
    """Parse the text of a limits znode. A missing or malformed limit means unlimited."""
    found = _numbers(data)
    return Limits(
        found.get("count", _UNLIMITED),
        found.get("bytes", _UNLIMITED),
        found.get("countHardLimit", _UNLIMITED),
        found.get("byteHardLimit", _UNLIMITED),
    )


def _numbers(data: bytes | None) -> dict[str, int]:
    """Parse `name=number` pairs. Clients write this text, so anything malformed is ignored."""
    text = (data or b"")[:_MAX_TEXT_BYTES].decode("utf-8", "replace")
    return {
        name: max(_UNLIMITED, min(int(number), _INT64_LAST))
        for name, number in _PAIRS.findall(text)
    }


def _usage_text(usage: Usage) -> bytes:
    return f"count={usage.nodes},bytes={usage.data_bytes}".encode()


class Quotas:
    """All quotas of one tree. Built from the tree; build it again after loading a snapshot."""

    def __init__(self, tree: DataTree) -> None:
        self._tree = tree
        self.limited: set[str] = set()
        """Paths that have a quota. If there are none, writes skip all quota work."""
        for path in tree.nodes:
            subject = _subject(path, _LIMITS)
            if subject is not None:
                self.limited.add(subject)

    def covering(self, path: str) -> str | None:
        """Return the deepest path with a quota at or above `path`; never the root."""
        limited = self.limited
        while path != "/":
            if path in limited:
                return path
            path = parent_of(path)
        return None

    def limits(self, subject: str) -> Limits:
        """Return the limits of the quota on a path; unlimited if it has none."""
        node = self._tree.nodes.get(QUOTA_ROOT + subject + _LIMITS)
        return Limits() if node is None else parse_limits(node.data)

    def usage(self, subject: str) -> Usage | None:
        """Return the usage of the subtree under a quota, or None without a stats znode."""
        node = self._tree.nodes.get(QUOTA_ROOT + subject + _STATS)
        return None if node is None else _usage_of(node)

    def on_created(self, node: Node) -> None:
        """Register a new quota znode, or add a new node to the usage of the quota covering it."""
        path = node.path
        if path.startswith(QUOTA_ROOT):
            subject = _subject(path, _LIMITS)
            if subject is not None:
                self.limited.add(subject)
            subject = _subject(path, _STATS)
            if subject is not None:
                self._tree.set_usage(node, _usage_text(self._count(subject)))
        self._add(path, 1, _size(node))

    def on_deleted(self, node: Node) -> None:
        """Remove a deleted node from the usage, or unregister a deleted quota."""
        subject = _subject(node.path, _LIMITS)
        if subject is not None:
            self.limited.discard(subject)
        self._add(node.path, -1, -_size(node))

    def on_changed(self, path: str, more_bytes: int) -> None:
        """Add `more_bytes` of data at `path` to the usage; negative if the data shrank."""
        self._add(path, 0, more_bytes)

    def _add(self, path: str, count: int, data_bytes: int) -> None:
        if not self.limited:
            return
        subject = self.covering(path)
        if subject is None:
            return
        node = self._tree.nodes.get(QUOTA_ROOT + subject + _STATS)
        if node is not None:
            used = _usage_of(node)
            usage = Usage(used.nodes + count, used.data_bytes + data_bytes)
            self._tree.set_usage(node, _usage_text(usage))

    def _count(self, subject: str) -> Usage:
        nodes = self._tree.nodes
        count = data_bytes = 0
        waiting = [subject] if subject in nodes else []
        while waiting:
            node = nodes[waiting.pop()]
            count += 1
            data_bytes += _size(node)
            waiting += node.children or ()
        return Usage(count, data_bytes)


def is_usage_path(path: str) -> bool:
    """Return whether `path` is the usage znode of a quota."""
    return _subject(path, _STATS) is not None


def subject_of(path: str) -> str | None:
    """Return the path whose limits or usage the znode `path` has, or None for any other znode."""
    return _subject(path, _LIMITS) or _subject(path, _STATS)


def _subject(path: str, suffix: str) -> str | None:
    """Return the path whose quota znode `path` is, or None for any other znode."""
    if path.startswith(QUOTA_ROOT + "/") and path.endswith(suffix):
        return path[len(QUOTA_ROOT) : -len(suffix)] or None
    return None


def _usage_of(node: Node) -> Usage:
    found = _numbers(node.data)
    return Usage(found.get("count", 0), found.get("bytes", 0))


def _size(node: Node) -> int:
    return len(node.data) if node.data is not None else 0
