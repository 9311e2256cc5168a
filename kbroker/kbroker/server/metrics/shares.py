"""The metrics of share groups. The leader of a partition reports its records."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from .endpoint import Row, labels

if TYPE_CHECKING:
    from .view import BrokerView

_EVENTS: Final = ("acquire", "accept", "release", "reject", "renew", "gap", "expire", "exhaust")


def share_rows(broker: BrokerView) -> Iterator[Row]:
    """Yield the numbers of sessions and records."""
    shares = broker.shares
    if shares is None:
        return
    sessions = [("", len(shares.sessions.by_member))]
    name = "kafka_server_sharesessioncache_sharesessionscount"
    yield name, "Open share sessions", "gauge", sessions
    events = [(labels(event=each), shares.partitions.events[each]) for each in _EVENTS]
    yield "kbroker_share_records_total", "Records of share groups, by event", "counter", events
    windows = [
        (
            labels(group=group_id, topic=each.replica.key[0], partition=str(key[1])),
            each,
            each.window,
        )
        for group_id, partitions in shares.partitions.by_group.items()
        for key, each in partitions.items()
        if each.window is not None and each.is_of(each.replica)
    ]
    locked = ((names, window.locked_count) for names, _, window in windows)
    yield "kbroker_share_locked_records", "Records that members have acquired", "gauge", locked
    lags = (
        (names, window.snapshot().lag(each.replica.state.high_watermark))
        for names, each, window in windows
    )
    yield "kbroker_share_lag", "Unfinished records of a group that has members", "gauge", lags
