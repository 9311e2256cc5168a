"""Checks what the pipelines and the readers of `transaction_world` observe.

Each attempt copies some input records to the topics `out` and `table`; `table` is compacted.

    NoDirtyRead       a read_committed reader gets only records whose commit was requested
    Atomic            all records of an attempt are visible, or none; its result tells which
    ExactlyOnce       `out` has each input once, in the order of its partition
    ReadersAgree      a reader during the faults has read the same as one after them
    TableIsCurrent    compaction keeps the last committed value of each key
    Rewind            after an abort a consumer returns the same records, after a commit the next
    CommittedOffset   it is not before an acknowledged commit, and not after a requested one
    GenerationFences  a group accepts no offsets of a generation after a later one has begun
    EpochFences       no epoch is given out twice, and an older one adds nothing to a transaction
    NoLateEntry       a delayed batch, offset, commit or abort never enters the next transaction
"""

from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

from duolog import ConsumerRecord
from duolog_protocol.batches.batch_headers import read_header
from tests.sim.violation import Violation

from .transaction_wire import Answered, Request

Input = tuple[int, int]
"""Partition and offset of an input record."""
OUTPUTS: Final = ("out", "table")


@dataclass
class Attempt:
    """One transaction of a pipeline."""

    number: int
    inputs: list[Input]
    result: str = "open"
    """Then `requested`, which stays if the result is unknown, `committed` or `aborted`."""
    producer: tuple[int, int] | None = None
    """Id and epoch of its batches, once a broker has stored one."""

    def value(self, source: Input) -> bytes:
        return b"%d %d %d" % (self.number, *source)


def key_of(source: Input) -> bytes:
    """Return a key that two consecutive inputs of a partition share."""
    return b"%d %d" % (source[0], source[1] // 2)


def require(holds: object, invariant: str, *details: object) -> None:
    if not holds:
        raise Violation(f"{invariant}: {' '.join(map(str, details))}")


class Ledger:
    """The expected records and their outcomes."""

    def __init__(self) -> None:
        self.attempts: list[Attempt] = []
        self.stored: set[tuple[str, int]] = set()
        """Topics and offsets of the acknowledged batches."""
        self._generation_id = -1
        self._epochs: dict[int, int] = {}
        self._started: set[tuple[int, int]] = set()

    def begin(self, inputs: list[Input]) -> Attempt:
        self.attempts.append(Attempt(len(self.attempts), inputs))
        return self.attempts[-1]

    def _origin(self, record: ConsumerRecord) -> tuple[Attempt, Input]:
        number, partition, offset = map(int, record.value.split())
        return self.attempts[number], (partition, offset)

    def on_read(self, record: ConsumerRecord) -> None:
        attempt, _ = self._origin(record)
        require(attempt.result in ("requested", "committed"), "NoDirtyRead", record, attempt)

    def check_output(
        self, inputs: list[Input], during: list[ConsumerRecord], after: list[ConsumerRecord]
    ) -> None:
        """Check the records of two readers, when all inputs are processed."""
        out = [each for each in after if each.topic == "out"]
        origins = [self._origin(each) for each in out]
        copied = sorted([source for _, source in origins], key=lambda source: source[0])
        require(copied == sorted(inputs), "ExactlyOnce", copied)
        visible = Counter(attempt.number for attempt, _ in origins)
        for each in self.attempts:
            whole = len(each.inputs)
            allowed = {"committed": [whole], "requested": [0, whole]}.get(each.result, [0])
            require(visible[each.number] in allowed, "Atomic", each, visible[each.number])
        early = [each for each in during if each.topic == "out"]
        require(early == out, "ReadersAgree", [each.value for each in early])
        wanted = {key_of(source): attempt.value(source) for attempt, source in origins}
        for records in (during, after):
            rows = [each for each in records if each.topic == "table"]
            values = [each.value for each in rows]
            require(set(values) <= {each.value for each in out}, "Atomic", "table has", values)
            require(len(set(values)) == len(values), "ExactlyOnce", "table has", values)
            require({each.key: each.value for each in rows} == wanted, "TableIsCurrent", values)

    # ---- requests -------------------------------------------------------------------------------

    def observe(self, request: Request) -> Answered | None:
        """Return the check of the response to a request that leaves now."""
        message = request.message
        match request.api.name:
            case "SyncGroup":
                return lambda response: self._on_synced(message.generation_id, response)
            case "InitProducerId" if message.transactional_id is not None:
                return lambda response: self._on_epoch(message, response)
            case "Produce" if request.origin is not None:
                return lambda response: self._on_produced(request, response)
            case "OffsetFetch":
                lowest = self._ends("committed")
                return lambda response: self._on_offsets(lowest, response)
            case "TxnOffsetCommit" if message.generation_id < self._generation_id:
                return lambda response: _refused("GenerationFences", message, response)
            case "AddPartitionsToTxn":
                (wanted,) = message.transactions
                if wanted.producer_epoch < self._epochs.get(wanted.producer_id, 0):
                    return lambda response: _refused("EpochFences", wanted, *response.transactions)
        return None

    def check_late(
        self, request: Request, response: Any, following: Attempt, stored: set[tuple[str, int]]
    ) -> None:
        """Check the response to a request that arrived during a later attempt of its pipeline.

        A batch may be recognized as a duplicate of one in `stored`.
        """
        if request.api.name == "EndTxn":
            is_old_result = (response.producer_id, response.producer_epoch) == following.producer
            is_accepted = not response.error_code and not is_old_result
        elif request.api.name == "Produce":
            is_accepted = not _stored(response) <= stored
        else:
            is_accepted = not all(each.error_code for each in response.partitions)
        require(not is_accepted, "NoLateEntry", request.api.name, "entered", following)

    def _on_produced(self, request: Request, response: Any) -> None:
        if stored := _stored(response):
            self.stored |= stored
            header = read_header(request.message.partitions[0].records)
            request.origin.producer = (header.producer_id, header.producer_epoch)

    def _on_synced(self, generation_id: int, response: Any) -> None:
        if not response.error_code:
            self._generation_id = max(self._generation_id, generation_id)

    def _on_epoch(self, request: Any, response: Any) -> None:
        producer_id, epoch = producer = response.producer_id, response.producer_epoch
        is_new = request.producer_id < 0  # other requests may be retries
        require(not (is_new and producer in self._started), "EpochFences", producer, "again")
        self._started.add(producer)
        self._epochs[producer_id] = max(self._epochs.get(producer_id, 0), epoch)

    def _ends(self, *results: str) -> dict[int, int]:
        done = [each for it in self.attempts if it.result in results for each in it.inputs]
        return {partition: offset + 1 for partition, offset in sorted(done)}

    def _on_offsets(self, lowest: dict[int, int], response: Any) -> None:
        highest = self._ends("committed", "requested")
        for group in response.groups:
            for each in group.partitions:
                if not group.error_code and not each.error_code:
                    low, high = lowest.get(each.partition, -1), highest.get(each.partition, 0)
                    require(low <= each.offset <= high, "CommittedOffset", each, low, high)


def _stored(response: Any) -> set[tuple[str, int]]:
    return {(each.topic, each.base_offset) for each in response.partitions if not each.error_code}


def _refused(invariant: str, request: Any, *responses: Any) -> None:
    codes = [each.error_code for response in responses for each in response.partitions]
    require(all(codes), invariant, "accepted", request)
