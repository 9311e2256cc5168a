"""Decides when records that a broker has moved out of a log may be deleted. No I/O.

The module `set_aside` keeps such records in a separate directory, which is called a *copy*. A copy
is deleted once the partition's log is shown to have all its records. A copy also still belongs to
its topic, so DeleteRecords and `retention.ms` apply to it. Its retention time counts from the
moment when it was set aside, not from the timestamps of its records, so that an operator has time
to rescue old records too.
"""

from typing import Final

from duolog_protocol.tuples import NamedTuple

from ..removal import Reason
from ..retention import UNLIMITED

_FIRST_MS: Final = 1_600_000_000_000
"""The earliest plausible time in the name of a copy: no release existed before it."""
_CLOCK_ERROR_MS: Final = 86_400_000


class Position(NamedTuple):
    """A place in the history of a partition. Records with a lower position were written earlier.

    Offsets alone cannot tell that, because a new leader reuses the offsets of truncated records.
    """

    leader_epoch: int
    offset: int


def first_kept_offset(first: Position, end_offset: int, deleted_before: Position) -> int | None:
    """Return the first offset of a batch that survives DeleteRecords; None if none does."""
    if Position(first.leader_epoch, end_offset) <= deleted_before:
        return None
    return max(first, deleted_before).offset


def set_aside_time(token: str, wall_ms: int) -> int:
    """Return the time in the name of a copy; `wall_ms` if `token` is not a plausible time."""
    try:
        time_ms = int(token, 16)
    except ValueError:
        return wall_ms
    return time_ms if _FIRST_MS <= time_ms <= wall_ms + _CLOCK_ERROR_MS else wall_ms


def may_delete(*, missing_count: int | None, age_ms: int, retention_ms: int) -> Reason | None:
    """Return the reason to delete a copy, or None if it must stay.

    `missing_count` is the number of its records that the log lacks; None if that is unknown.
    `retention_ms` is UNLIMITED if the topic or its settings are unknown.
    """
    if missing_count == 0:
        return Reason.COPIED
    if retention_ms != UNLIMITED and age_ms > retention_ms:
        return Reason.RETENTION_TIME
    return None
