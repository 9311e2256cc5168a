"""Collects the facts for `plan_copy`: settings, receipts, a sample of each target, the records."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from duolog import AuthorizationError, Error, TopicPartition
from duolog.admin import any_group
from duolog.admin.batches import Brokers
from duolog.values import OffsetSpec
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.errors import InvalidTopicError, UnknownTopicOrPartitionError

from ..own_state import RECEIPTS_TOPIC
from ..phrases import counted
from ..plans import listed
from ..resets import offsets_at
from ..samples import count_offsets
from ..topic_settings import TopicSettings, read_topic_settings
from .batches import next_records
from .copy_plan import CopyPlan, CopyTarget, Survey, plan_copy
from .copy_routes import CopyOptions, RoutedRecord, TopicFacts, keeps_partitions, route
from .dead_letters import FailedRecord, failed_record_of
from .receipts import TRANSACTIONAL_ID_PREFIX, Receipts, read_receipts
from .scan import Query, Scan
from .selection import Selection
from .tables import RecordTable
from .whole_batches import summary_of
from .windows import Batch, Unread

_SAMPLED_PARTITIONS: Final = 8
_SAMPLED_OFFSETS: Final = 20
_WITHOUT_RECEIPTS: Final = "add --again to copy without receipts, which can duplicate records"
_PERMISSIONS: Final = (
    f"A copy keeps receipts in transactions, so get CREATE, READ and WRITE on the topic "
    f"{RECEIPTS_TOPIC} and WRITE on the transactional ids with the prefix {TRANSACTIONAL_ID_PREFIX}"
)


@contextmanager
def needing_receipts() -> Iterator[None]:
    """Add the remedies to an error that prevents reading or writing receipts."""
    try:
        yield
    except AuthorizationError as error:
        error.add_note(f"{_PERMISSIONS}, or {_WITHOUT_RECEIPTS}")
        raise
    except Error as error:
        error.add_note(f"if the cluster can't store transactions, {_WITHOUT_RECEIPTS}")
        raise


async def read_facts(admin: Brokers, name: str) -> TopicFacts:
    """Describe a topic. Raises Error if it does not exist."""
    (topic,) = await admin.describe_topics(name)
    settings = TopicSettings({})
    with suppress(Error):  # a copy needs no permission for the settings
        settings = await read_topic_settings(admin, name)
    return TopicFacts(name, len(topic.partitions), settings, topic.topic_id)


def count_copied(batch: Batch, target: TopicFacts, receipts: Receipts | None) -> int:
    """Return how many of the wanted offsets of a batch have a receipt."""
    if receipts is None:
        return 0
    return receipts.count_in(target.topic_id, batch.tp.partition, range(batch.start, batch.end))


@dataclass
class CopyTally:
    """What has become of the selected records."""

    count: int = 0
    earlier_count: int = 0
    """Number of records that have a receipt."""
    without_origin_count: int = 0
    missing_origins: Counter[str] = field(default_factory=Counter)
    """Number of dead letters for each topic that doesn't exist."""

    def omissions(self) -> list[str]:
        """Describe the records that can't be copied."""
        texts = []
        if self.without_origin_count:
            records = counted(self.without_origin_count, "record")
            texts.append(f"skipped {records} with no dead_letter.topic header")
        if self.missing_origins:
            records = counted(self.missing_origins.total(), "record")
            names = listed(sorted(self.missing_origins))
            texts.append(f"skipped {records} whose original topic doesn't exist: {names}")
        return texts


