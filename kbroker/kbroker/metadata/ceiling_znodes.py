"""The znodes that keep offsets from being used twice, and groups from skipping records.

`storage/FORMAT.md` describes them. The decoders raise CorruptZnodeError.
"""

import json
from collections.abc import Mapping
from typing import Final

from duolog_protocol.broker.offset_gaps import CEILING_STEP
from duolog_protocol.tuples import NamedTuple

from .znodes import CorruptZnodeError, topic_path

RETURNS: Final = "/brokers/returns"
_VERSION: Final = 1
_INVALID: Final = (ValueError, TypeError, KeyError, AttributeError, RecursionError)


class Ceiling(NamedTuple):
    """The offset that the log of a sole replica does not exceed."""

    offset: int = CEILING_STEP
    resumed: tuple[int, ...] = ()
    """The earlier ceilings at which the partition has continued after a loss."""

    def above(self, end_offset: int) -> Ceiling:
        """Return a ceiling that leaves room for half a step after `end_offset`."""
        return self._replace(offset=max(self.offset, ceiling_for(end_offset)))

    def after_loss(self) -> Ceiling:
        """Return the ceiling of a log that continues at this one."""
        return Ceiling(ceiling_for(self.offset), (*self.resumed, self.offset))


def ceiling_for(end_offset: int) -> int:
    """Return the lowest ceiling that is more than half a step above `end_offset`."""
    return ((end_offset + CEILING_STEP // 2) // CEILING_STEP + 1) * CEILING_STEP


class ReturnedLog(NamedTuple):
    """A log that was missing while its partition continued at a higher offset."""

    end_offset: int
    resumed_offset: int


class Return(NamedTuple):
    """The logs of one topic that are back, and the groups that have passed them meanwhile."""

    topic: str
    logs: Mapping[int, ReturnedLog]
    checked: frozenset[int]
    """The partitions of `__consumer_offsets` whose coordinators have listed their groups."""
    groups: Mapping[str, tuple[int, ...]]
    """The partitions that each group has yet to rewind."""


def ceilings_path(topic: str) -> str:
    """Path of the ceilings of a topic's partitions. It is deleted with the topic."""
    return f"{topic_path(topic)}/ceilings"


def return_path(topic_id: str) -> str:
    """Path of the `Return` of a topic."""
    return f"{RETURNS}/{topic_id}"


def encode_ceilings(topic_id: str, ceilings: Mapping[int, Ceiling]) -> bytes:
    """Encode the ceilings that differ from the default."""
    stored = {number: ceiling for number, ceiling in ceilings.items() if ceiling != Ceiling()}
    return _encode({"topic_id": topic_id, "partitions": stored})


def decode_ceilings(topic: str, topic_id: str, data: bytes | None) -> dict[int, Ceiling]:
    """Decode the ceilings; there are none if the data belongs to an earlier topic of this name."""
    try:
        value = json.loads(data or b"")
        rows = value["partitions"].items() if value["topic_id"] == topic_id else ()
        return {
            int(number): Ceiling(_offset(offset), tuple(map(_offset, resumed)))
            for number, (offset, resumed) in rows
        }
    except _INVALID as error:
        raise CorruptZnodeError(ceilings_path(topic), 0, "it has no valid ceilings") from error


def encode_return(returned: Return) -> bytes:
    """Encode a `Return`."""
    return _encode(returned._asdict() | {"checked": sorted(returned.checked)})


def decode_return(topic_id: str, data: bytes | None) -> Return:
    """Decode a `Return`."""
    try:
        value = json.loads(data or b"")
        logs = value["logs"].items()
        return Return(
            topic=str(value["topic"]),
            logs={int(number): ReturnedLog(*map(_offset, offsets)) for number, offsets in logs},
            checked=frozenset(map(int, value["checked"])),
            groups={group: tuple(map(int, numbers)) for group, numbers in value["groups"].items()},
        )
    except _INVALID as error:
        raise CorruptZnodeError(return_path(topic_id), 0, "it lists no valid logs") from error


def _offset(value: object) -> int:
    if type(value) is not int or not 0 <= value < 1 << 62:
        raise ValueError(value)
    return value


def _encode(fields: Mapping[str, object]) -> bytes:
    return json.dumps({"version": _VERSION, **fields}, separators=(",", ":")).encode()
