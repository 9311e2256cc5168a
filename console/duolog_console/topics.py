"""Handlers for topics, their settings and their records."""

from __future__ import annotations

from collections import Counter
from dataclasses import astuple
from typing import Any, Final

from aiohttp import web

from duolog import NewTopic, Producer, TopicPartition
from duolog.core.cluster_metadata import TopicInfo
from duolog.values import OffsetSpec
from duolog_cluster.operations.samples import read_offsets
from duolog_registry.schemas import Json

from .calls import INT32_MAX, Call, Handler
from .monitor import Monitor
from .rendering import bytes_of
from .scan import PARTITIONS_PER_STEP, Query, Scan, Unread

_PAGE: Final = 50
_PREVIEW_LENGTH: Final = 400
_FULL_LENGTH: Final = 1 << 20


def _sizes(monitor: Monitor) -> Counter[TopicPartition]:
    """Return the size of the largest replica of each partition."""
    found: Counter[TopicPartition] = Counter()
    for directories in monitor.log_dirs.values():
        for each in (replica for directory in directories for replica in directory.replicas):
            found[each.topic_partition] = max(found[each.topic_partition], each.size_bytes)
    return found


def _summary(monitor: Monitor, topic: TopicInfo, sizes: Counter[TopicPartition]) -> Json:
    own = [TopicPartition(topic.name, each) for each in topic.partitions]
    states = topic.partitions.values()
    policy = monitor.settings.get(topic.name, {}).get("cleanup.policy")
    return {
        "name": topic.name,
        "partitionCount": len(own),
        "replicas": max(len(each.replicas) for each in states),
        "offline": sum(each.leader_id < 0 for each in states),
        "outOfSync": sum(len(each.isr) < len(each.replicas) for each in states),
        "records": sum(max(monitor.ends.get(tp, 0) - monitor.starts.get(tp, 0), 0) for tp in own),
        "size": sum(sizes[tp] for tp in own) if sizes else None,
        "rate": monitor.traffic.last(topic.name),
        "policy": policy and policy.value,
    }


async def _named(call: Call) -> TopicInfo:
    name = call.text("name")
    if name not in call.monitor.layout.topics:
        await call.brokers.describe_topics(name)  # raises the reason, unless the topic is new
        await call.monitor.refresh()
    if name not in call.monitor.layout.topics:
        raise web.HTTPNotFound(text=f"topic {name!r} does not exist")
    return call.monitor.layout.topics[name]


async def _topics(call: Call) -> Any:
    sizes = _sizes(call.monitor)
    return [_summary(call.monitor, each, sizes) for each in call.monitor.layout.topics.values()]


async def _topic(call: Call) -> Any:
    topic, monitor = await _named(call), call.monitor
    sizes = _sizes(monitor)
    found = _summary(monitor, topic, sizes)
    match call.get("tab", str):
        case "partitions":
            found["traffic"] = monitor.traffic.points(topic.name)
            found["partitions"] = [
                each._asdict()
                | {"start": monitor.starts.get(tp), "end": monitor.ends.get(tp)}
                | {"size": sizes.get(tp)}
                for each in topic.partitions.values()
                for tp in [TopicPartition(topic.name, each.partition)]
            ]
        case "settings":
            settings = (await call.brokers.describe_configs(topic.name))[topic.name]
            found["settings"] = [{"name": n, **each._asdict()} for n, each in settings.items()]
        case "groups":
            found["groups"] = [
                {"name": name, "state": group.state, "lag": sum(lags)}
                for name, group in monitor.groups.items()
                if (lags := [n for tp, n in monitor.lags(group).items() if tp.topic == topic.name])
            ]
    return found


async def _broker(call: Call) -> Any:
    (settings,) = (await call.brokers.describe_broker_configs(call.number("id"))).values()
    return [{"name": name, **each._asdict()} for name, each in settings.items()]


