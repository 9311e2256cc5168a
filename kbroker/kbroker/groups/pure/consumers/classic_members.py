"""Serves members that still use JoinGroup and SyncGroup in a group with the protocol of KIP-848.

Such a member gets its member epoch as its generation. When the member can take a step towards its
target assignment, by giving up or receiving partitions, the response to its Heartbeat asks it to
join again. The coordinator changes the member's assignment during that JoinGroup, and returns the
partitions in SyncGroup. The broker assigns them, so no member is the group's leader.

Source: KIP-848 (online migration).
"""

from collections.abc import Iterable
from typing import Final

from duolog_protocol.broker import classic_subscriptions as consumer_protocol
from duolog_protocol.broker import group_messages as messages
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import BrokerError, DecodeError
from duolog_protocol.types import TopicPartition

from ..classic.errors import join_error, sync_error
from ..classic.members import ClientIdentity, JoinReply, SyncReply
from ..classic.subscriptions import CONSUMER_PROTOCOL_TYPE
from .group import ConsumerGroup
from .heartbeats import MAX_SUBSCRIPTION_BYTES, admit, check_room, find_member
from .member import Classic, Consumer, MemberState, Partition, Profile
from .topics import names_by_id

_INCONSISTENT: Final = Code.INCONSISTENT_GROUP_PROTOCOL


