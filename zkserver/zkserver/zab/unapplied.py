"""Keeps in memory the records that are logged or queued for the log, until they are applied."""

from collections import deque

from .peer_events import AppendRecords


class Unapplied:
    """A queue of the records that were appended to the log but not yet applied to the tree."""

    def __init__(self) -> None:
        self._appends: deque[AppendRecords] = deque()

    def append(self, effect: AppendRecords) -> None:
        """Add the records of an append."""
        self._appends.append(effect)

    def take_up_to(self, zxid: int) -> list[bytes]:
        """Remove the records up to `zxid` from the queue, and return them."""
        appends = self._appends
        taken: list[bytes] = []
        while appends and appends[0].first_zxid <= zxid:
            append = appends.popleft()
            if append.last_zxid > zxid:
                append, rest = _split(append, zxid)
                appends.appendleft(rest)
            taken += append.records
        return taken

    def cut_after(self, zxid: int) -> None:
        """Remove the records after `zxid`, because they were truncated or not written."""
        appends = self._appends
        while appends and appends[-1].last_zxid > zxid:
            append = appends.pop()
            if append.first_zxid <= zxid:
                appends.append(_split(append, zxid)[0])


def _split(append: AppendRecords, zxid: int) -> tuple[AppendRecords, AppendRecords]:
    """Split an append in two: its records up to `zxid`, and those after it."""
    count = zxid - append.first_zxid + 1
    records = append.records
    return (
        AppendRecords(records[:count], append.first_zxid, zxid),
        AppendRecords(records[count:], zxid + 1, append.last_zxid),
    )
