"""Remembers which snapshots are valid, so that a leader can send them without reading them first.

A snapshot counts as valid after the server has read it completely: at the start, after writing it,
or after receiving it. When a leader sends a snapshot to a follower or observer, the leader checks
each chunk again, and the receiver checks the whole snapshot. A snapshot that turns out to be
damaged is not sent again. Use this object only on the thread for disk operations.
"""

from collections.abc import Iterable


class VerifiedSnapshots:
    """The valid snapshots of one data directory."""

    def __init__(self, zxid: int) -> None:
        """`zxid`: the snapshot from which the server has recovered; 0 if there is none."""
        self._newest_zxid = zxid
        """Newest valid snapshot. Newer files are incomplete or damaged."""
        self._damaged: set[int] = set()

    def add(self, zxid: int) -> None:
        """Record that the server has read this snapshot completely and found it valid."""
        self._newest_zxid = max(self._newest_zxid, zxid)
        self._damaged.discard(zxid)

    def damaged(self, zxid: int) -> None:
        """Record that a part of this snapshot is damaged or unreadable."""
        self._damaged.add(zxid)

    def truncate_to(self, zxid: int) -> None:
        """Forget the snapshots after `zxid`, because the log was truncated to `zxid`."""
        self._newest_zxid = min(self._newest_zxid, zxid)

    def newest_of(self, zxids: Iterable[int]) -> int:
        """Return the newest valid snapshot among `zxids`, 0 if there is none."""
        newest, damaged = self._newest_zxid, self._damaged
        return max((each for each in zxids if each <= newest and each not in damaged), default=0)