async def _ranges(call: Call) -> Any:
    """Return the offsets that a scan covers. With `after`, these follow earlier ends."""
    topic, chosen = await _named(call), call.number("partition", -1)
    wanted = [TopicPartition(topic.name, n) for n in topic.partitions if chosen in (-1, n)]
    if not wanted:
        raise web.HTTPNotFound(text=f"topic {topic.name!r} has no partition {chosen}")
    origin, after = call.get("from", str), dict(call.rows("after", int, int))
    lowest = call.number("offset", 0) if origin == "offset" else 0
    new = [tp for tp in wanted if tp.partition not in after]
    starts = await read_offsets(call.brokers, new, OffsetSpec.EARLIEST)
    starts |= {tp: after[tp.partition] for tp in wanted if tp.partition in after}
    ends = await read_offsets(call.brokers, starts, OffsetSpec.LATEST)
    unread = [
        (tp.partition, max(starts[tp], lowest), end, 0)
        for tp, end in sorted(ends.items())
        if max(starts[tp], lowest) < end
    ]
    notes = []
    if missing := [tp.partition for tp in wanted if tp not in ends]:
        notes.append(f"Unavailable partitions are left out: {', '.join(map(str, missing[:20]))}")
    if len(unread) > PARTITIONS_PER_STEP and not call.get("search", str):
        notes.append(f"Each page shows records of the next {PARTITIONS_PER_STEP} partitions.")
    after |= {tp.partition: end for tp, end in ends.items()}
    return {"unread": unread, "ends": list(after.items()), "notes": notes}


async def _scan(call: Call) -> Any:
    is_full = call.get("full", bool)
    query = Query(
        (await _named(call)).name,
        call.get("from", str) in ("newest", "live"),
        call.get("search", str).casefold(),
        call.get("format", str) or "auto",
        1 if is_full else max(call.number("limit", _PAGE, _PAGE), 1),
        _FULL_LENGTH if is_full else _PREVIEW_LENGTH,
        max(call.number("time"), 0) if call.get("from", str) == "time" else None,
    )
    unread = [Unread(*each) for each in call.rows("unread", int, int, int, int)]
    if not all(0 <= each.start <= each.end < 2**63 and each.span >= 0 for each in unread):
        raise web.HTTPBadRequest(text="unread contains an invalid range of offsets")
    scan = Scan(call.brokers, call.serde, query)
    rows, unread = await scan.step(unread)
    return {"rows": rows, "unread": list(map(astuple, unread)), "notes": scan.problems}


async def _produce(call: Call) -> Any:
    topic, partition = await _named(call), call.number("partition", -1)
    if partition != -1 and partition not in topic.partitions:
        raise web.HTTPNotFound(text=f"topic {topic.name!r} has no partition {partition}")

    async def encoded(part: str) -> bytes | None:
        text, style = call.get(part, str), call.get(f"{part}Format", str)
        if style == "schema":
            return await call.serde.encode(f"{topic.name}-{part}", text)
        return None if part == "key" and not text else bytes_of(text, style)

    key, value = await encoded("key"), await encoded("value")
    headers = [(name, bytes_of(text, "text")) for name, text in call.pairs("headers")]
    async with Producer(**call.client, delivery_timeout_ms=15_000, max_block_ms=5_000) as producer:
        stored = await producer.send_and_wait(
            topic.name, value, key, None if partition == -1 else partition, headers=headers
        )
    return {"partition": stored.partition, "offset": stored.offset}


async def _create(call: Call) -> None:
    counts = call.number("partitions", -1, INT32_MAX), call.number("replicas", -1, 2**15 - 1)
    settings = dict(call.pairs("settings"))
    await call.brokers.create_topics(NewTopic(call.text("name"), *counts, topic_configs=settings))


async def _alter(call: Call) -> None:
    change = {call.text("setting"): call.get("value", str).strip() or None}
    await call.brokers.alter_configs({call.text("name"): change})


async def _grow(call: Call) -> None:
    count = call.number("partitions", None, INT32_MAX)
    await call.brokers.create_partitions({call.text("name"): count})


async def _delete(call: Call) -> None:
    await call.brokers.delete_topics(call.text("name"))


READS: Final[dict[str, Handler]] = {
    "topics": _topics,
    "topic": _topic,
    "topic/ranges": _ranges,
    "topic/scan": _scan,
    "broker": _broker,
}
WRITES: Final[dict[str, Handler]] = {
    "topic/produce": _produce,
    "topic/create": _create,
    "topic/alter": _alter,
    "topic/grow": _grow,
    "topic/delete": _delete,
}
