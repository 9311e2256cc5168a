"""Run each share program with each client on both clusters, and compare what they saw."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from duolog import Admin, Producer
from tests.harness.servers import ServerGroup

from .cluster_side import ClusterSide
from .share_members import ConfluentMember, DuologMember, JavaMember, Member, start_java
from .share_programs import EXCLUSIVE, PROGRAMS, Queue

CLIENTS = ("Java", "confluent-kafka", "duolog")


async def _result(side: ClusterSide, program: Callable, new_member: Callable[[], Member]) -> dict:
    address = f"127.0.0.1:{side.port}"
    async with (
        Admin(bootstrap_servers=address) as admin,
        Producer(bootstrap_servers=address, linger_ms=5000) as producer,
    ):
        queue = Queue(side, admin, producer, new_member)
        try:
            return await program(queue)
        finally:
            await queue.leave()


async def _results(side: ClusterSide, program: Callable, java: Callable[[], Member]) -> list[dict]:
    run = partial(_result, side, program)
    clients = (java, ConfluentMember, DuologMember)
    if program in EXCLUSIVE:
        return [await run(client) for client in clients]
    return await asyncio.gather(*map(run, clients))


async def compare_shares(stack: ExitStack, kbrokers: ServerGroup, kafkas: ServerGroup) -> bool:
    """Print the results, and return whether they all agree."""
    sides = ClusterSide(kbrokers, is_kafka=False), ClusterSide(kafkas, is_kafka=True)
    await asyncio.gather(*[side.prepare() for side in sides])
    javas = {side: partial(JavaMember, start_java(stack)) for side in sides}

    different_count = 0
    for name, program in PROGRAMS.items():
        results = await asyncio.gather(*[_results(side, program, javas[side]) for side in sides])
        for client, ours, theirs in zip(CLIENTS, *results, strict=True):
            assert theirs["records"], f"{name}: {client} got no records from Kafka"
            print(f"{name}, {client}: {ours}", flush=True)
            if ours != theirs:
                different_count += 1
                print(f"  DIFFERENT on Kafka: {theirs}", flush=True)

    for side in sides:
        side.close()
    print(f"{different_count} of {len(PROGRAMS) * len(CLIENTS)} results differ (target 0)")
    return not different_count
