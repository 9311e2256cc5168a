"""Loads that must not fill the memory of a broker or the disk of a zkserver.

python -m tests.faults.bounds [PART...] [--clients 100] [--gigabytes 20]

The brokers get the chart's 512 MiB as their address space. The zkservers get its volume of 2 GiB,
which only root can mount.
"""

import argparse
import asyncio
import gc
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from duolog import Error, ZkClient
from duolog_runtime.daemon.heap import frozen_allocations, set_survivors_aside
from tests.faults.small_disks import SmallDisks
from tests.harness.clusters import BrokerCluster
from tests.harness.ensembles import Ensemble, Zkserver
from tests.harness.servers import free_places
from tests.harness.waits import pause
from tests.unit.kbroker.network.kafka_support import FETCH, PRODUCE, fetch, produce
from zkserver.server.snapshot_taker import MAX_SLICE_BYTES
from zkserver.tree.datatree import Node
from zkserver.tree.snapshot import Snapshot
from zkserver.tree.state import ReplicatedState

MEMORY_BYTES = 512 << 20
VOLUME_BYTES = 2 << 30
CODECS = ("uncompressed", "gzip", "snappy", "lz4", "zstd")
_WORDS = [random.Random(at).randbytes(4).hex() for at in range(3000)]
TEXT = " ".join(random.Random(0).choices(_WORDS, k=100_000)).encode()


