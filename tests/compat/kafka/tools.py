"""Kafka's own command-line tools, run with kbroker and with its segment files.

The Java classes are those that the scripts in Kafka's `bin` start.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

from confluent_kafka import Producer

from duolog_cluster.launch.processes import ProcessCluster, kbroker
from tests.harness.downloads import JVM, kafka_jars

from .runs import Outcome

VERSION: Final = "4.4.0"
RUN_SECONDS: Final = 120
TOPIC: Final = "tools"
GROUP: Final = "tools-group"
PERFORMANCE_TOPIC: Final = "tools-performance"
OPEN: Final = "tools-open"
"""Topic and transactional id of an open transaction."""
SECOND_BROKER: Final = 77
RECORDS: Final = 2000


class Step(NamedTuple):
    """One call of a tool."""

    arguments: str
    """`SERVER` is the broker, `DATA` its data directory, `FILES` a directory for input files."""
    expected: str
    """Regular expression that the output contains."""
    text: str = ""
    """Input of the tool."""
    attempts: int = 1
    """Maximum number of calls until the output is as expected."""
    status: int = 0
    """Expected exit status."""


class Tool(NamedTuple):
    """One row of the table."""

    name: str
    java_class: str
    steps: tuple[Step, ...]


_TOOLS: Final = "org.apache.kafka.tools"
_BROKER: Final = "--bootstrap-server SERVER"
_GROUP: Final = f"{_BROKER} --timeout 60000 --group {GROUP}"
_SHARE_GROUP: Final = f"{_BROKER} --group {GROUP}-settings"
ONLINE: Final = (
    Tool(
        "kafka-topics",
        f"{_TOOLS}.TopicCommand",
        (
            Step(f"{_BROKER} --create --topic {TOPIC} --partitions 2", "Created topic"),
            Step(f"{_BROKER} --alter --topic {TOPIC} --partitions 3", ""),
            Step(f"{_BROKER} --list", rf"(?m)^{TOPIC}$"),
            Step(f"{_BROKER} --describe --topic {TOPIC}", r"PartitionCount: 3(.|\n)*Partition: 2"),
        ),
    ),
    Tool(
        "kafka-configs",
        f"{_TOOLS}.ConfigCommand",
        (
            Step(
                f"{_BROKER} --entity-type topics --entity-name {TOPIC} --alter "
                "--add-config retention.ms=123456",
                "Completed updating config",
            ),
            Step(
                f"{_BROKER} --entity-type topics --entity-name {TOPIC} --describe",
                "retention.ms=123456 sensitive=false synonyms=",
            ),
            Step(
                f"{_BROKER} --entity-type groups --entity-name {GROUP}-settings --alter "
                "--add-config share.auto.offset.reset=earliest",
                "Completed updating config",
            ),
            Step(f"{_BROKER} --entity-type groups --describe", "share.auto.offset.reset=earliest"),
        ),
    ),
    Tool(
        "kafka-features",
        f"{_TOOLS}.FeatureCommand",
        (
            Step(f"{_BROKER} describe", r"transaction.version\s.*FinalizedVersionLevel: 2"),
            Step(f"{_BROKER} upgrade --feature group.version=1", "was upgraded to 1"),
            Step(
                f"{_BROKER} disable --feature group.version",
                "downgrades are not supported",
                status=1,
            ),
        ),
    ),
    Tool(
        "kafka-metadata-quorum",
        f"{_TOOLS}.MetadataQuorumCommand",
        (Step(f"{_BROKER} describe --status", r"LeaderId: +\d"),),
    ),
    Tool(
        "kafka-cluster",
        f"{_TOOLS}.ClusterTool",
        (Step(f"list-endpoints {_BROKER} --include-fenced-brokers", "unfenced +broker"),),
    ),
    Tool(
        "kafka-log-dirs",
        f"{_TOOLS}.LogDirsCommand",
        (Step(f"{_BROKER} --describe --topic-list {TOPIC}", f'"partition":"{TOPIC}-2"'),),
    ),
    Tool(
        "kafka-console-producer",
        f"{_TOOLS}.ConsoleProducer",
        (
            Step(
                f"{_BROKER} --topic {TOPIC} --reader-property parse.key=true "
                "--reader-property key.separator=:",
                "",
                "".join(f"key:{number}\n" for number in range(20)),
            ),
        ),
    ),
    Tool(
        "kafka-console-consumer",
        f"{_TOOLS}.consumer.ConsoleConsumer",
        (
            Step(
                f"{_BROKER} --topic {TOPIC} --group {GROUP} --from-beginning --max-messages 20",
                r"(?m)^0\n(\d+\n)+19\n",
            ),
            Step(
                f"{_BROKER} --topic {TOPIC} --group {GROUP}-new --from-beginning --max-messages 20 "
                "--command-property group.protocol=consumer",
                r"(?m)^0\n(\d+\n)+19\n",
            ),
        ),
    ),
    Tool(
        "kafka-consumer-groups",
        f"{_TOOLS}.consumer.group.ConsumerGroupCommand",
        (
            Step(f"{_BROKER} --timeout 60000 --list", rf"(?m)^{GROUP}$"),
            Step(f"{_GROUP} --describe", rf"{GROUP} +{TOPIC} +\d +20 +20 +0 "),
            Step(f"{_GROUP} --reset-offsets --to-earliest --topic {TOPIC} --execute", "NEW-OFFSET"),
            Step(f"{_GROUP} --describe", rf"{GROUP} +{TOPIC} +\d +0 +20 +20 "),
            Step(f"{_GROUP} --delete", "was successful"),
            Step(f"{_BROKER} --timeout 60000 --list --type", rf"{GROUP}-new +Consumer"),
            Step(f"{_GROUP}-new --describe", rf"{GROUP}-new +{TOPIC} +\d +20 +20 +0 "),
            Step(f"{_GROUP}-new --describe --state --verbose", r"uniform +Empty +3 +3 +0"),
            Step(f"{_GROUP}-new --reset-offsets --to-earliest --topic {TOPIC} --execute", "NEW-"),
            Step(f"{_GROUP}-new --delete", "was successful"),
        ),
    ),
    Tool(
        "kafka-console-share-consumer",
        f"{_TOOLS}.consumer.ConsoleShareConsumer",
        # The group has `share.auto.offset.reset=earliest`.
        (Step(f"{_SHARE_GROUP} --topic {TOPIC} --max-messages 20", r"(?m)^0\n(\d+\n)+19\n"),),
    ),
    Tool(
        "kafka-share-groups",
        f"{_TOOLS}.consumer.group.ShareGroupCommand",
        (
            Step(f"{_BROKER} --timeout 60000 --list --state", rf"{GROUP}-settings +Empty"),
            Step(f"{_SHARE_GROUP} --describe", rf"{TOPIC} +\d +20 +0\b"),
            Step(f"{_SHARE_GROUP} --describe --state", r"Empty +0"),
            Step(f"{_SHARE_GROUP} --reset-offsets --to-earliest --topic {TOPIC} --execute", "NEW-"),
            Step(f"{_SHARE_GROUP} --describe", rf"{TOPIC} +\d +0 +20\b"),
            Step(f"{_SHARE_GROUP} --delete-offsets --topic {TOPIC}", "Successful"),
            Step(f"{_SHARE_GROUP} --delete", "was successful"),
        ),
    ),
    Tool(
        "kafka-get-offsets",
        f"{_TOOLS}.GetOffsetShell",
        (Step(f"{_BROKER} --topic {TOPIC}", rf"(?m)^{TOPIC}:\d:20$"),),
    ),
    Tool(
        "kafka-producer-perf-test",
        f"{_TOOLS}.ProducerPerformance",
        (
            Step(
                f"--topic {PERFORMANCE_TOPIC} --num-records {RECORDS} --record-size 100 "
                "--throughput -1 --bootstrap-server SERVER",
                f"{RECORDS} records sent.*99.9th",
            ),
        ),
    ),
    Tool(
        "kafka-consumer-perf-test",
        f"{_TOOLS}.ConsumerPerformance",
        (
            Step(
                f"{_BROKER} --topic {PERFORMANCE_TOPIC} --num-records {RECORDS} --timeout 60000",
                rf", {RECORDS}, ",
            ),
        ),
    ),
)
"""Tools that need the broker, in this order."""
_OPEN_PARTITION: Final = f"--topic {OPEN} --partition 0"
TRANSACTIONS: Final = Tool(
    "kafka-transactions",
    f"{_TOOLS}.TransactionsCommand",
    (
        Step(f"{_BROKER} list", rf"{OPEN}\s+\d+\s+\d+\s+Ongoing"),
        Step(f"{_BROKER} describe --transactional-id {OPEN}", rf"Ongoing\s+900000\s.*{OPEN}-0"),
        Step(f"{_BROKER} describe-producers {_OPEN_PARTITION}", r"\s\d{13}\s+2\s*$"),
        Step(
            f"{_BROKER} find-hanging {_OPEN_PARTITION} --max-transaction-timeout 0",
            r"Duration\(min\)\s*$",
        ),
        Step(f"{_BROKER} abort {_OPEN_PARTITION} --start-offset 2", ""),
        Step(f"{_BROKER} describe-producers {_OPEN_PARTITION}", r"\sNone\s*$"),
    ),
)
"""Needs the transaction of `_leave_transaction_open`."""
_PLAN: Final = f"{_BROKER} --reassignment-json-file FILES/plan.json"
REASSIGNMENT: Final = Tool(
    "kafka-reassign-partitions",
    f"{_TOOLS}.reassign.ReassignPartitionsCommand",
    (
        Step(
            f"{_BROKER} --generate --topics-to-move-json-file FILES/topics.json "
            f"--broker-list {SECOND_BROKER}",
            rf'Proposed.*\n.*"replicas":\[{SECOND_BROKER}\]',
        ),
        Step(f"{_PLAN} --execute --throttle 10000000", "Successfully started"),
        Step(f"{_BROKER} --list", "No partition reassignments found", attempts=10),
        Step(f"{_PLAN} --verify", r"(is completed(.|\n)*){3}Clearing topic-level throttles"),
    ),
)
"""Moves TOPIC to the broker of `_second_broker`."""
_SEGMENT: Final = f"DATA/{PERFORMANCE_TOPIC}-0/00000000000000000000"
OFFLINE: Final = (
    Tool(
        "kafka-dump-log",
        f"{_TOOLS}.DumpLogSegments",
        (
            Step(
                f"--deep-iteration --print-data-log --files {_SEGMENT}.log",
                rf"\| offset: {RECORDS - 1} ",
            ),
            Step(
                f"--deep-iteration --files DATA/{OPEN}-0/{0:020}.log",
                r"endTxnMarker: COMMIT(.|\n)*endTxnMarker: ABORT",
            ),
            Step(f"--index-sanity-check --files {_SEGMENT}.index", "passed sanity check"),
            Step(f"--files {_SEGMENT}.timeindex", r"timestamp: \d+ offset: \d+"),
        ),
    ),
)
"""Tools that read the files of a broker that has stopped."""


def class_path() -> str:
    """Fetch Apache Kafka with its tools and return the class path. Raises NotRunError."""
    return f"{kafka_jars(VERSION)}/*"


async def run_tools(pair: ProcessCluster, data: str) -> dict[str, Outcome]:
    """Run all tools; `data` is the directory of the pair, whose broker this function stops.

    Raises NotRunError.
    """
    path = await asyncio.to_thread(class_path)
    values = {"SERVER": pair.bootstrap_servers, "DATA": f"{data}/kbroker", "FILES": data}
    outcomes = {tool.name: await outcome_of(tool, path, values) for tool in ONLINE}
    await asyncio.to_thread(_leave_transaction_open, pair.bootstrap_servers)
    outcomes[TRANSACTIONS.name] = await outcome_of(TRANSACTIONS, path, values)
    async with _second_broker(pair, data):
        outcomes[REASSIGNMENT.name] = await outcome_of(REASSIGNMENT, path, values)
    await pair.kbroker.stop()
    return outcomes | {tool.name: await outcome_of(tool, path, values) for tool in OFFLINE}


def _leave_transaction_open(servers: str) -> None:
    """Commit a record at offset 0, and leave a transaction open at offset 2."""
    producer = Producer(
        {"bootstrap.servers": servers, "transactional.id": OPEN, "transaction.timeout.ms": 900_000}
    )
    producer.init_transactions(RUN_SECONDS)
    for end in (producer.commit_transaction, producer.flush):
        producer.begin_transaction()
        producer.produce(OPEN, b"value", partition=0)
        end(RUN_SECONDS)


@asynccontextmanager
async def _second_broker(pair: ProcessCluster, data: str) -> AsyncIterator[None]:
    """Run another broker, and write the input files that move TOPIC to it."""
    moves = [{"topic": TOPIC, "partition": each, "replicas": [SECOND_BROKER]} for each in range(3)]
    Path(data, "plan.json").write_text(json.dumps({"version": 1, "partitions": moves}))
    Path(data, "topics.json").write_text(json.dumps({"version": 1, "topics": [{"topic": TOPIC}]}))
    broker = kbroker(f"{data}/second", 0, pair.zookeeper, ["--broker-id", str(SECOND_BROKER)])
    try:
        await broker.start()
        yield
    finally:
        await broker.stop()


async def outcome_of(tool: Tool, path: str, values: dict[str, str]) -> Outcome:
    for step in tool.steps:
        arguments = step.arguments
        for name, value in values.items():
            arguments = arguments.replace(name, value)
        command = [*JVM, "-cp", path, tool.java_class, *arguments.split()]
        for _ in range(step.attempts):
            try:
                status, output = await _run(command, step.text)
            except TimeoutError:
                return Outcome("failed", f"`{arguments}` took more than {RUN_SECONDS} s")
            if status == step.status and re.search(step.expected, output):
                break
        else:
            lines = output.strip().splitlines() or ["no output"]
            problem = next((line for line in lines if "Error" in line), lines[-1])
            return Outcome("failed", f"`{arguments}` printed: {problem[:200]}")
    return Outcome("ok")


async def _run(command: Sequence[str], text: str) -> tuple[int, str]:
    """Run a tool and return its exit status and output."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(RUN_SECONDS):
            output, _ = await process.communicate(text.encode())
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return process.returncode or 0, output.decode(errors="replace")
