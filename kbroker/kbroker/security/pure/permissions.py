"""Checks a request against the ACL permissions that its API requires.

duolog's protocol package has a declaration of each API. That declaration lists the permissions
which the API requires, as objects of the class `Needs`. This module applies that list, and has a
function for each API whose rule is more complex. A broker refuses to start if one of its APIs has
no rule.

Source: Kafka `KafkaApis`, `ControllerApis`, `AuthHelper`.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker import broker_messages as broker
from duolog_protocol.broker import cluster_messages as cluster
from duolog_protocol.broker import consumer_group_messages as consumers
from duolog_protocol.broker import group_messages as group
from duolog_protocol.broker import transaction_messages as txn
from duolog_protocol.broker.acl_types import (
    CLUSTER_NAME,
    DESCRIBE_TOPICS,
    READ_TOPICS,
    WRITE_TRANSACTION,
    AclResourceType,
    Needs,
)
from duolog_protocol.broker.acl_types import AclOperation as Op
from duolog_protocol.broker.activity_messages import (
    DESCRIBE_ACTIVITY,
    ClientRequests,
    GroupActivity,
    OffsetHistory,
)
from duolog_protocol.broker.catalog import DECLARED_APIS
from duolog_protocol.broker.sasl_messages import SASL_APIS
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_protocol.kafka.conversions import (
    NO_OPERATIONS,
    KafkaCreateTopicResponse,
    KafkaDescribedGroup,
    KafkaTopicMetadata,
)
from duolog_protocol.kafka.wire import UNKNOWN_ID_MARK, RequestTopics, topic_id_text
from duolog_protocol.problem_kinds import Kind
from duolog_protocol.remedies import AUTHORIZE_BROKERS, Report

from .check import DENIED, NATIVE, Check, Problem, merged, name_of
from .share_permissions import SHARE_PERMISSIONS

TOPIC: Final = AclResourceType.TOPIC
GROUP: Final = AclResourceType.GROUP
CLUSTER: Final = AclResourceType.CLUSTER
TRANSACTION: Final = AclResourceType.TRANSACTIONAL_ID

_TOPIC_DENIED: Final = DENIED[TOPIC][0]
_UNKNOWN: Final = int(KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
_FIRST_ADD_PARTITIONS_OF_BROKERS: Final = 4

Step = Needs | Callable[[Check[Any]], None]


def authorize[Q: NamedTuple](check: Check[Q]) -> None:
    """Apply the permissions of an API. Raises BrokerError to refuse the whole request."""
    if check.rights.acls is None and check.key not in _APIS_OF_BROKERS:
        return
    for step in PERMISSIONS[check.key]:
        if isinstance(step, Needs):
            check.apply(step)
        else:
            step(check)


# ---- records -----------------------------------------------------------------------------------


def _transactional_batches(check: Check[broker.ProduceRequest]) -> None:
    if check.request.transactional_id is None:
        return  # the handler then refuses transactional batches
    for each in check.request.partitions:
        try:
            if read_header(each.records).is_transactional:
                check.apply(WRITE_TRANSACTION)
                return
        except CorruptBatchError:
            continue


def _fetch(check: Check[broker.FetchRequest]) -> None:
    request = check.request
    if request.replica_id < 0:
        check.apply(READ_TOPICS)
        if check.request is not request:
            # A session would not repeat the denial, so the consumer must send full requests.
            if request.session_epoch > 0:
                text = (
                    "access to a topic in the fetch session was denied: send a full fetch request"
                )
                raise BrokerError(text, KafkaErrorCode.FETCH_SESSION_ID_NOT_FOUND)
            check.request = check.request._replace(session_epoch=-1)
    elif check.version == NATIVE:
        check.require(Op.CLUSTER_ACTION)
    elif not check.rights.check(Op.CLUSTER_ACTION):
        check.remove("partitions", lambda _each: DENIED[TOPIC])
        check.response = broker.FetchResponse(0, ())  # also for a request without partitions


def _epoch_ends(check: Check[admin.OffsetForLeaderEpochRequest]) -> None:
    if not check.rights.has(Op.CLUSTER_ACTION):
        check.apply(DESCRIBE_TOPICS)


def _init_producer(check: Check[broker.InitProducerIdRequest]) -> None:
    if check.request.transactional_id is not None:
        check.apply(WRITE_TRANSACTION)
    elif not check.rights.has_some(Op.WRITE, TOPIC):
        check.require(Op.IDEMPOTENT_WRITE, advice=" or WRITE on a topic")


# ---- topics and settings -----------------------------------------------------------------------


def _metadata(check: Check[broker.MetadataRequest]) -> None:
    request, rights, exists = check.request, check.rights, check.topics.partition_count
    creates = request.allow_auto_topic_creation and check.topics.are_created_on_first_use

    def is_allowed(name: str) -> bool:
        if name.startswith(UNKNOWN_ID_MARK):
            return True
        return rights.check(Op.DESCRIBE, TOPIC, name) and (
            not creates or exists(name) > 0 or _may_create(check, name)
        )

    allowed = {name: is_allowed(name) for name in dict.fromkeys(request.topics or ())}
    denied = [broker.TopicMetadata(_TOPIC_DENIED, x, "", False) for x in allowed if not allowed[x]]

    def visible(response: broker.MetadataResponse) -> broker.MetadataResponse:
        topics = response.topics
        kept = [at for at, each in enumerate(topics) if rights.has(Op.DESCRIBE, TOPIC, each.name)]
        if len(kept) == len(topics):
            return response
        moved = {old: new for new, old in enumerate(kept)}
        partitions = [
            broker.PartitionMetadata(moved[each[0]], *each[1:])
            for each in response.partitions
            if each[0] in moved
        ]
        return response._replace(topics=[topics[at] for at in kept], partitions=partitions)

    def amend_topic(topic: KafkaTopicMetadata, ids: RequestTopics | None) -> KafkaTopicMetadata:
        if topic.error_code != _TOPIC_DENIED:
            operations = rights.among(topic.authorized_operations, TOPIC, topic.name or "")
            return topic._replace(authorized_operations=operations)
        # The client must not learn the name.
        if ids and topic.name is not None and topic.name in ids:
            name = None if check.version >= 12 else ""
            topic = topic._replace(name=name, topic_id=topic_id_text(ids[topic.name]))
        return topic._replace(authorized_operations=NO_OPERATIONS)

    check.amend = lambda response, ids: response._replace(
        topics=[amend_topic(each, ids) for each in response.topics],
        cluster_authorized_operations=_on_cluster(check, response.cluster_authorized_operations),
    )
    if request.topics is None:
        check.edits.append(visible)
        return
    names = tuple([name for name in allowed if allowed[name]])
    check.request = request._replace(
        topics=names, allow_auto_topic_creation=creates and not all(map(exists, names))
    )
    check.edit("topics", lambda topics: [*topics, *denied])


def _topic_partitions(check: Check[cluster.DescribeTopicPartitionsRequest]) -> None:
    """The handler omits hidden topics itself: they must not count for a page or a cursor."""
    rights, request = check.rights, check.request
    allows = rights.check if request.topics else rights.has
    check.request = cluster.VisibleTopicsRequest(*request)
    check.request.is_visible = lambda name: allows(Op.DESCRIBE, TOPIC, name)

    def own(topic: cluster.DescribedTopic) -> cluster.DescribedTopic:
        operations = rights.among(topic.topic_authorized_operations, TOPIC, topic.name or "")
        return topic._replace(topic_authorized_operations=operations)

    check.edit("topics", lambda topics: [own(each) for each in topics])


def _may_create[Q: NamedTuple](check: Check[Q], name: str) -> bool:
    return check.rights.has(Op.CREATE) or check.rights.check(Op.CREATE, TOPIC, name)


def _on_cluster[Q: NamedTuple](check: Check[Q], operations: int) -> int:
    if operations < 0 or check.rights.has(Op.DESCRIBE):
        return check.rights.among(operations, CLUSTER, CLUSTER_NAME)
    return 0


def _describe_cluster(check: Check[admin.DescribeClusterRequest]) -> None:
    check.amend = lambda response, _ids: response._replace(
        authorized_operations=_on_cluster(check, response.authorized_operations)
    )


def _remove_topics[Q: NamedTuple](
    check: Check[Q], field: str, problem_of: Callable[[str], Problem | None]
) -> None:
    """Remove topics from a request for the controller, which reports repeated names first."""
    counts = Counter(map(name_of, getattr(check.request, field)))
    repeated = int(KafkaErrorCode.INVALID_REQUEST), "Duplicate topic name."
    problems = {name: problem_of(name) for name in counts}
    if twice := {name for name, count in counts.items() if count > 1 and problems[name]}:
        problems |= dict.fromkeys(twice, repeated)
        check.edit("topics", lambda topics: list(dict.fromkeys(topics)))
    check.remove(field, lambda each: problems[name_of(each)], "topics")


def _create_topics(check: Check[broker.CreateTopicsRequest]) -> None:
    def hide_settings(topic: KafkaCreateTopicResponse) -> KafkaCreateTopicResponse:
        if topic.error_code or check.rights.has(Op.DESCRIBE_CONFIGS, TOPIC, topic.name):
            return topic
        return topic._replace(
            num_partitions=-1, replication_factor=-1, configs=(), config_error_code=_TOPIC_DENIED
        )

    denied = _TOPIC_DENIED, "Authorization failed."
    _remove_topics(check, "topics", lambda name: None if _may_create(check, name) else denied)
    check.amend = lambda response, _ids: ([hide_settings(each) for each in response.topics],)


def _create_partitions(check: Check[admin.CreatePartitionsRequest]) -> None:
    allows = check.rights.check
    _remove_topics(check, "topics", lambda x: None if allows(Op.ALTER, TOPIC, x) else DENIED[TOPIC])


def _delete_topics(check: Check[broker.DeleteTopicsRequest]) -> None:
    rights = check.rights

    def problem_of(name: str) -> Problem | None:
        if name.startswith(UNKNOWN_ID_MARK):
            return None
        if not rights.check(Op.DESCRIBE, TOPIC, name):
            return DENIED[TOPIC]
        if not check.topics.partition_count(name) and not rights.has(Op.DELETE, TOPIC, name):
            return _UNKNOWN, f"topic {name[:249]!r} does not exist"
        return None if rights.check(Op.DELETE, TOPIC, name) else DENIED[TOPIC]

    def by_id(topic: Any, ids: RequestTopics | None) -> Any:
        name = topic[0]
        if not ids or name not in ids:
            return topic
        shown = name if rights.has(Op.DESCRIBE, TOPIC, name) else None
        return shown, topic_id_text(ids[name]), *topic[2:]

    if not rights.has(Op.DELETE):
        _remove_topics(check, "names", problem_of)
        check.amend = lambda response, ids: ([by_id(each, ids) for each in response[0]],)


def _settings(operation: Op) -> Step:
    kinds = {admin.ResourceType.TOPIC: TOPIC, admin.ResourceType.GROUP: GROUP}

    def step[Q: NamedTuple](check: Check[Q]) -> None:
        def problem_of(resource: Any) -> Problem | None:
            kind = kinds.get(resource.resource_type, CLUSTER)
            name = CLUSTER_NAME if kind is CLUSTER else resource.name
            return None if check.rights.check(operation, kind, name) else DENIED[kind]

        check.remove("resources", problem_of)

    return step


# ---- groups ------------------------------------------------------------------------------------


def _find_coordinator(check: Check[group.FindCoordinatorRequest]) -> None:
    kind = {group.GROUP_KEY_TYPE: GROUP, group.TRANSACTION_KEY_TYPE: TRANSACTION}.get(
        check.request.key_type
    )
    if kind is not None:  # the handler refuses other types
        check.apply(Needs(Op.DESCRIBE, kind, each="keys", results="coordinators"))


def _committed_offsets(check: Check[group.OffsetFetchRequest]) -> None:
    """Report an error for hidden topics that the request names, and omit other hidden topics."""
    rights = check.rights
    refused = {
        wanted.group_id: [
            (
                at,
                group.CommittedOffset(
                    each[0], each[1], group.UNKNOWN_OFFSET, -1, "", _TOPIC_DENIED
                ),
            )
            for at, each in enumerate(wanted.partitions or ())
            if not rights.check(Op.DESCRIBE, TOPIC, each.topic)
        ]
        for wanted in check.request.groups
    }

    def edit(found: group.OffsetFetchGroupResponse) -> group.OffsetFetchGroupResponse:
        errors = () if found.error_code else refused.get(found.group_id, ())
        return found._replace(partitions=tuple(merged(_visible(check, found.partitions), errors)))

    check.edit("groups", lambda groups: [edit(each) for each in groups])


def _visible[Q: NamedTuple, R: NamedTuple](
    check: Check[Q], elements: Iterable[R], kind: int = TOPIC
) -> tuple[R, ...]:
    return tuple([each for each in elements if check.rights.has(Op.DESCRIBE, kind, each[0])])


def _delete_offsets(check: Check[group.OffsetDeleteRequest]) -> None:
    check.edits.append(lambda found: found._replace(partitions=()) if found.error_code else found)
    check.apply(READ_TOPICS)
    check.response = None  # the coordinator reports an unknown group even without partitions


def _delete_groups(check: Check[group.DeleteGroupsRequest]) -> None:
    check.request = check.request._replace(groups=tuple(dict.fromkeys(check.request.groups)))
    check.apply(Needs(Op.DELETE, GROUP, each="groups"))


def _group_operations[Q: NamedTuple](check: Check[Q]) -> None:
    def amend(found: KafkaDescribedGroup) -> KafkaDescribedGroup:
        operations = NO_OPERATIONS if found.error_code else found.authorized_operations
        allowed = check.rights.among(operations, GROUP, found.group_id)
        return found._replace(authorized_operations=allowed)

    check.amend = lambda response, _ids: ([amend(each) for each in response.groups],)


def _consumer_subscription(check: Check[consumers.ConsumerGroupHeartbeatRequest]) -> None:
    """Refuse names of hidden topics. A regular expression does not match such topics."""
    rights = check.rights
    for name in check.request.subscribed_topic_names or ():
        check.require(Op.DESCRIBE, TOPIC, name)
    check.request = consumers.RestrictedHeartbeat(*check.request)
    check.request.may_describe = lambda name: rights.has(Op.DESCRIBE, TOPIC, name)


def _consumer_groups(check: Check[consumers.ConsumerGroupDescribeRequest]) -> None:
    def edit(found: consumers.DescribedConsumerGroup) -> consumers.DescribedConsumerGroup:
        assignments = [
            x for each in found.members for x in (each.assignment, each.target_assignment)
        ]
        names = {each.topic_name for (topics,) in assignments for each in topics}
        if not all(check.rights.check(Op.DESCRIBE, TOPIC, name) for name in names):
            text = "The group reads a topic that the client is not authorized to describe."
            return consumers.DescribedConsumerGroup(_TOPIC_DENIED, text, found.group_id)
        operations = check.rights.among(found.authorized_operations, GROUP, found.group_id)
        return found._replace(authorized_operations=operations)

    check.edit("groups", lambda groups: [edit(each) for each in groups])


def _problems[Q: NamedTuple](check: Check[Q]) -> None:
    """Require DESCRIBE, except for the bare fact that the ACLs stop replication.

    The mistake that locks out the brokers usually locks out their operator too.
    """
    if check.rights.has(Op.DESCRIBE) or not check.topics.is_replication_denied():
        check.require(Op.DESCRIBE)
        return

    report = Report("is not allowed to replicate", AUTHORIZE_BROKERS)
    problem = cluster.Problem(Kind.REPLICATION_DENIED.label, str(report), is_warning=False)
    parts = cluster.ProblemParts(problem.kind, report.cause, report.advice)
    check.response = cluster.DescribeProblemsResponse(0, (problem,), parts=(parts,))


def _activity[Q: NamedTuple](check: Check[Q]) -> None:
    """Omit hidden groups and topics. Messages can name users, as the list of ACLs does."""
    has = check.rights.has

    def is_visible(each: ClientRequests) -> bool:
        named = [x for x in ((TOPIC, each.topic), (GROUP, each.group_id)) if x[1]]
        return all(has(Op.DESCRIBE, *x) for x in named or [(CLUSTER, CLUSTER_NAME)])

    def shown(found: tuple[ClientRequests, ...]) -> list[ClientRequests]:
        visible = [each for each in found if is_visible(each)]
        if has(Op.DESCRIBE):
            return visible
        return [each._replace(message="") for each in visible]

    def groups(found: Iterable[GroupActivity]) -> list[GroupActivity]:
        return [
            x._replace(commits=_visible(check, x.commits)) for x in _visible(check, found, GROUP)
        ]

    def histories(found: Iterable[OffsetHistory]) -> list[OffsetHistory]:
        return [x._replace(events=_visible(check, x.events)) for x in _visible(check, found, GROUP)]

    check.edit("groups", groups)
    check.edit("offset_histories", histories)
    check.edit("refusals", shown)
    check.edit("lookups", shown)


def _list_groups(check: Check[group.ListGroupsRequest]) -> None:
    if not check.rights.has(Op.DESCRIBE):
        check.edit("groups", lambda groups: _visible(check, groups, GROUP))


# ---- transactions ------------------------------------------------------------------------------


def _add_partitions(check: Check[txn.AddPartitionsToTxnRequest]) -> None:
    """A producer adds all partitions of one transaction, or none. Other forms are for brokers."""
    transactions = check.request.transactions
    if check.version == NATIVE and check.rights.has(Op.CLUSTER_ACTION):
        return  # a leader adds partitions for a producer in the form of a producer
    if (
        check.version >= _FIRST_ADD_PARTITIONS_OF_BROKERS
        or len(transactions) != 1
        or transactions[0].verify_only
    ):
        if check.version == NATIVE:
            check.require(Op.CLUSTER_ACTION)
        elif not check.rights.check(Op.CLUSTER_ACTION):
            check.response = txn.AddPartitionsToTxnResponse(DENIED[CLUSTER][0], ())
        return
    (wanted,) = transactions
    check.require(Op.WRITE, TRANSACTION, wanted.transactional_id)
    topics = {each.topic for each in wanted.partitions}
    denied = {name for name in topics if not check.rights.check(Op.WRITE, TOPIC, name)}

    def code_of(topic: str, partition: int) -> int:
        if topic in denied:
            return _TOPIC_DENIED
        exists = 0 <= partition < check.topics.partition_count(topic)
        return int(KafkaErrorCode.OPERATION_NOT_ATTEMPTED) if exists else _UNKNOWN

    if denied:
        results = [group.PartitionResult(t, n, code_of(t, n)) for t, n in wanted.partitions]
        answer = txn.TransactionPartitionResults(wanted.transactional_id, tuple(results))
        check.response = txn.AddPartitionsToTxnResponse(0, (answer,))


def _write_markers(check: Check[txn.WriteTxnMarkersRequest]) -> None:
    """An ACL for ALTER lets an administrator abort a hanging transaction (KIP-1037)."""
    if check.rights.acls is None or not check.rights.has(Op.ALTER):
        check.require(Op.CLUSTER_ACTION)


def _transaction_topics(check: Check[txn.DescribeTransactionsRequest]) -> None:
    check.edit(
        "transactions",
        lambda found: [x._replace(partitions=_visible(check, x.partitions)) for x in found],
    )


def _list_transactions(check: Check[txn.ListTransactionsRequest]) -> None:
    check.edit("transactions", lambda found: _visible(check, found, TRANSACTION))


_APIS_OF_BROKERS: Final = {key for key, api in DECLARED_APIS.items() if api.has_broker_form}
"""APIs with forms that need a broker's identity even without an authorizer."""
LOGIN_APIS: Final = frozenset([API_VERSIONS.key, *SASL_APIS])
"""APIs that need neither a login nor a permission."""

