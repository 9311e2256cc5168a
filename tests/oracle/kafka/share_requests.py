"""Random requests of share groups.

Kafka loads, unloads and assigns partitions in the background. A member and a session therefore keep
the group `@q` loaded for the whole program. Each other session has one partition, because the
division of `max_records` among several is not specified. Administrators change the group `@idle`.
"""

from typing import Any, NamedTuple

from .batches import Batch
from .data_requests import end_of
from .draft import SET_UPS, WAIT_MS, WEIGHTS, Draft, request, settings, topic_id
from .steps import INT32_MAX, PAST_MS, Learned, Step

PARTITIONS = {"s1": ("@a", 0), "s2": ("@a", 0), "s3": ("@a", 1), "s4": ("@b", 0)}
GROUP = 32
RENEW = 4
FIRST_WAIT_MS = 1000
WEIGHTS["shares"].update(Produce=14, ListGroups=0.5, DeleteGroups=0.2)


def _id_of(actor: str) -> str:
    return f"member {actor}"


def _unknown(d: Draft) -> tuple[str, int]:
    """With ACLs, Kafka fails on an unknown topic id."""
    return ("@b", 9) if d.is_secure else ("@unknown", 0)


def _groups(d: Draft) -> str:
    return d.mostly(d.pick("@idle", "@idle", "@q"), "@nobody", "@g", "")


def _heartbeat(group: str, actor: str, topics: list[str] | None = None) -> dict:
    fields = {"group_id": group, "member_id": _id_of(actor), "subscribed_topic_names": topics}
    return fields | {"member_epoch": Learned("share_member_epoch", (group, actor), 0)}


class _Wait(NamedTuple):
    """`max_wait_ms`. The first fetch of a session waits for a write of the group's state."""

    session_epoch: Learned

    def resolve(self, memory: dict) -> int:
        return 100 if self.session_epoch.resolve(memory) else FIRST_WAIT_MS


def _fetch(group: str, actor: str, keys: list[tuple[str, int]], count: int) -> dict:
    return {
        "group_id": group,
        "member_id": _id_of(actor),
        "share_session_epoch": Learned("share_session_epoch", actor, 0),
        "max_wait_ms": _Wait(Learned("share_session_epoch", actor, 0)),
        "min_bytes": 1,
        "max_bytes": 1 << 20,
        "max_records": count,
        "batch_size": 500,
        "topics": [
            {"topic_id": topic_id(name), "partitions": [{"partition_index": number}]}
            for name, number in keys
        ],
    }


def _join(d: Draft, group: str, actor: str) -> None:
    """Join an empty group, which assigns all partitions to the member."""

    def is_complete(response: Any) -> bool:
        topics = response.assignment.topic_partitions if response.assignment else ()
        return sum(len(each.partitions) for each in topics) == 3

    fields = _heartbeat(group, actor, ["@a", "@b", "@unknown"])
    options = {"actor": actor, "note": "alone", "until": is_complete}
    d.add("ShareGroupHeartbeat", fields | {"member_epoch": 0}, **options)


def _produce(d: Draft) -> None:
    records = [(PAST_MS, b"k", b"v", [])] * d.randint(1, 3)
    batch = Batch(("@a", 0), records, 0)
    fields = {"acks": -1, "timeout_ms": WAIT_MS, "transactional_id": None}
    data = [{"name": "@a", "partition_data": [{"index": 0, "records": batch}]}]
    d.add("Produce", fields | {"topic_data": data}, 9)


def _set_up(d: Draft) -> None:
    if "ShareFetch" not in d.versions:  # the program is for Kafka 3.9
        return
    values = {"share.auto.offset.reset": d.pick("earliest", "earliest", "latest")}
    values |= {"share.delivery.count.limit": 2 if d.style < 0.5 else 10}
    values |= d.mostly({}, {"share.renew.acknowledge.enable": "false"})
    changed = [{"resource_type": GROUP, "resource_name": "@q", "configs": settings(values)}]
    d.add("IncrementalAlterConfigs", {"resources": changed}, 1)
    if values["share.auto.offset.reset"] == "latest":
        _produce(d)
    committed = [{"name": "@a", "partitions": [{"partition_index": 0}]}]
    d.add("OffsetCommit", {"group_id": "@g", "topics": committed}, 2)
    _join(d, "@q", "keeper")
    fields = _fetch("@q", "keeper", [("@a", 0), ("@a", 1), ("@b", 0)], 1)
    for _ in range(2):
        d.add("ShareFetch", fields, actor="keeper", is_compared=False)
    _produce(d)
    if d.chance():
        _join(d, "@idle", "visitor")
        d.add("ShareGroupHeartbeat", _heartbeat("@idle", "visitor") | {"member_epoch": -1})


SET_UPS["shares"] = _set_up


@request("ShareGroupHeartbeat", shares=6)
def heartbeat(d: Draft, step: Step) -> dict:
    step.actor = d.choice(list(PARTITIONS))
    fields = _heartbeat(d.mostly("@q", "@g", ""), step.actor, d.pick(None, *[d.topic_names()] * 2))
    return (
        fields
        | d.pick({}, {}, {}, {"member_epoch": d.pick(0, -1, -1, -2, INT32_MAX)})
        | d.mostly({}, {"member_id": ""}, {"member_id": "x" * 37}, {"subscribed_topic_names": []})
        | {"rack_id": d.mostly(d.pick(None, "rack"), "")}
    )


