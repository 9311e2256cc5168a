"""The console's API for topics, their settings and the versions of their schemas."""

from __future__ import annotations

import contextlib
from collections.abc import Container
from typing import Any, Final

from aiohttp import web

from duolog import Error, NewTopic, TopicPartition
from duolog.brokers.pure.cluster_metadata import TopicInfo
from duolog.values import OffsetSpec
from duolog_cluster.operations.cluster_state import GROUP_OFFSETS, GROUPS, counted
from duolog_cluster.operations.health.availability import Availability
from duolog_cluster.operations.name_patterns import matching
from duolog_cluster.operations.plans import require_unchanged
from duolog_cluster.operations.topic_plans import (
    ShownIds,
    plan_alteration,
    plan_creation,
    plan_deletion,
    plan_purge,
)
from duolog_cluster.operations.topics import (
    count_bound,
    replica_sizes,
    summaries,
)
from duolog_cluster.units import without_unit
from duolog_registry.schemas import Json
from duolog_registry.store import TOPIC as SCHEMAS_TOPIC

from .calls import INT32_MAX, Call, Handler
from .monitor import Monitor
from .overview import partition_fields


def _summaries(
    monitor: Monitor, verdicts: dict[str, Availability], name: str | None = None
) -> list[Json]:
    reader, refused = monitor.reader, {x["topic"] for x in monitor.refusals if x["age_ms"] < 60_000}
    topics = [each for each in reader.topics() if name in (None, each.name)]
    return [
        {
            "name": each.name,
            "isInternal": reader.layout.topics[each.name].is_internal,
            "partitionCount": each.partitions,
            "replicas": each.replicas,
            "offline": each.offline,
            "unwritable": each.unwritable,
            "outOfSync": each.out_of_sync,
            "records": each.offsets,
            "recordsBound": count_bound(
                each, reader.starts, monitor.ends, is_compacted=reader.may_be_compacted(each.name)
            ),
            "size": each.size_bytes,
            "diskSize": each.disk_bytes,
            "newest": each.newest_ms,
            "isRefusing": each.name in refused,
            "rate": monitor.traffic.last(each.name),
            "policy": policy and policy.value,
        }
        for each in summaries(
            topics,
            reader.starts,
            monitor.ends,
            reader.log_dirs,
            reader.times,
            verdicts,
            reader.offset_gaps,
        )
        for policy in [reader.settings.get(each.name, {}).get("cleanup.policy")]
    ]


async def _topics(call: Call) -> Any:
    return _summaries(call.monitor, call.monitor.verdicts())


async def _refusals(call: Call) -> Any:
    return call.monitor.refusals[:20]


async def _matching(call: Call) -> list[Json]:
    topics = call.monitor.reader.layout.topics
    names = matching([name for name in topics if name[0] != "_"], call.text("pattern"))
    return [{"name": name, "id": topics[name].topic_id} for name in names]


async def _topic(call: Call) -> Any:
    topic, monitor = await call.topic(), call.monitor
    sizes = replica_sizes(monitor.reader.log_dirs)
    verdicts = monitor.verdicts()
    (summary,) = _summaries(monitor, verdicts, topic.name)
    summary["refusals"] = [each for each in monitor.refusals if each["topic"] == topic.name][:3]
    summary["topic_id"] = topic.topic_id
    summary["ends"] = [
        (tp.partition, end) for tp, end in monitor.ends.items() if tp[0] == topic.name
    ]
    match call.get("tab", str):
        case "partitions":
            summary["traffic"] = monitor.traffic.points(topic.name)
            summary["partitions"] = [
                each._asdict()
                | partition_fields(verdicts[f"{tp.topic}-{tp.partition}"])
                | {"start": monitor.reader.starts.get(tp), "end": monitor.ends.get(tp)}
                | {"size": max(sizes.get(tp, ()), default=None)}
                for each in topic.partitions.values()
                for tp in [TopicPartition(topic.name, each.partition)]
            ]
        case "settings":
            settings = (await call.brokers.describe_configs(topic.name))[topic.name]
            summary["settings"] = [{"name": n, **each._asdict()} for n, each in settings.items()]
        case "producers":
            summary["producers"] = await _producers(call, topic)
        case "groups":
            call.require_known(GROUPS, GROUP_OFFSETS)
            readers = {name for name, x in monitor.reader.reports.items() if topic.name in x.topics}
            summary["groups"] = [
                {"name": name, "state": group.state, **monitor.reader.status_of(name)._asdict()}
                | {"lag": sum(n for tp, n in monitor.lags(group).items() if tp.topic == topic.name)}
                | {"isLagPartial": topic.name in monitor.reader.partial_lag_topics(name)}
                for name, group in monitor.reader.groups.items()
                if name in readers or any(tp.topic == topic.name for tp in group.offsets)
            ]
    return summary


