"""Extra connection slots that let brokers and operators connect when clients have reached a limit.

The address of a connection does not show its purpose: a client can run on the machine of a broker.
A connection above a limit therefore gets a reserved slot until its requests show what it is:

- A connection from another broker stays open.
- A connection from a tool that uses duolog's own protocol stays open until the tool produces,
  consumes or joins a group.
- A connection from a client that uses Kafka's protocol is closed, as Kafka would close it.
- A connection that sends no request within `SILENT_SECONDS` is closed.

If all reserved slots are taken, a new connection replaces the least important one. Connections of
unknown purpose are the least important, then those of tools, then those of brokers.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from duolog_protocol.apis import API_VERSIONS
from duolog_runtime.net.connection import ServerLink

from .client_codecs import NativeCall
from .dialer import HELLO

SILENT_SECONDS: Final = 2.0
_PLACES: Final = 16
_PLACES_PER_BROKER: Final = 6
"""For fetches, the monitor, markers, verifications and forwarded requests."""
_OF_CLIENTS: Final = frozenset(
    ("Produce", "Fetch", "ShareFetch", "JoinGroup", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat")
)


class Purpose(IntEnum):
    """The kind of peer that the requests of a connection show, in the order of importance."""

    UNKNOWN = 0
    OPERATOR = 1
    BROKER = 2


class ReservedPlaces:
    """The connections above the limits."""

    def __init__(self, refuse: Callable[[ServerLink], None]) -> None:
        self._refuse = refuse
        self.brokers_count: Callable[[], int] = lambda: 0
        self.purposes: dict[ServerLink, Purpose] = {}
        """Oldest first."""

    @property
    def size(self) -> int:
        """Maximum number of connections."""
        return _PLACES + _PLACES_PER_BROKER * self.brokers_count()

    def add(self, link: ServerLink) -> None:
        """Give a place to a new connection."""
        if len(self.purposes) >= self.size:
            self.refuse(min(self.purposes, key=self.purposes.__getitem__))
        self.purposes[link] = Purpose.UNKNOWN

    def refuse_if_silent(self, link: ServerLink) -> None:
        """Call this `SILENT_SECONDS` after `add`."""
        if self.purposes.get(link) is Purpose.UNKNOWN:
            self.refuse(link)

    def refuse(self, link: ServerLink) -> None:
        """Close a connection that has a place."""
        del self.purposes[link]
        self._refuse(link)

    def admits(self, link: ServerLink, call: NativeCall) -> bool:
        """Learn from a request of the native protocol.

        Returns false if the request has closed the connection, and must not be executed.
        """
        purpose = self.purposes.get(link)
        if purpose is Purpose.UNKNOWN and call.key == API_VERSIONS.key:
            is_broker = call.message.client_software_name == HELLO.client_software_name
            self.purposes[link] = Purpose.BROKER if is_broker else Purpose.OPERATOR
        elif purpose is Purpose.OPERATOR and call.name in _OF_CLIENTS:
            self.refuse(link)
        return not link.closed
