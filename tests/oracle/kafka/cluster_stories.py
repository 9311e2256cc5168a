"""Programs that stop and start brokers. Each continues with the cluster that the last one left."""

from functools import partial
from typing import Any

from .batches import Batch
from .cluster_side import OFFSETS, TRANSACTIONS
from .data_requests import LATEST
from .draft import WAIT_MS, Draft, assigned_topic, new_topic
from .group_requests import LONG_MS, Subscription
from .servers import BROKER_IDS
from .steps import INT32_MAX, PAST_MS, START, STOP, Learned
from .transaction_requests import TIMEOUT_MS, producer

COORDINATORS = [2, 1, 3]
"""Replicas of the internal topics. Transactions then need requests between brokers."""
MEMBER = {"group_id": "@g", "member_id": Learned("member_id", "g1", "")}
GENERATION = Learned("generation", "g1", -1)
OFFSET = [{"name": "@b", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]


def _succeeds(response: Any) -> bool:
    return not response.error_code


def _placement(response: Any) -> dict:
    """Return Metadata without the choice among the running brokers, which is random."""
    running = {each.node_id for each in response.brokers}

    def states(ids: list[int]) -> list[str]:
        return ["running" if each in running else "stopped" for each in ids]

    (topic,) = response.topics
    return {
        "error_code": topic.error_code,
        "leaders": states([each.leader_id for each in topic.partitions]),
        "replicas": [states(each.replica_nodes) for each in topic.partitions],
        "in_sync": [states(each.isr_nodes) for each in topic.partitions],
        "offline": [states(each.offline_replicas) for each in topic.partitions],
    }


def _place_topics(d: Draft, *, has_default: bool = True) -> None:
    """Let the controller choose replicas, for each factor and for an automatic topic."""
    for factor in (1, 2, 3, 4):
        name, note = f"@factor{factor}", f"factor {factor}"
        topic = new_topic(name, 2) | {"replication_factor": factor}
        d.add("CreateTopics", {"topics": [topic], "timeout_ms": WAIT_MS}, note=note)
        more = {"name": name, "count": 4, "assignments": None}
        d.add("CreatePartitions", {"topics": [more], "timeout_ms": WAIT_MS}, note=note)
        d.look_up([name], view=_placement, note=note)
    if has_default:
        fields = {"topics": [{"name": "@automatic"}], "allow_auto_topic_creation": True}
        d.add("Metadata", fields, 12, view=_placement, note="automatic topic")


def _create(d: Draft, name: str, replicas: list[int], values: dict | None = None) -> None:
    topics = [assigned_topic(name, [replicas], values)]
    d.add("CreateTopics", {"topics": topics, "timeout_ms": WAIT_MS})
    d.look_up([name])


def _describe(d: Draft, *names: str) -> None:
    topics = [{"name": each} for each in names]
    for version in d.versions["Metadata"]:
        d.add("Metadata", {"topics": topics, "allow_auto_topic_creation": False}, version)
    d.add("DescribeTopicPartitions", {"topics": topics, "cursor": None})
    d.add("DescribeCluster", {"include_fenced_brokers": True}, 2)


def _produce(d: Draft, name: str, acks: int = -1, actor: str = "") -> None:
    batch = Batch((name, 0), [(PAST_MS, b"k", b"v", [])])
    if actor:
        batch.producer, batch.is_transactional = actor, True
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch}]}]
    fields = {"acks": acks, "timeout_ms": WAIT_MS, "topic_data": data}
    d.add("Produce", fields | {"transactional_id": f"@{actor}" if actor else None}, 11)


def _read(d: Draft, name: str) -> None:
    for level in (0, 1):
        entry = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": INT32_MAX}
        topics = [{"topic": name, "partitions": [entry]}]
        d.add("Fetch", {"isolation_level": level, "topics": topics}, 12)
        topics = [{"name": name, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}]
        d.add("ListOffsets", {"replica_id": -1, "isolation_level": level, "topics": topics}, 7)


