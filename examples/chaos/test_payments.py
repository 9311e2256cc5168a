"""A worker books payments with aiokafka. Bug: its handler is not idempotent.

After a rebalance, the worker gets the records again that it has booked but not committed.
`FIXED=1` selects the corrected program.
"""

import asyncio
import json
import os
from contextlib import suppress

import pytest
from aiokafka import AIOKafkaConsumer
from aiokafka.errors import CommitFailedError, IllegalStateError

IS_FIXED = bool(os.environ.get("FIXED"))


async def book(servers, account, done):
    booked = set()
    async with AIOKafkaConsumer(
        "payments",
        bootstrap_servers=servers,
        group_id="books",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    ) as consumer:
        while not done.done():
            for records in (await consumer.getmany(timeout_ms=50)).values():
                for payment in (json.loads(each.value) for each in records):
                    if not (IS_FIXED and payment["id"] in booked):
                        account["balance"] += payment["amount"]
                        booked.add(payment["id"])
                with suppress(CommitFailedError, IllegalStateError):  # the group has rebalanced
                    await consumer.commit()


@pytest.mark.duolog(topics={"payments": 1})
def test_each_payment_is_booked_once(duolog_cluster):
    for number in range(3):
        duolog_cluster.produce("payments", {"id": number, "amount": 10})
    account = {"balance": 0}

    async def run():
        done = asyncio.create_task(asyncio.to_thread(duolog_cluster.wait_consumed, "books"))
        await asyncio.gather(book(duolog_cluster.bootstrap_servers, account, done), done)

    asyncio.run(run())
    assert account == {"balance": 30}
