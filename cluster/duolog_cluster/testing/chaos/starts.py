"""The faults that chaos mode injects into the requests that a Kafka client sends when it starts.

These requests are Metadata, ListOffsets and OffsetFetch. None of the faults closes a connection,
because even a correct client may give up if it cannot reach any broker at its start.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_protocol.broker.broker_messages import LATEST_TIMESTAMP, MetadataResponse, TopicMetadata
from duolog_protocol.error_codes import KafkaErrorCode

from ..faults.exchange import Exchange
from ..observation.members import ObservedConsumers
from .brokers import SLOW_SECONDS
from .context import ChaosContext

_UNKNOWN_SECONDS: Final = 0.3
"""Time for which the brokers do not know a new topic."""
_REPLICATION_SECONDS: Final = 0.05
"""Time until the high watermark, which a lookup returns, has passed a new record."""
_END_SECONDS: Final = 4.0
"""Maximum wait of a lookup for the next record; many programs allow a lookup 5 s."""


class StartChaos:
    """Injects faults into the first requests of a client.

    Its hooks run on the threads of the brokers.
    """

    def __init__(self, context: ChaosContext, members: ObservedConsumers) -> None:
        self._context = context
        self._members = members
        self._unknown: dict[tuple[str, str], Callable[[], bool]] = {}
        """By client id and topic: whether the brokers have learned of the topic."""

    def on_metadata(self, exchange: Exchange) -> None:
        """Delay the first Metadata response of a test, and hide new topics from their creator."""
        hidden = set()
        for key, is_known in self._unknown.copy().items():
            if is_known():
                self._unknown.pop(key, None)
            elif key[0] == exchange.seen.client_id:
                hidden.add(key[1])
        if hidden:
            exchange.check.edits.append(partial(_without, hidden, exchange.message.topics is None))
        elif self._context.inject(exchange, "metadata", "the cluster", {"slow"}):
            exchange.may_answer = self._context.after(SLOW_SECONDS)

    def on_topics_created(self, exchange: Exchange) -> None:
        """Let the brokers be late to learn of a topic."""
        for each in () if exchange.message.validate_only else exchange.response.topics:
            if not each.error_code and self._context.inject(
                exchange, "new-topic", each.name, {"unknown-topic"}
            ):
                key = exchange.seen.client_id, each.name
                self._unknown[key] = self._context.after(_UNKNOWN_SECONDS)

    def on_list_offsets(self, exchange: Exchange) -> None:
        """Look offsets up late. A lookup of the end waits for the next record, which it skips."""
        if not (parts := exchange.message.partitions):
            return
        is_of_end = any(each.timestamp_ms == LATEST_TIMESTAMP for each in parts)
        moment, topic = "end-offset" if is_of_end else "offsets", min(x.topic for x in parts)
        if not self._context.inject(exchange, moment, topic, {"slow"}):
            return
        if not is_of_end:
            exchange.may_answer = self._context.after(SLOW_SECONDS)
            return
        logs = exchange.broker.broker.logs.logs
        ends = [
            (log, log.log_end_offset) for each in parts if (log := logs.get(each[:2])) is not None
        ]
        is_late = self._context.after(_END_SECONDS)
        is_replicated: Callable[[], bool] | None = None

        def may_start() -> bool:
            nonlocal is_replicated
            if is_replicated is None and any(log.log_end_offset > end for log, end in ends):
                is_replicated = self._context.after(_REPLICATION_SECONDS)
            return is_late() or (is_replicated is not None and is_replicated())

        exchange.may_start = may_start
        # Further faults would delay that record, or repeat it.
        self._context.spares_requests = lambda: not (exchange.is_started or is_late())

    def on_offset_fetch(self, exchange: Exchange) -> None:
        """Delay or refuse the request for the committed positions of a group."""
        for group in exchange.message.groups[:1]:
            # Members retry at another coordinator; some admin clients do not.
            has_members = bool(self._members.assignments(group.group_id))
            possible = {"slow", "leader-move"} if has_members else {"slow"}
            kind = self._context.inject(exchange, "positions", group.group_id, possible)
            if kind == "slow":
                exchange.may_answer = self._context.after(SLOW_SECONDS)
            elif kind is not None:
                exchange.fail(KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS)


def _without(names: set[str], is_listing: bool, response: MetadataResponse) -> MetadataResponse:
    """Return the response of a broker that does not know some topics."""
    unknown = int(KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    topics: list[TopicMetadata] = []
    places = {}
    for at, each in enumerate(response.topics):
        if each.name not in names:
            places[at] = len(topics)
            topics.append(each)
        elif not is_listing:
            topics.append(each._replace(error_code=unknown, topic_id=""))
    partitions = [
        each._replace(topic_index=places[each.topic_index])
        for each in response.partitions
        if each.topic_index in places
    ]
    return response._replace(topics=topics, partitions=partitions)
