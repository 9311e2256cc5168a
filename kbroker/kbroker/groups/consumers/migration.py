"""Converts a group with members from the classic protocol to the consumer protocol, and back.

Source: KIP-848 (online migration).
"""

from __future__ import annotations

from duolog_protocol.broker import classic_subscriptions as formats
from duolog_protocol.broker.group_messages import LeaveGroupRequest, LeavingMember
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import BrokerError, DecodeError
from duolog_protocol.tuples import NamedTuple

from ..classic.members import Member
from ..classic.membership import Membership
from ..classic.subscriptions import CONSUMER_PROTOCOL_TYPE
from ..offsets_topic_records import GroupValue, StoredMember, encode_group_key, encode_group_value
from ..settings import GroupSettings
from .classic_members import encoded_assignment, with_ids
from .group import ConsumerGroup
from .member import Classic, MemberState, Profile, Progress


class Migrant(NamedTuple):
    """A classic member with its decoded subscription and assignment."""

    member: Member
    subscription: formats.Subscription
    assignment: formats.Assignment


def migrants_of(classic: Membership, settings: GroupSettings) -> list[Migrant]:
    """Decode the members of a classic group. Raises BrokerError if it cannot be converted."""

    def refusal(reason: str) -> BrokerError:
        text = f"the classic group {classic.group_id[:200]!r} {reason}: stop its members first"
        return BrokerError(text, Code.GROUP_ID_NOT_FOUND)

    if settings.group_consumer_migration_policy.lower() not in {"bidirectional", "upgrade"}:
        raise refusal("has members, and group.consumer.migration.policy allows no upgrade")
    if classic.protocol_type != CONSUMER_PROTOCOL_TYPE:
        raise refusal("is not a group of consumers")
    if len(classic.members) >= settings.group_consumer_max_size:
        raise refusal("has reached group.consumer.max.size")
    try:
        found = [
            Migrant(
                each,
                formats.decode_subscription(each.protocols[0].metadata),
                formats.decode_assignment(each.assignment),
            )
            for each in classic.members.by_id.values()
        ]
    except DecodeError as error:
        raise refusal(f"has an invalid subscription or assignment ({error})") from error
    if any(each.assignment.user_data for each in found):
        raise refusal("uses an assignor with its own data in the assignments")
    return found


def upgrade(group: ConsumerGroup, migrants: list[Migrant], generation_id: int) -> None:
    """Fill an empty consumer group. Each member keeps its partitions and its generation."""
    epoch = max(generation_id, 1)
    for old, subscription, assignment in migrants:
        member = group.add(old.member_id)
        profile = Profile(
            old.group_instance_id,
            subscription.rack_id or None,
            *old.client,
            frozenset(subscription.topics),
            "",
            old.rebalance_timeout_ms,
            classic=Classic(old.session_timeout_ms, old.protocols),
        )
        group.set_profile(member, profile)
        assigned = {
            x: epoch for x in with_ids(group, assignment.partitions) if x not in group.owners
        }
        group.set_target(member, frozenset(assigned))
        group.set_progress(member, Progress(epoch, epoch, MemberState.STABLE, assigned, {}))
        group.touch(member)
    for old, subscription, _ in migrants:
        # In a rebalance, a cooperative member reads partitions that its assignment lacks.
        owned = with_ids(group, subscription.owned)
        if revoking := {each: epoch for each in owned if each not in group.owners}:
            member = group.members[old.member_id]
            now = member.progress._replace(state=MemberState.UNREVOKED, revoking=revoking)
            group.set_progress(member, now)
    group.set_epoch(epoch)
    group.set_assignment_epoch(epoch)


def can_downgrade(group: ConsumerGroup) -> bool:
    """Return whether all members use the classic protocol, and the settings allow the change."""
    settings = group.context.settings
    return (
        0 < group.classic_count == len(group.members) <= settings.group_max_size
        and settings.group_consumer_migration_policy.lower() in {"bidirectional", "downgrade"}
        and group.classic_count in group.classic_protocols.values()
    )


def downgrade(group: ConsumerGroup, classic: Membership) -> None:
    """Fill an unused classic group, and store it. Its generation is the last epoch of members."""
    counts, context = group.classic_protocols, group.context
    name = next(each for each in counts if counts[each] == group.classic_count)
    stored, protocols = [], {}
    for member in group.members.values():
        profile = member.profile
        assert profile.classic is not None
        protocols[member.member_id] = profile.classic.protocols
        stored.append(
            StoredMember(
                member.member_id,
                group_instance_id=profile.instance_id,
                client_id=profile.client_id,
                client_host=profile.client_host,
                rebalance_timeout_ms=profile.rebalance_timeout_ms,
                session_timeout_ms=profile.classic.session_timeout_ms,
                subscription=next(
                    each.metadata for each in profile.classic.protocols if each.name == name
                ),
                assignment=encoded_assignment(group, member),
            )
        )
    # A record cannot describe a rebalance. A member that does not exist stands for it: it leaves
    # now, and after a failover its session expires.
    absent = [] if group.state == "Stable" else [f"absent-{context.new_uuid()}"]
    stored += [
        stored[0]._replace(member_id=each, group_instance_id=None, assignment=b"")
        for each in absent
    ]
    value = GroupValue(
        protocol_type=CONSUMER_PROTOCOL_TYPE,
        generation_id=group.assignment_epoch,
        protocol_name=name,
        leader=stored[0].member_id,
        state_timestamp_ms=context.clock.wall_ms(),
        members=tuple(stored),
    )
    group.store.add([(encode_group_key(group.group_id), encode_group_value(value))])
    classic.apply(value)
    for member_id, supported in protocols.items():
        classic.members.set_protocols(classic.members.by_id[member_id], supported)
    classic.start_sessions()
    for each in absent:
        leaving = LeavingMember(each, None, "the group returns to the classic protocol")
        classic.leave(LeaveGroupRequest(group.group_id, (leaving,)))