class ClassicMembers:
    """Implements `ClassicRequests` for a consumer group."""

    def __init__(self, group: ConsumerGroup) -> None:
        self._group = group

    def join(
        self, request: messages.JoinGroupRequest, client: ClientIdentity, reply: JoinReply
    ) -> None:
        """Add a member, or move it towards its target. No other member takes part."""
        group = self._group
        instance_id = request.group_instance_id
        member_id = request.member_id or group.context.new_uuid()

        try:
            check_room(group, member_id, instance_id)
            self._check_protocols(request)
            if not request.member_id and instance_id is None and request.is_member_id_required:
                reply(join_error(Code.MEMBER_ID_REQUIRED, member_id))
                return
            subscription = self._subscription(request)

            # A static member that comes without a member id has restarted, and replaces its
            # previous process.
            if request.member_id and instance_id is not None:
                member = find_member(group, member_id, instance_id)
            else:
                member = admit(group, member_id, instance_id, may_replace=True)
        except BrokerError as error:
            reply(join_error(Code(error.code)))
            return

        # From here on, the request acts like a heartbeat of the consumer protocol.
        timeout_ms = request.rebalance_timeout_ms
        if timeout_ms < 0:  # version 0 of JoinGroup lacks this field
            timeout_ms = request.session_timeout_ms
        profile = Profile(
            instance_id or member.profile.instance_id,
            subscription.rack_id or None,
            client.client_id,
            client.host,
            frozenset(subscription.topics),
            regex="",
            rebalance_timeout_ms=timeout_ms,
            classic=Classic(request.session_timeout_ms, request.protocols),
        )
        group.update(member, profile, set(with_ids(group, subscription.owned)))

        # The member must now send SyncGroup in time. The response names no leader, so that no
        # client computes an assignment.
        group.context.timers.arm(member.rebalance_timer, profile.rebalance_timeout_ms)
        joined = messages.JoinGroupResponse(
            error_code=0,
            generation_id=member.progress.epoch,
            protocol_type=CONSUMER_PROTOCOL_TYPE,
            protocol_name=request.protocols[0].name,
            leader="",
            skip_assignment=False,
            member_id=member_id,
            members=(),
        )

        if instance_id is not None:
            group.on_removed()  # it may have replaced the last member with the consumer protocol
        group.store.when_stored(lambda code: reply(join_error(code, member_id) if code else joined))

    def _check_protocols(self, request: messages.JoinGroupRequest) -> None:
        group = self._group
        counts = group.classic_protocols
        protocols = request.protocols
        is_allowed = group.context.settings.group_consumer_migration_policy.lower() != "disabled"
        is_consumer = request.protocol_type == CONSUMER_PROTOCOL_TYPE
        has_common = any(counts[protocol.name] == group.classic_count for protocol in protocols)
        fits = sum([len(protocol.metadata) for protocol in protocols]) <= MAX_SUBSCRIPTION_BYTES
        if not (is_allowed and is_consumer and has_common and fits):
            raise BrokerError("the group does not support the member's protocols", _INCONSISTENT)

    def _subscription(self, request: messages.JoinGroupRequest) -> consumer_protocol.Subscription:
        try:
            return consumer_protocol.decode_subscription(request.protocols[0].metadata)
        except DecodeError as error:
            raise BrokerError(str(error), _INCONSISTENT) from error

    def _find(self, request: messages.SyncGroupRequest | messages.HeartbeatRequest) -> Consumer:
        member = find_member(self._group, request.member_id, request.group_instance_id)
        if member.profile.classic is None:
            raise BrokerError(
                "the member uses the consumer protocol, so it cannot send classic protocol "
                "requests",
                Code.UNKNOWN_MEMBER_ID,
            )
        if member.progress.epoch != request.generation_id:
            raise BrokerError("the member epoch does not match", Code.ILLEGAL_GENERATION)
        return member

    def sync(self, request: messages.SyncGroupRequest, reply: SyncReply) -> None:
        """Reply with the partitions that the member may read."""
        group = self._group
        try:
            member = self._find(request)
        except BrokerError as error:
            reply(sync_error(Code(error.code)))
            return

        assert member.profile.classic is not None
        name = member.profile.classic.protocols[0].name
        progress = member.progress
        protocol = request.protocol_type, request.protocol_name
        if protocol[0] not in (None, CONSUMER_PROTOCOL_TYPE) or protocol[1] not in (None, name):
            reply(sync_error(_INCONSISTENT))
        elif (
            progress.epoch < group.assignment_epoch and progress.state is not MemberState.UNREVOKED
        ):
            # The target has changed since the member joined. Only a member that still has
            # partitions to give up may continue with its old epoch.
            group.await_rebalance(member)
            reply(sync_error(Code.REBALANCE_IN_PROGRESS))
        else:
            group.context.timers.cancel(member.rebalance_timer)
            group.touch(member)
            synced = messages.SyncGroupResponse(0, *protocol, encoded_assignment(group, member))
            group.store.when_stored(lambda code: reply(sync_error(code) if code else synced))

    def heartbeat(self, request: messages.HeartbeatRequest) -> Code:
        """Extend the session of a member, and ask it to join again if it can take a step."""
        group = self._group
        try:
            member = self._find(request)
        except BrokerError as error:
            return Code(error.code)

        group.touch(member)
        if group.classic_count == len(group.members) and not group.store.error:
            group.refresh()  # otherwise the heartbeats of the other members do this

        # Rejoining is pointless while the member is waiting for partitions that others still own.
        progress = member.progress
        is_waiting = progress.state is MemberState.UNRELEASED and any(
            group.owners.get(partition, member) is not member for partition in member.target
        )
        if progress.epoch == group.assignment_epoch and (
            progress.state is MemberState.STABLE or is_waiting
        ):
            return Code.NONE
        group.await_rebalance(member)
        return Code.REBALANCE_IN_PROGRESS

    def leave(self, request: messages.LeaveGroupRequest) -> messages.LeaveGroupResponse:
        """Remove members. An administrator can also remove those with the consumer protocol."""
        group = self._group
        left = []
        leaving: dict[Consumer, None] = {}
        for member_id, instance_id, _ in request.members:
            # An administrator may identify a static member by its instance id alone.
            static = group.static.get(instance_id or "")
            try:
                known_id = member_id or (static.member_id if static else "")
                leaving[find_member(group, known_id, instance_id)] = None
                left.append(messages.LeftMember(member_id, instance_id, 0))
            except BrokerError as error:
                left.append(messages.LeftMember(member_id, instance_id, int(error.code)))

        if leaving:
            group.remove(list(leaving), "it left")
        return messages.LeaveGroupResponse(0, tuple(left))


def with_ids(group: ConsumerGroup, partitions: Iterable[TopicPartition]) -> list[Partition]:
    """Return the partitions of existing topics, with ids in place of names."""
    topics = group.context.image().topics
    return [(topics[name].topic_id, number) for name, number in partitions if name in topics]


def encoded_assignment(group: ConsumerGroup, member: Consumer) -> bytes:
    """Encode the partitions of a classic member, in the version of its subscription."""
    assert member.profile.classic is not None
    names = names_by_id(group.context.image().topics)
    partitions = [
        TopicPartition(names[topic_id], number)
        for topic_id, number in member.progress.assigned
        if topic_id in names
    ]
    encoded = consumer_protocol.encode_assignment(consumer_protocol.Assignment(tuple(partitions)))

    # The first two bytes of both messages are their version.
    return min(member.profile.classic.protocols[0].metadata[:2], encoded[:2]) + encoded[2:]
