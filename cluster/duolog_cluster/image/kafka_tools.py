"""Runs the replacements for Kafka's and ZooKeeper's scripts in duolog's container image.

In the image, names such as `kafka-topics.sh` are symbolic links to the script `deploy/kafka-tool`,
which calls this module.
"""

import argparse
import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from contextvars import copy_context
from importlib import import_module
from typing import Final

from duolog import Admin, read_client_config
from duolog_protocol.errors import Error

from ..cli.common import run_async
from ..cli.common.waiting import PATIENCE_S, admin_of
from ..cli.main import main as duolog
from ..cli.main import run_guarded
from ..cli.output import error_text, guarded_terminal
from ..extras import require
from ..operations.samples import read_cluster
from ..operations.zk_words import state_of
from .scripts.arguments import ScriptParser
from .scripts.zookeeper import run_shell

SCRIPTS: Final = (
    "kafka-topics",
    "kafka-console-producer",
    "kafka-console-consumer",
    "kafka-consumer-groups",
    "kafka-configs",
    "kafka-cluster",
    "kafka-features",
    "kafka-metadata-quorum",
)
SHELLS: Final = ("zkCli", "zookeeper-shell")
WAIT_S: Final = 60.0
"""Wait of `SCRIPTS` for a broker, on which init containers rely (`default.api.timeout.ms`)."""
REPLACED: Final = {
    "kafka-acls": "acl",
    "kafka-delete-records": "topic delete-records",
    "kafka-get-offsets": "topic describe",
    "kafka-leader-election": "cluster elect-leaders",
    "kafka-log-dirs": "top",
    "kafka-reassign-partitions": "reassign",
    "kafka-transactions": "transaction",
}
"""Scripts that the image lacks, and the commands that do their jobs."""


def main(words: Sequence[str]) -> int:
    """Run the script that the first word names, and return its exit status."""
    tool = words[0].removesuffix(".sh")
    if tool == "cub":
        return _wait(tool, words[1:])
    if tool in REPLACED:
        print(f"{tool} is not supported: use `duolog {REPLACED[tool]}`", file=sys.stderr)
        return 1
    return run_guarded(lambda: copy_context().run(_run, tool, words[1:]))


def _run(tool: str, words: Sequence[str]) -> int:
    try:
        with guarded_terminal():
            if tool in SHELLS:
                return run_shell(tool, words)
            if tool == "zkServer":
                return _print_mode(words)
            if tool not in SCRIPTS:
                run_async(_print_brokers(ScriptParser(tool, "cluster describe").parse(words)))
                return 0
            PATIENCE_S.set(WAIT_S)
            name = tool.removeprefix("kafka-").replace("-", "_")
            status: int = import_module(f"duolog_cluster.image.scripts.{name}").run(words)
            return status
    except BrokenPipeError:
        raise
    except (Error, OSError) as error:
        print(f"{tool}: {error_text(error)}", file=sys.stderr)
        return 1


def _print_mode(words: Sequence[str]) -> int:
    """Run `zkServer.sh status`, which asks only the server of this container."""
    from zkserver.zoo_config import ZooSettings

    from .settings import zookeeper_settings

    if list(words) != ["status"]:
        raise Error("only `status` is supported: start the server with `duolog server --image`")
    fields = ZooSettings(zookeeper_settings(os.environ)).fields
    host, port = fields["host"].replace("0.0.0.0", "127.0.0.1"), int(fields.get("port", 2181))
    print(f"Client port found: {port}. Client address: {host}. Client SSL: false.")
    role = run_async(state_of(host, port)).role
    print(f"Mode: {role}" if role else "Error contacting service. It is probably not running.")
    return 0 if role else 1


def _wait(tool: str, words: Sequence[str]) -> int:
    """Run `cub kafka-ready`, `cub zk-ready` or `cub sr-ready`."""
    parser = argparse.ArgumentParser(tool)
    verbs = parser.add_subparsers(dest="verb", required=True)
    kafka, zookeeper = verbs.add_parser("kafka-ready"), verbs.add_parser("zk-ready")
    kafka.add_argument("brokers", type=int)
    kafka.add_argument("-b", "--bootstrap_broker_list", dest="address", required=True)
    kafka.add_argument("-c", "--config")
    zookeeper.add_argument("address")
    registry = verbs.add_parser("sr-ready")
    registry.add_argument("host")
    registry.add_argument("port", type=int)
    for each in (kafka, zookeeper, registry):
        each.add_argument("seconds", type=int)
    options = parser.parse_args(words)
    if options.verb == "zk-ready":
        return duolog(["zk", "status", "-z", options.address, f"--wait={options.seconds}"])
    try:
        run_async(
            (_wait_for_registry if options.verb == "sr-ready" else _wait_for_brokers)(options)
        )
    except Error as error:
        print(f"{tool}: {error}", file=sys.stderr)
        return 1
    return 0


async def _wait_for_registry(options: argparse.Namespace) -> None:
    require("registry")
    from duolog_registry.errors import RegistryError
    from duolog_registry.remote import remote_of

    from .registry import LOGIN_ADVICE

    clock = asyncio.get_running_loop().time
    end = clock() + options.seconds
    async with remote_of(f"{options.host}:{options.port}") as remote:
        while True:
            try:
                await remote.call("GET", "/config", dict)
                return
            except Error as error:
                if isinstance(error, RegistryError) and error.error_code == 401:
                    print(f"cub: the registry is running, but {LOGIN_ADVICE}", file=sys.stderr)
                    return
                if clock() > end:
                    raise
            await asyncio.sleep(0.2)


async def _wait_for_brokers(options: argparse.Namespace) -> None:
    clock = asyncio.get_running_loop().time
    end = clock() + options.seconds
    settings = read_client_config(options.config) if options.config else {}
    admin = Admin(**settings | {"bootstrap_servers": options.address})
    try:
        await admin.start(options.seconds)
        while (count := len((await read_cluster(admin)).brokers)) < options.brokers:
            if clock() > end:
                raise Error(f"only {count} of {options.brokers} brokers are running")
            await asyncio.sleep(0.2)
    finally:
        await admin.stop()


async def _print_brokers(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        for each in (await admin.describe_cluster()).brokers:
            print(f"{each.host}:{each.port} (id: {each.node_id} rack: {each.rack or 'null'})")


if __name__ == "__main__":
    # A consumer that `timeout` or `docker stop` ends must leave its group, as after Ctrl-C.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    sys.exit(main(sys.argv[1:]))
