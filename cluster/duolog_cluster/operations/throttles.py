"""Set, find and remove the throttle of reassignments (KIP-73).

A throttle has two parts: topic settings list the throttled replicas, and broker settings give the
rate.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from duolog import Admin
from duolog.values import ConfigValue

THROTTLED_REPLICAS: Final = [
    f"{side}.replication.throttled.replicas" for side in ("leader", "follower")
]
_RATES: Final = [f"{side}.replication.throttled.rate" for side in ("leader", "follower")]


def is_throttled(settings: Mapping[str, ConfigValue]) -> bool:
    """Return whether the settings of a topic name replicas to throttle."""
    return any(settings[name].value for name in THROTTLED_REPLICAS if name in settings)


async def throttled_brokers(admin: Admin) -> list[int]:
    """Return the running brokers that have a rate of the kind that `set_throttle` sets."""
    return [
        broker_id
        for broker_id, settings in (await admin.describe_broker_configs()).items()
        if any(settings[x].source == "dynamic_broker_config" for x in _RATES if x in settings)
    ]


async def set_throttle(admin: Admin, topics: Iterable[str], rate: int) -> None:
    """Limit the bytes per second that each broker copies for new replicas of these topics."""
    await _alter_topics(admin, topics, "*")
    await _alter_brokers(admin, rate)


async def remove_throttle(admin: Admin, topics: Iterable[str]) -> None:
    """Remove the throttle of topics, except where running reassignments may need it."""
    moving = {key.topic for key in await admin.list_partition_reassignments()}
    await _alter_topics(admin, set(topics) - moving, None)
    if not moving:
        await _alter_brokers(admin, None)


async def _alter_topics(admin: Admin, topics: Iterable[str], replicas: str | None) -> None:
    await admin.alter_configs(
        dict.fromkeys(sorted(topics), dict.fromkeys(THROTTLED_REPLICAS, replicas))
    )


async def _alter_brokers(admin: Admin, rate: int | None) -> None:
    brokers = (await admin.describe_cluster()).brokers
    rates: dict[str, Any] = dict.fromkeys(_RATES, rate)
    await admin.alter_broker_configs({e.node_id: rates for e in brokers})
