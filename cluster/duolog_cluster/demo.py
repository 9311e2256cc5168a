"""The demo of `make run`: stream text through three brokers and kill a leader meanwhile.

The records are lines of the Python files of the interpreter's standard library, keyed by file. In
the middle of the stream, the leader of partition 0 is killed (SIGKILL). Another broker takes over,
and the killed broker restarts and catches up. No acknowledged record may be lost, duplicated, or
reordered. The cluster then keeps serving until Ctrl-C.

Exit status: 0 on success; 1 if a record was lost, duplicated, or reordered.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import sysconfig
import time
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from typing import Any, Final

from duolog import Admin, Consumer, NewTopic, Producer, TopicPartition, ZkClient
from duolog.values import PartitionDescription
from duolog_protocol.batches.walk_form import IS_COMPILED
from duolog_protocol.errors import Error
from duolog_runtime.system import IS_WINDOWS, temporary_directory
from duolog_runtime.system.signals import on_signals
from duolog_runtime.tasks import loop_factory

from .cli.servers import console
from .launch.processes import POLL_SECONDS, ProcessCluster

BROKERS: Final = 3
PARTITIONS: Final = 4
PROGRESS_STEPS: Final = 8
RECOVERY_SECONDS: Final = 60.0
Sequences = dict[bytes, "array[int]"]
"""Key -> checksums of its lines, in order."""


def main() -> int:
    """Run the demo and return its exit status."""
    options = _options()
    with temporary_directory("duolog-run-") as scratch:
        data = options.data or scratch
        with asyncio.Runner(loop_factory=loop_factory("auto")) as runner:
            try:
                return runner.run(_run(options, data))
            except Error as error:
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
    parser.add_argument("--zk-port", type=int, default=0 if "--exit" in sys.argv else 2181)
    parser.add_argument("--durability", choices=["fsync", "replicated"], default="fsync")
    return parser.parse_args()


async def _run(options: argparse.Namespace, data: str) -> int:
    stop = asyncio.Event()
    on_signals(["SIGINT", "SIGTERM"], lambda _: stop.set())
    started = time.perf_counter()
    pair = ProcessCluster(data, port=options.port, zk_port=options.zk_port, brokers=BROKERS)
    async with pair, AsyncExitStack() as stack:
        seconds = time.perf_counter() - started
        print(f"zkserver  {pair.zookeeper}   (process {pair.zkserver.pid})")
        for broker_id, broker in enumerate(pair.kbrokers, 1):
            print(f"kbroker {broker_id} {broker.address}   (process {broker.pid})")
        address = await _start_console(stack, pair, console.PORT if options.port else 0)
        print(f"console   {address}")
        if not IS_COMPILED and not IS_WINDOWS:
            print("the brokers run interpreted; `make compile` builds their faster form")
        print(f"started in {seconds:.2f} s; data in {data}", flush=True)
        proof = asyncio.create_task(_proof(options, pair), name="proof")
        stopping = asyncio.create_task(stop.wait(), name="stop")
        await asyncio.wait({proof, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if not proof.done():
            proof.cancel()
            await asyncio.wait({proof})
            return 130
        code = proof.result()
        if code == 0 and not options.exit:
            print(
                f"\nServing on {pair.bootstrap_servers} and {pair.zookeeper}. Press Ctrl-C to stop."
            )
            print(f"Console: {address}")
            command = os.path.join(sysconfig.get_path("scripts"), "duolog")
            print(f"Try: {command} consume stdlib-1 -c 5", flush=True)
            await stopping
        stopping.cancel()
    return code


async def _start_console(stack: AsyncExitStack, pair: ProcessCluster, port: int) -> str:
    """Return the console's address, or the reason for which there is none."""
    try:
        server = console.beside(pair.bootstrap_servers, pair.zookeeper, "", "console", port)
        return await stack.enter_async_context(server)
    except Error as error:
        return await _start_console(stack, pair, 0) if port else str(error)


async def _show_registration(pair: ProcessCluster) -> None:
    async with ZkClient(pair.zookeeper) as zk:
        brokers = await zk.get_children("/brokers/ids")
        data, _ = await zk.get("/controller")
    print(f"  znodes    /brokers/ids {brokers}, /controller {(data or b'').decode()}", flush=True)


