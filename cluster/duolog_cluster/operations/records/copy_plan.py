"""Compares the source of a copy with its targets, before the first write. No I/O.

The plan chooses the codec and the order of reading, and describes each harm that remains. The
command and the console ask for the user's consent to the same warnings.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from operator import countOf
from typing import Final, NamedTuple

from duolog_protocol.batches.batch_headers import HEADER_BYTES
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.batches.records import record_size_bytes
from duolog_protocol.remedies import topic_change

from ..phrases import counted, period
from ..plans import listed
from .copy_routes import PARTITIONERS, CopyOptions, RoutedRecord, TopicFacts
from .dead_letters import Failures
from .tables import RecordTable

NO_CODEC: Final = "none"
_PARTITIONER_USERS: Final = {"murmur2": "duolog and Kafka's Java client", "crc32": "librdkafka"}


@dataclass(slots=True)
class KeyPlacement:
    """Counts the records with a key that are not where each partitioner puts them today."""

    misplaced: Counter[str] = field(default_factory=Counter)

    def add(self, keys: Sequence[bytes | None], partition: int, partitions_count: int) -> None:
        """Count records of one partition, in a topic with this number of partitions."""
        present = [key for key in keys if key is not None]
        for name, partitioner in PARTITIONERS.items():
            placed_count = countOf(map(partitioner, present, repeat(partitions_count)), partition)
            self.misplaced[name] += len(present) - placed_count

    @property
    def partitioners(self) -> list[str]:
        """Those that explain all records. Without one, a key can be in several partitions."""
        return [name for name in PARTITIONERS if not self.misplaced[name]]


@dataclass(slots=True)
class Survey:
    """Sums over the copies for one target. Its size does not grow with their number."""

    count: int = 0
    keyless_count: int = 0
    untimed_count: int = 0
    """Number of copies that get the current time."""
    size_bytes: int = 0
    largest_bytes: int = 0
    largest_place: str = ""
    oldest_ms: int | None = None
    """The lowest timestamp that a copy keeps."""
    newest_ms: int | None = None
    moved_count: int = 0
    """Number of copies whose key chooses their partition."""
    placement: KeyPlacement = field(default_factory=KeyPlacement)

    def add(
        self, copies: Sequence[RoutedRecord], source: TopicFacts, *, needs_placement: bool = True
    ) -> None:
        """Count copies. Hashing their keys is slow, and matters only if a key can move."""
        if not copies:
            return
        records, partitions, timestamps, _ = zip(*copies, strict=True)
        sizes, keys = [copy.size_bytes for copy in copies], [record.key for record in records]
        self.count_records(sizes, keys, timestamps, lambda at: place_of(records[at]))

        if needs_placement or None in partitions:
            for record, partition in zip(records, partitions, strict=True):
                self.moved_count += partition is None and record.key is not None
                self.placement.add([record.key], record.partition, source.partitions_count)

    def add_table(
        self, table: RecordTable, source: TopicFacts, *, moves_keys: bool, needs_placement: bool
    ) -> None:
        """Like `add`, for records of one partition that keep their fields."""
        record_sizes = map(
            record_size_bytes, table.keys, table.values, table.headers(), strict=False
        )
        sizes = [HEADER_BYTES + size for size in record_sizes]
        self.count_records(sizes, table.keys, table.timestamps, lambda n: place_of(table.record(n)))
        if moves_keys:
            self.moved_count += table.size - table.keys.count(None)
        if moves_keys or needs_placement:
            self.placement.add(table.keys, table.partitions[0], source.partitions_count)

    def count_records(
        self,
        sizes: Sequence[int],
        keys: Sequence[bytes | None],
        timestamps: Sequence[int | None],
        place_at: Callable[[int], str],
    ) -> None:
        """Count what `storage_warnings` needs, for at least one record."""
        self.count += len(sizes)
        self.keyless_count += keys.count(None)
        self.untimed_count += timestamps.count(None)
        self.size_bytes += sum(sizes)
        if (largest_bytes := max(sizes)) > self.largest_bytes:
            self.largest_bytes = largest_bytes
            self.largest_place = place_at(sizes.index(largest_bytes))

        self._add_times(timestamps)

    def count_plain(self, count: int, timestamps: Iterable[int]) -> None:
        """Count copies whose keys and sizes can cause no warning."""
        self.count += count
        self._add_times(timestamps)

    def may_have_refusals(self, target: TopicFacts, now_ms: int) -> bool:
        """Return whether `may_be_refused` holds for any of the copies."""
        times = [ms for ms in (self.oldest_ms, self.newest_ms) if ms is not None]
        if any(target.settings.refuses_timestamp(ms, now_ms) for ms in times):
            return True
        lacks_keys = target.settings.is_compacted and self.keyless_count > 0
        return lacks_keys or self.largest_bytes > target.settings.max_message_bytes

    def _add_times(self, timestamps: Iterable[int | None]) -> None:
        known = [ms for ms in {self.oldest_ms, self.newest_ms, *timestamps} if ms is not None]
        self.oldest_ms = min(known, default=None)
        self.newest_ms = max(known, default=None)


@dataclass(slots=True)
class CopyTarget:
    """A topic that gets copies, and the records that it has already."""

    facts: TopicFacts
    may_have_records: bool = False
    offsets_count: int = 0
    """Maximum number of its records; 0 if that is unknown."""
    codecs: frozenset[str] = frozenset()
    """The codecs of its last batches."""
    placement: KeyPlacement = field(default_factory=KeyPlacement)
    """The placement of its last keys."""
    has_earlier_copies: bool = False
    """Whether it has receipts for the source."""
    copies: Survey = field(default_factory=Survey)
    readers: set[str] = field(default_factory=set)
    """Its groups, if dead letters return to it."""
    failures: Failures = field(default_factory=Failures)


class CopyWarning(NamedTuple):
    """A harm that a copy can do, and how to avoid it."""

    kind: str
    topic: str
    evidence: str
    remedy: str

    @property
    def text(self) -> str:
        """The evidence and the remedy."""
        return f"{self.evidence} {self.remedy}"


class CopyPlan(NamedTuple):
    """The way to copy."""

    codec: str
    is_merged: bool
    """Whether all partitions must be read together, in the order of their timestamps."""
    warnings: Sequence[CopyWarning]


class _Case(NamedTuple):
    """The input of each check."""

    source: TopicFacts
    source_codecs: Mapping[str, int]
    target: CopyTarget
    options: CopyOptions
    now_ms: int


_Texts = tuple[str, str] | None
"""The evidence and the remedy of a warning."""


def place_of(record: Record) -> str:
    """Return a text such as "offset 7 of orders-0"."""
    return f"offset {record.offset} of {record.topic}-{record.partition}"


def plan_copy(
    source: TopicFacts,
    source_codecs: Mapping[str, int],
    targets: Sequence[CopyTarget],
    options: CopyOptions,
    now_ms: int,
) -> CopyPlan:
    """Return the plan. `source_codecs` has the number of the source's batches with each codec."""
    cases = [_Case(source, source_codecs, each, options, now_ms) for each in targets]
    cases = [each for each in cases if each.target.copies.count]
    codec = options.codec or _codec(source_codecs, cases)
    warnings = [warning for each in cases for warning in _warnings(each, _CHECKS)]
    return CopyPlan(codec, any(map(_needs_merge, cases)), warnings)


