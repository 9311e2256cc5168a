"""The APIs of Kafka 4.4 that the codec supports: versions and layouts of their messages.

`layout` explains the notation. The versions include those that Kafka 4 has dropped. If only one of
the two messages has a field, its layout gives a constant value: `operation =0`. A `DeclaredApi`
needs no entry here: its layout follows from its classes.

Source: Kafka `clients/src/main/resources/common/message/*.json`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from ..broker.catalog import DECLARED_APIS
from .notation import layout_of

LAYOUTS: Final = """
0 Produce 0-13 flexible 9
  transactional_id s?@3+=None, acks h, timeout_ms i,
    partitions [topic s@0-12, topic t@13+, *[partition i, records r?]],
    is_transaction_v2 true@12+=False
  partitions [topic s@0-12, topic t@13+, *[partition i, error_code h, base_offset l,
    log_append_time_ms l@2+, log_start_offset l@5+,
    record_errors [batch_index i, message s?]@8+, error_message s?@8+,
    {leader_id i, leader_epoch i}@10+#0]], throttle_time_ms i@1+

1 Fetch 0-18 flexible 12
  replica_id i@0-14, max_wait_ms i, min_bytes i, max_bytes i@3+=2147483647, isolation_level b@4+=0,
    session_id i@7+=0, session_epoch i@7+=-1, partitions [topic s@0-12, topic t@13+, *[partition i,
    current_leader_epoch i@9+=-1, fetch_offset l, last_fetched_epoch i@12+=-1,
    log_start_offset l@5+=-1, partition_max_bytes i]],
    forgotten [topic s@0-12, topic t@13+, *partition [i]]@7+=(), rack_id s@11+="",
    topic_ids =(), {replica_id i=-1, replica_epoch l=-1}@15+#1
  throttle_time_ms i@1+, error_code h@7+, session_id i@7+, partitions [topic s@0-12, topic t@13+,
    *[partition i, error_code h, high_watermark l, last_stable_offset l@4+, log_start_offset l@5+,
    diverging_epoch {leader_epoch i, end_offset l}@12+#0, {leader_id i, leader_epoch i}@12+#1,
    aborted_transactions [producer_id l, first_offset l]@4+, preferred_read_replica i@11+,
    records r]]

2 ListOffsets 0-11 flexible 6
  replica_id i, isolation_level b@2+=0, partitions [topic s, *[partition i,
    current_leader_epoch i@4+=-1, timestamp_ms l, max_offsets i@0]], timeout_ms i@10+
  throttle_time_ms i@2+, partitions [topic s, *[partition i, error_code h, offset [l]@0,
    timestamp_ms l@1+, offset l@1+, leader_epoch i@4+]]

3 Metadata 0-13 flexible 9
  topics [s]?@0-8, topics [topic_id u@10+="", name s?]?@9+, allow_auto_topic_creation z@4+=True,
    include_cluster_authorized_operations z@8-10=False,
    include_topic_authorized_operations z@8+=False
  throttle_time_ms i@3+, brokers [node_id i, host s, port i, rack s?@1+], cluster_id s?@2+,
    controller_id i@1+, topics [error_code h, name s?, topic_id u@10+, is_internal z@1+,
    partitions [error_code h, partition i, leader_id i, leader_epoch i@7+, replicas [i], isr [i],
    offline_replicas [i]@5+], authorized_operations i@8+], cluster_authorized_operations i@8-10,
    error_code h@13+

8 OffsetCommit 0-10 flexible 8
  group_id s, generation_id i@1+=-1, member_id s@1+="", group_instance_id s?@7+=None,
    retention_ms l@2-4=-1, partitions [topic s@0-9, topic t@10+, *[partition i, offset l,
    leader_epoch i@6+=-1, commit_timestamp_ms l@1, metadata s?]]
  throttle_time_ms i@3+, partitions [topic s@0-9, topic t@10+, *[partition i, error_code h]]

9 OffsetFetch 0-10 flexible 6
  groups <group_id s, member_id =None, member_epoch =-1, partitions [topic s, *partition [i]]?>@0-7,
    groups [group_id s, member_id s?@9+=None, member_epoch i@9+=-1,
    partitions [topic s@0-9, topic t@10+, *partition [i]]?]@8+, require_stable z@7+=False
  throttle_time_ms i@3+, groups <partitions [topic s, *[partition i, offset l, leader_epoch i@5+,
    metadata s?, error_code h]], error_code h@2+>@0-7, groups [group_id s, partitions [topic s@0-9,
    topic t@10+, *[partition i, offset l, leader_epoch i, metadata s?, error_code h]],
    error_code h]@8+

10 FindCoordinator 0-6 flexible 3
  keys <s>@0-3, key_type b@1+=0, keys [s]@4+
  throttle_time_ms i@1+, coordinators <error_code h, error_message s?@1+, node_id i, host s,
    port i>@0-3, coordinators [key s, node_id i, host s, port i, error_code h, error_message s?]@4+

11 JoinGroup 0-9 flexible 6
  group_id s, session_timeout_ms i, rebalance_timeout_ms i@1+=-1, member_id s,
    group_instance_id s?@5+=None, protocol_type s, protocols [name s, metadata y],
    reason s?@8+=None, is_member_id_required true@4+=False, can_skip_assignment true@9+=False
  throttle_time_ms i@2+, error_code h, generation_id i, protocol_type s?@7+, protocol_name s?,
    leader s, skip_assignment z@9+, member_id s,
    members [member_id s, group_instance_id s?@5+, metadata y]

12 Heartbeat 0-4 flexible 4
  group_id s, generation_id i, member_id s, group_instance_id s?@3+=None
  throttle_time_ms i@1+, error_code h

13 LeaveGroup 0-5 flexible 4
  group_id s, members <member_id s, group_instance_id =None, reason =None>@0-2,
    members [member_id s, group_instance_id s?, reason s?@5+=None]@3+
  throttle_time_ms i@1+, error_code h, members [member_id s, group_instance_id s?, error_code h]@3+

14 SyncGroup 0-5 flexible 4
  group_id s, generation_id i, member_id s, group_instance_id s?@3+=None,
    protocol_type s?@5+=None, protocol_name s?@5+=None, assignments [member_id s, assignment y]
  throttle_time_ms i@1+, error_code h, protocol_type s?@5+, protocol_name s?@5+, assignment y

15 DescribeGroups 0-6 flexible 5
  groups [s], include_authorized_operations z@3+=False
  throttle_time_ms i@1+, groups [error_code h, error_message s?@6+, group_id s, state s,
    protocol_type s, protocol_name s,
    members [member_id s, group_instance_id s?@4+, client_id s, client_host s,
    metadata y, assignment y], authorized_operations i@3+]

16 ListGroups 0-5 flexible 3
  states [s]@4+=(), types [s]@5+=()
  throttle_time_ms i@1+, error_code h, groups [group_id s, protocol_type s, state s@4+,
    group_type s@5+]

17 SaslHandshake 0-1 flexible never
  mechanism s
  error_code h, mechanisms [s]

18 ApiVersions 0-5 flexible 3
  client_software_name s@3+="", client_software_version s@3+="", cluster_id s?@5+=None,
    node_id i@5+=-1
  error_code h, apis [api_key h, min_version h, max_version h], throttle_time_ms i@1+,
    supported [name s, min_level h, max_level h]@3+#0, features_epoch l@3+#1=-1,
    finalized [name s, max_level h, min_level h]@3+#2

19 CreateTopics 0-7 flexible 5
  topics [name s, num_partitions i, replication_factor h, assignments [partition i, replicas [i]],
    configs [name s, value s?]], timeout_ms i, validate_only z@1+=False
  throttle_time_ms i@2+, topics [name s, topic_id u@7+, error_code h, error_message s?@1+,
    num_partitions i@5+, replication_factor h@5+,
    configs [name s, value s?, is_read_only z, source b, is_sensitive z]?@5+,
    config_error_code h@5+#0]

20 DeleteTopics 0-6 flexible 4
  topics [name s?, topic_id u]@6+, topics [s]@0-5, timeout_ms i
  throttle_time_ms i@1+, topics [name s?, topic_id u@6+, error_code h, error_message s?@5+]

21 DeleteRecords 0-2 flexible 2
  partitions [topic s, *[partition i, offset l]], timeout_ms i
  throttle_time_ms i, partitions [topic s, *[partition i, low_watermark l, error_code h]]

22 InitProducerId 0-5 flexible 2
  transactional_id s?, transaction_timeout_ms i, producer_id l@3+=-1, producer_epoch h@3+=-1
  throttle_time_ms i, error_code h, producer_id l, producer_epoch h

23 OffsetForLeaderEpoch 0-4 flexible 4
  replica_id i@3+=-2,
    partitions [topic s, *[partition i, current_leader_epoch i@2+=-1, leader_epoch i]]
  throttle_time_ms i@2+,
    partitions [topic s, *[error_code h, partition i, leader_epoch i@1+, end_offset l]]

24 AddPartitionsToTxn 0-5 flexible 3
  transactions <transactional_id s, producer_id l, producer_epoch h, verify_only =False,
    partitions [topic s, *partition [i]]>@0-3, transactions [transactional_id s, producer_id l,
    producer_epoch h, verify_only z, partitions [topic s, *partition [i]]]@4+
  throttle_time_ms i, error_code h@4+, transactions [transactional_id s,
    partitions [topic s, *[partition i, error_code h]]]@4+,
    transactions <partitions [topic s, *[partition i, error_code h]]>@0-3

25 AddOffsetsToTxn 0-4 flexible 3
  transactional_id s, producer_id l, producer_epoch h, group_id s
  throttle_time_ms i, error_code h

26 EndTxn 0-5 flexible 3
  transactional_id s, producer_id l, producer_epoch h, is_committed z,
    is_transaction_v2 true@5+=False
  throttle_time_ms i, error_code h, producer_id l@5+, producer_epoch h@5+

27 WriteTxnMarkers 0-2 flexible 1
  markers [producer_id l, producer_epoch h, is_committed z, partitions [topic s, *partition [i]],
    coordinator_epoch i, transaction_version b@2+=0]
  markers [producer_id l, partitions [topic s, *[partition i, error_code h]]]

28 TxnOffsetCommit 0-6 flexible 3
  transactional_id s, group_id s, producer_id l, producer_epoch h, generation_id i@3+=-1,
    member_id s@3+="", group_instance_id s?@3+=None, partitions [topic s@0-5, topic t@6+,
    *[partition i, offset l, leader_epoch i@2+=-1, metadata s?]], is_transaction_v2 true@5+=False
  throttle_time_ms i, partitions [topic s@0-5, topic t@6+, *[partition i, error_code h]]

32 DescribeConfigs 0-4 flexible 4 native 1032
  resources [resource_type b, name s, keys [s]?], include_synonyms z@1+=False,
    include_documentation z@3+=False
  throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name s, configs [
    name s, value s?, is_read_only z, source z@0, source b@1+, is_sensitive z,
    synonyms [name s, value s?, source b]@1+, config_type b@3+, documentation s?@3+]]

33 AlterConfigs 0-2 flexible 2 native 44
  resources [resource_type b, name s, changes [name s, operation =0, value s?]], validate_only z,
    is_replacing true
  throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name s]

35 DescribeLogDirs 0-5 flexible 2
  partitions [topic s, *partition [i]]?
  throttle_time_ms i, error_code h@3+, log_dirs [error_code h, path s, partitions [topic s,
    *[partition i, size_bytes l, offset_lag l, is_future z]], total_bytes l@4+, usable_bytes l@4+,
    is_cordoned z@5+=False]

36 SaslAuthenticate 0-2 flexible 2
  token y
  error_code h, error_message s?, token y, session_lifetime_ms l@1+

37 CreatePartitions 0-3 flexible 2
  topics [topic s, partition_count i, assignments [replicas [i]]?], timeout_ms i, validate_only z
  throttle_time_ms i, topics [topic s, error_code h, error_message s?]

42 DeleteGroups 0-3 flexible 2
  groups [s]
  throttle_time_ms i, groups [group_id s, error_code h, error_message s?@3+=None]

43 ElectLeaders 0-2 flexible 2
  election_type b@1+=0, partitions [topic s, *partition [i]]?, timeout_ms i
  throttle_time_ms i, error_code h@1+,
    partitions [topic s, *[partition i, error_code h, error_message s?]]

44 IncrementalAlterConfigs 0-1 flexible 1
  resources [resource_type b, name s, changes [name s, operation b, value s?]], validate_only z,
    is_replacing =False
  throttle_time_ms i, resources [error_code h, error_message s?, resource_type b, name s]

45 AlterPartitionReassignments 0-1 flexible 0
  timeout_ms i, allow_replication_factor_change z@1+=True,
    partitions [topic s, *[partition i, replicas [i]?]]
  throttle_time_ms i, allow_replication_factor_change z@1+, error_code h, error_message s?,
    partitions [topic s, *[partition i, error_code h, error_message s?]]

46 ListPartitionReassignments 0-0 flexible 0
  timeout_ms i, partitions [topic s, *partition [i]]?
  throttle_time_ms i, error_code h, error_message s?,
    partitions [topic s, *[partition i, replicas [i], adding_replicas [i], removing_replicas [i]]]

47 OffsetDelete 0-0 flexible never
  group_id s, partitions [topic s, *[partition i]]
  error_code h, throttle_time_ms i, partitions [topic s, *[partition i, error_code h]]

60 DescribeCluster 0-2 flexible 0
  include_authorized_operations z, endpoint_type b@1+=1, include_fenced_brokers z@2+
  throttle_time_ms i, error_code h, error_message s?, endpoint_type b@1+, cluster_id s,
    controller_id i, brokers [broker_id i, host s, port i, rack s?, is_fenced z@2+=False],
    authorized_operations i

61 DescribeProducers 0-0 flexible 0
  partitions [topic s, *partition [i]]
  throttle_time_ms i, partitions [topic s, *[partition i, error_code h, error_message s?,
    producers [producer_id l, producer_epoch i, last_sequence i, last_timestamp_ms l,
    coordinator_epoch i, transaction_start_offset l]]]

65 DescribeTransactions 0-0 flexible 0
  transactional_ids [s]
  throttle_time_ms i, transactions [error_code h, transactional_id s, state s, timeout_ms i,
    start_time_ms l, producer_id l, producer_epoch h, partitions [topic s, *partition [i]]]

66 ListTransactions 0-2 flexible 0
  states [s], producer_ids [l], min_duration_ms l@1+=-1, id_pattern s?@2+=None
  throttle_time_ms i, error_code h, unknown_states [s], transactions [transactional_id s,
    producer_id l, state s]
"""

_HEADING: Final = re.compile(r"(\d+) (\w+) (\d+)-(\d+) flexible (\d+|never)(?: native (\d+))?\n")


class Layout(NamedTuple):
    """An API of Kafka."""

    key: int
    name: str
    min_version: int
    max_version: int
    flexible_from: int
    """First version with compact lengths and tagged fields (KIP-482)."""
    native_key: int
    """Key of the native API whose handler processes the requests."""
    request: str
    response: str


def _layouts(text: str) -> dict[int, Layout]:
    found: dict[int, Layout] = {}
    for entry in text.strip().split("\n\n"):
        heading = _HEADING.match(entry)
        assert heading is not None, entry
        key, name, first, last, flexible, native = heading.groups()
        request, response = re.split(r"\n  (?! )", "\n" + entry[heading.end() :])[1:]
        found[int(key)] = Layout(
            *(int(key), name, int(first), int(last)),
            int(flexible) if flexible.isdigit() else int(last) + 1,
            *(int(native or key), request, response),
        )
    for api in DECLARED_APIS.values():
        request, response = map(layout_of, api.classes)
        found[api.key] = Layout(
            *(api.key, api.name, api.kafka_versions[0], api.kafka_versions[-1], api.flexible_from),
            *(api.key, request, "throttle_time_ms i, " * api.has_throttle + response),
        )
    return dict(sorted(found.items()))


KAFKA_APIS: Final = _layouts(LAYOUTS)
"""By API key."""
