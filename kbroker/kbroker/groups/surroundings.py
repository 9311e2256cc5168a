"""Objects that all groups of a partition share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from .arrivals import Arrivals
from .offsets_topic_records import Record
from .record_writer import RecordWriter
from .settings import GroupSettings
from .timers import Clock, Timers


class EventLog(Protocol):
    """The broker's log of events."""

    def info(self, event: str, /, **values: Any) -> None:
        """Log a change of a group or its members."""
        ...


class Surroundings(NamedTuple):
    """See the module."""

    settings: GroupSettings
    writer: RecordWriter[Record]
    timers: Timers
    clock: Clock
    new_uuid: Callable[[], str]
    arrivals: Arrivals
    log: EventLog
