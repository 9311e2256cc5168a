"""The demo of `make run`: stream text through a cluster, and kill two leaders meanwhile.

The cluster has three zkservers and three brokers. The records are lines of the Python files of the
interpreter's standard library, keyed by file. During the stream, the ZAB leader is killed
(SIGKILL), and then the leader of partition 0. Other servers take over, and the killed ones restart
and catch up. No acknowledged record may be lost, duplicated, or reordered. The cluster then serves
a slow stream of orders until Ctrl-C, and the console has buttons that kill and restart its servers.

Exit status: 0 on success; 1 if a record was lost, duplicated, or reordered.
"""

import argparse
import asyncio
import itertools
import logging
import os
import sys
import sysconfig
import time
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing
from typing import Any, Final

from duolog import Admin, Consumer, NewTopic, Producer, TopicPartition
from duolog.brokers.pure.cluster_metadata import PartitionInfo
from duolog_protocol.batches.walk_form import IS_COMPILED
from duolog_protocol.errors import Error
from duolog_runtime.daemon.tasks import loop_factory
from duolog_runtime.system import IS_WINDOWS, temporary_directory
from duolog_runtime.system.signals import on_foreground_stop, on_signals

from .cli.servers import console
from .cli.servers.controls import ProcessControls
from .demo_orders import GROUP, TOPIC, OrderStream
from .launch.processes import (
    POLL_SECONDS,
    Daemon,
    ProcessCluster,
    ZkEnsemble,
    kbrokers_in,
    zkservers_in,
)
from .launch.zk_members import keep_members, members_in, new_members, with_client_ports
from .operations.layouts import LayoutReader

ZKSERVERS: Final = 3
BROKERS: Final = 3
PARTITIONS: Final = 4
RECOVERY_SECONDS: Final = 60.0
_WATCH_SECONDS: Final = 1.0
"""Time in which the console sees the leaders, so that its timeline can tell of their failovers."""
_RECORDS_PER_TURN: Final = 1_000
"""The console shares the event loop, and must get its turns."""
_CLIENT_STOP_SECONDS: Final = 1.0
Sequences = dict[bytes, "array[int]"]
"""Key -> checksums of its lines, in order."""


def main() -> int:
    """Run the demo and return its exit status."""
    options = _options()
    logging.getLogger("duolog").setLevel(logging.ERROR)  # lost connections are the point here
    with temporary_directory("duolog-run-") as scratch:
        data = options.data or scratch
        with asyncio.Runner(loop_factory=loop_factory("auto")) as runner:
            try:
                return runner.run(_run(options, data))
            except (Error, OSError) as error:
                print(f"failed: {error}", file=sys.stderr)
                return 1


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make run ARGS=...", description=__doc__)
    parser.add_argument("--exit", action="store_true", help="exit after the checks")
    parser.add_argument(
        "--limit", type=int, default=200_000, help="maximum number of lines (default: 200000)"
    )
    parser.add_argument(
        "--data", metavar="DIR", help="data directory, kept after the run (default: temporary)"
    )
    parser.add_argument("--port", type=int, default=0 if "--exit" in sys.argv else 9092)
    parser.add_argument("--zk-port", type=int, help="port of the first zkserver (default: 2181)")
    parser.add_argument("--durability", choices=["fsync", "replicated"], default="fsync")
    return parser.parse_args()


def _cluster(options: argparse.Namespace, data: str) -> ProcessCluster:
    """Prepare the servers. A used directory keeps their number, but the flags choose the ports."""
    os.makedirs(data, exist_ok=True)
    zk_count = zkservers_in(data) or ZKSERVERS
    broker_count = kbrokers_in(data) or BROKERS
    zk_port = options.zk_port
    if zk_port is None:
        zk_port = 0 if options.exit else 2181

    if zk_count > 1:
        members = members_in(data) or new_members(zk_count, port=zk_port)
        broker_ports = range(options.port, options.port + broker_count)
        keep_members(data, with_client_ports(members, zk_port, reserved=broker_ports))
    return ProcessCluster(
        data,
        port=options.port,
        zk_port=zk_port,
        zk=zk_count,
        brokers=broker_count,
    )


