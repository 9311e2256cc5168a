"""Claim: checking the batches that are read from files costs bulk consumption ≤ 5 %.

    python -m bench.kafka.checksums CHECKOUT

CHECKOUT is release 0.3.0, which does not check them, with its `.venv`. librdkafka reads a topic of
each broker in turn, from the page cache. The figures are medians of the ratios of the pairs.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition

RECORDS: Final = {100: 1_000_000, 10_000: 40_000}
"""Number of records by their size in bytes."""
PAIRS: Final = 25
WANTED: Final = 0.95


@contextmanager
def _broker(programs: Path) -> Iterator[str]:
    command = [str(programs / "duolog"), "up", "--port", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout is not None
            address = json.loads(process.stdout.readline())["bootstrap_servers"]
            settings = {"queue.buffering.max.messages": max(RECORDS.values())}
            producer = Producer({"bootstrap.servers": address, "log_level": 0, **settings})
            for size, count in RECORDS.items():
                for _ in range(count):
                    producer.produce(f"t{size}", bytes(size), partition=0)
                assert producer.flush(120) == 0
            yield address
        finally:
            process.terminate()


def _seconds(address: str, size: int) -> float:
    settings = {"group.id": "unused", "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
    consumer = Consumer({"bootstrap.servers": address, "log_level": 0, **settings})
    consumer.assign([TopicPartition(f"t{size}", 0, 0)])
    offset, start = 0, 0.0
    while offset < RECORDS[size]:
        last = consumer.consume(1_000, 30)[-1]
        assert last.error() is None and len(last.value() or b"") == size, last.error()
        offset, start = (last.offset() or 0) + 1, start or time.perf_counter()
    seconds = time.perf_counter() - start
    consumer.close()
    return seconds


def main(checkout: str) -> int:
    """Print the rate relative to the checkout for each size. Returns 1 if one is too low."""
    is_met = True
    with _broker(Path(sys.executable).parent) as new, _broker(Path(checkout, ".venv/bin")) as old:
        for size in RECORDS:
            ratios = []
            for pair in range(PAIRS):
                seconds = {each: _seconds(each, size) for each in (new, old)[:: (-1) ** pair]}
                ratios.append(seconds[old] / seconds[new])
            print(f"{size} B: {median(ratios):.2f} x ({min(ratios):.2f} to {max(ratios):.2f})")
            is_met &= median(ratios) >= WANTED
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
