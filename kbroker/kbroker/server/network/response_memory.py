"""Limit of the memory for responses that clients have not read yet."""

from __future__ import annotations

from typing import Final

UNLIMITED: Final = 1 << 62


class ResponseMemory:
    """Memory for large responses of all connections.

    If it is used up, a fetch response has only one batch. So slow consumers cannot exhaust the
    memory of the broker, and every consumer makes progress.
    """

    __slots__ = ("left_bytes",)

    def __init__(self, limit_bytes: int = UNLIMITED) -> None:
        self.left_bytes = limit_bytes
        """Negative if responses with a single batch have exceeded the limit."""

    def take(self, size_bytes: int) -> None:
        """Count a response, or records that are read for it."""
        self.left_bytes -= size_bytes

    def give_back(self, size_bytes: int) -> None:
        """End the use of memory that was taken."""
        self.left_bytes += size_bytes
