"""The interface through which coordinators log."""

from typing import Any, Protocol


class EventLog(Protocol):
    """The broker's log of events."""

    def info(self, event: str, /, **values: Any) -> None:
        """Log a change of a group or a transaction."""
        ...
