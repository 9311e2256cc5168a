"""`duolog fault`: the faults of `Cluster` for the command of `duolog run --faults`.

Both sides exchange one line of JSON over a Unix socket in the cluster's private directory.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import Error

from ..common import parser, run_async, sentence

if TYPE_CHECKING:
    from ...testing.cluster import Cluster

VARIABLE: Final = "DUOLOG_FAULTS"
_OF_SERVERS: Final = {
    "kill": "end a server as SIGKILL does",
    "stop": "stop a server cleanly",
    "restart": "start a server again with its data",
    "pause": "suspend a server as SIGSTOP does",
    "resume": "continue a paused server",
}
_OF_PARTITIONS: Final = {
    "leader": "print the broker that leads a partition",
    "move-leader": "make another replica the leader, and print its broker",
    "wait-isr": "wait until all replicas of a partition are in sync",
}


def _parser() -> argparse.ArgumentParser:
    found = parser("fault", "Inject a fault into the cluster of `duolog run --faults`.")
    verbs = found.add_subparsers(dest="verb", required=True, metavar="COMMAND")

    def add(verb: str, text: str) -> argparse.ArgumentParser:
        return verbs.add_parser(verb, help=text, description=sentence(text))

    for verb, text in _OF_SERVERS.items():
        add(verb, text).add_argument("server", help="broker-1, broker-2, zk-1 and so on")
    for verb, text in _OF_PARTITIONS.items():
        each = add(verb, text)
        each.add_argument("topic", help="name of the topic")
        each.add_argument("partition", type=int, nargs="?", default=0, help="default: 0")
    each = add("fail-requests", "refuse the next requests of an API")
    each.add_argument("api", help="such as Produce")
    each.add_argument("error", help="such as NOT_LEADER_OR_FOLLOWER")
    each.add_argument("--topic", help="only the requests for this topic")
    each.add_argument("--count", type=int, default=1, help="number of requests (default 1)")
    each = add("expire-session", "end the ZooKeeper session of a client")
    each.add_argument("id", help="session id, decimal or with 0x")
    each.add_argument("password", help="password of the session in hexadecimal digits")
    return found


def run(words: Sequence[str]) -> int:
    """Order one fault, and return when it is in effect."""
    order = _parser().parse_args(words)
    if not (path := os.environ.get(VARIABLE)):
        raise Error("faults need a cluster that was started by `duolog run --faults -- COMMAND`")
    if text := run_async(_send(path, order)):
        print(text)
    return 0


async def _send(path: str, order: argparse.Namespace) -> str:
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):
        writer.write(json.dumps(vars(order)).encode() + b"\n")
        line = await reader.readline()
    is_done, text = json.loads(line) if line else (False, "the cluster has ended")
    if not is_done:
        raise Error(text)
    return str(text)


async def serve(cluster: Cluster, path: str) -> asyncio.Server:
    """Accept faults for a cluster with threads."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            try:
                order = argparse.Namespace(**json.loads(await reader.readline()))
                result = True, await _inject(cluster, order)
            except (Error, ValueError, TimeoutError) as error:
                result = False, str(error) or type(error).__name__
            writer.write(json.dumps(result).encode() + b"\n")

    return await asyncio.start_unix_server(answer, path)


async def _inject(cluster: Cluster, order: argparse.Namespace) -> str:
    match order.verb:
        case "leader":
            return (await cluster.leader(order.topic, order.partition)).name
        case "move-leader":
            return (await cluster.move_leader(order.topic, order.partition)).name
        case "wait-isr":
            await cluster.wait_isr(order.topic, order.partition)
        case "fail-requests":
            cluster.fail_requests(order.api, order.error, topic=order.topic, count=order.count)
        case "expire-session":
            await cluster.expire_session((int(order.id, 0), bytes.fromhex(order.password)))
        case verb if verb in _OF_SERVERS:
            servers = {each.name: each for each in (*cluster.brokers, *cluster.zk_servers)}
            if order.server not in servers:
                raise Error(f"unknown server {order.server!r}: use {', '.join(servers)}")
            if pending := getattr(cluster, verb)(servers[order.server]):
                await pending
    return ""
