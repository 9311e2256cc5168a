"""`read`: yields the records of a range, and ends."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final

from duolog_protocol.errors import OffsetOutOfRangeError, UnknownTopicOrPartitionError
from duolog_protocol.types import TopicPartition

from ..arguments import ArgumentTypeError, one_name, one_partition, time_ms
from ..brokers.settings import at_least
from ..consumer.pure.fetch_positions import deserialized
from ..errors import RecordDecodeError
from ..serializers import WithContext
from ..values import ConsumerRecord
from .range_reader import DEFAULT_TIMEOUT, RangeReader, Records, check_options, ordinary_decoder
from .ranges import ALL_TIMES, Ranges, TimeRange, newest

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_SPAN_FACTOR: Final = 4
"""Growth of the offsets that `last` examines, while they hold too few records."""


def read[K = bytes, V = bytes](
    topic: str | TopicPartition,
    *,
    since: datetime | float | None = None,
    until: datetime | float | None = None,
    last: int | None = None,
    timeout: float | None = DEFAULT_TIMEOUT,
    key_deserializer: Callable[[bytes], K] | WithContext[K] | None = None,
    value_deserializer: Callable[[bytes], V] | WithContext[V] | None = None,
    on_deserializer_error: Callable[[RecordDecodeError], None] | None = None,
    **connection: Any,
) -> AsyncGenerator[ConsumerRecord[K, V]]:
    """Yield the committed records that a topic or a partition has when the loop begins.

    Each partition keeps its order, except with `last`. `connection` has `bootstrap_servers` and the
    other connection settings of `Consumer`, and its deserializers, which cannot be asynchronous.

    - `since`, `until`: select the records with a timestamp from `since` to before `until`. Each is
      a datetime with a time zone, or ms since 1970.
    - `last`: take this many from the end of each partition, and yield as many newest ones, by time.
    - `timeout`: maximum time without progress, in seconds, as behind an open transaction.

    The loop never ends with a part of the range. It raises RequestTimeoutError instead, which names
    the open transactions, or OffsetOutOfRangeError if records are deleted before it gets to them.
    """
    functions = key_deserializer, value_deserializer, on_deserializer_error
    return RangeRead(topic, since, until, last, timeout, functions, connection).records()


class RangeRead:
    """The checked arguments of one `read`, and its work."""

    def __init__(
        self,
        topic: str | TopicPartition,
        since: object,
        until: object,
        last: int | None,
        timeout: float | None,
        functions: tuple[Any, Any, Any],
        connection: dict[str, Any],
    ) -> None:
        check_options("read", connection)
        self._partition = one_partition(topic) if isinstance(topic, tuple) else None
        self._topic = one_name("topic", self._partition.topic if self._partition else topic)
        since_ms, until_ms = _time_ms("since", since), _time_ms("until", until)
        if since_ms is not None and until_ms is not None and since_ms > until_ms:
            raise ValueError(f"until is {until}, which is before since, {since}")
        self._times = TimeRange(since_ms, until_ms)
        self._last = None if last is None else at_least("last", last, 0)
        seconds = DEFAULT_TIMEOUT if timeout is None else timeout
        self._timeout = at_least("timeout", seconds * 1000, 1) / 1000
        self._decoder = ordinary_decoder(*functions)
        self._reader = RangeReader(connection)

    async def records(self) -> AsyncGenerator[Any]:
        """Do the work of `read`."""
        async with aclosing(self.stored()) as lists:
            async for records in lists:
                for record in self.deserialized(records):
                    yield record

    def deserialized(self, records: Records) -> Iterator[Any]:
        """Apply the deserializers, each time that the program asks for a record."""
        decoder = self._decoder
        if decoder.finish is None:
            return iter(records)
        return filter(None, (deserialized(record, decoder) for record in records))

    async def stored(self) -> AsyncGenerator[Records]:
        """Yield the selected records in lists, with their stored bytes."""
        async with self._reader as reader:
            topic_id, partitions = await reader.look_up(self._topic)
            if self._partition is not None:
                if self._partition not in partitions:
                    raise UnknownTopicOrPartitionError(
                        f"topic {self._topic!r} has no partition {self._partition.partition}"
                    )
                partitions = [self._partition]
            ranges = await reader.ranges(partitions, self._times.since_ms)

            try:
                if self._last is None:
                    async with aclosing(self._selected(ranges)) as lists:
                        async for records in lists:
                            yield records
                else:
                    yield await self._newest(ranges, self._last)
                await reader.confirm(self._topic, topic_id)
            except OffsetOutOfRangeError as cause:
                text = f"records of {self._topic!r} were deleted during the read: repeat it"
                raise OffsetOutOfRangeError(text) from cause

    async def _selected(self, ranges: Ranges) -> AsyncGenerator[Records]:
        includes = self._times.includes
        async with aclosing(self._reader.read(ranges, self._timeout)) as lists:
            async for records in lists:
                if self._times == ALL_TIMES:
                    yield records
                elif selected := [record for record in records if includes(record.timestamp)]:
                    yield selected

    async def _newest(self, ranges: Ranges, count: int) -> Records:
        """Go back from the ends in growing steps, because an offset need not have a record."""
        tails: dict[int, Records] = {tp.partition: [] for tp in ranges}
        span = count
        while ranges:
            steps = {tp: offsets[-span:] for tp, offsets in ranges.items() if count}
            earlier = {tp.partition: deque[Any](maxlen=count) for tp in steps}
            async for records in self._selected(steps):
                earlier[records[0].partition].extend(records)
            for number, found in earlier.items():
                tails[number] = [*found, *tails[number]][-count:]

            rest = {tp: range(ranges[tp].start, step.start) for tp, step in steps.items()}
            ranges = {tp: rest[tp] for tp in rest if rest[tp] and len(tails[tp.partition]) < count}
            span *= _SPAN_FACTOR
        return newest(tails.values(), count)


def _time_ms(name: str, given: object) -> int | None:
    if given is None:
        return None
    if isinstance(given, datetime) and given.utcoffset() is not None:
        # Rounding up keeps both comparisons exact for timestamps in whole ms.
        return max(-((_EPOCH - given) // timedelta(milliseconds=1)), 0)
    if isinstance(given, date):
        raise ValueError(
            f"{name} must be a datetime with a time zone, got {given!r}: add tzinfo=UTC, or call "
            ".astimezone() for local time"
        )
    if isinstance(given, str | timedelta):
        raise ArgumentTypeError(
            f"{name} must be a datetime, such as datetime.now(UTC) - timedelta(hours=1), or ms "
            f"since 1970, got {given!r}"
        )
    return max(time_ms(name, given), 0)
