"""Upgrade a cluster of an older release, server by server, under load.

    python -m tests.faults.rolling_upgrade CHECKOUT

Three zkservers and three brokers start from CHECKOUT/.venv, first with their default settings, and
then with feature levels that are held back. Producers, a consumer group and a transactional
producer work all the time. After each step, members of the consumer protocol and of share groups
try to join. The run fails unless:

- every record is stored once and delivered, and every transaction is complete or absent;
- a broker can return to the old release at any step;
- the internal topics get no new kind of record while the levels are held back, and all afterwards;
- no broker keeps a log of the topics that are created and deleted all the time, except as `-stray`
  while the levels are held back, and set-aside records of the old release stay readable.
"""

import asyncio
import sys
from collections import Counter
from contextlib import suppress
from typing import Final

from duolog import Admin, Consumer, Error, NewTopic, Producer, TopicPartition, ZkClient
from duolog.client_config import arguments_of
from duolog_cluster.operations.samples import calls_of
from duolog_cluster.operations.set_aside import list_copies, read_copy
from kbroker.metadata import znodes
from kbroker.metadata.topic_rules.topic_names import CONSUMER_OFFSETS, TRANSACTION_STATE
from kbroker.transactions.pure.state_records import decode_record
from tests.harness.clusters import SIZE
from tests.harness.waits import until, wait
from tests.oracle.kafka.wire import Link

from .broker_clients import read_to_end, stop_client
from .cluster_clients import PAUSE_S, REQUEST_MS
from .rolling import STEP_S, TOPIC, RollingCluster, main

TRANSFERS: Final = "transfers"
HOLD_LEVELS: Final = "--auto-feature-upgrade-enable=false"
DOOMED: Final = "doomed-"
NEW_KINDS: Final = {"consumer group", "share group", "transaction version 2"}
LAST_CLASSIC_KEY, FIRST_SHARE_KEY = 2, 1000
PROBING_GROUPS: Final = 12
"""Enough for each broker to coordinate one of each kind."""


class Transfers:
    """Transactions that write their number to each partition; every fourth one is aborted."""

    def __init__(self, servers: str) -> None:
        self._servers = servers
        self.outcomes: list[bool | None] = []
        """By number: committed, aborted, or None for unknown."""
        self.is_stopping = False

    async def write(self) -> None:
        while not self.is_stopping:
            producer = Producer(
                bootstrap_servers=self._servers,
                transactional_id=TRANSFERS,
                request_timeout_ms=REQUEST_MS,
            )
            try:
                await producer.start()
                while not self.is_stopping:
                    await self._write_one(producer)
            except Error as error:
                print(f"transaction {len(self.outcomes) - 1} failed: {error!r}", flush=True)
            finally:
                await stop_client(producer)

    async def _write_one(self, producer: Producer) -> None:
        number = len(self.outcomes)
        self.outcomes.append(None)
        await producer.begin_transaction()
        sent = [await producer.send(TRANSFERS, b"%d" % number, partition=n) for n in range(SIZE)]
        await asyncio.gather(*sent)
        commits = number % 4 > 0
        await (producer.commit_transaction() if commits else producer.abort_transaction())
        self.outcomes[number] = commits
        await wait(PAUSE_S)

    async def progress(self) -> None:
        count = self.outcomes.count(True)
        await until(lambda: self.outcomes.count(True) > count + 2, STEP_S)

    async def check(self) -> None:
        found: Counter[int] = Counter()
        reader = Consumer(bootstrap_servers=self._servers, isolation_level="read_committed")
        async with reader:
            for each in range(SIZE):
                records = await read_to_end(reader, TopicPartition(TRANSFERS, each), 0)
                found.update(int(record.value) for record in records)
        allowed = {True: {SIZE}, False: {0}, None: {0, SIZE}}
        wrong = [n for n, outcome in enumerate(self.outcomes) if found[n] not in allowed[outcome]]
        assert not wrong, [(n, self.outcomes[n], found[n]) for n in wrong[:10]]


