"""Reads the brokers and topics of a cluster, so that successive readings do not go back in time.

Each broker learns of a change at its own pace, and a Metadata response does not tell its age. A
layout therefore comes from one response, preferably the controller's. Another broker's response
counts if it is provably as recent as the last one, or if nothing better arrives for some seconds.
"""

import asyncio
import math
from typing import Final

from duolog import Admin, Error
from duolog.brokers.cluster_client import ClusterClient
from duolog.brokers.pure.cluster_metadata import ClusterMetadata
from duolog.values import ClusterDescription
from duolog_protocol.broker.broker_messages import METADATA, MetadataRequest, MetadataResponse

from .samples import Layout, calls_of, cluster_of, read_cluster

_CHOSEN_BROKER_SECONDS: Final = 1.5
"""Maximum wait for a particular broker, after which another one is asked."""
_DOUBT_SECONDS: Final = 5.0
"""Time for which the last layout is preferred to answers that may be older."""
_SETTLING_SECONDS: Final = 10.0
"""Time that the elections may take after a broker has come or gone."""


class LatestLayout:
    """Decides which answers replace the known layout. Times are monotonic, in seconds."""

    def __init__(self) -> None:
        self.layout = Layout(ClusterDescription("", -1, ()), {})
        self.source_id: int | None = None
        """The broker that has sent the layout, if that is known."""
        self.is_settling = False
        """Whether brokers changed, or partitions lost their leaders, shortly before the answer."""
        self._changed_at = -math.inf
        self._doubted_since = math.inf

    def offer(self, layout: Layout, source_id: int | None, now: float) -> bool:
        """Take the answer of a broker unless it may be outdated. Return whether it was taken."""
        if self._is_recent(layout, source_id):
            self._doubted_since = math.inf
        else:
            # Doubt has to end, because a restored backup really does turn the epochs back.
            self._doubted_since = min(self._doubted_since, now)
            if now < self._doubted_since + _DOUBT_SECONDS:
                return False

        has_lost_leaders = not _leaderless(layout) <= _leaderless(self.layout)
        if self.layout.cluster.brokers and (
            has_lost_leaders or layout.cluster != self.layout.cluster
        ):
            self._changed_at = now
        self.is_settling = now < self._changed_at + _SETTLING_SECONDS
        self.layout = layout
        self.source_id = source_id
        return True

    def _is_recent(self, layout: Layout, source_id: int | None) -> bool:
        known = self.layout.cluster
        if not known.brokers or known.cluster_id != layout.cluster.cluster_id:
            return True

        steps = _epoch_steps(self.layout, layout)
        if steps:
            return min(steps) > 0

        # A controller that the others have removed may not have noticed it yet.
        is_controller = source_id == layout.cluster.controller_id and source_id in _ids(known)
        return is_controller or source_id == self.source_id


class LayoutReader:
    """Asks the broker that is most likely to know the latest layout."""

    def __init__(self, timeout: float = 30) -> None:
        self.latest = LatestLayout()
        self._timeout = timeout
        self._reading = asyncio.Lock()

    async def read(self, admin: Admin, cluster: ClusterDescription | None = None) -> Layout:
        """Return the latest layout. `cluster` is a result of `read_cluster`. Raises Error."""
        cluster = cluster or await read_cluster(admin, self._timeout)
        client = calls_of(admin).cluster()

        async with self._reading:  # concurrent responses could overtake each other
            has_answer = False
            for broker_id in self._sources(cluster):
                response = await self._ask(client, broker_id)
                if response and response.brokers and response.cluster_id == cluster.cluster_id:
                    has_answer = True
                    if self._offer(client, response, broker_id):
                        client.metadata.update(response, whole=True)
                        break

            if not has_answer:  # the bootstrap servers may still be reachable
                response = await client.fetch_metadata(None, timeout_ms=int(self._timeout * 1000))
                self._offer(client, response, None)
            return self.latest.layout

    def _sources(self, cluster: ClusterDescription) -> list[int]:
        """Return two brokers to ask. Without a controller, as with KRaft, the source stays."""
        preferred = (cluster.controller_id, self.latest.source_id)

        def rank(broker_id: int) -> int:
            return (*preferred, broker_id).index(broker_id)

        return sorted(_ids(cluster), key=rank)[:2]

    async def _ask(self, client: ClusterClient, broker_id: int) -> MetadataResponse | None:
        request = MetadataRequest(None, False, False)
        try:
            async with asyncio.timeout(min(self._timeout / 2, _CHOSEN_BROKER_SECONDS)):
                response: MetadataResponse = await client.call_node(broker_id, METADATA, request)
        except Error, TimeoutError:
            return None
        return response

    def _offer(
        self, client: ClusterClient, response: MetadataResponse, source_id: int | None
    ) -> bool:
        layout = layout_of(client, response)
        return self.latest.offer(layout, source_id, asyncio.get_running_loop().time())


def layout_of(client: ClusterClient, response: MetadataResponse) -> Layout:
    """Return the brokers and topics of one response."""
    metadata = ClusterMetadata()  # the client's own mixes the responses of all brokers
    metadata.update(response, whole=True)
    topics = {name: each for name, each in sorted(metadata.topics.items()) if each.partitions}
    return Layout(cluster_of(client, response), topics)


def _ids(cluster: ClusterDescription) -> list[int]:
    return [broker.node_id for broker in cluster.brokers]


def _leaderless(layout: Layout) -> set[tuple[str, int]]:
    return {
        (name, number)
        for name, topic in layout.topics.items()
        for number, state in topic.partitions.items()
        if state.leader_id < 0
    }


def _epoch_steps(old: Layout, new: Layout) -> set[int]:
    """Return the amounts by which leader epochs have changed."""
    steps = set()
    for name, topic in new.topics.items():
        earlier = old.topics.get(name)
        # Without ids, a topic that was created again would look like its own past.
        if earlier and topic.topic_id and earlier.topic_id == topic.topic_id:
            for number, state in topic.partitions.items():
                steps.add(state.leader_epoch - earlier.partitions.get(number, state).leader_epoch)
    return steps - {0}
