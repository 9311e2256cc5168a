"""Random requests for topics, settings and the cluster."""

from .draft import WAIT_MS, Draft, new_topic, request, settings, topic_id
from .servers import BROKER_ID
from .steps import INT32_MAX, INT64_MAX, Step

TOPIC, BROKER, LOGGER, GROUP = 2, 4, 8, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
SPACED_LIST = " compact , delete"
VALUES = {
    "cleanup.policy": ["delete", "compact", "compact,delete", SPACED_LIST, "Compact", ""],
    "compression.gzip.level": [-1, 0, 9, 10],
    "compression.type": ["producer", "gzip", "uncompressed", "none"],
    "delete.retention.ms": [0, -1, INT64_MAX, INT64_MAX + 1],
    "file.delete.delay.ms": [0, -1, "1.5"],
    "flush.messages": [1, 0, " 5 ", "+5"],
    "follower.replication.throttled.replicas": ["*", "0:1,1:1", "0", ""],
    "index.interval.bytes": [0, -1, INT32_MAX, INT32_MAX + 1],
    "max.compaction.lag.ms": [1, 0, INT64_MAX],
    "max.message.bytes": [0, -1, INT32_MAX, "1_000"],
    "message.timestamp.before.max.ms": [0, -1, INT64_MAX],
    "message.timestamp.type": ["CreateTime", "LogAppendTime", "createtime"],
    "min.cleanable.dirty.ratio": [0, 1, "0.25", "1e-5", 1.5, -1],
    "min.compaction.lag.ms": [0, 5, -1],
    "min.insync.replicas": [1, 2, 0],
    "remote.storage.enable": ["false", "true"],
    "retention.bytes": [-1, -5, 0, INT64_MAX],
    "retention.ms": [-1, -2, 0, INT64_MAX, "soon", ""],
    "segment.bytes": [13, 1 << 20, INT32_MAX],
    "segment.jitter.ms": [0, -1, 100],
    "segment.ms": [1, 0, INT64_MAX],
    "unclean.leader.election.enable": ["true", "FALSE", "1"],
    "no.such.setting": [1],
}
"""Values at and beyond the limits."""
GROUP_VALUES = {
    "consumer.session.timeout.ms": [45_000, 60_000, 60_001, 0, "soon"],
    "consumer.heartbeat.interval.ms": [5000, 15_000, 15_001, 0],
    "consumer.assignment.interval.ms": [0, 15_001, -1],
    "share.auto.offset.reset": [
        "earliest",
        "Latest",
        "none",
        "by_duration:P1DT2.5S",
        "by_duration:P",
    ],
    "share.delivery.count.limit": [1, 2, 10, 11],
    "share.isolation.level": ["read_committed", "READ_COMMITTED"],
    "share.partition.max.record.locks": [99, 100, 4000, 4001],
    "share.record.lock.duration.ms": [999, 15_000, 60_001],
    "share.renew.acknowledge.enable": ["FALSE", 1],
    "share.session.timeout.ms": [50_000, 60_001],
    "no.such.setting": [1],
}


def _values(d: Draft, least: int = 0) -> dict:
    if d.subject != "settings":  # other programs have records, which retention must keep
        return {}
    names = d.sample(list(VALUES), d.pick(least, 1, 1, 2))
    return {name: d.choice(VALUES[name]) if d.chance(0.97) else None for name in names}


def _replicas(d: Draft) -> list[int]:
    return [BROKER_ID] if d.chance(0.7) else d.pick([], [7], [-1], [BROKER_ID, BROKER_ID])


@request("ApiVersions", topics=1.5)
def api_versions(d: Draft, step: Step) -> dict:
    name = d.pick("oracle", "a-b.c", "oracle", d.pick("", "in valid", "-a"))
    identity = d.pick({}, {}, {"node_id": BROKER_ID}, {"cluster_id": "other", "node_id": BROKER_ID})
    return {"client_software_name": name, "client_software_version": d.mostly("1.0", "")} | identity


@request("Metadata", topics=14)
def metadata(d: Draft, step: Step) -> dict:
    topics = [{"name": each} for each in d.topic_names() + d.mostly([], ["@a"], [""], [".."])]
    if step.version >= 12 and d.chance():
        topics = [{"name": None, "topic_id": topic_id(each)} for each in d.topic_names()]
    return {
        "topics": d.mostly(topics, None, []),
        "allow_auto_topic_creation": step.version < 4 or d.chance(0.1),
        "include_cluster_authorized_operations": d.chance(),
        "include_topic_authorized_operations": d.chance(),
    }