class Deletions:
    """Topics with one record that are created and deleted, one after the other."""

    def __init__(self, rolling: RollingCluster) -> None:
        self._rolling = rolling
        self._servers = rolling.cluster.bootstrap_servers
        self.count = 0
        self.is_stopping = False

    async def run(self) -> None:
        while not self.is_stopping:
            with suppress(Error):
                async with Admin(bootstrap_servers=self._servers) as admin:
                    await self.create(admin, f"{DOOMED}{self.count}")
                    await admin.delete_topics(f"{DOOMED}{self.count}")
            self.count += 1
            await wait(10 * PAUSE_S)

    async def create(self, admin: Admin, name: str) -> None:
        await admin.create_topics(NewTopic(name, 1, SIZE))
        async with Producer(
            bootstrap_servers=self._servers, request_timeout_ms=REQUEST_MS
        ) as producer:
            await producer.send_and_wait(name, name.encode())

    async def set_aside(self) -> None:
        """Have the old release set a log aside, because its topic vanishes while it is away."""
        broker = self._rolling.cluster.brokers[0]
        async with Admin(bootstrap_servers=self._servers) as admin:
            await self.create(admin, "saved")
            await asyncio.to_thread(broker.stop)
            await admin.delete_topics("saved")
        async with _zk_client(self._rolling) as zk:
            if await zk.exists(orders := znodes.orders_path(broker.server_id)):
                await zk.delete(orders, recursive=True)
        await self._rolling.restart(broker, python=self._rolling.first_python)
        await asyncio.to_thread(self._rolling.cluster.wait_until_in_sync)
        for copy in broker.log_directory.glob("saved-0.*-unassigned"):  # `health` would fail
            copy.rename(copy.with_name(copy.name.replace("unassigned", "stray")))

    async def check(self) -> int:
        """Return the number of logs that are kept, because held-back levels have no orders."""
        brokers = self._rolling.cluster.brokers
        async with Admin(bootstrap_servers=self._servers) as admin:
            await self.create(admin, f"{DOOMED}last")
            await admin.delete_topics([x for x in await admin.list_topics() if DOOMED in x])
            copies = await list_copies(calls_of(admin), brokers[0].server_id, STEP_S)
            (copy,) = [each for each in copies if each.topic == "saved"]
            records = read_copy(calls_of(admin), brokers[0].server_id, copy, STEP_S)
            assert [each.value async for each in records] == [b"saved"]

        def names() -> list[str]:
            return [x.name for each in brokers for x in each.log_directory.glob(f"{DOOMED}*")]

        await until(lambda: all(x.endswith("-stray") and "last" not in x for x in names()), STEP_S)
        return len(names())


async def _join_new_groups(port: int) -> None:
    member = {"member_id": "m" * 22, "member_epoch": 0, "subscribed_topic_names": [TOPIC]}
    consumer = member | {"rebalance_timeout_ms": 10_000, "topic_partitions": []}
    link = await Link.open(port)
    for number in range(PROBING_GROUPS):
        await link.ask("ConsumerGroupHeartbeat", 1, group_id=f"consumer-{number}", **consumer)
        await link.ask("ShareGroupHeartbeat", 1, group_id=f"share-{number}", **member)
    link.close()


async def _new_kinds(rolling: RollingCluster, transfers: Transfers) -> set[str]:
    """Ask for all new kinds of records, and return those that the internal topics have."""
    for each in rolling.cluster.brokers:
        if each.is_running:
            await _join_new_groups(each.port)
    await transfers.progress()
    kinds = set()
    servers = rolling.cluster.bootstrap_servers
    async with (
        Admin(bootstrap_servers=servers) as admin,
        Consumer(bootstrap_servers=servers) as reader,
    ):
        partitions = [
            TopicPartition(topic.name, number)
            for topic in await admin.describe_topics([CONSUMER_OFFSETS, TRANSACTION_STATE])
            for number in range(len(topic.partitions))
        ]
        ends = {key: end for key, end in (await reader.end_offsets(partitions)).items() if end}
        reader.assign(list(ends))
        for each in ends:
            reader.seek(each, 0)
        while any([await reader.position(each) < end for each, end in ends.items()]):
            for (topic, _), records in (await reader.getmany(timeout_ms=100)).items():
                kinds |= {_kind_of(topic, each.key, each.value) for each in records}
    return kinds - {""}


