"""Keeps a producer's batches in order after a retriable error. No I/O.

Suppose that a new producer has three batches in flight, with the sequence numbers 0, 10 and 20. The
first one arrives just before this broker becomes the leader:

    batch   the partition by itself       the response
    0       rejects it: not the leader    NOT_LEADER_OR_FOLLOWER, and a rejection is recorded
    10      would append it               NOT_LEADER_OR_FOLLOWER, because batch 0 must come first
    20      would append it               the same
    0       appends the retry             success, which ends the rejection
    10, 20  appends the retries           success

The partition alone would append batch 10, because it doesn't know the producer and accepts any
sequence. librdkafka would take that success as proof that batch 0 is stored, and batch 0 would be
lost. A partition that does know the producer would answer OUT_OF_ORDER_SEQUENCE_NUMBER, after which
librdkafka stores some batches twice. So batches 10 and 20 get a retriable error in both cases.

Batch 0 may also have been rejected by another broker. This one then sees an unknown producer that
starts at sequence 10, just as if the producer's state had expired. To tell the two cases apart, it
rejects batch 10 once: a producer always retries its oldest batch first.

A producer has at most one rejection in a partition. For each batch, the first matching row applies.
The first three need a rejection that the producer may not have seen when it sent the batch.

    the batch                              the response           the rejection
    leaves a gap in the sequence           the rejection's error  stays
    is a later one, with another error     that error             stays
    is a later one, without an error       SEND_OLDEST_BATCH      stays
    has a retriable error                  that error             starts with this batch
    has a final error                      that error             is removed
    is the awaited retry                   success                ends
    has a predecessor that is not stored   SEND_OLDEST_BATCH      starts with this batch
    is any other                           success                ends

Source: KAFKA-14920, KAFKA-15591, https://github.com/confluentinc/librdkafka/issues/4953
"""

from collections import OrderedDict
from typing import Final

from duolog_protocol.batches.batch_headers import SEQUENCE_MODULUS, BatchHeader
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import broker_error

from .producer_state import next_sequence

IN_FLIGHT_MS: Final = 2_000
"""Time within which a producer normally learns that its batch was rejected."""
MAX_IN_FLIGHT_MS: Final = 60_000
"""Time after which librdkafka no longer waits for a response (`socket.timeout.ms`)."""
MAX_REJECTIONS: Final = 20_000
"""Maximum number of rejected batches that are remembered. Each takes less than 1 KB."""
SEND_OLDEST_BATCH: Final = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
"""Error for a batch that may overtake another. All clients retry it, librdkafka without limit."""
_RETRIABLE: Final = frozenset(
    code
    for code in KafkaErrorCode
    if broker_error(code).retriable and code != KafkaErrorCode.CORRUPT_MESSAGE
)
"""The errors after which a retry of the same batch can succeed."""
_FAILOVER_ERRORS: Final = frozenset(
    {
        KafkaErrorCode.NOT_LEADER_OR_FOLLOWER,
        KafkaErrorCode.BROKER_NOT_AVAILABLE,
        KafkaErrorCode.NOT_ENOUGH_REPLICAS,
    }
)
"""The errors of a failover, when batches from a producer's old and new connections can mix."""

_Writer = tuple[tuple[str, int], int]
"""A partition and a producer id."""


class _Rejection:
    """A producer's oldest rejected batch in a partition, and the batches in flight after it."""

    __slots__ = (
        "_end_sequence",
        "_epoch",
        "_grace_end_ms",
        "_is_injected",
        "_sequence",
        "error",
        "has_ended",
        "time_ms",
    )

    def __init__(self, header: BatchHeader, error: int, time_ms: int, is_injected: bool) -> None:
        self._epoch = header.producer_epoch
        self._sequence = header.base_sequence
        self.has_ended = False
        self.extend_to(header)
        self.renew(error, time_ms, is_injected)

    def extend_to(self, header: BatchHeader) -> None:
        """Record the newest batch that was rejected."""
        self._end_sequence = next_sequence(header.base_sequence, header.last_offset_delta + 1)

    def renew(self, error: int, time_ms: int, is_injected: bool) -> None:
        """Record the newest retriable error that the producer's rejected batches have received."""
        self.error = error
        self.time_ms = time_ms
        self._is_injected = is_injected

        # Without interleaving, a grace period would only use up the producer's retries.
        may_interleave = error in _FAILOVER_ERRORS and not is_injected
        self._grace_end_ms = time_ms + IN_FLIGHT_MS if may_interleave else time_ms

    def hold_back(self) -> None:
        """Make the producer's later batches fail with an error that librdkafka retries forever."""
        self.error = SEND_OLDEST_BATCH

    def end(self) -> None:
        """Stop rejecting the producer's later batches, because one of its batches was accepted.

        The rejection is kept, because batches from an old connection may still arrive out of order.
        """
        self.has_ended = True

    def precedes(self, header: BatchHeader) -> bool:
        """Return whether the rejected batch still awaits its retry, and is older than this one."""
        distance = self._distance_to(header)
        return distance is not None and 0 < distance < SEQUENCE_MODULUS // 2

    def may_be_unseen(self, header: BatchHeader, now_ms: int) -> bool:
        """Return whether the producer may have sent this batch before it saw the earlier error."""
        # Responses keep their order, so a rejection can wait behind another partition's slow write.
        # A producer that simply continues has not seen it.
        if header.base_sequence == self._end_sequence:
            return True

        # One that repeats a later batch has given up the rejected one, unless the first copy came
        # from an old connection.
        return now_ms < self._grace_end_ms

    def is_awaited_retry(self, header: BatchHeader) -> bool:
        """Return whether this batch is a retry, and the oldest one that its producer still has."""
        distance = self._distance_to(header)
        if distance is None:
            return False

        # If connections cannot interleave, the retry of a later batch proves that the producer has
        # given up those before it.
        rejected_count = (self._end_sequence - self._sequence) % SEQUENCE_MODULUS
        return distance == 0 or (self._is_injected and distance < rejected_count)

    def _distance_to(self, header: BatchHeader) -> int | None:
        if self.has_ended or header.producer_epoch != self._epoch:
            return None
        return (header.base_sequence - self._sequence) % SEQUENCE_MODULUS


