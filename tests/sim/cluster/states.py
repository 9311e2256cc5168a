"""Checks the state of compacted partitions, as opposed to their records.

ReplicasAgree   all in-sync replicas have the same values, and the same transactions
IndexesAgree    the transactions that a replica reports as open or aborted are those of its log
StateIsKept     a key has its last acknowledged value, or that of a log that was elected since
KeysAreKept     a replica that wins an unclean election has the keys that it had, and nobody removed
"""

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any, Final

from duolog import TopicPartition
from kbroker.groups.pure.offsets_topic_records import OffsetKey, decode_key, decode_offset_value
from kbroker.replication.replica import Replica
from tests.checkers.replica_state import State, difference, state_of
from tests.sim.violation import Violation

OFFSETS: Final = TopicPartition("__consumer_offsets", 0)
TRANSACTIONS: Final = TopicPartition("__transaction_state", 0)


def read_state(replica: Replica, start_offset: int = 0) -> State:
    pieces = []
    for segment in replica.log.segments:
        if segment.size_bytes:
            with closing(replica.log.files.open(segment.path)) as file:
                pieces.append(file.pread(segment.size_bytes, 0))
    return state_of(b"".join(pieces), max(start_offset, replica.log.log_start_offset))


def agreed_state(replicas: Mapping[int, Replica]) -> State:
    """Return the state of replicas that end at the same offset. Raises Violation."""
    # Any of them can lead next, and the others then delete the records before its start.
    start_offset = max(each.log.log_start_offset for each in replicas.values())
    states = {broker_id: read_state(each, start_offset) for broker_id, each in replicas.items()}
    first_id = min(states)
    for broker_id, state in states.items():
        where = f"{replicas[broker_id].key.topic} on broker {broker_id}"
        if found := difference(states[first_id], state):
            raise Violation(f"ReplicasAgree: {where} and on broker {first_id} differ in {found}")
        _check_indexes(replicas[broker_id], state, start_offset, where)
    return states[first_id]


def _check_indexes(replica: Replica, state: State, start_offset: int, where: str) -> None:
    first_offsets = {row[0]: row[-1] for row in replica.producers.snapshot() if row[-1] >= 0}
    reported = {*first_offsets}
    with_all_records = {each for each in reported if first_offsets[each] >= start_offset}
    if not with_all_records <= state.undecided.keys() <= reported:
        raise Violation(f"IndexesAgree: {where} has {reported} open, not {[*state.undecided]}")
    for (producer_id, offset), is_aborted in state.is_aborted.items():
        listed = {each.producer_id for each in replica.log.aborted.overlapping(offset, offset + 1)}
        if (producer_id in listed) != is_aborted:
            raise Violation(f"IndexesAgree: {where} has the wrong outcome at offset {offset}")


class Expected:
    """The values that the keys of one partition may have. None stands for a missing key.

    The keys of `OFFSETS` are the names of groups, and its values their committed offsets.
    """

    def __init__(self, key: TopicPartition) -> None:
        self._key = key
        self._possible: dict[Any, set[Any]] = {}
        self._expired: set[tuple[Any, Any]] = set()
        """The keys and values of the records that retention or DeleteRecords may remove."""
        self._held: dict[int, set[Any]] = {}
        """By broker: its keys when it was last in sync, without those that may be gone since."""
        self._removed: set[Any] = set()
        """The keys that have ever had a tombstone or an expired record."""

    def on_sending(self, changes: Mapping[Any, Any]) -> None:
        self._removed |= {key for key, value in changes.items() if value is None}

    def on_expired(self, records: Iterable[tuple[Any, Any]]) -> None:
        self._expired.update(records)
        self._removed |= {key for key, _ in self._expired}

    def on_in_sync(self, broker_ids: Iterable[int], state: State) -> None:
        for broker_id in broker_ids:
            self._held[broker_id] = {*self.decoded(state.table.items())}

    def on_log_lost(self, broker_id: int) -> None:
        self._held.pop(broker_id, None)

    def on_sent(self, changes: Mapping[Any, Any]) -> None:
        for key, value in changes.items():
            self._possible.setdefault(key, {None}).add(value)

    def on_acknowledged(self, changes: Mapping[Any, Any]) -> None:
        self._possible |= {key: {value} for key, value in changes.items()}

    def on_unclean_election(self, broker_id: int, elected: State) -> None:
        """Expect what the elected log has. Its open transactions may end either way."""
        table = self.decoded(elected.table.items())
        if lost := self._held.get(broker_id, set()) - self._removed - table.keys():
            where = f"{self._key.topic} on broker {broker_id}"
            raise Violation(f"KeysAreKept: {where} is elected without {sorted(lost)}")
        for keys in self._held.values():
            keys.intersection_update(table)

        self._possible = {}
        self.on_acknowledged(table)
        for records in elected.undecided.values():
            self.on_sent(self.decoded((each.key, each.value) for each in records))

    def decoded(self, rows: Iterable[tuple[bytes, bytes | None]]) -> dict[Any, Any]:
        if self._key != OFFSETS:
            return dict(rows)
        offsets = {}
        for key, value in rows:
            if isinstance(found := decode_key(key), OffsetKey):
                offsets[found.group_id] = value and decode_offset_value(value).offset
        return offsets

    def check_log(self, state: State) -> None:
        """Skip the keys of open transactions, whose markers can still be on their way."""
        undecided = [(x.key, x.value) for records in state.undecided.values() for x in records]
        self.check(self.decoded(state.table.items()), "StateIsKept", self.decoded(undecided))

    def check(self, table: Mapping[Any, Any], invariant: str, skipped: Iterable[Any] = ()) -> None:
        for key in sorted({*table, *self._possible}.difference(skipped)):
            value, possible = table.get(key), self._possible.get(key, {None})
            has_expired = value is None and any((key, each) in self._expired for each in possible)
            if value not in possible and not has_expired:
                where = f"{key!r} in {self._key.topic}"
                raise Violation(f"{invariant}: {where} is {value!r}, not one of {possible}")
