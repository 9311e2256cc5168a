"""Extends `Producer` with a method that sends many records, without a future for each.

`duolog produce` uses it, because a future costs more than all other work for a small record. The
records join the same batches as those of `send`. This module is internal.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from duolog_protocol.errors import Error

from ..arguments import exact_ms
from .producer import Producer
from .pure.producer_batch import Header, ProducerBatch


class RecordColumns(NamedTuple):
    """Records as lists of equal length."""

    labels: list[int]
    """Numbers by which the caller recognizes a record that has failed."""
    keys: list[bytes | None]
    values: list[bytes | None]
    headers: list[tuple[Header, ...]]
    partitions: list[int | None]
    timestamps: list[int | None]
    """In ms, even where `send` would suspect seconds."""


class RefusedRecordError(Error):
    """`send_all` has stopped at a record. Those before it are sent."""

    def __init__(self, label: int, cause: Error) -> None:
        super().__init__(str(cause))
        self.label = label


class BulkProducer(Producer):
    """A producer without serializers and transactions. `metrics` counts the results."""

    async def send_all(
        self, topic: str, records: RecordColumns, on_failed: Callable[[int, Error], None]
    ) -> None:
        """Send records in order. Raises RefusedRecordError where `send` would raise.

        If a batch fails later, `on_failed` gets the labels of some of its records, always with the
        first. `flush` doesn't raise for them.
        """
        self._parts.sender.on_batch_failed = partial(_report_batch, on_failed)
        at = 0
        while True:
            if self._partitioner is None:
                at = self._appender.append_run(topic, records, at)
            if at == len(records.labels):
                return

            # This record opens a batch, or needs a wait or a check.
            fields: list[Any] = [column[at] for column in records]
            label, key, value, headers, partition, time_ms = fields
            try:
                future = await self.send(topic, value, key, partition, exact_ms(time_ms), headers)
            except Error as error:
                raise RefusedRecordError(label, error) from error
            future.add_done_callback(partial(_report_record, on_failed, label))
            at += 1


def _report_batch(
    on_failed: Callable[[int, Error], None], batch: ProducerBatch, error: Error
) -> Error:
    if labels := [handle for handle in batch.handles if isinstance(handle, int)]:
        on_failed(labels[0], error)
    return error


def _report_record(
    on_failed: Callable[[int, Error], None], label: int, future: asyncio.Future[Any]
) -> None:
    if isinstance(error := future.exception(), Error):
        on_failed(label, error)
