"""Everything that the blocking classes need of the asyncio classes beyond their public methods.

No other module of this folder reads a private attribute of an asyncio client; a test checks that.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Protocol

from ..arguments import ArgumentTypeError
from ..brokers.problems import LOG
from ..producer.batcher import NewRecord
from ..serializers import discard
from .exit_status import fail_at_exit

if TYPE_CHECKING:
    from ..arguments import Headers
    from ..consumer.commits import Commits
    from ..consumer.consumer import Consumer
    from ..consumer.readers import Reader
    from ..consumer.record_taker import Call
    from ..core.accumulator import TopicQueues
    from ..core.producer_batch import Header
    from ..producer.producer import Producer, RecordFuture

Outgoing = tuple[str, Any, Any, int | None, float | None, tuple["Header", ...]]
"""The topic, serialized value and key, partition, timestamp and headers of a record."""


class AsyncClient(Protocol):
    """The attributes and methods that all asyncio clients have."""

    def start(self, timeout: float | None = None, /) -> Awaitable[None]: ...
    def __aexit__(self, kind: Any, error: Any, trace: Any, /) -> Awaitable[None]: ...


class ClientAccess:
    """A client without handlers and callbacks, as its `Lifecycle` sees it."""

    is_consumer = False

    def __init__(self, client: AsyncClient) -> None:
        self.client = client

    def is_in_run(self) -> bool:
        """Return whether a call of `run` has not ended yet."""
        return False

    def on_exit(self) -> None:
        """Record that the process ends."""

    async def stop_at_exit(self) -> None:
        """Stop the client as after an exception. No caller is left who could get an error."""
        await self.client.__aexit__(SystemExit, None, None)

    def on_stop_interrupted(self) -> None:
        """Record that Ctrl-C or another signal has interrupted the wait for the stop."""

    def flush_limit_ms(self) -> int:
        """Return how long a stop may flush for the records of callbacks; 0 if it must not."""
        return 0

    async def flush(self) -> None:
        """Wait for the results of all records so far."""

    def has_records(self) -> bool:
        """Return whether some records have no result."""
        return False


class ConsumerAccess(ClientAccess):
    """The parts of a `Consumer`."""

    is_consumer = True

    def __init__(self, consumer: Consumer[Any, Any]) -> None:
        super().__init__(consumer)
        self._consumer = consumer
        self.source = consumer._source
        self.taker = consumer._taker

    def is_in_run(self) -> bool:
        return self._consumer._runner is not None

    def on_exit(self) -> None:
        if self._consumer._runner is not None:
            self._consumer._runner.is_exiting = True

    def on_stop_interrupted(self) -> None:
        if self.source.hand_over.calls is not None:
            self.source.hand_over.calls.abandon(also_at_exit=True)

    def has_uncommitted_records(self) -> bool:
        """Return whether records in progress have held back an automatic commit."""
        is_committing = self._consumer._enable_auto_commit and self._consumer._group_id is not None
        return is_committing and bool(self.taker.in_progress())

    def limit(self, max_records: int | None) -> int:
        """Return the maximum number of records for one `getmany`. Raises ValueError."""
        return self._consumer._limit(max_records)

    async def stop(self, reader: Reader, is_normal: bool) -> None:
        """Do the work of `stop` for a reader. `is_normal` finishes its records."""
        await self._consumer._stop(reader, is_normal)

    async def commit(self, call: Call, offsets: Any, timeout: float | None) -> None:
        """Do the work of `commit` for a reader."""
        await self._consumer._commit(call, offsets, timeout)

    def transaction_commits(self) -> Commits:
        """Return the offsets for a producer's transaction."""
        return self._consumer._transaction_commits()


