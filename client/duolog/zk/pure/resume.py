"""Removes duplicate events of a persistent watch, so that it receives each event exactly once.

The module does no I/O. After a reconnect, the client gives zkserver the last zxid up to which it
has certainly received all events. The server then *replays* (sends again) all later events. The
client may have delivered some of these already, because a connection can end between two events of
one transaction. An event that is replayed for one watch can also match other watches of the
connection. Each watch has an object of the class `Position`, which removes both kinds of
duplicates:

- Normally events arrive in the order of their zxids and are delivered at once.
- During a replay (from `Position.hold` to `Position.release`) events are held. At its end they are
  sorted, and those that were delivered before are dropped.

A client with many watches registers them again in several requests, called *chunks*, and the server
replays the events of one chunk after the other. The replay for a watch's own chunk contains all of
its events. The replays for other chunks may contain some of them. A watch therefore takes the
events of each transaction from one chunk only. That is its own chunk or, if the transaction
happened after the replay of that chunk, the first chunk that contains the transaction.

One case is ambiguous: if the events received for one transaction consist of the same sequence of
events twice, the second sequence counts as a duplicate.
"""

from typing import Final, NamedTuple

Key = tuple[int, str]
"""(type, path) of an event"""

MAX_HELD_EVENTS: Final = 100_000
"""Maximum number of events held during a replay. If there are more, `overflowed` is set."""


class _Held[Event](NamedTuple):
    zxid: int
    key: Key
    event: Event
    chunk: int


class Position[Event]:
    """The events that one watch has received so far."""

    __slots__ = ("_complete_zxid", "_delivered", "_held", "_last_zxid", "overflowed")

    def __init__(self, after_zxid: int) -> None:
        self._complete_zxid = after_zxid
        """All events up to this zxid were delivered."""
        self._last_zxid = after_zxid
        """zxid of the last event delivered; never less than `_complete_zxid`."""
        self._delivered: list[Key] = []
        """Keys of the delivered events of `_last_zxid`. Only used if that is after
        `_complete_zxid`."""
        self._held: list[_Held[Event]] | None = None
        self.overflowed = False
        """Events were dropped because there were too many to hold."""

    @property
    def zxid(self) -> int:
        """zxid of the last event delivered."""
        return self._last_zxid

    def take(self, event: Event, zxid: int, key: Key, *, replaying: bool, chunk: int = 0) -> bool:
        """Process an event. Returns whether it must be delivered now.

        `replaying` means that the server is replaying events for some watch, so this one may be a
        duplicate. `chunk` is the number of the registration request that is being answered.
        """
        if self._held is not None:
            if len(self._held) < MAX_HELD_EVENTS:
                self._held.append(_Held(zxid, key, event, chunk))
            else:
                self.overflowed = True
            return False
        if zxid <= self._complete_zxid:
            return False
        if zxid == self._last_zxid:
            if replaying and key in self._delivered:
                return False
            self._delivered.append(key)
            return True
        if zxid < self._last_zxid:
            return False
        self._complete_zxid = self._last_zxid
        self._last_zxid = zxid
        self._delivered = [key]
        return True

    def take_once(self, zxid: int) -> bool:
        """Process an event of a server that repeats none. Returns whether it must be delivered.

        During a replay it is dropped, because the COMPACTED that follows covers it.
        """
        self._complete_zxid = max(self._complete_zxid, zxid - 1)
        return self._held is None

    def hold(self) -> None:
        """Start a replay: hold all events until `release`."""
        self._held = []
        self.overflowed = False

    def release(self, zxid: int, own_chunk: int = 0) -> list[Event]:
        """End a replay up to `zxid` (inclusive). Returns the events not delivered before, in order.

        `own_chunk` is the number of the request that registered this watch.
        """
        held, self._held = self._held or [], None
        held.sort(key=lambda each: each.zxid)  # stable: keeps the order within a transaction
        fresh: list[Event] = []
        first = 0
        while first < len(held):
            at_zxid = held[first].zxid
            end = first
            while end < len(held) and held[end].zxid == at_zxid:
                end += 1
            fresh += self._undelivered(at_zxid, _of_one_chunk(held[first:end], own_chunk))
            first = end
        self._complete_zxid = max(self._complete_zxid, zxid)
        if self._last_zxid <= self._complete_zxid:
            self._last_zxid = self._complete_zxid
            self._delivered = []
        return fresh

    def _undelivered(self, zxid: int, group: list[_Held[Event]]) -> list[Event]:
        if zxid <= self._complete_zxid or zxid < self._last_zxid:
            return []
        once = group[: _period([each.key for each in group])]
        if zxid > self._last_zxid:
            self._complete_zxid, self._last_zxid, self._delivered = self._last_zxid, zxid, []
        keys = [each.key for each in once]
        delivered = self._delivered
        if keys[: len(delivered)] == delivered:
            once = once[len(delivered) :]
        else:
            once = [each for each in once if each.key not in delivered]
        self._delivered = delivered + [each.key for each in once]
        return [each.event for each in once]


def _of_one_chunk[Event](group: list[_Held[Event]], own_chunk: int) -> list[_Held[Event]]:
    """Return the events of one chunk: of the watch's own one if it has any, else of the first."""
    chunks = {each.chunk for each in group}
    chosen = own_chunk if own_chunk in chunks else min(chunks)
    return [each for each in group if each.chunk == chosen]


def _period(keys: list[Key]) -> int:
    """Return the length of the shortest sequence whose repetition gives `keys`."""
    count = len(keys)
    for length in range(1, count):
        if count % length == 0 and keys == keys[:length] * (count // length):
            return length
    return count
