"""Keep accounts as a log of events, and their balances in a compacted topic of snapshots.

python examples/event_sourcing.py book ACCOUNT AMOUNT     append an event
python examples/event_sourcing.py balances                print the balances, and store snapshots
"""

import asyncio
import json
import sys
from contextlib import suppress

from duolog import Admin, NewTopic, Producer, Table, TopicAlreadyExistsError, read

EVENTS = NewTopic("account-events", 1, topic_configs={"retention.ms": "-1"})
SNAPSHOTS = NewTopic("account-snapshots", 1, topic_configs={"cleanup.policy": "compact"})


async def create_topics() -> None:
    """Events stay forever. Compaction keeps the newest snapshot of each account."""
    async with Admin() as admin:
        for topic in (EVENTS, SNAPSHOTS):
            with suppress(TopicAlreadyExistsError):
                await admin.create_topics(topic)


async def book(account: str, amount: int) -> None:
    """Append an event."""
    await create_topics()
    async with Producer() as producer:
        await producer.send_and_wait(EVENTS.name, b"%d" % amount, account.encode())


async def show_balances() -> None:
    """Load the snapshots, apply the events after them, and store the changed balances."""
    await create_topics()
    # The start of this producer aborts the unfinished snapshots of an earlier run.
    async with Producer(transactional_id="snapshots") as producer:
        async with Table(SNAPSHOTS.name, value_deserializer=json.loads) as snapshots:
            balances = {account: snapshot["balance"] for account, snapshot in snapshots.items()}
            position = max((snapshot["position"] for snapshot in snapshots.values()), default=0)
        events = [event async for event in read(EVENTS.name) if event.offset >= position]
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
