"""The state that the batches of a log describe: a value for each key, and its transactions.

Replicas compact at different times, so their batches differ. Their states must not. This module
derives the state from the transaction markers alone, and uses no code of the broker.
"""

from typing import NamedTuple

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.record_decoding import Record, control_type, decode_records

COMMIT = 1


class State(NamedTuple):
    """The records of a log, by the outcome of their transactions."""

    committed: list[Record]
    """In the order of their offsets, including the records outside transactions."""
    undecided: dict[int, list[Record]]
    """The open transactions, by producer id."""
    is_aborted: dict[tuple[int, int], bool]
    """For the producer id and the offset of each record of an ended transaction."""

    @property
    def table(self) -> dict[bytes, bytes]:
        """The latest value of each key that is not deleted."""
        latest = {each.key: each.value for each in self.committed}
        return {key: value for key, value in latest.items() if value is not None}


def state_of(batches: bytes, start_offset: int = 0) -> State:
    state = State([], {}, {})
    for position, header in iter_headers(batches):
        if not header.records_count or header.next_offset <= start_offset:
            continue
        if header.is_control:
            records = state.undecided.pop(header.producer_id, [])
            commits = control_type(batches, position) == COMMIT
            state.is_aborted.update({(header.producer_id, x.offset): not commits for x in records})
            if commits:
                state.committed.extend(records)
            continue
        records = [
            each for each in decode_records(batches, position) if each.offset >= start_offset
        ]
        if not header.is_transactional:
            state.committed.extend(records)
        elif records:
            state.undecided.setdefault(header.producer_id, []).extend(records)
    state.committed.sort(key=lambda each: each.offset)
    return state


def difference(first: State, second: State) -> str | None:
    """Describe how the states of two replicas with the same end offset differ."""
    if values := sorted(first.table.items() ^ second.table.items()):
        return f"the values {values}"
    if producers := sorted(first.undecided.keys() ^ second.undecided.keys()):
        return f"the open transactions of the producers {producers}"
    for place in sorted(first.is_aborted.keys() & second.is_aborted.keys()):
        if first.is_aborted[place] != second.is_aborted[place]:
            return f"the outcome of the transaction at offset {place[1]}"
    return None