class RejectedBatches:
    """The recently rejected batches that their producers will send again."""

    def __init__(self) -> None:
        self._rejections: OrderedDict[_Writer, _Rejection] = OrderedDict()
        """The rejected batch of each partition and producer id, least recently rejected first."""

    def on_batch(
        self,
        key: tuple[str, int],
        header: BatchHeader,
        now_ms: int,
        *,
        error: int = 0,
        lacks_predecessor: bool = False,
        is_legacy: bool = False,
        is_injected: bool = False,
    ) -> int:
        """Record a batch, and return the error for its producer, or 0 if it may be appended.

        `error` is the partition's own reason to reject the batch, if any. `lacks_predecessor` means
        that the partition doesn't know the producer, and the sequence is not 0. Such a batch is
        normally rejected once, to make the producer resend its oldest batch. `is_legacy` exempts a
        client that would lose records in that retry.

        `is_injected` means that a test cluster has injected the error. Such a cluster drops the
        requests of closed connections, so the batches of two connections never interleave.
        """
        self._expire(now_ms)
        writer = key, header.producer_id
        rejection = self._rejections.get(writer)

        # The batches that were in flight behind a rejected one share its rejection.
        if rejection is not None and rejection.may_be_unseen(header, now_ms):
            if error == KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
                rejection.extend_to(header)
                return rejection.error
            if rejection.precedes(header):
                rejection.extend_to(header)
                if error in _RETRIABLE:
                    rejection.renew(error, now_ms, is_injected)
                    self._rejections.move_to_end(writer)
                elif not error:
                    rejection.hold_back()
                return error or rejection.error

        # Another broker may have rejected the predecessor.
        if not error and lacks_predecessor and not _counts_as_oldest(header, rejection, is_legacy):
            error = SEND_OLDEST_BATCH

        if not error:
            if rejection is not None:
                rejection.end()
            return 0

        # No older batch awaits its retry, so this one does, unless its error is final.
        self._rejections.pop(writer, None)
        if error in _RETRIABLE:
            self._rejections[writer] = _Rejection(header, error, now_ms, is_injected)
        return error

    def _expire(self, now_ms: int) -> None:
        rejections = self._rejections
        while rejections:
            oldest = next(iter(rejections.values()))
            if len(rejections) <= MAX_REJECTIONS and now_ms < oldest.time_ms + MAX_IN_FLIGHT_MS:
                return
            rejections.popitem(last=False)


def _counts_as_oldest(header: BatchHeader, rejection: _Rejection | None, is_legacy: bool) -> bool:
    """Return whether to assume that an unknown producer has no older batch left to send.

    That holds for the retry of its oldest rejected batch. A legacy client, which loses records if
    it is made to retry, is also trusted while none of its batches awaits a retry.
    """
    if rejection is None or rejection.has_ended:
        return is_legacy
    return rejection.is_awaited_retry(header)


def producer_problem(code: KafkaErrorCode, header: BatchHeader) -> str:
    """Return the message for a batch that conflicts with the state of its producer."""
    reason = {
        KafkaErrorCode.INVALID_PRODUCER_EPOCH: "the partition has seen a newer epoch",
        KafkaErrorCode.INVALID_TXN_STATE: "the batch is not part of its open transaction",
        KafkaErrorCode.TRANSACTION_COORDINATOR_FENCED: "the partition has seen a newer coordinator",
        KafkaErrorCode.UNKNOWN_PRODUCER_ID: (
            f"an earlier transaction has used sequence {header.base_sequence}; abort this one"
        ),
        SEND_OLDEST_BATCH: (
            f"an earlier batch may be missing before sequence {header.base_sequence}; "
            "retry, starting with the oldest unacknowledged batch"
        ),
    }.get(code, f"sequence {header.base_sequence} does not follow the last batch")
    return f"producer {header.producer_id} epoch {header.producer_epoch}: {reason}"
