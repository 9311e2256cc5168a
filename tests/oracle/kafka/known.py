"""Recognize the differences that the guide lists.

The guide's table is the list of exceptions and has their reasons. Each function here belongs to one
row, and accepts no more than that row says.
"""

from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import NamedTuple

from duolog_protocol.error_codes import KafkaErrorCode as Code

from .batches import FLAWS
from .cluster_side import TRANSACTION_APIS
from .normal import ABSENT, Difference
from .servers import BROKER_IDS
from .steps import INT32_MAX

GUIDE = Path(__file__).parents[3] / "docs/reference/kafka-differences.md"
DENIED = [each for each in Code if each.name.endswith("_AUTHORIZATION_FAILED")]
SHARE_GROUP = 2
UNLISTED_APIS = {*range(83, 90), 93, 94}
"""Keys of the APIs of the share coordinator and of streams groups, and UnregisterController."""
CLUSTER_DEFAULT, STATIC, BUILT_IN = 3, 4, 5
"""Sources of a setting."""


class Rule(NamedTuple):
    subject: str
    """First column of the row."""
    accepts: Callable[[Difference], bool]
    ends_program: bool
    """Whether the brokers have different states afterwards."""


RULES: list[Rule] = []


def row(subject: str, *, ends_program: bool = False) -> Callable:
    return lambda accepts: RULES.append(Rule(subject, accepts, ends_program))


def rule_for(difference: Difference) -> Rule | None:
    return next((each for each in RULES if each.accepts(difference)), None)


def missing_rows(guide: str) -> set[str]:
    """Return the subjects of the rules for which the guide has no row with a reason."""
    rows = [line.strip("| ").split(" | ") for line in guide.splitlines()]
    return {each.subject for each in RULES} - {cells[0] for cells in rows if len(cells) == 3}


@row("Error messages")
def _(d: Difference) -> bool:
    is_described = d.field == "documentation" and bool(d.theirs) and bool(d.ours)
    return is_described or d.field.endswith("error_message")


@row("ListOffsets 0")
def _(d: Difference) -> bool:
    return d.field == "old_style_offsets" and (d.ours == d.theirs[-1:] or _asks_for_none(d))


def _asks_for_none(d: Difference) -> bool:
    wanted = [each for topic in d.step.fields["topics"] for each in topic["partitions"]]
    return not d.theirs and any(each["max_num_offsets"] == 0 for each in wanted)


@row("API versions")
def _(d: Difference) -> bool:
    is_lacking = d.field == "api_keys" and d.ours == ABSENT
    if d.step.api != "ApiVersions" or d.field in ("error_code", "outcome"):
        return False
    return not is_lacking or d.theirs["api_key"] in UNLISTED_APIS


def _codes(d: Difference, *apis: str) -> tuple:
    """Return the error codes of Kafka and kbroker, if the difference is one of these."""
    return (d.theirs, d.ours) if d.step.api in apis and d.field.endswith("error_code") else ()


@row("API versions")
def _(d: Difference) -> bool:
    codes = (Code.CLUSTER_AUTHORIZATION_FAILED, Code.INVALID_REQUEST)
    return _codes(d, "FindCoordinator") == codes and d.step.fields["key_type"] == SHARE_GROUP


@row("Heartbeats of consumer groups")
def _(d: Difference) -> bool:
    if d.field == "value" and "group.consumer.heartbeat.interval.ms 5" in d.path:  # the default
        return (d.theirs, d.ours) == ("5000", "1000")
    is_interval = (d.step.api, d.field) == ("ConsumerGroupHeartbeat", "heartbeat_interval_ms")
    return is_interval and 0 < d.ours < d.theirs


@row("Assignments of share groups")
def _(d: Difference) -> bool:
    if d.step.api not in ("ShareGroupHeartbeat", "ShareGroupDescribe"):
        return False
    if d.field in ("member_epoch", "group_epoch", "assignment_epoch"):
        return min(d.theirs, d.ours) > 0
    return "assignment" in d.path and d.step.note != "alone"


@row("Start offset of a share group")
def _(d: Difference) -> bool:
    if d.step.api != "DescribeShareGroupOffsets":
        return False
    if d.field == "partitions":
        return d.theirs == ABSENT and d.ours["start_offset"] == -1
    if d.field == "start_offset":
        return d.theirs < d.ours
    return d.field == "lag" and (d.their_entry["start_offset"] == -1 or d.theirs < d.ours == 0)


