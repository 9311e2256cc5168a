"""The share session of a `ShareConsumer` with one broker (KIP-932).

It sends one ShareFetch or ShareAcknowledge request at a time.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from duolog_protocol.apis import Api
from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker.share_messages import FINAL_EPOCH, FIRST_EPOCH
from duolog_protocol.errors import ConnectionLostError, Error, broker_error

from ..brokers.cluster_client import ClusterClient
from ..brokers.connection import Purpose

PartitionId = tuple[str, int]
"""A topic id and a partition number."""


class FetchLimits(NamedTuple):
    """The fields of ShareFetch that the settings decide."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    max_records: int
    batch_size: int
    acquire_mode: int


class ShareSession:
    """One session. After an error it stays closed, and the broker releases its records."""

    def __init__(self, cluster: ClusterClient, node_id: int, names: tuple[str, str]) -> None:
        """`names` has the ids of the group and of the member."""
        self.unsent: dict[PartitionId, dict[int, int]] = {}
        """Acknowledgements: their types by offset."""
        self.failure: Error | None = None
        self.lock = asyncio.Lock()
        """Held during `fetch` and `acknowledge`."""
        self.partitions: set[PartitionId] = set()
        self._cluster = cluster
        self._node_id = node_id
        self._names = names
        self._epoch = FIRST_EPOCH

    async def fetch(
        self, partitions: set[PartitionId], limits: FetchLimits
    ) -> dict[PartitionId, share.FetchedPartition]:
        """Acquire records of these partitions. Raises Error."""
        added = _topics(dict.fromkeys(sorted(partitions - self.partitions), ()))
        forgotten = [
            share.ForgottenPartitions(topic_id, (number,))
            for topic_id, number in sorted(self.partitions - partitions)
        ]
        self.partitions = partitions
        request = share.ShareFetchRequest(
            *self._names, self._epoch, *limits, False, added, tuple(forgotten)
        )
        response = await self._call(share.SHARE_FETCH, request, limits.max_wait_ms)
        return {
            (topic.topic_id, result.partition): result
            for topic in response.topics
            for result in topic.partitions
        }

    async def acknowledge(self, *, closes: bool = False) -> dict[PartitionId, Error]:
        """Send the acknowledgements. Returns the partitions for which they have failed."""
        unsent, self.unsent = self.unsent, {}
        if not unsent and (not closes or self._epoch == FIRST_EPOCH):
            return {}
        request = share.ShareAcknowledgeRequest(
            *self._names,
            FINAL_EPOCH if closes else self._epoch,
            any(share.RENEW in each.values() for each in unsent.values()),
            _topics({key: _batches(types) for key, types in unsent.items()}),
        )
        try:
            response = await self._call(share.SHARE_ACKNOWLEDGE, request)
        except Error as error:
            return dict.fromkeys(unsent, error)
        return {
            (topic.topic_id, each.partition): broker_error(
                each.error_code, each.error_message or ""
            )
            for topic in response.topics
            for each in topic.partitions
            if each.error_code
        }

    async def _call[
        Q: NamedTuple,
        Response: share.ShareFetchResponse | share.ShareAcknowledgeResponse,
    ](self, api: Api[Q, Response], request: Q, wait_ms: int = 0) -> Response:
        cluster = self._cluster
        if self.failure is not None:
            raise self.failure
        self._epoch = self._epoch % (2**31 - 1) + 1
        try:
            address = cluster.address_of(self._node_id)
            if address is None:
                raise ConnectionLostError(f"broker {self._node_id} has left the cluster")
            timeout_ms = cluster.settings.request_timeout_ms + wait_ms
            response = await cluster.call_watched(
                address, api, request, timeout_ms, Purpose.FETCH, wait_ms
            )
            if response.error_code:
                raise broker_error(response.error_code, response.error_message or "")
        except Error as error:
            self.failure = error
            raise
        return response


def _topics(
    batches: Mapping[PartitionId, Iterable[share.AcknowledgementBatch]],
) -> tuple[share.TopicAcknowledgements, ...]:
    topics: dict[str, list[share.PartitionAcknowledgements]] = {}
    for (topic_id, number), each in batches.items():
        topics.setdefault(topic_id, []).append(share.PartitionAcknowledgements(number, tuple(each)))
    return tuple([share.TopicAcknowledgements(name, tuple(x)) for name, x in topics.items()])


def _batches(types: Mapping[int, int]) -> list[share.AcknowledgementBatch]:
    first, last, kinds = min(types), max(types), set(types.values())
    if len(kinds) == 1 and last - first + 1 == len(types):
        return [share.AcknowledgementBatch(first, last, tuple(kinds))]

    runs: list[list[int]] = []
    for offset, kind in sorted(types.items()):
        if runs and runs[-1][1:] == [offset - 1, kind]:
            runs[-1][1] = offset
        else:
            runs.append([offset, offset, kind])
    return [share.AcknowledgementBatch(first, last, (kind,)) for first, last, kind in runs]
