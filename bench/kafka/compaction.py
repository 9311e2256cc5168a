"""Claim: compaction of ten times the keys takes ≤ 13 × the time, and ≤ 2 × that of Apache Kafka.

    python -m bench.kafka.compaction --kafka-libs DIR

One segment has each key once, and then every second key again, so the cleaner rewrites most
batches. The time runs from the record that closes the segment until its file has one record for
each key. Meanwhile another client sends a request every 20 ms; the table has its longest wait. Both
brokers have their default memory for keys.
"""

from __future__ import annotations

import argparse
import mmap
import os
import socket
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from tests.harness.originals import ApacheKafka, measured_kafka
from tests.harness.processes import Daemon, NoFigureError, zkserver

from duolog_protocol.batches.batch_headers import HEADER_BYTES, iter_headers
from duolog_protocol.batches.compression import Codec, compress
from duolog_protocol.batches.records import BatchBuilder, encode_batch_header
from duolog_protocol.batches.walk_form import FORM

from ..common.session import Figures, Row, Session, Wanted, claim, parser
from .rdkafka import create_topic, delete_topic, wait_for_brokers

BACKOFF_MS: Final = 10
SEGMENT_MS: Final = 3_600_000
TIMEOUT_S: Final = 300
MAX_MB: Final = 200
"""The broker itself, and 128 MiB for keys."""
_PRODUCE, _API_VERSIONS = 0, 18
_NUMBER: Final = b"########"


class Broker(NamedTuple):
    """A running broker and its log directory."""

    process: Daemon | ApacheKafka
    data: Path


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


def call(link: socket.socket, api_key: int, version: int, body: bytes = b"") -> bytes:
    """Send a request in Kafka's protocol and return the body of the response."""
    link.sendall(struct.pack(">ihhih", 10 + len(body), api_key, version, 0, 0) + body)
    with link.makefile("rb") as stream:
        return stream.read(int.from_bytes(stream.read(4), "big"))[4:]


def produce(link: socket.socket, topic: str, batch: bytes) -> None:
    """Append a batch to partition 0, which may still be without a leader."""
    layout = f">hhiih{len(topic)}siii"
    head = struct.pack(layout, -1, 1, 30_000, 1, len(topic), topic.encode(), 1, 0, len(batch))
    for _ in range(200):
        (code,) = struct.unpack_from(">h", call(link, _PRODUCE, 7, head + batch), 14 + len(topic))
        if code == 0:
            return
        time.sleep(0.05)
    raise NoFigureError(f"a batch for {topic} was refused with error {code}")


def records_in(path: Path) -> int:
    """Count the records of a segment."""
    with (
        path.open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped,
        memoryview(mapped) as data,
    ):
        return sum(header.records_count for _, header in iter_headers(data))


def measure(broker: Broker, keys_count: int, arguments: argparse.Namespace) -> Figures:
    """Fill a new topic and wait for its compaction."""
    port, size, codec = broker.process.port, arguments.batch_records, Codec[arguments.codec.upper()]
    topic = create_topic(port, {"cleanup.policy": "compact", "segment.ms": str(SEGMENT_MS)})
    path = broker.data / f"{topic}-0" / f"{0:020d}.log"
    count, now_ms = keys_count // size, int(time.time() * 1000)
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as link:
        for keys in (range(size), range(0, size, 2)):
            for batch in batches(count, keys, now_ms - 2 * SEGMENT_MS, codec):
                produce(link, topic, batch)
        with path.open("rb") as file:
            os.fsync(file.fileno())
        size_bytes, cpu_s, wait_s = path.stat().st_size, broker.process.cpu_s(), 0.0
        start = time.monotonic()
        produce(link, topic, next(batches(1, range(-1, 0), now_ms, codec)))
        while (sent := time.monotonic()) < start + TIMEOUT_S:
            call(link, _API_VERSIONS, 0)
            wait_s = max(wait_s, time.monotonic() - sent)
            with suppress(FileNotFoundError):  # the file is being replaced
                before, size_bytes = size_bytes, path.stat().st_size
                if size_bytes != before and records_in(path) == count * size:
                    break
            time.sleep(0.02)
        else:
            raise NoFigureError(f"{keys_count:,} keys were not compacted in {TIMEOUT_S} s")
    took_s, cpu_s = sent - start, broker.process.cpu_s() - cpu_s
    delete_topic(port, topic)
    return {"s": took_s, "rate": 1 / took_s, "cpu_s": cpu_s, "wait_ms": wait_s * 1000}


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    home, counts = session.directory, (arguments.keys // 10, arguments.keys)
    with ExitStack() as stack:
        kafka = None
        if not session.missing:
            node = measured_kafka(arguments, home / "kafka")
            node.settings["log.cleaner.backoff.ms"] = BACKOFF_MS
            kafka = Broker(stack.enter_context(node.run()), node.log_directory)
            wait_for_brokers(node.port, 1)
            session.warm("Apache Kafka", partial(measure, kafka, counts[0], arguments), ["rate"])
        zk = stack.enter_context(zkserver(home / "zkserver"))
        flags = [f"--zookeeper=127.0.0.1:{zk.port}", f"--log-cleaner-backoff-ms={BACKOFF_MS}"]
        daemon = Daemon("kbroker", home / "kbroker", *flags, "--durability=replicated")
        ours = Broker(stack.enter_context(daemon), home / "kbroker")
        few, many = (
            session.alternate(
                f"{count} keys",
                partial(measure, ours, count, arguments),
                partial(measure, kafka, count, arguments) if kafka else None,
            )
            for count in counts
        )
        peak_mb = daemon.rss_mb("VmHWM")
    for count, pairs in zip(counts, (few, many), strict=True):
        session.add(pairs.row(f"{count:,} keys", "s", "s", Wanted(2, at_most=True)))
        session.add(pairs.row(f"{count:,} keys: CPU", "s", "cpu_s"))
    growth = [large["s"] / small["s"] for small, large in zip(few.ours, many.ours, strict=True)]
    wait_ms = max(each["wait_ms"] for each in few.ours + many.ours)
    at_most = partial(Wanted, at_most=True, absolute=True)
    session.add(
        Row("time for ten times the keys", "×", growth, [], at_most(13)),
        Row("longest wait of another client", "ms", [wait_ms], [], at_most(100)),
        Row("kbroker resident, peak", "MB", [peak_mb], [], at_most(MAX_MB)),
    )
    session.notes.append(FORM)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--keys", type=int, default=5_000_000, help="larger number of keys (default %(default)s)"
    )
    options.add_argument(
        "--batch-records", type=int, default=1000, help="records in a batch (default %(default)s)"
    )
    options.add_argument("--codec", choices=[each.name.lower() for each in Codec], default="none")
    return claim("Compaction", options.parse_args(arguments_given), ["kafka_libs"], run)


if __name__ == "__main__":
    sys.exit(main())
