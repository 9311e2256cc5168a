"""Claim: a record is acknowledged ≤ 0.5 s after its leader was killed, ≤ 4 s after SIGSTOP.

    python -m bench.kafka.failover

Three zkservers, three brokers and duolog's `Producer` have their default settings. The topic has
three replicas and `min.insync.replicas=2`. The failed broker either leads one partition, or it
leads 100 partitions and is the controller. The producer sends a record to each partition after the
signal; the figure is the time from the signal to the last acknowledgement.

There is no comparison with Apache Kafka, which waits for a session timeout of 9 s in both cases.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import signal
import sys
import time
import uuid
from functools import partial
from typing import Final

from tests.harness.clusters import MIN_ISR, BrokerCluster, send_to_all
from tests.harness.processes import NoFigureError

from duolog import Admin, NewTopic, Producer, TopicPartition
from duolog.values import OffsetSpec

from ..common.session import Figures, Session, Wanted, claim, parser

BOUNDS_S: Final = {signal.SIGKILL: 0.5, signal.SIGSTOP: 4}
ROLES: Final = {"leader of 1 partition": 1, "controller and leader of 100": 100}
"""Role of the failed broker -> number of partitions."""
LOAD_S: Final = (0.2, 0.7)
"""Range of the time before the signal, which must not depend on the phase of the heartbeats."""


async def outage(cluster: BrokerCluster, number: signal.Signals, partitions: int) -> Figures:
    """Send a signal to the leader of a new topic, measure, and restore the cluster."""
    victim = cluster.controller()
    if partitions == 1:
        victim = random.choice([each for each in cluster.brokers if each is not victim])
    others = [each.server_id for each in cluster.brokers if each is not victim]
    replicas = {at: [victim.server_id, *random.sample(others, 2)] for at in range(partitions)}
    topic = f"bench-{uuid.uuid4().hex[:12]}"
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        await admin.create_topics(NewTopic(topic, -1, -1, replicas, MIN_ISR))
    cluster.wait_until_in_sync(partitions=partitions)

    async with Producer(bootstrap_servers=cluster.bootstrap_servers) as producer:
        sent_count, end = 0, time.monotonic() + random.uniform(*LOAD_S)
        while time.monotonic() < end:
            await send_to_all(producer, [topic], partitions)
            sent_count += 1
        start = time.monotonic()
        victim.fail(number)
        await send_to_all(producer, [topic], partitions)
        took_s = time.monotonic() - start

    if victim.is_running:
        victim.send_signal(signal.SIGCONT)
    else:
        victim.start()
    cluster.wait_until_in_sync()
    await check_and_delete(cluster, topic, partitions, sent_count + 1)
    return {"outage_s": took_s}


async def check_and_delete(cluster: BrokerCluster, topic: str, partitions: int, count: int) -> None:
    """Delete a topic. Raises NoFigureError unless each partition has `count` records."""
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        ends = await admin.list_offsets(
            {TopicPartition(topic, at): OffsetSpec.LATEST for at in range(partitions)}
        )
        for partition, end in ends.items():
            if end.offset != count:
                raise NoFigureError(f"{partition} has {end.offset} records instead of {count}")
        await admin.delete_topics(topic)


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    with BrokerCluster(session.directory) as cluster:

        def once(number: signal.Signals, partitions: int) -> Figures:
            return asyncio.run(outage(cluster, number, partitions))

        for number, bound_s in BOUNDS_S.items():
            for role, partitions in ROLES.items():
                what = f"{number.name} of the {role}"
                runs = session.alternate(
                    what, partial(once, number, partitions), None, arguments.times
                )
                row = runs.row(what, "s", "outage_s", Wanted(bound_s, at_most=True, absolute=True))
                session.add(row)
                session.notes.append(f"{what}: {min(row.ours):.2f}–{max(row.ours):.2f} s")


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--times", type=int, default=10, help="failures of each kind (default %(default)s)"
    )
    arguments = options.parse_args(arguments_given)
    return claim("From a failed leader to the next acknowledged record", arguments, [], run)


if __name__ == "__main__":
    sys.exit(main())
