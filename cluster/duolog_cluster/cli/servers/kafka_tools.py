"""The uses of Kafka's scripts in health checks and setup. `deploy/kafka-tool` calls this."""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections.abc import Sequence

from duolog import Admin, NewTopic, read_client_config
from duolog_protocol.errors import Error, TopicAlreadyExistsError
from zkserver.zoo_config import ZooSettings

from ...__main__ import main as duolog
from ...launch.image_settings import zookeeper_settings
from ..common import run_async
from ..common.credentials import add_credentials, client_arguments


def main(words: Sequence[str]) -> int:
    """Run the script that the first word names, and return its exit status."""
    tool = words[0].removesuffix(".sh")
    if tool in ("cub", "zkServer"):
        return _wait(tool, words[1:])
    found = argparse.ArgumentParser(tool, epilog="`duolog --help` lists all other operations.")
    found.add_argument("--bootstrap-server", dest="bootstrap_servers", required=True)
    found.add_argument("--version", action="version", version="duolog")
    found.add_argument("words", nargs="*", help=argparse.SUPPRESS)  # Kafka ignores them too
    add_credentials(found)
    if tool == "kafka-topics":
        action = found.add_mutually_exclusive_group(required=True)
        action.add_argument("--list", action="store_true")
        action.add_argument("--create", action="store_true")
        found.add_argument("--if-not-exists", action="store_true")
        found.add_argument("--topic", required="--create" in words)
        found.add_argument("--partitions", type=int, default=-1)
        found.add_argument("--replication-factor", type=int, default=-1)
        found.add_argument("--config", action="append", default=[], metavar="NAME=VALUE")
    try:
        run_async(_run(found.parse_intermixed_args(words[1:])))
    except Error as error:
        print(f"{tool}: {error}", file=sys.stderr)
        return 1
    return 0


def _wait(tool: str, words: Sequence[str]) -> int:
    """Translate `cub kafka-ready`, `cub zk-ready` and `zkServer.sh status` to `duolog`."""
    found = argparse.ArgumentParser(tool)
    verbs = found.add_subparsers(dest="verb", required=True)
    if tool == "zkServer":
        zoo = ZooSettings(zookeeper_settings(os.environ))
        host = zoo.fields["host"].replace("0.0.0.0", "127.0.0.1")
        verbs.add_parser("status").set_defaults(
            address=f"{host}:{zoo.fields.get('port', 2181)}", seconds=0
        )
    else:
        kafka, zookeeper = verbs.add_parser("kafka-ready"), verbs.add_parser("zk-ready")
        kafka.add_argument("brokers", type=int)
        kafka.add_argument("-b", "--bootstrap_broker_list", dest="address", required=True)
        kafka.add_argument("-c", "--config")
        zookeeper.add_argument("address")
        for each in (kafka, zookeeper):
            each.add_argument("seconds", type=int)
    options = found.parse_args(words)
    if options.verb != "kafka-ready":
        return duolog(["zk", "status", "-z", options.address, f"--wait={options.seconds}"])
    try:
        run_async(_wait_for_brokers(options))
    except Error as error:
        print(f"{tool}: {error}", file=sys.stderr)
        return 1
    return 0


async def _wait_for_brokers(options: argparse.Namespace) -> None:
    clock = asyncio.get_running_loop().time
    end = clock() + options.seconds
    settings = read_client_config(options.config) if options.config else {}
    admin = Admin(**settings | {"bootstrap_servers": options.address})
    try:
        await admin.start(options.seconds)
        while (count := len((await admin.describe_cluster()).brokers)) < options.brokers:
            if clock() > end:
                raise Error(f"only {count} of {options.brokers} brokers are running")
            await asyncio.sleep(0.2)
    finally:
        await admin.stop()


async def _run(options: argparse.Namespace) -> None:
    async with Admin(**client_arguments(options)) as admin:
        if "list" not in options:
            for each in (await admin.describe_cluster()).brokers:
                print(f"{each.host}:{each.port} (id: {each.node_id} rack: {each.rack or 'null'})")
        elif options.list:
            for name in sorted(await admin.list_topics()):
                if options.topic in (None, name):
                    print(name)
        else:
            configs = dict(each.partition("=")[::2] for each in options.config)
            sizes = options.partitions, options.replication_factor
            try:
                await admin.create_topics(NewTopic(options.topic, *sizes, topic_configs=configs))
                print(f"Created topic {options.topic}.")
            except TopicAlreadyExistsError:
                if not options.if_not_exists:
                    raise


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
