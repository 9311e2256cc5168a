"""Claim: a client continues ≤ 0.5 s after its leader was killed, ≤ 4 s after SIGSTOP.

    python -m bench.kafka.failover --kafka-libs DIR [CLIENT ...]

Three zkservers, three brokers and the clients have their default settings. The topic has three
replicas and `min.insync.replicas=2`. The figure is the time from the signal to the end of a step
that begins after it; `failover_clients` has the steps. For a member of a group, the failed broker
is both the leader of its partition and its coordinator. duolog's own producer is also measured with
a broker that leads 100 partitions and is the controller, and with SIGSTOP; the time that other
clients need to leave a suspended broker depends on their request timeout.

There is no comparison with Apache Kafka, which waits for a session timeout of 9 s in all cases.
"""

import argparse
import asyncio
import logging
import random
import signal
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

from tests.harness.clusters import MIN_ISR, BrokerCluster, Kbroker
from tests.harness.native import NativeClient
from tests.harness.processes import NoFigureError
from tests.harness.waits import poll

from duolog import Admin, NewTopic, TopicPartition
from duolog.values import OffsetSpec
from duolog_protocol.broker.group_messages import FIND_COORDINATOR, FindCoordinatorRequest

from ..common.session import Figures, Session, Wanted, claim, parser
from .failover_clients import CLIENTS, TIMEOUT_S, Setting

BOUNDS_S: Final = {signal.SIGKILL: 0.5, signal.SIGSTOP: 4}
LOAD_S: Final = (0.2, 0.7)
"""Range of the time before the signal, which must not depend on the phase of the heartbeats."""


class Case(NamedTuple):
    """A client and a failure."""

    client: str
    is_member: bool = False
    partitions: int = 1
    """With more than one, the failed broker is the controller."""
    number: signal.Signals = signal.SIGKILL

    def __str__(self) -> str:
        role = f"controller and leader of {self.partitions}" if self.partitions > 1 else "leader"
        kind = "member" if self.is_member else "producer"
        return f"{self.client} {kind}, {self.number.name} of the {role}"


CASES: Final = [
    *[Case("duolog", False, count, number) for number in BOUNDS_S for count in (1, 100)],
    *[Case(name, is_member) for name in list(CLIENTS)[1:] for is_member in (False, True)],
]


def coordinator_of(cluster: BrokerCluster, group: str) -> Kbroker:
    """Return the coordinator of a group."""

    def find() -> Kbroker | None:
        with NativeClient(cluster.brokers[0].port) as client:
            request = FindCoordinatorRequest(key_type=0, keys=(group,))
            (found,) = client.call(FIND_COORDINATOR, request).coordinators
        return next((each for each in cluster.brokers if each.server_id == found.node_id), None)

    poll(find, TIMEOUT_S, lambda: NoFigureError(f"the group {group} has no coordinator"))
    found = find()
    assert found is not None
    return found


async def create_topic(cluster: BrokerCluster, topic: str, partitions: int, first: Kbroker) -> None:
    """Create a topic all of whose partitions one broker leads."""
    others = [each.server_id for each in cluster.brokers if each is not first]
    replicas = {at: [first.server_id, *random.sample(others, 2)] for at in range(partitions)}
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        await admin.create_topics(NewTopic(topic, -1, -1, replicas, MIN_ISR))


def outage(session: Session, cluster: BrokerCluster, case: Case) -> Figures:
    """Send a signal to the leader of a new topic, measure, and restore the cluster."""
    topic, partitions = f"bench-{uuid.uuid4().hex[:12]}", case.partitions
    victim = cluster.controller() if partitions > 1 else random.choice(cluster.brokers)
    if case.is_member:
        victim = coordinator_of(cluster, topic)
    asyncio.run(create_topic(cluster, topic, partitions, victim))
    cluster.wait_until_in_sync(partitions=partitions)
    at = Setting(
        cluster.bootstrap_servers, topic, partitions, None, session.directory, session.arguments
    )
    with ExitStack() as stack:
        steps = [stack.enter_context(CLIENTS["duolog" if case.is_member else case.client](at))]
        if case.is_member:
            steps.append(stack.enter_context(CLIENTS[case.client](at._replace(group=topic))))
        pool = stack.enter_context(ThreadPoolExecutor())

        def step() -> None:
            for each in [pool.submit(each) for each in steps]:
                each.result()

        step()
        sent_count, end = 1, time.monotonic() + random.uniform(*LOAD_S)
        while time.monotonic() < end:
            step()
            sent_count += 1
        start = time.monotonic()
        victim.fail(case.number)
        step()
        took_s = time.monotonic() - start

    if victim.is_running:
        victim.send_signal(signal.SIGCONT)
    else:
        victim.start()
    cluster.wait_until_in_sync()
    asyncio.run(check_and_delete(cluster, topic, partitions, sent_count + 1))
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
    names = set(arguments.clients or CLIENTS) - ({"Java"} if session.missing else set())
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)
    with BrokerCluster(session.directory) as cluster:
        for case in [each for each in CASES if each.client in names]:
            measure = partial(outage, session, cluster, case)
            runs = session.alternate(str(case), measure, None, arguments.times)
            wanted = Wanted(BOUNDS_S[case.number], at_most=True, absolute=True)
            row = runs.row(str(case), "s", "outage_s", wanted)
            session.add(row)
            session.notes.append(f"{case}: {min(row.ours):.2f}–{max(row.ours):.2f} s")


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--times", type=int, default=10, help="failures of each kind (default %(default)s)"
    )
    options.add_argument("clients", nargs="*", metavar="CLIENT", help=", ".join(CLIENTS))
    arguments = options.parse_args(arguments_given)
    if unknown := set(arguments.clients) - set(CLIENTS):
        options.error(f"unknown client {min(unknown)!r}; choose from {', '.join(CLIENTS)}")
    return claim(
        "From a failed leader to the next step of a client", arguments, ["kafka_libs"], run
    )


if __name__ == "__main__":
    sys.exit(main())
