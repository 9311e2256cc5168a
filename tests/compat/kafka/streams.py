"""A word count of Kafka Streams with `exactly_once_v2`, killed and restarted without its state.

The first process is killed while it has uncommitted counts. The broker is killed too. The second
process has an empty state directory, so it restores the counts from the changelog topic. A reader
with `read_committed` must get the counts 1, 2, 3, ... of each word, each count once.
"""

import asyncio
import random
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

from duolog import Admin, Consumer, NewTopic, Producer
from duolog_cluster.launch.processes import ProcessCluster
from tests.sim.violation import Violation

from .clients import JAVA_3, JAVA_4, PROGRAMS, java_program
from .runs import Outcome

WORDS: Final = [f"word{number}" for number in range(30)]
LINES: Final = 200
"""Number of lines in each of the three parts of the input."""
SLOW_COMMIT_MS: Final = 3000
"""Commit interval of the first process; the kill must fall between an output and its commit."""
RUN_SECONDS: Final = 180


async def run_streams(pair: ProcessCluster) -> dict[str, Outcome]:
    """Return the outcome of each version of Kafka Streams. Raises NotRunError."""
    source = PROGRAMS / "java" / "WordCount.java"
    outcomes = {}
    for version in (JAVA_3, JAVA_4):
        command = await asyncio.to_thread(java_program, "words", "kafka-streams", version, source)
        try:
            async with asyncio.timeout(RUN_SECONDS):
                await _count_words(pair, command, f"words-{version}")
            outcome = Outcome("ok")
        except TimeoutError:
            outcome = Outcome("failed", f"counts are missing after {RUN_SECONDS} s")
        except Violation as error:
            outcome = Outcome("failed", str(error))
        outcomes[f"kafka-streams-{version}"] = outcome
    return outcomes


async def _count_words(pair: ProcessCluster, program: Sequence[str], name: str) -> None:
    servers, rng = pair.bootstrap_servers, random.Random(1)
    command = [*program, servers, name]
    lines, counts = f"{name}-lines", f"{name}-counts"
    sent: Counter[str] = Counter()
    counted: Counter[str] = Counter()

    async def send_lines() -> None:
        async with Producer(bootstrap_servers=servers) as producer:
            for number in range(LINES):
                words = rng.choices(WORDS, k=5)
                sent.update(words)
                await producer.send(lines, " ".join(words).encode(), partition=number % 2)

    def reader(level: str) -> Consumer:
        return Consumer(
            counts, bootstrap_servers=servers, auto_offset_reset="earliest", isolation_level=level
        )

    async def check_counts() -> None:
        while counted != sent:
            record = await committed.getone()
            word, count = record.key.decode(), int(record.value)
            if count != counted[word] + 1 or count > sent[word]:
                raise Violation(
                    f"{word} was sent {sent[word]} times; count {count} follows {counted[word]}"
                )
            counted[word] = count

    async with Admin(bootstrap_servers=servers) as admin:
        await admin.create_topics([NewTopic(lines, 2), NewTopic(counts, 2)])
    async with reader("read_committed") as committed, reader("read_uncommitted") as uncommitted:
        async with _running(command, SLOW_COMMIT_MS):
            await send_lines()
            await check_counts()
            await send_lines()
            for _ in range(counted.total() + 1):
                await uncommitted.getone()
        stored_count = counted.total() + 1
        await pair.kbroker.kill()
        await pair.kbroker.start()
        async with _running(command, 100):
            await check_counts()
            await send_lines()
            await check_counts()
        while more := await uncommitted.getmany(timeout_ms=2000):
            stored_count += sum(map(len, more.values()))
        if await committed.getmany(timeout_ms=100):
            raise Violation("the output has more counts than the input has words")
    if stored_count <= sent.total():
        raise Violation("the kill interrupted no transaction, so the run proves nothing")


@asynccontextmanager
async def _running(command: Sequence[str], commit_interval_ms: int) -> AsyncIterator[None]:
    """Run the program with an empty state directory, and kill it at the end of the block."""
    with tempfile.TemporaryDirectory(prefix="kafka-streams-") as state:
        java, *arguments = command
        temporary = f"-Djava.io.tmpdir={state}"  # RocksDB unpacks its library there
        process = await asyncio.create_subprocess_exec(
            java, temporary, *arguments, state, str(commit_interval_ms)
        )
        try:
            yield
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
