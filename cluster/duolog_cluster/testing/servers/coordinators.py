"""Creates `__consumer_offsets` in a test cluster, and waits until the coordinators have loaded it.

The first consumer of a test then never gets NOT_COORDINATOR, which some clients do not retry.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from duolog_protocol.errors import BrokerError

from ..member import SERVE_SECONDS, Member, on_its_loop


async def start_coordinators(brokers: Sequence[Member]) -> None:
    """Create the topic of the offsets, and wait until each broker has loaded its partitions.

    Otherwise a broker can name a coordinator that does not know the new topic yet. Some clients
    do not retry its NOT_COORDINATOR, and would fail without any fault.
    """

    async def start(broker: Member) -> None:
        await broker.groups.topic.ensure_exists()
        for partition in range(broker.groups.topic.partitions_count):
            await broker.groups.wait_until_loaded(partition)

    with suppress(BrokerError, TimeoutError):  # a program without groups can still run
        async with asyncio.timeout(SERVE_SECONDS):
            for each in brokers:
                await on_its_loop(each, start(each))
