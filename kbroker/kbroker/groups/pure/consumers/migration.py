"""Converts a group with members from the classic protocol to the consumer protocol, and back.

Source: KIP-848 (online migration).
"""

from duolog_protocol.broker import classic_subscriptions as formats
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import BrokerError, DecodeError
from duolog_protocol.tuples import NamedTuple

from ....settings.pure.group_settings import GroupSettings
from ..classic.group import ClassicGroup
from ..classic.members import Member
from ..classic.subscriptions import CONSUMER_PROTOCOL_TYPE
from ..offsets_topic_records import GroupValue, StoredMember, encode_group_key, encode_group_value
from .classic_members import encoded_assignment, with_ids
from .group import ConsumerGroup
from .member import Classic, MemberState, Profile, Progress


class Migrant(NamedTuple):
    """A classic member with its decoded subscription and assignment."""

    member: Member
    subscription: formats.Subscription
    assignment: formats.Assignment


def migrants_of(classic: ClassicGroup, settings: GroupSettings) -> list[Migrant]:
    """Decode the members of a classic group. Raises BrokerError if it cannot be converted."""

    def refusal(reason: str) -> BrokerError:
        text = (
            f"cannot convert the classic group {classic.group_id[:200]!r} to the consumer "
            f"protocol, because it {reason}: stop its members first"
        )
        return BrokerError(text, Code.GROUP_ID_NOT_FOUND)

    if settings.group_consumer_migration_policy.lower() not in {"bidirectional", "upgrade"}:
        raise refusal("has members, and group.consumer.migration.policy does not allow upgrades")
    if classic.protocol_type != CONSUMER_PROTOCOL_TYPE:
        raise refusal(f"has the protocol type {classic.protocol_type!r} instead of 'consumer'")
    if len(classic.members) >= settings.group_consumer_max_size:
        raise refusal("has reached group.consumer.max.size")

    try:
        migrants = [
            Migrant(
                member,
                formats.decode_subscription(member.protocols[0].metadata),
                formats.decode_assignment(member.assignment),
            )
            for member in classic.members.by_id.values()
        ]
    except DecodeError as error:
        raise refusal(f"has an invalid subscription or assignment ({error})") from error

    # The broker's assignors could not reproduce such data.
    if any(migrant.assignment.user_data for migrant in migrants):
        raise refusal("uses an assignor that stores custom data in its assignments")
    return migrants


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
            regex="",
            rebalance_timeout_ms=old.rebalance_timeout_ms,
            classic=Classic(old.session_timeout_ms, old.protocols),
        )
        group.set_profile(member, profile)

        partitions = with_ids(group, assignment.partitions)
        assigned = {partition: epoch for partition in partitions if partition not in group.owners}
        group.set_target(member, frozenset(assigned))
        group.set_progress(member, Progress(epoch, epoch, MemberState.STABLE, assigned, {}))
        group.touch(member)

    # During a rebalance, a cooperative member still reads partitions that its assignment lacks.
    # Nobody else may get them until it has given them up.
    for old, subscription, _ in migrants:
        owned = with_ids(group, subscription.owned)
        revoking = {partition: epoch for partition in owned if partition not in group.owners}
        if revoking:
            member = group.members[old.member_id]
            progress = member.progress._replace(state=MemberState.UNREVOKED, revoking=revoking)
            group.set_progress(member, progress)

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


def downgrade(group: ConsumerGroup, classic: ClassicGroup) -> None:
    """Fill a new classic group and store it. The assignment epoch becomes its generation."""
    context = group.context
    counts = group.classic_protocols
    common_protocol = next(name for name in counts if counts[name] == group.classic_count)

    stored = []
    protocols = {}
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
                    protocol.metadata
                    for protocol in profile.classic.protocols
                    if protocol.name == common_protocol
                ),
                assignment=encoded_assignment(group, member),
            )
        )

    # A classic record can't say that a rebalance is due, so a placeholder member forces one: it
    # is evicted below, and after a failover its session expires.
    absent = [] if group.state == "Stable" else [f"absent-{context.new_uuid()}"]
    stored += [
        stored[0]._replace(member_id=member_id, group_instance_id=None, assignment=b"")
        for member_id in absent
    ]

    value = GroupValue(
        protocol_type=CONSUMER_PROTOCOL_TYPE,
        generation_id=group.assignment_epoch,
        protocol_name=common_protocol,
        leader=stored[0].member_id,
        state_timestamp_ms=context.clock.wall_ms(),
        members=tuple(stored),
    )
    group.store.add([(encode_group_key(group.group_id), encode_group_value(value))])
    classic.apply(value)

    # The record holds only the common protocol, but the next rebalance may choose another.
    for member_id, supported in protocols.items():
        classic.members.set_protocols(classic.members.by_id[member_id], supported)
    classic.start()
    classic.evict(absent, "the group returns to the classic protocol")
