"""Calls a stateful handler for a list of records, and collects what it sends.

Nothing reaches a broker before the handlers have returned. So a transaction stays short however
slow they are, and one that raises leaves nothing to take back but the state in memory.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from inspect import isawaitable
from typing import Any, Final, NamedTuple, Protocol

from ..arguments import ArgumentTypeError, Headers
from ..clock import Clock
from ..consumer.pure.fetch_positions import Decoder, deserialized
from ..errors import IllegalOperationError
from ..producer.batcher import as_bytes
from ..producer.producer import Producer, RecordFuture
from ..producer.record_headers import header_pairs
from ..serializers import discard, is_async
from .state import PartitionStore

YIELD_MS: Final = 10
"""Time for which handlers run without a turn of the event loop."""
MAX_HANDLING_MS: Final = 1_000
"""Time after which the remaining records are left to the next transaction."""


type _Outgoing = tuple[str, Any, Any, int | None, float | None, Any]
"""The topic, serialized value and key, partition, timestamp and headers of a record."""


class SendFunction(Protocol):
    """The third argument of a stateful handler."""

    def __call__(
        self,
        topic: str,
        value: Any = None,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: float | None = None,
        headers: Headers | None = None,
    ) -> Awaitable[None]:
        """Add a record to the transaction, as `Producer.send` does. Awaiting this is optional."""


class _Accepted:
    def __await__(self) -> Generator[None]:
        yield from ()


_ACCEPTED: Final = _Accepted()


class OutputProducer(Producer[Any, Any]):
    """A producer that serializes a record at once, and sends it in a later transaction."""

    def serialized(
        self, topic: str, value: Any, key: Any, headers: Headers | None
    ) -> tuple[Any, Any, Any]:
        """Return the value, the key and the headers in forms that the handler can't change."""
        if self._has_serializer:
            value, key, headers = self._serialized(topic, value, key, headers)
            if hasattr(value, "__await__") or hasattr(key, "__await__"):
                discard(value, key)
                raise ArgumentTypeError(
                    "a Processor cannot await a serializer: use an ordinary one"
                )
        of_key, of_value = self._serializers
        if type(value) is not bytes:
            value = as_bytes("value", value, of_value)
        if type(key) is not bytes:
            key = as_bytes("key", key, of_key)
        return value, key, header_pairs(headers) if headers else ()

    async def send_all(self, records: list[_Outgoing]) -> RecordFuture:
        """Send serialized records, and return the future of the last one."""
        try_append = self._appender.try_append
        for record in records:
            future: RecordFuture = try_append(*record) or await self._send(*record, None)
        return future


class Handled(NamedTuple):
    """The result of the handlers for the first records of a list."""

    record_count: int
    output: list[Any]
    failure: Exception | None
    """The exception for the record after those."""


class Handling:
    """The handler of one `run`."""

    def __init__(self, handler: Callable[..., Any], decoder: Decoder, clock: Clock) -> None:
        self._handler = handler
        self._decoder = decoder
        self._now_ms = clock.now_ms
        self._is_async = is_async(handler)
        self.is_ending = False
        """No further record may start."""

    async def handle(
        self, records: list[Any], stores: dict[int, PartitionStore], producer: OutputProducer
    ) -> Handled:
        """Handle the first records. The state then reflects those that the result counts."""
        failure = None
        while True:
            calls = self._call_all(records, stores, producer)
            handled = await (calls if self._is_async else asyncio.to_thread(_result_of, calls))
            if handled.failure is None:
                is_complete = handled.record_count == len(records)
                return handled._replace(failure=failure if is_complete else None)

            # The handler may have changed values in place, so only the committed state is clean.
            for store in stores.values():
                store.roll_back()
            failure = handled.failure
            records = records[: handled.record_count]

    async def _call_all(
        self, records: list[Any], stores: dict[int, PartitionStore], producer: OutputProducer
    ) -> Handled:
        output: list[Any] = []
        is_open = True

        def send(
            topic: str,
            value: Any = None,
            key: Any = None,
            partition: int | None = None,
            timestamp_ms: float | None = None,
            headers: Headers | None = None,
        ) -> Awaitable[None]:
            if not is_open:
                raise IllegalOperationError("`send` works only until its handler has returned")
            value, key, pairs = producer.serialized(topic, value, key, headers)
            output.append((topic, value, key, partition, timestamp_ms, pairs))
            return _ACCEPTED

        handler, decoder, now_ms = self._handler, self._decoder, self._now_ms
        began_ms = yielded_ms = now_ms()
        count = 0
        try:
            for stored in records:
                record = stored if decoder.finish is None else deserialized(stored, decoder)
                if record is not None:
                    result = handler(record, stores[stored.partition].state, send)
                    if self._is_async:
                        await result
                    elif result is not _ACCEPTED and isawaitable(result):
                        discard(result)
                        raise ArgumentTypeError("a handler that awaits must be an `async def`")
                count += 1

                if self.is_ending:
                    break
                if now_ms() - yielded_ms >= YIELD_MS:
                    if self._is_async:
                        await asyncio.sleep(0)
                    yielded_ms = now_ms()
                    if yielded_ms - began_ms >= MAX_HANDLING_MS:
                        break
        except Exception as error:
            with suppress(AttributeError):  # of a frozen dataclass
                place = f"offset {stored.offset} of {stored.topic}-{stored.partition}"
                error.add_note(f"the record at {place} is not finished")
            return Handled(count, [], error)
        finally:
            is_open = False
        return Handled(count, output, None)


def _result_of(calls: Coroutine[Any, Any, Handled]) -> Handled:
    """Run `_call_all` for an ordinary handler, for which it never waits."""
    try:
        calls.send(None)
    except StopIteration as end:
        handled: Handled = end.value
        return handled
    raise AssertionError("an ordinary handler has suspended its thread")
