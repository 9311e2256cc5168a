"""Describes the new target of a copy, which is like its source as far as the cluster allows."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from duolog import Admin, NewTopic
from duolog_protocol.errors import InvalidConfigError

from ..throttles import THROTTLED_REPLICAS
from ..topic_settings import TopicSettings
from ..topics import replica_count
from .copy_routes import TopicFacts

_DECISIVE: Final = frozenset(
    {
        "cleanup.policy",
        "max.message.bytes",
        "message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms",
        "message.timestamp.type",
        "retention.bytes",
        "retention.ms",
    }
)
"""Another cluster's defaults for these could refuse, change or delete the copies."""
_OF_THE_CLUSTER: Final = "min.insync.replicas"


class Clone(NamedTuple):
    """A topic that the target's cluster has agreed to create."""

    topic: NewTopic
    facts: TopicFacts
    dropped: list[str]
    """The settings of the source that it doesn't get, as NAME=VALUE."""


async def plan_clone(
    source_admin: Admin,
    source: TopicFacts,
    admin: Admin,
    name: str,
    *,
    is_elsewhere: bool,
    keeps_timestamps: bool,
) -> Clone:
    """Check a topic like `source` with `admin`, for the same cluster or another. Raises Error."""
    (description,) = await source_admin.describe_topics(source.name)
    described = (await source_admin.describe_configs(source.name))[source.name]
    wanted = {
        key: setting.value
        for key, setting in described.items()
        if setting.value is not None and key not in THROTTLED_REPLICAS
        if not setting.is_default or (is_elsewhere and key in _DECISIVE)
    }
    replicas = -1 if is_elsewhere else replica_count(description)
    topic = NewTopic(name, source.partitions_count, replicas)

    settings = dict(wanted)
    if keeps_timestamps and source.settings.sets_timestamps:
        settings["message.timestamp.type"] = "CreateTime"
    if is_elsewhere:
        settings.pop(_OF_THE_CLUSTER, None)
        if not await _accepts(admin, topic, settings):
            settings = {k: v for k, v in settings.items() if await _accepts(admin, topic, {k: v})}
    topic = topic._replace(topic_configs=settings)
    await admin.create_topics(topic, validate_only=True)

    dropped = [f"{key}={value}" for key, value in wanted.items() if key not in settings]
    effective = TopicSettings(settings if is_elsewhere else source.settings.values | settings)
    return Clone(topic, TopicFacts(name, source.partitions_count, effective, is_new=True), dropped)


async def _accepts(admin: Admin, topic: NewTopic, settings: Mapping[str, str]) -> bool:
    try:
        await admin.create_topics(topic._replace(topic_configs=settings), validate_only=True)
    except InvalidConfigError:
        return False
    return True