@request("CreateTopics", topics=4, settings=4)
def create_topics(d: Draft, step: Step) -> dict:
    def topic(name: str) -> dict:
        found = new_topic(name, d.mostly(d.pick(1, 2, -1), 0, -2), _values(d))
        found["replication_factor"] = d.mostly(d.pick(1, -1), 0, 2, -2)
        if d.chance(0.15):
            numbers = d.pick([0], [1, 0], [1], [0, 2])
            replicas = [{"partition_index": each, "broker_ids": _replicas(d)} for each in numbers]
            found |= {"num_partitions": d.mostly(-1, 1), "replication_factor": d.mostly(-1, 1)}
            found["assignments"] = replicas
        return found

    odd = d.pick("", ".", "@é", "@x.y", "@x_y", "@" + "n" * 235, "@" + "n" * 236, "@a")
    names = d.topic_names() + [odd] * d.chance(0.3)
    is_dry = step.version >= 1 and d.chance()
    topics = [topic(each) for each in names + ["@dry"] * is_dry]
    if not is_dry:
        d.look_up(d.topics)
    return {"topics": topics, "timeout_ms": WAIT_MS, "validate_only": is_dry}


@request("DeleteTopics", topics=1.5, settings=0.3)
def delete_topics(d: Draft, step: Step) -> dict:
    names = [d.pick(*d.topics, "@unknown", "@in valid", "") for _ in range(d.pick(1, 1, 2))]
    is_by_id = len(set(names)) == len(names) and d.chance()
    topics = [
        d.mostly(by_id if is_by_id else by_name, by_name | by_id, {})
        for by_name, by_id in [({"name": each}, {"topic_id": topic_id(each)}) for each in names]
    ]
    return {"topic_names": names, "topics": topics, "timeout_ms": WAIT_MS}


@request("CreatePartitions", topics=2)
def create_partitions(d: Draft, step: Step) -> dict:
    def entry(name: str) -> dict:
        assignments = [{"broker_ids": _replicas(d)} for _ in range(d.pick(0, 1, 1, 2))]
        count = d.mostly(d.randint(1, 3), 0, -1)
        return {"name": name, "count": count, "assignments": d.pick(None, assignments)}

    topics = [entry(each) for each in d.topic_names() + d.mostly([], ["@a"])]
    return {"topics": topics, "timeout_ms": WAIT_MS, "validate_only": d.chance()}


def _resources(d: Draft, may_repeat: bool = True) -> list[dict]:
    names = d.topic_names() + d.mostly([], ["@a"] * may_repeat)
    return [{"resource_type": TOPIC, "resource_name": each} for each in names]


def _group(d: Draft) -> dict:
    return {"resource_type": GROUP, "resource_name": d.mostly("@g", "@a/b ü", "")}


def _logger(d: Draft) -> dict:
    return {"resource_type": LOGGER, "resource_name": d.mostly(str(BROKER_ID), "7", "x")}


def _group_changes(d: Draft, **more: int) -> list[dict]:
    values = {name: d.choice(GROUP_VALUES[name]) for name in d.some(list(GROUP_VALUES))[:2]}
    return [_group(d) | {"configs": [each | more for each in settings(values)]}] * (
        d.chance(0.4) and not d.is_old
    )


@request("DescribeConfigs", settings=10)
def describe_configs(d: Draft, step: Step) -> dict:
    keys = d.mostly(d.sample(list(VALUES), 5), None, [])
    resources = [each | {"configuration_keys": keys} for each in _resources(d)]
    if d.chance(0.1):
        broker = {"resource_type": BROKER, "resource_name": d.pick(str(BROKER_ID), "7", "x")}
        resources.insert(0, broker | {"configuration_keys": ["message.max.bytes"]})
    if d.chance(0.3) and not d.is_old:
        resources.append(_group(d) | {"configuration_keys": d.sample(list(GROUP_VALUES), 6)})
    if d.chance(0.1):
        resources.append(_logger(d) | {"configuration_keys": ["no.such.logger"]})
    return {
        "resources": resources,
        "include_synonyms": d.chance(0.3),
        "include_documentation": d.chance(0.2),
    }


@request("AlterConfigs", settings=3)
def alter_configs(d: Draft, step: Step) -> dict:
    # Kafka 4.4 never answers some requests with a repeated topic.
    resources = [each | {"configs": settings(_values(d))} for each in _resources(d, False)]
    return {"resources": resources + _group_changes(d), "validate_only": d.chance(0.6)}


