"""Kill leaders and the registry under load, and check that nothing is lost or doubled."""

import asyncio
import itertools
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

from duolog import (
    Admin,
    AuthFailedError,
    Consumer,
    Counter,
    Error,
    NewTopic,
    Producer,
    Queue,
    TransactionAbortedError,
    ZkClient,
)
from tests.harness.apache_clusters import PASSWORD, USER, KafkaCluster
from tests.harness.clusters import Kbroker
from tests.harness.ensembles import Ensemble
from tests.harness.processes import Process
from tests.harness.servers import free_places
from tests.harness.tls_files import client_context
from tests.harness.waits import poll, until, wait
from tests.harness.web_client import Http, record

from ..connect.programs import require

KILLS: Final = 2
LIMIT_S: Final = 400


def kbrokers(directory: Path, zookeeper: str) -> KafkaCluster:
    """Return three kbrokers that keep their metadata at the address `zookeeper`."""
    settings = {
        "zookeeper": f"{zookeeper}/kafka",
        "default.replication.factor": 3,
        "min.insync.replicas": 2,
        "offsets.topic.num.partitions": 3,
        "transaction.state.log.num.partitions": 3,
        "group.initial.rebalance.delay.ms": 0,
    }
    brokers = [Kbroker(directory / str(x.server_id), x, settings=settings) for x in free_places(3)]
    return KafkaCluster(directory, brokers)


class Load:
    """A producer of numbers, a member of a group that copies them in transactions, and a reader."""

    def __init__(self, client: dict[str, Any]) -> None:
        self.client = client
        self.acknowledged: list[int] = []
        self.copied: list[int] = []
        self.is_ending = False

    async def produce(self) -> None:
        async with Producer(**self.client, delivery_timeout_ms=LIMIT_S * 1000) as producer:
            for start in itertools.takewhile(lambda _: not self.is_ending, itertools.count(0, 30)):
                numbers = range(start, start + 30)
                sent = [await producer.send("numbers", b"%d" % n, partition=n % 3) for n in numbers]
                await asyncio.gather(*sent)
                self.acknowledged += numbers
                await wait(0.03)

    async def copy(self) -> None:
        group = {"group_id": "copier", "enable_auto_commit": False, "session_timeout_ms": 45_000}
        slow = {"transaction_timeout_ms": LIMIT_S * 1000, "max_block_ms": LIMIT_S * 1000}
        async with (
            self._reader("numbers", **group) as consumer,
            Producer(**self.client, transactional_id="copier", **slow) as producer,
        ):
            while True:
                if batches := await consumer.getmany(timeout_ms=500):
                    with suppress(TransactionAbortedError):
                        async with producer.transaction(consumer):
                            for each in itertools.chain(*batches.values()):
                                await producer.send("copies", each.value, partition=each.partition)

    async def read(self) -> None:
        async with self._reader("copies") as consumer:
            async for each in consumer:
                self.copied.append(int(each.value))

    def _reader(self, topic: str, **settings: Any) -> Consumer:
        usual = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
        return Consumer(topic, **self.client, **usual, **settings)

    async def progress(self) -> None:
        wanted = len(self.acknowledged) + 300
        await until(lambda: len(self.copied) >= wanted, LIMIT_S, pause_s=0.1)


async def kill_leaders(cluster: KafkaCluster, ensemble: Ensemble | None = None) -> None:
    """Kill the leader of a partition, each time of another one, and the leader of `ensemble`."""
    load = Load({"bootstrap_servers": cluster.address, **cluster.security})
    async with Admin(**load.client) as admin, asyncio.TaskGroup() as tasks:
        await admin.create_topics([NewTopic(each, 3) for each in ("numbers", "copies")])
        producing = tasks.create_task(load.produce())
        others = [tasks.create_task(load.copy()), tasks.create_task(load.read())]
        for number in range(KILLS):
            await load.progress()
            leader = (await _in_sync(admin))[number].leader_id
            victims = [cluster.server(leader)]
            if ensemble:
                victims.append(ensemble.leader())
            for victim in victims:
                victim.kill()
                await load.progress()
                await asyncio.to_thread(victim.run)
        load.is_ending = True
        await producing
        await until(lambda: {*load.copied} >= {*load.acknowledged}, LIMIT_S, pause_s=0.2)
        await _in_sync(admin)
        for each in others:
            each.cancel()
    for partition in range(3):
        found = [each for each in load.copied if each % 3 == partition]
        require(
            found == load.acknowledged[partition::3], f"partition {partition} has other records"
        )
    print(f"{len(load.copied)} records once and in order, after {KILLS} kills", flush=True)