def _readable_codecs(case: _Case) -> set[str]:
    """Return the codecs that the readers of a target are known to read."""
    has_own_readers = case.target.may_have_records or case.options.target is None
    return set(case.target.codecs if has_own_readers else case.source_codecs)


def _codec(source_codecs: Mapping[str, int], cases: Sequence[_Case]) -> str:
    usable = set(source_codecs) - {NO_CODEC}
    for each in cases:
        usable &= _readable_codecs(each)
    if any(map(_too_large, cases)):
        # These two compress best, and clients read gzip without a further library.
        return "zstd" if "zstd" in usable else "gzip"
    return max(sorted(usable), key=source_codecs.__getitem__, default=NO_CODEC)


def _needs_merge(case: _Case) -> bool:
    copies = case.target.copies
    joins_partitions = copies.moved_count > 0 or case.options.target is None
    return joins_partitions and not copies.placement.partitioners


def storage_warnings(topic: TopicFacts, records: Survey, now_ms: int) -> list[CopyWarning]:
    """Return how a topic would refuse or delete records that come from a file."""
    case = _Case(topic, {}, CopyTarget(topic, copies=records), CopyOptions(topic.name), now_ms)
    return list(_warnings(case, _OF_STORAGE)) if topic.settings.is_known else []


def _warnings(case: _Case, kinds: Iterable[str]) -> Iterator[CopyWarning]:
    for kind in kinds:
        if texts := _CHECKS[kind](case):
            yield CopyWarning(kind, case.target.facts.name, *texts)


