"""`Processor`: handles each record exactly once, with the state of its partition.

This module has the public methods, and replaces the clients after an error that they can't survive.
`session` has the loop's steps, `handling` calls the handler, and `changelog` restores the state.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any, Final, Self

from duolog_protocol.errors import (
    ConfigError,
    Error,
    InvalidProducerIdMappingError,
    InvalidTxnStateError,
    ProducerFencedError,
    UnknownTopicOrPartitionError,
)

from ..admin.admin import Admin
from ..arguments import Names, names, one_name
from ..brokers.client_core import CONNECTION_OPTIONS
from ..brokers.problems import LOG
from ..brokers.settings import random_source
from ..consumer.consumer import Consumer
from ..consumer.handler_calls import check_handler
from ..errors import IllegalOperationError, RecordDecodeError
from ..lifecycle import ClientLifecycle
from ..producer.producer import Serializer
from ..reading.range_reader import RangeReader, check_options, ordinary_decoder
from ..serializers import WithContext
from ..values import ConsumerRecord, Health
from .changelog import Changelog
from .handling import Handling, OutputProducer, SendFunction
from .session import ProcessorSession
from .state import State

_CONSUMER_DEFAULTS: Final[dict[str, Any]] = {
    "heartbeat_interval_ms": 1_000,
    "metadata_max_age_ms": 10_000,
}
_CONSUMER_OPTIONS: Final = (
    "auto_offset_reset",
    "heartbeat_interval_ms",
    "max_poll_interval_ms",
    "session_timeout_ms",
)
_PRODUCER_OPTIONS: Final = ("compression_type", "max_request_size", "partitioner")
_BATCH_BYTES: Final = 256 * 1024
_RETRY_SECONDS: Final = 1
_ENDS_PRODUCER: Final = (ProducerFencedError, InvalidProducerIdMappingError, InvalidTxnStateError)


class Processor[K = bytes, V = bytes]:
    """Handles each record of its topics exactly once, with state that survives crashes.

    Use it as `async with Processor("topic", group_id=...) as processor`, and call `run`. The
    members of a group share the partitions. Their state is in memory, and in the compacted topic
    GROUP-changelog, which `start` creates. All topics need the same number of partitions. Settings:

    - `key_deserializer`, `value_deserializer`, `on_deserializer_error`: as for `Consumer`.
    - `key_serializer`, `value_serializer`: as for `Producer`, for the records that a handler sends.
      None of these functions can be asynchronous.
    - `transaction_timeout_ms`: maximum time for which the transaction of a crashed member holds up
      its partitions. The handlers run before their transaction, so their time does not count.
    - `settings`: `bootstrap_servers` and the other connection settings; `auto_offset_reset`,
      `session_timeout_ms`, `heartbeat_interval_ms` and `max_poll_interval_ms` of `Consumer`; and
      `compression_type`, `max_request_size` and `partitioner` of `Producer`.
    """

    def __init__(
        self,
        *topics: Names,
        group_id: str,
        key_deserializer: Callable[[bytes], K] | WithContext[K] | None = None,
        value_deserializer: Callable[[bytes], V] | WithContext[V] | None = None,
        on_deserializer_error: Callable[[RecordDecodeError], None] | None = None,
        key_serializer: Serializer[Any] | None = None,
        value_serializer: Serializer[Any] | None = None,
        transaction_timeout_ms: int = 10_000,
        **settings: Any,
    ) -> None:
        def among(*options: str) -> dict[str, Any]:
            return {name: settings[name] for name in options if name in settings}

        check_options("Processor", settings, (*_CONSUMER_OPTIONS, *_PRODUCER_OPTIONS))
        inputs = tuple(dict.fromkeys(name for given in topics for name in names("topics", given)))
        if not inputs:
            raise ConfigError("topics", topics, "must name at least one topic")
        if not one_name("group_id", group_id):
            raise ConfigError("group_id", group_id, "must not be empty")
        self._decoder = ordinary_decoder(
            key_deserializer, value_deserializer, on_deserializer_error
        )
        self._changelog = Changelog(group_id, inputs)
        self._group_id = group_id
        self._connection = among(*CONNECTION_OPTIONS)

        # The assignor "range" gives a member the same partition numbers of all topics.
        self._new_consumer = partial(
            Consumer[Any, Any],
            inputs,
            group_id=group_id,
            enable_auto_commit=False,
            partition_assignment_strategy="range",
            **_CONSUMER_DEFAULTS | self._connection | among(*_CONSUMER_OPTIONS),
        )
        self._new_producer = partial(
            OutputProducer,
            transaction_timeout_ms=transaction_timeout_ms,
            batch_size=_BATCH_BYTES,
            key_serializer=key_serializer,
            value_serializer=value_serializer,
            **self._connection | among(*_PRODUCER_OPTIONS),
        )
        self._new_producer(transactional_id=group_id)  # checks the settings
        self._clock = self._new_consumer()._core.clock

        self._life = ClientLifecycle("processor")
        self._session: ProcessorSession | None = None
        self._handling: Handling | None = None
        self._running: asyncio.Task[Any] | None = None
        self._ended = asyncio.Event()
        self._waiting: asyncio.Timeout | None = None
        """Ends the present wait of `run`, if `stop` may interrupt that."""
        self._problem = ""

    async def start(self) -> None:
        """Create or check the changelog. `run` joins the group.

        Raises ConfigError if the changelog doesn't suit the topics, or is missing although the
        group has offsets, and UnknownTopicOrPartitionError for a missing topic.
        """
        self._life.on_start()
        try:
            async with Admin(**self._connection) as admin, RangeReader(self._connection) as reader:
                await self._changelog.prepare(admin, reader)
        except BaseException:
            self._life.on_start_failed()
            raise

    async def stop(self) -> None:
        """End `run` after it has committed the handled records. In a handler, this doesn't wait."""
        self._life.on_stop()
        if self._handling is not None:
            self._handling.is_ending = True
        if self._waiting is not None and not self._waiting.expired():
            self._waiting.reschedule(0)
        if self._running not in (None, asyncio.current_task()):
            await self._ended.wait()
        self._life.on_stopped()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.stop()

    def health(self) -> Health:
        """Return the state of this processor, without a request."""
        if not self._life.is_running:
            return Health("stopped")
        problems = [self._problem] if self._problem else []
        if self._session is not None:
            problems += self._session.consumer.health().problems
            problems += self._session.producer.health().problems
        return Health("degraded" if problems else "healthy", tuple(problems))

    async def run(
        self, handler: Callable[[ConsumerRecord[K, V], State, SendFunction], object]
    ) -> None:
        """Call `handler(record, state, send)` for one record after the other, until `stop`.

        The offsets, the changes of the `State` and the records of `send` are committed together.
        After an abort or a crash, the handler gets the same records again, with the earlier state.
        An ordinary function runs in a thread.

        Outages are retried without a limit. If the handler or a deserializer raises, this call
        commits the records before that one, and raises the exception.
        """
        check_handler(handler)
        if self._life.is_stopping:
            return
        self._life.check()
        if self._running is not None:
            raise IllegalOperationError("this processor is in `run` already: start another one")

        # Each new producer has the same id, and so ends the transaction of the one before.
        unique = random_source(self._connection.get("rng")).getrandbits(64)
        transactional_id = f"{self._group_id}-{unique:016x}"
        self._handling = handling = Handling(handler, self._decoder, self._clock)
        self._running = asyncio.current_task()
        self._ended.clear()
        failure = None
        try:
            while failure is None and self._life.is_running:
                try:
                    failure = await self._run_session(transactional_id, handling)
                except Error as error:
                    await self._pause_after(error)
        finally:
            handling.is_ending = True
            self._changelog.keep_only(())  # a cancelled thread may still change its state
            self._running = None
            self._ended.set()
        if failure is not None:
            raise failure

    async def _run_session(self, transactional_id: str, handling: Handling) -> Exception | None:
        consumer = self._new_consumer()
        producer = self._new_producer(transactional_id=transactional_id)
        reader = RangeReader(self._connection)
        self._session = session = ProcessorSession(consumer, producer, reader, self._changelog)
        failure = None
        async with AsyncExitStack() as clients:
            async with self._until_stopped():
                await clients.enter_async_context(reader)
                await clients.enter_async_context(producer)
                await clients.enter_async_context(consumer)

            while failure is None and self._life.is_running:
                batches = {}
                async with self._until_stopped():
                    batches = await session.take()
                if batches and self._life.is_running:
                    failure = await session.process(batches, handling)
                self._problem = ""
        return failure

    async def _pause_after(self, error: Error) -> None:
        """Wait for the next session. Raises the error if that would fail too."""
        is_passing = error.retriable or isinstance(error, _ENDS_PRODUCER)
        if not is_passing or isinstance(error, UnknownTopicOrPartitionError):
            raise error
        self._problem = f"the processor of group {self._group_id!r} starts over: {error}"
        LOG.warning("%s", self._problem)
        async with self._until_stopped():
            await asyncio.sleep(_RETRY_SECONDS)

    @asynccontextmanager
    async def _until_stopped(self) -> AsyncIterator[None]:
        """Let `stop` end the block."""
        limit = asyncio.timeout(None if self._life.is_running else 0)
        try:
            async with limit as self._waiting:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            self._waiting = None
