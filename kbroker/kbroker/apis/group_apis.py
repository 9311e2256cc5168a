"""Handlers of consumer groups: coordinators, membership, committed offsets, administration.

This module finds the coordinator of each group, checks that partitions exist, and combines the
results of requests that name several groups.

Source: Kafka `KafkaApis`, `GroupCoordinator.validateGroupStatus`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any, Final, NamedTuple

from duolog_protocol.addresses import split_address
from duolog_protocol.broker.group_messages import (
    DELETE_GROUPS,
    DESCRIBE_GROUPS,
    DESCRIBE_REBALANCE,
    FIND_COORDINATOR,
    GROUP_KEY_TYPE,
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    LIST_GROUPS,
    OFFSET_COMMIT,
    OFFSET_DELETE,
    OFFSET_FETCH,
    SYNC_GROUP,
    TRANSACTION_KEY_TYPE,
    Coordinator,
    DeletedGroup,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedGroup,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    DescribeRebalanceRequest,
    DescribeRebalanceResponse,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
    OffsetCommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchGroup,
    OffsetFetchGroupResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    PartitionResult,
    SyncGroupRequest,
    SyncGroupResponse,
    TopicPartitionName,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError

from ..controller.control_plane import ControlPlane
from ..controller.failure_detection.failovers import Failovers
from ..coordinator.coordinator_host import CoordinatorHost, CoordinatorTopic
from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.classic.errors import join_error, sync_error
from ..groups.pure.classic.members import ClientIdentity
from ..groups.pure.protocol import NO_REBALANCE
from ..groups.pure.repeated_commit import RepeatedCommit
from ..metadata.metadata_image import NO_LEADER, TopicImage
from ..network.addresses import Addresses
from ..network.refusals import RecentRequests
from ..network.requests import Handler, RequestContext, route
from .activity_apis import commit_source, note_member

COORDINATOR_WAIT_SECONDS: Final = 5.0
"""Maximum wait of FindCoordinator for the creation and loading of an internal topic."""
ROLE_WAIT_SECONDS: Final = 2.0
"""Maximum wait of OffsetFetch on a broker that may be about to become the coordinator."""

UNKNOWN_PARTITION: Final = int(KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


class GroupApis:
    """Passes each request of a consumer group to the coordinator of its partition."""

    def __init__(
        self,
        coordinator: GroupCoordinator,
        control: ControlPlane,
        addresses: Addresses,
        transactions: CoordinatorHost[Any] | None = None,
        failovers: Failovers | None = None,
        lookups: RecentRequests | None = None,
    ) -> None:
        """FindCoordinator needs `transactions` for transactional ids."""
        self._by_key_type: dict[int, CoordinatorHost[Any] | None] = {
            GROUP_KEY_TYPE: coordinator,
            TRANSACTION_KEY_TYPE: transactions,
        }
        self._coordinator = coordinator
        self._failovers = failovers
        self._lookups = lookups
        self._control = control
        self._addresses = addresses
        self.handlers: dict[int, Handler] = {
            **route(OFFSET_COMMIT, self.on_offset_commit),
            **route(OFFSET_FETCH, self.on_offset_fetch),
            **route(FIND_COORDINATOR, self.on_find_coordinator),
            **route(JOIN_GROUP, self.on_join_group),
            **route(HEARTBEAT, self.on_heartbeat),
            **route(LEAVE_GROUP, self.on_leave_group),
            **route(SYNC_GROUP, self.on_sync_group),
            **route(DESCRIBE_GROUPS, self.on_describe_groups),
            **route(DESCRIBE_REBALANCE, self.on_describe_rebalance),
            **route(LIST_GROUPS, self.on_list_groups),
            **route(DELETE_GROUPS, self.on_delete_groups),
            **route(OFFSET_DELETE, self.on_offset_delete),
        }

    # ---- coordinators --------------------------------------------------------------------------

    async def on_find_coordinator(
        self, context: RequestContext[FindCoordinatorResponse], request: FindCoordinatorRequest
    ) -> None:
        """Find the brokers that coordinate groups or transactional ids.

        The first request creates the internal topic and waits for it: a client that got
        COORDINATOR_NOT_AVAILABLE would retry only after its back-off time.
        """
        host = self._by_key_type.get(request.key_type)
        if host is None:
            raise InvalidRequestError(
                f"key_type must be {GROUP_KEY_TYPE} (group) or {TRANSACTION_KEY_TYPE} "
                f"(transaction), not {request.key_type}"
            )
        partitions = [host.partition_of(each) for each in request.keys]
        is_for_one_group = host is self._coordinator and len(partitions) == 1
        if self._lookups and context.speaks_kafka and is_for_one_group:
            self._lookups.add(context, FIND_COORDINATOR.name, 0, group_id=request.keys[0])
        closed = asyncio.Event()
        context.on_gone(closed.set)
        if self._failovers is not None and context.speaks_kafka:
            await self._failovers.wait_for_leaders([host.topic.name])
        try:
            async with asyncio.timeout(COORDINATOR_WAIT_SECONDS):
                if any(host.topic.coordinator_of(each) is None for each in partitions):
                    await host.topic.ensure_exists()
                    partitions = [host.partition_of(each) for each in request.keys]
                for each in partitions:
                    await host.wait_until_loaded(each)
        except BrokerError, TimeoutError:
            pass  # the response reports COORDINATOR_NOT_AVAILABLE for each key
        for key in request.keys if host is self._coordinator else ():
            coordinator = self._coordinator.find(key)
            if not isinstance(coordinator, KafkaErrorCode):
                coordinator.arrivals.on_asked(
                    key, context.peer, context.client_id, is_answered=not closed.is_set()
                )
        found = [
            self._find_coordinator(context, host.topic, key, partition)
            for key, partition in zip(request.keys, partitions, strict=True)
        ]
        context.answer(FindCoordinatorResponse(tuple(found)))

    def _find_coordinator[R: NamedTuple](
        self, context: RequestContext[R], topic: CoordinatorTopic, key: str, partition: int
    ) -> Coordinator:
        found = topic.coordinator_of(partition)
        if found is None:
            code = KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
            message = f"partition {partition} of {topic.name} has no leader"
            return Coordinator(key, NO_LEADER, "", -1, int(code), message)
        node_id, host, port = found
        broker = self._control.image.brokers.get(node_id)
        if broker is not None:
            host, port = self._addresses.of(broker, context)
        return Coordinator(key, node_id, host, port, 0, None)

    # ---- members -------------------------------------------------------------------------------

    def on_join_group(
        self, context: RequestContext[JoinGroupResponse], request: JoinGroupRequest
    ) -> None:
        """Add a member to a group. The response follows when the next generation begins."""
        coordinator = self._coordinator.find(request.group_id)
        if isinstance(coordinator, KafkaErrorCode):
            context.answer(join_error(coordinator, request.member_id))
            return
        client = ClientIdentity(context.client_id, "/" + split_address(context.peer).host)
        coordinator.join(request, client, _reply_while_connected(context))

    def on_sync_group(
        self, context: RequestContext[SyncGroupResponse], request: SyncGroupRequest
    ) -> None:
        """Return a member's assignment once the assignments of the leader are stored."""
        coordinator = self._coordinator.find(request.group_id)
        if coordinator is KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            # An unfinished rebalance does not survive a change of the coordinator.
            context.answer(sync_error(KafkaErrorCode.REBALANCE_IN_PROGRESS))
        elif isinstance(coordinator, KafkaErrorCode):
            context.answer(sync_error(coordinator))
        else:
            note_member(context, coordinator, request.group_id, request.member_id)
            coordinator.sync(request, _reply_while_connected(context))

    def on_heartbeat(
        self, context: RequestContext[HeartbeatResponse], request: HeartbeatRequest
    ) -> None:
        """Extend the session of a member."""
        coordinator = self._coordinator.find(request.group_id)
        if coordinator is KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            code = KafkaErrorCode.NONE  # the session starts when the group is loaded
        elif isinstance(coordinator, KafkaErrorCode):
            code = coordinator
        else:
            code = coordinator.heartbeat(request)
        context.answer(HeartbeatResponse(int(code)))

    def on_leave_group(
        self, context: RequestContext[LeaveGroupResponse], request: LeaveGroupRequest
    ) -> None:
        """Remove members from a group."""
        coordinator = self._coordinator.find(request.group_id)
        if isinstance(coordinator, KafkaErrorCode):
            context.answer(LeaveGroupResponse(int(coordinator), ()))
        else:
            context.answer(coordinator.leave(request))

    # ---- offsets -------------------------------------------------------------------------------

    def on_offset_commit(
        self, context: RequestContext[OffsetCommitResponse], request: OffsetCommitRequest
    ) -> None:
        """Commit offsets of existing partitions. The response follows when they are stored."""
        known = request.partitions
        if type(request) is RepeatedCommit:
            source = request.repetition.source
            if source is None:
                source = request.repetition.source = commit_source(context, request.member_id)
        else:
            source = commit_source(context, request.member_id)
            known = _existing(known, self._control.image.topics)
        reply: Callable[[OffsetCommitResponse], None] = context.answer
        if len(known) < len(request.partitions):
            all_partitions = request.partitions

            def reply(response: OffsetCommitResponse) -> None:
                results = with_unknown(all_partitions, response.partitions)
                context.answer(type(response)(results))

            if not known:
                reply(OffsetCommitResponse(()))
                return
            request = request._replace(partitions=known)
        coordinator = self._coordinator.find(request.group_id, may_be_unnamed=True)
        if isinstance(coordinator, KafkaErrorCode):
            code = int(coordinator)
            refused = [PartitionResult(each.topic, each.partition, code) for each in known]
            reply(OffsetCommitResponse(tuple(refused)))
        else:
            coordinator.commit_offsets(request, reply, None, source)

    def on_offset_fetch(
        self, context: RequestContext[OffsetFetchResponse], request: OffsetFetchRequest
    ) -> Awaitable[None] | None:
        """Read the committed offsets of groups.

        Another broker can name this one as a coordinator before this one has taken the role. The
        request then waits, because librdkafka's `committed` does not retry after NOT_COORDINATOR.
        """
        if any(self._may_soon_coordinate(each.group_id) for each in request.groups):
            return self._answer_offsets_later(context, request)
        self._answer_offsets(context, request)
        return None

    def _may_soon_coordinate(self, group_id: str) -> bool:
        host = self._coordinator
        if host.find(group_id, may_be_unnamed=True) is not KafkaErrorCode.NOT_COORDINATOR:
            return False
        leader = host.topic.coordinator_of(host.partition_of(group_id))
        return leader is None or leader[0] == self._addresses.broker_id

    async def _answer_offsets_later(
        self, context: RequestContext[OffsetFetchResponse], request: OffsetFetchRequest
    ) -> None:
        host = self._coordinator
        with suppress(TimeoutError):
            async with asyncio.timeout(ROLE_WAIT_SECONDS):
                await host.topic.refresh_metadata()
                for each in request.groups:
                    coordinator = host.find(each.group_id, may_be_unnamed=True)
                    if coordinator is KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                        await host.wait_until_loaded(host.partition_of(each.group_id))
        self._answer_offsets(context, request)

    def _answer_offsets(
        self, context: RequestContext[OffsetFetchResponse], request: OffsetFetchRequest
    ) -> None:
        groups = request.groups
        missing_count = 1  # until the loop below has ended

        def on_ready() -> None:
            nonlocal missing_count
            missing_count -= 1
            if not missing_count:
                results = [self._fetch_offsets(group, request.require_stable) for group in groups]
                context.answer(OffsetFetchResponse(tuple(results)))

        if request.require_stable:
            for group in groups:
                coordinator = self._coordinator.find(group.group_id, may_be_unnamed=True)
                if not isinstance(coordinator, KafkaErrorCode):
                    missing_count += 1
                    coordinator.after_pending_commits(group, on_ready)
        on_ready()

    def _fetch_offsets(
        self, group: OffsetFetchGroup, require_stable: bool
    ) -> OffsetFetchGroupResponse:
        coordinator = self._coordinator.find(group.group_id, may_be_unnamed=True)
        if isinstance(coordinator, KafkaErrorCode):
            return OffsetFetchGroupResponse(group.group_id, int(coordinator), ())
        return coordinator.fetch_offsets(group, require_stable=require_stable)

    def on_offset_delete(
        self, context: RequestContext[OffsetDeleteResponse], request: OffsetDeleteRequest
    ) -> None:
        """Delete committed offsets."""
        coordinator = self._coordinator.find(request.group_id)
        if isinstance(coordinator, KafkaErrorCode):
            context.answer(OffsetDeleteResponse(int(coordinator), ()))
            return
        image = self._control.image
        known = tuple(
            [each for each in request.partitions if image.partition(each.topic, each.partition)]
        )

        def reply(response: OffsetDeleteResponse) -> None:
            if not response.error_code:
                results = with_unknown(request.partitions, response.partitions)
                response = response._replace(partitions=results)
            context.answer(response)

        coordinator.delete_offsets(request._replace(partitions=known), reply)

    # ---- administration ------------------------------------------------------------------------

    def on_describe_groups(
        self, context: RequestContext[DescribeGroupsResponse], request: DescribeGroupsRequest
    ) -> None:
        """Describe groups with their members."""
        found = [self._describe(each) for each in request.groups]
        context.answer(DescribeGroupsResponse(tuple(found)))

    def _describe(self, group_id: str) -> DescribedGroup:
        coordinator = self._coordinator.find(group_id, may_be_unnamed=True)
        if isinstance(coordinator, KafkaErrorCode):
            return DescribedGroup(int(coordinator), None, group_id, "", "", "", ())
        return coordinator.describe_group(group_id)

    def on_describe_rebalance(
        self, context: RequestContext[DescribeRebalanceResponse], request: DescribeRebalanceRequest
    ) -> None:
        """Report the reason for the last rebalance of a group."""
        coordinator = self._coordinator.find(request.group_id, may_be_unnamed=True)
        if isinstance(coordinator, KafkaErrorCode):
            context.answer(DescribeRebalanceResponse(int(coordinator), "", -1))
            return
        group = coordinator.groups.get(request.group_id)
        last = NO_REBALANCE if group is None else group.protocol.last_rebalance
        context.answer(DescribeRebalanceResponse(0, *last))

    def on_list_groups(
        self, context: RequestContext[ListGroupsResponse], request: ListGroupsRequest
    ) -> None:
        """List the groups that this broker coordinates."""
        states = {each.lower() for each in request.states}
        types = {each.lower() for each in request.types}
        listed: list[ListedGroup] = []
        for coordinator in self._coordinator.coordinators:
            listed += [
                each
                for each in coordinator.list_groups()
                if (not states or each.state.lower() in states)
                and (not types or each.group_type in types)
            ]
        code = self._coordinator.listing_problem
        context.answer(ListGroupsResponse(int(code), tuple(listed)))

    def on_delete_groups(
        self, context: RequestContext[DeleteGroupsResponse], request: DeleteGroupsRequest
    ) -> None:
        """Delete groups, each independently. The response follows when all results are known."""
        group_ids = list(dict.fromkeys(request.groups))
        results: dict[str, int] = {}

        def finish(group_id: str, error_code: KafkaErrorCode) -> None:
            results[group_id] = int(error_code)
            if len(results) == len(group_ids):
                deleted = [DeletedGroup(each, results[each]) for each in group_ids]
                context.answer(DeleteGroupsResponse(tuple(deleted)))

        if not group_ids:
            context.answer(DeleteGroupsResponse(()))
        for group_id in group_ids:
            coordinator = self._coordinator.find(group_id, may_be_unnamed=True)
            if isinstance(coordinator, KafkaErrorCode):
                finish(group_id, coordinator)
            else:
                coordinator.delete_group(group_id, partial(finish, group_id))


