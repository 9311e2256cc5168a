"""Plant faults in a correct history, as clients of a broken broker would have seen them.

The checks of `broker_history` must find each of them.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from .broker_history import Commit, History, LogRead, Stored, TableRead, check


class NoPlace(Exception):
    """The history has no place where the fault has an effect."""


def _pick[T](rng: random.Random, places: Sequence[T]) -> T:
    if not places:
        raise NoPlace
    return rng.choice(places)


def _swap[T](items: Sequence[T], old: T, new: T) -> list[T]:
    return [new if each is old else each for each in items]


def _log(history: History, rng: random.Random, change: Callable[[LogRead], LogRead]) -> History:
    log = _pick(rng, [each for each in history.logs if len(each.stored) > 2])
    return replace(history, logs=_swap(history.logs, log, change(log)))


def lost_suffix(history: History, rng: random.Random) -> History:
    """The log ends before an acknowledged record."""

    def change(log: LogRead) -> LogRead:
        acknowledged = [each.offset for each in log.sent if each.offset is not None]
        end = _pick(rng, acknowledged)
        stored = [each for each in log.stored if each.offset < end]
        return log._replace(end=end, stored=stored)

    return _log(history, rng, change)


def lost_record(history: History, rng: random.Random) -> History:
    """A record is missing in the middle."""

    def change(log: LogRead) -> LogRead:
        lost = _pick(rng, log.stored[:-1])
        return log._replace(stored=[each for each in log.stored if each is not lost])

    return _log(history, rng, change)


def duplicated_record(history: History, rng: random.Random) -> History:
    """A record is stored twice."""

    def change(log: LogRead) -> LogRead:
        again = _pick(rng, log.stored)._replace(offset=log.end)
        return log._replace(end=log.end + 1, stored=[*log.stored, again])

    return _log(history, rng, change)


def reordered_records(history: History, rng: random.Random) -> History:
    """Two records of one producer have changed places."""

    def change(log: LogRead) -> LogRead:
        first = _pick(rng, log.stored)
        others = [
            each
            for each in log.stored
            if each.producer == first.producer and each.offset != first.offset
        ]
        second = _pick(rng, others)
        stored = _swap(log.stored, first, second._replace(offset=first.offset))
        stored = _swap(stored, second, first._replace(offset=second.offset))
        acknowledged = {first.offset, second.offset}
        sent = [
            each._replace(offset=None) if each.offset in acknowledged else each for each in log.sent
        ]
        return log._replace(stored=stored, sent=sent)

    return _log(history, rng, change)


def foreign_record(history: History, rng: random.Random) -> History:
    """The log has a record that nobody sent."""

    def change(log: LogRead) -> LogRead:
        stored = [*log.stored, Stored(log.end, "nobody", 1)]
        return log._replace(end=log.end + 1, stored=stored)

    return _log(history, rng, change)


def _table(
    history: History, rng: random.Random, is_place: Callable[[TableRead, str], bool]
) -> tuple[TableRead, str]:
    places = [
        (table, key) for table in history.tables for key in table.writes if is_place(table, key)
    ]
    return _pick(rng, places)


def lost_key(history: History, rng: random.Random) -> History:
    """Compaction has removed the last value of a key."""

    def is_place(table: TableRead, key: str) -> bool:
        floor = table.floors.get(key, -1)
        later = [each for each in table.writes[key] if each.number >= floor]
        return floor >= 0 and not any(each.is_deletion for each in later)

    table, key = _table(history, rng, is_place)
    records = [each for each in table.records if each[1] != key]
    return replace(history, tables=_swap(history.tables, table, table._replace(records=records)))


def deleted_key_is_back(history: History, rng: random.Random) -> History:
    """A value from before an acknowledged deletion is the last value of the key."""

    def is_place(table: TableRead, key: str) -> bool:
        floor = table.floors.get(key, -1)
        writes = table.writes[key]
        return floor > 0 and any(each.number == floor and each.is_deletion for each in writes)

    table, key = _table(history, rng, is_place)
    old = table.floors[key] - 1
    records = [each for each in table.records if each[1] != key] + [(1 << 40, key, old)]
    return replace(history, tables=_swap(history.tables, table, table._replace(records=records)))


def lost_commit(history: History, rng: random.Random) -> History:
    """A lookup returns the offset from before an acknowledged commit."""
    commit = _pick(rng, [each for each in history.commits if each.floor > 0])
    back = Commit(commit.group, commit.partition, commit.floor - 1, commit.floor)
    return replace(history, commits=[*history.commits, back])


def skipped_record(history: History, rng: random.Random) -> History:
    """A record below the committed offset was never delivered."""
    delivery = _pick(rng, [each for each in history.deliveries if each.stored])
    skipped = _pick(rng, sorted(each for each in delivery.stored if each < delivery.committed))
    changed = delivery._replace(delivered=delivery.delivered - {skipped})
    return replace(history, deliveries=_swap(history.deliveries, delivery, changed))


def deleted_topic_is_back(history: History, rng: random.Random) -> History:
    """A deleted topic exists."""
    topic = _pick(rng, [each for each in history.topics if not each.should_exist])
    changed = topic._replace(exists=True)
    return replace(history, topics=_swap(history.topics, topic, changed))


def new_topic_has_old_records(history: History, rng: random.Random) -> History:
    """A topic that was created again has the records of the deleted one."""
    topic = _pick(rng, [each for each in history.topics if each.should_exist])
    changed = topic._replace(records=topic.records + 5)
    return replace(history, topics=_swap(history.topics, topic, changed))


Fault = Callable[[History, random.Random], History]
RECORD_FAULTS: Final[tuple[Fault, ...]] = (
    lost_suffix,
    lost_record,
    duplicated_record,
    reordered_records,
    foreign_record,
    lost_commit,
    skipped_record,
)
"""The faults for which producers and a consumer group are sufficient."""
FAULTS: Final[tuple[Fault, ...]] = (
    *RECORD_FAULTS,
    lost_key,
    deleted_key_is_back,
    deleted_topic_is_back,
    new_topic_has_old_records,
)


def missed_faults(
    histories: Sequence[History], rng: random.Random, faults: Sequence[Fault] = FAULTS
) -> dict[str, str]:
    """Plant each fault once; return those that were not found, with the reason."""
    missed: dict[str, Any] = {}
    for fault in faults:
        missed[fault.__name__] = "no history has a place for it"
        for history in rng.sample(histories, len(histories)):
            try:
                broken = fault(history, rng)
            except NoPlace:
                continue
            if check(broken):
                del missed[fault.__name__]
            else:
                missed[fault.__name__] = "the checks do not find it"
            break
    return missed
