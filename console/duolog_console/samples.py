"""Requests about the whole cluster. A result omits what is unavailable or forbidden."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from duolog import Error, TopicPartition
from duolog.admin import any_group
from duolog.brokers.coordinator_calls import Coordinators, GroupResult
from duolog.brokers.offset_lookup import request_offsets
from duolog.core.cluster_metadata import TopicInfo
from duolog.values import ClusterDescription, ConfigValue
from duolog_protocol.broker import admin_messages as am
from duolog_protocol.broker import group_messages as gm
from duolog_registry.brokers import Brokers

ANSWER_SECONDS: Final = 3

Offsets = dict[TopicPartition, int]


class Layout(NamedTuple):
    """The brokers, and the topics that the user may describe."""

    cluster: ClusterDescription
    topics: dict[str, TopicInfo]

    @property
    def partitions(self) -> list[TopicPartition]:
        """The partitions of all topics."""
        return [TopicPartition(name, n) for name, t in self.topics.items() for n in t.partitions]


class Group(NamedTuple):
    """A consumer group with its committed offsets."""

    state: str
    offsets: Offsets
    kind: str = ""


async def read_layout(brokers: Brokers, cluster: ClusterDescription) -> Layout:
    """Read the metadata of all topics. Raises Error."""
    await brokers.cluster.fetch_metadata(None, timeout_ms=ANSWER_SECONDS * 1000)
    topics = sorted(brokers.cluster.metadata.topics.items())
    return Layout(cluster, {name: each for name, each in topics if each.partitions})


async def read_offsets(
    brokers: Brokers, partitions: Iterable[TopicPartition], which: int, *, committed: bool = False
) -> Offsets:
    """Ask each leader once. `which` is a constant of `OffsetSpec`, or a timestamp."""
    by_leader: defaultdict[int, Offsets] = defaultdict(dict)
    for each in partitions:
        by_leader[brokers.cluster.metadata.leader_of(*each)][each] = which
    found: Offsets = {}

    async def ask(leader_id: int, queries: Offsets) -> None:
        with contextlib.suppress(Error, TimeoutError):
            async with asyncio.timeout(ANSWER_SECONDS):
                results = await request_offsets(brokers.cluster, leader_id, queries, int(committed))
            found.update({tp: each.offset for tp, each in results.items() if not each.error_code})

    await asyncio.gather(*(ask(*each) for each in by_leader.items()))
    return found


async def read_groups(brokers: Brokers, known: dict[str, Group]) -> dict[str, Group]:
    """Read all groups with two requests to each broker. Raises Error.

    No broker lists a group while it moves, so a `known` one stays as long as it has offsets.
    """
    listed = await brokers.list_consumer_groups(timeout=ANSWER_SECONDS)
    states = {each.group_id: each.state for each in listed}
    kinds = {name: each.kind for name, each in known.items()}
    kinds |= {each.group_id: each.group_type for each in listed}
    unlisted = {name: each.state for name, each in known.items() if name not in states}
    states = dict(sorted((states | unlisted).items()))
    found = await Coordinators(brokers.cluster).ask(
        gm.OFFSET_FETCH,
        list(states),
        lambda part: gm.OffsetFetchRequest(
            tuple([gm.OffsetFetchGroup(each, None, -1, None) for each in part]), False
        ),
        lambda response: [GroupResult(g.group_id, g.error_code, g) for g in response.groups],
        timeout_ms=ANSWER_SECONDS * 1000,
    )
    groups, shares = {}, {each.group_id for each in listed if each.group_type == any_group.SHARE}
    for name, state in states.items():
        stored = () if found[name].error_code else found[name].result.partitions
        offsets = {TopicPartition(p.topic, p.partition): p.offset for p in stored if p.offset >= 0}
        if name in shares:
            with contextlib.suppress(Error):  # one group must not hide the others
                offsets = await any_group.positions(brokers, name, ANSWER_SECONDS, is_share=True)
        if offsets or name not in unlisted:
            groups[name] = Group(state, offsets, kinds[name])
    return groups


async def read_settings(
    brokers: Brokers, topics: list[str], names: tuple[str, ...]
) -> dict[str, dict[str, ConfigValue]]:
    """Read some settings of each topic. Raises Error."""
    found = {}
    for start in range(0, len(topics), 100):
        part = topics[start : start + 100]
        wanted = tuple([am.ConfigResource(am.ResourceType.TOPIC, each, names) for each in part])
        request = am.DescribeResourcesRequest(wanted, False, False)
        response = await brokers.cluster.look_up(am.DESCRIBE_RESOURCES, request, take_turns=False)
        for topic in response.resources:
            found[topic.name] = {
                c.name: ConfigValue(c.value, c.source != am.ConfigSource.TOPIC_CONFIG, "")
                for c in topic.configs
            }
    return found