async def _in_sync(admin: Admin) -> Any:
    """Wait until the replicas that the load uses are in sync. Returns the partitions of its input.

    After a kill, Apache Kafka can leave the single replica of another topic without a leader.
    """
    async with asyncio.timeout(LIMIT_S):
        while True:
            with suppress(Error):
                internal = [each for each in await admin.list_topics() if each.startswith("__")]
                topics = await admin.describe_topics(["numbers", "copies", *internal])
                if all(len(x.isr) == len(x.replicas) for each in topics for x in each.partitions):
                    return topics[0].partitions
            await wait(0.5)


class Registry(Process):
    """`duolog registry`."""

    def __init__(self, address: str, log: Path) -> None:
        command = [sys.executable, "-m", "duolog_cluster", "registry", "-b", address, "--port=0"]
        super().__init__([*command, "--json"], log, speaks=True)
        self.http = Http(json.loads(self.first_line())["url"])


def kill_registry(cluster: KafkaCluster) -> None:
    """Two registries register schemas at once, and are killed. Each id stays with its schema."""
    ids: dict[str, int] = {}
    names = (f"kill-{each}" for each in itertools.count())

    def register(registry: Registry, wanted: list[str]) -> None:
        with suppress(OSError, HTTPException, ValueError):
            for name in wanted:
                if found := registry.http.register(name, record(name.replace("-", "_"))).get("id"):
                    ids[name] = found

    log = cluster.directory / "registry.txt"
    for _ in range(KILLS):
        with (
            Registry(cluster.address, log) as one,
            Registry(cluster.address, log) as other,
            ThreadPoolExecutor(2) as pool,
        ):
            wanted = len(ids) + 30
            for each in (one, other):
                pool.submit(register, each, list(itertools.islice(names, 1000)))
            try:
                poll(lambda count=wanted: len(ids) >= count, LIMIT_S, pause_s=0.05)
            finally:
                one.kill()
                other.kill()
    with Registry(cluster.address, log) as last:
        stored = {x["subject"]: x["id"] for x in last.http.get("/schemas?subjectPrefix=kill-")}
    require(ids.items() <= stored.items(), "an acknowledged schema has lost its id")
    require(len({*stored.values()}) == len(stored), "two schemas have one id")
    print(f"{len(ids)} schemas have kept their ids after {2 * KILLS} kills", flush=True)


async def log_in_with_tls(ensemble: Ensemble) -> None:
    hosts = ",".join(server.secure_address for server in ensemble.servers)
    tls = {"hosts": hosts, "ssl_context": client_context(), "session_timeout": 30}
    async with ZkClient(**tls, auth_data=("sasl", f"{USER}:{PASSWORD}")) as zk:
        require(("sasl", USER) in await zk.whoami(), "the login has no effect")
    with suppress(AuthFailedError):
        await ZkClient(**tls, auth_data=("sasl", f"{USER}:wrong")).start()
        require(False, "a wrong password is accepted")
    print("SASL over TLS accepts the right password only", flush=True)


async def kill_zookeeper_leaders(ensemble: Ensemble) -> None:
    """Three clients add to a counter and to a queue."""
    done: list[bytes] = []
    is_ending = asyncio.Event()

    async def work(name: int) -> None:
        async with ZkClient(ensemble.address, session_timeout=60) as zk:
            counter, queue = Counter(zk, "/load/count"), Queue(zk, "/load/queue")
            for number in itertools.takewhile(lambda _: not is_ending.is_set(), itertools.count()):
                await counter.add(1)
                await queue.put(entry := b"%d %d" % (name, number))
                done.append(entry)
                await wait(0.02)

    async def progress() -> None:
        wanted = len(done) + 50
        await until(lambda: len(done) >= wanted, LIMIT_S, pause_s=0.1)

    async with asyncio.TaskGroup() as tasks:
        for name in range(3):
            tasks.create_task(work(name))
        for _ in range(KILLS):
            await progress()
            ensemble.leader().kill()
            await progress()
            await asyncio.to_thread(ensemble.start)
        is_ending.set()
    async with ZkClient(ensemble.address, session_timeout=60) as zk:
        await zk.sync()
        require(await Counter(zk, "/load/count").value() == len(done), "the count is wrong")
        names = await zk.get_children("/load/queue")
        stored = [(await zk.get(f"/load/queue/{each}"))[0] for each in names]
        require(sorted(stored) == sorted(done), "the queue has other entries")
    print(f"{len(done)} additions and entries once, after {KILLS} kills", flush=True)
