"""The client's metadata of the cluster: brokers, controller, topics and leaders.

This module merges each Metadata response into what the client already knows. A response for some
topics replaces only those topics. The leader of a partition never changes back to an older leader
epoch of the same topic id (KIP-320), because a broker with old metadata would otherwise send the
client to a former leader.

The build compiles this module with mypyc. Compiled code checks type annotations at run time, so
parameters whose values come unchecked from the user's program are annotated as `Any`.
"""

import re
from collections.abc import Iterable
from operator import attrgetter
from typing import Any, Final, NamedTuple

from duolog_protocol.broker.broker_messages import BrokerMetadata, MetadataResponse
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.types import TopicPartition

NO_LEADER: Final = -1


class PartitionInfo(NamedTuple):
    """One partition in the metadata."""

    partition: int
    leader_id: int
    """-1 if the partition has no leader."""
    leader_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    offline_replicas: tuple[int, ...]
    error_code: int


_INFO_FIELDS = attrgetter(*PartitionInfo._fields)


class TopicInfo(NamedTuple):
    """One topic in the metadata."""

    name: str
    topic_id: str
    is_internal: bool
    error_code: int
    partitions: dict[int, PartitionInfo]
    """In ascending order of the partition number."""


class ClusterMetadata:
    """The merged metadata. `version` increases with each response."""

    __slots__ = (
        "brokers",
        "cluster_id",
        "controller_id",
        "has_all_topics",
        "listing_count",
        "topics",
        "version",
    )

    def __init__(self) -> None:
        self.cluster_id = ""
        self.controller_id = NO_LEADER
        self.brokers: dict[int, BrokerMetadata] = {}
        self.topics: dict[str, TopicInfo] = {}
        self.has_all_topics = False
        """True after a response with all topics."""
        self.listing_count = 0
        """Number of the responses with all topics."""
        self.version = 0

    def update(self, response: MetadataResponse, *, whole: bool) -> None:
        """Merge a response. If `whole`, it has all topics, and topics not in it are removed."""
        if response.cluster_id not in ("", self.cluster_id):  # the address leads to another cluster
            self.topics, self.has_all_topics = {}, False

        # The response lists all partitions in one array, each with the index of its topic.
        topics = [
            TopicInfo(topic.name, topic.topic_id, topic.is_internal, topic.error_code, {})
            for topic in response.topics
        ]
        for each in sorted(response.partitions, key=lambda found: found.partition):
            if 0 <= each.topic_index < len(topics):
                topic = topics[each.topic_index]
                info = PartitionInfo._make(_INFO_FIELDS(each))
                topic.partitions[each.partition] = self._newest(topic, info)

        found = {topic.name: topic for topic in topics}
        self.topics = found if whole else {**self.topics, **found}
        self.has_all_topics = self.has_all_topics or whole
        if whole:
            self.listing_count += 1

        self.brokers = {broker.node_id: broker for broker in response.brokers}
        self.controller_id = response.controller_id
        self.cluster_id = response.cluster_id or self.cluster_id
        self.version += 1

    def _newest(self, topic: TopicInfo, info: PartitionInfo) -> PartitionInfo:
        known = self.topics.get(topic.name)
        if known is not None and known.topic_id == topic.topic_id:
            before = known.partitions.get(info.partition)
            if before is not None and before.leader_epoch > info.leader_epoch >= 0:
                return before
        return info

    def denied(self, names: Iterable[str]) -> list[str]:
        """Return those of the topics that no ACL allows this client to describe."""
        code = KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED
        return sorted(e for e in names if e in self.topics and self.topics[e].error_code == code)

    def is_absent(self, name: Any) -> bool:
        """Return whether a registered broker has answered that a topic does not exist."""
        topic = self.topics.get(name)
        if topic is None or not self.brokers:
            return False
        return topic.error_code == KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def forget_absent(self, names: Iterable[Any]) -> None:
        """Drop the answers that these topics do not exist, which may be out of date."""
        for name in names:
            if self.is_absent(name):
                del self.topics[name]

    def forget(self, names: Iterable[str]) -> None:
        """Drop topics that are no longer refreshed."""
        for name in names:
            if self.id_of(name):
                self.has_all_topics = False
            self.topics.pop(name, None)

    def matching_topics(self, pattern: re.Pattern[str]) -> frozenset[str]:
        """Return the names of the topics that match, without internal topics."""
        usual = [x.name for x in self.topics.values() if x.partitions and not x.is_internal]
        return frozenset(filter(pattern.match, usual))

    def partitions_of(self, topics: Iterable[str]) -> set[TopicPartition]:
        """Return all known partitions of these topics."""
        return {
            TopicPartition(name, partition)
            for name in topics
            if name in self.topics
            for partition in self.topics[name].partitions
        }

    def id_of(self, topic: Any) -> str:
        """Return a topic's id; empty if the topic is unknown, and "?" if the broker has no ids."""
        found = self.topics.get(topic)
        return found.topic_id or "?" if found is not None and found.partitions else ""

    def leader_of(self, topic: Any, partition: Any) -> int:
        """Return the id of the partition's leader, or -1 if it has none or it is unknown."""
        found = self.topics.get(topic)
        if found is None:
            return NO_LEADER
        info = found.partitions.get(partition)
        return NO_LEADER if info is None or info.leader_id not in self.brokers else info.leader_id

    def leader_epoch_of(self, topic: Any, partition: Any) -> int:
        """Return the leader epoch of a partition, or -1 if it is unknown."""
        found = self.topics.get(topic)
        info = None if found is None else found.partitions.get(partition)
        return -1 if info is None else info.leader_epoch

    def learn_leader(self, topic: Any, partition: Any, leader_id: int, leader_epoch: int) -> bool:
        """Store the leader that a NOT_LEADER_OR_FOLLOWER response names (KIP-951).

        Returns whether this leader is new and its address is known.
        """
        found = self.topics.get(topic)
        info = None if found is None else found.partitions.get(partition)
        if found is None or info is None or leader_id not in self.brokers:
            return False
        if leader_epoch <= info.leader_epoch:
            return False
        found.partitions[partition] = info._replace(leader_id=leader_id, leader_epoch=leader_epoch)
        return True
