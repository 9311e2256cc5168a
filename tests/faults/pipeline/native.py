"""The program of the pipeline with duolog's own client."""

import asyncio
import itertools
import sys

from duolog import (
    Consumer,
    Producer,
    ProducerFencedError,
    RequestTimeoutError,
    TransactionAbortedError,
)
from tests.harness.waits import wait

from . import (
    ABORT_EVERY,
    FENCED_STATUS,
    GROUP,
    HEARTBEAT_INTERVAL_MS,
    INPUT,
    OUTPUT,
    SESSION_TIMEOUT_MS,
    TRANSACTION_TIMEOUT_MS,
    WORK_SECONDS,
    transform,
)


class PlannedAbort(Exception):
    """Aborts a transaction on purpose."""


async def main(servers: str, transactional_id: str) -> None:
    producer = Producer(
        bootstrap_servers=servers,
        transactional_id=transactional_id,
        transaction_timeout_ms=TRANSACTION_TIMEOUT_MS,
    )
    consumer = Consumer(
        INPUT,
        bootstrap_servers=servers,
        group_id=GROUP,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        isolation_level="read_committed",
        session_timeout_ms=SESSION_TIMEOUT_MS,
        heartbeat_interval_ms=HEARTBEAT_INTERVAL_MS,
    )
    numbers = itertools.count()
    async with producer, consumer:
        while True:
            batches = await consumer.getmany(timeout_ms=1000)
            if not batches:
                continue
            try:
                async with producer.transaction(consumer):
                    for each in itertools.chain(*batches.values()):
                        value = transform(each.value, transactional_id)
                        await producer.send(OUTPUT, value, partition=each.partition)
                    await wait(WORK_SECONDS)
                    await producer.send_offsets(consumer)
                    await wait(WORK_SECONDS)
                    if next(numbers) % ABORT_EVERY == 0:
                        raise PlannedAbort
            except (PlannedAbort, TransactionAbortedError, RequestTimeoutError) as error:
                print(repr(error), file=sys.stderr)


if __name__ == "__main__":
    try:
        asyncio.run(main(*sys.argv[1:]))
    except ProducerFencedError:
        sys.exit(FENCED_STATUS)
