"""Stores the records that `Consumer.run` cannot handle in a dead-letter topic."""

from collections.abc import Container, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ..errors import ConfigError, Error, MessageTooLargeError
from ..producer.producer import Producer
from ..values import ConsumerRecord

MAX_ERROR_CHARS: Final = 1_000
MAX_RECORD_BYTES: Final = 100 * 1024 * 1024
"""The producer's limit, which is so high that the topic's `max.message.bytes` decides."""


class DeadLetters:
    """A dead-letter topic with its producer."""

    def __init__(self, topic: str, group_id: str | None, connection: Mapping[str, Any]) -> None:
        self.topic = topic
        self._group_id = group_id
        self._create = partial(
            Producer,
            max_request_size=MAX_RECORD_BYTES,
            buffer_memory=MAX_RECORD_BYTES,
            delivery_timeout_ms=connection["request_timeout_ms"] + 90_000,
            **connection,
        )
        self.producer = self._create()

    async def start(self, source_topics: Container[str]) -> None:
        """Connect, and find or create the topic, so that a wrong name fails before any record."""
        self._check_not_among(source_topics)
        await self.producer.start()
        await self.producer.partitions_for(self.topic)

    async def stop(self) -> None:
        """Disconnect at once. An unacknowledged record is unfinished, and comes again."""
        with suppress(Error):
            await self.producer.stop(0)

    async def store(self, record: ConsumerRecord[bytes, bytes], error: Exception) -> None:
        """Return when all in-sync replicas have the record, with its origin and its error."""
        self._check_not_among([record.topic])  # a pattern may have matched it meanwhile
        facts = {x: getattr(record, x) for x in ("topic", "partition", "offset", "timestamp")}
        facts["group"] = self._group_id or ""
        facts["error"] = f"{type(error).__name__}: {error}"[:MAX_ERROR_CHARS]
        added = [(f"dead_letter.{x}", str(facts[x]).encode(errors="replace")) for x in facts]
        # Of the headers of earlier failures, only those of the first one stay.
        ours, seen = dict(added), set()
        kept = []
        for name, value in record.headers:
            if name not in ours or name not in seen:
                kept.append((name, value))
            seen.add(name)
        letter = self.topic, record.value, record.key, None, None, [*kept, *added]
        try:
            await self.producer.send_and_wait(*letter)
        except MessageTooLargeError:  # the record's own topic may have it compressed
            if not (await self._fits("gzip", letter) or await self._fits("zstd", letter)):
                raise

    async def _fits(self, codec: str, letter: tuple[Any, ...]) -> bool:
        await (producer := self._create(compression_type=codec)).start()
        try:
            return bool(await producer.send_and_wait(*letter))
        except MessageTooLargeError:
            return False
        finally:
            with suppress(Error):
                await producer.stop(0)

    def _check_not_among(self, topics: Container[str]) -> None:
        if self.topic in topics:
            rule = "must be a topic that this consumer does not read"
            raise ConfigError("dead_letter_topic", self.topic, rule)