@contextmanager
def brokers(directory, options):
    """Start three brokers, and check that each survives the block within its memory."""
    if options.is_capped:
        os.environ["MALLOC_ARENA_MAX"] = "1"  # glibc reserves 64 MiB of addresses for each thread
    with BrokerCluster(directory) as cluster:
        for each in cluster.brokers if options.is_capped else ():
            resource.prlimit(each.pid, resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
        yield cluster
        for each in cluster.brokers:
            assert each.is_running, each.problem("has ended")
            assert "MemoryError" not in (each.directory / "server.log").read_text()
        peak_mb = max(each.rss_mb("VmHWM") for each in cluster.brokers)
        print(f"  peak memory {peak_mb:.0f} MB", flush=True)
        assert peak_mb * 1e6 < MEMORY_BYTES


def settings(cluster, **more):
    named = {name.replace("_", "."): value for name, value in more.items()}
    return {"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0, **named}


def create_topic(cluster, name, partitions=1, **configs):
    """Create a topic with three replicas, all of whose partitions the first broker leads."""
    ids = [each.server_id for each in cluster.brokers]
    configs = {key.replace("_", "."): value for key, value in configs.items()}
    topic = NewTopic(name, partitions, replica_assignment=[ids] * partitions, config=configs)
    admin = AdminClient(settings(cluster))
    admin.create_topics([topic])[name].result(60)


@contextmanager
def bystanders(cluster):
    """Run a group of two members, and a producer of another topic. No member may be lost."""
    create_topic(cluster, "other", 2)
    group = settings(cluster, group_id="g", session_timeout_ms=10_000, heartbeat_interval_ms=1000)
    members, producer = [Consumer(group) for _ in range(2)], Producer(settings(cluster))
    revoked, delays, is_done = [], [], threading.Event()
    for each in members:
        each.subscribe(["other"], on_revoke=lambda _, lost: revoked.append(lost))
    while any(len(each.assignment()) != 1 for each in members):
        for each in members:
            each.poll(0.1)
    revoked.clear()

    def run():
        while not is_done.is_set():
            started = time.monotonic()
            producer.produce("other", b"small")
            producer.flush(60)
            delays.append(time.monotonic() - started)
            for each in members:
                each.poll(0.1)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
    print(f"  {len(revoked)} rebalances; another topic waited at most {max(delays):.1f} s")
    assert not revoked
    for each in members:
        each.close()


def flood(cluster, topic, clients, *, value=TEXT, count=8, meanwhile=lambda: None, **more):
    """Let each producer send a backlog at once. Returns the acknowledged keys."""
    own = settings(cluster, request_timeout_ms=280_000, socket_timeout_ms=290_000, **more)
    producers, results = [Producer(own) for _ in range(clients)], []
    for each in producers:
        each.list_topics(topic, 60)
    for number in range(count):
        for at, each in enumerate(producers):
            key = b"%d-%d" % (at, number)
            each.produce(topic, value, key, on_delivery=lambda e, x: results.append((e, x.key())))
    meanwhile()
    for each in producers:
        assert not each.flush(300)
    errors = Counter(str(error) for error, _ in results if error)
    assert not errors, errors
    return {key for _, key in results}


def check_stored(cluster, topic, keys, value=TEXT):
    consumer = Consumer(settings(cluster, group_id="reader"))
    consumer.assign([TopicPartition(topic, 0, 0)])
    missing = set(keys)
    while missing:
        record = consumer.poll(60)
        assert record is not None, f"{len(missing)} records of {topic} are missing"
        assert record.value() == value
        missing.discard(record.key())
    consumer.close()
    print(f"  {topic}: all {len(keys)} acknowledged records are stored", flush=True)


def producers(directory, options):
    """Producers with a backlog, for each codec of the topic and of the producers."""
    with brokers(directory, options) as cluster, bystanders(cluster):
        pairs = [(codec, "none") for codec in CODECS] + [("producer", "lz4"), ("lz4", "zstd")]
        for stored, sent in pairs:
            topic = f"{sent}-to-{stored}"
            if options.topics and topic not in options.topics:
                continue
            create_topic(cluster, topic, compression_type=stored)
            keys = flood(
                cluster, topic, options.clients, count=options.records, compression_type=sent
            )
            check_stored(cluster, topic, keys)


def followers(directory, options):
    """Requests of each size wait for a follower that hangs."""
    with brokers(directory, options) as cluster:
        create_topic(cluster, "waiting")
        follower = next(each for each in cluster.brokers[1:] if each is not cluster.controller())

        def hang():
            pause(8)
            follower.send_signal(signal.SIGCONT)

        for size_bytes, count in ((60_000, 8 * options.records), (900_000, options.records)):
            value = os.urandom(size_bytes)
            follower.send_signal(signal.SIGSTOP)
            more = {"batch_num_messages": 1, "compression_type": "lz4", "meanwhile": hang}
            keys = flood(cluster, "waiting", options.clients, value=value, count=count, **more)
            print(f"  {len(keys)} requests of {size_bytes} bytes", flush=True)


def raw_clients(stack, cluster, count, data):
    links = []
    for _ in range(count):
        link = stack.enter_context(socket.socket())
        link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        link.settimeout(60)
        link.connect(("127.0.0.1", cluster.brokers[0].port))
        link.setblocking(False)
        with suppress(BlockingIOError):
            link.send(data)
        links.append(link)
    return links


def framed(codec, body):
    frame = codec.request(1, "raw", body)
    return len(frame).to_bytes(4) + frame


def large_fetches():
    request = fetch(0) | {"MaxBytes": 50 << 20}
    request["Topics"][0]["Partitions"][0]["PartitionMaxBytes"] = 50 << 20
    return framed(FETCH, request) * 20


def read_a_little(links):
    received_bytes = 0
    for link in links:
        with suppress(BlockingIOError):
            data = link.recv(65536)
            assert data, "the broker has closed a slow consumer"
            received_bytes += len(data)
    return received_bytes


def consumers(directory, options):
    """Consumers fetch 50 MB at a time. Half of them read slowly, and the others never."""
    with brokers(directory, options) as cluster, bystanders(cluster), ExitStack() as stack:
        create_topic(cluster, "t")
        keys = flood(cluster, "t", 10, count=12)
        links = raw_clients(stack, cluster, options.clients, large_fetches())
        received_bytes = 0
        for _ in range(150):
            received_bytes += read_a_little(links[::2])
            pause(0.1)
        print(f"  the slow consumers have read {received_bytes >> 20} MiB")
        check_stored(cluster, "t", keys)


def slow_consumers(directory, options):
    """Nine times as many consumers read 64 KB a second. Sockets count as the broker's memory."""
    with brokers(directory, options) as cluster, bystanders(cluster), ExitStack() as stack:
        create_topic(cluster, "t")
        keys, leader, peak_mb = flood(cluster, "t", 10), cluster.brokers[0], 0
        links = raw_clients(stack, cluster, 9 * options.clients, large_fetches())
        newcomer = stack.enter_context(ThreadPoolExecutor()).submit(
            check_stored, cluster, "t", keys
        )
        end = time.monotonic() + 0.4 * options.clients
        while time.monotonic() < end or not newcomer.done():
            read_a_little(links)
            peak_mb = max(peak_mb, leader.rss_mb("VmRSS") + unsent_mb(leader.port))
            pause(1)
        newcomer.result()
        print(f"  peak with sockets {peak_mb:.0f} MB")
        assert peak_mb * 1e6 < MEMORY_BYTES


def unsent_mb(port):
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return sum(int(row[4][:8], 16) for row in rows if row[1].endswith(f":{port:04X}")) / 1e6


def stalls(directory, options):
    """Clients stop in the middle of a request."""
    with brokers(directory, options) as cluster, bystanders(cluster), ExitStack() as stack:
        create_topic(cluster, "t")
        request = framed(PRODUCE, produce(TEXT))
        for sent_bytes in (100, len(request) - 1):
            raw_clients(stack, cluster, options.clients, request[:sent_bytes])
            started = time.monotonic()
            keys = flood(cluster, "t", 2)
            seconds = time.monotonic() - started
            print(
                f"  beside stops after {sent_bytes} bytes, {len(keys)} records took {seconds:.1f} s"
            )
            assert seconds < 30


@contextmanager
def ensemble(directory, size_bytes, *flags):
    with (
        SmallDisks(directory, (1, 2, 3), size_bytes=size_bytes),
        Ensemble(partial(Zkserver, flags=flags), directory, free_places(3)) as started,
    ):
        yield started


def client_of(servers):
    return ZkClient(",".join(f"127.0.0.1:{each.port}" for each in servers.servers))


async def rewrite(servers, gigabytes, znodes=1):
    """Write znodes of 500 KB again and again. Returns the largest use of a volume."""
    data, peak_bytes = os.urandom(500_000), 0
    async with client_of(servers) as zk:
        for number in range(znodes):
            await zk.create(f"/state-{number}", data)
        for _ in range(int(gigabytes * 200)):
            await asyncio.gather(*[zk.set("/state-0", data) for _ in range(10)])
            for each in servers.servers:
                disk = os.statvfs(each.log_directory)
                peak_bytes = max(peak_bytes, (disk.f_blocks - disk.f_bfree) * disk.f_frsize)
    return peak_bytes


def snapshot_counts(servers):
    logs = [(each.directory / "server.log").read_text() for each in servers.servers]
    assert not any("snapshot_abandoned" in each for each in logs)
    return [each.count("snapshot_begun") for each in logs]


def rewrites(directory, options):
    """An ensemble rewrites one large znode."""
    with ensemble(directory, VOLUME_BYTES) as servers:
        peak_bytes = asyncio.run(rewrite(servers, options.gigabytes))
        counts = snapshot_counts(servers)
        print(f"  {options.gigabytes:g} GB: at most {peak_bytes >> 20} MiB, snapshots: {counts}")


def large_tree(directory, options):
    """A tree of 500 MB gets a snapshot only for each 500 MB of log."""
    gigabytes = options.gigabytes / 8
    with ensemble(directory, 5 << 30) as servers:
        peak_bytes = asyncio.run(rewrite(servers, gigabytes, znodes=1000))
        counts = snapshot_counts(servers)
        print(f"  {gigabytes:g} GB: at most {peak_bytes >> 20} MiB, snapshots: {counts}")
        assert max(counts) <= 2 * gigabytes + 1


def full_disks(directory, _options):
    """All volumes are full. Both remedies of the guide work, and lose no acknowledged write."""

    async def fill(servers):
        version = 0
        async with client_of(servers) as zk:
            await zk.ensure_path("/state")
            with suppress(Error, TimeoutError):
                while True:
                    version = (await asyncio.wait_for(zk.set("/state", TEXT), 10)).version
        return version

    async def check(servers, version):
        async with client_of(servers) as zk:
            assert (await zk.set("/state", b"")).version > version > 0

    def add_space(servers):
        for each in servers.servers:
            subprocess.run(["mount", "-o", "remount,size=100m", each.log_directory], check=True)

    def shrink(servers):
        for each in servers.servers:
            each.stop()
            script = (
                'mv "$1"/* "$2"; "$0" -m zkserver snapshot take "$2" --retain 1 --assume-committed;'
                ' mv "$2"/* "$1"'
            )
            spare = tempfile.mkdtemp(dir=directory)
            command = ["sh", "-ec", script, sys.executable, each.log_directory, spare]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
            each.start()

    with ensemble(directory, 50 << 20) as servers:
        for remedy in (add_space, shrink):
            version = asyncio.run(fill(servers))
            remedy(servers)
            servers.wait_until_serving(equal=True)
            asyncio.run(check(servers, version))
            print(f"  {remedy.__name__}: writes continue after version {version}", flush=True)


def snapshot_pause(_directory, _options):
    """No step of a snapshot of a million znodes takes 100 ms of CPU time."""
    set_survivors_aside()
    state = ReplicatedState()
    acl = state.tree.nodes["/"].acl
    for number in range(1_000_000):
        state.tree.put(Node(f"/znode-{number:09}", bytes(100), acl, 0, 0, 0))
    times = [time.thread_time()]
    with frozen_allocations():
        view = Snapshot(state)
    gc.collect(1)
    times.append(time.thread_time())
    for _ in view.chunks(MAX_SLICE_BYTES):
        times.append(time.thread_time())
    view.close()
    times.append(time.thread_time())
    first_ms, *slices_ms, last_ms = [1000 * (end - start) for start, end in pairwise(times)]
    print(f"  start {first_ms:.0f} ms, longest slice {max(slices_ms):.0f} ms, end {last_ms:.0f} ms")
    assert max(first_ms, *slices_ms, last_ms) < 100


PARTS = (
    producers,
    followers,
    consumers,
    slow_consumers,
    stalls,
    rewrites,
    large_tree,
    full_disks,
    snapshot_pause,
)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=" ".join(each.__name__ for each in PARTS))
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--records", type=int, default=8, help="records of 900 KB per producer")
    parser.add_argument("--topics", nargs="*", help="only these, such as none-to-gzip")
    parser.add_argument("--gigabytes", type=float, default=20)
    parser.add_argument("--no-cap", dest="is_capped", action="store_false", help="only measure")
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    by_name = {each.__name__: each for each in PARTS}
    for name in options.parts or by_name:
        print(f"{name}: {by_name[name].__doc__}", flush=True)
        with tempfile.TemporaryDirectory() as directory:
            by_name[name](Path(directory), options)


if __name__ == "__main__":
    main()
