"""Settings of the broker, with defaults and Kafka's names. The docstrings are the help texts."""

import re
from dataclasses import dataclass, field, fields
from functools import lru_cache
from typing import Final, Literal

from duolog.zk.pure.session import parse_hosts
from duolog_protocol.broker.min_isr import AUTOMATIC_MIN_ISR, MIN_ISR_SETTING
from duolog_protocol.errors import ConfigError
from duolog_protocol.kafka.releases import KafkaRelease, kafka_release
from duolog_runtime.daemon.config import is_loopback, require
from duolog_runtime.net.own_name import canonical_name
from duolog_runtime.settings.problems import SettingErrors, SettingUsageError
from duolog_runtime.system import host_name

from ..metadata.listeners import ALL_INTERFACES, PLAINTEXT, NamedListener, parse_listeners
from ..metadata.setting_types import (
    INT32_MAX,
    INT64_MAX,
    LIST,
    LONG,
    SHORT,
    InvalidSettingError,
    apply_ranges,
    same_as,
    setting,
    text_of,
)
from ..metadata.topic_rules.topic_config import TopicConfig, kafka_name
from ..metadata.topic_rules.topic_names import INTERNAL_SEGMENT_BYTES, MAX_NEW_PARTITIONS
from ..security.settings import (
    IAM,
    MECHANISMS,
    PROTOCOLS,
    KafkaSecrets,
    ListenerSecurity,
    UnsignedTokenRules,
    address_limits,
    check_exposure,
    split,
)
from .pure.group_settings import GroupSettings
from .pure.share_settings import ShareSettings

TOPIC_DEFAULTS: Final[dict[str, str]] = {
    kafka_name(each.name): each.metadata["broker"]
    for each in fields(TopicConfig)
    if each.metadata.get("broker")
}
"""Topic setting -> broker setting with its default. Source: Kafka `ServerTopicConfigSynonyms`."""
_AUTHORIZERS: Final = ("", "StandardAuthorizer", "AclAuthorizer", "SimpleAclAuthorizer")
CLUSTER_ID: Final = "[A-Za-z0-9._+/=-]{0,100}"
_TOPIC: Final = TopicConfig()
_COMMON: Final = {
    "--data DIR": "directory for the records; required",
    "--zookeeper HOST:PORT,...": "addresses of the zkservers",
    "--port PORT": "port for clients",
    "--host ADDRESS": "address to listen on",
    "--insecure": "allow a non-loopback address without authentication",
    "--advertised-host HOST": "host name that clients use to connect to this broker",
    "--broker-id ID": "id of this broker, unique in the cluster",
    "--num-partitions N": "default number of partitions for new topics",
    "--default-replication-factor N": "default replication factor for new topics",
    "--min-insync-replicas N": "minimum number of in-sync replicas for acks=all",
    "--log-retention-ms TIME": "how long records are kept, such as 7d",
    "--metrics-port PORT": "HTTP port for metrics and health checks",
}
"""The options at the top of `--help`."""
_SUBJECTS: Final = {
    "Process": "data broker_id rack initial_cluster_id log_level metrics_* loop "
    "auto_feature_upgrade_enable pinned_kafka_version seed",
    "Listeners": "host port advertised_* listener* inter_broker_listener_name "
    "security_inter_broker_protocol insecure ipv6_loopback",
    "Connection to zkserver": "zookeeper* accept_older_metadata",
    "New topics": "auto_create_topics_* num_partitions default_replication_factor "
    "max_partitions_per_topic delete_topic_enable",
    "Durability and replication": "durability min_insync_replicas unclean_* replica_* "
    "*_throttled_rate broker_session_timeout_ms auto_leader_* leader_imbalance_*",
    "Records": "message_max_bytes log_message_* compression_*",
    "Retention and segments": "log_retention_* log_cleanup_* log_segment_* log_roll_* log_index_*",
    "Compaction": "log_cleaner_*",
    "Disk and memory": "log_journal_bytes log_reserve_bytes log_max_open_files log_flush_* "
    "memory_*",
    "Limits of connections and requests": "max_connections* connections_max_idle_ms socket_* "
    "fetch_max_bytes max_in_flight_* max_unsent_bytes max_delayed_* max_request_* queued_*",
    "Consumer groups": "group_initial_* group_min_* group_max_* group_consumer_* "
    "group_coordinator_*",
    "Committed offsets": "offset*",
    "Share groups": "group_share_*",
    "Transactions and idempotence": "transaction* *producer_id*",
    "TLS": "ssl_*",
    "Logins": "sasl_* *authentication* connections_max_reauth_ms max_unauthenticated_connections",
    "ACLs and quotas": "authorizer_* super_users allow_everyone_* *quota_*",
}


