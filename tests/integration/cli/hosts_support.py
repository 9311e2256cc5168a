"""Starts each server on `localhost` with several versions of /etc/hosts, and prints who answers.

    python -m tests.integration.cli.hosts_support DIRECTORY < CASES

It must run in its own mount and network namespaces, where it replaces /etc/hosts.
"""

import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

from duolog import Admin, Error
from duolog_cluster.cli.servers import console, registry, web_servers
from duolog_cluster.operations.zk_words import ask
from duolog_runtime.daemon.tasks import loop_factory
from duolog_runtime.logs import DaemonLogs
from duolog_runtime.net.name_lookup import open_streams
from kbroker.__main__ import serve as serve_broker
from kbroker.settings.broker_config import BrokerConfig
from zkserver.__main__ import serve as serve_zkserver
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

LOGS = DaemonLogs("error")
TAKEN_PORT = 7000
"""Another program listens on this port of ::1."""


@asynccontextmanager
async def daemon(serve):
    stop, announced = asyncio.Event(), asyncio.Future()
    running = asyncio.create_task(serve(LOGS, stop, lambda **values: announced.set_result(values)))
    await asyncio.wait([running, announced], return_when=asyncio.FIRST_COMPLETED)
    if running.done():
        raise Error(f"exit status {running.result()}")
    try:
        yield announced.result()["port"]
    finally:
        stop.set()
        await running


def zkserver(host, port):
    config = ServerConfig(
        data_directory=tempfile.mkdtemp(), host=host, port=port, ipv6_loopback=True
    )
    return daemon(partial(serve_zkserver, config, CoreConfig()))


@asynccontextmanager
async def kbroker(host, port):
    async with zkserver("127.0.0.1", 0) as zk_port:
        settings = {"data": tempfile.mkdtemp(), "zookeeper": f"127.0.0.1:{zk_port}"}
        config = BrokerConfig(host=host, port=port, ipv6_loopback=True, **settings)
        async with daemon(partial(serve_broker, config)) as opened:
            yield opened


@asynccontextmanager
async def web_server(command, host, port):
    server = command.server_of(command.options_of(["--host", host, "--port", str(port)]))
    async with web_servers.started("server", server, "--port") as url:
        yield int(url.rpartition(":")[2])


async def ask_zkserver(host, port):
    assert "Mode: standalone" in await ask(host, port, "srvr", 30)


async def ask_kbroker(host, port):
    (await open_streams(host, port))[1].close()  # a client would retry a refused connection
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    async with Admin(bootstrap_servers=address) as admin:
        assert (await admin.describe_cluster()).cluster_id


async def ask_web_server(host, port):
    reader, writer = await open_streams(host, port)
    with closing(writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"


SERVERS = {
    "zkserver": (zkserver, ask_zkserver),
    "kbroker": (kbroker, ask_kbroker),
    "registry": (partial(web_server, registry), ask_web_server),
    "console": (partial(web_server, console), ask_web_server),
}


async def outcome(name, port):
    """Return the hosts at which a server answers, or that it refuses to start."""
    start, probe = SERVERS[name]
    async with asyncio.timeout(60), AsyncExitStack() as stack:
        try:
            opened = await stack.enter_async_context(start("localhost", port))
        except Error:
            return "refuses"
        answering = []
        for host in ("localhost", "127.0.0.1", "::1"):
            with suppress(OSError):
                await probe(host, opened)
                answering.append(host)
        return " ".join(answering)


def main(directory):
    os.environ["TMPDIR"] = directory
    hosts, switch = Path(directory, "hosts"), Path(directory, "nsswitch.conf")
    hosts.touch()
    switch.write_text("hosts: files\n")
    for path in (hosts, switch):
        subprocess.run(["mount", "--bind", path, f"/etc/{path.name}"], check=True)

    outcomes = {}
    for case, (lines, has_ipv6, port) in json.load(sys.stdin).items():
        hosts.write_text("".join(f"{line}\n" for line in lines))
        Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").write_text(str(int(not has_ipv6)))
        with socket.socket(socket.AF_INET6) as other:
            if port == TAKEN_PORT:
                other.bind(("::1", port))
                other.listen()
            for loop in ("asyncio", "uvloop"):
                with asyncio.Runner(loop_factory=loop_factory(loop)) as runner:
                    for name in SERVERS:
                        outcomes[f"{case}, {name}, {loop}"] = runner.run(outcome(name, port))
    print(json.dumps(outcomes))


if __name__ == "__main__":
    main(sys.argv[1])
