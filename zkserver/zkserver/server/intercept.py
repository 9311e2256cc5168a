"""The hook with which a program that embeds the server can watch, delay or refuse requests.

The test fixtures use it to inject faults.
"""

from collections.abc import Callable
from typing import Protocol

from ..requests.connection import Connection
from ..requests.events import Request


class Intercept(Protocol):
    """Stands between the client connections and the core. It runs on the server's event loop."""

    def on_requests(
        self,
        connection: Connection,
        requests: list[Request],
        process: Callable[[list[Request]], None],
    ) -> None:
        """Take the requests of one read. `process` passes requests to the core, also later."""

    def on_output(self, connection: Connection, send: Callable[[], None]) -> None:
        """Take replies and watch events. `send` writes them to the client, also later."""

    def on_closed(self, connection: Connection) -> None:
        """Forget a connection that has ended."""