@row("Start offset of a share group")
def _(d: Difference) -> bool:
    is_id = (d.step.api, d.field, d.ours) == ("AlterShareGroupOffsets", "topic_id", None)
    return is_id and all(x["error_code"] in DENIED for x in d.our_entry["partitions"].values())


@row("Acknowledgements without a lock")
def _(d: Difference) -> bool:
    codes = {Code.INVALID_RECORD_STATE, Code.INVALID_REQUEST}
    return len(d.path) > 1 and set(_codes(d, "ShareFetch", "ShareAcknowledge")) == codes


@row("Acknowledgements without a lock", ends_program=True)
def _(d: Difference) -> bool:
    return _codes(d, "ShareFetch", "ShareAcknowledge") == (Code.UNKNOWN_SERVER_ERROR, 0) and any(
        each.get("acknowledge_error_code", each["error_code"]) == Code.INVALID_RECORD_STATE
        for topic in d.our_entry["responses"].values()
        for each in topic["partitions"].values()
    )


@row("Size of a repeated delivery", ends_program=True)
def _(d: Difference) -> bool:
    if d.step.api != "ShareFetch" or not {"acquired_records", "records"} & set(d.path):
        return False
    theirs, ours = [sorted(each["acquired_records"].items()) for each in d.parents[4]]
    is_prefix = all(a == b for a, b in zip(theirs, ours, strict=False))
    return is_prefix and bool(theirs and ours) and max(n for _, n in theirs + ours) > 1


@row("Set of topic settings")
def _(d: Difference) -> bool:
    ours = {"durability", "message.downconversion.enable", "message.format.version"}
    ours.add("message.timestamp.difference.max.ms")
    fixed = {"errors.deadletterqueue.group.enable", "max.decompressed.message.bytes"}
    fixed |= {"remote.copy.lag.bytes", "remote.copy.lag.ms"}
    if "synonyms" in d.path:  # no setting of the broker can change them
        return not fixed.isdisjoint(d.path)
    return d.field == "configs" and d.theirs == ABSENT and d.path[-1] in ours | fixed


@row("Defaults of topic settings")
def _(d: Difference) -> bool:
    if "min.insync.replicas" in d.path and d.field == "config_source":
        return d.theirs == CLUSTER_DEFAULT and d.ours in (STATIC, BUILT_IN)
    return d.path[-1] == f"min.insync.replicas {CLUSTER_DEFAULT}" or d.path[-2:] == (
        f"log.message.timestamp.after.max.ms {BUILT_IN}",
        "value",
    )


@row("Default `min.insync.replicas`")
def _(d: Difference) -> bool:
    is_default = d.path[-2:] == (f"min.insync.replicas {BUILT_IN}", "value")
    return is_default and (d.theirs, d.ours) == ("1", "2")


@row("Fields without a value")
def _(d: Difference) -> bool:
    if d.field == "aborted_transactions":
        return (d.theirs, d.ours) == (None, {})
    if d.step.api == "DescribeTransactions" and d.their_entry.get("error_code"):
        return (d.theirs, d.ours) == (0, -1)
    if d.field == "transaction_start_time_ms":
        return d.ours == -1 and d.their_entry["transaction_state"].startswith("Complete")
    if d.field == "replica_election_results":
        return d.ours == ABSENT and not d.theirs["partition_result"]
    if d.field == "is_default":
        return d.ours
    if d.field == "log_append_time_ms":
        return d.theirs != "now" and d.ours == -1
    return d.field == "topic_id" and d.step.fields.get("validate_only") and d.ours is None


@row("Invalid batches")
def _(d: Difference) -> bool:
    if d.step.note == "batch cut short":
        return _codes(d, "Produce") == (Code.INVALID_RECORD, Code.CORRUPT_MESSAGE)
    refusals = (Code.INVALID_RECORD, Code.UNSUPPORTED_COMPRESSION_TYPE)
    return _codes(d, "Produce") in [(Code.UNKNOWN_SERVER_ERROR, each) for each in refusals]


@row("Invalid batches", ends_program=True)
def _(d: Difference) -> bool:
    return d.step.note == "append time set" and _codes(d, "Produce") == (Code.INVALID_TIMESTAMP, 0)


@row("Offsets in version 0", ends_program=True)
def _(d: Difference) -> bool:
    return d.step.version == 0 and _codes(d, "OffsetCommit")[:1] == (Code.UNSUPPORTED_VERSION,)


