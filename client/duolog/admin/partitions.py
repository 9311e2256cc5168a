"""The operations of `Admin` on partitions.

They concern the number of a topic's partitions, and the records, leaders, replicas and files of
partitions.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from duolog_protocol.broker import admin_messages as am
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import broker_error, broker_error_about
from duolog_protocol.reactions import RETRY
from duolog_protocol.types import TopicPartition

from ..arguments import Partitions, entries, flag, integer, offsets_of, one_name, several
from ..arguments import partitions as as_partitions
from ..brokers.leader_calls import ask_leaders
from ..brokers.outcomes import Outcomes
from ..values import LogDirDescription, NewPartitions, ReplicaDescription
from .calls import Caller
from .topics import add_topic

PREFERRED: Final = 0
UNCLEAN: Final = 1
_NO_TOPIC: Final = (
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    KafkaErrorCode.INVALID_TOPIC_EXCEPTION,
    KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED,
)


async def create_partitions(
    self: Caller,
    topics: Mapping[str, int | NewPartitions],
    *,
    timeout: float | None = None,
    validate_only: bool = False,
) -> None:
    """Increase the number of partitions of topics: `{"orders": 12}`.

    The value is the new total. `NewPartitions` can also name the brokers of the new partitions.
    Records with a key then go to other partitions than before. Raises InvalidPartitionsError if
    a topic has as many partitions already, and UnknownTopicOrPartitionError.
    """
    timeout_ms = self._calls.timeout_ms(timeout)
    validate_only = flag("validate_only", validate_only)
    wanted: list[am.NewPartitions] = []
    for name, given in entries("topics", topics):
        new = given if isinstance(given, NewPartitions) else NewPartitions(given)
        replicas = None
        if new.new_assignments is not None:
            lists = [several("new_assignments", ids, int) for ids in new.new_assignments]
            replicas = tuple(map(am.NewPartitionReplicas, lists))
        total = integer("the number of partitions", new.total_count)
        wanted.append(am.NewPartitions(one_name("topic", name), total, replicas))

    request = am.CreatePartitionsRequest(tuple(wanted), timeout_ms, validate_only)
    totals = {each.topic: each.partition_count for each in wanted}
    with Outcomes(is_write=not validate_only) as outcomes:
        results = await self._calls.change_topics(am.CREATE_PARTITIONS, request, timeout_ms)
        grown = [result[0] for result in results if add_topic(outcomes, result)]
        if not validate_only:
            await self._calls.until_known(grown, lambda name, n: n >= totals[name], timeout_ms)


async def delete_records(
    self: Caller, offsets: Mapping[TopicPartition, int], *, timeout: float | None = None
) -> dict[TopicPartition, int]:
    """Delete the records before an offset of each partition; -1 deletes all records.

    Returns the first remaining offset of each partition. Raises OffsetOutOfRangeError if a
    partition has no such offset.
    """
    wanted = offsets_of(offsets)
    timeout_ms = self._calls.timeout_ms(timeout)
    cluster = self._calls.cluster()
    outcomes = Outcomes(is_write=True)

    async def ask(
        node_id: int, partitions: list[TopicPartition]
    ) -> dict[TopicPartition, am.DeletedRecords]:
        part = tuple([am.PartitionOffset(*each, wanted[each]) for each in partitions])
        request = am.DeleteRecordsRequest(part, timeout_ms)
        response: am.DeleteRecordsResponse = await cluster.call_node(
            node_id, am.DELETE_RECORDS, request
        )
        results = {TopicPartition(each.topic, each.partition): each for each in response.partitions}
        for tp, result in results.items():
            if result.error_code not in RETRY:  # final, and must not end the retries of the others
                outcomes.add(f"{tp.topic}-{tp.partition}", result.error_code)
                results[tp] = result._replace(error_code=0)
        return results

    # `ask_leaders` would wait for a missing topic before it asks for any partition.
    listed = await self._calls.metadata(tuple({tp.topic: None for tp in wanted}), timeout)
    codes = {topic.name: topic.error_code for topic in listed.topics}
    with outcomes:
        for tp in list(wanted):
            if codes.get(tp.topic) in _NO_TOPIC:
                outcomes.add(f"topic {tp.topic!r}", codes[tp.topic])
                del wanted[tp]
        late = f"the records were not deleted within {timeout_ms} ms"
        found = await ask_leaders(cluster, wanted.keys(), ask, timeout_ms=timeout_ms, late=late)
    return {each: found[each].low_watermark for each in wanted}


async def elect_leaders(
    self: Caller,
    partitions: Partitions | None = None,
    *,
    unclean: bool = False,
    timeout: float | None = None,
) -> set[TopicPartition]:
    """Make the preferred replica of each partition its leader; None means all partitions.

    With `unclean`, a partition without a leader gets any live replica as its leader, even if
    that loses records. Returns the partitions whose leader has changed. Raises
    PreferredLeaderNotAvailableError and other errors of the broker.
    """
    timeout_ms = self._calls.timeout_ms(timeout)
    wanted = None
    if partitions is not None:
        wanted = tuple([am.ElectionPartition(*each) for each in as_partitions(partitions)])
    kind = UNCLEAN if flag("unclean", unclean) else PREFERRED
    request = am.ElectLeadersRequest(kind, wanted, timeout_ms)
    response: am.ElectLeadersResponse = await self._calls.controller(
        am.ELECT_LEADERS, request, timeout_ms
    )
    if response.error_code:
        raise broker_error(response.error_code)
    changed: set[TopicPartition] = set()
    with Outcomes(is_write=True) as outcomes:
        for result in response.partitions:
            subject, code = f"{result.topic}-{result.partition}", result.error_code
            is_needed = code != KafkaErrorCode.ELECTION_NOT_NEEDED
            if is_needed and outcomes.add(subject, code, result.error_message):
                changed.add(TopicPartition(result.topic, result.partition))
    return changed


async def alter_partition_reassignments(
    self: Caller,
    replicas: Mapping[TopicPartition, Iterable[int] | None],
    *,
    timeout: float | None = None,
) -> None:
    """Begin to move partitions to the given brokers; the first one is the preferred leader.

    None cancels the reassignment of a partition. `list_partition_reassignments` shows a
    partition until all its new replicas are in sync. Raises the error of a partition,
    for example InvalidReplicaAssignmentError; the other partitions move nevertheless.
    """
    timeout_ms = self._calls.timeout_ms(timeout)
    wanted = [
        am.NewReplicas(*each, None if ids is None else tuple(several("replicas", ids, int)))
        for key, ids in entries("replicas", replicas)
        for each in as_partitions([key])
    ]
    request = am.AlterReassignmentsRequest(timeout_ms, tuple(wanted))
    response: am.AlterReassignmentsResponse = await self._calls.controller(
        am.ALTER_REASSIGNMENTS, request, timeout_ms
    )
    if response.error_code:
        raise broker_error(response.error_code, response.error_message or "")
    with Outcomes(is_write=True) as outcomes:
        for topic, partition, code, text in response.partitions:
            outcomes.add(f"{topic}-{partition}", code, f"{topic}-{partition}: {text}")


async def list_partition_reassignments(
    self: Caller, partitions: Partitions | None = None, *, timeout: float | None = None
) -> dict[TopicPartition, am.Reassignment]:
    """Return the reassignments in progress; None means those of all partitions."""
    timeout_ms = self._calls.timeout_ms(timeout)
    wanted = None
    if partitions is not None:
        wanted = tuple([am.ElectionPartition(*each) for each in as_partitions(partitions)])
    request = am.ListReassignmentsRequest(timeout_ms, wanted)
    response: am.ListReassignmentsResponse = await self._calls.controller(
        am.LIST_REASSIGNMENTS, request, timeout_ms
    )
    if response.error_code:
        raise broker_error(response.error_code, response.error_message or "")
    return {TopicPartition(each.topic, each.partition): each for each in response.partitions}


async def describe_log_dirs(
    self: Caller, broker_ids: int | Iterable[int] | None = None, *, timeout: float | None = None
) -> dict[int, tuple[LogDirDescription, ...]]:
    """Return the log directories of brokers and the size of each partition in them.

    None means all brokers.
    """
    found: dict[int, tuple[LogDirDescription, ...]] = {}
    for node_id in await self._calls.broker_ids(broker_ids, timeout):
        request = am.DescribeLogDirsRequest(None)
        response: am.DescribeLogDirsResponse = await self._calls.node(
            node_id, am.DESCRIBE_LOG_DIRS, request, timeout
        )
        if response.error_code:
            raise broker_error_about(response.error_code, f"broker {node_id}")
        found[node_id] = tuple([_log_dir(each) for each in response.log_dirs])
    return found


def _log_dir(found: am.LogDir) -> LogDirDescription:
    replicas = [
        ReplicaDescription(
            TopicPartition(each.topic, each.partition), each.size_bytes, each.offset_lag
        )
        for each in found.partitions
    ]
    return LogDirDescription(
        found.path,
        broker_error(found.error_code, found.path) if found.error_code else None,
        found.total_bytes,
        found.usable_bytes,
        tuple(sorted(replicas)),
    )