_RULES: Final[dict[int, Step]] = {
    broker.FETCH.key: _fetch,
    broker.METADATA.key: _metadata,
    broker.CREATE_TOPICS.key: _create_topics,
    broker.DELETE_TOPICS.key: _delete_topics,
    broker.INIT_PRODUCER_ID.key: _init_producer,
    cluster.DESCRIBE_TOPIC_PARTITIONS.key: _topic_partitions,
    admin.OFFSET_FOR_LEADER_EPOCH.key: _epoch_ends,
    admin.DESCRIBE_RESOURCES.key: _settings(Op.DESCRIBE_CONFIGS),
    admin.ALTER_CONFIGS.key: _settings(Op.ALTER_CONFIGS),
    admin.CREATE_PARTITIONS.key: _create_partitions,
    admin.DESCRIBE_CLUSTER.key: _describe_cluster,
    group.FIND_COORDINATOR.key: _find_coordinator,
    group.OFFSET_FETCH.key: _committed_offsets,
    group.OFFSET_DELETE.key: _delete_offsets,
    group.DESCRIBE_GROUPS.key: _group_operations,
    consumers.CONSUMER_GROUP_HEARTBEAT.key: _consumer_subscription,
    consumers.CONSUMER_GROUP_DESCRIBE.key: _consumer_groups,
    cluster.DESCRIBE_PROBLEMS.key: _problems,
    DESCRIBE_ACTIVITY.key: _activity,
    group.LIST_GROUPS.key: _list_groups,
    group.DELETE_GROUPS.key: _delete_groups,
    txn.ADD_PARTITIONS_TO_TXN.key: _add_partitions,
    txn.WRITE_TXN_MARKERS.key: _write_markers,
    txn.DESCRIBE_TRANSACTIONS.key: _transaction_topics,
    txn.LIST_TRANSACTIONS.key: _list_transactions,
}
"""The rules that need code. Each follows the `needs` of its API."""

PERMISSIONS: Final[dict[int, tuple[Step, ...]]] = {
    **{key: api.needs for key, api in DECLARED_APIS.items()},
    **{key: (*DECLARED_APIS[key].needs, rule) for key, rule in _RULES.items()},
    **SHARE_PERMISSIONS,
    broker.PRODUCE.key: (_transactional_batches, *broker.PRODUCE.needs),
}
"""The steps of each API, in their order, by native API key."""