@request("ShareGroupDescribe", shares=3)
def describe(d: Draft, step: Step) -> dict:
    groups = d.some(["@q", "@idle", "@nobody", "@g"])
    return {"group_ids": groups, "include_authorized_operations": d.chance()}


def _batches(d: Draft, step: Step, types: list[int]) -> list[dict]:
    """Acknowledge a part of the sender's last records, or sometimes other offsets."""
    first, size = Learned("share_acquired", step.actor, 0), d.pick(1, 1, 2, 3)
    first = first._replace(delta=d.pick(0, 0, 0, 0, 1, 2))
    first = d.mostly(first, end_of(*PARTITIONS[step.actor], 5), first._replace(delta=-3))
    usual = d.choices(types, k=d.pick(1, size))
    batch = {
        "first_offset": first,
        "last_offset": first._replace(delta=first.delta + d.mostly(size - 1, -1)),
        "acknowledge_types": d.mostly(usual, [], [5], [-1], [1] * 4),
    }
    return d.mostly([batch], [batch, batch])  # Kafka never answers a partition without batches


def _session(d: Draft, step: Step) -> dict:
    epoch = Learned("share_session_epoch", step.actor, 0)
    fields = {"share_session_epoch": d.mostly(epoch, 0, -1, -1, epoch._replace(delta=1), -2)}
    return fields | (d.mostly({}, {"group_id": None}, {"member_id": ""}) if d.chance(0.3) else {})


@request("ShareFetch", shares=30)
def fetch(d: Draft, step: Step) -> dict:
    step.actor = d.choice(list(PARTITIONS))
    fields = _fetch("@q", step.actor, [PARTITIONS[step.actor]], d.pick(1, 2, 3, 500))
    fields |= _session(d, step) | {"share_acquire_mode": d.pick(0, 1, 1)}
    if fields["share_session_epoch"] == 0:
        fields["max_wait_ms"] = FIRST_WAIT_MS
    if not (step.version >= 2 and fields["share_acquire_mode"]) and d.chance(0.9):
        fields["max_records"] = 500  # otherwise a repeated delivery would end most comparisons
    if d.chance(0.3):  # Kafka fetches while it releases, so this request releases nothing
        is_renew = step.version >= 2 and d.chance(0.2)
        batches = _batches(d, step, [1, 1, 3, 0] + [RENEW] * 3 * is_renew)
        fields["topics"][0]["partitions"][0]["acknowledgement_batches"] = batches
        zeros = dict.fromkeys(("max_wait_ms", "min_bytes", "max_bytes", "max_records"), 0)
        fields |= {"is_renew_ack": is_renew} | (d.mostly(zeros, {}) if is_renew else {})
    elif d.chance(0.04):
        name, number = d.pick(_unknown(d), (PARTITIONS[step.actor][0], 9))
        own = fields["topics"][0]
        if name == "@unknown":
            fields["topics"] += _fetch("", "", [(name, number)], 0)["topics"]
        else:
            own["partitions"].append({"partition_index": number})
    if d.chance(0.2):
        wrong = [("@unknown", 0), ("@a", 9), ("@b", 9)]
        forgotten = [{"topic_id": topic_id(name), "partitions": [n]} for name, n in wrong]
        fields["forgotten_topics_data"] = forgotten
    return fields


@request("ShareAcknowledge", shares=24)
def acknowledge(d: Draft, step: Step) -> dict:
    step.actor = d.choice(list(PARTITIONS))
    name, number = d.mostly(PARTITIONS[step.actor], _unknown(d), ("@a", 9))
    is_renew = step.version >= 2 and d.chance(0.2)
    types = [1, 1, 2, 2, 3, 0] + [RENEW] * (4 if is_renew else d.mostly(0, 1))
    entry = {"partition_index": number, "acknowledgement_batches": _batches(d, step, types)}
    return {
        "group_id": "@q",
        "member_id": _id_of(step.actor),
        "is_renew_ack": is_renew,
        "topics": [{"topic_id": topic_id(name), "partitions": [entry]}],
    } | _session(d, step)


@request("DescribeShareGroupOffsets", shares=6)
def describe_offsets(d: Draft, step: Step) -> dict:
    topics = None if d.chance(0.4) else d.partitions("topic_name", "partitions", only_known=True)
    if topics and d.chance(0.1):  # Kafka does not answer for an unknown partition of a known topic
        topics.append({"topic_name": "@unknown", "partitions": [0]})
    return {"groups": [{"group_id": d.pick("@q", _groups(d) or "@q"), "topics": topics}]}


@request("AlterShareGroupOffsets", shares=3)
def alter_offsets(d: Draft, step: Step) -> dict:
    def entry(_topic: str, number: int) -> dict:
        number = abs(number)  # Kafka fails on a negative one
        return {"partition_index": number, "start_offset": d.mostly(d.randrange(4), -1, 1000)}

    return {"group_id": _groups(d), "topics": d.partitions("topic_name", "partitions", entry)}


@request("DeleteShareGroupOffsets", shares=2)
def delete_offsets(d: Draft, step: Step) -> dict:
    topics = [{"topic_name": each} for each in d.mostly(d.topic_names(), [])]
    return {"group_id": _groups(d), "topics": topics}
