"""Error responses for whole requests.

Kafka has no general error response. Depending on the API, the error code is a field of the response
or of each of its entries. Source: Kafka `AbstractRequest.getErrorResponse`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from ..broker import admin_messages as admin
from ..broker import broker_messages as broker
from ..broker import group_messages as group
from ..broker import sasl_messages as sasl
from ..broker import transaction_messages as txn
from ..error_codes import KafkaErrorCode

_UNREGISTERED: Final[dict[int, int]] = {
    broker.PRODUCE.key: KafkaErrorCode.NOT_LEADER_OR_FOLLOWER,
    broker.INIT_PRODUCER_ID.key: KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
}
"""Error codes that replace BROKER_NOT_AVAILABLE, by native API key. Kafka's clients retry them."""


def retriable_code(key: int, code: int) -> int:
    """Replace BROKER_NOT_AVAILABLE by an error that Kafka's clients retry.

    Native clients retry BROKER_NOT_AVAILABLE, but Kafka's producers report it to the program.
    """
    return _UNREGISTERED.get(key, code) if code == KafkaErrorCode.BROKER_NOT_AVAILABLE else code


def _produce(request: broker.ProduceRequest, code: int, text: str) -> broker.ProduceResponse:
    return broker.ProduceResponse(
        tuple(
            [
                broker.ProducePartitionResponse(
                    *(each.topic, each.partition, code, text, -1, -1, -1, -1, -1)
                )
                for each in request.partitions
            ]
        )
    )


def _fetch(request: broker.FetchRequest, code: int, _text: str) -> broker.FetchResponse:
    if code in {
        KafkaErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        KafkaErrorCode.INVALID_FETCH_SESSION_EPOCH,
    }:
        return broker.FetchResponse(0, ())
    return broker.FetchResponse(
        0,
        tuple(
            [
                broker.FetchPartitionResponse(
                    *(each.topic, each.partition, code, -1, -1, -1, (), -1, None, -1, -1, b"")
                )
                for each in request.partitions
            ]
        ),
    )


def _list_offsets(
    request: broker.ListOffsetsRequest, code: int, _text: str
) -> broker.ListOffsetsResponse:
    return broker.ListOffsetsResponse(
        tuple(
            [
                broker.ListOffsetsPartitionResponse(each.topic, each.partition, code, -1, -1, -1)
                for each in request.partitions
            ]
        )
    )


def _metadata(request: broker.MetadataRequest, code: int, _text: str) -> broker.MetadataResponse:
    topics = [broker.TopicMetadata(code, name, "", False) for name in request.topics or ()]
    return broker.MetadataResponse("", -1, [], topics, [])


def _create_topics(
    request: broker.CreateTopicsRequest, code: int, text: str
) -> broker.CreateTopicsResponse:
    return broker.CreateTopicsResponse(
        tuple(
            [
                broker.CreateTopicResponse(topic.name, "", code, text, -1, -1)
                for topic in request.topics
            ]
        )
    )


def _delete_topics(
    request: broker.DeleteTopicsRequest, code: int, text: str
) -> broker.DeleteTopicsResponse:
    return broker.DeleteTopicsResponse(
        tuple([broker.DeleteTopicResponse(name, "", code, text) for name in request.names])
    )


def _find_coordinator(
    request: group.FindCoordinatorRequest, code: int, text: str
) -> group.FindCoordinatorResponse:
    return group.FindCoordinatorResponse(
        tuple([group.Coordinator(key, -1, "", -1, code, text) for key in request.keys])
    )


def _offset_fetch(
    request: group.OffsetFetchRequest, code: int, _text: str
) -> group.OffsetFetchResponse:
    return group.OffsetFetchResponse(
        tuple([group.OffsetFetchGroupResponse(each.group_id, code, ()) for each in request.groups])
    )


def _describe_groups(
    request: group.DescribeGroupsRequest, code: int, text: str
) -> group.DescribeGroupsResponse:
    return group.DescribeGroupsResponse(
        tuple([group.DescribedGroup(code, text, name, "", "", "", ()) for name in request.groups])
    )


