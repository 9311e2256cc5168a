"""Claim: during slow work of a broker, other clients wait ≤ 100 ms and no broker is declared dead.

    python -m bench.kafka.stalls [--scale 0.05]

One of three brokers gets a segment of 1 GiB with batches of 256 bytes, 2,000 partitions, a
compacted topic with 5 million keys, and 5 million committed offsets. The two largest logs are
written to its directory while it is down. Retention and checkpoints run every second.

During each operation, another process sends a record to each broker every 5 ms and waits until it
is synced. A second one asks for an offset, which needs the broker's event loop but not its disk.
The table has the longest wait of each. A broker that starts refuses requests until it has recovered
its logs; there, the wait ends with the refusal.
"""

import argparse
import asyncio
import mmap
import multiprocessing
import os
import sys
import time
from array import array
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

from tests.harness.clusters import BrokerCluster, Kbroker
from tests.harness.native import Batch, NativeClient
from tests.harness.processes import NoFigureError
from tests.harness.waits import poll

from duolog import Admin, NewTopic, TopicPartition
from duolog_protocol.batches.batch_headers import HEADER_BYTES, iter_headers
from duolog_protocol.batches.compression import Codec, compress
from duolog_protocol.batches.records import BatchBuilder, encode_batch_header
from duolog_protocol.broker import broker_messages as kb
from kbroker.groups.pure.offsets_topic_records import OffsetKey, OffsetValue, encode_record

from ..common.session import Row, Session, Wanted, claim, parser

SEGMENT_BYTES: Final = 1 << 30
BATCH_BYTES: Final = 256
PARTITIONS: Final = 2_000
KEYS: Final = 5_000_000
TIMEOUT_S: Final = 600
HOUR_MS: Final = 3_600_000
_NUMBER: Final = b"########"
OFFSETS: Final = "__consumer_offsets"
FLAGS: Final = (
    "--log-retention-check-interval-ms=1000",
    "--log-flush-offset-checkpoint-interval-ms=1000",
    "--log-cleaner-backoff-ms=1000",
    "--offsets-topic-num-partitions=1",
    "--offsets-topic-replication-factor=1",
)
_BATCHES_PER_MS: Final = 16
_RECORDS: Final = 1_000
"""Number of records in the batches with keys."""
_PROBE_BATCH: Final = Batch(1, 100).bytes
_SEGMENT: Final = f"{0:020d}.log"


def batches(count: int, keys: range, timestamp_ms: int, codec: Codec) -> Iterator[bytes]:
    """Yield `count` batches. A key consists of the number of its batch and one of `keys`."""
    builder = BatchBuilder()
    for key in keys:
        builder.append(timestamp_ms, b"key-%b-%d" % (_NUMBER, key), b"a value of 20 bytes.")
    records = builder.build()[HEADER_BYTES:]
    for number in range(count):
        yield encode_batch_header(
            compress(codec, records.replace(_NUMBER, b"%08d" % number)),
            attributes=codec,
            last_offset_delta=len(keys) - 1,
            base_timestamp=timestamp_ms,
            max_timestamp=timestamp_ms,
            producer_id=-1,
            producer_epoch=-1,
            base_sequence=-1,
            records_count=len(keys),
        )


def records_in(path: Path) -> int:
    """Count the records of a segment."""
    with (
        path.open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped,
        memoryview(mapped) as data,
    ):
        return sum(header.records_count for _, header in iter_headers(data))


def produce(client: NativeClient, topic: str, partitions: Iterable[int], batch: bytes) -> int:
    """Append a batch to each partition with one request. Returns the highest error code."""
    parts = tuple([kb.ProducePartition(topic, number, batch) for number in partitions])
    response = client.call(kb.PRODUCE, kb.ProduceRequest(None, -1, 30_000, parts))
    return int(max(each.error_code for each in response.partitions))


def synced_record(client: NativeClient, partition: int) -> int:
    """Append a record to a partition of the probes. Returns the error code."""
    return produce(client, "probe", [partition], _PROBE_BATCH)


def end_offset(client: NativeClient, partition: int) -> int:
    """Ask for the end of a partition of the probes. Returns the error code."""
    parts = (kb.ListOffsetsPartition("probe", partition, -1, -1),)
    (answer,) = client.call(kb.LIST_OFFSETS, kb.ListOffsetsRequest(-1, 0, parts)).partitions
    return int(answer.error_code)


PROBES: Final = {"an offset": end_offset, "a synced record": synced_record}


