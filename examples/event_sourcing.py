"""Keep accounts as a log of events, and their balances in a compacted topic of snapshots.

python examples/event_sourcing.py book ACCOUNT AMOUNT     append an event
python examples/event_sourcing.py balances                print the balances, and store snapshots
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

from duolog import Admin, Consumer, NewTopic, Producer, TopicAlreadyExistsError, TopicPartition
from duolog.values import ConsumerRecord

SERVERS = os.environ.get("DUOLOG_BOOTSTRAP_SERVERS", "127.0.0.1:9092")
EVENTS = NewTopic("account-events", 1, topic_configs={"retention.ms": "-1"})
SNAPSHOTS = NewTopic("account-snapshots", 1, topic_configs={"cleanup.policy": "compact"})


async def create_topics() -> None:
    """Events stay forever. Compaction keeps the newest snapshot of each account."""
    async with Admin(bootstrap_servers=SERVERS) as admin:
        for topic in (EVENTS, SNAPSHOTS):
            with suppress(TopicAlreadyExistsError):
                await admin.create_topics(topic)


async def book(account: str, amount: int) -> None:
    """Append an event."""
    await create_topics()
    async with Producer(bootstrap_servers=SERVERS) as producer:
        await producer.send_and_wait(EVENTS.name, b"%d" % amount, account.encode())


async def read(topic: NewTopic, start: int) -> AsyncIterator[ConsumerRecord]:
    """Yield the committed records from an offset to the present end."""
    partition = TopicPartition(topic.name, 0)
    async with Consumer(bootstrap_servers=SERVERS) as consumer:
        consumer.assign(partition)
        consumer.seek(partition, start)
        end = (await consumer.end_offsets(partition))[partition]
        while await consumer.position(partition) < end:
            for record in (await consumer.getmany(timeout_ms=100)).get(partition, ()):
                yield record


async def show_balances() -> None:
    """Load the snapshots, apply the events after them, and store the changed balances."""
    await create_topics()
    # The start of this producer aborts the unfinished snapshots of an earlier run.
    async with Producer(bootstrap_servers=SERVERS, transactional_id="snapshots") as producer:
        balances: dict[bytes, int] = {}
        position = 0
        async for record in read(SNAPSHOTS, 0):
            snapshot = json.loads(record.value)
            balances[record.key], position = snapshot["balance"], snapshot["position"]
        events = [each async for each in read(EVENTS, position)]
        for event in events:
            balances[event.key] = balances.get(event.key, 0) + int(event.value)
        # One transaction, so that a stored position holds for all accounts.
        async with producer.transaction():
            for account in {each.key for each in events}:
                snapshot = {"balance": balances[account], "position": events[-1].offset + 1}
                await producer.send(SNAPSHOTS.name, json.dumps(snapshot).encode(), account)
    print(f"events after the snapshots: {len(events)}")
    for account, balance in sorted(balances.items()):
        print(account.decode(), balance)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["book", name, number]:
            asyncio.run(book(name, int(number)))
        case ["balances"]:
            asyncio.run(show_balances())
        case _:
            sys.exit(__doc__)
