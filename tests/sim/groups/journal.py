"""The records that were appended to a partition of `__consumer_offsets`, and the expected state.

The journal does not know how the coordinator replays or compacts the log: it applies every record
that was appended, in their order.
"""

from collections.abc import Mapping
from typing import Any

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.record_decoding import decode_columns
from kbroker.groups.pure.group import Group
from kbroker.groups.pure.offsets_topic_records import (
    GroupKey,
    OffsetKey,
    decode_group_value,
    decode_key,
    decode_offset_value,
)
from kbroker.storage.log import Log
from tests.sim.violation import Violation

READ_BYTES = 100_000
State = tuple[Any, ...]


class Journal:
    """The records that the coordinator has written. Offsets are the indexes of `entries`."""

    def __init__(self, is_synced: bool) -> None:
        """`is_synced`: acknowledged records are synced (durability=fsync)."""
        self.is_synced = is_synced
        self.entries: list[tuple[bytes, bytes | None]] = []
        self.start = 0
        """Records below this offset were lost with an unsynced segment."""
        self.acknowledged_end = 0
        self.unanswered_count = 0
        """Appends without a result."""
        self.is_uncertain = False
        """An append has failed, so the state may differ from the log."""
        self.power_was_cut = False
        self.states: dict[str, State] = {}
        """The state of groups when the coordinator ended."""

    def append(self, batch: bytes, start: int, end: int) -> list[tuple[str, int | None]]:
        """Record a batch with the offsets [start, end).

        Returns the deleted groups (group, None) and offsets (group, partition).
        """
        if start != len(self.entries):
            raise Violation(f"SuffixOnly: appended at {start}, expected {len(self.entries)}")
        columns = decode_columns(batch)
        deleted: list[tuple[str, int | None]] = []
        for encoded, value in zip(columns.keys, columns.values, strict=True):
            assert encoded is not None
            self.entries.append((encoded, value))
            key = decode_key(encoded)
            assert key is not None
            self.states.pop(key.group_id, None)
            if value is None:
                deleted.append((key.group_id, getattr(key, "partition", None)))
        assert end == len(self.entries), (end, len(self.entries))
        return deleted

    def check_log(self, log: Log) -> bool:
        """Compare the log with the journal. Returns whether acknowledged records are lost."""
        start, end, before = log.log_start_offset, log.log_end_offset, len(self.entries)
        power_was_cut, self.power_was_cut = self.power_was_cut, False
        self.unanswered_count, self.is_uncertain = 0, False
        if end > before or (end < before and not power_was_cut):
            raise Violation(f"SuffixOnly: the log ended at {before}, now at {end}")
        # Without an acknowledged record, the first segment may be lost with its name.
        is_lost = end < self.acknowledged_end or self.start < min(start, self.acknowledged_end)
        if is_lost and (self.is_synced or not power_was_cut):
            raise Violation(
                f"NoAckedWriteLost: the log has [{start}, {end}), acknowledged were "
                f"[{self.start}, {self.acknowledged_end})"
            )
        if end < before or is_lost:
            self.states.clear()
        del self.entries[end:]
        self.start, self.acknowledged_end = start, end
        self._check_latest(log)
        return is_lost

    def _latest(self) -> dict[bytes, int]:
        """Return the offset of the last record of each key."""
        return {self.entries[offset][0]: offset for offset in range(self.start, len(self.entries))}

    def _check_latest(self, log: Log) -> None:
        found: dict[int, tuple[bytes | None, bytes | None]] = {}
        offset = log.log_start_offset
        while offset < log.log_end_offset:
            piece = log.read(offset, max_bytes=READ_BYTES, end_offset=log.log_end_offset)
            data = b"".join(piece.read())
            for position, header in iter_headers(data):
                columns = decode_columns(data, position, header)
                found.update(
                    zip(
                        columns.offsets,
                        zip(columns.keys, columns.values, strict=True),
                        strict=True,
                    )
                )
            offset = piece.end_offset
        for key, offset in self._latest().items():
            entry = self.entries[offset]
            if found.get(offset, (key, None)) != entry:
                raise Violation(
                    f"LatestValueKept: {decode_key(key)} at {offset}: {found.get(offset)}"
                )

    def check_state(self, groups: Mapping[str, Group]) -> None:
        """Compare loaded groups with the records, and with the groups before the restart."""
        expected = self._expected()
        actual = {group_id: state_of(group) for group_id, group in groups.items()}
        if actual != expected:
            raise Violation(f"ReplayedState: loaded {actual}, the records are {expected}")
        for group_id, state in self.states.items():
            if actual.get(group_id) != state:
                raise Violation(
                    f"SameState: {group_id} was {state}, it is now {actual.get(group_id)}"
                )
        self.states.clear()

    def check_offsets(self, groups: Mapping[str, Group]) -> None:
        """Compare the offsets of running groups with the records. Their members may be ahead."""
        expected = {name: state[-1] for name, state in self._expected().items() if state[-1]}
        actual = {name: offsets for name in groups if (offsets := state_of(groups[name])[-1])}
        if actual != expected:
            raise Violation(f"MemoryIsReplay: memory has {actual}, the records are {expected}")

    def _expected(self) -> dict[str, State]:
        offsets: dict[str, dict[tuple[str, int], int]] = {}
        generations: dict[str, State] = {}
        for encoded, offset in self._latest().items():
            key, value = decode_key(encoded), self.entries[offset][1]
            if value is None:
                continue
            if isinstance(key, OffsetKey):
                committed = decode_offset_value(value).offset
                offsets.setdefault(key.group_id, {})[key.topic, key.partition] = committed
            elif isinstance(key, GroupKey):
                found = decode_group_value(value)
                members = {each.member_id: each.assignment for each in found.members}
                state = "Stable" if members else "Empty"
                generations[key.group_id] = (
                    state,
                    found.generation_id,
                    found.protocol_name,
                    found.leader,
                    members,
                )
        return {
            group_id: (
                *generations.get(group_id, ("Empty", 0, None, None, {})),
                offsets.get(group_id, {}),
            )
            for group_id in generations.keys() | offsets.keys()
        }


def state_of(group: Group) -> State:
    """Return what the log stores of a group."""
    membership = group.protocol
    offsets = {}
    for partition in group.offsets.partitions():
        value = group.offsets.get(partition)
        if value is not None:
            offsets[partition] = value.offset
    return (
        membership.state.value,
        membership.generation_id,
        membership.protocol_name,
        membership.members.leader,
        {each.member_id: each.assignment for each in membership.members.by_id.values()},
        offsets,
    )
