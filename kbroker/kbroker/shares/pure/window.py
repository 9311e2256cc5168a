"""The delivery state of the records that a share group has in flight in one partition.

Each row below is a change of a record's state, followed by its cause:

    AVAILABLE -> ACQUIRED    a member fetches the record; its delivery count grows
    ACQUIRED  -> DONE        the member accepts or rejects it
    ACQUIRED  -> AVAILABLE   the member releases it, its session ends, or the lock expires
    ACQUIRED  -> DONE        as in the row above, but the delivery count has reached its limit
    AVAILABLE -> DONE        the offset has no record for consumers, or the log has deleted it

All offsets below `start_offset` are done. Neighbouring offsets in the same state share one range,
so no operation has a cost per record. The attribute `version` grows when the state must be stored
again. The caller then stores the result of the method `snapshot`.

Source: KIP-932, KIP-1206 (record limit), KIP-1222 (renew), Kafka `SharePartition`.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from duolog_protocol.broker.share_messages import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    RENEW,
    AcknowledgementBatch,
    AcquiredRecords,
    ShareProgress,
    StoredRange,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError
from duolog_protocol.tuples import NamedTuple

MAX_EXCESS: Final = 10_000
"""Maximum number of offsets by which a large batch extends the window beyond its limit. It limits
the size of a snapshot."""
WHOLE_BATCHES: Final = 1 << 62
"""The room of a fetch that acquires complete batches."""
_EVENTS: Final = {
    GAP: "gap",
    ACCEPT: "accept",
    RELEASE: "release",
    REJECT: "reject",
    RENEW: "renew",
}
_start_of: Final = attrgetter("start")


class WindowLimits(NamedTuple):
    """The settings of a group that apply to its records."""

    lock_duration_ms: int
    delivery_limit: int
    max_locks: int
    """Maximum distance between the first unfinished offset and the next new one."""


class Range:
    """The offsets [start, end), which have the same state."""

    __slots__ = ("deadline_ms", "delivery_count", "end", "is_done", "owner", "start")

    def __init__(self, start: int, end: int, delivery_count: int, is_done: bool) -> None:
        self.start = start
        self.end = end
        self.delivery_count = delivery_count
        self.is_done = is_done
        self.owner: str | None = None
        """The member that has acquired the records."""
        self.deadline_ms = 0

    @property
    def is_available(self) -> bool:
        """Whether a member can acquire the records."""
        return self.owner is None and not self.is_done


class Window:
    """The state of the offsets [start_offset, end_offset). Later offsets were never delivered."""

    def __init__(self, progress: ShareProgress, limits: WindowLimits, events: Counter[str]) -> None:
        """`events` counts records by what happened to them."""
        self.limits = limits
        self.start_offset = self.end_offset = progress.start_offset
        self.version = 0
        """Grows with each change of `snapshot`."""
        self._events = events
        self._ranges: list[Range] = []
        for length, delivery_count, is_done in progress.ranges:
            self._extend(self.end_offset + length, delivery_count, is_done)

    def snapshot(self) -> ShareProgress:
        """Return the state without its locks. A delivery counts once it has ended."""
        states = groupby(
            self._ranges, lambda x: (x.delivery_count - (x.owner is not None), x.is_done)
        )
        ranges = [
            StoredRange(sum([each.end - each.start for each in same]), *state)
            for state, same in states
        ]
        if ranges and ranges[-1][1:] == (0, False):
            ranges.pop()
        return ShareProgress(self.start_offset, tuple(ranges))

    @property
    def locked_count(self) -> int:
        """Number of offsets that members have acquired."""
        return sum([each.end - each.start for each in self._ranges if each.owner is not None])

    # ---- fetches -------------------------------------------------------------------------------

    def next_available(self, offset: int = 0) -> tuple[int, int] | None:
        """Return the first range from `offset` on that a member may acquire; None if it is full."""
        for each in self._ranges:
            if each.owner is None and not each.is_done and each.end > offset:
                return max(each.start, offset), each.end
        start, end = max(self.end_offset, offset), self.start_offset + self.limits.max_locks
        return (start, end) if start < end else None

    def skip(self, start: int, end: int) -> None:
        """Finish the available offsets in [start, end), which have no records for consumers."""
        if start >= end or end <= self.start_offset:
            return
        self._extend(end)
        for each in self._cut(start, end):
            if each.is_available:
                self._finish(each)
        self._tidy()

    def acquire(
        self, member_id: str, start: int, end: int, room: int, now_ms: int, *, is_first: bool
    ) -> tuple[list[AcquiredRecords], bool]:
        """Lock up to `room` available offsets in [start, end), which is the end of a batch.

        The last attempt delivers a record alone, so that a record which crashes its consumers
        takes no others to the limit. `is_first` is false if the response has records
        already. Returns the ranges, and whether the response may get further ones.
        """
        duration_ms, limit, max_locks = self.limits
        known_end = self.end_offset
        excess = MAX_EXCESS if room > WHOLE_BATCHES // 2 else 0
        self._extend(min(end, self.start_offset + max_locks + excess))
        acquired: list[AcquiredRecords] = []
        for each in self._cut(start, end):
            if not each.is_available:
                continue
            is_alone = limit > 2 and each.delivery_count >= limit - 1
            if is_alone and (acquired or not is_first):
                room = 0
            if not room:
                break
            self._split(min(each.start + (1 if is_alone else room), each.end))
            each.owner, each.deadline_ms = member_id, now_ms + duration_ms
            each.delivery_count += 1
            acquired.append(AcquiredRecords(each.start, each.end - 1, each.delivery_count))
            room = 0 if is_alone else room - (each.end - each.start)
            self._events["acquire"] += each.end - each.start
        if self.end_offset > known_end and self._ranges[-1].is_available:
            self.end_offset = self._ranges.pop().start
        return acquired, room > 0 and end <= self.end_offset

    # ---- acknowledgements ----------------------------------------------------------------------

    def acknowledge(
        self, member_id: str, batches: Sequence[AcknowledgementBatch], now_ms: int
    ) -> None:
        """Apply batches that `check_batches` has accepted. Raises BrokerError and applies none."""
        if self._ranges and batches[-1].last_offset >= self.end_offset:
            raise InvalidRequestError(
                f"cannot acknowledge offset {batches[-1].last_offset}, because it has not been "
                "delivered yet"
            )
        runs: list[tuple[int, int, int]] = []
        previous_end = 0
        for start, end, kind in _runs(batches):
            if end <= self.start_offset:
                continue
            runs.append((start, end, kind))
            owners = {each.owner for each in self._overlapping(start, end)}
            if owners != {member_id} or start < previous_end:
                raise BrokerError(
                    f"the member does not hold a lock on every offset from {start} to {end - 1}: "
                    "acknowledge or renew each record once, before its lock expires",
                    KafkaErrorCode.INVALID_RECORD_STATE,
                )
            previous_end = start if kind == RENEW else end
        for start, end, kind in runs:
            for each in self._cut(start, end):
                self._events[_EVENTS[kind]] += each.end - each.start
                if kind == RENEW:
                    each.deadline_ms = now_ms + self.limits.lock_duration_ms
                elif kind == RELEASE:
                    self._release(each)
                else:
                    self._finish(each)
        self._tidy()

    def release_all(self, member_id: str) -> None:
        """Release the records of a member whose session has ended."""
        self._unlock([each for each in self._ranges if each.owner == member_id], "release")

    def deadline_ms(self) -> int | None:
        """Return the time at which the next lock expires."""
        return min([x.deadline_ms for x in self._ranges if x.owner is not None], default=None)

    def expire(self, now_ms: int) -> None:
        """Release the records whose locks have expired."""
        expired = [x for x in self._ranges if x.owner is not None and x.deadline_ms <= now_ms]
        self._unlock(expired, "expire")

    def age(self, by_ms: int, now_ms: int) -> None:
        """Make the locks older, and release the records whose locks have then expired."""
        for each in self._ranges:
            if each.owner is not None:
                each.deadline_ms -= by_ms
        self.expire(now_ms)

    # ---- ranges --------------------------------------------------------------------------------

    def _unlock(self, ranges: Iterable[Range], event: str) -> None:
        for each in ranges:
            self._events[event] += each.end - each.start
            self._release(each)
        self._tidy()

    def _release(self, each: Range) -> None:
        each.owner = None
        self.version += 1
        if each.delivery_count >= self.limits.delivery_limit:
            self._events["exhaust"] += each.end - each.start
            self._finish(each)

    def _finish(self, each: Range) -> None:
        each.owner, each.is_done, each.delivery_count = None, True, 0
        self.version += 1

    def _extend(self, end: int, delivery_count: int = 0, is_done: bool = False) -> None:
        if end > self.end_offset:
            self._ranges.append(Range(self.end_offset, end, delivery_count, is_done))
            self.end_offset = end

    def _split(self, offset: int) -> int:
        """Let a range begin at `offset` if it is in the window. Returns the index of that range."""
        ranges = self._ranges
        if offset >= self.end_offset:
            return len(ranges)
        at = max(bisect_right(ranges, offset, key=_start_of) - 1, 0)
        if offset <= self.start_offset or ranges[at].start == offset:
            return at
        first = ranges[at]
        second = Range(offset, first.end, first.delivery_count, first.is_done)
        second.owner, second.deadline_ms, first.end = first.owner, first.deadline_ms, offset
        ranges.insert(at + 1, second)
        return at + 1

    def _cut(self, start: int, end: int) -> list[Range]:
        """Return the ranges that cover exactly the part of [start, end) in the window."""
        first = self._split(start)
        return self._ranges[first : self._split(end)]

    def _overlapping(self, start: int, end: int) -> list[Range]:
        ranges = self._ranges
        first = max(bisect_right(ranges, start, key=_start_of) - 1, 0)
        return ranges[first : bisect_right(ranges, end - 1, key=_start_of)]

    def _tidy(self) -> None:
        """Join equal neighbours without locks, and move the start past the finished offsets."""
        kept: list[Range] = []
        for each in self._ranges:
            if not kept:
                if each.is_done:
                    self.start_offset = each.end
                    continue
            elif (
                each.owner is None
                and (last := kept[-1]).owner is None
                and last.is_done == each.is_done
                and last.delivery_count == each.delivery_count
            ):
                last.end = each.end
                continue
            kept.append(each)
        self._ranges = kept


def check_batches(batches: Iterable[AcknowledgementBatch], *, may_renew: bool) -> None:
    """Raise InvalidRequestError unless the batches are in order and have valid types."""
    previous, highest = -1, RENEW if may_renew else REJECT
    for first, last, types in batches:
        if not previous <= first <= last:
            raise InvalidRequestError(f"acknowledged offsets {first} to {last} are not ascending")
        if len(types) not in {1, last - first + 1}:
            raise InvalidRequestError(
                f"offsets {first} to {last} have {len(types)} acknowledge types; send either one "
                "type, or one per offset"
            )
        if min(types) < GAP or max(types) > highest:
            raise InvalidRequestError(f"acknowledge types must be between {GAP} and {highest}")
        previous = last


def _runs(batches: Iterable[AcknowledgementBatch]) -> Iterator[tuple[int, int, int]]:
    """Yield start, end and type of the ranges with one type."""
    for start, last, types in batches:
        if len(types) == 1:
            yield start, last + 1, types[0]
            continue
        end = start
        for kind, same in groupby(types):
            first, end = end, end + len(list(same))
            yield first, end, kind