class ProducerAccess(ClientAccess):
    """The parts of a `Producer`."""

    def __init__(self, producer: Producer) -> None:
        super().__init__(producer)
        self._producer = producer
        self.appender = producer._appender
        self.unseen = producer._unseen
        self.partitioner = producer._partitioner
        self.serializers = producer._serializers
        self.has_serializer = producer._has_serializer
        self.max_block_seconds = producer._max_block_ms / 1000

    def flush_limit_ms(self) -> int:
        if self._producer._transactions is not None:
            return 0  # the stop aborts the records of an open transaction
        return self._producer._accumulator_settings.delivery_timeout_ms

    async def flush(self) -> None:
        await self.deliver(None)

    async def deliver(self, timeout: float | None) -> None:
        """Do the work of `flush`, without raising the failures of records."""
        await self._producer._flush(timeout)

    async def stop(self, timeout: float | None) -> None:
        """Do the work of `stop`, without raising the failures of records."""
        await self._producer._stop(timeout)

    async def stop_at_exit(self) -> None:
        try:
            await self.stop(None)
        finally:
            if error := self.unseen.take(is_last=True):
                LOG.error("the process will exit with status 1, because %s", error)
                fail_at_exit()

    def transaction(
        self, owner: Reader, consumer: Any, timeout: float | None
    ) -> AbstractAsyncContextManager[None]:
        """Do the work of `transaction` for a thread."""
        return self._producer._transaction(owner, consumer, timeout)

    async def in_transaction(self, step: str, caller: Reader, timeout: float | None) -> None:
        """Begin, commit or abort a transaction for a thread."""
        await self._producer._in_transaction(step, caller, timeout)

    def has_records(self) -> bool:
        return not self._producer._accumulator.is_empty

    def serialized(
        self, topic: str, value: Any, key: Any, headers: Headers | None
    ) -> tuple[Any, Any, Headers | None]:
        """Apply the serializers. Returns the value, the key and the headers."""
        value, key, headers = self._producer._serialized(topic, value, key, headers)
        if hasattr(value, "__await__") or hasattr(key, "__await__"):
            discard(value, key)
            raise ArgumentTypeError(
                "a BlockingProducer cannot await a serializer: use an ordinary one, or Producer"
            )
        return value, key, headers

    def try_send(self, outgoing: Outgoing, is_urgent: bool) -> RecordFuture | None:
        """Do what `send` does if that needs no wait and no task; otherwise return None.

        The caller holds the lock of the clients' thread, which this call wakes if it has work.
        """
        producer = self._producer
        topic, value, key, partition, timestamp_ms, headers = outgoing
        if not self.appender.topics:  # the producer does not run
            return None
        flush_count = producer._accumulator.flush_count
        queues = self.appender.topics.get(topic)
        record = NewRecord(
            value, key, partition, timestamp_ms, headers, is_urgent, self.serializers
        )
        record.flush_count = flush_count
        if queues is None or (partition is not None and partition >= len(queues.queues)):
            return None
        current = None
        if producer._transactions is not None:
            current = producer._transactions.open_transaction()
            current.check_open()
        producer._batcher.check_size(record)
        future: RecordFuture | None = None
        sender, wake = producer._sender, self.appender.loop.call_soon_threadsafe
        try:
            queue = producer._batcher.queue_with_room(queues, record)
            if queue is not None and (current is None or queue in current.queues):
                future = producer._batcher.add(queue, record, int(producer._clock.now_ms()))
            if is_urgent:
                wake(sender.send_now)
            elif record.needs_wake:
                wake(sender.wake)
        except BaseException:  # a signal handler may have raised before the call of `wake`
            wake(sender.wake)
            raise
        return future

    async def send(
        self, record: Outgoing, timeout: float | None, *, skip_linger: bool = False
    ) -> RecordFuture:
        """Add a record to a batch; this may wait for metadata and for memory."""
        return await self._producer._send(*record, timeout, skip_linger=skip_linger)

    async def queues_of(self, topic: str, timeout: float) -> TopicQueues:
        """Wait for the metadata of a topic, and return its partitions."""
        await self._producer.partitions_for(topic, timeout)
        return self._producer._sender.queues_of(self._producer._cluster.metadata.topics[topic])
