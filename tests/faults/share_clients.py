"""A share group that reads a topic of `cluster_chaos`, with the checks of `share_ledger`."""

import contextlib
import random
import time
from typing import Final

from duolog import Admin, Error, ShareConsumer, TopicPartition
from duolog.client_config import arguments_of
from duolog.values import OffsetSpec
from tests.checkers.share_ledger import ShareLedger
from tests.harness.waits import wait
from tests.sim.cluster.transaction_ledger import require

from .cluster_clients import REQUEST_MS

DELIVERY_LIMIT: Final = 8
LOST_DELIVERIES: Final = DELIVERY_LIMIT // 2
"""Deliveries of one record whose responses the faults may destroy."""
FLAGS: Final = (
    "--group-share-delivery-count-limit",
    str(DELIVERY_LIMIT),
    "--group-share-heartbeat-interval-ms",
    "500",
    "--group-share-record-lock-duration-ms",
    "2000",
    "--group-share-session-timeout-ms",
    "3000",
)


class ShareWorkers:
    """Members that accept, release and reject records at random."""

    def __init__(self, topic: str, partitions: int, seed: int) -> None:
        self.name = f"{topic}-queue"
        self.ledger = ShareLedger(DELIVERY_LIMIT)
        self._partitions = [TopicPartition(topic, each) for each in range(partitions)]
        self._rng = random.Random(seed)

    async def create(self, admin: Admin) -> None:
        await admin.alter_share_group_offsets(self.name, dict.fromkeys(self._partitions, 0))

    def new_member(self, settings: dict[str, str]) -> ShareConsumer:
        member = ShareConsumer(
            self._partitions[0].topic,
            **arguments_of(settings),
            group_id=self.name,
            share_acknowledgement_mode="explicit",
            request_timeout_ms=REQUEST_MS,
        )
        self.ledger.watch(member)
        return member

    async def work(self, member: ShareConsumer) -> None:
        """Process records until cancelled."""
        while True:
            await self.ledger.settle(member, await member.poll(), self._rng)

    async def check(self, settings: dict[str, str], seconds: float) -> None:
        """Wait until all records are finished, and check why. Raises Violation."""
        deadline, found = time.monotonic() + seconds, {}
        async with Admin(**arguments_of(settings)) as admin:
            ends = await admin.list_offsets(dict.fromkeys(self._partitions, OffsetSpec.LATEST))
            while any(tp not in found or found[tp][0] < x.offset for tp, x in ends.items()):
                require(time.monotonic() < deadline, "Progress", self.name, found, ends)
                await wait(0.2)
                with contextlib.suppress(Error):
                    found = await admin.list_share_group_offsets(self.name)
        self.ledger.queued = {(tp[1], n) for tp, x in ends.items() for n in range(x.offset)}
        self.ledger.check_finished(LOST_DELIVERIES)