def field_of(name: str) -> str:
    """Convert Kafka's name of a setting to the name of a `BrokerConfig` field."""
    return name.replace(".", "_")


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig:
    """Settings of one broker process."""

    COMMON = _COMMON
    SUBJECTS = _SUBJECTS

    host: str = "127.0.0.1"
    """Address to listen on; 0.0.0.0 and :: mean all IPv4 and IPv6 addresses."""
    port: int = setting(9092, 0, 65_535)
    """Port to listen on; 0 means any free port."""
    advertised_host: str = ""
    """Address that clients use to connect; empty means `host`."""
    listeners: str = setting("", kafka=LIST)
    """Addresses to listen on instead of `host` and `port`: NAME://HOST:PORT[,...] (Kafka:
    `listeners`)."""
    advertised_listeners: str = setting("", kafka=LIST)
    """Address that clients use for each listener: NAME://HOST:PORT[,...]. The listener defined by
    `host` and `port` is named PLAINTEXT (Kafka: `advertised.listeners`)."""
    inter_broker_listener_name: str = ""
    """Listener to which other brokers connect; empty means the first one (Kafka:
    `inter.broker.listener.name`)."""
    insecure: bool = False
    """Allow a listener on a non-loopback address even if it has no authentication or accepts
    passwords without TLS."""
    data: str = setting("", kafka=LIST)
    """Directory for the partition logs; required. Unlike Kafka, kbroker supports only one directory
    (Kafka: `log.dirs`)."""
    zookeeper: str = "127.0.0.1:2181"
    """zkserver connection string: HOST:PORT[,HOST:PORT...][/chroot] (Kafka:
    `zookeeper.connect`)."""
    zookeeper_session_timeout_ms: int = setting(18_000, 1, INT32_MAX)
    """Timeout for the broker's zkserver session (Kafka: `zookeeper.session.timeout.ms`)."""
    zookeeper_connection_timeout_ms: int = setting(18_000, 1)
    """How long to wait for the initial connection to zkserver (Kafka:
    `zookeeper.connection.timeout.ms`)."""
    broker_session_timeout_ms: int = setting(2_500, 1)
    """How long a broker may be unresponsive before other brokers take over its partitions. The same
    timeout is used to detect stuck followers and stalled disks. The default is lower than Kafka's
    9000, for faster failover (Kafka: `broker.session.timeout.ms`)."""
    broker_id: int = setting(-1, -1, INT32_MAX)
    """Id of this broker; -1 means a generated id of 1001 or higher (Kafka: `broker.id`)."""
    rack: str = ""
    """Rack that this broker is in, for rack-aware replica placement (Kafka: `broker.rack`)."""
    initial_cluster_id: str = ""
    """Cluster id to use if this broker creates a new cluster; empty generates a random id. An
    existing cluster keeps its id. Kafka's Docker images call this `CLUSTER_ID`."""
    auto_feature_upgrade_enable: bool = True
    """Enable Kafka 4 features as soon as every broker supports them. After that, the cluster cannot
    be downgraded. Setting this to false on any broker prevents the automatic upgrade."""
    pinned_kafka_version: str = ""
    """For tests: offer only the API versions, features, and topic and group settings of this Apache
    Kafka release, such as 3.6. Empty means no restriction."""
    loop: Literal["auto", "uvloop", "asyncio"] = "auto"
    """Event loop implementation; `auto` uses uvloop if it is installed."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Minimum severity of the messages logged to stderr."""
    metrics_port: int = setting(-1, -INT64_MAX, 65_535, clamps="low")
    """HTTP port for metrics; -1 disables it, and 0 picks a free port."""
    num_partitions: int = setting(1, 1, MAX_NEW_PARTITIONS)
    """Default number of partitions for new topics (Kafka: `num.partitions`)."""
    auto_create_topics_enable: bool = True
    """Create missing topics on first use (Kafka: `auto.create.topics.enable`)."""
    auto_create_topics_report: bool = False
    """Include an auto-created topic in the response to the Metadata request that created it, saving
    the client a retry. By default that response reports an unknown topic, as in Kafka."""
    default_replication_factor: int = setting(0, 0, 32_767)
    """Default replication factor for new topics; 0 means as many as the cluster has members, but at
    most three. With Kafka's settings file or the image's `KAFKA_` variables, the default is 1
    (Kafka: `default.replication.factor`)."""
    auto_leader_rebalance_enable: bool = True
    """Periodically move leadership back to each partition's preferred replica (Kafka:
    `auto.leader.rebalance.enable`)."""
    leader_imbalance_check_interval_seconds: int = setting(300, 1, kafka=LONG)
    """How often to run preferred leader elections (Kafka:
    `leader.imbalance.check.interval.seconds`)."""
    delete_topic_enable: bool = True
    """Allow topics to be deleted (Kafka: `delete.topic.enable`)."""
    max_connections: int = setting(10_000, 1, dynamic_from=1)
    """Maximum number of connections; a low `ulimit -n` reduces it. Lowering it does not close
    existing connections. Other brokers and `duolog` admin commands may open a few connections
    beyond this limit and the per-IP limit (Kafka: `max.connections`)."""
    max_connections_per_ip: int = setting(1_000, 1, dynamic_from=1)
    """Maximum number of connections from one address (Kafka: `max.connections.per.ip`)."""
    connections_max_idle_ms: int = setting(600_000, 1, kafka=LONG)
    """Idle time after which a connection is closed; -1 means unlimited (Kafka:
    `connections.max.idle.ms`)."""
    max_in_flight_requests_per_connection: int = setting(512, 1)
    """Maximum number of outstanding requests per connection. Beyond this limit, the broker stops
    reading from the connection. librdkafka sends one request per partition, so it needs hundreds
    when the disk is slow. Eight offset commits of a Kafka client count as one request."""
    socket_request_max_bytes: int = setting(100 * 1024 * 1024, 1)
    """Maximum size of a request, in bytes. The first request on a connection must also be smaller
    than 144 MiB (Kafka: `socket.request.max.bytes`)."""
    max_unsent_bytes: int = setting(128 * 1024 * 1024, 0)
    """Maximum amount of unsent response data per connection, in bytes; exceeding it closes the
    connection. Each consumer fetch response is limited to one eighth of this value or 1 MiB,
    whichever is larger. Large fetch responses are delayed once their total across all consumers
    reaches 1.75 times this value."""
    fetch_max_bytes: int = setting(55 * 1024 * 1024, 0, clamps="low")
    """Maximum size of a fetch response, in bytes (Kafka: `fetch.max.bytes`)."""
    max_delayed_operations: int = setting(100_000, 1)
    """Maximum number of requests waiting for acknowledgements or data. Beyond this limit, fetches
    return immediately. Each producer gets an equal share of the limit, and is throttled when it
    uses up that share."""
    memory_tail_bytes: int = setting(2 * 1024 * 1024, 0, clamps="low")
    """Size of the in-memory cache of recent records per partition, in bytes. Followers use the
    cache only if consumers read from them."""
    memory_tails_bytes: int = setting(64 * 1024 * 1024, 0)
    """Maximum total size of the in-memory caches of recent records across all partitions, in
    bytes."""
    max_producer_ids_per_partition: int = setting(2_147_483_647, 1)
    """Maximum number of idempotent producers tracked per partition. Beyond this limit, the broker
    forgets the least recently active producer, whose retries may then create duplicates, and
    reports a warning."""
    producer_id_expiration_ms: int = setting(86_400_000, 0, clamps="low", dynamic_from=1)
    """Idle time after which a producer's state expires (Kafka: `producer.id.expiration.ms`)."""
    log_retention_check_interval_ms: int = setting(300_000, 1, kafka=LONG)
    """How often to check for segments that are eligible for deletion (Kafka:
    `log.retention.check.interval.ms`)."""
    log_flush_offset_checkpoint_interval_ms: int = setting(60_000, 1, clamps="low")
    """How often to checkpoint each log's state and recovery point. After a crash, the broker
    rereads everything written since the last checkpoint (Kafka:
    `log.flush.offset.checkpoint.interval.ms`)."""
    log_cleaner_backoff_ms: int = setting(15_000, 1, kafka=LONG, dynamic_from=0, clamps="low")
    """How often to check for logs that need compaction (Kafka: `log.cleaner.backoff.ms`)."""
    log_cleaner_dedupe_buffer_size: int = setting(128 * 1024 * 1024, 1, kafka=LONG, dynamic_from=1)
    """Maximum memory used to deduplicate keys during compaction, in bytes (Kafka:
    `log.cleaner.dedupe.buffer.size`)."""
    log_cleaner_io_max_bytes_per_second: float = setting(
        0, 0, float("inf"), clamps="low", dynamic_from=0
    )
    """Maximum bytes that compaction reads and writes per second; 0 means unlimited (Kafka:
    `log.cleaner.io.max.bytes.per.second`)."""
    durability: Literal["fsync", "replicated"] = "fsync"
    """Default for the topic setting `durability`."""
    message_max_bytes: int = _TOPIC.max_message_bytes
    """Default for the topic setting `max.message.bytes` (Kafka: `message.max.bytes`)."""
    log_segment_bytes: int = _TOPIC.segment_bytes
    """Default for the topic setting `segment.bytes` (Kafka: `log.segment.bytes`)."""
    log_roll_ms: int = _TOPIC.segment_ms
    """Default for the topic setting `segment.ms` (Kafka: `log.roll.ms`)."""
    log_retention_ms: int = _TOPIC.retention_ms
    """Default for the topic setting `retention.ms` (Kafka: `log.retention.ms`)."""
    log_retention_bytes: int = _TOPIC.retention_bytes
    """Default for the topic setting `retention.bytes` (Kafka: `log.retention.bytes`)."""
    log_index_interval_bytes: int = _TOPIC.index_interval_bytes
    """Default for the topic setting `index.interval.bytes` (Kafka: `log.index.interval.bytes`)."""
    log_message_timestamp_type: Literal["CreateTime", "LogAppendTime"] = "CreateTime"
    """Default for the topic setting `message.timestamp.type` (Kafka:
    `log.message.timestamp.type`)."""
    log_cleanup_policy: str = _TOPIC.cleanup_policy
    """Default for the topic setting `cleanup.policy` (Kafka: `log.cleanup.policy`)."""
    log_cleaner_delete_retention_ms: int = _TOPIC.delete_retention_ms
    """Default for the topic setting `delete.retention.ms` (Kafka:
    `log.cleaner.delete.retention.ms`)."""
    log_cleaner_max_compaction_lag_ms: int = _TOPIC.max_compaction_lag_ms
    """Default for the topic setting `max.compaction.lag.ms` (Kafka:
    `log.cleaner.max.compaction.lag.ms`)."""
    log_cleaner_min_compaction_lag_ms: int = _TOPIC.min_compaction_lag_ms
    """Default for the topic setting `min.compaction.lag.ms` (Kafka:
    `log.cleaner.min.compaction.lag.ms`)."""
    log_cleaner_min_cleanable_ratio: float = _TOPIC.min_cleanable_dirty_ratio
    """Default for the topic setting `min.cleanable.dirty.ratio` (Kafka:
    `log.cleaner.min.cleanable.ratio`)."""
    log_index_size_max_bytes: int = _TOPIC.segment_index_bytes
    """Default for the topic setting `segment.index.bytes` (Kafka: `log.index.size.max.bytes`)."""
    log_message_timestamp_after_max_ms: int = _TOPIC.message_timestamp_after_max_ms
    """Default for the topic setting `message.timestamp.after.max.ms` (Kafka:
    `log.message.timestamp.after.max.ms`)."""
    log_message_timestamp_before_max_ms: int = _TOPIC.message_timestamp_before_max_ms
    """Default for the topic setting `message.timestamp.before.max.ms` (Kafka:
    `log.message.timestamp.before.max.ms`)."""
    log_message_timestamp_difference_max_ms: int = _TOPIC.message_timestamp_difference_max_ms
    """Default for the topic setting `message.timestamp.difference.max.ms` (Kafka:
    `log.message.timestamp.difference.max.ms`)."""
    log_roll_jitter_ms: int = _TOPIC.segment_jitter_ms
    """Default for the topic setting `segment.jitter.ms` (Kafka: `log.roll.jitter.ms`)."""
    log_segment_delete_delay_ms: int = _TOPIC.file_delete_delay_ms
    """Default for the topic setting `file.delete.delay.ms` (Kafka:
    `log.segment.delete.delay.ms`)."""
    min_insync_replicas: int = _TOPIC.min_insync_replicas
    """Default for the topic setting `min.insync.replicas`; 0 means 2 for a partition with three or
    more replicas, and otherwise 1. With Kafka's settings file or the image's `KAFKA_` variables,
    the default is 1 (Kafka: `min.insync.replicas`)."""
    unclean_leader_election_enable: bool = _TOPIC.unclean_leader_election_enable
    """Default for the topic setting `unclean.leader.election.enable` (Kafka:
    `unclean.leader.election.enable`)."""
    group_initial_rebalance_delay_ms: int = same_as(
        GroupSettings, "group_initial_rebalance_delay_ms"
    )
    """Time that a new group waits for more members before its first rebalance. Kafka's default is
    3000; with 0, the first consumer starts at once (Kafka: `group.initial.rebalance.delay.ms`)."""
    group_max_session_timeout_ms: int = same_as(GroupSettings, "group_max_session_timeout_ms")
    """Maximum session timeout that a member of a classic group may request (Kafka:
    `group.max.session.timeout.ms`)."""
    group_max_size: int = same_as(GroupSettings, "group_max_size")
    """Maximum number of members of a classic group (Kafka: `group.max.size`)."""
    group_min_session_timeout_ms: int = same_as(GroupSettings, "group_min_session_timeout_ms")
    """Minimum session timeout that a member of a classic group may request (Kafka:
    `group.min.session.timeout.ms`)."""
    group_consumer_assignors: str = same_as(GroupSettings, "group_consumer_assignors")
    """Server-side assignors available to groups with `group.protocol=consumer`; the first one is
    the default (Kafka: `group.consumer.assignors`)."""
    group_consumer_heartbeat_interval_ms: int = same_as(
        GroupSettings, "group_consumer_heartbeat_interval_ms"
    )
    """Heartbeat interval for members with `group.protocol=consumer`. Kafka's default is 5000
    (Kafka: `group.consumer.heartbeat.interval.ms`)."""
    group_consumer_session_timeout_ms: int = same_as(
        GroupSettings, "group_consumer_session_timeout_ms"
    )
    """Session timeout for members with `group.protocol=consumer` (Kafka:
    `group.consumer.session.timeout.ms`)."""
    group_consumer_max_size: int = same_as(GroupSettings, "group_consumer_max_size")
    """Maximum number of members of a group with `group.protocol=consumer` (Kafka:
    `group.consumer.max.size`)."""
    group_consumer_migration_policy: str = same_as(GroupSettings, "group_consumer_migration_policy")
    """Directions in which a non-empty group may migrate between the classic and consumer protocols:
    bidirectional, upgrade, downgrade or disabled (Kafka: `group.consumer.migration.policy`)."""
    group_consumer_regex_refresh_interval_ms: int = same_as(
        GroupSettings, "group_consumer_regex_refresh_interval_ms"
    )
    """How often to re-evaluate regex subscriptions, so that they pick up ACL changes (Kafka:
    `group.consumer.regex.refresh.interval.ms`)."""
    group_consumer_min_heartbeat_interval_ms: int = setting(1_000, 1)
    """Minimum `consumer.heartbeat.interval.ms` that a group may configure. Kafka's default is 5000
    (Kafka: `group.consumer.min.heartbeat.interval.ms`)."""
    group_consumer_max_heartbeat_interval_ms: int = setting(15_000, 1)
    """Maximum `consumer.heartbeat.interval.ms` that a group may configure (Kafka:
    `group.consumer.max.heartbeat.interval.ms`)."""
    group_consumer_min_session_timeout_ms: int = setting(45_000, 1)
    """Minimum `consumer.session.timeout.ms` that a group may configure (Kafka:
    `group.consumer.min.session.timeout.ms`)."""
    group_consumer_max_session_timeout_ms: int = setting(60_000, 1)
    """Maximum `consumer.session.timeout.ms` that a group may configure (Kafka:
    `group.consumer.max.session.timeout.ms`)."""
    group_share_delivery_count_limit: int = same_as(ShareSettings, "delivery_count_limit")
    """Maximum number of times a record is delivered to a share group (Kafka:
    `group.share.delivery.count.limit`)."""
    group_share_heartbeat_interval_ms: int = same_as(ShareSettings, "heartbeat_interval_ms")
    """Heartbeat interval for share group members (Kafka: `group.share.heartbeat.interval.ms`)."""
    group_share_max_share_sessions: int = same_as(ShareSettings, "max_share_sessions")
    """Maximum number of share consumers that fetch from this broker (Kafka:
    `group.share.max.share.sessions`)."""
    group_share_max_size: int = same_as(ShareSettings, "max_size")
    """Maximum number of members of a share group (Kafka: `group.share.max.size`)."""
    group_share_partition_max_record_locks: int = same_as(
        ShareSettings, "partition_max_record_locks"
    )
    """Maximum number of in-flight records per partition for a share group, counted from the oldest
    unfinished record to the newest delivered one (Kafka:
    `group.share.partition.max.record.locks`)."""
    group_share_record_lock_duration_ms: int = same_as(ShareSettings, "record_lock_duration_ms")
    """How long a share consumer has to acknowledge a record or renew its lock (Kafka:
    `group.share.record.lock.duration.ms`)."""
    group_share_session_timeout_ms: int = same_as(ShareSettings, "session_timeout_ms")
    """How long a share group member may go without a heartbeat before it is removed (Kafka:
    `group.share.session.timeout.ms`)."""
    group_share_min_delivery_count_limit: int = 2
    """Minimum `share.delivery.count.limit` that a group may configure (Kafka:
    `group.share.min.delivery.count.limit`)."""
    group_share_max_delivery_count_limit: int = 10
    """Maximum `share.delivery.count.limit` that a group may configure (Kafka:
    `group.share.max.delivery.count.limit`)."""
    group_share_min_heartbeat_interval_ms: int = 5_000
    """Minimum `share.heartbeat.interval.ms` that a group may configure (Kafka:
    `group.share.min.heartbeat.interval.ms`)."""
    group_share_max_heartbeat_interval_ms: int = 15_000
    """Maximum `share.heartbeat.interval.ms` that a group may configure (Kafka:
    `group.share.max.heartbeat.interval.ms`)."""
    group_share_min_partition_max_record_locks: int = 100
    """Minimum `share.partition.max.record.locks` that a group may configure (Kafka:
    `group.share.min.partition.max.record.locks`)."""
    group_share_max_partition_max_record_locks: int = 4_000
    """Maximum `share.partition.max.record.locks` that a group may configure (Kafka:
    `group.share.max.partition.max.record.locks`)."""
    group_share_min_record_lock_duration_ms: int = 15_000
    """Minimum `share.record.lock.duration.ms` that a group may configure (Kafka:
    `group.share.min.record.lock.duration.ms`)."""
    group_share_max_record_lock_duration_ms: int = 60_000
    """Maximum `share.record.lock.duration.ms` that a group may configure (Kafka:
    `group.share.max.record.lock.duration.ms`)."""
    group_share_min_session_timeout_ms: int = 45_000
    """Minimum `share.session.timeout.ms` that a group may configure (Kafka:
    `group.share.min.session.timeout.ms`)."""
    group_share_max_session_timeout_ms: int = 60_000
    """Maximum `share.session.timeout.ms` that a group may configure (Kafka:
    `group.share.max.session.timeout.ms`)."""
    offset_metadata_max_bytes: int = same_as(GroupSettings, "offset_metadata_max_bytes")
    """Maximum size of the metadata string in an offset commit (Kafka:
    `offset.metadata.max.bytes`)."""
    offsets_commit_timeout_ms: int = setting(5_000, 1)
    """How long to wait for an offset commit or a transaction state change to be replicated (Kafka:
    `offsets.commit.timeout.ms`)."""
    offsets_retention_check_interval_ms: int = setting(600_000, 1, kafka=LONG)
    """How often to check for expired offsets (Kafka: `offsets.retention.check.interval.ms`)."""
    offsets_retention_minutes: int = setting(7 * 24 * 60, 1, INT64_MAX // 60_000)
    """How long to keep a group's offsets after the group becomes empty, or after their commit if
    that is later (Kafka: `offsets.retention.minutes`)."""
    offsets_topic_num_partitions: int = setting(50, 1, MAX_NEW_PARTITIONS)
    """Number of partitions of `__consumer_offsets` (Kafka: `offsets.topic.num.partitions`)."""
    offsets_topic_replication_factor: int = setting(3, 1, kafka=SHORT)
    """Replication factor of `__consumer_offsets`. Until the cluster has this many brokers, every
    broker holds a replica (Kafka: `offsets.topic.replication.factor`)."""
    offsets_topic_segment_bytes: int = setting(INTERNAL_SEGMENT_BYTES, 14, INT32_MAX)
    """Segment size of `__consumer_offsets`. At the default value, segments also roll early when
    compaction would halve the log's size (Kafka: `offsets.topic.segment.bytes`)."""
    transaction_max_timeout_ms: int = setting(900_000, 1)
    """Maximum `transaction.timeout.ms` that a producer may request (Kafka:
    `transaction.max.timeout.ms`)."""
    transactional_id_expiration_ms: int = setting(604_800_000, 1)
    """How long a transactional id may go unused before it expires (Kafka:
    `transactional.id.expiration.ms`)."""
    transaction_remove_expired_transaction_cleanup_interval_ms: int = setting(3_600_000, 1)
    """How often to check for expired transactional ids (Kafka:
    `transaction.remove.expired.transaction.cleanup.interval.ms`)."""
    transaction_state_log_min_isr: int = setting(2, 1, INT32_MAX)
    """`min.insync.replicas` for `__transaction_state`, capped at its replication factor (Kafka:
    `transaction.state.log.min.isr`)."""
    transaction_state_log_num_partitions: int = setting(50, 1, MAX_NEW_PARTITIONS)
    """Number of partitions for `__transaction_state`. This takes effect when the topic is created,
    on first use by a transactional producer (Kafka: `transaction.state.log.num.partitions`)."""
    transaction_state_log_replication_factor: int = setting(3, 1, kafka=SHORT)
    """Replication factor of `__transaction_state`. Until the cluster has this many brokers, every
    broker holds a replica (Kafka: `transaction.state.log.replication.factor`)."""
    transaction_state_log_segment_bytes: int = setting(INTERNAL_SEGMENT_BYTES, 14, INT32_MAX)
    """Segment size of `__transaction_state`. At the default value, segments also roll early when
    compaction would halve the log's size (Kafka: `transaction.state.log.segment.bytes`)."""
    replica_fetch_backoff_ms: int = setting(1_000, 1, clamps="low")
    """Maximum delay before a follower fetches again after an error (Kafka:
    `replica.fetch.backoff.ms`)."""
    replica_fetch_max_bytes: int = setting(1024 * 1024, 1, INT32_MAX, clamps="high")
    """Maximum number of bytes per partition in a follower's fetch (Kafka:
    `replica.fetch.max.bytes`)."""
    replica_fetch_response_max_bytes: int = setting(10 * 1024 * 1024, 1, INT32_MAX, clamps="high")
    """Maximum size of a follower's fetch response, in bytes (Kafka:
    `replica.fetch.response.max.bytes`)."""
    replica_fetch_wait_max_ms: int = setting(500, 1, INT32_MAX, clamps="high")
    """Maximum time that a follower waits for new records (Kafka: `replica.fetch.wait.max.ms`)."""
    replica_selector_class: str = ""
    """Set to RackAwareReplicaSelector to let consumers with `client.rack` read from a follower in
    their own rack. If empty, consumers always read from the leader (Kafka:
    `replica.selector.class`)."""
    leader_replication_throttled_rate: int = setting(INT64_MAX, 0, kafka=LONG, dynamic_from=0)
    """Maximum bytes per second that throttled leaders send to replicas that are not in sync (Kafka:
    `leader.replication.throttled.rate`)."""
    follower_replication_throttled_rate: int = setting(INT64_MAX, 0, kafka=LONG, dynamic_from=0)
    """Maximum bytes per second that throttled followers fetch while they are not in sync (Kafka:
    `follower.replication.throttled.rate`)."""
    replica_lag_time_max_ms: int = setting(30_000, 1, kafka=LONG)
    """How long a follower may lag behind the leader before it is removed from the ISR (Kafka:
    `replica.lag.time.max.ms`)."""
    seed: int = -1
    """Seed for the random number generator, for tests; -1 means a random seed."""
    listener_security_protocol_map: str = ""
    """Security protocol for each listener with a custom name: `NAME:PROTOCOL[,...]`, where PROTOCOL
    is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. Empty means PLAINTEXT (Kafka:
    `listener.security.protocol.map`)."""
    listener_overrides: str = ""
    """Per-listener TLS and SASL settings: `NAME.SETTING=VALUE[;...]`. Each is equivalent to
    `listener.name.NAME.SETTING` in Kafka."""
    security_inter_broker_protocol: str = ""
    """Security protocol for connections between brokers. Brokers use the listener that is named
    after this protocol, such as SSL. Set either this or `inter_broker_listener_name` (Kafka:
    `security.inter.broker.protocol`)."""
    metrics_host: str = ""
    """Address to serve metrics on, without authentication; empty means `host`."""
    ssl_keystore_location: str = ""
    """PEM, JKS or PKCS#12 file with the certificate chain and the key (Kafka:
    `ssl.keystore.location`)."""
    ssl_keystore_type: str = "PEM"
    """Keystore format. Ignored, because the format is detected automatically (Kafka:
    `ssl.keystore.type`)."""
    ssl_key_location: str = ""
    """PEM file with the private key, if it is not in the keystore."""
    ssl_key_password_file: str = ""
    """File containing the password for an encrypted private key. In a Kafka properties file, you
    can give the password directly as `ssl.key.password`."""
    ssl_truststore_location: str = ""
    """File with the CA certificates used to verify clients and other brokers (Kafka:
    `ssl.truststore.location`)."""
    ssl_truststore_type: str = "PEM"
    """Truststore format. Ignored, because the format is detected automatically (Kafka:
    `ssl.truststore.type`)."""
    ssl_client_auth: Literal["none", "requested", "required"] = "none"
    """Whether SSL listeners request or require a client certificate (Kafka: `ssl.client.auth`)."""
    ssl_enabled_protocols: str = setting("TLSv1.2,TLSv1.3", kafka=LIST)
    """TLS versions to enable. Versions older than 1.2 are never used (Kafka:
    `ssl.enabled.protocols`)."""
    ssl_principal_mapping_rules: str = "DEFAULT"
    """Rules that derive a user name from the subject of a certificate:
    RULE:PATTERN/REPLACEMENT/[L|U][,...][,DEFAULT] (Kafka: `ssl.principal.mapping.rules`)."""
    ssl_endpoint_identification_algorithm: str = "https"
    """Hostname verification for other brokers' certificates; empty disables it (Kafka:
    `ssl.endpoint.identification.algorithm`)."""
    sasl_enabled_mechanisms: str = setting("PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", kafka=LIST)
    """SASL mechanisms to enable. OAUTHBEARER is supported, but is not enabled by default (Kafka:
    `sasl.enabled.mechanisms`)."""
    sasl_users_file: str = ""
    """File of PLAIN and SCRAM users, one USER=PASSWORD per line. Typically holds the initial admin
    and the inter-broker user."""
    sasl_inter_broker_user: str = ""
    """User name that brokers use to authenticate to each other. This user must be listed in
    `sasl_users_file`, and is automatically a super user."""
    sasl_mechanism_inter_broker_protocol: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] = (
        "SCRAM-SHA-256"
    )
    """SASL mechanism that this broker uses to authenticate to other brokers (Kafka:
    `sasl.mechanism.inter.broker.protocol`)."""
    sasl_server_max_receive_size: int = setting(32 * 1024, 1024)
    """Maximum size of a request before authentication, in bytes. Kafka's default is 524288 (Kafka:
    `sasl.server.max.receive.size`)."""
    sasl_oauthbearer_jwks_endpoint_url: str = ""
    """URL (https, http or file) of the JWKS used to verify token signatures (Kafka:
    `sasl.oauthbearer.jwks.endpoint.url`)."""
    sasl_oauthbearer_jwks_endpoint_refresh_ms: int = setting(3_600_000, 1, kafka=LONG)
    """How often to reload the JWKS (Kafka: `sasl.oauthbearer.jwks.endpoint.refresh.ms`)."""
    sasl_oauthbearer_expected_audience: str = setting("", kafka=LIST)
    """Comma-separated list of accepted audiences. A token must match at least one (Kafka:
    `sasl.oauthbearer.expected.audience`)."""
    sasl_oauthbearer_expected_issuer: str = ""
    """Required token issuer; empty accepts any issuer (Kafka:
    `sasl.oauthbearer.expected.issuer`)."""
    sasl_oauthbearer_sub_claim_name: str = "sub"
    """Name of the token claim that contains the user name (Kafka:
    `sasl.oauthbearer.sub.claim.name`)."""
    sasl_oauthbearer_clock_skew_seconds: int = setting(30, 0)
    """Clock skew to tolerate between the token issuer and the broker (Kafka:
    `sasl.oauthbearer.clock.skew.seconds`)."""
    connections_max_reauth_ms: int = setting(0, 0, kafka=LONG)
    """Time after which a SASL client must log in again; 0 means never (Kafka:
    `connections.max.reauth.ms`)."""
    connection_failed_authentication_delay_ms: int = setting(100, 0)
    """How long to wait before responding to a failed authentication attempt (Kafka:
    `connection.failed.authentication.delay.ms`)."""
    authentication_timeout_ms: int = setting(10_000, 1)
    """How long a new connection may take to complete the TLS handshake and authenticate."""
    max_unauthenticated_connections: int = setting(1_000, 1)
    """Maximum number of connections that have not yet authenticated. Beyond this limit, the broker
    closes the oldest one from the address that has the most."""
    max_connections_per_ip_overrides: str = setting("", dynamic_from=0)
    """Per-address overrides for `max_connections_per_ip`: `IP_ADDRESS:COUNT[,...]` (Kafka:
    `max.connections.per.ip.overrides`)."""
    authorizer_class_name: str = ""
    """Set to StandardAuthorizer or AclAuthorizer to enable ACLs; empty disables them (Kafka:
    `authorizer.class.name`)."""
    super_users: str = ""
    """Principals exempt from ACL checks: User:NAME[;...] (Kafka: `super.users`)."""
    allow_everyone_if_no_acl_found: bool = False
    """Allow all operations on a resource that has no ACL (Kafka:
    `allow.everyone.if.no.acl.found`)."""
    quota_window_size_seconds: int = setting(1, 1)
    """How many seconds of unused byte-rate or connection-rate quota a client can accumulate for a
    burst (Kafka: `quota.window.size.seconds`)."""
    controller_quota_window_num: int = setting(11, 1)
    """How many seconds of unused controller mutation quota a client can accumulate for a burst
    (Kafka: `controller.quota.window.num`)."""
    zookeeper_ssl_client_enable: bool = False
    """Use TLS for the connections to zkserver (Kafka: `zookeeper.ssl.client.enable`)."""
    zookeeper_ssl_keystore_location: str = ""
    """PEM file with the client certificate and unencrypted key for connecting to zkserver (Kafka:
    `zookeeper.ssl.keystore.location`)."""
    zookeeper_ssl_truststore_location: str = ""
    """PEM file with the CA certificates used to verify zkserver; empty uses the system's CAs
    (Kafka: `zookeeper.ssl.truststore.location`)."""
    zookeeper_ssl_endpoint_identification_algorithm: str = "https"
    """Hostname verification for zkserver's certificate; empty disables it (Kafka:
    `zookeeper.ssl.endpoint.identification.algorithm`)."""
    zookeeper_digest_file: str = ""
    """File containing the USER:PASSWORD that all brokers use to authenticate to zkserver. If empty,
    brokers are identified by their certificate's subject."""
    zookeeper_set_acl: bool = False
    """Set ACLs on the cluster's new and existing znodes to protect them from other zkserver clients
    (Kafka: `zookeeper.set.acl`)."""
    log_journal_bytes: int = setting(64 * 1024 * 1024, 0, 2**30)
    """Size of the journal, in bytes. The journal makes small appends to many partitions durable in
    a single write. 0 disables it, so each partition syncs its own files."""
    log_reserve_bytes: int = setting(8 * 1024 * 1024, 0, 2**28)
    """Disk space to reserve, in bytes, so that offset commits, recovery and deletions still work
    when the disk is full. Capped at 5% of the disk."""
    accept_older_metadata: bool = False
    """Start even if zkserver was restored from a backup that is older than the data directory.
    Replicated partitions then need an unclean election, and `log_cleanup_paused` is set on all
    brokers."""
    log_cleanup_paused: bool = setting(False, dynamic_from=0)
    """Pause retention and compaction for all but the internal topics. Restoring or rebuilding the
    metadata turns this on for all brokers, so that you can check the topic settings before anything
    is deleted."""
    log_max_open_files: int = setting(0, 0, 2**30)
    """Maximum number of file descriptors for logs; 0 means an eighth of the process's limit."""
    max_request_elements: int = setting(200_000, 1, INT32_MAX)
    """Maximum total number of array elements in a single Kafka protocol request."""
    max_partitions_per_topic: int = setting(10_000, MAX_NEW_PARTITIONS, INT32_MAX)
    """Maximum number of partitions per topic. A single request can add at most 10000, and the
    topic's replica assignment must fit in one znode."""
    group_max_pending_members: int = same_as(GroupSettings, "group_max_pending_members")
    """Maximum number of members per group that have been assigned a member id but have not yet
    joined."""
    ipv6_loopback: bool = False
    """Also listen on ::1 if possible, for clients that resolve localhost to this address."""
    compression_type: str = _TOPIC.compression_type
    """Default for the topic setting `compression.type` (Kafka: `compression.type`)."""
    compression_gzip_level: int = _TOPIC.compression_gzip_level
    """Default for the topic setting `compression.gzip.level` (Kafka: `compression.gzip.level`)."""
    compression_lz4_level: int = _TOPIC.compression_lz4_level
    """Default for the topic setting `compression.lz4.level` (Kafka: `compression.lz4.level`)."""
    compression_zstd_level: int = _TOPIC.compression_zstd_level
    """Default for the topic setting `compression.zstd.level` (Kafka: `compression.zstd.level`)."""
    log_message_downconversion_enable: bool = _TOPIC.message_downconversion_enable
    """Default for the topic setting `message.downconversion.enable` (Kafka:
    `log.message.downconversion.enable`)."""
    group_coordinator_rebalance_protocols: str = same_as(
        GroupSettings, "group_coordinator_rebalance_protocols"
    )
    """Rebalance protocols to enable. If `consumer` is not listed, the broker rejects members with
    `group.protocol=consumer`. Classic groups and share groups are always enabled (Kafka:
    `group.coordinator.rebalance.protocols`)."""
    max_request_partition_size_limit: int = setting(2_000, 1, clamps="low")
    """Maximum number of partitions in a response to DescribeTopicPartitions (Kafka:
    `max.request.partition.size.limit`)."""
    queued_max_request_bytes: int = setting(-1, kafka=LONG)
    """Maximum total size of the requests being received or waiting to be processed, in bytes.
    Beyond this limit, large requests are delayed, but a request is never rejected for exceeding it.
    A value below 1 means 64 MiB, whereas Kafka treats it as unlimited (Kafka:
    `queued.max.request.bytes`)."""
    other_settings: tuple[tuple[str, str], ...] = field(
        default=(), repr=False, compare=False, metadata={"internal": 1}
    )
    """Kafka's settings without a field, which the broker only describes. It has no secrets."""
    kafka_secrets: KafkaSecrets | None = field(default=None, repr=False, metadata={"internal": 1})
    """Passwords, keys and users from Kafka's settings. This field is no setting."""

    def __post_init__(self) -> None:
        if not self.data:
            raise SettingUsageError(
                "data", self.data, "is required: specify the data directory with --data DIR"
            )
        if self.broker_id < -1:
            rule = "must be at least 0, or -1 for a generated id"
            raise ConfigError("broker_id", self.broker_id, rule)
        rule = "must be at most 100 characters long, using only letters, digits and . _ + / = -"
        is_valid = re.fullmatch(CLUSTER_ID, self.initial_cluster_id) is not None
        require(is_valid, "initial_cluster_id", self.initial_cluster_id, rule)
        if self.connections_max_idle_ms == -1:
            object.__setattr__(self, "connections_max_idle_ms", INT64_MAX)
        apply_ranges(self)
        self._check_listeners()
        check_security(self)
        selector = self.replica_selector_class
        if selector and selector.rpartition(".")[2] != "RackAwareReplicaSelector":
            raise ConfigError(
                "replica_selector_class", selector, "must be RackAwareReplicaSelector, or empty"
            )
        try:
            parse_hosts(self.zookeeper)
        except ConfigError as error:
            raise ConfigError("zookeeper", self.zookeeper, error.rule) from None
        self.topic_defaults().check_consistency()
        self.group_settings()
        self.pinned_release()

    def pinned_release(self) -> KafkaRelease | None:
        """Return the release of `pinned_kafka_version`. Raises ConfigError."""
        version = self.pinned_kafka_version
        return kafka_release(version, "pinned_kafka_version") if version else None

    def _check_listeners(self) -> None:
        opened = self.opened_listeners()
        ports = [each.port for each in opened.values() if each.port]
        if len(set(ports)) < len(ports):
            raise ConfigError("listeners", self.listeners, "the listeners must use different ports")
        unknown = f"must use the name of a listener: {', '.join(opened)}"
        for each in self._advertised_listeners(host_name()).values():
            if each.name not in opened:
                raise ConfigError("advertised_listeners", str(each), unknown)
            if each.host in ALL_INTERFACES:
                rule = "must specify a host that clients can connect to"
                raise ConfigError("advertised_listeners", str(each), rule)
        for option in ("inter_broker_listener_name", "security_inter_broker_protocol"):
            name = getattr(self, option)
            if name and name.upper() not in opened:
                raise ConfigError(option, name, unknown)

    def inter_broker_listener(self) -> str:
        """Return the name of the listener to which other brokers connect."""
        name = self.inter_broker_listener_name or self.security_inter_broker_protocol
        return name.upper() or next(iter(self.opened_listeners()))

    def opened_listeners(self) -> dict[str, NamedListener]:
        """Return the addresses to listen on, by name. Raises ConfigError."""
        single = NamedListener(PLAINTEXT, self.host, self.port)
        return parse_listeners("listeners", self.listeners) or {PLAINTEXT: single}

    def advertised(self, own_name: str = "") -> dict[str, NamedListener]:
        """Return the addresses for clients of the listeners that have one, by name.

        An empty host becomes `own_name`, which by default is the canonical name of this machine.
        """
        opened = self.opened_listeners() if self.advertised_host else {}
        found = {name: each._replace(host=self.advertised_host) for name, each in opened.items()}
        return found | self._advertised_listeners(own_name)

    def _advertised_listeners(self, own_name: str) -> dict[str, NamedListener]:
        def with_host(_: re.Match[str]) -> str:
            return f"://{own_name or canonical_name()}:"

        text = re.sub(r"://:(?=\d)", with_host, self.advertised_listeners)
        return parse_listeners("advertised_listeners", text)

    def topic_defaults(self) -> TopicConfig:
        """Return the default settings of topics. Raises ConfigError."""
        given = {
            name: text_of(getattr(self, field_of(broker_name)))
            for name, broker_name in TOPIC_DEFAULTS.items()
            if hasattr(self, field_of(broker_name))
        }
        if self.min_insync_replicas == AUTOMATIC_MIN_ISR:
            del given[MIN_ISR_SETTING]  # no topic may set this value
        try:
            return _topic_config(tuple(given.items()))
        except InvalidSettingError as error:
            option = field_of(TOPIC_DEFAULTS[error.field])
            raise ConfigError(option, error.value, error.rule) from None

    def group_settings(self) -> GroupSettings:
        """Settings of the group coordinator. Raises ConfigError."""
        same = [each.name for each in fields(GroupSettings) if hasattr(self, each.name)]
        shares = [getattr(self, f"group_share_{each.name}") for each in fields(ShareSettings)]
        return GroupSettings(
            **{name: getattr(self, name) for name in same},
            offsets_retention_ms=self.offsets_retention_minutes * 60_000,
            shares=ShareSettings(*shares),
        )


