"""Decides which brokers are gone, so that an unclean election may give up their records. No I/O.

A missing registration proves nothing, because the controller may have deleted it after a wrong
verdict. A running broker then registers again at once. A broker is therefore *gone* only after one
controller has missed its registration for a whole session timeout, without losing its connection
to zkserver. This module knows nothing about probes and verdicts.
"""

from collections.abc import Iterable

from ...metadata.metadata_image import MetadataImage


class Absences:
    """How long each broker has been missing."""

    def __init__(self) -> None:
        self.gone: frozenset[int] = frozenset()
        self._started_ms = 0
        self._known: set[int] = set()
        """Ids of the brokers that can be in an ISR; empty until the first `on_image`."""
        self._missed_since_ms: dict[int, int] = {}

    def start_over(self, now_ms: int) -> None:
        """Forget all absences, because brokers may have been unable to register meanwhile."""
        self.gone = frozenset()
        self._started_ms = now_ms
        self._known.clear()
        self._missed_since_ms.clear()

    def on_registered(self, broker_ids: Iterable[int]) -> None:
        """End the absence of brokers, even if their registrations are about to be deleted."""
        for broker_id in broker_ids:
            self._missed_since_ms.pop(broker_id, None)
        self.gone = self.gone.intersection(self._missed_since_ms)

    def on_image(self, image: MetadataImage, now_ms: int, timeout_ms: int) -> None:
        """Update `gone`. `now_ms` is the time at which the image's brokers were known."""
        if not self._known:
            for topic in image.topics.values():
                for partition in topic.partitions.values():
                    self._known.update(partition.replicas)
        self._known.update(image.brokers)

        for broker_id in self._known.difference(image.brokers):
            self._missed_since_ms.setdefault(broker_id, max(now_ms, self._started_ms))
        missed = self._missed_since_ms.items()
        self.gone = frozenset(
            broker_id for broker_id, since_ms in missed if now_ms >= since_ms + timeout_ms
        )

    def deadline_ms(self, timeout_ms: int) -> int | None:
        """Return when the next broker will be gone, unless it registers."""
        pending = self._missed_since_ms.keys() - self.gone
        deadlines = [self._missed_since_ms[broker_id] + timeout_ms for broker_id in pending]
        return min(deadlines, default=None)
