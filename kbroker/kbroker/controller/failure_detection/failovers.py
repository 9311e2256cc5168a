"""Shortens the failover for Kafka's clients by timing the Metadata responses after a broker dies.

A client asks for metadata as soon as its connection closes, before the controller has chosen new
leaders. If the response names the old leader or none, the client waits for its retry back-off: up
to a second in librdkafka. The broker therefore delays such a response until the election, for a
limited time.

librdkafka also loses a second or two if a broker leaves the metadata before its partitions have
moved to their new leaders. Responses therefore list the dead broker a little longer.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from duolog_runtime.clocks import Clock

from ...metadata.metadata_image import BrokerInfo, MetadataImage, TopicImage

NOTICE_MS: Final = 5
"""Wait of each request about partitions with another leader. The connections of a process close one
after another, so a client can notice its end before this broker does."""
ELECTION_MS: Final = 500
"""Maximum time for which a request waits for an election, and for which a loss counts."""
LISTED_MS: Final = 2_000
"""Time for which the metadata of its topics lists a broker that is no longer registered."""


class Failovers:
    """The brokers that have ended a moment ago, as far as this broker can tell."""

    def __init__(self, image: Callable[[], MetadataImage], clock: Clock) -> None:
        self._image = image
        self._clock = clock
        self._lost_ms: dict[int, int] = {}
        """By broker id: the time at which its connection or its registration has ended."""
        self._followed: set[int] = set()
        """The leaders to which this broker has a connection."""
        self._known: dict[int, BrokerInfo] = {}
        self._departed: dict[int, tuple[BrokerInfo, int]] = {}
        """By broker id: its last registration, and the time at which that was gone."""
        self._changed = asyncio.Event()

    def on_link(self, broker_id: int, is_open: bool) -> None:
        """Record that the connection of a follower to its leader has opened or closed."""
        if is_open:
            self._followed.add(broker_id)
            self._lost_ms.pop(broker_id, None)
            self._announce()
        else:
            self._followed.discard(broker_id)
            self._lost_ms[broker_id] = self._clock.now_ms()

    async def on_round(self) -> None:
        """Record that the image may have changed."""
        self._look()
        self._announce()

    def _announce(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _look(self) -> None:
        """Notice departures, and forget old ones."""
        brokers, now_ms = self._image().live_brokers, self._clock.now_ms()
        for broker_id in self._known.keys() - brokers.keys():
            self._departed[broker_id] = self._known[broker_id], now_ms
            self._lost_ms[broker_id] = now_ms
        self._known = dict(brokers)
        self._lost_ms = {key: ms for key, ms in self._lost_ms.items() if now_ms < ms + ELECTION_MS}
        self._departed = {
            key: each
            for key, each in self._departed.items()
            if now_ms < each[1] + LISTED_MS and key not in brokers
        }

    async def wait_for_leaders(self, names: Collection[str] | None) -> None:
        """Wait while a leader of these topics, or of any topic, is about to be replaced."""
        self._look()
        if names and self._has_successor(names, self._followed):
            await asyncio.sleep(NOTICE_MS / 1000)
        with suppress(TimeoutError):
            async with asyncio.timeout(ELECTION_MS / 1000):
                while self._has_successor(names, self._lost_ms.keys()):
                    await self._changed.wait()

    def _topics(self, names: Collection[str] | None) -> Collection[TopicImage]:
        topics = self._image().topics
        return topics.values() if names is None else [topics[x] for x in names if x in topics]

    def _has_successor(self, names: Collection[str] | None, leaders: Collection[int]) -> bool:
        """Return whether one of these brokers leads a partition that another one can take over."""
        live = self._known.keys() - self._lost_ms.keys()
        return bool(leaders) and any(
            each.leader_id in leaders and bool(live.intersection(each.isr) - {each.leader_id})
            for topic in self._topics(names)
            for each in topic.partitions.values()
        )

    def departed(self, names: Collection[str]) -> list[BrokerInfo]:
        """Return the brokers with replicas of these topics that have left a moment ago."""
        self._look()
        return [
            broker
            for broker_id, (broker, _) in self._departed.items()
            if any(
                broker_id in each.replicas
                for topic in self._topics(names)
                for each in topic.partitions.values()
            )
        ]
