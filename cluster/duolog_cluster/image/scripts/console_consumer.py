"""The replacement for Kafka's script `kafka-console-consumer`.

It reads records with the code of `duolog consume`, and prints them as Kafka's
`DefaultMessageFormatter` does.
"""

import argparse
import asyncio
import math
import random
import re
import struct
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from duolog import ConfigError, Consumer, ConsumerRecord, Error, TopicPartition

from ...cli.common import run_async
from ...cli.common.waiting import PATIENCE_S, connected
from ...cli.interrupts import cancel_on_termination
from ...cli.output import printable_bytes
from ...cli.records.consume import print_next
from ...operations.records.tables import RecordTable
from .arguments import (
    ScriptParser,
    arguments_for,
    deprecated,
    double_text,
    is_true,
    pairs_of,
    properties_of,
)

_NUMBERS: Final = {"Short": ">h", "Integer": ">i", "Long": ">q", "Double": ">d"}
_SUCCESSORS: Final = {
    "--consumer.config": "--command-config",
    "--consumer-property": "--command-property",
    "--property": "--formatter-property",
}
_DECODE: Final = "`duolog consume TOPIC` has -f for other formats, and --decode for schemas"
_SHORT_S: Final = 10
"""A lower --timeout-ms does not limit the start, which includes the join of a group."""
_TOPIC_CHECK_MS: Final = 5_000
_MIN_SEEK_S: Final = 2.0
"""Time to find the first offset, even with a shorter --timeout-ms."""


def run(words: Sequence[str]) -> int:
    """Run the script, and return its exit status. Raises Error."""
    lacking = {
        "--formatter-config": "use --formatter-property NAME=VALUE",
        "--enable-systest-events": _DECODE,
        "--skip-message-on-error": _DECODE,
    }
    parser = ScriptParser("kafka-console-consumer", "consume", lacking)
    topics = parser.add_mutually_exclusive_group(required=True)
    topics.add_argument("--topic")
    topics.add_argument("--include", "--whitelist", metavar="REGEX")
    parser.add_flags("--from-beginning")
    for flag in ("--group", "--offset", "--isolation-level", "--consumer.config", "--formatter"):
        parser.add_argument(flag)
    parser.add_argument("--partition", type=int, metavar="N")
    for flag in ("--max-messages", "--timeout-ms"):
        parser.add_argument(flag, type=int, default=-1, metavar="N")
    for flag in ("--key-deserializer", "--value-deserializer"):
        parser.add_argument(flag, metavar="CLASS")
    for flag in ("--formatter-property", "--property", "--command-property", "--consumer-property"):
        parser.add_argument(flag, action="append", default=[], metavar="NAME=VALUE")
    options = parser.parse(words)
    if options.partition is not None and (options.group or options.include):
        parser.error("--partition needs --topic, and cannot be used with --group")
    if options.offset is not None and (options.partition is None or options.from_beginning):
        parser.error("--offset needs --partition, and cannot be used with --from-beginning")
    if not re.fullmatch("(?i)earliest|latest|[0-9]{1,18}", options.offset or "0"):
        parser.error("--offset must be earliest, latest or a number")
    if not (options.formatter or ".DefaultMessageFormatter").endswith(".DefaultMessageFormatter"):
        parser.error(f"the formatter {options.formatter} is not supported: {_DECODE}")
    deprecated("Option", vars(options), _SUCCESSORS)
    properties = pairs_of("--formatter-property", options.property + options.formatter_property)
    for part in ("key", "value"):
        if name := getattr(options, f"{part}_deserializer"):
            properties[f"{part}.deserializer"] = name
    consuming = _consume(options, _consumer(options), _formatter(properties))
    run_async(cancel_on_termination(consuming))
    return 0


def _consumer(options: argparse.Namespace) -> Consumer:
    options.connection.command_config = vars(options)["consumer.config"] or options.command_config
    properties = properties_of(
        options.connection, options.consumer_property + options.command_property
    )
    arguments: dict[str, Any] = {
        "client_id": "console-consumer",
        "allow_auto_create_topics": True,
        "auto_offset_reset": "latest",
        "isolation_level": "read_uncommitted",
        "metadata_max_age_ms": _TOPIC_CHECK_MS,
        **arguments_for(Consumer, properties),
    }
    if options.from_beginning:
        arguments["auto_offset_reset"] = "earliest"
    if options.isolation_level:
        arguments["isolation_level"] = options.isolation_level
    group = options.group or arguments.get("group_id")
    is_assigned = options.partition is not None
    # `print_next` commits what it has printed, in place of the consumer.
    options.commits = bool(group) and not is_assigned and arguments.get("enable_auto_commit", True)
    group = None if is_assigned else group or f"console-consumer-{random.randrange(100_000)}"
    arguments |= {"group_id": group, "enable_auto_commit": False}
    consumer = Consumer(**arguments | options.connection.client_arguments)
    if options.include is not None:
        try:
            pattern = re.compile(f"(?:{options.include})$").pattern
        except re.error as error:
            rule = f"is no regular expression: {error}"
            raise ConfigError("--include", options.include, rule) from error
        consumer.subscribe(pattern=pattern)
    elif not is_assigned:
        consumer.subscribe(options.topic)
    return consumer


