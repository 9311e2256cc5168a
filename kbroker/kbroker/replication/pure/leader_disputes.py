"""Notices when followers keep fetching a partition that this broker does not know it leads. No I/O.

Such a *dispute* is normal for a moment after each election, and lasts longer while a broker reads
or opens many partitions. But a broker whose reads from zkserver keep failing may never learn that
it leads. It answers probes and fetches promptly, so nothing else would show its fault. It therefore
answers the disputed fetches with `CUT_OFF`, and its followers report it as stalled (see
`controller.pure.liveness`).
"""

from collections.abc import Hashable
from typing import Final

from duolog_protocol.error_codes import KafkaErrorCode

CUT_OFF: Final = int(KafkaErrorCode.BROKER_NOT_AVAILABLE)
_METADATA_DIFFERS: Final = frozenset(
    {
        KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        KafkaErrorCode.NOT_LEADER_OR_FOLLOWER,
        KafkaErrorCode.UNKNOWN_LEADER_EPOCH,
        KafkaErrorCode.FENCED_LEADER_EPOCH,  # also the answer about a topic that was recreated
    }
)


class LeaderDisputes:
    """Tracks followers' fetches that this broker rejects because of differing metadata.

    For example, a follower takes this broker for the leader, but this broker doesn't know of its
    election yet.
    """

    def __init__(self) -> None:
        self._refused: set[Hashable] = set()
        """The partitions for which a follower's fetch was rejected since the last `on_tick`."""
        self._spans_ms: dict[Hashable, tuple[int, int]] = {}
        """For each partition: the times of the first and the last rejected fetch of a follower."""
        self._is_cut_off = False

    def on_error(self, key: Hashable, error_code: int) -> int:
        """Record that a follower's fetch of a partition has failed. Returns the code to send."""
        if error_code not in _METADATA_DIFFERS:
            return error_code
        self._refused.add(key)
        return CUT_OFF if self._is_cut_off else error_code

    def on_tick(
        self, now_ms: int, *, timeout_ms: int, backoff_ms: int, is_zkserver_failing: bool
    ) -> None:
        """Decide whether this broker is cut off from the cluster metadata.

        It is if its reads from zkserver fail, and it has been rejecting followers' fetches of some
        partition for half of `timeout_ms`. `backoff_ms` is the longest time between a follower's
        retries.
        """
        for key in self._refused:
            first_ms, _ = self._spans_ms.get(key, (now_ms, now_ms))
            self._spans_ms[key] = first_ms, now_ms
        self._refused.clear()

        # A dispute is over once the follower's next retry is overdue.
        since_ms = now_ms - backoff_ms - timeout_ms // 2
        self._spans_ms = {key: span for key, span in self._spans_ms.items() if span[1] >= since_ms}

        has_lasting_dispute = any(
            last_ms - first_ms >= timeout_ms // 2 for first_ms, last_ms in self._spans_ms.values()
        )
        self._is_cut_off = has_lasting_dispute and is_zkserver_failing