def _delete_groups(
    request: group.DeleteGroupsRequest, code: int, _text: str
) -> group.DeleteGroupsResponse:
    return group.DeleteGroupsResponse(
        tuple([group.DeletedGroup(name, code) for name in request.groups])
    )


def _delete_records(
    request: admin.DeleteRecordsRequest, code: int, _text: str
) -> admin.DeleteRecordsResponse:
    return admin.DeleteRecordsResponse(
        tuple(
            [
                admin.DeletedRecords(each.topic, each.partition, -1, code)
                for each in request.partitions
            ]
        )
    )


def _offset_for_leader_epoch(
    request: admin.OffsetForLeaderEpochRequest, code: int, _text: str
) -> admin.OffsetForLeaderEpochResponse:
    return admin.OffsetForLeaderEpochResponse(
        tuple(
            [
                admin.EpochEnd(each.topic, each.partition, code, -1, -1)
                for each in request.partitions
            ]
        )
    )


def _describe_resources(
    request: admin.DescribeResourcesRequest, code: int, text: str
) -> admin.DescribeResourcesResponse:
    return admin.DescribeResourcesResponse(
        tuple(
            [
                admin.DescribedResource(code, text, each.resource_type, each.name, ())
                for each in request.resources
            ]
        )
    )


def _alter_configs(
    request: admin.AlterConfigsRequest, code: int, text: str
) -> admin.AlterConfigsResponse:
    return admin.AlterConfigsResponse(
        tuple(
            [
                admin.AlterConfigsResult(code, text, each.resource_type, each.name)
                for each in request.resources
            ]
        )
    )


def _create_partitions(
    request: admin.CreatePartitionsRequest, code: int, text: str
) -> admin.CreatePartitionsResponse:
    return admin.CreatePartitionsResponse(
        tuple([admin.TopicResult(each.topic, code, text) for each in request.topics])
    )


def _elect_leaders(
    request: admin.ElectLeadersRequest, code: int, text: str
) -> admin.ElectLeadersResponse:
    return admin.ElectLeadersResponse(
        code,
        tuple([admin.ElectionResult(*each, code, text) for each in request.partitions or ()]),
    )


def _results(partitions: Iterable[Any], code: int) -> tuple[group.PartitionResult, ...]:
    return tuple([group.PartitionResult(each.topic, each.partition, code) for each in partitions])


def _add_partitions_to_txn(
    request: txn.AddPartitionsToTxnRequest, code: int, _text: str
) -> txn.AddPartitionsToTxnResponse:
    results = [
        txn.TransactionPartitionResults(each.transactional_id, _results(each.partitions, code))
        for each in request.transactions
    ]
    return txn.AddPartitionsToTxnResponse(code, tuple(results))


def _write_txn_markers(
    request: txn.WriteTxnMarkersRequest, code: int, _text: str
) -> txn.WriteTxnMarkersResponse:
    results = [
        txn.TxnMarkerResult(each.producer_id, _results(each.partitions, code))
        for each in request.markers
    ]
    return txn.WriteTxnMarkersResponse(tuple(results))


def _describe_producers(
    request: txn.DescribeProducersRequest, code: int, text: str
) -> txn.DescribeProducersResponse:
    return txn.DescribeProducersResponse(
        tuple([txn.PartitionProducers(*each, code, text, ()) for each in request.partitions])
    )


def _describe_transactions(
    request: txn.DescribeTransactionsRequest, code: int, _text: str
) -> txn.DescribeTransactionsResponse:
    return txn.DescribeTransactionsResponse(
        tuple(
            [
                txn.DescribedTransaction(code, each, "", 0, -1, -1, -1, ())
                for each in request.transactional_ids
            ]
        )
    )


ErrorResponse = Callable[[Any, int, str], Any]
"""(request, error code, text) -> response, both native messages."""

