"""Runs the scenario `skipped-offsets` on a broker of its own.

Its topic has gaps before, between and after the records 0 and 1. The record 2 comes only when the
client has waited at the last gap for a while, so a client that repeats records fails.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from duolog_cluster.testing.cluster import Cluster
from tests.harness.gaps import skip_offsets
from tests.harness.waits import wait

from .runs import Run, run_client

SKIPPED: Final = "skipped-offsets"
"""The name of the scenario, and of its topic."""
_IDLE_SECONDS: Final = 3


async def run_with_gaps(command: Sequence[str]) -> Run:
    """Run a client's program, which must read exactly the three records."""
    async with Cluster(topics={SKIPPED: 1}) as cluster:

        async def append_later() -> None:
            await cluster.requests("Fetch", 1, timeout=60)
            await wait(_IDLE_SECONDS)
            await cluster.produce(SKIPPED, b"2")

        # A log that is lost several times without new records has several gaps in a row.
        await skip_offsets(cluster, SKIPPED)
        await cluster.produce(SKIPPED, b"0")
        await skip_offsets(cluster, SKIPPED, gaps_count=3)
        await cluster.produce(SKIPPED, b"1")
        await skip_offsets(cluster, SKIPPED)

        appending = asyncio.create_task(append_later())
        try:
            return await run_client(cluster, command, [SKIPPED])
        finally:
            appending.cancel()
