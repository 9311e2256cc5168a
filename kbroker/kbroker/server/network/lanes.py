"""The interface between a connection and its lanes, which are short ways for repeated requests.

A lane serves one API on one connection. It opens when a request has passed codec and authorizer
unchanged. Later requests with the same version, client and topics are then known to be permitted.
A lane decodes them and encodes their successful responses, faster than the codec.

A lane decides nothing about records or offsets: it calls the same parts as the general way. At
any doubt it raises `UnusualError` before it has changed anything, and the request takes the
general way. `server/lanes/` has the lanes of Kafka's clients, and `replication.follower_lane` that
of followers. The build compiles all of them.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

    from .client import Client

MAX_FRAME_BYTES: Final = 64 * 1024
"""Maximum size of a request in a lane, and of the records in its response."""
new_tuple: Final[Any] = tuple.__new__
"""Creates a named tuple directly, which takes half the time of a call of its class."""


class UnusualError(Exception):
    """The request needs the general way."""


class Lanes:
    """The lanes of one connection."""

    @abstractmethod
    def learn(self, frame: Any, call: Any) -> bool:
        """Learn from a request that has reached its handler unchanged. Returns whether it did."""

    @abstractmethod
    def serve(self, client: Client, frame: Any) -> bool:
        """Start a request in its lane. Returns false, without any change, if it has none."""


def int32_at(data: bytes, at: i64) -> i64:
    """Return the four bytes at a position as an unsigned number. Raises IndexError."""
    first: i64 = data[at]
    second: i64 = data[at + 1]
    third: i64 = data[at + 2]
    fourth: i64 = data[at + 3]
    return first << 24 | second << 16 | third << 8 | fourth