class CopyPlanner:
    """Call `start`, pass the selected records to `add`, then call `plan`. It writes nothing."""

    def __init__(self, admin: Brokers, source: TopicFacts, options: CopyOptions) -> None:
        """`admin` is connected to the cluster of the targets."""
        self.admin = admin
        self.source = source
        self.options = options
        self.targets: dict[str, CopyTarget] = {}
        self.tally = CopyTally()
        self._receipts: Receipts | None = None
        self._missing: set[str] = set()

    async def start(self) -> None:
        """Read what earlier runs have copied. Raises Error."""
        if self.options.repeats:
            return
        with needing_receipts():
            self._receipts = await read_receipts(self.admin, self._id_of(self.source))

    async def gaps(self, source_admin: Brokers) -> list[str]:
        """Describe what the source has deleted behind the last copied records. Raises Error."""
        target = self.targets.get(self.options.target or "")
        if self._receipts is None or target is None:
            return []
        ends = self._receipts.ends(target.facts.topic_id)
        partitions = [TopicPartition(self.source.name, number) for number in ends]
        starts = await offsets_at(source_admin, partitions, OffsetSpec.EARLIEST) if ends else {}
        return [
            f"{tp.topic}-{tp.partition} has deleted the offsets {ends[tp.partition]} to "
            f"{start - 1}, so {target.facts.name} lacks any records that they had"
            for tp, start in starts.items()
            if start > ends[tp.partition]
        ]

    def _id_of(self, topic: TopicFacts) -> str:
        if not topic.topic_id:
            raise Error(f"the brokers report no id for {topic.name}, as before Kafka 2.8")
        return topic.topic_id

    def expect_new(self, facts: TopicFacts) -> None:
        """Plan for a target that will be created."""
        self.targets[facts.name] = CopyTarget(facts)

    def target_for(
        self, record: Record, receipts: Receipts | None, tally: CopyTally
    ) -> tuple[CopyTarget | None, FailedRecord | None]:
        """Return the target that lacks a record, or count why there is none.

        The second result is the original of a dead letter that returns to it.
        """
        name = self.options.topic_for(record)
        if name is None:
            tally.without_origin_count += 1
            return None, None
        target = self.targets.get(name)
        if target is None:
            tally.missing_origins[name] += 1
            return None, None

        failed = None if self.options.target else failed_record_of(record)
        if receipts is not None and receipts.has(target.facts.topic_id, record, failed):
            tally.earlier_count += 1
            return None, failed
        return target, failed

    async def add(
        self, records: Sequence[Record], *, may_change_keys: bool = False
    ) -> dict[str, list[RoutedRecord]]:
        """Count records of the source, and return the copies for each target. Raises Error."""
        for name in set(map(self.options.topic_for, records)) - {*self.targets, *self._missing}:
            if name is not None:
                await self._find_origin(name)

        copies: dict[str, list[RoutedRecord]] = {name: [] for name in self.targets}
        for record in records:
            target, failed = self.target_for(record, self._receipts, self.tally)
            if target is not None:
                routed = route(record, self.source, target.facts, self.options)
                copies[target.facts.name].append(routed)
                if self._receipts is not None and failed is not None:
                    self._receipts.add(target.facts.topic_id, record, failed)
            if not self.options.target and (origin := self.targets.get(self._origin(record))):
                origin.failures.add(record, failed, is_returned=target is not None)

        needs_placement = may_change_keys or not self.options.target
        for name, routed_records in copies.items():
            survey = self.targets[name].copies
            survey.add(routed_records, self.source, needs_placement=needs_placement)
            self.tally.count += len(routed_records)
        return copies

    @property
    def unchanged_target(self) -> CopyTarget | None:
        """The target, if the records keep their fields and partitions there."""
        target = self.targets.get(self.options.target or "")
        if target is None or not self.options.keeps_fields:
            return None
        return target if keeps_partitions(self.source, target.facts, self.options) else None

    def target_for_all(self, table: RecordTable, receipts: Receipts | None) -> CopyTarget | None:
        """Return the target if it lacks all records of a table, and their fields need no change."""
        target = self.targets.get(self.options.target or "")
        if target is None or not self.options.keeps_fields:
            return None
        if len(set(table.partitions)) != 1 or min(table.timestamps) < 0:
            return None
        place = target.facts.topic_id, table.partitions[0]
        return None if receipts and receipts.may_have_any(*place, table.offsets) else target

    async def add_table(self, table: RecordTable, *, may_change_keys: bool = False) -> None:
        """Like `add`, with less work for each record if they all have the same route."""
        target = self.target_for_all(table, self._receipts)
        if target is None:
            await self.add(table.records(), may_change_keys=may_change_keys)
            return
        moves_keys = not keeps_partitions(self.source, target.facts, self.options)
        target.copies.add_table(
            table, self.source, moves_keys=moves_keys, needs_placement=may_change_keys
        )
        self.tally.count += table.size

    def add_batches(self, batches: Iterable[Batch]) -> list[Batch]:
        """Count batches for `unchanged_target`. Returns those whose records `add` must see."""
        target = self.unchanged_target
        assert target is not None, self.options
        facts, others = target.facts, list[Batch]()
        needs_sizes = facts.settings.retention_bytes is not None
        count, times = 0, list[int]()
        for batch in batches:
            copied_count = count_copied(batch, facts, self._receipts)
            if batch.is_whole and copied_count == batch.end - batch.start:
                self.tally.earlier_count += batch.header.records_count
                continue
            summary = None if copied_count or needs_sizes else summary_of(batch)
            if summary is None or summary.may_be_refused(facts):
                others.append(batch)
            else:
                count += batch.header.records_count
                times += summary.oldest_ms, summary.newest_ms
        target.copies.count_plain(count, times)
        self.tally.count += count
        return others

    def start_over(self) -> None:
        """Forget the records that were added for `unchanged_target`."""
        self.tally = CopyTally()
        for target in self.targets.values():
            target.copies = Survey()

    def _origin(self, record: Record) -> str:
        return self.options.topic_for(record) or ""

    async def _find_origin(self, name: str) -> None:
        try:
            await self.read_target(name)
        except UnknownTopicOrPartitionError, InvalidTopicError:
            self._missing.add(name)  # the other letters can still return

    async def plan(self, source_codecs: Mapping[str, int]) -> CopyPlan:
        """Return the plan for the added records. Raises Error."""
        if not self.options.target and self.tally.count:
            await self._find_readers()
        targets, now_ms = list(self.targets.values()), int(time.time() * 1000)
        return plan_copy(self.source, source_codecs, targets, self.options, now_ms)

    async def _find_readers(self) -> None:
        """Note the groups that read each target, as far as the user may see them."""
        groups = await self.admin.list_consumer_groups()
        readers = []
        with suppress(AuthorizationError):
            for group in await any_group.describe_listed(self.admin, groups):
                assigned = [tp for member in group.members for tp in member.assignment]
                readers += [(tp.topic, group.group_id) for tp in assigned]

        async def read_positions(group_id: str, *, is_share: bool) -> None:
            with suppress(AuthorizationError):
                positions = await any_group.positions(self.admin, group_id, is_share=is_share)
                readers.extend((tp.topic, group_id) for tp in positions)

        await asyncio.gather(
            *[read_positions(x.group_id, is_share=x.group_type == any_group.SHARE) for x in groups]
        )
        for topic, group_id in readers:
            if topic in self.targets:
                self.targets[topic].readers.add(group_id)

    async def read_target(self, name: str) -> CopyTarget:
        """Add an existing topic to `targets`. Raises Error."""
        target = CopyTarget(await read_facts(self.admin, name))
        target.may_have_records = True
        if self._receipts is not None:
            with needing_receipts():
                target.has_earlier_copies = self._receipts.knows(self._id_of(target.facts))

        # A copy needs neither the permission to read the target, nor all of its partitions.
        with suppress(Error):
            tails = await self._count_offsets(target)
            await self._sample(target, tails[:_SAMPLED_PARTITIONS])
        self.targets[name] = target
        return target

    async def _count_offsets(self, target: CopyTarget) -> list[Unread]:
        """Return the last offsets of each partition that has records."""
        facts = target.facts
        partitions = [TopicPartition(facts.name, n) for n in range(facts.partitions_count)]
        starts = await offsets_at(self.admin, partitions, OffsetSpec.EARLIEST)
        ends = await offsets_at(self.admin, partitions, OffsetSpec.LATEST)
        target.offsets_count = await count_offsets(self.admin, starts, ends)
        tails = []
        for tp, end in ends.items():
            if starts[tp] < end:
                tails.append(Unread(tp.partition, max(starts[tp], end - _SAMPLED_OFFSETS), end, 0))
        target.may_have_records = bool(tails)
        return tails

    async def _sample(self, target: CopyTarget, tails: list[Unread]) -> None:
        scan = Scan(self.admin, Selection.of_everything(), Query(target.facts.name))
        has_records = False
        async for group in scan.everything(tails):
            for partition in group.table.partitions[:1]:
                target.placement.add(group.table.keys, partition, target.facts.partitions_count)
            has_records |= not {"", "committed"}.isdisjoint(group.table.transactions)
        target.codecs = frozenset(scan.reader.codecs)
        if not has_records and not await self._has_committed_records(target):
            target.offsets_count = 0  # it has only what a killed copy has left

    async def _has_committed_records(self, target: CopyTarget) -> bool:
        facts = target.facts
        partitions = [TopicPartition(facts.name, n) for n in range(facts.partitions_count)]
        starts = await offsets_at(self.admin, partitions, OffsetSpec.EARLIEST)
        found = await next_records(self.admin.cluster, starts.items())
        is_empty = [each.timestamp_ms is None for each in found.values()]
        return len(is_empty) < len(partitions) or not all(is_empty)