def _kind_of(topic: str, key: bytes, value: bytes | None) -> str:
    if topic == TRANSACTION_STATE:
        return "transaction version 2" if value and decode_record(key, value)[1].version else ""
    version = int.from_bytes(key[:2], "big")
    if version <= LAST_CLASSIC_KEY:
        return ""
    return "share group" if version >= FIRST_SHARE_KEY else "consumer group"


def _zk_client(rolling: RollingCluster) -> ZkClient:
    return ZkClient(f"127.0.0.1:{rolling.cluster.brokers[0].seen[0].client_port}")


async def _roll(rolling: RollingCluster, transfers: Transfers, settings: dict[str, str]) -> None:
    first, second, last = rolling.cluster.brokers

    async def expect(kinds: set[str], state: str) -> None:
        found = await _new_kinds(rolling, transfers)
        print(f"{state}: new kinds of records: {sorted(found) or 'none'}", flush=True)
        assert found == kinds, (state, found)

    is_held_back = HOLD_LEVELS in first.flags
    before = set() if is_held_back else NEW_KINDS
    await expect(before, "all old")
    await rolling.roll_zkservers("", first_wait=0)
    for broker, is_old in ((first, False), (first, True), (first, False), (second, False)):
        await rolling.restart(broker, **({"python": rolling.first_python} if is_old else {}))
        await rolling.until_healthy(settings)
        await expect(before, f"broker {broker.server_id} {'old again' if is_old else 'upgraded'}")
    await asyncio.to_thread(last.stop)
    await expect(before, "the last old broker is down")
    await rolling.restart(last)
    await rolling.until_healthy(settings)
    await expect(before, "all upgraded")

    if is_held_back:
        for broker in rolling.cluster.brokers:
            broker.flags.remove(HOLD_LEVELS)
        await rolling.roll_brokers("", settings)
        await transfers.progress()
        await expect(NEW_KINDS, "the levels may rise")

    for python in (rolling.first_python, sys.executable):
        await rolling.restart(last, python=python)
        await rolling.until_healthy(settings)
        await transfers.progress()


async def upgrade(rolling: RollingCluster) -> str:
    """Upgrade the servers, check the result and return a summary."""
    assert rolling.first_python != sys.executable, "name the checkout of the old release"
    servers = rolling.cluster.bootstrap_servers
    settings, transfers = {"bootstrap.servers": servers}, Transfers(servers)
    rolling.files.create()
    async with Admin(**arguments_of(settings)) as admin:
        await admin.create_topics([NewTopic(each, SIZE, SIZE) for each in (TOPIC, TRANSFERS)])
    deletions = Deletions(rolling)
    await deletions.set_aside()
    async with rolling.load("load", settings), asyncio.TaskGroup() as tasks:
        tasks.create_task(transfers.write())
        tasks.create_task(deletions.run())
        await _roll(rolling, transfers, settings)
        await transfers.progress()
        transfers.is_stopping = deletions.is_stopping = True
    records, outcomes = await rolling.check_records(settings), Counter(transfers.outcomes)
    await transfers.check()
    strays = await deletions.check()
    return (
        f"{records} records acknowledged, 0 lost or duplicated; transactions: {outcomes[True]} "
        f"committed, {outcomes[False]} aborted, {outcomes[None]} failed, 0 incomplete; "
        f"{deletions.count} topics deleted, {strays} of their logs kept as strays"
    )


if __name__ == "__main__":
    main(__doc__, upgrade)
    main(__doc__, upgrade, HOLD_LEVELS)
