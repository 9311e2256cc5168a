"""The interfaces through which `LogManager` reports disk events and schedules delayed calls."""

from collections.abc import Callable
from typing import Protocol

from duolog_protocol.errors import StorageError


class LogDirectoryListener(Protocol):
    """Receives the events of the log directory that concern the whole broker."""

    def on_failed(self, error: StorageError) -> None:
        """A log is no longer reliable, so the broker must stop."""
        ...

    def on_space_changed(self) -> None:
        """The disk has become full, or has free space again."""
        ...


class Scheduler(Protocol):
    """Runs functions later in the event loop. Simulations have a scheduler of their own."""

    def defer(self, callback: Callable[[], None]) -> None:
        """Call a function at the end of this turn of the event loop."""
        ...

    def retry_later(self, callback: Callable[[], None]) -> None:
        """Call a function after a short delay."""
        ...
