"""A cache of decoded read requests, with which zkserver avoids decoding a repeated read again.

It serves clients of duolog's own (native) protocol. The key is the encoded fields of the request.
"""

from typing import Final

MAX_RECENT_READS: Final = 4_096
_MIN_REQUESTS_PER_READ: Final = 4
"""Minimum number of requests per cached read. Below it, decoding every request is cheaper."""
_PAUSE_READS: Final = 64 * MAX_RECENT_READS
"""Number of reads that are not cached after the cache turned out to be useless."""
_WATCH: Final = tuple({0xC2: False, 0xC3: True}.get(byte) for byte in range(256))
"""The value of the field `watch`, by its encoded byte; None for an invalid byte."""


class RecentReads:
    """A cache of decoded read requests, shared by the connections of an event loop.

    A repeated read is not decoded again, and its path is a string whose hash is already computed,
    which speeds up the lookup of the znode. The cache has at most `MAX_RECENT_READS` entries and is
    cleared when it is full. If nearly all reads are different, it pauses for a while.
    """

    __slots__ = ("_paused_count", "_request_count_before", "messages", "request_count")

    def __init__(self) -> None:
        self.messages: Final[dict[bytes, tuple[str, bool]]] = {}
        """Encoded path and watch -> decoded (path, watch)."""
        self.request_count = 0
        """Number of decoded requests of all kinds."""
        self._request_count_before = 0
        """`request_count` when the cache was last cleared."""
        self._paused_count = 0
        """Number of reads that will not be cached."""

    def decode(self, key: bytes, path: bytes, watch: int) -> tuple[str, bool] | None:
        """Decode a read that is not cached; None if its schema must decide."""
        shown = _WATCH[watch]
        if shown is None:
            return None
        try:
            message = (path.decode(), shown)
        except UnicodeDecodeError:
            return None
        self._keep(key, message)
        return message

    def _keep(self, key: bytes, message: tuple[str, bool]) -> None:
        if self._paused_count:
            self._paused_count -= 1
            return
        if len(self.messages) >= MAX_RECENT_READS:
            if (
                self.request_count - self._request_count_before
                < _MIN_REQUESTS_PER_READ * MAX_RECENT_READS
            ):
                self._paused_count = _PAUSE_READS
            self._request_count_before = self.request_count
            self.messages.clear()
        self.messages[key] = message
