"""Validates the records of large or compressed Produce requests without blocking the event loop.

Normally the broker validates all records of a batch at once, while it appends the batch. That is
fast enough for a small, uncompressed request. For other requests, this module decompresses and
checks the records before the append, if necessary over many turns of the event loop. It then passes
the result of the check to the code that appends the batch.

Later requests of the same connection wait, so that appends keep the order of their requests. This
module also converts messages in Kafka's old formats (magic 0 and 1) to record batches, likewise
before the append, and gives batches the codec of their topic. A thread does the work for slow
codecs and levels, of which a single step can take 100 ms.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from duolog_protocol.batches.batch_headers import CODEC_AT, CODEC_MASK
from duolog_protocol.batches.batch_walks import WalkSteps
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.old_message_sets import OldMessages
from duolog_protocol.batches.walk_form import IS_COMPILED
from duolog_protocol.broker.broker_messages import ProducePartition, ProduceRequest, ProduceResponse
from duolog_runtime.disk.executor import run_on_disk

from ..metadata.topic_rules.topic_config import TopicConfig
from ..network.requests import Handler, RequestContext
from ..produce.recompression import walk_and_recompress
from ..produce.record_validation import walk_ahead
from ..replication.replica_manager import ReplicaManager

TURN_BYTES: Final = 4 * 1024 * 1024 if IS_COMPILED else 128 * 1024
"""Uncompressed bytes of new requests that one turn of the loop checks: up to about 30 ms."""
_SHARE_BYTES: Final = TURN_BYTES // 16
"""The same for each request that has not fitted into its first turn."""
_STEP_BYTES: Final = 4096
"""Cost of a step besides its bytes. A stream can consist of empty blocks."""
_ALONE_BYTES: Final = 8 * 1024 * 1024
"""Requests that expand further continue one at a time: a zstd window can take 128 MiB."""
_THREAD_BYTES: Final = 256 * 1024
"""Uncompressed bytes after which the thread is free for other work."""
_SMALL_BYTES: Final = 64 * 1024
"""Size up to which a request may pass the waiting jobs, if it fits into this turn of the loop."""
_LAST_FAST_ZSTD_LEVEL: Final = 4


class _Job:
    """The work on the batches of one request. It shares no state, so a thread can run it."""

    def __init__(self, partitions: Sequence[ProducePartition], replicas: ReplicaManager) -> None:
        self.walked: list[ProducePartition] = []
        self.is_slow = False
        self.topic = partitions[0].topic if partitions else ""
        """The topic in whose turn the job runs: a slow one, if there is any."""
        self.is_abandoned = False
        self.done_bytes = 0
        configs: list[TopicConfig | None] = []
        for each in partitions:
            replica = replicas.get(each[:2])
            configs.append(None if replica is None else replica.config)
            if replica is None or replica.config.compression_type == "producer":
                continue
            if _is_slow(each, replica.config):
                self.is_slow, self.topic = True, each.topic
        self.steps = _walk(partitions, configs, self.walked)

    def abandon(self) -> None:
        self.is_abandoned = True

    def run(self, max_bytes: int) -> bool:
        """Run steps for about `max_bytes`; return whether the job has ended."""
        end_bytes = self.done_bytes + max_bytes
        while self.done_bytes < end_bytes:
            if self.is_abandoned or (size_bytes := next(self.steps, None)) is None:
                return True
            self.done_bytes += size_bytes + _STEP_BYTES
        return False


class _Turns:
    """Limits the jobs that run at a time. A topic's backlog delays other topics by few jobs."""

    def __init__(self, total_count: int, topic_count: int) -> None:
        self._all = asyncio.Semaphore(total_count)
        self._topic_count = topic_count
        self._topics: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    def is_taken(self, topic: str) -> bool:
        """Return whether a new job of this topic would have to wait."""
        own = self._topics.get(topic)
        return self._all.locked() or (own is not None and own.locked())

    @asynccontextmanager
    async def take(self, topic: str) -> AsyncIterator[None]:
        own = self._topics.setdefault(topic, asyncio.Semaphore(self._topic_count))
        async with own, self._all:
            yield


