"""Collect the logs of many services in one topic, and write one file for each service.

python examples/log_aggregation.py ship SERVICE < LOG     on each machine
python examples/log_aggregation.py collect DIRECTORY      on the machine that keeps the logs
"""

import asyncio
import os
import sys
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from duolog import CommitFailedError, Consumer, Producer


async def ship(service: str) -> None:
    """Send the lines of standard input. Their key keeps them in one partition, and so in order."""
    async with Producer(compression_type="zstd") as producer:
        rest = b""
        while chunk := await asyncio.to_thread(os.read, 0, 65536):
            *lines, rest = (rest + chunk).split(b"\n")
            sent = [await producer.send("logs", line, service.encode()) for line in lines]
            await asyncio.gather(*sent)  # raises if a line was not stored
        if rest:
            await producer.send_and_wait("logs", rest, service.encode())


async def collect(directory: str) -> None:
    """Append the lines to files. A crash before the commit repeats lines, and loses none."""
    async with Consumer(
        "logs",
        group_id="log-collectors",
        enable_auto_commit=False,
    ) as consumer:
        while True:
            for partition, records in (await consumer.getmany(timeout_ms=1000)).items():
                lines: dict[bytes, list[bytes]] = {}
                for record in records:
                    lines.setdefault(record.key or b"unknown", []).append(record.value + b"\n")
                await asyncio.to_thread(store, Path(directory), lines)
                with suppress(CommitFailedError):  # another collector has taken the partition
                    await consumer.commit({partition: records[-1].offset + 1})


def store(directory: Path, lines: dict[bytes, list[bytes]]) -> None:
    """Make the lines of each service durable."""
    directory.mkdir(parents=True, exist_ok=True)
    for service, texts in lines.items():
        with (directory / f"{quote(service, safe='')}.log").open("ab") as file:
            file.writelines(texts)
            file.flush()
            os.fsync(file.fileno())


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["ship", name]:
            asyncio.run(ship(name))
        case ["collect", path]:
            with suppress(KeyboardInterrupt):
                asyncio.run(collect(path))
        case _:
            sys.exit(__doc__)
