"""Normalize what a server sends, so that equal behaviour gives equal values.

zxids        replaced by their distance from the first one; 0 and negative ones stay
session ids  replaced by the client and the number of its session
times        must lie within the run and be a function of the zxid; then removed
passwords    removed, except for a password of zeros
names        children and ephemerals are sorted
"""

import time
from bisect import bisect_right, insort
from typing import Any, Final, NamedTuple

from tests.jute_support import Acl, Connected, Event, JuteError, OpResult, Stat

from .jute_client import CLOSED, Closed, Frame

DISTANCE: Final = 1_000_000
"""Start of the distances, so that they differ from all small numbers."""
MAX_SKEW_MS: Final = 1_000
"""Maximum difference between the clocks of processes on one machine."""


class Implausible(Exception):
    """A time or zxid contradicts the clock or an earlier one."""


class NormalStat(NamedTuple):
    """A Stat with distances instead of zxids, and without times."""

    czxid: int
    mzxid: int
    version: int
    cversion: int
    aversion: int
    owner: Any
    data_length: int
    num_children: int
    pzxid: int


class Normaliser:
    """Normalizes the ids and times of one server."""

    def __init__(self, base_zxid: int) -> None:
        self.base_zxid = base_zxid
        self._skipped: list[int] = []
        """Zxids that only this server has used, in order."""
        self._sessions: dict[int, str] = {0: "none"}
        self._times: dict[int, int] = {0: 0}
        """Zxid -> time of its transaction; built-in znodes have 0."""
        self._started_ms = int(time.time() * 1000) - MAX_SKEW_MS

    def name_session(self, session_id: int, name: str) -> None:
        """Set the normalized name of a session."""
        self._sessions[session_id] = name

    def zxid(self, zxid: int) -> int:
        """Return the distance of a zxid from the first one. Values up to 0 stay unchanged."""
        if zxid <= 0:
            return zxid
        return zxid - self.base_zxid + DISTANCE - bisect_right(self._skipped, zxid)

    def raw(self, distance: int) -> int:
        """Return the zxid with the given distance."""
        zxid = distance - DISTANCE + self.base_zxid
        for skipped in self._skipped:
            zxid += skipped <= zxid
        return max(0, zxid)

    def skip(self, distance: int) -> None:
        """Ignore a zxid that only this server has used, given by its distance."""
        insort(self._skipped, self.raw(distance))

    def begin_at(self, zxid: int) -> None:
        """Measure distances from this zxid."""
        self.base_zxid = zxid
        self._skipped.clear()

    def frame(self, name: str | None, frame: Frame | Connected) -> Any:
        """Normalize a frame that answers the operation `name`."""
        if isinstance(frame, Closed):
            return CLOSED
        if isinstance(frame, Event):
            return frame._replace(zxid=self.zxid(frame.zxid))
        if isinstance(frame, Connected):
            return self._connected(frame)
        values = tuple(self._value(name, each) for each in frame.values)
        return frame._replace(zxid=self.zxid(frame.zxid), values=values)

    def _connected(self, frame: Connected) -> Connected:
        if frame.password is None or len(frame.password) != 16:
            raise JuteError(f"a password of {frame.password!r}")
        is_set = any(frame.password)
        return frame._replace(
            session_id=self._sessions.get(frame.session_id, "new"),
            password="set" if is_set else "zeros",
        )

    def _value(self, name: str | None, value: Any) -> Any:
        if isinstance(value, Stat):
            return self.stat(value)
        if isinstance(value, tuple) and value and isinstance(value[0], OpResult):
            return tuple(
                each._replace(values=tuple(self._value("multi", part) for part in each.values))
                for each in value
            )
        if isinstance(value, tuple) and value and isinstance(value[0], Acl):
            return tuple(sorted(value, key=str))
        if isinstance(value, tuple):
            return tuple(sorted(value))
        return value

    def stat(self, stat: Stat) -> NormalStat:
        """Normalize a Stat. Raises Implausible."""
        self._check_time(stat.czxid, stat.ctime)
        self._check_time(stat.mzxid, stat.mtime)
        owner = stat.ephemeral_owner
        return NormalStat(
            self.zxid(stat.czxid),
            self.zxid(stat.mzxid),
            stat.version,
            stat.cversion,
            stat.aversion,
            self._sessions.get(owner, owner),
            stat.data_length,
            stat.num_children,
            self.zxid(stat.pzxid),
        )

    def _check_time(self, zxid: int, time_ms: int) -> None:
        known = self._times.get(zxid)
        if known is None:
            if not self._started_ms <= time_ms <= int(time.time() * 1000) + MAX_SKEW_MS:
                raise Implausible(
                    f"zxid {zxid:#x} has the time {time_ms}, which is outside this run"
                )
            self._times[zxid] = time_ms
        elif known != time_ms:
            raise Implausible(f"zxid {zxid:#x} has the times {known} and {time_ms}")
