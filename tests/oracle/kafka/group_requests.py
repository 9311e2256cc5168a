"""Random requests of consumer groups.

A group has at most two members, and they prefer the same protocol. Otherwise Kafka would choose the
next leader or the protocol by the order of a hash table.
"""

import struct
from typing import NamedTuple

from .draft import Draft, request
from .steps import INT32_MAX, INT64_MAX, PAST_MS, Learned, Step

GROUPS = ["@g", "@h", "@offsets"]
MEMBERS = ["g1", "g2", "g1", "g2", "h1"]
"""The first letter is the group."""
LONG_MS = 1_000_000


class Subscription(NamedTuple):
    """The metadata of a consumer."""

    topic: str

    def resolve(self, memory: dict) -> bytes:
        name = self.topic.replace("@", memory["prefix"]).encode()
        return struct.pack(">hih", 0, 1, len(name)) + name + struct.pack(">i", -1)


def _instance(d: Draft, actor: str) -> str | None:
    return f"static{actor}" if d.style < (0.3 if actor == "g1" else 0.5) else None


def member(d: Draft, actor: str) -> dict:
    """Return the fields that identify a member, and sometimes a wrong one."""
    generation = Learned("generation", actor, -1)
    return {
        "group_id": f"@{actor[0]}" if d.chance(0.97) else "@nobody",
        "member_id": d.mostly(Learned("member_id", actor, ""), "stranger", ""),
        "group_instance_id": d.mostly(_instance(d, actor), None, "staticg2", "stranger"),
        "generation_id": d.mostly(generation, generation._replace(delta=-1), -1, INT32_MAX),
    }


def _sender(d: Draft, step: Step) -> dict:
    if step.actor == "client":
        step.actor = d.choice(MEMBERS)
    return member(d, step.actor)


def offsets(d: Draft) -> list[dict]:
    def entry(_topic: str, number: int) -> dict:
        return {
            "partition_index": number,
            "committed_offset": d.mostly(d.randrange(100), -1, -7, INT64_MAX),
            "committed_leader_epoch": d.mostly(-1, 0, 5, -2),
            "committed_metadata": d.mostly(d.pick("", "note"), None, "é" * 4096, "x" * 4097),
        }

    topics = d.partitions("name", "partitions", entry)
    # A commit that stores nothing creates its group. Kafka shows that group only after the next
    # write of any group in the same partition, so the answers would depend on other programs.
    entries = [each for topic in topics for each in topic["partitions"]]
    if entries and all(len(each["committed_metadata"] or "") > 4096 for each in entries):
        entries[0]["committed_metadata"] = "note"
    return topics


@request("FindCoordinator", topics=5)
def find_coordinator(d: Draft, step: Step) -> dict:
    keys = d.some([*GROUPS, "", "@é"])
    return {"key": keys[0], "coordinator_keys": keys, "key_type": d.mostly(d.pick(0, 1), 2, 9)}


@request("JoinGroup", groups=10, transactions=1)
def join_group(d: Draft, step: Step) -> dict:
    _sender(d, step)
    instance = _instance(d, step.actor)
    member_id = d.mostly(Learned("member_id", step.actor, ""), "stranger")
    if instance:
        step.version = d.randint(5, 9)
        member_id = "" if d.chance(0.2) else member_id
    names = d.mostly(["range", "sticky"], ["sticky"], ["range"], ["other"], [])
    metadata = Subscription(d.mostly("@a", "@b"))
    return {
        "group_id": f"@{step.actor[0]}" if d.chance(0.98) else "",
        "session_timeout_ms": d.mostly(LONG_MS, 9, -1, 1_800_000, 1_800_001),
        "rebalance_timeout_ms": LONG_MS,
        "member_id": member_id,
        "group_instance_id": instance,
        "protocol_type": d.mostly("consumer", "consumer", "connect", ""),
        "protocols": [{"name": each, "metadata": metadata} for each in names],
        "reason": d.pick(None, "test"),
    }


@request("SyncGroup", groups=8, transactions=1)
def sync_group(d: Draft, step: Step) -> dict:
    assignments = [
        {"member_id": Learned("member_id", each, each), "assignment": d.randbytes(3)}
        for each in d.some(["g1", "g2", "h1"], 0)
    ]
    return _sender(d, step) | {
        "protocol_type": d.mostly("consumer", None, "connect"),
        "protocol_name": d.mostly("range", None, "sticky"),
        "assignments": assignments,
    }


@request("Heartbeat", groups=10)
def heartbeat(d: Draft, step: Step) -> dict:
    return _sender(d, step) | d.mostly({}, {"group_id": ""})


@request("LeaveGroup", groups=4)
def leave_group(d: Draft, step: Step) -> dict:
    fields = _sender(d, step)
    leaving = d.mostly([fields], [], [fields, member(d, "g2")])
    members = [{key: each[key] for key in ("member_id", "group_instance_id")} for each in leaving]
    members = [each | {"reason": d.pick(None, "", "é" * 300)} for each in members]
    return {"group_id": fields["group_id"], "member_id": fields["member_id"], "members": members}


@request("OffsetCommit", groups=14, transactions=2, topics=3)
def offset_commit(d: Draft, step: Step) -> dict:
    fields = {"group_id": d.choice(GROUPS)}
    if d.subject == "groups" and d.chance(0.7):
        fields = _sender(d, step)
        fields["generation_id_or_member_epoch"] = fields.pop("generation_id")
    topics = offsets(d)
    for each in topics[0]["partitions"]:
        each["commit_timestamp"] = d.pick(-1, PAST_MS)
    return fields | {"retention_time_ms": d.mostly(-1, LONG_MS), "topics": topics}


@request("OffsetFetch", groups=12, transactions=8, topics=3)
def offset_fetch(d: Draft, step: Step) -> dict:
    def wanted(group: str) -> dict:
        is_all = step.version >= 2 and d.chance(0.3)
        topics = None if is_all else d.partitions("name", "partition_indexes")
        return {"group_id": group, "topics": topics}

    groups = [wanted(each) for each in d.some(GROUPS)]
    return ({"groups": groups} if step.version >= 8 else groups[0]) | {"require_stable": d.chance()}


@request("OffsetDelete", groups=3, transactions=0.5)
def offset_delete(d: Draft, step: Step) -> dict:
    topics = d.partitions("name", "partitions", lambda _, number: {"partition_index": number})
    return {"group_id": d.mostly(d.choice(GROUPS), ""), "topics": topics}


@request("DescribeGroups", groups=8, transactions=1)
def describe_groups(d: Draft, step: Step) -> dict:
    groups = d.some(GROUPS) + d.mostly([], [""])
    return {"groups": groups, "include_authorized_operations": d.chance()}


@request("ListGroups", groups=3)
def list_groups(d: Draft, step: Step) -> dict:
    states = ["Stable", "empty", "PreparingRebalance", "CompletingRebalance", "Dead", "other"]
    types = d.some(["classic", "Classic", "consumer", "other"], 0)
    return {"states_filter": d.some(states, 0), "types_filter": types}


@request("DeleteGroups", groups=2, transactions=0.3)
def delete_groups(d: Draft, step: Step) -> dict:
    return {"groups_names": d.some(GROUPS) + d.mostly([], [""], ["@g"])}
