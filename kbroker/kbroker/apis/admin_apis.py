"""Handlers of administrative requests: reassignments, the cluster, this broker's logs.

Source: Kafka `KafkaApis`.
"""

import os
from typing import Final, Protocol

from duolog_protocol.broker.admin_messages import (
    DELETE_RECORDS,
    DESCRIBE_CLUSTER,
    DESCRIBE_LOG_DIRS,
    LIST_REASSIGNMENTS,
    OFFSET_FOR_LEADER_EPOCH,
    ClusterBroker,
    DeletedRecords,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DescribeClusterRequest,
    DescribeClusterResponse,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    ElectionPartition,
    EpochEnd,
    EpochQuery,
    ListReassignmentsRequest,
    ListReassignmentsResponse,
    LogDir,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    PartitionOffset,
    Reassignment,
)
from duolog_protocol.broker.cluster_messages import (
    ALTER_REPLICA_LOG_DIRS,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    moved_topics,
)
from duolog_protocol.error_codes import KafkaErrorCode

from ..controller.control_plane import ControlPlane
from ..metadata.membership import NO_MEMBERS, ClusterMember
from ..metadata.metadata_image import NO_LEADER, BrokerInfo
from ..network.addresses import Addresses
from ..network.requests import Handler, RequestContext, route

BROKERS: Final = 1
"""`endpoint_type` of a client that is connected to brokers (KIP-919)."""
CONTROLLERS: Final = 2


class Logs(Protocol):
    """Administrative operations on this broker's logs.

    The methods report invalid requests as error codes and never raise for them.
    """

    def delete_records(self, partitions: tuple[PartitionOffset, ...]) -> tuple[DeletedRecords, ...]:
        """Advance the log start offsets, so that consumers cannot read older records.

        The segment files are deleted later.
        """
        ...

    async def until_replicated(
        self, deleted: tuple[DeletedRecords, ...], timeout_ms: int
    ) -> tuple[DeletedRecords, ...]:
        """Wait until the followers in sync have deleted the records too; return the results."""
        ...

    def epoch_ends(self, queries: tuple[EpochQuery, ...]) -> tuple[EpochEnd, ...]:
        """Return the end offsets of leader epochs (KIP-101)."""
        ...

    def log_dir(self, partitions: tuple[ElectionPartition, ...] | None) -> LogDir:
        """Describe the log directory and the given partitions in it; None means all."""
        ...


class AdminApis:
    """Answers administrative requests about partitions, the cluster and logs."""

    def __init__(
        self,
        control: ControlPlane,
        logs: Logs,
        addresses: Addresses,
    ) -> None:
        self._control = control
        self._logs = logs
        self._addresses = addresses
        self.handlers: dict[int, Handler] = {
            **route(LIST_REASSIGNMENTS, self.on_list_reassignments),
            **route(DELETE_RECORDS, self.on_delete_records),
            **route(DESCRIBE_CLUSTER, self.on_describe_cluster),
            **route(DESCRIBE_LOG_DIRS, self.on_describe_log_dirs),
            **route(OFFSET_FOR_LEADER_EPOCH, self.on_offset_for_leader_epoch),
            **route(ALTER_REPLICA_LOG_DIRS, self.on_alter_replica_log_dirs),
        }

    def on_list_reassignments(
        self, context: RequestContext[ListReassignmentsResponse], request: ListReassignmentsRequest
    ) -> None:
        """Return the reassignments in progress."""
        wanted = None if request.partitions is None else set(request.partitions)
        found = [
            Reassignment(topic.name, number, *each.assignment)
            for topic in self._control.image.topics.values()
            for number, each in topic.partitions.items()
            if each.assignment.is_in_progress and (wanted is None or (topic.name, number) in wanted)
        ]
        context.answer(ListReassignmentsResponse(0, None, tuple(found)))

    async def on_describe_cluster(
        self, context: RequestContext[DescribeClusterResponse], request: DescribeClusterRequest
    ) -> None:
        """Return the cluster id, the brokers and the controller."""
        if request.endpoint_type != BROKERS:
            code, text = (
                (KafkaErrorCode.MISMATCHED_ENDPOINT_TYPE, "this endpoint belongs to a broker")
                if request.endpoint_type == CONTROLLERS
                else (KafkaErrorCode.UNSUPPORTED_ENDPOINT_TYPE, "unknown endpoint type")
            )
            context.answer(DescribeClusterResponse(int(code), text, BROKERS, "", NO_LEADER, ()))
            return
        members = await self._control.members() if request.include_fenced_brokers else NO_MEMBERS
        image = self._control.image
        live = image.live_brokers

        def described(broker: BrokerInfo | ClusterMember) -> ClusterBroker:
            host, port = self._addresses.of(broker, context)
            return ClusterBroker(broker.broker_id, host, port, broker.rack)

        response = DescribeClusterResponse(
            error_code=0,
            error_message=None,
            endpoint_type=BROKERS,
            cluster_id=image.cluster_id,
            controller_id=self._addresses.controller_for(image, context),
            brokers=tuple(map(described, live.values())),
            fenced_brokers=tuple(map(described, members.without(live).brokers.values())),
        )
        context.answer(response)

    def on_describe_log_dirs(
        self, context: RequestContext[DescribeLogDirsResponse], request: DescribeLogDirsRequest
    ) -> None:
        """Describe the log directory and the sizes of partitions."""
        context.answer(DescribeLogDirsResponse(0, (self._logs.log_dir(request.partitions),)))

    def on_alter_replica_log_dirs(
        self,
        context: RequestContext[AlterReplicaLogDirsResponse],
        request: AlterReplicaLogDirsRequest,
    ) -> None:
        """Answer as a Kafka with one log directory does: its replicas are there already."""
        own = self._logs.log_dir(None)
        present = {each[:2] for each in own.partitions}

        def code_of(path: str, topic: str, partition: int) -> int:
            if os.path.normpath(path) != own.path:
                return int(KafkaErrorCode.LOG_DIR_NOT_FOUND)
            if self._control.image.partition(topic, partition) is None:
                return int(KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            return 0 if (topic, partition) in present else int(KafkaErrorCode.REPLICA_NOT_AVAILABLE)

        context.answer(moved_topics(request, code_of))

    async def on_delete_records(
        self, context: RequestContext[DeleteRecordsResponse], request: DeleteRecordsRequest
    ) -> None:
        """Delete the oldest records of partitions."""
        deleted = self._logs.delete_records(request.partitions)
        deleted = await self._logs.until_replicated(deleted, request.timeout_ms)
        context.answer(DeleteRecordsResponse(deleted))

    def on_offset_for_leader_epoch(
        self,
        context: RequestContext[OffsetForLeaderEpochResponse],
        request: OffsetForLeaderEpochRequest,
    ) -> None:
        """Return the end offsets of leader epochs, by which clients detect lost records."""
        context.answer(OffsetForLeaderEpochResponse(self._logs.epoch_ends(request.partitions)))
