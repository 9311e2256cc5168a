"""The replacement for Kafka's script `kafka-console-producer`.

It parses each line as Kafka's `LineMessageReader` does, and sends the records with the code of
`duolog produce`.
"""

import itertools
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final

from duolog import Error, Producer

from ...cli.common.text_input import Line
from ...cli.records import produce
from ...cli.records.produce_input import Entry
from .arguments import ScriptParser, arguments_for, deprecated, is_true, pairs_of, properties_of

_PROPERTIES: Final = {
    "--request-required-acks": "acks",
    "--batch-size": "batch.size",
    "--max-partition-memory-bytes": "batch.size",
    "--timeout": "linger.ms",
    "--request-timeout-ms": "request.timeout.ms",
    "--retry-backoff-ms": "retry.backoff.ms",
    "--max-block-ms": "max.block.ms",
    "--max-memory-bytes": "buffer.memory",
    "--metadata-expiry-ms": "metadata.max.age.ms",
}
"""Flags that set a property of the producer."""
# Defaults of Kafka's script. Those of `duolog produce` can exceed a limit that the user has set.
_KAFKA_BATCH_BYTES: Final = 16_384
_KAFKA_REQUEST_MS: Final = 1500
_SUCCESSORS: Final = {
    "--producer.config": "--command-config",
    "--producer-property": "--command-property",
    "--property": "--reader-property",
}


def run(words: Sequence[str]) -> int:
    """Run the script, and return its exit status. Raises Error."""
    lacking = {
        "--line-reader": "see `duolog help produce`: -J reads records; --encode uses a registry",
        "--reader-config": "use --reader-property NAME=VALUE",
    }
    parser = ScriptParser("kafka-console-producer", "produce", lacking)
    parser.add_argument("--topic", required=True)
    parser.add_argument("--compression-codec", nargs="?", const="gzip")
    parser.add_argument("--producer.config", metavar="FILE")
    for flag in ("--reader-property", "--property", "--command-property", "--producer-property"):
        parser.add_argument(flag, action="append", default=[], metavar="NAME=VALUE")
    for flag in _PROPERTIES:
        parser.add_argument(flag, dest=flag, metavar="N")
    # `produce` reports each failure, and retries until its timeout.
    parser.add_flags("--sync")
    parser.add_argument("--message-send-max-retries", type=int, metavar="N", help="has no effect")
    options = parser.parse(words)
    deprecated("Warning:", vars(options), _SUCCESSORS)
    given = vars(options)
    options.connection.command_config = given["producer.config"] or options.command_config
    properties = properties_of(
        options.connection, options.producer_property + options.command_property
    )
    properties |= {name: given[flag] for flag, name in _PROPERTIES.items() if given[flag]}
    if options.compression_codec:
        properties["compression.type"] = options.compression_codec
    if properties.get("compression.type") == "none":
        del properties["compression.type"]
    arguments: dict[str, Any] = {}
    if properties.get("partitioner.class", "").endswith(".RoundRobinPartitioner"):
        del properties["partitioner.class"]
        turns = itertools.count()
        arguments["partitioner"] = lambda _key, every, _available: every[next(turns) % len(every)]
    arguments |= arguments_for(Producer, properties)
    if arguments.get("batch_size") == 0:  # both mean one record in each batch
        arguments["batch_size"] = 1
    if "buffer_memory" in arguments:
        arguments.setdefault("batch_size", _KAFKA_BATCH_BYTES)
    if "delivery_timeout_ms" in arguments:
        arguments.setdefault("request_timeout_ms", _KAFKA_REQUEST_MS)
    reader = _Reader(pairs_of("--reader-property", options.property + options.reader_property))
    reader.prompt()
    return produce.send_entries(options.connection, options.topic, reader.entry, arguments)


class _Reader:
    """Splits a line into headers, key and value, as Kafka's `LineMessageReader` does."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        def separator(name: str, default: str) -> bytes:
            return (
                properties.get(name, default).encode(errors="surrogateescape") or default.encode()
            )

        self._has_headers = is_true(properties, "parse.headers")
        self._has_key = is_true(properties, "parse.key")
        self._ignores_errors = is_true(properties, "ignore.error")
        self._after_headers = separator("headers.delimiter", "\t")
        self._between_headers = separator("headers.separator", ",")
        self._in_header = separator("headers.key.separator", ":")
        self._after_key = separator("key.separator", "\t")
        self._null = separator("null.marker", "") if "null.marker" in properties else None
        self._is_typed = bool(sys.stdin and sys.stdin.isatty() and sys.stdout.isatty())

    def prompt(self) -> None:
        """Ask a person for the next line."""
        if self._is_typed:
            print(">", end="", flush=True)

    def entry(self, line: Line) -> Entry:
        """Return the record of a line. Raises Error."""
        key, value, headers = None, line.data, []
        if self._has_headers:
            text, value = self._split(line, value, self._after_headers, "headers delimiter")
            for each in () if text in (None, self._null) else text.split(self._between_headers):
                name, data = self._split(line, each, self._in_header, "header key separator")
                shown = (each if name is None else name).decode(errors="replace")
                headers.append((shown, None if name is None or data == self._null else data))
        if self._has_key:
            key, value = self._split(line, value, self._after_key, "key separator")
        self.prompt()
        return Entry(self._or_null(key), self._or_null(value), headers, None, None)

    def _or_null(self, data: bytes | None) -> bytes | None:
        return None if data == self._null else data

    def _split(
        self, line: Line, data: bytes, separator: bytes, name: str
    ) -> tuple[bytes | None, bytes]:
        first, found, rest = data.partition(separator)
        if not found and not self._ignores_errors:
            text = line.data[:200].decode(errors="replace")
            raise Error(f"No {name} found on line number {line.number}: '{text}'")
        return (first, rest) if found else (None, data)
