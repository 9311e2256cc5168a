"""`duolog server`: run a broker and its zkserver in one process.

This is the default command of duolog's container image.
"""

import os
from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from duolog_runtime.daemon.heap import set_survivors_aside, without_collections
from duolog_runtime.daemon.tasks import refuse_optimized_python

from .node_roles import options_of, run_node

if TYPE_CHECKING:
    import argparse


def _parser() -> argparse.ArgumentParser:
    """Describe the arguments for help and completion. A start does not pay for argparse."""
    from ..common import parser
    from .start_options import add_start_options

    command = parser(
        "server",
        "Run a broker and its zkserver in one process, until Ctrl-C:\n\n  duolog server --data "
        "DIR --topic orders:3\n\n"
        "With controller.quorum.voters, several such processes form a cluster. With\n"
        "zookeeper.connect or process.roles=broker, the process runs only the broker, and with\n"
        "process.roles=controller only the zkserver. You can use the flags and variables listed "
        "by\n"
        "`kbroker --help`, and the variables listed by `zkserver --help`.",
    )
    command.add_argument(
        "file",
        nargs="?",
        metavar="FILE",
        help="Kafka server.properties file; must come before any flags",
    )
    command.add_argument(
        "--data", metavar="DIR", help="data directory for the broker and the zkserver"
    )
    command.add_argument("--port", metavar="PORT", help="port of the broker (default 9092)")
    command.add_argument(
        "--zk-port", metavar="PORT", help="port of the zkserver (default: any free port)"
    )
    add_start_options(command)
    command.add_argument(
        "--image",
        action="store_true",
        help="read the environment variables used by the Kafka, ZooKeeper and Schema Registry "
        "Docker images, and listen on all interfaces",
    )
    return command


def run(words: Sequence[str]) -> int:
    """Serve until SIGINT or SIGTERM, and return the exit status."""
    if {"-h", "--help"} & {*words}:
        _parser().parse_args(["--help"])
    refuse_optimized_python()
    set_survivors_aside()
    if "--image" in words:  # the image is a layer above the commands
        start = import_module("duolog_cluster.image.start")
        return int(start.run([each for each in words if each != "--image"]))
    with without_collections():
        from kbroker.settings.kafka_config import unread_variables
    options = options_of(words, os.environ)
    return run_node(options._replace(given=options.given | unread_variables(options.environ)))