ERROR_RESPONSES: Final[dict[int, ErrorResponse]] = {
    broker.PRODUCE.key: _produce,
    broker.FETCH.key: _fetch,
    broker.LIST_OFFSETS.key: _list_offsets,
    broker.METADATA.key: _metadata,
    broker.CREATE_TOPICS.key: _create_topics,
    broker.DELETE_TOPICS.key: _delete_topics,
    broker.INIT_PRODUCER_ID.key: lambda *_: broker.InitProducerIdResponse(-1, -1),
    admin.DELETE_RECORDS.key: _delete_records,
    admin.OFFSET_FOR_LEADER_EPOCH.key: _offset_for_leader_epoch,
    admin.DESCRIBE_RESOURCES.key: _describe_resources,
    admin.ALTER_CONFIGS.key: _alter_configs,
    admin.CREATE_PARTITIONS.key: _create_partitions,
    admin.ALTER_REASSIGNMENTS.key: lambda request, code, text: admin.AlterReassignmentsResponse(
        code,
        text,
        tuple(
            [
                admin.ElectionResult(each.topic, each.partition, code, text)
                for each in request.partitions
            ]
        ),
    ),
    admin.LIST_REASSIGNMENTS.key: lambda request, code, text: admin.ListReassignmentsResponse(
        code,
        text,
        tuple([admin.Reassignment(t, n, (), (), ()) for t, n in request.partitions or ()]),
    ),
    admin.ELECT_LEADERS.key: _elect_leaders,
    admin.DESCRIBE_LOG_DIRS.key: lambda _, code, _text: admin.DescribeLogDirsResponse(code, ()),
    admin.DESCRIBE_CLUSTER.key: lambda request, code, text: admin.DescribeClusterResponse(
        code, text, request.endpoint_type, "", -1, ()
    ),
    group.FIND_COORDINATOR.key: _find_coordinator,
    group.OFFSET_COMMIT.key: lambda request, code, _text: group.OffsetCommitResponse(
        _results(request.partitions, code)
    ),
    group.OFFSET_FETCH.key: _offset_fetch,
    group.JOIN_GROUP.key: lambda _, code, _text: group.JoinGroupResponse(
        code, -1, None, None, "", False, "", ()
    ),
    group.HEARTBEAT.key: lambda _, code, _text: group.HeartbeatResponse(code),
    group.LEAVE_GROUP.key: lambda _, code, _text: group.LeaveGroupResponse(code, ()),
    group.SYNC_GROUP.key: lambda _, code, _text: group.SyncGroupResponse(code, None, None, b""),
    group.DESCRIBE_GROUPS.key: _describe_groups,
    group.LIST_GROUPS.key: lambda _, code, _text: group.ListGroupsResponse(code, ()),
    group.DELETE_GROUPS.key: _delete_groups,
    txn.ADD_PARTITIONS_TO_TXN.key: _add_partitions_to_txn,
    txn.ADD_OFFSETS_TO_TXN.key: lambda _, code, _text: txn.AddOffsetsToTxnResponse(code),
    txn.END_TXN.key: lambda _, code, _text: txn.EndTxnResponse(code),
    txn.WRITE_TXN_MARKERS.key: _write_txn_markers,
    txn.TXN_OFFSET_COMMIT.key: lambda request, code, _text: txn.TxnOffsetCommitResponse(
        _results(request.partitions, code)
    ),
    txn.DESCRIBE_PRODUCERS.key: _describe_producers,
    txn.DESCRIBE_TRANSACTIONS.key: _describe_transactions,
    txn.LIST_TRANSACTIONS.key: lambda _, code, _text: txn.ListTransactionsResponse(code, (), ()),
    sasl.SASL_HANDSHAKE.key: lambda _, code, _text: sasl.SaslHandshakeResponse(code, ()),
    sasl.SASL_AUTHENTICATE.key: lambda _, code, text: sasl.SaslAuthenticateResponse(
        code, text, b"", 0
    ),
    group.OFFSET_DELETE.key: lambda _, code, _text: group.OffsetDeleteResponse(code, ()),
}
"""By native API key. The codec writes the error code if the native response has no such field."""
