"""The claim about the time until the members of a consumer group own their partitions.

    python -m bench.kafka.group_assignment

- Three members of a new group own 12 partitions ≤ 100 ms after the last one has subscribed.

The table also has a member that joins a stable group. The other members notice it with their next
heartbeat, so this time includes up to one `heartbeat_interval_ms`, which is 50 in that row.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
import uuid
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Final

from tests.harness.processes import NoFigureError, kbroker, zkserver

from duolog import Admin, Consumer, NewTopic

from ..common.session import Figures, Session, Wanted, claim, parser

PARTITIONS: Final = 12
TIMEOUT_S: Final = 30


async def _until_assigned(members: Sequence[Consumer]) -> None:
    end = time.monotonic() + TIMEOUT_S
    while True:
        await asyncio.gather(*(each.getmany(timeout_ms=1) for each in members))
        owned = [each.assignment() for each in members]
        is_even = all(len(each) == PARTITIONS // len(members) for each in owned)
        if is_even and len(set().union(*owned)) == PARTITIONS:
            return
        if time.monotonic() > end:
            raise NoFigureError(f"the members own {owned} after {TIMEOUT_S} s")


async def assignment_ms(port: int, waves: Sequence[int], heartbeat_interval_ms: int) -> float:
    """Let members subscribe in waves of the given sizes. Returns the time for the last wave."""
    servers, name = f"127.0.0.1:{port}", f"bench-{uuid.uuid4().hex[:12]}"
    async with Admin(bootstrap_servers=servers) as admin:
        await admin.create_topics([NewTopic(name, PARTITIONS)])
    members: list[Consumer] = []
    async with AsyncExitStack() as stack:
        for count in waves:
            for _ in range(count):
                member = Consumer(
                    bootstrap_servers=servers,
                    group_id=name,
                    heartbeat_interval_ms=heartbeat_interval_ms,
                )
                members.append(await stack.enter_async_context(member))
            for member in members[-count:]:
                member.subscribe([name])
            start = time.perf_counter()
            await _until_assigned(members)
        return (time.perf_counter() - start) * 1e3


def run(session: Session, _arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    with (
        zkserver(session.directory / "zkserver") as coordinator,
        kbroker(session.directory / "kbroker", coordinator.port) as broker,
    ):

        def ours() -> Figures:
            return {
                "new": asyncio.run(assignment_ms(broker.port, [3], 3000)),
                "stable": asyncio.run(assignment_ms(broker.port, [2, 1], 50)),
            }

        first = session.alternate("first group", ours, None, 1)
        runs = session.alternate("groups", ours, None)
    wanted = Wanted(100, at_most=True, absolute=True)
    session.add(
        runs.row("three members join a new group", "ms", "new", wanted),
        runs.row("the third member joins a stable group", "ms", "stable", wanted),
        first.row("the first group, which creates the offsets topic", "ms", "new"),
    )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    return claim("Assignment in a group", parser(__doc__).parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
