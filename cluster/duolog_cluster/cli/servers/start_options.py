"""The options of `duolog up`, `run` and `server` that create topics and override settings."""

import argparse
from typing import Final

from ...launch.arguments import TOPIC_FORM

TOPIC_HELP: Final = (
    f"create a topic at startup, given as {TOPIC_FORM}, such as orders:3 or "
    "prices:1:cleanup.policy=compact; repeatable"
)


def add_start_options(to: argparse.ArgumentParser) -> None:
    """Add --topic, --broker-id and --override."""
    to.add_argument("--topic", action="append", default=[], help=TOPIC_HELP)
    to.add_argument(
        "--broker-id",
        type=int,
        metavar="ID",
        help="id of the first broker; the others are numbered consecutively",
    )
    to.add_argument(
        "--override",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a broker setting, such as log.retention.hours=1 or KAFKA_NUM_PARTITIONS=3; "
        "repeatable. The flags listed by `kbroker --help` work too",
    )
