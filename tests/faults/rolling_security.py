"""Secure an open cluster by rolling restarts under load, with the flags of security.md.

    python -m tests.faults.rolling_security [CHECKOUT]

Three zkservers and three brokers start without security, from CHECKOUT/.venv if that is given.
Producers of duolog and confluent-kafka and a consumer group work all the time, and move to the
secured listener. The run fails unless they progress after each restart of a broker, every record
is stored once and delivered, and in the end no server accepts a client without credentials.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import pytest
from bench.clusters import SIZE, BrokerCluster
from bench.ensembles import Server
from bench.processes import accepts

from duolog import (
    Admin,
    Consumer,
    Error,
    NewTopic,
    NoAuthError,
    Producer,
    ZkClient,
    client_tls_context,
)
from duolog.client_config import arguments_of
from duolog_cluster.security.files import SecurityFiles
from tests.support import until

from .broker_clients import read_log, stop_client
from .broker_history import Delivery, History, LogRead, check
from .cluster_clients import SESSION_MS, ConfluentProducer, NativeGroup, SteadyWriter, create_user

GUIDE: Final = Path(__file__).parents[2] / "docs/operate/security.md"
TOPIC: Final = "orders"
STEP_S: Final = 60.0
FLAGS: Final = ("--min-insync-replicas=2", f"--group-min-session-timeout-ms={SESSION_MS}")


class Migration:
    """One cluster on its way from open to secured."""

    def __init__(self, directory: Path, python: str) -> None:
        self.cluster = BrokerCluster(directory, flags=lambda _place: FLAGS)
        for each in self.cluster.servers:
            each.python = python
        self._files = SecurityFiles(directory / "security")
        section = GUIDE.read_text().partition("## Secure a running cluster")[2].replace("\\\n", "")
        self._steps = re.findall(r"(?m)^ +(?:zkserver|kbroker) \.\.\. (.*)", section)
        self._writers: list[SteadyWriter] = []
        self._group = NativeGroup(TOPIC, SIZE)

    async def run(self) -> str:
        """Follow the guide, check the result and return a summary."""
        offer_tls, add_listener, move_brokers, remove_listener, require_tls = self._steps
        cluster, files = self.cluster, self._files
        plain = {"bootstrap.servers": cluster.bootstrap_servers}
        addresses = ",".join(f"127.0.0.1:{each.place.peer_port}" for each in cluster.brokers)
        async with Admin(**arguments_of(plain)) as admin:
            await admin.create_topics(NewTopic(TOPIC, SIZE, SIZE))
        files.create()
        secured = files.admin_settings() | {"bootstrap.servers": addresses}
        async with self._load("open", plain):
            await self._roll_zkservers(offer_tls, first_wait=0)
            await self._roll_brokers(add_listener, plain)
            await self._roll_brokers(move_brokers, plain)
            user = await create_user(secured, [TOPIC])
        async with self._load("secured", user):
            await self._roll_brokers(remove_listener, secured)
            await self._roll_zkservers(require_tls, first_wait=1)
            await self._until_healthy(secured)
        records, znodes = await self._check_records(secured), await self._check_doors(secured)
        return f"{records} records acknowledged, 0 lost or duplicated; {znodes} znodes, 0 open"

    @asynccontextmanager
    async def _load(self, name: str, settings: dict[str, str]) -> AsyncIterator[None]:
        native, confluent = Producer(**arguments_of(settings)), ConfluentProducer(settings)
        member, stop = self._group.new_member(settings), asyncio.Event()
        for kind, producer in (("duolog", native), ("confluent", confluent)):
            self._writers.append(SteadyWriter(f"{name}-{kind}", producer, TOPIC, SIZE))
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            for client in (native, member):
                await client.start()
                stack.push_async_callback(stop_client, client)
            writing = [tasks.create_task(each.write(stop)) for each in self._writers[-2:]]
            endless = (self._group.read_and_commit(member), confluent.poll())
            background = [tasks.create_task(each) for each in endless]
            await self._until_committed()
            yield
            stop.set()
            await asyncio.wait_for(asyncio.gather(*writing), STEP_S)
            await self._until_committed(0)
            for each in background:
                each.cancel()

    async def _until_committed(self, more: int = 1) -> None:
        total = sum(each.number for each in self._writers) + more
        await until(lambda: self._group.committed_count >= total, STEP_S)

    async def _restart(self, server: Server, flags: str) -> None:
        flags = flags.replace("/etc/duolog", str(self._files.directory))
        flags = flags.replace("0.0.0.0:9092", f"127.0.0.1:{server.port}")
        flags = flags.replace("0.0.0.0:9093", f"127.0.0.1:{server.place.peer_port}")
        await asyncio.to_thread(server.stop)
        server.python, server.more_flags = sys.executable, shlex.split(flags)
        server.start()
        print(f"restarted {server.name} {server.server_id}", flush=True)

    async def _roll_zkservers(self, flags: str, first_wait: int) -> None:
        for at, each in enumerate(self.cluster.ensemble.servers):
            await self._restart(each, flags)
            if at >= first_wait:
                await asyncio.to_thread(each.process.wait_for, lambda e=each: e.glance().mode)

    async def _roll_brokers(self, flags: str, settings: dict[str, str]) -> None:
        for each in self.cluster.brokers:
            await self._restart(each, flags)
            await self._until_healthy(settings)

    async def _until_healthy(self, settings: dict[str, str]) -> None:
        command = [sys.executable, "-m", "duolog_cluster", "cluster", "health", "--brokers=3"]
        config = self._files.write_properties("health", settings)
        health = await asyncio.create_subprocess_exec(
            *command, f"--wait={STEP_S}", f"--command-config={config}"
        )
        assert await health.wait() == 0, "the cluster has not become healthy"
        await self._until_committed()

    async def _check_records(self, settings: dict[str, str]) -> int:
        history, group, arguments = History(), self._group, arguments_of(settings)
        async with Admin(**arguments) as admin, Consumer(**arguments) as consumer:
            for number, committed in (await group.look_up(admin)).items():
                name = f"{TOPIC}-{number}"
                sent = [each for writer in self._writers for each in writer.sent[number]]
                end, stored = await read_log(consumer, TOPIC, number, 0)
                history.logs.append(LogRead(name, 0, end, sent, stored, {}))
                received = frozenset(each.offset for each in group.received[number])
                offsets = frozenset(range(end))
                history.deliveries.append(Delivery(TOPIC, name, committed, offsets, received))
        history.commits += group.commits
        problems = check(history) + [each for writer in self._writers for each in writer.errors]
        assert not problems, problems[:10]
        return sum(each.done_count for each in self._writers)

    async def _check_doors(self, settings: dict[str, str]) -> int:
        """Try the cluster without credentials, and each znode with another certificate."""
        assert not any(accepts(each.port) for each in self.cluster.brokers)
        with pytest.raises(Error, match="SASL"):
            await Admin(**arguments_of(settings | {"security.protocol": "SSL"})).start()
        files, address = self._files, f"127.0.0.1:{self.cluster.ensemble.servers[0].port}"
        with pytest.raises(Error, match="authenticated"):
            async with ZkClient(address) as anonymous:
                await anonymous.get_children("/")
        owner, other = (
            ZkClient(
                address, ssl_context=client_tls_context(files.ca_file, files.certificate(each))
            )
            for each in ("admin", "other")
        )
        async with owner, other:
            paths = [f"/{each}" for each in await owner.get_children("/") if each != "zookeeper"]
            for path in paths:
                paths += [f"{path}/{each}" for each in await owner.get_children(path)]
                with pytest.raises(NoAuthError):
                    await other.get(path)
        return len(paths)


def main() -> None:
    """Run the migration. The directory stays after a failure."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("checkout", nargs="?", help="checkout of the release to start with")
    checkout = options.parse_args().checkout
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    directory = Path(tempfile.mkdtemp(prefix="rolling-security-"))
    print(f"data and logs: {directory}", flush=True)
    migration = Migration(directory, f"{checkout}/.venv/bin/python" if checkout else sys.executable)
    with migration.cluster:
        print(asyncio.run(migration.run()))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