async def _run(options: argparse.Namespace, data: str) -> int:
    stop = asyncio.Event()
    on_foreground_stop(stop.set)
    on_signals(["SIGINT"], lambda _: stop.set())  # also as a background job, which ignores it

    started = time.perf_counter()
    async with _cluster(options, data) as pair, AsyncExitStack() as stack:
        print(f"Started the cluster in {time.perf_counter() - started:.1f} s, with data in {data}")
        async with Admin(bootstrap_servers=pair.bootstrap_servers) as admin:
            controls = ProcessControls(pair, await _brokers_by_id(pair, admin))
        stack.enter_context(closing(controls))
        address = await _start_console(stack, pair, controls, console.PORT if options.port else 0)
        _say("zkservers", pair.zookeeper)
        _say("brokers", pair.bootstrap_servers)
        _say("console", address)
        if not IS_COMPILED and not IS_WINDOWS:
            _say("note", "the servers run interpreted; `make compile` makes them faster")

        proof = asyncio.create_task(
            _proof(options, pair, is_watched=not options.exit), name="proof"
        )
        if not await _finishes(proof, stop):
            return 130
        if proof.result() or options.exit:
            return proof.result()

        controls.unlock()
        command = os.path.join(sysconfig.get_path("scripts"), "duolog")
        print(f"\nOrders now flow through the topic {TOPIC} to the group {GROUP}.")
        print(f"Read some: {command} consume {TOPIC} -c 5 -b {pair.kbroker.address}")
        print(f"Kill a server in the console, and watch the cluster heal: {address}")
        print("Press Ctrl-C to stop.", flush=True)
        orders = asyncio.create_task(OrderStream(pair.bootstrap_servers).run(), name="orders")
        if await _finishes(orders, stop):
            orders.result()  # only a bug ends the stream
    return 0