class ProduceValidator:
    """Stands before the handler of Produce."""

    def __init__(self, handler: Handler, replicas: ReplicaManager) -> None:
        self._handler = handler
        self._replicas = replicas
        self._turn_bytes = 0
        self._last: dict[str, asyncio.Event] = {}
        """By connection: is set when its last waiting request has reached the handler."""
        self._alone = asyncio.Lock()
        self._slow = _Turns(1, 1)
        """Slow jobs begin one at a time: a high level of zstd takes up to 150 MB."""
        self._fast = _Turns(8, 4)
        """Each of the other jobs takes some MB for its codecs and its output."""

    def on_produce(
        self, context: RequestContext[ProduceResponse], request: ProduceRequest
    ) -> Awaitable[None] | None:
        """Call the handler, now or when the records are checked."""
        earlier = self._last.get(context.peer) if self._last else None
        if earlier is None and self._is_light(request):
            return self._handler(context, request)
        job = _Job(request.partitions, self._replicas)
        turns = self._slow if job.is_slow else self._fast
        must_wait = turns.is_taken(job.topic)
        may_try = not must_wait or _size_of(request) <= _SMALL_BYTES
        if earlier is None and not job.is_slow and may_try:
            if self._run_in_this_turn(job.steps):
                waiting = self._handler(context, request._replace(partitions=tuple(job.walked)))
                if waiting is None:
                    release_records(request.partitions)
                return waiting
            if must_wait:
                job = _Job(request.partitions, self._replicas)  # frees the memory of the attempt
        walked = job.walked
        passed = self._last[context.peer] = asyncio.Event()

        async def later() -> None:
            waiting = None
            try:
                if request.acks:
                    context.on_gone(job.abandon)
                if earlier is not None:
                    await earlier.wait()
                async with turns.take(job.topic):
                    has_ended = await self._run_in_turns(job, _ALONE_BYTES)
                    if not has_ended:
                        await self._alone.acquire()
                if not has_ended:
                    try:
                        await self._run_in_turns(job, float("inf"))
                    finally:
                        self._alone.release()
                if len(walked) == len(request.partitions):  # otherwise the client has gone
                    waiting = self._handler(context, request._replace(partitions=tuple(walked)))
            finally:
                passed.set()
                if self._last.get(context.peer) is passed:
                    del self._last[context.peer]
            if waiting is not None:
                await waiting
            release_records(request.partitions)

        return later()

    def _is_light(self, request: ProduceRequest) -> bool:
        total_bytes = 0
        for topic, partition, records in request.partitions:
            size_bytes, replica = len(records), self._replicas.get((topic, partition))
            if (
                type(records) is OldMessages
                or (size_bytes > CODEC_AT and records[CODEC_AT] & CODEC_MASK)
                or (replica is not None and replica.recompresses(0))
            ):
                return False
            total_bytes += size_bytes
        return total_bytes <= TURN_BYTES

    def walk_now(self, partitions: Sequence[ProducePartition]) -> list[ProducePartition] | None:
        """Return the partitions with their records walked; None if this turn has no time left."""
        walked: list[ProducePartition] = []
        return walked if self._run_in_this_turn(self._walk_only(partitions, walked)) else None

    def _walk_only(
        self, partitions: Sequence[ProducePartition], walked: list[ProducePartition]
    ) -> WalkSteps[None]:
        """Serve the fast paths, whose batches keep their codec. A `_Job` would cost them 4 %."""
        for each in partitions:
            topic, partition, records = each
            replica = self._replicas.get((topic, partition))
            if replica is not None and len(records) <= replica.config.max_message_bytes:
                records = yield from walk_ahead(records)
            walked.append(ProducePartition(topic, partition, records))

    def _run_in_this_turn(self, steps: WalkSteps[None]) -> bool:
        """Run steps while this turn of the loop has time; return whether all have run."""
        while self._turn_bytes < TURN_BYTES:
            size_bytes = next(steps, None)
            if size_bytes is None:
                return True
            self._spend(size_bytes)
        return False

    def _spend(self, size_bytes: int) -> None:
        if not self._turn_bytes:
            asyncio.get_running_loop().call_soon(self._on_next_turn)
        self._turn_bytes += size_bytes + _STEP_BYTES

    def _on_next_turn(self) -> None:
        self._turn_bytes = 0

    async def _run_in_turns(self, job: _Job, max_bytes: float) -> bool:
        """Run steps for up to `max_bytes`; return whether the job has ended."""
        share_bytes = _THREAD_BYTES if job.is_slow else _SHARE_BYTES
        run = partial(job.run, share_bytes)
        while job.done_bytes < max_bytes:
            if await run_on_disk(self._replicas.search_worker, run) if job.is_slow else run():
                return True
            await asyncio.sleep(0)
        return False


def _size_of(request: ProduceRequest) -> int:
    return sum([len(each.records) for each in request.partitions])


def release_records(partitions: Sequence[ProducePartition]) -> None:
    """Free the buffer of a request whose batches are appended. It can wait long for followers."""
    for partition in partitions:
        if type(partition.records) is memoryview:
            partition.records.release()


def _walk(
    partitions: Sequence[ProducePartition],
    configs: Sequence[TopicConfig | None],
    walked: list[ProducePartition],
) -> WalkSteps[None]:
    for at, each in enumerate(partitions):
        topic, partition, records = each
        config = configs[at]
        max_bytes = 0 if config is None else config.max_message_bytes
        # The limit applies to the converted batch, which can be smaller.
        if type(records) is OldMessages or len(records) <= max_bytes:
            if config is not None and (wanted := config.compression()):
                records = yield from walk_and_recompress(records, *wanted, max_bytes)
            else:
                records = yield from walk_ahead(records)
        walked.append(ProducePartition(topic, partition, records))


def _is_slow(batch: ProducePartition, config: TopicConfig) -> bool:
    codec, level = config.compression() or (Codec.NONE, None)
    if level is None or (codec == Codec.ZSTD and level <= _LAST_FAST_ZSTD_LEVEL):
        return False
    records = batch.records
    return type(records) is OldMessages or (
        len(records) > CODEC_AT and records[CODEC_AT] & CODEC_MASK != codec
    )
