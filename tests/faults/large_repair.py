"""Damage four bytes of a large partition, and measure the disk space that the repair needs.

python -m tests.faults.large_repair [MEGABYTES]
"""

import asyncio
import filecmp
import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from duolog import Admin, Consumer, Error, NewTopic, Producer, TopicPartition
from tests.harness.clusters import BrokerCluster

SEGMENT_BYTES: Final = 100_000_000
KEY: Final = TopicPartition("large", 0)


def used_bytes(directory: Path) -> int:
    total = 0
    for each in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += each.stat().st_size
    return total


async def repair(cluster: BrokerCluster, megabytes: int) -> None:
    leader, follower, _ = cluster.brokers
    servers, replicas = cluster.bootstrap_servers, [leader.server_id, follower.server_id]
    async with (
        Admin(bootstrap_servers=servers) as admin,
        Producer(bootstrap_servers=servers) as producer,
    ):
        configs = {"segment.bytes": SEGMENT_BYTES, "min.insync.replicas": 1}
        await admin.create_topics(NewTopic(KEY.topic, -1, -1, {0: replicas}, configs))
        value = os.urandom(500_000)
        for _ in range(2 * megabytes):
            await producer.send_and_wait(KEY.topic, value)
    damaged, sound = (x.log_directory / f"large-0/{0:020d}.log" for x in (leader, follower))
    with damaged.open("r+b") as file:
        file.seek(3_000)
        file.write(b"????")
    before_bytes = most_bytes = used_bytes(leader.log_directory)
    start, records = time.monotonic(), []
    async with Consumer(bootstrap_servers=servers) as consumer:
        consumer.assign([KEY])
        consumer.seek(KEY, 0)
        while not records:
            assert time.monotonic() < start + 300, "the first record is not served"
            with suppress(Error):
                records = (await consumer.getmany(timeout_ms=20)).get(KEY, [])
            most_bytes = max(most_bytes, used_bytes(leader.log_directory))
    seconds = time.monotonic() - start
    assert records[0].value == value and filecmp.cmp(damaged, sound, shallow=False)
    further_bytes = most_bytes - before_bytes
    print(
        f"{before_bytes:,} bytes: repaired in {seconds:.2f} s with {further_bytes:,} further bytes"
    )
    assert further_bytes <= 2 * SEGMENT_BYTES


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, BrokerCluster(Path(folder)) as started:
        asyncio.run(repair(started, int(sys.argv[1]) if sys.argv[1:] else 2_000))
