"""Compares the coordinators of a simulated broker with a replay of their logs.

MemoryIsReplay   once all its batches have committed, a coordinator has the committed offsets,
                 the progress of share groups and the transactions that its log describes
"""

from duolog_cluster.sim.cluster import SimMember
from kbroker.coordinator.pure.replay import Replay
from kbroker.groups.pure.offsets_topic_records import KindKey, OffsetKey
from kbroker.groups.pure.offsets_topic_records import decode_record as decode_group_record
from kbroker.groups.pure.shares.group import ShareGroup
from kbroker.groups.pure.shares.records import PARTITION_KEY, decode_state, reader_of
from kbroker.transactions.pure import state_records
from kbroker.transactions.pure.transitions import PREPARED

from .ledger import batches_of
from .transaction_ledger import require


class Replays:
    """Checks each coordinator of one broker whenever its log has grown and it is idle."""

    def __init__(self, member: SimMember) -> None:
        self._member = member
        self._checked_ends: dict[object, int] = {}

    def check(self) -> None:
        """Raises Violation."""
        server = self._member.server
        if server is None or server.groups is None or server.transactions is None:
            return

        for coordinator, log in self._idle(server.groups):
            if not any(group.is_storing for group in coordinator.groups.values()):
                self._compare(_stored_groups(log), _live_groups(coordinator))
        for coordinator, log in self._idle(server.transactions.coordinator):
            self._compare_transactions(log, coordinator)

    def _idle(self, host):
        for number, led in host._led.items():
            replica = self._member.server.replicas.get((host.topic.name, number))
            if replica is None or not led.loaded.is_set():
                continue

            writer, end_offset = led.coordinator.writer, replica.log.log_end_offset
            is_writing = writer.has_decisions or writer._appended or writer._timed_out
            if not is_writing and self._checked_ends.get(led) != end_offset:
                self._checked_ends[led] = end_offset
                yield led.coordinator, replica.log

    def _compare_transactions(self, log, coordinator) -> None:
        stored = dict(_replayed(log, state_records.decode_record))
        live = dict(coordinator.transactions)

        # The end of a transaction need not be stored, because a replay writes its markers again.
        for name, transaction in list(stored.items()):
            if transaction.state in PREPARED and name in live:
                del stored[name], live[name]
        self._compare(_essentials(stored), _essentials(live))

    def _compare(self, stored, live) -> None:
        require(stored == live, "MemoryIsReplay", self._member.name, "has", live, "not", stored)


def _replayed(log, decode=decode_group_record):
    records = []
    replay = Replay(records.append, decode)
    for _, batch in batches_of(log, 0, log.log_end_offset):
        replay.add(batch)
    while not replay.apply_some(1_000):
        pass
    return records


def _essentials(transactions):
    return {
        name: (each.producer_id, each.producer_epoch, each.state, sorted(each.partitions))
        for name, each in transactions.items()
    }


def _stored_groups(log):
    found = {}
    for key, value in _replayed(log):
        if isinstance(key, OffsetKey):
            found[key] = value.offset
        elif isinstance(key, KindKey) and key.version == PARTITION_KEY:
            found[key] = decode_state(reader_of(value))
    return found


def _live_groups(coordinator):
    found = {}
    for name, group in coordinator.groups.items():
        for partition in group.offsets.partitions():
            if (value := group.offsets.get(partition)) is not None:
                found[OffsetKey(name, *partition)] = value.offset

        is_share_group = isinstance(group.protocol, ShareGroup)
        topics = group.protocol.progress._states if is_share_group else {}
        for topic_id, states in topics.items():
            for number, state in states.items():
                found[KindKey(PARTITION_KEY, name, f"{topic_id}:{number}")] = state
    return found
