"""The uses of Kafka's scripts in health checks and setup. `deploy/kafka-tool` calls this."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from duolog import Admin, NewTopic
from duolog_protocol.errors import Error, TopicAlreadyExistsError

from .common import run_async
from .credentials import add_credentials, client_arguments


def main(words: Sequence[str]) -> int:
    """Run the script that the first word names, and return its exit status."""
    tool = words[0].removesuffix(".sh")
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
