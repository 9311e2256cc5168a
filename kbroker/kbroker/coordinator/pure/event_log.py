"""The interface through which the group and transaction coordinators write log messages."""

from typing import Any, Protocol


class EventLog(Protocol):
    """The broker's log of events."""

    def info(self, event: str, /, **values: Any) -> None:
        """Log a change of a group or a transaction."""
        ...
