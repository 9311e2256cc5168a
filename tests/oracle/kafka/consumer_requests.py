"""Random requests of the consumer protocol, in a group that also has one classic member.

All members ask for the assignor `range`, whose result does not depend on hash tables. No request
has a valid regular expression, because Kafka resolves it in the background.
"""

from .draft import SET_UPS, WEIGHTS, Draft, request, settings, topic_id
from .group_requests import LONG_MS, Subscription, offsets
from .steps import INT32_MAX, Learned, Step

GROUP_RESOURCE = 32
MEMBERS = ["c1", "c2", "c3"]
"""The last one is static."""
WEIGHTS["consumers"].update(
    ListGroups=1, DescribeGroups=0.5, DeleteGroups=0.5, OffsetDelete=1, CreatePartitions=0.3
)


def _set_up(d: Draft) -> None:
    if not d.is_old:
        at_once = settings({"consumer.assignment.interval.ms": 0})
        resource = {"resource_type": GROUP_RESOURCE, "resource_name": "@g", "configs": at_once}
        d.add("IncrementalAlterConfigs", {"resources": [resource]})


SET_UPS["consumers"] = _set_up


def _epoch(d: Draft, actor: str) -> object:
    epoch = Learned("generation", actor, 1)
    return d.mostly(epoch, epoch._replace(delta=-1), epoch._replace(delta=1), INT32_MAX)


@request("ConsumerGroupHeartbeat", consumers=30)
def heartbeat(d: Draft, step: Step) -> dict:
    actor = step.actor = d.choice(MEMBERS)
    is_static = actor == MEMBERS[-1]
    owned = [
        {"topic_id": topic_id(name), "partitions": d.some(range(count))}
        for name, count in d.topics.items()
        if d.chance(0.4)
    ]
    fields = {
        "group_id": d.mostly("@g", "@g", "@g", "", " "),
        "member_id": d.mostly(Learned("member_id", actor, actor), "stranger", " "),
        "member_epoch": _epoch(d, actor),
        "instance_id": d.mostly("static" if is_static else None, ""),
        "rack_id": d.mostly(None, "rack", ""),
        "rebalance_timeout_ms": d.pick(-1, LONG_MS),
        "subscribed_topic_names": d.pick(None, None, None, None, d.topic_names()),
        "subscribed_topic_regex": None,
        "server_assignor": d.mostly(None, "range", "other"),
        "topic_partitions": d.pick(None, [], owned),
    }
    if d.chance(0.2):
        fields |= {
            # kbroker also accepts a repeated join of a static member.
            "member_id": f"{actor}-{len(d.steps)}" if is_static else actor,
            "member_epoch": 0,
            "rebalance_timeout_ms": d.mostly(LONG_MS, -1),
            "subscribed_topic_names": d.mostly(d.topic_names(), None, []),
            "server_assignor": d.mostly("range", "other"),
            "topic_partitions": d.mostly([], None, owned),
        }
    elif d.chance(0.15):
        fields["member_epoch"] = d.pick(-1, -1, -2, -2, -3)
    elif d.chance(0.03):
        fields["subscribed_topic_regex"] = d.pick("(", "a**", r"(a)\1")
    if fields["member_epoch"] == -1 and any(each.actor == "k" for each in d.steps):
        # If the group becomes classic, Kafka shows the target assignment until this rebalance.
        _classic(d, "Heartbeat")
        _classic(d, "JoinGroup")
    d.choice([_commit, _commit, _fetch, _classic, *[lambda _d: None] * 2])(d)
    return fields


def _commit(d: Draft) -> None:
    actor = d.choice(MEMBERS)
    epoch = d.pick(_epoch(d, actor), Learned("generation", actor, 1, -1), -1)
    fields = {"group_id": "@g", "member_id": d.mostly(Learned("member_id", actor, actor), "")}
    fields |= {"generation_id_or_member_epoch": epoch, "topics": offsets(d)}
    d.add("OffsetCommit", fields, d.pick(9, 10), actor=actor)


def _fetch(d: Draft) -> None:
    actor = d.choice(MEMBERS)
    member = {"member_id": Learned("member_id", actor, actor), "member_epoch": _epoch(d, actor)}
    group = {"group_id": "@g", "topics": None} | d.pick(member, member, {})
    d.add("OffsetFetch", {"groups": [group]}, d.pick(9, 10), actor=actor)


def _classic(d: Draft, api: str = "") -> None:
    api = api or d.pick("JoinGroup", "JoinGroup", "Heartbeat", "Heartbeat", "LeaveGroup")
    member = {"member_id": Learned("member_id", "k", ""), "group_instance_id": "classic"}
    fields = {"group_id": "@g", "generation_id": Learned("generation", "k", -1), **member}
    if api == "JoinGroup":
        sent = [each.api for each in d.steps if each.api in ("JoinGroup", "LeaveGroup")]
        if sent[-1:] == ["LeaveGroup"]:  # an old id makes Kafka forget an empty consumer group
            member["member_id"] = ""
        protocols = [{"name": "range", "metadata": Subscription(d.mostly("@a", "@b"))}]
        join = {"session_timeout_ms": LONG_MS, "rebalance_timeout_ms": LONG_MS}
        join |= {"group_id": "@g", "protocol_type": "consumer", "protocols": protocols}
        d.add("JoinGroup", join | member, d.randint(5, 9), actor="k")
        d.add("SyncGroup", fields | {"assignments": []}, d.pick(3, 4), actor="k")
    elif api == "Heartbeat":
        d.add("Heartbeat", fields, d.pick(3, 4), actor="k")
    else:
        d.add("LeaveGroup", {"group_id": "@g", "members": [member]}, d.randint(3, 5), actor="k")


@request("ConsumerGroupDescribe", consumers=10, groups=0.5)
def describe(d: Draft, _step: Step) -> dict:
    groups = ["@g", *d.mostly([], ["@h"], [""])]
    return {"group_ids": groups, "include_authorized_operations": d.chance()}