def _unknown_settings(case: _Case) -> _Texts:
    target = case.target.facts
    if target.settings.is_known:
        return None
    return (
        f"The settings of {target.name} cannot be read, so its retention and limits are unknown.",
        "Log in as a user with DESCRIBE_CONFIGS on that topic.",
    )


def _forced_codec(case: _Case) -> _Texts:
    target = case.target.facts
    codec = target.settings.compression or "producer"
    if codec in ("producer", "uncompressed", "gzip") or codec in _readable_codecs(case):
        return None
    return (
        f"{target.name} stores the copies with {codec}, which its consumers may not support.",
        "Install that codec's library for them, or set compression.type=producer.",
    )


def _key_order(case: _Case) -> _Texts:
    if not (case.target.copies.moved_count and _needs_merge(case)):
        return None
    evidence = (
        f"A key can be in several partitions of {case.source.name}: the topic has gained "
        "partitions, or its producers have used neither murmur2 nor crc32 for all keys."
    )
    if not case.options.can_merge:
        return (
            f"{evidence} The order of a key's records can change, and deleted keys can return.",
            "Use the command duolog topic copy, which keeps the partitions or sorts by time.",
        )
    return (
        (
            f"{evidence} A key's records from different partitions are ordered by timestamp alone, "
            f"and {case.options.partitioner} chooses their new partition."
        ),
        (
            "To keep the partitions, copy to a topic with the same partition count. If the "
            "producers use librdkafka, add `--partitioner crc32`."
        ),
    )


def _other_partitioner(case: _Case) -> _Texts:
    target, chosen = case.target, case.options.partitioner
    if not target.copies.moved_count:
        return None
    placements = {target.facts.name: target.placement}
    if case.options.target:  # a topic of dead letters has other producers than their origin
        placements[case.source.name] = target.copies.placement
    for topic, placement in placements.items():
        if placement.partitioners and chosen not in placement.partitioners:
            used = placement.partitioners[0]
            return (
                (
                    f"The keys of {topic} were placed by {used}, the partitioner of "
                    f"{_PARTITIONER_USERS[used]}, but this copy uses {chosen}. New records may "
                    "therefore go to a different partition than copied records with the same key."
                ),
                (f"Copy with the command's option `--partitioner {used}`."),
            )
    return None


def _lost_history(case: _Case) -> _Texts:
    target = case.target.facts
    # A dead letter only returns to the policy of its origin.
    if case.source.settings.is_compacted or case.options.target is None:
        return None
    if not target.settings.is_compacted:
        return None
    return (
        f"{target.name} is compacted, so it keeps only the last record of each key.",
        "To keep all records, set cleanup.policy=delete.",
    )


def _missing_keys(case: _Case) -> _Texts:
    target, copies = case.target.facts, case.target.copies
    keyless_count = copies.keyless_count
    if not (target.settings.is_compacted and keyless_count):
        return None
    how = "" if case.source is target else " with `--filter \"type(key) != 'null'\"`"
    return (
        (
            f"{target.name} is compacted, and will reject {counted(keyless_count, 'record')} "
            "without a key."
        ),
        f"Give them keys, or leave them out{how}.",
    )


def _expiring_keys(case: _Case) -> _Texts:
    source, target = case.source, case.target.facts
    retention_ms = target.settings.retention_ms
    if retention_ms is None or not (source.settings.keeps_keys and case.options.target):
        return None
    risk = "this deletes all but the last value of each key, and rejects records without a key"
    return (
        f"{source.name} keeps the last value of each key, but the retention of {target.name} "
        f"deletes it after {period(retention_ms)}.",
        f"Run {topic_change(target.name, '-c', 'cleanup.policy=compact', risk=risk)}.",
    )