async def _producers(call: Call, topic: TopicInfo) -> list[Json]:
    """Return the idempotent producers that the partitions with a leader remember."""
    led = [TopicPartition(topic.name, n) for n, x in topic.partitions.items() if x.leader_id >= 0]
    found: dict[int, Json] = {}
    for tp, producers in (await call.brokers.describe_producers(led)).items():
        for each in producers:
            row = found.setdefault(each.producer_id, {"partitions": [], "time": -1, "name": None})
            row["partitions"].append(tp.partition)
            row["time"] = max(row["time"], each.last_timestamp_ms)
    for listed in await call.brokers.list_transactions(producer_ids=list(found)) if found else ():
        found[listed.producer_id]["name"] = listed.transactional_id
    rows = [{"id": str(producer_id), **each} for producer_id, each in found.items()]
    return sorted(rows, key=lambda each: -each["time"])


async def _broker(call: Call) -> Any:
    (settings,) = (await call.brokers.describe_broker_configs(call.number("id"))).values()
    return [{"name": name, **each._asdict()} for name, each in settings.items()]


async def _create(call: Call) -> None:
    counts = call.number("partitions", -1, INT32_MAX), call.number("replicas", -1, 2**15 - 1)
    settings = {name: without_unit(name, value) for name, value in call.pairs("settings")}
    topic = NewTopic(call.text("name"), *counts, topic_configs=settings)
    await call.apply(await plan_creation(call.brokers, [topic]))


def _shown_topic(call: Call) -> ShownIds:
    return {call.text("name"): call.shown("topic_id", str)}


async def _alter(call: Call) -> None:
    name, setting = call.text("name"), call.text("setting")
    change = {setting: without_unit(setting, call.get("value", str).strip()) or None}
    plan = await plan_alteration(call.brokers, _shown_topic(call), change)
    if (old := call.shown("old_value", str)) is not None:
        current = (await call.brokers.describe_configs(name))[name].get(setting)
        require_unchanged(setting, old, current and current.value)
    await call.apply(plan)


async def _grow(call: Call) -> None:
    count = call.number("partitions", None, INT32_MAX)
    await call.apply(await plan_alteration(call.brokers, _shown_topic(call), {}, count))


async def _stored_schemas(call: Call, names: Container[str]) -> str:
    """Say what the registry's topic contains, if it is among the names."""
    if SCHEMAS_TOPIC in names:
        with contextlib.suppress(Error):
            entries = list((await call.schemas.state()).entries(deleted=True))
            subjects = counted(len({each["subject"] for each in entries}), "subject")
            return f"{subjects} with {counted(len(entries), 'version')}"
    return ""


async def _delete(call: Call) -> None:
    """Delete the topic `name`, or all of `shown`, which has names and ids."""
    shown = dict(call.rows("shown", str, str)) or _shown_topic(call)
    schemas = await _stored_schemas(call, shown)
    await call.apply(await plan_deletion(call.brokers, shown, schemas=schemas))


async def _empty(call: Call) -> None:
    """Delete the records that the page has counted: those before its `ends`."""
    topic, chosen = await call.topic(), call.number("partition", -1)
    if chosen != -1 and chosen not in topic.partitions:
        raise web.HTTPNotFound(text=f"topic {topic.name!r} has no partition {chosen}")
    partitions = [TopicPartition(topic.name, n) for n in topic.partitions if chosen in (-1, n)]
    before = dict.fromkeys(partitions, OffsetSpec.LATEST)
    if "ends" in call.values:
        ends = dict(call.rows("ends", int, int))
        require_unchanged("the list of partitions", True, all(x[1] in ends for x in partitions))
        before = {tp: ends[tp.partition] for tp in partitions}
    schemas = await _stored_schemas(call, [topic.name])
    plan = await plan_purge(
        call.brokers, before, shown_id=call.shown("topic_id", str), schemas=schemas
    )
    await call.apply(plan)


async def _differences(call: Call) -> Any:
    subject = call.text("subject")
    old, new = [await call.schemas.version(subject, call.number(each)) for each in ("old", "new")]
    return await call.child.run("differences", old, new, what="The comparison")


READS: Final[dict[str, Handler]] = {
    "topics": _topics,
    "topic": _topic,
    "refusals": _refusals,
    "topic/matching": _matching,
    "broker": _broker,
    "schema/differences": _differences,
}
WRITES: Final[dict[str, Handler]] = {
    "topic/create": _create,
    "topic/alter": _alter,
    "topic/grow": _grow,
    "topic/empty": _empty,
    "topic/delete": _delete,
}
