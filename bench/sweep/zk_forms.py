"""Reads, writes and lists of children with both forms of `ZkClient`, and with kazoo."""

import asyncio
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import uvloop
from kazoo.client import KazooClient
from tests.harness.ports import free_ports
from tests.harness.processes import zkserver
from tests.harness.tls_files import DATA, client_context, copy_tls_files

import duolog

from .delay import proxy
from .points import Point, demand, until


class ZkLoad(NamedTuple):
    """The znode /a of one point, with its children, on a running server."""

    point: Point
    hosts: str
    seconds: float
    value: bytes

    def settings(self) -> dict[str, Any]:
        """Return the arguments of our clients."""
        return {"hosts": self.hosts, "ssl_context": client_context() if self.point.tls else None}

    def request(self, client: Any, job: str) -> Any:
        """Call the method `job` of any client."""
        return client.set("/a", self.value) if job == "set" else getattr(client, job)("/a")

    def check(self, job: str, reply: Any) -> None:
        """Raise NoFigureError for a wrong reply."""
        if job == "get":
            demand(len(reply[0]) == len(self.value), "the data of a znode")
        elif job == "get_children":
            demand(len(reply) == self.point.children, "the children of a znode")
        else:
            demand(reply.version > 0, "the version of a znode")


@contextmanager
def load_of(point: Point, directory: Path, seconds: float) -> Iterator[ZkLoad]:
    """Start a zkserver for one point."""
    flags, (tls_port, outer_port) = [], free_ports(2)
    if point.tls:
        files = copy_tls_files(directory / "tls")
        flags += [f"--tls-port={tls_port}", f"--tls-certificate-file={files}/server.pem"]
        flags += [f"--tls-key-file={files}/server.key", "--tls-client-auth=none"]
    with ExitStack() as stack:
        port = stack.enter_context(zkserver(directory / "zkserver", *flags)).port
        value = bytes(point.size)
        uvloop.run(_create(port, value, point.children))
        if point.delay:
            stack.enter_context(proxy(directory, outer_port, port, point.delay))
            port = outer_port
        yield ZkLoad(point, f"127.0.0.1:{tls_port if point.tls else port}", seconds, value)


async def _create(port: int, value: bytes, count: int) -> None:
    async with duolog.ZkClient(f"127.0.0.1:{port}") as zk:
        await zk.create("/a", value)
        await asyncio.gather(*[zk.create(f"/a/child-{each}") for each in range(count)])


def asyncio_rate(load: ZkLoad, job: str) -> float:
    """Return the requests per second of `ZkClient`."""

    async def work(zk: duolog.ZkClient, is_running: Callable[[], bool]) -> int:
        count = 0
        while is_running():
            load.check(job, await load.request(zk, job))
            count += 1
        return count

    async def measure() -> float:
        async with duolog.ZkClient(**load.settings()) as zk:
            began, is_running = time.perf_counter(), until(load.seconds)
            counts = await asyncio.gather(
                *[work(zk, is_running) for _ in range(load.point.workers)]
            )
            return sum(counts) / (time.perf_counter() - began)

    rate: float = uvloop.run(measure())
    return rate


def _in_threads(load: ZkLoad, client: Any, job: str) -> float:
    def work(_number: int) -> int:
        count = 0
        while is_running():
            load.check(job, load.request(client, job))
            count += 1
        return count

    began, is_running = time.perf_counter(), until(load.seconds)
    with ThreadPoolExecutor(load.point.workers) as pool:
        return sum(pool.map(work, range(load.point.workers))) / (time.perf_counter() - began)


def blocking_rate(load: ZkLoad, job: str) -> float:
    """Return the requests per second of `BlockingZkClient`."""
    with duolog.BlockingZkClient(**load.settings()) as zk:
        return _in_threads(load, zk, job)


def their_rate(load: ZkLoad, job: str) -> float:
    """Return the requests per second of kazoo."""
    client: Any = KazooClient(load.hosts, use_ssl=load.point.tls, ca=str(DATA / "ca.pem"))
    client.start()
    try:
        return _in_threads(load, client, job)
    finally:
        client.stop()
        client.close()
