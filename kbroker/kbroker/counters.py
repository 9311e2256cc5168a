"""Counters of requests and histograms of their durations, for the broker's metrics.

The code that serves a request only increments integers, which is cheap. The module
`kbroker.server.metrics.values` derives the metrics from these integers when they are scraped.
"""

from collections import Counter
from time import perf_counter_ns
from typing import Any, Final

WINDOW_MS: Final = 300_000
"""Quantiles cover the last one to two windows."""
_BITS: Final = 64


class Durations:
    """Number of durations by magnitude, and their sum."""

    __slots__ = ("_snapshots", "counts", "total_us")

    def __init__(self) -> None:
        self.counts = [0] * _BITS
        """Item n is the number of durations of less than 2**n us, but not of less than 2**(n-1)."""
        self.total_us = 0
        self._snapshots = ((0, self.counts[:]), (0, self.counts[:]))
        """Time in monotonic ms and `counts`, at the start of the previous and the last window."""

    def add(self, us: int) -> None:
        """Add one duration."""
        self.counts[us.bit_length()] += 1
        self.total_us += us

    def add_since(self, start_ns: int, count: int = 1) -> None:
        """Add `count` times the duration since a time of `perf_counter_ns`."""
        us = (perf_counter_ns() - start_ns) // 1000
        self.counts[us.bit_length()] += count
        self.total_us += us * count

    def recent(self, now_ms: int) -> list[int]:
        """Return `counts` of the last one to two windows, or since the last call if it was earlier.

        Starts a new window if the last one is over.
        """
        if now_ms - self._snapshots[1][0] >= WINDOW_MS:
            self._snapshots = (self._snapshots[1], (now_ms, self.counts[:]))
        return [
            now - before for now, before in zip(self.counts, self._snapshots[0][1], strict=True)
        ]


def quantile_us(counts: list[int], quantile: float) -> float:
    """Return an estimate of a quantile, at most twice or half the true value; 0 without values."""
    rank = quantile * sum(counts)
    for exponent, count in enumerate(counts):
        if rank <= count:
            end = float(1 << exponent)
            return end / 2 * (1 + rank / count) if count and exponent else 0.0
        rank -= count
    return 0.0


class ApiCounters:
    """The answered requests of one API."""

    __slots__ = ("durations", "errors", "name", "reads_responses")

    def __init__(self, name: str, *, reads_responses: bool) -> None:
        """Without `reads_responses`, `errors` has only the errors of whole requests."""
        self.name = name
        self.reads_responses = reads_responses
        self.durations = Durations()
        """Time from the read that contained the request until its response is written."""
        self.errors: Counter[int] = Counter()
        """Number of errors by error code. One response can contain several."""

    def count_errors(self, response: Any) -> bool:
        """Count the error codes of a response and of its elements. Returns whether it has any."""
        has_errors = False
        if code := getattr(response, "error_code", 0):
            self.errors[code] += 1
            has_errors = True
        for field in response:
            if type(field) is tuple and field and hasattr(field[0], "error_code"):
                for each in field:
                    if each.error_code:
                        self.errors[each.error_code] += 1
                        has_errors = True
        return has_errors