@row("Offsets in version 0")
def _(d: Difference) -> bool:
    return d.step.version == 0 and _codes(d, "OffsetFetch")[:1] == (Code.UNSUPPORTED_VERSION,)


@row("Removed member", ends_program=True)
def _(d: Difference) -> bool:
    is_refused = d.our_entry.get("error_code") == Code.UNKNOWN_MEMBER_ID
    return d.step.api == "SyncGroup" and d.theirs == "waiting" and is_refused


@row("Leaving before the join", ends_program=True)
def _(d: Difference) -> bool:
    return d.step.version == 1 and _codes(d, "OffsetCommit") == (Code.REBALANCE_IN_PROGRESS, 0)


@row("Old record formats")
def _(d: Difference) -> bool:
    if (d.step.api, d.field) != ("Fetch", "records") or d.step.version >= 4:
        return False
    if d.theirs == ABSENT:
        return all(offset < d.path[-1] for offset in d.their_entry)
    return d.ours == ABSENT and d.theirs["is_before_fetch_offset"]


@row("Fields beside an error")
def _(d: Difference) -> bool:
    code = d.their_entry.get("error_code")
    if d.step.api == "Produce":
        return bool(code) and (d.field, d.ours) == ("log_start_offset", -1)
    if d.step.api != "Fetch" or not code:
        return False
    if d.field in ("high_watermark", "last_stable_offset", "log_start_offset"):
        return (code, d.theirs) == (Code.OFFSET_OUT_OF_RANGE, -1)
    return (d.field, d.theirs) == ("current_leader", None)


@row("Two errors at once")
def _(d: Difference) -> bool:
    first = (Code.INVALID_REQUIRED_ACKS, Code.UNSUPPORTED_COMPRESSION_TYPE)
    second = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.UNKNOWN_TOPIC_ID, *DENIED)
    return _codes(d, "Produce") in product(second, first)


@row("Two errors at once")
def _(d: Difference) -> bool:
    unknown = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.UNKNOWN_TOPIC_ID)
    is_unknown = _codes(d, "Produce") in product([Code.CORRUPT_MESSAGE], unknown)
    return is_unknown and d.step.note == "unknown magic"


@row("Two errors at once")
def _(d: Difference) -> bool:
    invalid = (Code.INVALID_REQUEST, Code.INVALID_TOPIC_EXCEPTION, Code.CORRUPT_MESSAGE)
    if d.step.api == "InitProducerId":
        return _codes(d, d.step.api) in product(DENIED, [Code.INVALID_REQUEST])
    return _codes(d, d.step.api) in product(invalid, DENIED)


@row("Two errors at once")
def _(d: Difference) -> bool:
    is_zstd = _codes(d, "Produce") == (Code.INVALID_RECORD, Code.UNSUPPORTED_COMPRESSION_TYPE)
    return is_zstd and d.step.version < 7 and d.step.note == "batch cut short"


@row("Two errors at once")
def _(d: Difference) -> bool:
    codes = _codes(d, "AlterConfigs", "IncrementalAlterConfigs")
    return codes == (Code.INVALID_CONFIG, Code.INVALID_REQUEST) and d.path[1] == "32 "


@row("Empty topic name")
def _(d: Difference) -> bool:
    if d.step.api != "DescribeTopicPartitions" or {"name": ""} not in d.step.fields["topics"]:
        return False
    topics = d.parents[0][0]["topics"].values()
    return {each["error_code"] for each in topics} == {Code.UNKNOWN_SERVER_ERROR}


@row("Order of entries")
def _(d: Difference) -> bool:
    if (d.step.api, d.field) != ("DescribeConfigs", "order of results"):
        return False
    results = d.our_entry["results"]
    return d.theirs == sorted(d.ours, key=lambda each: results[each]["error_code"] in DENIED)


@row("Aborted transactions")
def _(d: Difference) -> bool:
    if (d.field, d.ours) != ("aborted_transactions", ABSENT):
        return False
    _, partition = d.parents[-2]
    return all(offset < d.theirs["first_offset"] for offset in partition["records"])


@row("Fetch sessions (KIP-227)", ends_program=True)
def _(d: Difference) -> bool:
    missing = (
        Code.UNKNOWN_TOPIC_OR_PARTITION,
        Code.UNKNOWN_TOPIC_ID,
        Code.TOPIC_AUTHORIZATION_FAILED,
    )
    return (d.field, d.ours) == ("session_id", 0) and any(
        each["error_code"] in missing for each in d.our_entry["responses"].values()
    )


