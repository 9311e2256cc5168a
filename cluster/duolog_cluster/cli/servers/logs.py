"""`duolog logs`: print the log of a background cluster, also after a crash."""

import argparse
import sys
import time
from collections.abc import Sequence
from typing import Final

from duolog_protocol.errors import Error

from ..common import parser
from ..common.detached_selection import add_selection, select
from ..common.detached_state import listed_clusters

_FOLLOW_SECONDS: Final = 0.1


def run(words: Sequence[str]) -> int:
    """Print the log of the running cluster, or else of the one that has crashed last."""
    given = _parser().parse_args(words)
    selection = select(given.port, given.data)
    candidates = selection.running() or selection.chosen
    if not candidates:
        raise Error(selection.absence())
    cluster = candidates[-1]

    print(cluster.read_older_log().decode(errors="replace"), end="")
    while True:
        is_last_read = not given.follow or cluster.has_ended()
        print("".join(f"{line}\n" for line in cluster.read_log()), end="", flush=True)
        if is_last_read:
            break
        time.sleep(_FOLLOW_SECONDS)

    with listed_clusters() as clusters:
        for listed in clusters:
            if listed.folder == cluster.folder and not listed.is_running:
                print(f"duolog: {listed.crash_report()}", file=sys.stderr)
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "logs",
        "Print the log of the nearest cluster that was started with `duolog up --detach`.\n"
        "After a crash or a failed start, the log stays until its folder starts another cluster.",
    )
    add_selection(command)
    command.add_argument(
        "-f", "--follow", action="store_true", help="keep printing until the cluster ends"
    )
    return command
