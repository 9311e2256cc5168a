"""Checks the records of `duolog produce` against their topic, before they are sent.

Regular files are checked as a whole. Of a pipe, only the next chunk is known.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice, repeat
from operator import add, length_hint
from typing import Final

from duolog import Error
from duolog.producer.bulk import RecordColumns
from duolog_protocol.batches.batch_headers import HEADER_BYTES
from duolog_protocol.batches.compression import Codec, compress
from duolog_protocol.batches.records import record_size_bytes
from duolog_protocol.remedies import topic_change

from ...operations.plans import ChangePlan
from ...operations.records.copy_plan import Survey, storage_warnings
from ...operations.records.copy_routes import TopicFacts
from ..common.consent import carry_out
from ..common.credentials import ConnectionOptions
from ..common.waiting import admin_of
from .produce_input import RAISE_LIMIT

_NEW_TOPIC_SECONDS: Final = 3
_SMALL_BYTES: Final = 16 * 1024
"""Smaller records count with their full size, which saves compressing each one twice."""


class InputCheck:
    """Sums up records with `add`, and compares the sums with the topic in `require_fit`."""

    def __init__(
        self,
        topic: str,
        connection: ConnectionOptions,
        request_bytes: int,
        codec: Codec,
        *,
        is_confirmed: bool,
    ) -> None:
        self._topic = topic
        self._connection = connection
        self._request_bytes = request_bytes
        self._codec = codec
        self._is_confirmed = is_confirmed
        self._survey = Survey()
        self._last_partition = -1
        self._last_partition_place = ""
        self._facts: TopicFacts | None = None
        self._accepted: set[str] = set()
        """The kinds of the warnings that the user has seen."""

    def add(self, records: RecordColumns, place_of: Callable[[int], str]) -> None:
        """Count records. Raises Error for one that the producer would refuse."""
        labels, keys, values, _, partitions, timestamps = records
        if not labels:
            return
        sizes = _sizes_of(records)
        if (size_bytes := max(sizes)) > self._request_bytes:
            raise Error(
                f"{place_of(labels[sizes.index(size_bytes)])}: the record needs {size_bytes:,} "
                f"bytes, but the maximum is {self._request_bytes:,}{RAISE_LIMIT}"
            )

        # The topic's limit applies to the compressed batch.
        may_matter_bytes = max(self._survey.largest_bytes, _SMALL_BYTES)
        if self._codec is not Codec.NONE and size_bytes > may_matter_bytes:
            for at, value in enumerate(values):
                if value and sizes[at] > may_matter_bytes:
                    sizes[at] -= max(len(value) - len(compress(self._codec, value)), 0)
        self._survey.count_records(sizes, keys, timestamps, lambda at: place_of(labels[at]))

        last = max((number for number in set(partitions) if number is not None), default=-1)
        if last > self._last_partition:
            self._last_partition = last
            self._last_partition_place = place_of(labels[partitions.index(last)])

    async def require_fit(self, partitions_count: int) -> None:
        """Raise Error if the topic would refuse or lose a record, unless the user accepts that."""
        if self._last_partition >= partitions_count:
            grow = topic_change(self._topic, "-p", self._last_partition + 1)
            raise Error(
                f"{self._last_partition_place}: topic {self._topic!r} has no partition "
                f"{self._last_partition}; run {grow}, or add `--ignore partition` to choose "
                "partitions by key"
            )

        if self._facts is None:
            # A pipe of plain lines never gets here, and these imports would delay its first record.
            from ...operations.records.copy_planner import read_facts
            from ..admin.layout import retried

            async with admin_of(self._connection) as admin:
                reading = partial(read_facts, admin, self._topic)
                self._facts = await retried(reading, _NEW_TOPIC_SECONDS)

        warnings = storage_warnings(self._facts, self._survey, int(time.time() * 1000))
        losses = [warning.text for warning in warnings if warning.kind not in self._accepted]

        async def make_plan() -> ChangePlan:
            return ChangePlan(losses=losses)

        await carry_out(make_plan, is_confirmed=self._is_confirmed)
        self._accepted.update(warning.kind for warning in warnings)


def _sizes_of(records: RecordColumns) -> list[int]:
    """Return the maximum size of a batch with each record alone. `length_hint` is 0 for None."""
    sizes: Iterable[int]
    if records.headers.count(records.headers[0]) == len(records.headers):
        sizes = repeat(HEADER_BYTES + record_size_bytes(None, None, records.headers[0]))
    else:
        sizes = [HEADER_BYTES + record_size_bytes(None, None, pairs) for pairs in records.headers]
    for column in (records.keys, records.values):
        if any(column):
            sizes = map(add, sizes, map(len if all(column) else length_hint, column), strict=False)  # type: ignore[arg-type]
    return list(islice(sizes, len(records.labels)))