@lru_cache(maxsize=8)  # each start of a broker asks several times
def _topic_config(texts: tuple[tuple[str, str], ...]) -> TopicConfig:
    return TopicConfig().with_values(dict(texts))


def listener_security(config: BrokerConfig) -> dict[str, ListenerSecurity]:
    """Return the settings of each listener by its name. Raises ConfigError."""
    protocols = {each: each for each in PROTOCOLS}
    for part in split(config.listener_security_protocol_map.upper()):
        name, _, protocol = map(str.strip, part.partition(":"))
        rule = f"must be NAME:PROTOCOL, where PROTOCOL is one of {', '.join(PROTOCOLS)}"
        require(protocol in PROTOCOLS, "listener_security_protocol_map", part, rule)
        protocols[name] = protocol
    names = ListenerSecurity._fields[2:]
    found: dict[str, ListenerSecurity] = {}
    for name in config.opened_listeners():
        given = config.listener_security_protocol_map
        rule = f"no protocol is specified for the listener {name}: add {name}:PROTOCOL"
        require(name in protocols or not given, "listener_security_protocol_map", given, rule)
        each = ListenerSecurity(
            name,
            protocols.get(name, "PLAINTEXT"),
            *[getattr(config, attribute) for attribute in names],
        )
        # KIP-684: a SASL listener requests certificates only by a setting of its own.
        found[name] = each if each.protocol == "SSL" else each._replace(ssl_client_auth="none")
    for part in split(config.listener_overrides, ";"):
        key, _, value = map(str.strip, part.partition("="))
        name, _, option = key.removeprefix("listener.name.").partition(".")
        name, attribute = name.upper(), option.replace(".", "_")
        if name not in found or attribute not in names:
            rule = (
                f"must be LISTENER.SETTING, where LISTENER is one of {', '.join(found)} and "
                "SETTING is one of "
            )
            raise ConfigError("listener_overrides", key, rule + ", ".join(names).replace("_", "."))
        found[name] = found[name]._replace(**{attribute: value})
    return found


