"""`kafka-cluster`: describes the cluster, or removes a broker. Source: Kafka `ClusterTool`."""

import argparse
from collections.abc import Sequence
from typing import Final

from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...operations.members import checked_broker_id, stopped_brokers, unregister_broker
from .arguments import ScriptParser, print_table

_SYNONYMS: Final = {
    "-b": "--bootstrap-server",
    "-C": "--bootstrap-controller",
    "-c": "--command-config",
    "-i": "--id",
    "--config": "--command-config",
}


def run(words: Sequence[str]) -> int:
    """Run the script. Raises Error."""
    parser = ScriptParser("kafka-cluster", "cluster describe")
    parser.add_verbs("cluster-id", "list-endpoints", "unregister")
    parser.add_argument("--id", type=int)
    parser.add_flags("--include-fenced-brokers")
    parts = [each.partition("=") for each in words]
    options = parser.parse([_SYNONYMS.get(a, a) + b + c for a, b, c in parts])
    if options.verb != "unregister":
        run_async(_print(options))
    elif options.id is None:
        parser.error("unregister needs --id")
    else:
        run_async(_unregister(options))
    return 0


async def _unregister(options: argparse.Namespace) -> None:
    broker_id = checked_broker_id("--id", options.id)
    async with admin_of(options.connection) as admin:
        await unregister_broker(admin, broker_id)
    print(f"Broker {broker_id} is no longer registered.")


async def _print(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        cluster = await admin.describe_cluster()
        stopped = await stopped_brokers(admin) if options.include_fenced_brokers else ()
    if options.verb == "cluster-id":
        print(f"Cluster ID: {cluster.cluster_id}")
        return
    # Metadata lists a dead broker for a little longer.
    states = {x.node_id: (x.host, x.port, x.rack or "null", "unfenced") for x in cluster.brokers}
    states |= {x.broker_id: (x.host, x.port, x.rack or "null", "fenced") for x in stopped}
    rows = [(broker_id, *state, "broker") for broker_id, state in states.items()]
    print_table("ID,HOST,PORT,RACK,STATE,ENDPOINT_TYPE", rows)