@row("Write outside a transaction")
def _(d: Difference) -> bool:
    old, new = Code.INVALID_TXN_STATE, Code.TRANSACTION_ABORTABLE
    is_new = d.step.version >= (11 if d.step.api == "Produce" else 4)
    return _codes(d, "Produce", "TxnOffsetCommit") == ((old, new) if is_new else (new, old))


def _batches(d: Difference) -> list:
    return [x["records"] for each in d.step.fields["topic_data"] for x in each["partition_data"]]


@row("First sequence of a transaction", ends_program=True)
def _(d: Difference) -> bool:
    if _codes(d, "Produce") != (0, Code.OUT_OF_ORDER_SEQUENCE_NUMBER) or d.step.version < 12:
        return False
    return any(each.is_transactional and each.sequence_delta for each in _batches(d))


@row("Unknown producer without sequence 0", ends_program=True)
def _(d: Difference) -> bool:
    # Kafka refuses the batch if it has seen a lower sequence while it verified a transaction.
    kafkas_codes = (0, Code.OUT_OF_ORDER_SEQUENCE_NUMBER)
    if _codes(d, "Produce") not in product(kafkas_codes, [Code.NOT_LEADER_OR_FOLLOWER]):
        return False
    return any(each.producer for each in _batches(d))


@row("Batch behind one that failed verification", ends_program=True)
def _(d: Difference) -> bool:
    if _codes(d, "Produce") != (Code.OUT_OF_ORDER_SEQUENCE_NUMBER, 0) or d.step.version >= 8:
        return False
    return any(each.is_transactional and each.sequence_delta > 0 for each in _batches(d))


@row("Sequence gap after a retriable error", ends_program=True)
def _(d: Difference) -> bool:
    kafkas_codes = (0, Code.OUT_OF_ORDER_SEQUENCE_NUMBER)
    repeated_codes = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.CONCURRENT_TRANSACTIONS)
    if _codes(d, "Produce") not in product(kafkas_codes, repeated_codes):
        return False
    return any(each.producer and each.sequence_delta for each in _batches(d))


@row("Retry of EndTxn 5")
def _(d: Difference) -> bool:
    if (d.step.api, d.step.version) != ("EndTxn", 5):
        return False
    codes = d.their_entry.get("error_code"), d.our_entry.get("error_code")
    if codes == (Code.INVALID_TXN_STATE, 0):
        return d.step.fields["committed"] and d.our_entry["producer_epoch"] == -1
    is_previous = getattr(d.step.fields["producer_epoch"], "delta", 0) < 0
    return is_previous and codes in product([0, Code.INVALID_TXN_STATE], [Code.PRODUCER_FENCED])


@row("Fenced producer", ends_program=True)
def _(d: Difference) -> bool:
    fenced = (Code.PRODUCER_FENCED, Code.INVALID_PRODUCER_EPOCH)
    if _codes(d, "InitProducerId") not in product([0], fenced):
        return False
    return getattr(d.step.fields["producer_epoch"], "delta", 0) == -1


@row("Limits of topic settings", ends_program=True)
def _(d: Difference) -> bool:
    is_accepted = _codes(d, "IncrementalAlterConfigs") == (Code.INVALID_CONFIG, 0)
    return is_accepted and "values must not be empty" in d.their_entry["error_message"]


@row("Size of a fetch")
def _(d: Difference) -> bool:
    if (
        d.step.api != "Fetch"
        or d.theirs != ABSENT
        or d.step.fields.get("max_bytes", INT32_MAX) == INT32_MAX
    ):
        return False
    topic = d.step.fields["topics"][0]
    if (
        d.field == "responses"
        or d.path[1] == f"{topic['topic']} {topic['partitions'][0]['partition']}"
    ):
        return False
    their_partition, _ = d.parents[-2]
    offset = d.path[-1] if d.field == "records" else d.ours["first_offset"]
    return all(each < offset for each in their_partition["records"])


# ---- only in a cluster -------------------------------------------------------------------------


def _is_moved(d: Difference) -> bool:
    """Return whether the difference is in a topic that the program has reassigned."""
    return len(d.path) > 1 and d.path[1] in d.step.moved_topics


@row("Reads from followers")
def _(d: Difference) -> bool:
    leader = d.our_entry.get("current_leader") or {}
    is_follower = leader.get("leader_id") in BROKER_IDS[1:]
    return is_follower and _codes(d, "Fetch") == (0, Code.NOT_LEADER_OR_FOLLOWER)


