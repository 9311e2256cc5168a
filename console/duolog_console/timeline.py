"""Compares two successive states of the cluster, and describes each change as an event.

An example is a new leader of a partition. The console shows these events in a list.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from duolog_cluster.operations.cluster_state import counted
from duolog_cluster.operations.samples import Layout
from duolog_registry.schemas import Json

Event = tuple[str, str]
"""The tone (good, bad, warn or info) and the text."""


def layout_events(old: Layout, new: Layout) -> Iterator[Event]:
    """Yield the changes of brokers, topics, leaders and in-sync replicas."""
    before, now = ({each.node_id for each in layout.cluster.brokers} for layout in (old, new))
    yield from (("bad", f"Broker {each} went down") for each in sorted(before - now))
    yield from (("good", f"Broker {each} joined") for each in sorted(now - before))
    if new.cluster.controller_id not in (old.cluster.controller_id, -1):
        yield "info", f"Broker {new.cluster.controller_id} became the controller"
    for verb, has, lacks in ("Created", new, old), ("Deleted", old, new):
        if names := sorted(has.topics.keys() - lacks.topics.keys()):
            yield "info", f"{verb} {_listed(names, 'topic')}"
    changes: defaultdict[Event, list[str]] = defaultdict(list)
    for topic in sorted(new.topics.values(), key=lambda each: each.name[0] == "_"):
        earlier = old.topics.get(topic.name, topic).partitions
        for number, state in topic.partitions.items():
            was, name = earlier.get(number, state), f"{topic.name}-{number}"
            if state.leader_id == -1 != was.leader_id:
                changes["bad", "No broker leads"].append(name)
            elif state.leader_id != was.leader_id:
                changes["info", f"Broker {state.leader_id} now leads"].append(name)
            for each in {*was.isr} - {*state.isr}:
                changes["warn", f"Broker {each} is out of sync in"].append(name)
            for each in {*state.isr} - {*was.isr}:
                changes["good", f"Broker {each} is in sync in"].append(name)
    for (tone, text), names in changes.items():
        yield tone, f"{text} {_listed(names, 'partition')}"


def ensemble_events(old: Sequence[Json], new: Sequence[Json]) -> Iterator[Event]:
    """Yield the changes of the zkservers' roles."""
    roles = {each["address"]: each["role"] for each in old}
    for each in sorted(new, key=lambda each: each["serves"]):
        if roles.get(each["address"], each["role"]) != each["role"]:
            yield "good" if each["serves"] else "bad", f"{each['name']} is now {each['role']}"


def _listed(names: list[str], noun: str) -> str:
    if len(names) == 1:
        return f"{noun} {names[0]}"
    return f"{counted(len(names), noun)}: {', '.join(names[:3])}{', …' * (len(names) > 3)}"