@request("IncrementalAlterConfigs", settings=6)
def incremental_alter_configs(d: Draft, step: Step) -> dict:
    def changes() -> list[dict]:
        if d.chance(0.15):
            change = {"name": "cleanup.policy", "value": d.pick("compact", "delete", "other")}
            return [change | {"config_operation": d.pick(APPEND, SUBTRACT)}]
        operation = d.mostly(d.pick(SET, SET, SET, DELETE), APPEND, SUBTRACT)
        found = [each | {"config_operation": operation} for each in settings(_values(d, 1))]
        return found * d.mostly(1, 0, 2)

    resources = [each | {"configs": changes()} for each in _resources(d)]
    if any(SPACED_LIST in str(each) for each in (resources, *(x.fields for x in d.steps))):
        for change in (x for each in resources for x in each["configs"]):
            if change["name"] == "cleanup.policy" and change["config_operation"] != DELETE:
                change["config_operation"] = SET  # the guide's row "Lists with spaces"
    resources += _group_changes(d, config_operation=d.mostly(d.pick(SET, SET, DELETE), APPEND))
    is_dry = d.chance()
    if is_dry and d.chance(0.3):  # a real change would apply to all programs
        level = {d.mostly("root", "no.such.logger"): d.pick("WARN", "TRACE", "warn", "OFF", "")}
        operation = {"config_operation": d.mostly(SET, DELETE, APPEND)}
        resources.append(_logger(d) | {"configs": [settings(level)[0] | operation]})
    return {"resources": resources, "validate_only": is_dry}


@request("DescribeLogDirs", topics=3)
def describe_log_dirs(d: Draft, step: Step) -> dict:
    return {"topics": d.mostly(d.partitions("topic", "partitions"), None, [])}


@request("AlterReplicaLogDirs", topics=0.5)
def alter_replica_log_dirs(d: Draft, step: Step) -> dict:
    """Each server has another directory, so the request names one that neither has."""
    return {"dirs": [{"path": "/absent", "topics": d.partitions("name", "partitions")}]}


@request("ElectLeaders", topics=2)
def elect_leaders(d: Draft, step: Step) -> dict:
    partitions = d.mostly(d.partitions("topic", "partitions"), None, [])
    return {"election_type": d.pick(0, 1), "topic_partitions": partitions, "timeout_ms": WAIT_MS}


@request("AlterPartitionReassignments", topics=1.5)
def alter_partition_reassignments(d: Draft, step: Step) -> dict:
    def entry(_topic: str, number: int) -> dict:
        return {"partition_index": number, "replicas": d.pick(None, _replicas(d), _replicas(d))}

    topics = d.partitions("name", "partitions", entry)
    return {"topics": topics, "allow_replication_factor_change": d.chance()}


@request("ListPartitionReassignments", topics=1)
def list_partition_reassignments(d: Draft, step: Step) -> dict:
    return {"topics": d.pick(None, d.partitions("name", "partition_indexes"))}


@request("DescribeCluster", topics=2)
def describe_cluster(d: Draft, step: Step) -> dict:
    kind = d.pick(1, 1, 1, 2, 0)
    return {
        "include_cluster_authorized_operations": d.chance(),
        "endpoint_type": kind,
        "include_fenced_brokers": d.chance(),
    }


@request("DescribeTopicPartitions", topics=6)
def describe_topic_partitions(d: Draft, step: Step) -> dict:
    """Always name topics: the pages of all topics depend on the other programs."""
    names = d.topic_names() + d.mostly([], ["@a"], [""])
    cursor = {
        "topic_name": d.mostly(d.choice(names), "@z"),
        "partition_index": d.pick(0, 1, 1, -1, 5),
    }
    return {
        "topics": [{"name": each} for each in names],
        "response_partition_limit": d.mostly(d.pick(1, 2, 3, 2000), 0, -1, INT32_MAX),
        "cursor": d.pick(None, cursor),
    }


@request("ListConfigResources", settings=2)
def list_config_resources(d: Draft, step: Step) -> dict:
    return {
        "resource_types": d.some([TOPIC, BROKER, LOGGER, 16, GROUP], 0) + d.mostly([], [0], [3])
    }


@request("DescribeQuorum", settings=1)
def describe_quorum(d: Draft, step: Step) -> dict:
    """Ask only for quorums that do not exist: the real ones have other members and offsets."""
    name, number = d.pick(("orders", 0), ("__cluster_metadata", 1))
    return {"topics": [{"topic_name": name, "partitions": [{"partition_index": number}]}]}


@request("UnregisterBroker", settings=0.2)
def unregister_broker(d: Draft, step: Step) -> dict:
    """Never name a broker that runs: Kafka would remove it, for all programs."""
    return {"broker_id": d.pick(77, -1)}


@request("UpdateFeatures", settings=1)
def update_features(d: Draft, step: Step) -> dict:
    """Never lower a level: Kafka would do it, for all programs."""
    levels = {"group.version": 1, "transaction.version": 2, "no.such.feature": 1}
    updates = [
        {"feature": name, "max_version_level": d.mostly(levels[name], 9, -1), "upgrade_type": 1}
        for name in d.some(list(levels))
    ]
    if d.chance(0.3):  # no level here is lower than the present one and valid
        updates[0] |= {"allow_downgrade": True, "upgrade_type": d.pick(2, 3, 0)}
    return {"timeout_ms": WAIT_MS, "feature_updates": updates, "validate_only": d.chance()}
