"""Validates the records of large or compressed Produce requests without blocking the event loop.

Normally the broker validates all records of a batch at once, while it appends the batch. That is
fast enough for a small, uncompressed request. For other requests, this module decompresses and
checks the records before the append, if necessary over many turns of the event loop. It then passes
the result of the check to the code that appends the batch.

Later requests of the same connection wait, so that appends keep the order of their requests. This
module also converts messages in Kafka's old formats (magic 0 and 1) to record batches, likewise
before the append.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from duolog_protocol.batches.batch_walks import WalkSteps
from duolog_protocol.batches.old_message_sets import OldMessages
from duolog_protocol.batches.record_validation import walk_ahead
from duolog_protocol.batches.records import CODEC_AT, CODEC_MASK
from duolog_protocol.batches.walk_form import IS_COMPILED
from duolog_protocol.broker.broker_messages import ProducePartition, ProduceRequest

from ..network.requests import Handler, RequestContext

TURN_BYTES: Final = 4 * 1024 * 1024 if IS_COMPILED else 128 * 1024
"""Uncompressed bytes of new requests that one turn of the loop checks: up to about 30 ms."""
_SHARE_BYTES: Final = TURN_BYTES // 16
"""The same for each request that has not fitted into its first turn."""
_STEP_BYTES: Final = 4096
"""Cost of a step besides its bytes. A stream can consist of empty blocks."""
_ALONE_BYTES: Final = 8 * 1024 * 1024
"""Requests that expand further continue one at a time: a zstd window can take 128 MiB."""


class ProduceValidator:
    """Stands before the handler of Produce."""

    def __init__(self, handler: Handler, max_batch_bytes: Callable[[str, int], int]) -> None:
        """`max_batch_bytes(topic, partition)` is the size above which an append fails anyway."""
        self._handler = handler
        self._max_batch_bytes = max_batch_bytes
        self._turn_bytes = 0
        self._last: dict[str, asyncio.Event] = {}
        """By connection: is set when its last waiting request has reached the handler."""
        self._alone = asyncio.Lock()

    def on_produce(
        self, context: RequestContext, request: ProduceRequest
    ) -> Awaitable[None] | None:
        """Call the handler, now or when the records are checked."""
        earlier = self._last.get(context.peer) if self._last else None
        if earlier is None and _is_light(request):
            return self._handler(context, request)
        walked: list[ProducePartition] = []
        steps = self._walk(request.partitions, walked)
        if earlier is None and self._run_in_this_turn(steps):
            return self._handler(context, request._replace(partitions=tuple(walked)))
        passed = self._last[context.peer] = asyncio.Event()

        async def later() -> None:
            waiting = None
            try:
                if request.acks:
                    context.on_gone(steps.close)
                if earlier is not None:
                    await earlier.wait()
                if not await _run_in_turns(steps, _ALONE_BYTES):
                    async with self._alone:
                        await _run_in_turns(steps, float("inf"))
                if len(walked) == len(request.partitions):  # otherwise the client has gone
                    waiting = self._handler(context, request._replace(partitions=tuple(walked)))
            finally:
                passed.set()
                if self._last.get(context.peer) is passed:
                    del self._last[context.peer]
            if waiting is not None:
                await waiting

        return later()

    def _walk(
        self, partitions: Sequence[ProducePartition], walked: list[ProducePartition]
    ) -> WalkSteps[None]:
        for each in partitions:
            topic, partition, records = each
            # The limit applies to the converted batch, which can be smaller.
            if type(records) is OldMessages or len(records) <= self._max_batch_bytes(
                topic, partition
            ):
                records = yield from walk_ahead(records)
            walked.append(ProducePartition(topic, partition, records))

    def walk_now(self, partitions: Sequence[ProducePartition]) -> list[ProducePartition] | None:
        """Return the partitions with their records walked; None if this turn has no time left."""
        walked: list[ProducePartition] = []
        return walked if self._run_in_this_turn(self._walk(partitions, walked)) else None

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


def _is_light(request: ProduceRequest) -> bool:
    total_bytes = 0
    for _, _, records in request.partitions:
        size_bytes = len(records)
        if type(records) is OldMessages or (
            size_bytes > CODEC_AT and records[CODEC_AT] & CODEC_MASK
        ):
            return False
        total_bytes += size_bytes
    return total_bytes <= TURN_BYTES


async def _run_in_turns(steps: WalkSteps[None], max_bytes: float) -> bool:
    """Run steps for up to `max_bytes`; return whether all have run."""
    total_bytes, pause_bytes = 0, _SHARE_BYTES
    for size_bytes in steps:
        total_bytes += size_bytes + _STEP_BYTES
        if total_bytes > max_bytes:
            return False
        if total_bytes >= pause_bytes:
            pause_bytes = total_bytes + _SHARE_BYTES
            await asyncio.sleep(0)
    return True
