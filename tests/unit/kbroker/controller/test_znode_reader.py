"""Parallel reads of znodes."""

import asyncio

from duolog_protocol.errors import ConnectionLostError
from kbroker.controller.znode_reader import in_parallel


async def test_a_failed_read_does_not_hide_a_cancellation():
    async def read(_item):
        reading.cancel()
        raise ConnectionLostError("the broker has closed its session")

    reading = asyncio.create_task(in_parallel([1, 2], read))
    await asyncio.wait({reading})
    assert reading.cancelled()
