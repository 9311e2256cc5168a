"""`Table`: a read-only mapping with the last value of each key of a topic.

A background task loads the topic, and then follows it. Whenever its positions stop being valid,
as in a recreated topic, it loads the topic again, and replaces the content in one step.

Source: Pulsar's TableView, and Kafka Streams' GlobalKTable.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from inspect import isawaitable
from itertools import batched
from operator import attrgetter
from typing import Any, Final, Self, overload

from duolog_protocol.errors import ConnectionClosedError, Error, OffsetOutOfRangeError

from ..arguments import ArgumentTypeError, one_name
from ..clock import request_seconds, within
from ..consumer.pure.fetch_positions import deserialized
from ..delivery_errors import copy_of
from ..errors import IllegalOperationError, RecordDecodeError
from ..lifecycle import ClientLifecycle
from ..serializers import WithContext
from ..values import Health
from .range_reader import DEFAULT_TIMEOUT, RangeReader, Records, check_options, ordinary_decoder
from .ranges import Offsets, Ranges

METADATA_MAX_AGE_MS: Final = 5_000
"""Time after which a table notices new partitions by itself."""
_RECORDS_PER_TURN: Final = 5_000
_RETRY_SECONDS: Final = 1
_KEY_OF: Final = attrgetter("key")
_VALUE_OF: Final = attrgetter("value")
_ABSENT: Final[Any] = object()

type _ByKey = dict[Any, Any]
type _Change = tuple[Any, Any, Any]
"""A key, with its old and its new value."""


class Table[K = bytes, V = bytes](Mapping[K, V]):
    """A read-only mapping that follows a compacted topic, and keeps all its keys in memory.

    Use it as `async with Table("topic") as table`, or call `start` and `stop`. A tombstone removes
    its key, and a record without a key is ignored. `connection` has `bootstrap_servers` and the
    other connection settings of `Consumer`, whose deserializers are the same too, but cannot be
    asynchronous.

    - `on_change`: called with the key, the old value and the new one for each change after the
      start. None stands for a missing value. It may be an `async def`.

    If a deserializer or `on_change` raises, the table has failed, and each use raises that error.
    During an outage, and after `stop`, it keeps its last content.
    """

    def __init__(
        self,
        topic: str,
        *,
        key_deserializer: Callable[[bytes], K] | WithContext[K] | None = None,
        value_deserializer: Callable[[bytes], V] | WithContext[V] | None = None,
        on_deserializer_error: Callable[[RecordDecodeError], None] | None = None,
        on_change: Callable[[K, V | None, V | None], object] | None = None,
        **connection: Any,
    ) -> None:
        check_options("Table", connection)
        if on_change is not None and not callable(on_change):
            raise ArgumentTypeError(f"on_change must be a function, got {on_change!r}")
        self._topic = one_name("topic", topic)
        self._decoder = ordinary_decoder(
            key_deserializer, value_deserializer, on_deserializer_error
        )
        self._key_decoder = ordinary_decoder(key_deserializer, None, lambda _error: None)
        self._has_byte_keys = key_deserializer is None
        self._on_change = on_change
        self._run: Callable[..., Awaitable[Any]] = _called
        """Calls a function that uses the deserializers. The blocking form does so in a thread."""
        self._connection = {"metadata_max_age_ms": METADATA_MAX_AGE_MS, **connection}
        self._reader = RangeReader(self._connection)
        self._life = ClientLifecycle("table")
        self._rows: dict[K, V] = {}
        self._topic_id = ""
        """That of the topic from which the rows come; empty until they are loaded."""
        self._positions: Offsets = {}
        """The rows have all records before these offsets."""
        self._advanced = asyncio.Event()
        self._following: asyncio.Task[None] | None = None
        self._failure: Exception | None = None
        self._reload_reason = ""

    # ---- the lifecycle -------------------------------------------------------------------------

    async def start(self, timeout: float | None = None) -> None:
        """Load the topic, and begin to follow it. A call that has failed can be repeated.

        Raises the errors of `read`. `timeout` is the maximum time without progress, in seconds.
        """
        self._life.on_start()
        try:
            await self._reader.consumer.start(timeout)
            await self._load(timeout or DEFAULT_TIMEOUT)
        except BaseException:
            await self._reader.consumer.stop()
            self._reader = RangeReader(self._connection)
            self._life.on_start_failed()
            raise
        self._following = asyncio.create_task(self._follow(), name="table: follow")

    async def stop(self) -> None:
        """Stop following the topic, and close the connections. Idempotent."""
        self._life.on_stop()
        self._advanced.set()
        await self._reader.consumer.stop()
        if self._following is not None and self._following is not asyncio.current_task():
            self._following.cancel()
            await asyncio.wait([self._following])
        self._life.on_stopped()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.stop()

    def health(self) -> Health:
        """Return the state of this table, without a request. A degraded one may be out of date."""
        if self._failure is not None and self._life.is_running:
            return Health("failed", (repr(self._failure),))
        health = self._reader.consumer.health()
        if self._reload_reason and health.state != "stopped":
            return Health("degraded", (self._reload_reason, *health.problems))
        return health

    async def catch_up(self, timeout: float | None = None) -> None:
        """Wait until the table has every record that was acknowledged before this call.

        Raises RequestTimeoutError after `timeout` seconds (default: 90), with the names of the
        open transactions that are in the way.
        """
        reader = self._reader
        limit = DEFAULT_TIMEOUT if timeout is None else request_seconds(timeout)
        self._check_running()
        if asyncio.current_task() is self._following:
            raise IllegalOperationError("`catch_up` in `on_change` would wait for itself")

        late = f"the end of {self._topic!r} was not found within {limit} s"
        async with within(limit, late) as time_limit:
            topic_id, partitions = await reader.look_up(self._topic)
            ends = await reader.ends(partitions)

        with suppress(TimeoutError):
            async with asyncio.timeout_at(time_limit.when()):
                self._check_running()
                while self._topic_id != topic_id or self._behind(ends):
                    self._advanced.clear()
                    await self._advanced.wait()
                    self._check_running()
                return
        raise await reader.late_error(self._behind(ends) or ends, limit)

    def _behind(self, ends: Offsets) -> Offsets:
        return {tp: end for tp, end in ends.items() if self._positions.get(tp, 0) < end}

    def _check_running(self) -> None:
        self._life.check()
        self._content()

    # ---- the mapping ---------------------------------------------------------------------------

    def _content(self) -> dict[K, V]:
        if self._failure is not None:
            raise copy_of(self._failure).with_traceback(None)
        if self._following is None:
            raise ConnectionClosedError("the table is not loaded: await `start` first")
        return self._rows

    def __getitem__(self, key: K) -> V:
        value: V = self.get(key, _ABSENT)
        if value is _ABSENT:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: object = None) -> object:
        """Return the value of a key, or `default`."""
        if self._has_byte_keys and isinstance(key, str):
            raise ArgumentTypeError(
                f"the keys of this table are bytes, not {key!r}: set key_deserializer=bytes.decode"
            )
        return self._content().get(key, default)

    def __contains__(self, key: Any) -> bool:
        return self.get(key, _ABSENT) is not _ABSENT

    def __len__(self) -> int:
        return len(self._content())

    def __iter__(self) -> Iterator[K]:
        return iter(list(self._content()))

    def keys(self) -> KeysView[K]:
        """Return the present keys. Later changes don't affect them, nor `values` or `items`."""
        return self._content().copy().keys()

    def values(self) -> ValuesView[V]:
        """Return the present values."""
        return self._content().copy().values()

    def items(self) -> ItemsView[K, V]:
        """Return the present keys with their values."""
        return self._content().copy().items()

    # ---- the background ------------------------------------------------------------------------

    async def _follow(self) -> None:
        try:
            while True:
                try:
                    await self._apply_new_records()
                except OffsetOutOfRangeError as error:  # tombstones may be among the missed records
                    await self._load_again(error)
        except Exception as error:
            if self._life.is_running:
                self._failure = error
                self._reader.cluster.problems.log(logging.ERROR, "the table has failed", error)
        finally:
            self._advanced.set()

    async def _apply_new_records(self) -> None:
        reader = self._reader
        reader.start_at(self._positions)
        while True:
            batches = await reader.take()
            known = reader.cluster.metadata.topics.get(self._topic)
            expected = self._topic_id, len(self._positions)
            if known and known.topic_id and (known.topic_id, len(known.partitions)) != expected:
                raise OffsetOutOfRangeError("the topic was created again, or has grown")

            positions = reader.positions()
            for records in batches.values():
                await self._report(await self._run(self._apply, self._rows, records))
            self._positions = positions
            self._advanced.set()
            if not batches:
                await reader.wait(_RETRY_SECONDS)

    async def _load_again(self, reason: Error) -> None:
        """Keep the old rows until the new ones are complete."""
        old = self._rows
        while self._rows is old:
            self._reload_reason = f"topic {self._topic!r} is loaded again: {reason}"
            try:
                await self._load(DEFAULT_TIMEOUT)
            except Error as error:
                if not (error.retriable or isinstance(error, OffsetOutOfRangeError)):
                    raise
                reason = error
                await asyncio.sleep(_RETRY_SECONDS)
        self._reload_reason = ""

        if self._on_change is not None:
            for keys in batched(old.keys() | self._rows.keys(), _RECORDS_PER_TURN, strict=False):
                changes = [(key, old.get(key), self._rows.get(key)) for key in keys]
                await self._report([change for change in changes if change[1] != change[2]])
                await asyncio.sleep(0)

    async def _load(self, timeout: float) -> None:
        reader = self._reader
        topic_id, partitions = await reader.look_up(self._topic)
        ranges = await reader.ranges(partitions)
        rows = await self._stored_rows(ranges, timeout) if self._decoder.finish is None else None
        if rows is None:
            rows = await self._rows_of_records(ranges, timeout)
        await reader.confirm(self._topic, topic_id)
        self._rows, self._topic_id = rows, topic_id
        self._positions = {tp: offsets.stop for tp, offsets in ranges.items()}

    async def _latest(self, ranges: Ranges, timeout: float, *, only_values: bool) -> list[_ByKey]:
        """Return the last record or value of each key, for each partition."""
        latest: dict[int, _ByKey] = {tp.partition: {} for tp in ranges}
        async for records in self._reader.read(ranges, timeout):
            kept = map(_VALUE_OF, records) if only_values else records
            by_key = latest[records[0].partition]
            by_key.update(zip(map(_KEY_OF, records), kept, strict=True))
            by_key.pop(None, None)
        return list(latest.values())

    async def _stored_rows(self, ranges: Ranges, timeout: float) -> _ByKey | None:
        """Load bytes without keeping their records. Returns None if a key is in two partitions."""
        partitions = await self._latest(ranges, timeout, only_values=True)
        key_count = sum(map(len, partitions))
        rows: _ByKey = {}
        deleted = []
        while partitions:
            by_key = partitions.pop()
            rows |= by_key
            deleted += [key for key, value in by_key.items() if value is None]
            await asyncio.sleep(0)

        if len(rows) < key_count:
            return None
        for key in deleted:
            del rows[key]
        return rows

    async def _rows_of_records(self, ranges: Ranges, timeout: float) -> dict[K, V]:
        # A topic that has grown has some keys in two partitions, and only times tell their order.
        partitions = await self._latest(ranges, timeout, only_values=False)
        merged: _ByKey = {}
        while partitions:
            by_key = partitions.pop()
            for key in merged.keys() & by_key.keys():
                by_key[key] = max(merged[key], by_key[key], key=attrgetter("timestamp"))
            merged |= by_key
            await asyncio.sleep(0)

        rows: dict[K, V] = {}
        for chunk in batched(merged.values(), _RECORDS_PER_TURN, strict=False):
            await self._run(self._apply, rows, chunk)
            await asyncio.sleep(0)
        return rows

    def _apply(self, rows: dict[K, V], records: Records) -> list[_Change]:
        changes = []
        for stored in records:
            if stored.key is None:
                continue
            # A skipped value removes its key, because compaction will remove the older values.
            whole = deserialized(stored, self._decoder)
            record = whole or deserialized(stored, self._key_decoder)
            if record is None:
                continue
            old = rows.get(record.key, _ABSENT)
            if whole and stored.value is not None:
                rows[record.key] = record.value
                changes.append((record.key, None if old is _ABSENT else old, record.value))
            elif old is not _ABSENT:
                del rows[record.key]
                changes.append((record.key, old, None))
        return changes

    async def _report(self, changes: list[_Change]) -> None:
        if self._on_change is not None:
            for change in changes:
                if isawaitable(result := self._on_change(*change)):
                    await result


async def _called(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)
