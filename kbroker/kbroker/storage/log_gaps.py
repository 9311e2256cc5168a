"""Finds the offsets that a log has skipped up to a ceiling; see `repair.lost_offsets`."""

from contextlib import suppress

from duolog_protocol.batches.batch_headers import BatchHeader
from duolog_protocol.broker.offset_gaps import CEILING_STEP, is_gap
from duolog_protocol.errors import CorruptRecordError

from .log import Log


def possible_gap_ends(log: Log) -> range:
    """Return the ceilings that a log has passed. For most logs, there are none."""
    first = (log.log_start_offset // CEILING_STEP + 1) * CEILING_STEP
    return range(first, log.log_end_offset + 1, CEILING_STEP)


def find_gaps(log: Log) -> list[range]:
    """Return the gaps in order. This reads one batch header for each of `possible_gap_ends`."""
    headers = [header_at(log, end_offset - 1) for end_offset in possible_gap_ends(log)]
    return [range(x.base_offset, x.next_offset) for x in headers if x is not None and is_gap(x)]


def header_at(log: Log, offset: int) -> BatchHeader | None:
    """Return None if no readable batch contains the offset. A fetch reports any damage."""
    if not log.is_available or offset < log.log_start_offset:
        return None
    segment = log.segments.items[log.segments.count_below(offset)]
    log.segments.reader.note_index_use(segment)
    with suppress(CorruptRecordError, OSError):
        located = segment.locate(offset)
        if located is not None and located[1].base_offset <= offset:
            return located[1]
    return None