def has_key_set(config: BrokerConfig) -> bool:
    """Return whether any listener has keys with which to verify OAUTHBEARER tokens."""
    listeners = listener_security(config).values()
    return any(listener.sasl_oauthbearer_jwks_endpoint_url for listener in listeners)


def unsigned_token_rules(
    config: BrokerConfig, listener: ListenerSecurity
) -> UnsignedTokenRules | None:
    """Return the rules for a listener's unsigned tokens, or None if it accepts no such tokens."""
    secrets = config.kafka_secrets
    if secrets is None or secrets.iam or "OAUTHBEARER" not in listener.mechanisms:
        return None
    expected = (
        listener.sasl_oauthbearer_expected_audience or listener.sasl_oauthbearer_expected_issuer
    )
    if expected or has_key_set(config):
        return None
    return secrets.unsigned_tokens.get(listener.name, secrets.unsigned_tokens.get(""))


def check_security(config: BrokerConfig) -> None:
    """Raise ConfigError unless the security settings are complete and fit together."""
    listeners, problems = listener_security(config), SettingErrors()
    require = problems.require
    for name, host, _ in config.opened_listeners().values():
        with problems:
            _check_listener(config, name, listeners[name])
            if not is_loopback(host) and not config.insecure:
                field = "listeners" if config.listeners else "host"
                is_unsigned = unsigned_token_rules(config, listeners[name]) is not None
                check_exposure(field, host, listeners[name], is_unsigned)
    if config.metrics_port >= 0 and not config.metrics_host and not config.insecure:
        rule = (
            "this is not a loopback address, and metrics are served without authentication: set "
            "--metrics-host"
        )
        require(is_loopback(config.host), "host", config.host, rule)
    name = config.authorizer_class_name
    rule = "must be StandardAuthorizer or AclAuthorizer, or empty"
    require(name.rpartition(".")[2] in _AUTHORIZERS, "authorizer_class_name", name, rule)
    for user in split(config.super_users, ";"):
        is_valid = user.startswith("User:") and ",User:" not in user.replace(" ", "")
        require(is_valid, "super_users", user, "must be User:NAME, separated by semicolons")
    if user := config.sasl_inter_broker_user:
        rule = "this user must be listed in sasl_users_file"
        require(bool(config.sasl_users_file), "sasl_inter_broker_user", user, rule)
        enabled = listeners[config.inter_broker_listener()].mechanisms
        used = config.sasl_mechanism_inter_broker_protocol
        rule = f"must be one of sasl_enabled_mechanisms: {', '.join(enabled)}"
        require(not enabled or used in enabled, "sasl_mechanism_inter_broker_protocol", used, rule)
    with problems:
        address_limits(config.max_connections_per_ip_overrides)
    problems.check()