def with_unknown(
    wanted: Iterable[OffsetCommitPartition | TopicPartitionName],
    results: tuple[PartitionResult, ...],
) -> tuple[PartitionResult, ...]:
    """Return a result for each wanted partition. Those without a result do not exist."""
    codes = {(each.topic, each.partition): each.error_code for each in results}
    return tuple(
        [
            PartitionResult(
                each.topic,
                each.partition,
                codes.get((each.topic, each.partition), UNKNOWN_PARTITION),
            )
            for each in wanted
        ]
    )


def _reply_while_connected[R: NamedTuple](context: RequestContext[R]) -> Callable[[R], None]:
    """Return a reply function for a request that may wait for minutes.

    When the connection ends, the function releases it. The member stays in its group, as in Kafka:
    the client may reconnect before the session expires.
    """
    answer: Callable[[R], None] | None = context.answer

    def forget() -> None:
        nonlocal answer
        answer = None

    def reply(message: R) -> None:
        if answer is not None:
            answer(message)

    context.on_gone(forget)
    return reply


def _existing(
    partitions: tuple[OffsetCommitPartition, ...], topics: Mapping[str, TopicImage]
) -> tuple[OffsetCommitPartition, ...]:
    """Return the elements whose partitions exist."""
    for name, run in groupby(partitions, itemgetter(0)):
        topic = topics.get(name)
        if topic is None or not all(map(topic.partitions.__contains__, map(itemgetter(1), run))):
            break
    else:
        return partitions
    return tuple([x for x in partitions if x[0] in topics and x[1] in topics[x[0]].partitions])
