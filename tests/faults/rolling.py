"""Three zkservers and three brokers that restart one by one under load."""

import argparse
import asyncio
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from duolog import Admin, Consumer, Producer
from duolog.client_config import arguments_of
from duolog_cluster.security.files import SecurityFiles
from tests.checkers.broker_history import Delivery, History, LogRead, check
from tests.harness.clusters import SIZE, BrokerCluster
from tests.harness.servers import Server
from tests.harness.waits import until

from .broker_clients import read_log, stop_client
from .cluster_clients import SESSION_MS, ConfluentProducer, NativeGroup, SteadyWriter

TOPIC: Final = "orders"
STEP_S: Final = 60.0
FLAGS: Final = ("--min-insync-replicas=2", f"--group-min-session-timeout-ms={SESSION_MS}")


class RollingCluster:
    """The servers, their clients, and the checks of the records."""

    def __init__(self, directory: Path, python: str) -> None:
        """`python` is the interpreter of the release with which the servers start."""
        self.first_python = python
        self.cluster = BrokerCluster(directory, flags=lambda _place: FLAGS)
        for each in self.cluster.servers:
            each.python = python
        self.files = SecurityFiles(directory / "security")
        self._writers: list[SteadyWriter] = []
        self._group = NativeGroup(TOPIC, SIZE)

    @asynccontextmanager
    async def load(self, name: str, settings: dict[str, str]) -> AsyncIterator[None]:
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
            await self.until_committed()
            yield
            stop.set()
            await asyncio.wait_for(asyncio.gather(*writing), STEP_S)
            await self.until_committed(0)
            for each in background:
                each.cancel()

    async def until_committed(self, more: int = 1) -> None:
        total = sum(each.number for each in self._writers) + more
        await until(lambda: self._group.committed_count >= total, STEP_S)

    async def restart(self, server: Server, flags: str = "", python: str = sys.executable) -> None:
        """Restart a server with the flags of a guide, and the release of an interpreter."""
        flags = flags.replace("/etc/duolog", str(self.files.directory))
        flags = flags.replace("0.0.0.0:9092", f"127.0.0.1:{server.port}")
        flags = flags.replace("0.0.0.0:9093", f"127.0.0.1:{server.place.peer_port}")
        await asyncio.to_thread(server.stop)
        server.python, server.more_flags = python, shlex.split(flags)
        server.start()
        print(f"restarted {server.name} {server.server_id}", flush=True)

    async def roll_zkservers(self, flags: str, first_wait: int) -> None:
        for at, each in enumerate(self.cluster.ensemble.servers):
            await self.restart(each, flags)
            if at >= first_wait:
                await asyncio.to_thread(each.wait_until_serving)

    async def roll_brokers(self, flags: str, settings: dict[str, str]) -> None:
        for each in self.cluster.brokers:
            await self.restart(each, flags)
            await self.until_healthy(settings)

    async def until_healthy(self, settings: dict[str, str]) -> None:
        command = [sys.executable, "-m", "duolog_cluster", "cluster", "health", "--brokers=3"]
        config = self.files.write_properties("health", settings)
        health = await asyncio.create_subprocess_exec(
            *command, f"--wait={STEP_S}", f"--command-config={config}"
        )
        assert await health.wait() == 0, "the cluster has not become healthy"
        await self.until_committed()

    async def check_records(self, settings: dict[str, str]) -> int:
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


def main(
    description: str, story: Callable[[RollingCluster], Awaitable[str]], flags: str = ""
) -> None:
    """Run a story and print its summary. The directory stays after a failure.

    The brokers start with `flags`.
    """
    options = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("checkout", nargs="?", help="checkout of the release to start with")
    checkout = options.parse_args().checkout
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    directory = Path(tempfile.mkdtemp(prefix="rolling-"))
    print(f"data and logs: {directory}", flush=True)
    python = f"{checkout}/.venv/bin/python" if checkout else sys.executable
    rolling = RollingCluster(directory, python)
    for broker in rolling.cluster.brokers:
        broker.flags += flags.split()
    with rolling.cluster:
        print(asyncio.run(story(rolling)))
    shutil.rmtree(directory)