def _elect(d: Draft, *names: str, election_type: int = 0, **options: Any) -> None:
    partitions = [{"topic": each, "partitions": [0]} for each in names]
    fields = {"election_type": election_type, "topic_partitions": partitions, "timeout_ms": WAIT_MS}
    d.add("ElectLeaders", fields, 2, **options)


def _move(d: Draft, name: str, replicas: list[int], note: str = "") -> None:
    topics = [{"name": name, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    d.add("AlterPartitionReassignments", {"topics": topics})
    d.add("ListPartitionReassignments", {"topics": None}, note=note)


def _wait_for_coordinators(d: Draft) -> None:
    add = partial(d.add, is_compared=False)
    add("OffsetFetch", {"group_id": "@g", "topics": None}, 7, until=_succeeds)
    add("ListTransactions", {}, 0, until=_succeeds)


def _wait_for_followers(d: Draft) -> None:
    """Let a fetch time out. Idle followers learn the high watermarks meanwhile."""
    topics = [{"topic": "@b", "partitions": [{"partition": 0, "partition_max_bytes": INT32_MAX}]}]
    d.add("Fetch", {"max_wait_ms": 2000, "min_bytes": 1 << 20, "topics": topics}, 12)


def _join(d: Draft, actor: str = "g1") -> None:
    group = {"group_id": f"@{actor[0]}"}
    fields = {"session_timeout_ms": LONG_MS, "rebalance_timeout_ms": LONG_MS}
    fields["protocols"] = [{"name": "range", "metadata": Subscription("@b")}]
    d.add("JoinGroup", group | fields | {"protocol_type": "consumer"}, 3, actor=actor)
    member = {"member_id": Learned("member_id", actor, "")}
    fields = {"generation_id": 1, "assignments": [member | {"assignment": b"all"}]}
    d.add("SyncGroup", group | member | fields, 3, actor=actor, until=bool)


def _use_group(d: Draft) -> None:
    d.add("Heartbeat", MEMBER | {"generation_id": GENERATION}, actor="g1")
    fields = MEMBER | {"generation_id_or_member_epoch": GENERATION, "topics": OFFSET}
    d.add("OffsetCommit", fields, actor="g1")
    d.add("OffsetFetch", {"group_id": "@g", "topics": None}, 7)
    d.add("DescribeGroups", {"groups": ["@g"]})


def _start_producer(d: Draft, actor: str) -> None:
    fields = {"transactional_id": f"@{actor}", "transaction_timeout_ms": TIMEOUT_MS}
    d.add("InitProducerId", fields, actor=actor)


def _begin(d: Draft, actor: str) -> None:
    fields = producer(actor) | {"topics": [{"name": "@b", "partitions": [0]}]}
    d.add("AddPartitionsToTxn", {f"v3_and_below_{k}": v for k, v in fields.items()}, 3)
    _produce(d, "@b", actor=actor)
    d.add("AddOffsetsToTxn", producer(actor) | {"group_id": "@offsets"})
    d.add("TxnOffsetCommit", producer(actor) | {"group_id": "@offsets", "topics": OFFSET}, 3)


def _commit(d: Draft, actor: str) -> None:
    d.add("EndTxn", producer(actor) | {"committed": True}, 3)
    d.add("DescribeTransactions", {"transactional_ids": [f"@{actor}"]})
    d.add("OffsetFetch", {"group_id": "@offsets", "topics": None, "require_stable": True}, 7)
    _read(d, "@b")


def first_group_and_transaction(d: Draft) -> None:
    """Stop broker 3 before the cluster has its internal topics."""
    d.add(STOP, {}, 0, broker_id=3)
    for key_type, name in enumerate((OFFSETS, TRANSACTIONS)):
        fields = {"key": "@g", "key_type": key_type}
        d.add("FindCoordinator", fields, 3, until=_succeeds, is_compared=False)
        d.look_up([name], view=_placement, note=name)
    _wait_for_coordinators(d)
    _place_topics(d)
    _create(d, "@b", [3, 1, 2])
    _join(d)
    _use_group(d)
    _start_producer(d, "p")
    _begin(d, "p")
    _commit(d, "p")
    for name in (OFFSETS, TRANSACTIONS):
        _move(d, name, COORDINATORS)
    _elect(d, OFFSETS, TRANSACTIONS, is_compared=False)
    _wait_for_coordinators(d)
    _use_group(d)


def return_of_a_broker(d: Draft) -> None:
    """Start broker 3, which has got replicas in its absence."""
    _create(d, "@c", [1])
    _move(d, "@c", [1, 3])
    _move(d, "@c", [1, 2, 3], note="second target")
    d.add("DeleteTopics", {"topic_names": ["@c"], "timeout_ms": WAIT_MS}, 5)
    _create(d, "@a", [1, 2])
    _create(d, "@b", [3, 1, 2], {"min.insync.replicas": 3})
    _produce(d, "@a")
    _move(d, "@a", [1, 3])
    _create(d, "@d", [1])
    _move(d, "@d", [1, 3])
    more = {"name": "@d", "count": 2, "assignments": [{"broker_ids": [2, 3]}]}
    d.add("CreatePartitions", {"topics": [more], "timeout_ms": WAIT_MS})
    fields = {"topics": [more | {"name": "@a"}], "timeout_ms": WAIT_MS, "validate_only": True}
    d.add("CreatePartitions", fields)
    for acks in (-1, 1):
        _produce(d, "@b", acks)
    _read(d, "@b")
    _elect(d, "@b")
    _describe(d, "@a", "@b")
    d.add(START, {}, 0, broker_id=3)
    _produce(d, "@b")
    _read(d, "@b")
    _elect(d, "@b")
    _describe(d, "@a", "@b", "@d")
    _place_topics(d)


def loss_of_two_brokers(d: Draft) -> None:
    """Stop brokers 3 and 2 under a group and open transactions."""
    topics = {"@a": [3, 2, 1], "@b": list(BROKER_IDS), "@offline": [3, 2]}
    for name, replicas in topics.items():
        _create(d, name, replicas)
    _join(d)
    for actor in ("p", "q"):
        _start_producer(d, actor)
        _begin(d, actor)
    for broker_id, actor in ((3, "p"), (2, "q")):
        _wait_for_followers(d)
        d.add(STOP, {}, 0, broker_id=broker_id)
        _wait_for_coordinators(d)
        _describe(d, *topics)
        for name in topics:
            _produce(d, name)
            _read(d, name)
        for election_type in (0, 1):
            _elect(d, *topics, election_type=election_type)
        for key_type in (0, 1):
            d.add("FindCoordinator", {"coordinator_keys": ["@g"], "key_type": key_type}, 4)
        _use_group(d)
        _commit(d, actor)
    _produce(d, "@b", acks=1)
    _read(d, "@b")
    _start_producer(d, "r")
    _begin(d, "p")
    _begin(d, "q")
    _join(d, "h1")
    join = {"group_id": "@c", "member_id": "c1", "rebalance_timeout_ms": LONG_MS}
    d.add(
        "ConsumerGroupHeartbeat", join | {"subscribed_topic_names": ["@b"], "topic_partitions": []}
    )
    d.add("LeaveGroup", MEMBER, 2)
    d.add("DeleteGroups", {"groups_names": ["@g"]})
    _place_topics(d)


def removal_of_a_broker(d: Draft) -> None:
    """Start broker 2, and unregister broker 3."""
    _create(d, "@b", list(BROKER_IDS))
    d.add(START, {}, 0, broker_id=2)
    for _ in range(2):
        d.add("UnregisterBroker", {"broker_id": 3})
    _describe(d, "@b")
    _place_topics(d, has_default=False)
    _move(d, "@b", [1, 2])
    _describe(d, "@b")
    _wait_for_coordinators(d)