async def _proof(options: argparse.Namespace, pair: ProcessCluster) -> int:
    lines = list(_lines(options.limit))
    size = sum(len(value) for _, value in lines)
    files = len({key for key, _ in lines})
    print(f"{len(lines):,} lines of {files:,} files, {size / 1e6:.1f} MB", flush=True)
    async with Admin(bootstrap_servers=pair.bootstrap_servers) as admin:
        taken = await admin.list_topics()  # `--data` keeps the topics of earlier runs
        topic = next(name for run in itertools.count(1) if (name := f"stdlib-{run}") not in taken)
        configs = {"durability": options.durability}
        await admin.create_topics(NewTopic(topic, PARTITIONS, topic_configs=configs))
        print(f"\n{topic}: {PARTITIONS} partitions, durability={options.durability}, acks=all")
        await _show_registration(pair)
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


async def _produce(
    pair: ProcessCluster, admin: Admin, topic: str, lines: list[tuple[bytes, bytes]]
) -> Sequences:
    """Send all lines and return the acknowledged ones, by key. Raises Error if any send failed."""
    killing: asyncio.Task[None] | None = None
    failed: list[BaseException] = []
    acknowledged = 0
    half, step = len(lines) // 2, max(len(lines) // PROGRESS_STEPS, 1)
    (described,) = await admin.describe_topics(topic, from_controller=True)
    leader_id = described.partitions[0].leader_id

    def on_done(future: asyncio.Future[Any]) -> None:
        nonlocal acknowledged, killing
        error = future.exception()
        if error is not None:
            failed.append(error)
            return
        acknowledged += 1
        if acknowledged % step == 0:
            print(f"  {acknowledged / len(lines):<9.0%} {acknowledged:,} acknowledged", flush=True)
        if killing is None and acknowledged >= half:
            killing = asyncio.create_task(_kill_and_restart(pair, admin, topic, leader_id))

    started = time.perf_counter()
    sent: Sequences = {}
    try:
        async with Producer(
            bootstrap_servers=pair.bootstrap_servers, acks="all", linger_ms=5, batch_size=64 * 1024
        ) as producer:
            for key, value in lines:
                future = await producer.send(topic, value, key=key)
                future.add_done_callback(on_done)
                sent.setdefault(key, array("I")).append(zlib.crc32(value))
            await producer.flush()
        seconds = time.perf_counter() - started
        if killing is not None:
            await killing
    finally:
        if killing is not None:
            killing.cancel()  # after Ctrl-C, no broker may start again
    print(
        f"  sent      {acknowledged:,} acknowledged in {seconds:.2f} s: "
        f"{acknowledged / seconds:,.0f} records/s",
        flush=True,
    )
    if failed:
        raise Error(f"{len(failed)} records were not acknowledged: {failed[0]!r}")
    return sent


async def _kill_and_restart(pair: ProcessCluster, admin: Admin, topic: str, broker_id: int) -> None:
    """Kill the leader of partition 0, and start it again once other brokers lead."""
    broker = pair.kbrokers[broker_id - 1]
    await broker.kill()
    print(f"  kill -9   broker {broker_id}, the leader of partition 0", flush=True)
    await _report(admin, topic, "failover", lambda each: each.leader_id not in (-1, broker_id))
    await broker.start()
    print(f"  restart   broker {broker_id} (process {broker.pid})", flush=True)
    await _report(admin, topic, "recovery", lambda each: len(each.isr) == BROKERS)


async def _report(
    admin: Admin, topic: str, step: str, is_done: Callable[[PartitionDescription], bool]
) -> None:
    """Wait until a step is done for all partitions, and print the state of partition 0."""
    started = time.perf_counter()
    while True:
        partitions = (await admin.describe_topics(topic))[0].partitions
        seconds = time.perf_counter() - started
        if all(map(is_done, partitions)):
            break
        if seconds > RECOVERY_SECONDS:
            raise Error(f"the {step} did not end within {RECOVERY_SECONDS} s: {partitions}")
        await asyncio.sleep(POLL_SECONDS)
    state = f"broker {partitions[0].leader_id} leads, {sorted(partitions[0].isr)} are in sync"
    print(f"  {step}  after {seconds:.2f} s: {state}", flush=True)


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
            for records in (await consumer.getmany(timeout_ms=1000)).values():
                count += len(records)
                for record in records:
                    assert record.key is not None and record.value is not None, record
                    received.setdefault(record.key, array("I")).append(zlib.crc32(record.value))
    seconds = time.perf_counter() - started
    print(
        f"  received  {count:,} of {expected:,} in {seconds:.2f} s: "
        f"{count / seconds:,.0f} records/s",
        flush=True,
    )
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
    print(
        f"  checked   {lost} lost, {reordered} reordered, {doubled} duplicated; "
        f"checksum {checksum:08x}",
        flush=True,
    )
    return lost + doubled + reordered


if __name__ == "__main__":
    sys.exit(main())
