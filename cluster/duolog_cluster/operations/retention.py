"""Counts the records that a change of settings would delete at once.

A topic's value of a setting comes from the first of its synonyms (KIP-226): the topic's own value,
then the brokers' dynamic and static ones, then the default. So one rule covers changes of topics
and of brokers, including a return to the default.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from duolog import Admin, Error, TopicPartition
from duolog.values import OffsetSpec, TopicDescription
from duolog_protocol.broker import admin_messages as am
from duolog_runtime.clocks import RealClock

from .phrases import counted
from .samples import Offsets, calls_of, count_offsets, read_offsets, read_resources
from .topic_settings import CLEANUP_POLICY, TopicSettings
from .topics import partitions_in, replica_sizes

Changes = Mapping[str, str | None]
"""The new values of settings; None restores a default."""
_DEFAULTS: Final = {
    "retention.ms": "604800000",
    "retention.bytes": "-1",
    CLEANUP_POLICY: "delete",
}
_UNITS_MS: Final = {"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}


def affects_records(changes: Changes, source: am.ConfigSource) -> bool:
    """Return whether a change can delete records, depending on what the topics contain."""
    names = [_name_at(source, name) for name in _DEFAULTS]
    return any(changes.get(name, "-1") != "-1" for name in names)


async def losses_of_settings(
    admin: Admin, topics: Sequence[TopicDescription], changes: Changes, source: am.ConfigSource
) -> list[str]:
    """Describe what valid changes at this level delete. An unknown loss counts as one."""
    if not affects_records(changes, source):
        return []
    names = [topic.name for topic in topics]
    resources = await read_resources(calls_of(admin), am.ResourceType.TOPIC, names)
    sizes = _Sizes(admin)
    losses = []
    for topic in topics:
        if (resource := resources[topic.name]).error_code:
            losses.append(f"The settings of {topic.name} are hidden, so it may lose records.")
            continue
        settings = {config.name: config for config in resource.configs}
        old, new = _cleanup(settings, {}, source), _cleanup(settings, changes, source)
        losses += await _losses(admin, topic, old, new, sizes)
    return losses


async def stored_ranges(admin: Admin, topic: TopicDescription) -> tuple[Offsets, Offsets] | None:
    """Return the start and end offsets of a topic; None if a partition does not answer."""
    partitions = partitions_in(topic)
    starts = await read_offsets(calls_of(admin), partitions, OffsetSpec.EARLIEST)
    ends = await read_offsets(calls_of(admin), partitions, OffsetSpec.LATEST)
    return (starts, ends) if len(starts) == len(ends) == len(partitions) else None


def _name_at(source: am.ConfigSource, name: str) -> str:
    return name if source == am.ConfigSource.TOPIC_CONFIG else f"log.{name}"


def _cleanup(
    settings: Mapping[str, am.DescribedConfig], changes: Changes, source: am.ConfigSource
) -> TopicSettings:
    return TopicSettings({name: _value(settings[name], changes, source) for name in _DEFAULTS})


def _value(setting: am.DescribedConfig, changes: Changes, source: am.ConfigSource) -> str:
    """Return the value of a topic's setting after the changes."""
    name = _name_at(source, setting.name)
    is_overridden = setting.source == am.ConfigSource.TOPIC_CONFIG != source
    if name not in changes or is_overridden:
        return setting.value or _DEFAULTS[setting.name]
    if (value := changes[name]) is not None:
        return value
    for synonym in setting.synonyms:
        if synonym.value is not None and (synonym.name, synonym.source) != (name, source):
            unit_ms = _UNITS_MS.get(synonym.name)
            return str(int(synonym.value) * unit_ms) if unit_ms else synonym.value
    return _DEFAULTS[setting.name]


class _Sizes:
    """Reads the sizes of all partitions when the first topic needs them."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._sizes: dict[TopicPartition, list[int]] | None = None

    async def of(self, partition: TopicPartition) -> int | None:
        if self._sizes is None:
            self._sizes = {}
            with suppress(Error):  # this needs a permission on the cluster
                self._sizes = replica_sizes(await self._admin.describe_log_dirs())
        return max(self._sizes.get(partition, ()), default=None)


def _is_stricter(new: int | None, old: int | None) -> bool:
    return new is not None and (old is None or new < old)


async def _losses(
    admin: Admin, topic: TopicDescription, old: TopicSettings, new: TopicSettings, sizes: _Sizes
) -> list[str]:
    shortens = _is_stricter(new.retention_ms, old.retention_ms)
    shrinks = _is_stricter(new.retention_bytes, old.retention_bytes)
    compacts = new.is_compacted and not old.is_compacted
    if not (shortens or shrinks or compacts):
        return []

    unknown = [f"A partition of {topic.name} does not answer, so it may lose records."]
    if (ranges := await stored_ranges(admin, topic)) is None:
        return unknown
    starts, ends = ranges
    filled = [partition for partition in ends if ends[partition] > starts[partition]]
    total = counted(await count_offsets(admin, starts, ends), "record")

    losses = []
    if shortens and new.retention_ms is not None:
        oldest_ms = max(RealClock().wall_ms() - new.retention_ms, 0)
        kept = await read_offsets(calls_of(admin), filled, oldest_ms)
        if len(kept) < len(filled):
            return unknown
        new_starts = {x: ends[x] if kept[x] < 0 else kept[x] for x in filled}
        if count := await count_offsets(admin, starts, new_starts):
            losses.append(
                f"A retention of {new.retention_ms} ms deletes {count} of the {total} in "
                f"{topic.name}."
            )
    if shrinks and new.retention_bytes is not None:
        known = [await sizes.of(partition) for partition in filled]
        if excess := [size for size in known if size is None or size > new.retention_bytes]:
            losses.append(
                f"A limit of {new.retention_bytes} bytes can delete the oldest records in "
                f"{counted(len(excess), 'partition')} of {topic.name}, which has {total}."
            )
    if compacts and filled:
        losses.append(
            f"Compaction keeps only the last value of each key in {topic.name}, which has {total}."
        )
    return losses
