"""Applies the rule of the module `progress` to a request that waits for its response.

Three things are progress: the link delivers the request or the bytes ahead of it, a response keeps
arriving, or a request ahead gets its response. "Ahead" means sent before the first look. Each of
the three has an end, so other traffic cannot keep an unanswered request alive for ever.
"""

from ..system import acknowledged_bytes
from .connection import ClientLink
from .progress import TransferProgress, undelivered_bytes


class RequestProgress:
    """Create this for the first look at a request that is late. Its wait began at `since_ms`."""

    __slots__ = ("_ahead", "_end_bytes", "_link", "_progress", "_tls_socket")

    def __init__(self, link: ClientLink, since_ms: float) -> None:
        self._link = link
        self._progress = TransferProgress(since_ms)
        self._ahead = set(link.endpoint.outstanding_ids)
        self._end_bytes = link.sent_bytes
        self._tls_socket = None
        transport = link.transport
        if transport is None or link.closed or not transport.get_extra_info("sslcontext"):
            return
        found = transport.get_extra_info("socket")
        if found is not None and (start_bytes := acknowledged_bytes(found)):
            self._tls_socket, self._end_bytes = found, start_bytes
            if left_bytes := undelivered_bytes(transport):
                # No call reveals the buffer between the event loop's TLS and its socket. It can
                # hold all that was sent, until the socket is seen empty.
                self._end_bytes += left_bytes + link.sent_bytes

    def idle_ms(self, now_ms: float) -> int:
        """Look at the link, and return for how long the request has made no progress."""
        endpoint = self._link.endpoint
        ahead = self._ahead.intersection(endpoint.outstanding_ids)
        if ahead != self._ahead:
            self._ahead, self._progress = ahead, TransferProgress(now_ms)
        moved_bytes = min(self._delivered_bytes(), self._end_bytes) + endpoint.pending_bytes
        return round(self._progress.idle_ms(now_ms, moved_bytes))

    def _delivered_bytes(self) -> int:
        transport = self._link.transport
        if self._tls_socket is None or transport is None or self._link.closed:
            return self._link.delivered_bytes()
        delivered_bytes = acknowledged_bytes(self._tls_socket)
        # A stalled event loop also lets the socket run empty, while that buffer still has data.
        if delivered_bytes >= self._link.sent_bytes and not undelivered_bytes(transport):
            self._end_bytes = min(self._end_bytes, delivered_bytes)
        return delivered_bytes
