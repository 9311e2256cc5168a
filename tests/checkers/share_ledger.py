"""The invariants of a share group, for the simulation and for clusters of real processes.

NoReturn     no fetch that began after a confirmed accept or reject delivers the record
Finished     the group finishes a record only after an accept, a reject or its last delivery
Limit        no delivery count exceeds the limit
NoDirtyRead  every delivered record was queued, and not aborted
"""

import contextlib
import itertools
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from duolog import Error, ShareConsumer, ShareRecord
from duolog.consumer.share_session import ShareSession
from tests.sim.cluster.transaction_ledger import require

Key = tuple[int, int]
"""Partition and offset."""


class ShareLedger:
    """The records of one topic, and what the members of one group have seen of them."""

    def __init__(self, delivery_limit: int) -> None:
        self.queued: set[Key] = set()
        """The records that producers have had acknowledged, and committed."""
        self.marks: Counter[str] = Counter()
        self._limit = delivery_limit
        self._ticks = itertools.count()
        self._decided: set[Key] = set()
        self._confirmed: dict[Key, int] = {}
        self._counts: defaultdict[Key, int] = defaultdict(int)

    def watch(self, consumer: ShareConsumer) -> None:
        """Check the deliveries to a member when they arrive, before they wait for its `poll`."""
        fetch = consumer._fetch

        async def watched(node_id: int, session: ShareSession, *rest: Any) -> None:
            session.fetch = self._checked_fetch(session)
            await fetch(node_id, session, *rest)

        consumer._fetch = watched

    def _checked_fetch(self, session: ShareSession) -> Callable:
        async def fetch(*arguments: Any) -> Any:
            began = next(self._ticks)
            results = await ShareSession.fetch(session, *arguments)
            for (_, partition), each in results.items():
                self.on_acquired(partition, each.acquired)
                for first, last, count in each.acquired:
                    for offset in range(first, last + 1):
                        self._on_delivered((partition, offset), count, began)
            return results

        return fetch

    def on_acquired(self, partition: int, acquired: Iterable[tuple[int, int, int]]) -> None:
        """Note the delivery counts of ranges."""
        for first, last, count in acquired:
            for key in [(partition, offset) for offset in range(first, last + 1)]:
                self._counts[key] = max(self._counts[key], count)

    def _on_delivered(self, key: Key, count: int, began: int) -> None:
        require(self._confirmed.get(key, began) >= began, "NoReturn", key, "delivery", count)
        require(1 <= count <= self._limit, "Limit", key, "has the delivery count", count)
        self.marks["redelivered" if count > 1 else "delivered"] += 1

    async def settle(
        self, consumer: ShareConsumer, records: list[ShareRecord], rng: random.Random
    ) -> None:
        """Give random outcomes to records, and commit them."""
        finished = []
        for record in records:
            require(record.value != b"aborted", "NoDirtyRead", record)
            outcome = rng.choices(["accept", "reject", "release"], [12, 1, 3])[0]
            outcome = (
                "release" if record.value == b"poison" or record.offset % 500 == 499 else outcome
            )
            consumer.acknowledge(record, outcome)
            if outcome != "release":
                finished.append(record)
        self._decided.update(each[1:3] for each in finished)
        with contextlib.suppress(Error):
            failed = await consumer.commit()
            self.marks.update(f"unconfirmed: {type(x).__name__}" for x in failed.values())
            for each in finished:
                if each[:2] not in failed:
                    self._confirmed.setdefault(each[1:3], next(self._ticks))
                    self.marks["confirmed"] += 1

    def check_finished(self, lost_deliveries: int) -> None:
        """Check the records after the group has finished all.

        A record's last deliveries may have gone unseen to a member that failed: at most
        `lost_deliveries` of them.
        """
        for key in self.queued - self._decided:
            count = self._counts[key]
            require(count + lost_deliveries >= self._limit, "Finished", key, "deliveries:", count)
            self.marks["exhausted"] += 1