async def _finishes(task: asyncio.Task[Any], stop: asyncio.Event) -> bool:
    """Wait for a task, or cancel it at `stop`. Return whether it has ended by itself."""
    stopping = asyncio.create_task(stop.wait(), name="stop")
    await asyncio.wait({task, stopping}, return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    has_finished = task.done()

    # A client that stops cleanly waits for brokers, which may be dead.
    while task.cancel():
        await asyncio.wait({task}, timeout=_CLIENT_STOP_SECONDS)
    return has_finished


def _say(step: str, text: str) -> None:
    print(f"  {step:<9} {text}", flush=True)


async def _start_console(
    stack: AsyncExitStack, pair: ProcessCluster, controls: ProcessControls, port: int
) -> str:
    """Return the console's address, or the reason for which there is none."""
    try:
        server = console.beside(
            pair.bootstrap_servers, pair.zookeeper, "", "console", port, controls=controls
        )
        return await stack.enter_async_context(server)
    except Error as error:
        return await _start_console(stack, pair, controls, 0) if port else str(error)


async def _brokers_by_id(pair: ProcessCluster, admin: Admin) -> dict[int, Daemon]:
    """Ask for the ids, because those of a used directory need not start at 1."""
    deadline = time.perf_counter() + RECOVERY_SECONDS
    while True:
        ids = sorted(broker.node_id for broker in (await admin.describe_cluster()).brokers)
        if len(ids) == len(pair.kbrokers):
            return dict(zip(ids, pair.kbrokers, strict=True))
        if time.perf_counter() > deadline:
            raise Error(f"expected {len(pair.kbrokers)} brokers, but the cluster has {ids}")
        await asyncio.sleep(POLL_SECONDS)


async def _proof(
    options: argparse.Namespace, pair: ProcessCluster, *, is_watched: bool = False
) -> int:
    lines = await asyncio.to_thread(list, _lines(options.limit))
    size = sum(len(value) for _, value in lines)
    async with Admin(bootstrap_servers=pair.bootstrap_servers) as admin:
        taken = await admin.list_topics()  # `--data` keeps the topics of earlier runs
        topic = next(name for run in itertools.count(1) if (name := f"stdlib-{run}") not in taken)
        configs = {"durability": options.durability}
        await admin.create_topics(NewTopic(topic, PARTITIONS, topic_configs=configs))
        print(f"\nStreaming {len(lines):,} lines of Python's own source ({size / 1e6:.1f} MB)")
        _say(
            "topic", f"{topic}: {PARTITIONS} partitions, durability={options.durability}, acks=all"
        )
        if is_watched:
            await asyncio.sleep(_WATCH_SECONDS)
        sent = await _produce(pair, admin, topic, lines)
    return 1 if _compare(sent, await _consume(pair, topic, len(lines))) else 0


def _lines(limit: int | None) -> Iterator[tuple[bytes, bytes]]:
    """Yield (file, line) for every line of the standard library, in a fixed order."""
    root = sysconfig.get_path("stdlib")
    count = 0
    for folder, subfolders, names in os.walk(root):
        subfolders[:] = sorted(set(subfolders) - {"site-packages", "dist-packages", "__pycache__"})
        for name in sorted(names):
            if not name.endswith(".py"):
                continue
            path = os.path.join(folder, name)
            key = os.path.relpath(path, root).encode()
            with open(path, "rb") as file:
                for line in file:
                    yield key, line
                    count += 1
                    if count == limit:
                        return


class _Progress:
    """Keeps the stream and the kills in step, so that both kills hit it on any machine."""

    def __init__(self, total: int) -> None:
        self.acknowledged = 0
        self.failures: list[BaseException] = []
        self.zk_kill_due = asyncio.Event()
        self.second_half_due = asyncio.Event()
        self.broker_kill_due = asyncio.Event()
        self._zk_kill_count = total // 4
        self._broker_kill_count = total * 5 // 8

    def on_sent(self, future: asyncio.Future[Any]) -> None:
        if future.cancelled():
            return
        if error := future.exception():
            self.failures.append(error)
            return

        if self.acknowledged == self._zk_kill_count:
            self.zk_kill_due.set()
        if self.acknowledged == self._broker_kill_count:
            self.broker_kill_due.set()
        self.acknowledged += 1

    def check(self) -> None:
        if self.failures:
            raise Error(f"{len(self.failures)} records were not acknowledged: {self.failures[0]!r}")


async def _produce(
    pair: ProcessCluster, admin: Admin, topic: str, lines: list[tuple[bytes, bytes]]
) -> Sequences:
    """Send all lines and return the acknowledged ones, by key. Raises Error if any send failed."""
    progress = _Progress(len(lines))
    killing = asyncio.create_task(_kill_and_restart(pair, admin, topic, progress))
    killing.add_done_callback(lambda _: progress.second_half_due.set())

    started = time.perf_counter()
    half = (len(lines) + 1) // 2
    sent: Sequences = {}
    try:
        async with Producer(
            bootstrap_servers=pair.bootstrap_servers, acks="all", linger_ms=5, batch_size=64 * 1024
        ) as producer:
            for part in (lines[:half], lines[half:]):
                for key, value in part:
                    future = await producer.send(topic, value, key=key)
                    future.add_done_callback(progress.on_sent)
                    sent.setdefault(key, array("I")).append(zlib.crc32(value))
                await producer.flush()
                await asyncio.sleep(0)  # the callbacks of the last futures
                progress.check()
                await progress.second_half_due.wait()
        seconds = time.perf_counter() - started
        await killing
    finally:
        killing.cancel()  # after Ctrl-C, no server may start again

    _say("sent", f"{progress.acknowledged:,} acknowledged in {seconds:.2f} s, failovers included")
    return sent


async def _kill_and_restart(
    pair: ProcessCluster, admin: Admin, topic: str, progress: _Progress
) -> None:
    """Kill the ZAB leader and then the leader of partition 0, and start both again."""
    brokers = await _brokers_by_id(pair, admin)
    server_id = None
    if len(pair.ensemble.servers) > 1:
        server_id = await _kill_zab_leader(pair.ensemble, progress)
    else:
        _say("note", "this directory has one zkserver; use a new one to see ZAB elect")

    leader_id = (await _until(admin, topic, "election", lambda x: x.leader_id != -1)).leader_id
    progress.second_half_due.set()
    await progress.broker_kill_due.wait()
    killed_at = time.perf_counter()
    role = "the leader of partition 0"
    _say("kill -9", f"broker {leader_id}, {role}, after {progress.acknowledged:,} records")
    await brokers[leader_id].kill()
    if len(brokers) > 1:
        state = await _until(admin, topic, "failover", lambda x: x.leader_id not in (-1, leader_id))
        seconds = time.perf_counter() - killed_at
        epoch = f"leader epoch {state.leader_epoch}"
        _say("failover", f"broker {state.leader_id} took over in {epoch}, after {seconds:.2f} s")

    async def restart_zkserver() -> None:
        if server_id is not None:
            await pair.ensemble.restart(server_id)
            _say("restart", f"zkserver {server_id} is back, and has caught up with the new leader")

    async def restart_broker() -> None:
        await brokers[leader_id].start()
        state = await _until(admin, topic, "recovery", lambda x: len(x.isr) == len(x.replicas))
        _say("restart", f"broker {leader_id} is back, and replicas {sorted(state.isr)} are in sync")

    # Both starts must have ended before an error stops the cluster.
    for error in await asyncio.gather(restart_zkserver(), restart_broker(), return_exceptions=True):
        if error is not None:
            raise error


async def _kill_zab_leader(ensemble: ZkEnsemble, progress: _Progress) -> int:
    """Return the id of the killed server, once another one leads."""
    old_id = await ensemble.until_leader()
    await progress.zk_kill_due.wait()
    killed_at = time.perf_counter()
    _say("kill -9", f"zkserver {old_id}, the ZAB leader, after {progress.acknowledged:,} records")
    await ensemble.kill(old_id)

    new_id = await ensemble.until_leader(other_than=old_id)
    seconds = time.perf_counter() - killed_at
    epoch = (await ensemble.states())[new_id - 1].epoch
    _say("election", f"zkserver {new_id} took over in epoch {epoch}, after {seconds:.2f} s")
    return old_id


async def _until(
    admin: Admin, topic: str, step: str, is_done: Callable[[PartitionInfo], bool]
) -> PartitionInfo:
    """Wait until a step is done for all partitions, and return the state of partition 0."""
    deadline = time.perf_counter() + RECOVERY_SECONDS
    layouts = LayoutReader()
    while True:
        described = (await layouts.read(admin)).topics.get(topic)
        partitions = list(described.partitions.values()) if described else []
        if partitions and all(map(is_done, partitions)):
            return partitions[0]
        if time.perf_counter() > deadline:
            raise Error(f"the {step} did not finish within {RECOVERY_SECONDS} s: {partitions}")
        await asyncio.sleep(POLL_SECONDS)


async def _consume(pair: ProcessCluster, topic: str, expected: int) -> Sequences:
    """Read the topic from its beginning to its end. `expected` is only printed."""
    received: Sequences = {}
    count = 0
    started = time.perf_counter()
    async with Consumer(bootstrap_servers=pair.bootstrap_servers) as consumer:
        partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        consumer.assign(partitions)
        await consumer.seek_to_beginning(*partitions)
        ends = await consumer.end_offsets(partitions)
        while sum([await consumer.position(each) for each in partitions]) < sum(ends.values()):
            for records in (
                await consumer.getmany(timeout_ms=1000, max_records=_RECORDS_PER_TURN)
            ).values():
                count += len(records)
                for record in records:
                    assert record.key is not None and record.value is not None, record
                    received.setdefault(record.key, array("I")).append(zlib.crc32(record.value))
    seconds = time.perf_counter() - started
    _say("received", f"{count:,} of {expected:,} in {seconds:.2f} s")
    return received


def _compare(sent: Sequences, received: Sequences) -> int:
    """Print and return the number of lost, duplicated, and reordered records."""
    lost = doubled = reordered = 0
    for key in sent.keys() | received.keys():
        expected, found = sent.get(key, array("I")), received.get(key, array("I"))
        if expected == found:
            continue
        missing = Counter(expected) - Counter(found)
        surplus = Counter(found) - Counter(expected)
        lost += missing.total()
        doubled += surplus.total()
        if not missing and not surplus:
            reordered += sum(a != b for a, b in zip(expected, found, strict=True))
    checksum = 0
    for key in sorted(received):
        checksum = zlib.crc32(received[key].tobytes(), zlib.crc32(key, checksum))
    faults = f"{lost} lost, {reordered} reordered, {doubled} duplicated"
    _say("checked", f"{faults}; checksum {checksum:08x}")
    return lost + doubled + reordered


if __name__ == "__main__":
    sys.exit(main())
