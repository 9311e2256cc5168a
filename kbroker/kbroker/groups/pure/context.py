"""The settings, clock, timers and record writer that groups get from their coordinator.

All groups in one partition of `__consumer_offsets` share them, in one object of the class
`GroupContext`.
"""

from collections.abc import Callable

from duolog_protocol.tuples import NamedTuple

from ...coordinator.pure.event_log import EventLog
from ...coordinator.pure.record_writer import RecordWriter
from ...coordinator.pure.timers import Clock, Timers
from ...metadata.metadata_image import MetadataImage
from ...settings.pure.group_settings import GroupSettings
from .classic.arrivals import Arrivals
from .offsets_topic_records import Record


class GroupContext(NamedTuple):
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
