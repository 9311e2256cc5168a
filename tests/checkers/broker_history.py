"""What clients of a broker saw, and the checks of it.

Every client records what it sent, which acknowledgements it got, and what it read. The checks are
pure functions: they return a line for each violation.

    logs        Acknowledged records are at their offsets. No record is duplicated, missing or
                unknown, and the records of each producer are in order.
    tables      In a compacted topic, the last value of each key is at least as new as the last
                acknowledged one. A deleted key has no value.
    commits     A committed offset never decreases, and acknowledged commits are never lost.
    deliveries  Every record below a committed offset was delivered to a member of the group.
    topics      Deleted topics do not exist, created ones do, and a new topic is empty.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple


class Sent(NamedTuple):
    """A record that a producer sent. The numbers of one producer increase."""

    producer: str
    number: int
    offset: int | None
    """The acknowledged offset; None if no acknowledgement came."""


class Stored(NamedTuple):
    """A record that was read from the log."""

    offset: int
    producer: str
    number: int


class LogRead(NamedTuple):
    """The part of a partition that a round has added."""

    name: str
    start: int
    end: int
    """Exclusive."""
    sent: Sequence[Sent]
    stored: Sequence[Stored]
    last_numbers: Mapping[str, int]
    """The last number of each producer below `start`."""
    is_idempotent: bool = True
    """Without idempotence, a retry may duplicate and reorder records."""


class Write(NamedTuple):
    """A change of one key. The numbers of one key increase."""

    number: int
    is_deletion: bool


class TableRead(NamedTuple):
    """A compacted partition, read from its start to its end."""

    name: str
    writes: Mapping[str, Sequence[Write]]
    """All writes of each key that were sent before the read ended."""
    floors: Mapping[str, int]
    """The last number of each key that was acknowledged before the read began."""
    records: Sequence[tuple[int, str, int | None]]
    """(offset, key, number); None is a tombstone."""


class Commit(NamedTuple):
    """A committed offset: one that a consumer sent, or one that was looked up."""

    group: str
    partition: str
    offset: int
    floor: int
    """The highest offset that was acknowledged or looked up before this request was sent."""


class Delivery(NamedTuple):
    """What the members of a group received of one partition."""

    group: str
    partition: str
    committed: int
    stored: frozenset[int]
    """The offsets of the records that exist."""
    delivered: frozenset[int]


class TopicSeen(NamedTuple):
    """A topic as it was found."""

    name: str
    should_exist: bool
    exists: bool
    expected_records: int
    records: int


@dataclass
class History:
    """What all clients saw in one round."""

    logs: list[LogRead] = field(default_factory=list)
    tables: list[TableRead] = field(default_factory=list)
    commits: list[Commit] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    topics: list[TopicSeen] = field(default_factory=list)


def check(history: History) -> list[str]:
    """Return all violations; see the module."""
    found: list[str] = []
    for log in history.logs:
        found += [f"{log.name}: {each}" for each in _check_log(log)]
    for table in history.tables:
        found += [f"{table.name}: {each}" for each in _check_table(table)]
    for commit in history.commits:
        if commit.offset < commit.floor:
            found.append(
                f"group {commit.group}: {commit.partition}: the committed offset went back from "
                f"{commit.floor} to {commit.offset}"
            )
    for delivery in history.deliveries:
        skipped = {each for each in delivery.stored if each < delivery.committed}
        skipped -= delivery.delivered
        if skipped:
            found.append(
                f"group {delivery.group}: {delivery.partition}: {delivery.committed} is committed, "
                f"but {len(skipped)} records were not delivered: {min(skipped)}"
            )
    for topic in history.topics:
        if topic.exists != topic.should_exist:
            found.append(f"topic {topic.name}: exists: {topic.exists}")
        elif topic.records != topic.expected_records:
            found.append(
                f"topic {topic.name}: {topic.records} records, expected {topic.expected_records}"
            )
    return found


def _check_log(log: LogRead) -> Iterator[str]:
    offsets = [each.offset for each in log.stored]
    expected = range(log.start, log.end)  # after a loss, this is too long for a list
    if len(offsets) != len(expected) or offsets != list(expected):
        yield f"the offsets {log.start} to {log.end} are not complete"
    at = {each.offset: (each.producer, each.number) for each in log.stored}
    known = set()
    for producer, number, offset in log.sent:
        known.add((producer, number))
        # librdkafka has no offset for a batch that the response to a later one acknowledges.
        if offset == -1 and (producer, number) in at.values():
            continue
        if offset is not None and at.get(offset) != (producer, number):
            yield (
                f"record {number} of {producer} was acknowledged at offset {offset}, which has "
                f"{at.get(offset)}"
            )
    last = dict(log.last_numbers)
    for offset, producer, number in log.stored:
        if (producer, number) not in known:
            yield f"record {number} of {producer} at offset {offset} was not sent in this round"
        if log.is_idempotent and number <= last.get(producer, -1):
            yield (
                f"record {number} of {producer} at offset {offset} follows record "
                f"{last[producer]}: duplicated or out of order"
            )
        last[producer] = number


def _check_table(table: TableRead) -> Iterator[str]:
    values: dict[str, int | None] = {}
    newest: dict[str, int] = {}
    for offset, key, number in table.records:
        values[key] = number
        if number is None:
            continue
        if number <= newest.get(key, -1):
            yield f"key {key}: {number} at offset {offset} follows {newest[key]}"
        newest[key] = number
    for key, writes in table.writes.items():
        floor = table.floors.get(key, -1)
        number = values.get(key)
        possible = [each for each in writes if each.number >= floor]
        if number is None:
            if floor >= 0 and not any(each.is_deletion for each in possible):
                yield f"key {key}: has no value, {floor} was acknowledged"
        elif Write(number, False) not in possible:
            yield f"key {key}: has the value {number}, {floor} was acknowledged"
    for key in values.keys() - table.writes.keys():
        yield f"key {key}: was never written"
