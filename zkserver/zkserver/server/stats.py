"""Statistics for operators: requests, latencies and disk times.

Counters are updated in batches: once per read of a socket, or per append to the log. Averages and
quantiles are calculated on request. The names are those of ZooKeeper's `ServerStats`,
`ServerMetrics` and `ServerCnxn`.

The latency of a request is the time from the read that contained it until its reply is written, in
ms.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from operator import add
from typing import Final

from duolog_protocol.tuples import NamedTuple

from ..requests.connection import Connection
from ..requests.events import Request
from ..requests.tally import Tally

WINDOW: Final = 1024
"""Number of recent batches that quantiles are calculated from."""
QUANTILES: Final = (0.5, 0.95, 0.99, 0.999)
NO_OPERATION: Final = 0
"""`last_operation` of a connection without requests since the last reset."""


class Summary(Tally):
    """A tally that also provides quantiles of the most recent values."""

    __slots__ = ("_window",)

    def __init__(self) -> None:
        super().__init__()
        self._window: deque[tuple[int, int]] = deque(maxlen=WINDOW)
        """The most recent batches as (value, times)."""

    def add(self, value: int, times: int = 1) -> None:
        """Add `value` `times` times."""
        # Repeats the code of Tally.add to avoid a second call.
        self.max = max(self.max, value)
        if value < self.min or self.count == 0:
            self.min = value
        self.count += times
        self.total += value * times
        self._window.append((value, times))

    def add_all(self, values: Sequence[int]) -> None:
        """Add several values, at least one."""
        self.max = max(self.max, *values)
        self.min = min(values) if self.count == 0 else min(self.min, *values)
        self.count += len(values)
        self.total += sum(values)
        self._window.extend([(value, 1) for value in values[-WINDOW:]])

    def quantiles(self) -> Mapping[float, int]:
        """Return the quantiles of the most recent batches, weighted by `times`. All are 0 if there
        are none."""
        ordered = sorted(self._window)
        total = sum(times for _, times in ordered)
        found = dict.fromkeys(QUANTILES, 0)
        below, waiting = 0, list(QUANTILES)
        for value, times in ordered:
            below += times
            while waiting and below >= waiting[0] * total:
                found[waiting.pop(0)] = value
        return found

    def clear(self) -> None:
        """Reset to the initial state."""
        super().clear()
        self._window.clear()


class ServerStats:
    """Statistics of the server. The four-letter word `srst` resets them."""

    def __init__(self) -> None:
        self.packets_received = 0
        self.packets_sent = 0
        """Number of replies and watch events."""
        self.read_latency = Summary()
        """Latency of requests in batches without writes, in ms."""
        self.update_latency = Summary()
        """Latency of requests in batches with writes, in ms."""
        self.bytes_received = 0
        """Bytes received on closed connections; open ones have their own counters. The same applies
        to `bytes_sent`."""
        self.bytes_sent = 0
        self.connections_attached = 0
        """Number of connections that got a session."""
        self.connections_rejected = 0
        """Number of connections refused because there were too many."""
        self.connections_throttled = 0
        """Number of connections refused because too many were opened in a short time."""
        self.sessionless_expired = 0
        """Number of connections closed because they had no session in time."""

    @property
    def latency(self) -> Tally:
        """Latency of all requests, in ms."""
        return self.read_latency.plus(self.update_latency)

    def clear(self) -> None:
        """Reset to the initial state."""
        for name, value in vars(self).items():
            if isinstance(value, Tally):
                value.clear()
            else:
                setattr(self, name, 0)


class WrittenGroup(NamedTuple):
    """Times and sizes of a group of records that was written to the log."""

    records: int
    waiting: int
    """Number of queued records when the group was taken from the queue, including its own."""
    queue_ms: int
    """Time that its first record was in the queue."""
    sync_ms: int
    """Duration of write and sync. In the event loop, without the time that the core works in
    between."""
    flush_ms: int
    """Time from taking it from the queue until the server knew that it was durable."""


class DiskStats:
    """Statistics of log groups and snapshots. Times are in ms."""

    def __init__(self) -> None:
        self._groups: list[WrittenGroup] = []
        """Groups that are not included in the summaries yet, at most `WINDOW`. Updating the
        summaries for each group would delay the event loop."""
        self.fsync_time = Summary()
        self.batch_size = Summary()
        """Records per group."""
        self.queue_size = Summary()
        """Queued records when a group is taken from the queue."""
        self.queue_time = Summary()
        """Time that the first record of a group was in the queue."""
        self.flush_time = Summary()
        """Time from there until the group is durable."""
        self.queue_and_flush_time = Summary()
        self.records = 0
        self.slow_fsyncs = 0
        """Number of syncs that took longer than `fsync_warning_ms`."""
        self.snapshot_time = Summary()
        self.last_snapshot_zxid = 0
        self.last_snapshot_wall_ms = 0
        """Completion time of the last snapshot; 0 if there was none since the start."""
        self.init_time = Tally()
        """Duration of the whole recovery."""
        self.snapshot_load_time = Tally()
        self.log_load_time = Tally()
        self.records_loaded = Tally()

    def add_group(self, group: WrittenGroup) -> None:
        """Add a group that is durable."""
        self._groups.append(group)
        if len(self._groups) == WINDOW:
            self.count_groups()

    def count_groups(self) -> None:
        """Update the summaries. Must be called before they are read."""
        if not self._groups:
            return
        records, waiting, queue_ms, sync_ms, flush_ms = zip(*self._groups, strict=True)
        self._groups.clear()
        self.records += sum(records)
        self.batch_size.add_all(records)
        self.queue_size.add_all(waiting)
        self.queue_time.add_all(queue_ms)
        self.fsync_time.add_all(sync_ms)
        self.flush_time.add_all(flush_ms)
        self.queue_and_flush_time.add_all(list(map(add, queue_ms, flush_ms, strict=False)))


class ConnectionStats:
    """Statistics of one connection. The four-letter word `crst` resets them."""

    __slots__ = (
        "_answered",
        "_arrivals",
        "_events",
        "_server",
        "_taken",
        "established_wall_ms",
        "last_cxid",
        "last_latency",
        "last_operation",
        "last_response_ms",
        "last_zxid",
        "latency",
        "packets_received",
        "packets_sent",
    )

    def __init__(self, server: ServerStats, established_wall_ms: int) -> None:
        self._server = server
        self.established_wall_ms = established_wall_ms
        self._taken = 0
        """Number of requests received."""
        self._answered = 0
        """Number of those that are no longer outstanding."""
        self._events = 0
        """The part of the connection's `event_count` that is already counted."""
        self._arrivals: deque[tuple[int, int, int]] = deque()
        """Reads with unanswered requests, as (`_taken` after the read, time, `submitted` before the
        read). The number of entries is limited by the outstanding requests of a connection."""
        self.latency = Tally()
        self.clear()

    def clear(self) -> None:
        """Reset to the state of a connection without requests."""
        self.packets_received = 0
        self.packets_sent = 0
        self.last_operation = NO_OPERATION
        """Api key of the last request."""
        self.last_cxid = -1
        self.last_zxid = -1
        self.last_response_ms = 0
        """Monotonic time, as in ZooKeeper."""
        self.last_latency = 0
        self.latency.clear()

    def on_requests(self, connection: Connection, requests: list[Request], now_ms: int) -> None:
        """Count the requests of a read. Must be called before they are processed."""
        count = len(requests)
        if count:
            self._taken += count
            self._arrivals.append((self._taken, now_ms, connection.submitted))
            self.packets_received += count
            self._server.packets_received += count
            self.last_operation, self.last_cxid, _ = requests[-1]

    def on_word(self) -> None:
        """Count a four-letter word."""
        self.packets_received += 1
        self._server.packets_received += 1

    def on_sent(self, connection: Connection, zxid: int, now_ms: int) -> None:
        """Update the latencies after output was written to the connection."""
        events = connection.event_count - self._events
        self._events += events
        done = self._answered
        # Repeats the code of `outstanding_count` to avoid the call.
        outstanding = connection.submitted - connection.completed + connection.waiting_count
        answered = self._taken - outstanding
        packets = events + answered - done
        self.packets_sent += packets
        server = self._server
        server.packets_sent += packets
        if answered <= done:
            return
        self._answered = answered
        self.last_zxid = zxid
        self.last_response_ms = now_ms
        arrivals, submitted = self._arrivals, connection.submitted
        while done < answered:
            end, since_ms, submitted_before = arrivals[0]
            if end <= answered:
                arrivals.popleft()
            else:
                end = answered
            self.last_latency = elapsed_ms = now_ms - since_ms
            self.latency.add(elapsed_ms, end - done)
            if submitted == submitted_before:
                server.read_latency.add(elapsed_ms, end - done)
            else:
                server.update_latency.add(elapsed_ms, end - done)
            done = end