@row("Offline partitions")
def _(d: Difference) -> bool:
    if d.field == "last_known_elr":
        return d.ours == []
    if d.their_entry.get("leader_id") != -1:
        return False
    if d.field == "eligible_leader_replicas":
        return d.theirs == sorted(d.ours + d.our_entry["isr_nodes"])
    return d.field == "isr_nodes" and not d.theirs and len(d.ours) == 1


@row("Stopped brokers in lists")
def _(d: Difference) -> bool:
    if (d.field, d.ours) == ("config_resources", ABSENT):
        return d.theirs["resource_name"] in map(str, d.step.stopped_ids)
    if (d.step.api, d.step.version) != ("Metadata", 0):
        return False
    if d.field != "replica_nodes" and _codes(d, "Metadata") != (Code.REPLICA_NOT_AVAILABLE, 0):
        return False
    running = [each for each in d.our_entry["replica_nodes"] if each not in d.step.stopped_ids]
    return d.their_entry["replica_nodes"] == running


@row("Hints at the leader")
def _(d: Difference) -> bool:
    if d.step.api not in ("Produce", "Fetch"):
        return False
    if (d.field, d.ours) == ("current_leader", None):
        return d.theirs["leader_id"] == -1
    return (d.field, d.ours) == ("node_endpoints", ABSENT)


@row("State after a reassignment")
def _(d: Difference) -> bool:
    if not _is_moved(d):
        return False
    if d.field == "eligible_leader_replicas":
        return d.ours == [each for each in d.theirs if each in d.their_entry["replica_nodes"]]
    return d.field == "leader_epoch" and d.ours > d.theirs


@row("State after a reassignment", ends_program=True)
def _(d: Difference) -> bool:
    if (d.step.api, d.field) != ("ListPartitionReassignments", "replicas"):
        return False
    removing = d.our_entry["removing_replicas"]
    return d.theirs == [each for each in d.ours if each not in removing] + removing


@row("End of a reassignment", ends_program=True)
def _(d: Difference) -> bool:
    if (d.step.api, d.field, d.theirs) != ("ListPartitionReassignments", "topics", ABSENT):
        return False
    (move,) = d.ours["partitions"].values()
    target = set(move["replicas"]) - set(move["removing_replicas"])
    stopped = target & d.step.stopped_ids
    were_replicas = stopped.isdisjoint(move["adding_replicas"]) or d.step.note == "second target"
    return bool(stopped) and were_replicas


@row("New partitions during a reassignment", ends_program=True)
def _(d: Difference) -> bool:
    is_one_refused = set(_codes(d, "CreatePartitions")) == {0, Code.INVALID_REPLICA_ASSIGNMENT}
    if not (is_one_refused and d.step.stopped_ids and _is_moved(d)):
        return False
    return "consistent" in (d.their_entry["error_message"] or d.our_entry["error_message"])


@row("Coordinator below `min.insync.replicas`")
def _(d: Difference) -> bool:
    unavailable = Code.COORDINATOR_NOT_AVAILABLE
    codes = {
        "OffsetFetch": (Code.NOT_COORDINATOR, 0),
        "LeaveGroup": (unavailable, 0),
        "Produce": (Code.TRANSACTION_ABORTABLE, Code.NOT_ENOUGH_REPLICAS),
        "TxnOffsetCommit": (Code.INVALID_TXN_STATE, unavailable),
    }
    return len(d.step.stopped_ids) > 1 and _codes(d, d.step.api) == codes.get(d.step.api)


@row("New coordinator of transactions")
def _(d: Difference) -> bool:
    if len(d.step.stopped_ids) < 2 or d.step.api not in TRANSACTION_APIS:
        return False
    is_loading = _codes(d, d.step.api)[1:] == (Code.COORDINATOR_LOAD_IN_PROGRESS,)
    return is_loading or d.ours == "condition never true"


@row("Two errors at once")
def _(d: Difference) -> bool:
    invalid = (Code.INVALID_RECORD, Code.CORRUPT_MESSAGE, Code.UNKNOWN_SERVER_ERROR)
    is_refused = _codes(d, "Produce") in product(invalid, [Code.NOT_ENOUGH_REPLICAS])
    return is_refused and len(d.step.stopped_ids) > 1 and d.step.note in FLAWS
