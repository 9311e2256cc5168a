"""Hides the gaps in producers' sequences that this broker has caused itself. No I/O.

A producer has several batches in flight. A broker that is about to lead, or whose disk is full for
a moment, refuses the first ones, and then finds a gap before the next. If it answered
OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would send the unacknowledged batches of all partitions
again in a new producer epoch, and some would be stored twice. A batch that was sent before its
producer could learn of a refusal therefore gets the same error.

Source: https://github.com/confluentinc/librdkafka/issues/4953
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import KafkaErrorCode

from .producer_state import next_sequence

IN_FLIGHT_MS: Final = 2_000
"""Usual upper limit of the time until a producer learns of a refusal."""
MAX_IN_FLIGHT_MS: Final = 60_000
"""Time after which librdkafka no longer waits for a response (`socket.timeout.ms`)."""
MAX_REFUSALS: Final = 20_000
"""Maximum number of remembered refusals, each of which takes less than 1 KB."""
_GRACE_MS: Final[dict[int, int]] = {
    KafkaErrorCode.NOT_LEADER_OR_FOLLOWER: IN_FLIGHT_MS,
    KafkaErrorCode.BROKER_NOT_AVAILABLE: IN_FLIGHT_MS,
    KafkaErrorCode.NOT_ENOUGH_REPLICAS: IN_FLIGHT_MS,
    KafkaErrorCode.KAFKA_STORAGE_ERROR: 0,
}
"""The transient errors, and how long each also hides the gap before a repeated batch.

In a failover, the batches of an old and a new connection can interleave. Otherwise a grace period
would only use up the producer's retries.
"""


class _LastRefusal(NamedTuple):
    code: int
    time_ms: int
    end_sequence: int
    """The sequence after the last batch that got this error."""


class PassingRefusals:
    """The recent refusals of batches that their producers will send again."""

    def __init__(self) -> None:
        self._last: OrderedDict[tuple[tuple[str, int], int], _LastRefusal] = OrderedDict()
        """By partition and producer id, the oldest first."""

    def code_for(self, key: tuple[str, int], records: Piece, code: int, now_ms: int) -> int:
        """Record that a partition refuses a batch, and return the error code for its producer."""
        try:
            header = read_header(records)
        except CorruptBatchError:
            return code

        self._expire(now_ms)
        writer = key, header.producer_id
        end_sequence = next_sequence(header.base_sequence, header.last_offset_delta + 1)
        if code in _GRACE_MS:
            self._last[writer] = _LastRefusal(code, now_ms, end_sequence)
            self._last.move_to_end(writer)
            return code

        refusal = self._last.get(writer)
        if refusal is None or code != KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            return code

        # Responses keep their order, so a refusal can wait behind another partition's slow write.
        # A producer that simply continues has not seen it. One that repeats a batch has, and must
        # learn of the gap, because it has given up the missing batch.
        is_next_batch = header.base_sequence == refusal.end_sequence
        if not is_next_batch and now_ms >= refusal.time_ms + _GRACE_MS[refusal.code]:
            del self._last[writer]
            return code

        self._last[writer] = refusal._replace(end_sequence=end_sequence)
        return refusal.code

    def _expire(self, now_ms: int) -> None:
        while self._last:
            oldest = next(iter(self._last.values()))
            if len(self._last) <= MAX_REFUSALS and now_ms < oldest.time_ms + MAX_IN_FLIGHT_MS:
                return
            self._last.popitem(last=False)
