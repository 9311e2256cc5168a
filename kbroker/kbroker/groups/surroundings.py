"""Objects that all groups of a partition share."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ..controller.metadata_image import MetadataImage
from ..coordination.event_log import EventLog
from ..coordination.record_writer import RecordWriter
from ..coordination.timers import Clock, Timers
from .arrivals import Arrivals
from .offsets_topic_records import Record
from .settings import GroupSettings


class Surroundings(NamedTuple):
    """The settings, writer, timers and clock that the groups of a partition share."""

    settings: GroupSettings
    writer: RecordWriter[Record]
    timers: Timers
    clock: Clock
    new_uuid: Callable[[], str]
    arrivals: Arrivals
    log: EventLog
    image: Callable[[], MetadataImage]
    """Returns the current metadata of the cluster."""