def probe(name: str, ports: dict[int, int], pipe: Connection) -> None:
    """Repeat a request of `PROBES` for a partition at each port until `pipe` has a message.

    Reports the longest wait in s, and the number of refusals.
    """
    longest_s, refused_count = 0.0, 0
    clients: dict[int, NativeClient] = {}
    pipe.send("ready")
    while True:
        for partition, port in ports.items():
            start = time.monotonic()
            try:
                if port not in clients:
                    clients[port] = NativeClient(port)
                refused_count += bool(PROBES[name](clients[port], partition))
            except ConnectionRefusedError:
                refused_count += 1
            longest_s = max(longest_s, time.monotonic() - start)
        if pipe.poll(0.005):
            pipe.send((longest_s, refused_count))
            return


def _batch(records: bytes, count: int, time_ms: int, offset: int, producer_id: int = -1) -> bytes:
    return encode_batch_header(
        records,
        attributes=0,
        last_offset_delta=count - 1,
        base_timestamp=time_ms,
        max_timestamp=time_ms,
        producer_id=producer_id,
        producer_epoch=min(producer_id, 0),
        base_sequence=-1 if producer_id < 0 else offset,
        records_count=count,
        base_offset=offset,
        leader_epoch=0,
    )


def small_batches(offsets: range, first_ms: int) -> Iterator[bytearray]:
    """Yield batches with one record of an idempotent producer.

    The batches of one millisecond are copies that differ only in their offsets.
    """
    builder = BatchBuilder()
    builder.append(0, None, bytes(BATCH_BYTES - HEADER_BYTES - 9))
    record = builder.build()[HEADER_BYTES:]
    for at in range(0, len(offsets), 4096):
        some = offsets[at : at + 4096]
        data = bytearray().join(
            _batch(record, 1, first_ms + each // _BATCHES_PER_MS, each, 7) * _BATCHES_PER_MS
            for each in some[::_BATCHES_PER_MS]
        )
        numbers = array("Q", some)
        if sys.byteorder == "little":
            numbers.byteswap()
        memoryview(data).cast("Q")[:: BATCH_BYTES // 8] = numbers
        yield data


def commits(groups_count: int, now_ms: int) -> Iterator[bytes]:
    """Yield one batch of committed offsets for each group."""
    builder, value = BatchBuilder(), OffsetValue(1, -1, "", now_ms, -1)
    for number in range(_RECORDS):
        builder.append(0, *encode_record((OffsetKey("########", "probe", number), value)))
    records = builder.build()[HEADER_BYTES:]
    for group in range(groups_count):
        own = records.replace(b"########", b"%08d" % group)
        yield _batch(own, _RECORDS, now_ms, group * _RECORDS)


def replace_log(broker: Kbroker, topic: str, content: Iterable[bytes | bytearray]) -> None:
    """Replace the segment of partition 0 of a broker that is down."""
    with (broker.log_directory / f"{topic}-0" / _SEGMENT).open("wb") as file:
        file.writelines(content)
        file.flush()
        os.fsync(file.fileno())


def events(broker: Kbroker, name: str) -> int:
    """Return how often a broker has logged an event."""
    return (broker.directory / "server.log").read_bytes().count(name.encode())


def expect(what: str, found: object, wanted: object) -> None:
    """Raise NoFigureError unless an operation had the right result."""
    if found != wanted:
        raise NoFigureError(f"{what}: {found} instead of {wanted}")


class Operations:
    """The operations in their order. `subject` is the broker that does the work."""

    def __init__(self, session: Session, cluster: BrokerCluster, scale: float) -> None:
        self.session = session
        self.cluster = cluster
        self.partitions = range(max(1, int(PARTITIONS * scale)))
        self.keys_count = max(1, int(KEYS * scale) // _RECORDS) * _RECORDS
        self.batches_count = max(1, int(SEGMENT_BYTES * scale) // BATCH_BYTES // 64) * 64
        self.old_ms = int(time.time() * 1000) - 2 * HOUR_MS
        self.deaths_count = 0
        self.create("probe", [[each] for each in cluster.brokers])
        first = {TopicPartition("probe", 0): 0}
        self.admin(lambda admin: admin.alter_consumer_group_offsets("first", first))
        cluster.wait_until_in_sync()
        _, self.other, self.subject = sorted(
            cluster.brokers, key=lambda each: (each.log_directory / f"{OFFSETS}-0").exists()
        )

    def admin[T](self, call: Callable[[Admin], Awaitable[T]]) -> T:
        """Make a call with a new admin client."""

        async def connected() -> T:
            async with Admin(bootstrap_servers=self.cluster.bootstrap_servers) as admin:
                return await call(admin)

        return asyncio.run(connected())

    def create(self, name: str, replicas: Sequence[Sequence[Kbroker]], **configs: str) -> None:
        """Create a topic with the given brokers for each partition."""
        ids = {at: [each.server_id for each in some] for at, some in enumerate(replicas)}
        settings = {key.replace("_", "."): value for key, value in configs.items()}
        topic = NewTopic(name, -1, -1, ids, {**settings, "file.delete.delay.ms": "0"})
        self.admin(lambda admin: admin.create_topics(topic))
        last, leader = [len(replicas) - 1], replicas[-1][0]
        self.until(f"leads {name}", lambda: self.offsets(name, last, -1, leader) == {0})

    def offsets(
        self, topic: str, partitions: Iterable[int], time_ms: int, broker: Kbroker | None = None
    ) -> set[int]:
        """Return the results of one ListOffsets request; -1 means an error."""
        parts = tuple([kb.ListOffsetsPartition(topic, each, -1, time_ms) for each in partitions])
        try:
            with NativeClient((broker or self.subject).port) as client:
                response = client.call(kb.LIST_OFFSETS, kb.ListOffsetsRequest(-1, 0, parts))
        except ConnectionRefusedError:
            return {-1}
        return {each.offset for each in response.partitions}

    def until(self, what: str, holds: Callable[[], object]) -> None:
        """Wait for a condition. Raises NoFigureError."""
        late = NoFigureError(f"no broker {what} after {TIMEOUT_S} s")
        poll(holds, TIMEOUT_S, lambda: late, pause_s=0.1)

    def until_serving(self, broker: Kbroker) -> None:
        """Wait until a broker that has started accepts records."""
        own = [self.cluster.brokers.index(broker)]
        self.until("has started", lambda: self.offsets("probe", own, -2, broker) == {0})
        with NativeClient(broker.port) as client:
            self.until("serves", lambda: not produce(client, "probe", own, Batch(1, 10).bytes))

    def kill(self, broker: Kbroker) -> None:
        """Kill a broker, and wait until the others have removed it."""
        broker.kill()
        live = [each for each in self.cluster.brokers if each.is_running]

        def agrees(each: Kbroker) -> bool:
            found = each.metadata(("big",))
            return (
                found is not None
                and len(found.brokers) == len(live)
                and all(part.leader_id != broker.server_id for part in found.partitions)
            )

        self.until("has noticed a failure", lambda: all(map(agrees, live)))

    @contextmanager
    def measuring(self, what: str, *, is_start: bool = False) -> Iterator[None]:
        """Add the longest wait of another client during the block to the table."""
        brokers = self.cluster.brokers
        ports = {at: each.port for at, each in enumerate(brokers) if each.is_running or is_start}
        self.deaths_count -= sum(events(each, "broker_dead") for each in brokers)
        pipes: dict[str, Connection] = {}
        for name in PROBES:
            pipes[name], theirs = multiprocessing.Pipe()
            multiprocessing.Process(target=probe, args=(name, ports, theirs), daemon=True).start()
            theirs.close()
            pipes[name].recv()
        start = time.monotonic()
        yield
        what += f" ({time.monotonic() - start:.1f} s)"
        for name, pipe in pipes.items():
            pipe.send("stop")
            longest_s, refused_count = pipe.recv()
            expect(f"refused requests during {what}", 0 if is_start else refused_count, 0)
            print(f"{what}, {name}: {longest_s * 1000:.0f} ms", flush=True)
            wanted = Wanted(100, at_most=True, absolute=True)
            self.session.add(Row(f"{what}: {name}", "ms", [longest_s * 1000], [], wanted))
        self.deaths_count += sum(events(each, "broker_dead") for each in brokers)

    def fill_partitions(self) -> None:
        """Create the partitions, append a compressed batch to each, and search them."""
        count = len(self.partitions)
        with self.measuring(f"creation of {count:,} partitions"):
            self.create("many", [[self.subject]] * count)
        builder = BatchBuilder()
        for number in range(_RECORDS):
            builder.append(self.old_ms + number, None, b"x" * 40)
        batch = builder.build(Codec.GZIP)
        with self.measuring("first records, 100 partitions a request"):
            for at in self.partitions[::100]:
                with NativeClient(self.subject.port) as client:
                    some = self.partitions[at : at + 100]
                    expect("error", produce(client, "many", some, batch), 0)
        with self.measuring(f"search by time in {count:,} partitions"):
            expect("offsets", self.offsets("many", self.partitions, self.old_ms + 900), {900})

    def recover_and_truncate(self) -> None:
        """Restart the subject with a full segment, whose last records its leader does not have."""
        subject, leader, count = self.subject, self.other, self.batches_count
        self.create("big", [[leader, subject]], segment_ms=str(HOUR_MS))
        with NativeClient(leader.port) as client:
            expect("error", produce(client, "big", [0], Batch(1, 10).bytes), 0)
        self.kill(subject)
        leader.stop()  # after a crash of both, the longer log would lead
        end = count - _BATCHES_PER_MS
        replace_log(subject, "big", small_batches(range(count), self.old_ms))
        replace_log(leader, "big", small_batches(range(end - _BATCHES_PER_MS, end), self.old_ms))
        leader.start()
        self.until_serving(leader)
        size = f"{count * BATCH_BYTES >> 20:,} MiB"
        with self.measuring(f"recovery of {size} and all partitions", is_start=True):
            subject.start()
            self.until_serving(subject)
        with self.measuring(f"truncation of the segment of {size}"):
            self.until("has truncated", lambda: events(subject, "replica_truncated"))
        self.cluster.wait_until_in_sync()
        self.kill(leader)
        leader.start()
        self.until_serving(leader)
        self.until("leads the segment", lambda: self.offsets("big", [0], -1) == {end})
        with self.measuring(f"roll of {size}, search by time"):
            with NativeClient(subject.port) as client:
                expect("error", produce(client, "big", [0], Batch(100, 100).bytes), 0)
            middle = count // 2
            found = self.offsets("big", [0], self.old_ms + middle // _BATCHES_PER_MS)
            expect("offset", found, {middle})

    def delete(self) -> None:
        """Let retention delete all records, then delete the partitions."""
        directory, short = self.subject.log_directory, {"retention.ms": "1"}
        count = len(self.partitions)
        with self.measuring(f"retention of the segment and of {count:,} partitions"):
            self.admin(lambda admin: admin.alter_configs({"big": short, "many": short}))
            for name in ("big-0", *[f"many-{each}" for each in self.partitions]):
                self.until(
                    f"has emptied {name}",
                    lambda name=name: not any((directory / name).glob(f"{_SEGMENT}*")),  # type: ignore[misc]
                )
        with self.measuring(f"deletion of {count:,} partitions"):
            self.admin(lambda admin: admin.delete_topics("many"))
            self.until("has deleted", lambda: not any(directory.glob("many-*")))

    def compact(self) -> None:
        """Compact a segment that has each key once, and every tenth key again."""
        self.create("keys", [[self.subject]], cleanup_policy="compact", segment_ms=str(HOUR_MS))
        with NativeClient(self.subject.port) as client:
            for keys in (range(_RECORDS), range(0, _RECORDS, 10)):
                for batch in batches(self.keys_count // _RECORDS, keys, self.old_ms, Codec.NONE):
                    expect("error", produce(client, "keys", [0], batch), 0)
            (closing,) = batches(1, range(-1, 0), self.old_ms + 2 * HOUR_MS, Codec.NONE)
            with self.measuring(f"compaction of {self.keys_count:,} keys"):
                expect("error", produce(client, "keys", [0], closing), 0)
                self.until("has compacted", lambda: events(self.subject, "log_compacted"))
        path = self.subject.log_directory / "keys-0" / _SEGMENT
        expect("records after the compaction", records_in(path), self.keys_count)

    def load_coordinator(self) -> None:
        """Restart the subject with many committed offsets."""
        subject, count = self.subject, self.keys_count // _RECORDS
        self.kill(subject)
        replace_log(subject, OFFSETS, commits(count, self.old_ms))
        before = events(subject, "groups_loaded")
        with self.measuring(f"loading of {self.keys_count:,} committed offsets", is_start=True):
            subject.start()
            self.until("has loaded", lambda: events(subject, "groups_loaded") > before)
        found = self.admin(lambda admin: admin.list_consumer_group_offsets(f"{count - 1:08d}"))
        expect("offset of the last group", found[TopicPartition("probe", 0)].offset, 1)


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    with BrokerCluster(session.directory, flags=lambda _place: FLAGS) as cluster:
        operations = Operations(session, cluster, arguments.scale)
        with operations.measuring("no operation"):
            time.sleep(2)
        operations.fill_partitions()
        operations.recover_and_truncate()
        operations.delete()
        operations.compact()
        operations.load_coordinator()
    none = Wanted(0, at_most=True, absolute=True)
    session.add(Row("brokers declared dead", "", [operations.deaths_count], [], none))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--scale", type=float, default=1, help="factor for all sizes (default %(default)s)"
    )
    return claim("Longest wait of another client", options.parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