async def _consume(
    options: argparse.Namespace, client: Consumer, line_of: Callable[[ConsumerRecord], bytes]
) -> None:
    clock, count, end = asyncio.get_running_loop().time, 0, 0.0
    limit = None if options.max_messages < 0 else options.max_messages
    idle_s = math.inf if options.timeout_ms < 0 else options.timeout_ms / 1000

    async def show(table: RecordTable) -> bytes:
        nonlocal count, end
        lines = b"".join([line_of(ConsumerRecord(*record)) for record in table.records()])
        if table.size:
            count, end = count + table.size, clock() + idle_s
        return lines

    if options.timeout_ms >= 0:
        PATIENCE_S.set(None if idle_s < _SHORT_S else idle_s)
    async with connected(client, options.bootstrap_servers) as consumer:
        try:
            if options.partition is not None and not await _assign(consumer, options):
                return
            end = clock() + idle_s
            while limit is None or limit > 0:
                limit = await print_next(consumer, limit, show, commits=options.commits)
                if clock() > end:
                    break
        finally:
            print(f"Processed a total of {count} messages", file=sys.stderr)


async def _assign(consumer: Consumer, options: argparse.Namespace) -> bool:
    """Return whether the partition has a position within --timeout-ms; it may not exist."""
    partition = TopicPartition(options.topic, options.partition)
    consumer.assign([partition])
    where = "earliest" if options.from_beginning else (options.offset or "latest").lower()
    if where.isdecimal():
        consumer.seek(partition, int(where))
        return True
    seek = consumer.seek_to_beginning if where == "earliest" else consumer.seek_to_end
    limit_s = None if options.timeout_ms < 0 else max(options.timeout_ms / 1000, _MIN_SEEK_S)
    try:
        async with asyncio.timeout(limit_s):
            await seek(partition)
    except TimeoutError:
        return False
    return True


def _formatter(properties: Mapping[str, str]) -> Callable[[ConsumerRecord], bytes]:
    """Return the function of Kafka's `DefaultMessageFormatter`. Raises ConfigError."""

    def text(name: str, default: str) -> bytes:
        return properties.get(name, default).encode(errors="surrogateescape")

    null, between = text("null.literal", "null"), text("headers.separator", ",")
    key, value, header = (_decoder(properties, x, null) for x in ("key", "value", "headers"))
    kinds = (b"CreateTime", b"LogAppendTime")
    fields: dict[str, Callable[[ConsumerRecord], bytes]] = {
        "timestamp": lambda record: b"%s:%d" % (kinds[record.timestamp_type], record.timestamp),
        "partition": lambda record: b"Partition:%d" % record.partition,
        "offset": lambda record: b"Offset:%d" % record.offset,
        "headers": lambda record: (
            between.join([name.encode() + b":" + header(data) for name, data in record.headers])
            or b"NO_HEADERS"
        ),
        "key": lambda record: key(record.key),
        "value": lambda record: value(record.value),
    }
    for name in ("print.epoch", "print.delivery"):
        if is_true(properties, name):
            raise ConfigError(name, "true", f"is not supported: {_DECODE}")
    shown = [
        read
        for name, read in fields.items()
        if is_true(properties, f"print.{name}", default=name == "value")
    ]
    separator, end = text("key.separator", "\t"), text("line.separator", "\n")
    safe = printable_bytes if sys.stdout.isatty() else bytes
    return lambda record: separator.join([safe(read(record)) for read in shown]) + end


def _decoder(
    properties: Mapping[str, str], part: str, null: bytes
) -> Callable[[bytes | None], bytes]:
    name = properties.get(f"{part}.deserializer", "StringDeserializer")
    kind = name.rpartition(".")[2].removesuffix("Deserializer")
    if kind in ("String", "ByteArray"):
        return lambda data: null if data is None else data
    if kind not in _NUMBERS:
        raise ConfigError(f"{part}.deserializer", name, f"is not supported: {_DECODE}")
    number = struct.Struct(_NUMBERS[kind])
    text_of: Callable[[Any], str] = double_text if kind == "Double" else str

    def decode(data: bytes | None) -> bytes:
        if data is not None and len(data) != number.size:
            raise Error(f"{kind}Deserializer needs {number.size} bytes, and got {len(data)}")
        return null if data is None else text_of(number.unpack(data)[0]).encode()

    return decode
