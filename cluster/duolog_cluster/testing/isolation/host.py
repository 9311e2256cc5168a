"""Executes the method calls that other processes send to a test cluster in this process.

The module `channel` transports these calls.

This module is also the main program of the child process in which clusters with the option
`isolated=True` run. One child serves all such clusters of its parent. When the child's standard
input closes, the child deletes the data of these clusters and ends. This also happens if the parent
is killed.
"""

import asyncio
import inspect
import itertools
import os
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from duolog_runtime.daemon.tasks import loop_factory
from duolog_runtime.system import raise_file_limit
from duolog_runtime.system.owner import read_stdin
from duolog_runtime.system.private_sockets import serve_privately

from ...security.tokens import Issuer
from ..cluster import Cluster
from ..faults.request_faults import RequestFault
from ..member import Member, find_member
from ..servers import shield
from .channel import GET, Reference, pack, unpack
from .child import PATH_END, PATH_START

if TYPE_CHECKING:
    from ...security.iam_suite import IamSuite


async def serve(path: str, resolve: Callable[[Reference], object]) -> asyncio.Server:
    """Answer calls on a socket; `resolve` returns the object of a reference."""

    async def execute(data: bytes) -> object:
        target, name, arguments, keywords = unpack(data, resolve)
        result = getattr(resolve(target), name)
        if arguments != GET:
            result = result(*arguments, **keywords)
        return await result if inspect.iscoroutine(result) else result

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.CancelledError):
            try:
                data = pack((None, await execute(await reader.read())), _reference_of)
            except Exception as error:
                values = (str(error),) if isinstance(error, OSError) else error.args
                data = pack(((type(error), values, vars(error)), None), _reference_of)
            writer.write(data)
            await writer.drain()

    return await serve_privately(answer, path)


def resolver(cluster: Cluster) -> Callable[[Reference], object]:
    """Return the function that finds the objects of a cluster."""

    def resolve(reference: Reference) -> object:
        kind, name = reference
        if kind == "member":
            return find_member(name, [*cluster.brokers, *cluster.zk_servers])
        if kind == "fault":
            return cluster.faults()[name - 1]
        if kind == "issuer":
            assert cluster.access is not None
            return cluster.access.issuer
        return cluster

    return resolve


def _reference_of(value: object) -> Reference | None:
    if isinstance(value, Member):
        return "member", value.name
    if isinstance(value, RequestFault):
        return "fault", value.number
    return ("issuer", None) if isinstance(value, Issuer) else None


class _Host:
    """The clusters of the child process, by the paths of their sockets."""

    def __init__(self, directory: str) -> None:
        self._paths = (f"{directory}/{number}" for number in itertools.count())
        self.running: dict[str, tuple[Cluster, asyncio.Server]] = {}

    async def start(self, suite: IamSuite | None, /, **arguments: Any) -> str:
        """Start a cluster, and return the path of its socket."""
        cluster, path = Cluster(**arguments, threads=True), next(self._paths)
        cluster._is_in_test = False
        if cluster.access is not None and suite is not None:
            cluster.access.serve_suite(suite)
        await cluster.__aenter__()
        self.running[path] = cluster, await serve(path, resolver(cluster))
        return path

    async def stop(self, path: str) -> tuple[dict[Reference, dict[str, Any]], str]:
        """Stop a cluster. Returns the last attributes of its objects, and its description."""
        cluster, server = self.running.pop(path)
        members = [*cluster.brokers, *cluster.zk_servers]
        last: dict[Reference, dict[str, Any]] = {
            ("member", each.name): {"port": each.port} for each in members
        }
        server.close()
        await cluster.close()
        with suppress(FileNotFoundError):
            os.unlink(path)
        for each in cluster.faults():
            last["fault", each.number] = {"count": each.count, "is_active": False}
        return last, cluster.describe()


async def _serve_parent(directory: str) -> None:
    host = _Host(directory)
    with closing(await serve(f"{directory}/host", lambda _: host)):
        os.write(2, PATH_START + os.fsencode(f"{directory}/host") + PATH_END)
        os.dup2(1, 2)  # the parent reads no further
        await asyncio.to_thread(read_stdin)
        for path in list(host.running):
            await host.stop(path)


def main() -> None:
    """Run the child process."""
    raise_file_limit()
    directory = shield.new_directory("duolog-")
    try:
        with asyncio.Runner(loop_factory=loop_factory("auto")) as runner:
            runner.run(_serve_parent(directory))
    finally:
        shield.remove_directory(directory)


if __name__ == "__main__":
    main()