def _check_listener(config: BrokerConfig, name: str, listener: ListenerSecurity) -> None:
    needed = f"is required by the listener {name}"
    if listener.has_tls:
        from ..security.files import tls_files

        files = tls_files(config.kafka_secrets, listener)
        require(files.has_identity, "ssl_keystore_location", "", needed, SettingUsageError)
        for attribute, text in (
            ("ssl_keystore_location", "keystore_key"),
            ("ssl_truststore_location", "truststore_certificates"),
        ):
            path, other = getattr(listener, attribute), text.replace("_", ".")
            rule = f"cannot be combined with ssl.{other} on the listener {name}: remove one"
            require(
                not (path and getattr(files.secrets, text)),
                attribute,
                path,
                rule,
                SettingUsageError,
            )
        mode, rule = listener.ssl_client_auth, "must be one of none, requested, required"
        require(mode in ("none", "requested", "required"), "ssl_client_auth", mode, rule)
        if mode != "none":
            require(files.has_authorities, "ssl_truststore_location", "", needed, SettingUsageError)
    has_iam = bool(config.kafka_secrets and config.kafka_secrets.iam)
    if listener.protocol.startswith("SASL"):
        rule = f"must be one or more of {', '.join(MECHANISMS)}; Kerberos is not supported"
        for each in listener.mechanisms or ("",):
            require(each in (*MECHANISMS, IAM), "sasl_enabled_mechanisms", each, rule)
    if IAM in listener.mechanisms and not has_iam:
        rule = "this mechanism is only available in test clusters: use `duolog up --iam`"
        raise ConfigError("sasl_enabled_mechanisms", IAM, rule)
    verifies_tokens = has_iam or listener.sasl_oauthbearer_jwks_endpoint_url
    is_unsigned = unsigned_token_rules(config, listener) is not None
    if "OAUTHBEARER" in listener.mechanisms and not (verifies_tokens or is_unsigned):
        rule = (
            f"{needed}, because tokens must be signed: set it, or use the SCRAM-SHA-512 mechanism"
        )
        if config.kafka_secrets and (names := config.kafka_secrets.signed_token_settings):
            rule += f". For unsigned tokens, which anybody can forge, remove {', '.join(names)}"
        raise SettingUsageError("sasl_oauthbearer_jwks_endpoint_url", "", rule)