def _expired(case: _Case) -> _Texts:
    target, oldest_ms = case.target.facts, case.target.copies.oldest_ms
    retention_ms = target.settings.retention_ms
    if oldest_ms is None or retention_ms is None:
        return None
    age_ms = case.now_ms - oldest_ms
    if age_ms <= retention_ms or target.settings.sets_timestamps:
        return None
    return (
        (
            f"The oldest record is {period(age_ms)} old, and the retention of {target.name} is "
            f"{period(retention_ms)}, so records may expire immediately."
        ),
        f"Run {topic_change(target.name, '-c', 'retention.ms=-1')}, or add `--ignore timestamp`.",
    )


def _over_retention_bytes(case: _Case) -> _Texts:
    target, size_bytes = case.target.facts, case.target.copies.size_bytes
    limit_bytes = target.settings.retention_bytes
    if limit_bytes is None:
        return None
    capacity_bytes = limit_bytes * target.partitions_count
    if size_bytes <= capacity_bytes:
        return None
    return (
        f"The records have up to {size_bytes:,} bytes before compression, and the retention of "
        f"{target.name} keeps {capacity_bytes:,}.",
        f"Run {topic_change(target.name, '-c', 'retention.bytes=-1')}.",
    )


def _refused_timestamps(case: _Case) -> _Texts:
    target, copies = case.target.facts, case.target.copies
    for timestamp_ms in copies.oldest_ms, copies.newest_ms:
        if timestamp_ms is None or not target.settings.refuses_timestamp(timestamp_ms, case.now_ms):
            continue
        side = "before" if timestamp_ms < case.now_ms else "after"
        return (
            (
                f"{target.name} will reject a timestamp {period(abs(case.now_ms - timestamp_ms))} "
                f"{side} the current time."
            ),
            f"Raise its message.timestamp.{side}.max.ms, or add `--ignore timestamp`.",
        )
    return None


def _too_large(case: _Case) -> _Texts:
    target, copies = case.target.facts, case.target.copies
    if copies.largest_bytes <= target.settings.max_message_bytes:
        return None
    return (
        f"The record at {copies.largest_place} needs up to {copies.largest_bytes:,} bytes, which "
        f"exceeds max.message.bytes of {target.name} ({target.settings.max_message_bytes:,}) "
        "unless it compresses well.",
        f"Run {topic_change(target.name, '-c', f'max.message.bytes={copies.largest_bytes}')}.",
    )


def _existing_records(case: _Case) -> _Texts:
    target = case.target
    if not target.offsets_count or case.options.is_continued:
        return None
    has = f"{target.facts.name} has up to {counted(target.offsets_count, 'record')} already."
    if target.facts.settings.is_compacted:
        return (
            (
                f"{has} Each copied record overwrites the value for its key, even if that value is "
                "newer."
            ),
            "Copy only the records whose keys you want to overwrite.",
        )
    if case.options.target is None or case.options.repeats or target.has_earlier_copies:
        return None
    return (
        f"{has} The copies are appended, even if it has the same records from elsewhere.",
        "For an exact copy, use a new topic.",
    )


def _other_readers(case: _Case) -> _Texts:
    target = case.target
    if not (groups := target.failures.other_readers(target.readers)):
        return None
    return (
        f"All groups that read {target.facts.name} get the returned records, also those that have "
        f"not failed on them: {listed(groups)}.",
        "If they can't handle a record twice, copy the letters to a topic of their own group.",
    )


_CHECKS: Final[dict[str, Callable[[_Case], _Texts]]] = {
    "unknown-settings": _unknown_settings,
    "codec": _forced_codec,
    "key-order": _key_order,
    "partitioner": _other_partitioner,
    "compaction": _lost_history,
    "missing-keys": _missing_keys,
    "expiring-keys": _expiring_keys,
    "retention-time": _expired,
    "retention-size": _over_retention_bytes,
    "timestamps": _refused_timestamps,
    "record-size": _too_large,
    "existing-records": _existing_records,
    "other-readers": _other_readers,
}
"""By the kind of its warning, each check of a target."""
_OF_STORAGE: Final = (
    "missing-keys",
    "retention-time",
    "retention-size",
    "timestamps",
    "record-size",
)
"""The checks that need no source topic."""
