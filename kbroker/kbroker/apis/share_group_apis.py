"""Handlers of the requests to a share group's coordinator: heartbeats, offsets, delivery state.

Source: Kafka `KafkaApis`, `GroupCoordinatorService`.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from duolog_protocol.addresses import split_address
from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker.broker_messages import (
    LATEST_TIMESTAMP,
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, Error
from duolog_runtime.disk.steps import run_now

from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.classic.members import ClientIdentity
from ..groups.pure.shares.group import ShareGroup, check_heartbeat
from ..groups.pure.shares.progress import NO_STATE
from ..metadata.metadata_image import MetadataImage
from ..network.broker_calls import BrokerCalls
from ..network.requests import Handler, RequestContext, route
from ..replication.replica_manager import ReplicaManager
from ..shares.share_states import ShareStates

_UNKNOWN: Final = int(KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
_NOT_FOUND: Final = KafkaErrorCode.GROUP_ID_NOT_FOUND
_NO_GROUP: Final = {_NOT_FOUND, KafkaErrorCode.INVALID_GROUP_ID}
_GROUP_OPERATIONS: Final = sum(1 << each for each in (3, 6, 8, 10, 11))
"""READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS."""
_Ends = dict[tuple[str, int], tuple[int, int, list[range]]]
"""The error code, the end offset and the gaps of each partition."""
"""Error code and high watermark, by partition."""


def require_share_groups(image: MetadataImage) -> None:
    """Raise BrokerError while a broker of the cluster may not know share groups."""
    if not image.brokers:
        raise BrokerError(
            "the broker is still starting: retry", KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
        )
    if image.features.share_version < 1:
        text = "share groups need the feature level share.version=1: upgrade all brokers"
        raise BrokerError(text, KafkaErrorCode.UNSUPPORTED_VERSION)


def _text_of(code: KafkaErrorCode, group_id: str) -> str:
    if code is _NOT_FOUND:
        return f"there is no share group {group_id[:100]!r}"
    return f"this broker cannot serve group {group_id[:100]!r}: {code.name}"


class ShareGroupApis:
    """Passes each request to its share group. A response waits until the group is stored."""

    def __init__(
        self,
        groups: GroupCoordinator,
        states: ShareStates,
        replicas: ReplicaManager,
        calls: BrokerCalls,
    ) -> None:
        self._groups = groups
        self._states = states
        self._replicas = replicas
        self._calls = calls
        self.handlers: dict[int, Handler] = {
            **route(share.SHARE_GROUP_HEARTBEAT, self.on_heartbeat),
            **route(share.SHARE_GROUP_DESCRIBE, self.on_describe),
            **route(share.DESCRIBE_SHARE_GROUP_OFFSETS, self.on_describe_offsets),
            **route(share.ALTER_SHARE_GROUP_OFFSETS, self.on_alter_offsets),
            **route(share.DELETE_SHARE_GROUP_OFFSETS, self.on_delete_offsets),
            **route(share.STORE_SHARE_STATE, lambda context, x: states.serve(x, context.answer)),
        }

    @property
    def _image(self) -> MetadataImage:
        return self._groups.topic.image

    def _group(self, group_id: str, *, creates: bool = False) -> ShareGroup:
        """Return a group for a request that changes it. Raises BrokerError."""
        require_share_groups(self._image)
        group = self._states.find(group_id)
        if group is _NOT_FOUND and creates:
            coordinator = self._groups.find(group_id)
            assert not isinstance(coordinator, KafkaErrorCode)
            created = coordinator.create_share_group(group_id)
            if created is None:
                raise BrokerError(f"group {group_id[:100]!r} is not a share group", _NOT_FOUND)
            return created
        if isinstance(group, KafkaErrorCode):
            raise BrokerError(_text_of(group, group_id), group)
        if group.store.error:
            raise BrokerError(_text_of(group.store.error, group_id), group.store.error)
        return group

    def _empty_group(self, group_id: str, *, creates: bool = False) -> ShareGroup:
        group = self._group(group_id, creates=creates)
        if group.members:
            text = f"share group {group_id[:100]!r} has members: stop its consumers first"
            raise BrokerError(text, KafkaErrorCode.NON_EMPTY_GROUP)
        return group

    def _answer[
        Stored: (
            share.ShareGroupHeartbeatResponse,
            share.AlterShareGroupOffsetsResponse,
            share.DeleteShareGroupOffsetsResponse,
        )
    ](self, context: RequestContext[Stored], group: ShareGroup, response: Stored) -> None:
        def on_stored(code: KafkaErrorCode) -> None:
            refusal = type(response)(int(code), _text_of(code, group.group_id)) if code else None
            context.answer(refusal or response)

        group.store.when_stored(on_stored)

    # ---- members -------------------------------------------------------------------------------

    def on_heartbeat(
        self,
        context: RequestContext[share.ShareGroupHeartbeatResponse],
        request: share.ShareGroupHeartbeatRequest,
    ) -> None:
        """Add, keep or remove a member. The first member creates the group."""
        client = ClientIdentity(context.client_id, "/" + split_address(context.peer).host)
        require_share_groups(self._image)
        check_heartbeat(request, client)
        group = self._group(request.group_id, creates=request.member_epoch == share.FIRST_EPOCH)
        self._answer(context, group, group.heartbeat(request, client))

    def on_describe(
        self,
        context: RequestContext[share.ShareGroupDescribeResponse],
        request: share.ShareGroupDescribeRequest,
    ) -> None:
        """Describe groups with their members."""
        require_share_groups(self._image)
        operations = _GROUP_OPERATIONS if request[1] else share.NO_OPERATIONS
        found: dict[str, share.DescribedShareGroup] = {}
        for group_id in dict.fromkeys(request.groups):
            group = self._states.find(group_id)
            found[group_id] = (
                share.DescribedShareGroup(int(group), _text_of(group, group_id), group_id)
                if isinstance(group, KafkaErrorCode)
                else group.describe()._replace(authorized_operations=operations)
            )
        context.answer(share.ShareGroupDescribeResponse(tuple(map(found.__getitem__, request[0]))))

    # ---- offsets -------------------------------------------------------------------------------

    async def on_describe_offsets(
        self,
        context: RequestContext[share.DescribeShareGroupOffsetsResponse],
        request: share.DescribeShareGroupOffsetsRequest,
    ) -> None:
        """Return start offsets, and the lag up to the high watermarks of the leaders."""
        require_share_groups(self._image)
        found = []
        for wanted in request.groups:
            found.append(await self._offsets_of(*wanted))
            await asyncio.sleep(0)
        context.answer(share.DescribeShareGroupOffsetsResponse(tuple(found)))

    async def _offsets_of(
        self, group_id: str, topics: Iterable[share.WantedShareTopic] | None
    ) -> share.GroupShareOffsets:
        group, known = self._states.find(group_id), self._image.topics
        if isinstance(group, KafkaErrorCode) and group not in _NO_GROUP:
            return share.GroupShareOffsets(group_id, (), int(group), _text_of(group, group_id))
        progress = None if isinstance(group, KafkaErrorCode) else group.progress
        if topics is None:
            topics = [
                share.WantedShareTopic(name, tuple(sorted(known[name].partitions)))
                for topic_id, name in (progress.names.items() if progress else ())
                if name in known and known[name].topic_id == topic_id
            ]
        states = {
            (name, number): progress.state_of(known[name].topic_id, number)
            for name, numbers in topics
            for number in numbers
            if progress and name in known
        }
        ends = await self._ends_of([key for key, x in states.items() if x is not NO_STATE])

        def offset_of(name: str, number: int) -> share.ShareOffset:
            state = states.get((name, number), NO_STATE)
            start = state.progress.start_offset
            code, end, gaps = ends.get((name, number), (0, -1, []))
            lag = -1 if code or start < 0 else state.progress.lag(end, gaps)
            return share.ShareOffset(number, start, state.leader_epoch, lag)

        found = [
            share.TopicShareOffsets(
                name,
                known[name].topic_id if name in known else "",
                tuple([offset_of(name, number) for number in numbers]),
            )
            for name, numbers in topics
        ]
        return share.GroupShareOffsets(group_id, tuple(found))

    async def _ends_of(self, keys: Iterable[tuple[str, int]]) -> _Ends:
        image, by_leader = self._image, dict[int, list[ListOffsetsPartition]]()
        for key in keys:
            state = image.partition(*key)
            wanted = ListOffsetsPartition(*key, -1, LATEST_TIMESTAMP)
            by_leader.setdefault(-1 if state is None else state.leader_id, []).append(wanted)
        ends: _Ends = {}
        for leader_id, part in by_leader.items():
            ends |= {each[:2]: (int(KafkaErrorCode.LEADER_NOT_AVAILABLE), -1, []) for each in part}
            response = ListOffsetsResponse(())
            if leader_id == self._replicas.broker_id:
                found = [run_now(self._replicas.list_offset(each)) for each in part]
                response = ListOffsetsResponse(tuple(found), self._replicas.gaps_of(found))
            elif (broker := image.brokers.get(leader_id)) is not None:
                request = ListOffsetsRequest(-1, 0, tuple(part))
                with suppress(Error):  # the lag is then unknown
                    response = await self._calls.call(broker, LIST_OFFSETS, request, None)
            ends |= {each[:2]: (each.error_code, each.offset, []) for each in response.partitions}
            for topic, number, start, end in response.gaps:
                ends[topic, number][2].append(range(start, end))
        return ends

    def on_alter_offsets(
        self,
        context: RequestContext[share.AlterShareGroupOffsetsResponse],
        request: share.AlterShareGroupOffsetsRequest,
    ) -> None:
        """Set start offsets, and forget the states of all records of these partitions."""
        group, found = self._empty_group(request.group_id, creates=True), []
        for name, starts in request.topics:
            topic, results = self._image.topics.get(name), []
            for number, start_offset in starts:
                code, text = 0, None
                if topic is None or number not in topic.partitions:
                    code, text = _UNKNOWN, f"partition {name[:249]}-{number} does not exist"
                elif not -1 <= start_offset < 1 << 62:
                    code = int(KafkaErrorCode.INVALID_REQUEST)
                    text = f"the start offset must be between -1 and 2^62, not {start_offset}"
                else:
                    group.progress.reset(topic, number, start_offset)
                results.append(share.AlteredPartition(number, code, text))
            found.append(share.AlteredTopic(name, topic.topic_id if topic else "", tuple(results)))
        self._answer(context, group, share.AlterShareGroupOffsetsResponse(0, None, tuple(found)))

    def on_delete_offsets(
        self,
        context: RequestContext[share.DeleteShareGroupOffsetsResponse],
        request: share.DeleteShareGroupOffsetsRequest,
    ) -> None:
        """Delete the progress of a group in topics."""
        group, found = self._empty_group(request.group_id), []
        for (name,) in dict.fromkeys(request.topics):
            topic = self._image.topics.get(name)
            if topic is not None and topic.topic_id in group.progress.names:
                group.progress.remove_topic(topic.topic_id)
                found.append(share.ForgottenTopic(name, topic.topic_id))
            else:
                text = f"the group has no offsets for topic {name[:249]!r}"
                found.append(share.ForgottenTopic(name, "", _UNKNOWN, text))
        self._answer(context, group, share.DeleteShareGroupOffsetsResponse(0, None, tuple(found)))
