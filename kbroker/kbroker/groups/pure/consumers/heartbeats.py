"""Handles ConsumerGroupHeartbeat and ConsumerGroupDescribe.

Source: KIP-848.
"""

from collections.abc import Iterable
from typing import Final

from duolog_protocol.broker import consumer_group_messages as messages
from duolog_protocol.broker.consumer_group_messages import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from duolog_protocol.broker.fields import MAX_STRING_BYTES
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import BrokerError

from ....coordinator.pure.patterns import Pattern
from ....metadata.metadata_image import MetadataImage
from ....settings.pure.group_settings import GroupSettings
from ..classic.members import ClientIdentity
from .group import ConsumerGroup
from .member import Consumer, MemberState, Partition, Profile, by_topic
from .topics import names_by_id

MAX_SUBSCRIPTION_BYTES: Final = 256 * 1024
MIN_INTERVAL_MS: Final = 50
"""Heartbeat interval of a member that has just begun to wait for partitions."""
DEFAULT_INTERVAL_MS: Final = 1_000
KAFKA_INTERVAL_MS: Final = 5_000
"""Kafka's default. It replaces only `DEFAULT_INTERVAL_MS`, because a configured interval holds."""
SLOW_COMMIT_MS: Final = 100
"""Once a heartbeat has waited this long behind commits, the next one may wait much longer."""


def check_feature(image: MetadataImage) -> None:
    """Raise BrokerError unless the cluster has the feature level of the consumer protocol."""
    if not image.features.group_version:
        raise BrokerError(
            "the consumer protocol needs the feature group.version 1: upgrade all brokers, "
            "or use group.protocol=classic",
            Code.UNSUPPORTED_VERSION,
        )


def check_request(request: ConsumerGroupHeartbeatRequest, settings: GroupSettings) -> None:
    """Raise BrokerError if a heartbeat is invalid, whatever the state of its group."""
    if (problem := _request_problem(request)) is not None:
        raise BrokerError(problem, Code.INVALID_REQUEST)
    if (assignor := request.server_assignor) not in (None, *settings.consumer_assignors):
        text = f"the assignor {str(assignor)[:200]!r} is not supported: use one of "
        raise BrokerError(text + ", ".join(settings.consumer_assignors), Code.UNSUPPORTED_ASSIGNOR)
    if request.member_epoch == JOIN_EPOCH and request.subscribed_topic_regex:
        Pattern(request.subscribed_topic_regex)


def _request_problem(request: ConsumerGroupHeartbeatRequest) -> str | None:
    epoch = request.member_epoch
    names = request.subscribed_topic_names
    may_be_unnamed = (epoch == JOIN_EPOCH and not request.member_id) or epoch == STATIC_LEAVE_EPOCH
    for field in ("member_id", "group_id", "instance_id", "rack_id")[may_be_unnamed:]:
        text = getattr(request, field)
        if text is not None and not (text.strip() and len(text.encode()) <= MAX_STRING_BYTES):
            return f"{field} must be 1 to {MAX_STRING_BYTES} bytes long, but is {text[:50]!r}"

    if not STATIC_LEAVE_EPOCH <= epoch < 2**31:
        return f"member_epoch must be at least {STATIC_LEAVE_EPOCH}, not {epoch}"
    if epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        return f"member_epoch {epoch} needs an instance_id"
    min_timeout_ms = 0 if epoch == JOIN_EPOCH else -1  # -1 means unchanged
    if not min_timeout_ms <= request.rebalance_timeout_ms < 2**31:
        return f"rebalance_timeout_ms must be at least 0, not {request.rebalance_timeout_ms}"

    if epoch == JOIN_EPOCH and (request.topic_partitions is None or request.topic_partitions):
        return "a joining member must send an empty list of partitions"
    if epoch == JOIN_EPOCH and names is None and request.subscribed_topic_regex is None:
        return "a joining member must send topic names or a regular expression"
    if names and sum(map(len, names)) + len(names) > MAX_SUBSCRIPTION_BYTES:
        return f"the topic names exceed {MAX_SUBSCRIPTION_BYTES} characters: use fewer topics"
    return None


def heartbeat(
    group: ConsumerGroup,
    request: ConsumerGroupHeartbeatRequest,
    client: ClientIdentity,
    commit_wait_ms: int = 0,
) -> ConsumerGroupHeartbeatResponse:
    """Apply a valid heartbeat. Raises BrokerError, and then changes nothing.

    `commit_wait_ms` is the time for which the heartbeat has waited behind offset commits.
    """
    epoch = request.member_epoch
    member_id = request.member_id
    if epoch < JOIN_EPOCH:
        _leave(group, find_member(group, member_id, request.instance_id), epoch)
        return ConsumerGroupHeartbeatResponse(0, None, member_id, epoch)

    check_room(group, member_id, request.instance_id)
    owned = None
    if request.topic_partitions is not None:
        owned = {
            (topic, number) for topic, numbers in request.topic_partitions for number in numbers
        }

    if epoch == JOIN_EPOCH:
        member_id = member_id or group.context.new_uuid()
        member = admit(group, member_id, request.instance_id, may_replace=False)
    else:
        member = find_member(group, member_id, request.instance_id)
        _check_epoch(member, epoch, owned)
        if (regex := request.subscribed_topic_regex) and regex != member.profile.regex:
            Pattern(regex)  # raises if the expression is invalid

    before = member.progress.assigned
    profile = _updated(member.profile, request, client)
    group.update(member, profile, owned, getattr(request, "may_describe", None))

    # Send the assignment only if it changed, or if the request has every field. A client sends
    # such a request when it joins, and whenever it may have missed a response.
    is_full = (
        request.rebalance_timeout_ms != -1
        and owned is not None
        and (request.subscribed_topic_names, request.subscribed_topic_regex) != (None, None)
    )
    assigned = member.progress.assigned
    assignment = None
    if is_full or (assigned is not before and assigned.keys() != before.keys()):
        topics = [
            messages.TopicPartitions(topic_id, tuple(numbers))
            for topic_id, numbers in by_topic(assigned).items()
        ]
        assignment = messages.MemberAssignment(tuple(topics))

    if owned is not None:
        member.is_taking = not assigned.keys() <= owned
    elif assigned is not before and not assigned.keys() <= before.keys():
        member.is_taking = True
    interval_ms = _interval_ms(group, member, commit_wait_ms)
    return ConsumerGroupHeartbeatResponse(
        0, None, member_id, member.progress.epoch, interval_ms, assignment
    )


def check_room(group: ConsumerGroup, member_id: str, instance_id: str | None) -> None:
    """Raise BrokerError if a new member does not fit into the group."""
    limit = group.context.settings.group_consumer_max_size
    is_new = member_id not in group.members and instance_id not in group.static
    if is_new and len(group.members) >= limit:
        text = (
            f"the group is full ({limit} members): stop a member, or increase "
            "group.consumer.max.size"
        )
        raise BrokerError(text, Code.GROUP_MAX_SIZE_REACHED)


def admit(
    group: ConsumerGroup, member_id: str, instance_id: str | None, *, may_replace: bool
) -> Consumer:
    """Return the member for a join. With `may_replace`, a running static member is fenced."""
    known = group.members.get(member_id)
    static = None if instance_id is None else group.static.get(instance_id)
    if static is None or static is known:
        return known or group.add(member_id)

    # Another member holds this instance id. A classic one never announces that it has stopped, so
    # it can always be replaced.
    is_running = static.progress.epoch != STATIC_LEAVE_EPOCH and static.profile.classic is None
    if known is not None or (is_running and not may_replace):
        raise BrokerError(
            f"cannot join the group, because member {static.member_id[:200]} still has the "
            f"instance id {str(instance_id)[:200]!r}: stop that member, or wait until its session "
            "expires",
            Code.UNRELEASED_INSTANCE_ID,
        )
    group.rename(static, member_id)
    return static


def find_member(group: ConsumerGroup, member_id: str, instance_id: str | None) -> Consumer:
    """Return the member of a request. Raises BrokerError."""
    member = group.members.get(member_id) if instance_id is None else group.static.get(instance_id)
    if member is None:
        group.history.on_returned(member_id, ("removed",))
        name = (instance_id or member_id)[:200]
        raise BrokerError(
            f"{name!r} is not a member of the group, and must rejoin", Code.UNKNOWN_MEMBER_ID
        )
    if member.member_id != member_id:
        text = (
            f"this member was fenced, because member {member.member_id[:200]} has taken over the "
            f"instance id {str(instance_id)[:200]!r}"
        )
        raise BrokerError(text, Code.FENCED_INSTANCE_ID)
    return member


def _check_epoch(member: Consumer, epoch: int, owned: set[Partition] | None) -> None:
    """Accept the previous epoch too: the response with the current one may have been lost."""
    progress = member.progress
    if epoch == progress.epoch:
        return

    is_behind = epoch == progress.previous_epoch and epoch < progress.epoch
    owns_only_assigned = owned is not None and owned <= progress.assigned.keys()
    if not (is_behind and owns_only_assigned):
        raise BrokerError(
            f"member epoch {epoch} does not match the current epoch {progress.epoch}: the member "
            "must give up its partitions and rejoin",
            Code.FENCED_MEMBER_EPOCH,
        )


def _updated(
    old: Profile, request: ConsumerGroupHeartbeatRequest, client: ClientIdentity
) -> Profile:
    """Return the profile after a heartbeat, which omits the fields that have not changed."""
    names = request.subscribed_topic_names
    regex = request.subscribed_topic_regex
    timeout_ms = request.rebalance_timeout_ms
    return Profile(
        request.instance_id or old.instance_id,
        request.rack_id or old.rack_id,
        *client,
        old.topic_names if names is None else frozenset(names),
        old.regex if regex is None else regex,
        old.rebalance_timeout_ms if timeout_ms == -1 else timeout_ms,
        request.server_assignor or old.assignor,
    )


def _leave(group: ConsumerGroup, member: Consumer, epoch: int) -> None:
    if epoch == LEAVE_EPOCH:
        group.remove([member], "it left")
        return

    # A static member keeps its partitions for its next process, until its session expires.
    progress = member.progress
    group.context.timers.cancel(member.rebalance_timer)
    assigned = dict.fromkeys(progress.assigned, 0)
    group.set_progress(member, progress._replace(epoch=epoch, assigned=assigned, revoking={}))


def _interval_ms(group: ConsumerGroup, member: Consumer, commit_wait_ms: int) -> int:
    """Return the time until the member's next heartbeat."""
    default_ms = group.context.settings.group_consumer_heartbeat_interval_ms
    group_ms = group.setting("consumer.heartbeat.interval.ms", 0)
    interval_ms = group_ms or default_ms

    # librdkafka needs more time in two cases. It never confirms the revocation of partitions that
    # it has not taken yet. And if a heartbeat gets no response within one interval, it closes the
    # connection, which fails all open commits.
    needs_time = member.is_taking or commit_wait_ms >= SLOW_COMMIT_MS
    if needs_time and not group_ms and default_ms == DEFAULT_INTERVAL_MS:
        return max(interval_ms, min(KAFKA_INTERVAL_MS, group.session_timeout_ms // 3))

    is_computing = group.epoch > group.assignment_epoch or group.topics.steps.is_running
    if member.progress.state is not MemberState.UNRELEASED and not is_computing:
        member.waiting_since_ms = None
        return interval_ms

    # A member that is waiting for partitions asks sooner: after an eighth of its wait so far.
    now_ms = group.context.clock.now_ms()
    if member.waiting_since_ms is None:
        member.waiting_since_ms = now_ms
    return min(max((now_ms - member.waiting_since_ms) // 8, MIN_INTERVAL_MS), interval_ms)


# ---- administration ----------------------------------------------------------------------------


def describe(group: ConsumerGroup) -> messages.DescribedConsumerGroup:
    """Describe a group. The assignment of a member includes the partitions that it gives up."""
    names = names_by_id(group.context.image().topics)

    def named(partitions: Iterable[Partition]) -> messages.DescribedAssignment:
        topics = [
            messages.NamedPartitions(topic_id, names[topic_id], tuple(numbers))
            for topic_id, numbers in by_topic(partitions).items()
            if topic_id in names
        ]
        return messages.DescribedAssignment(tuple(topics))

    members = [
        messages.DescribedConsumer(
            member.member_id,
            member.profile.instance_id,
            member.profile.rack_id,
            member_epoch=member.progress.epoch,
            client_id=member.profile.client_id,
            client_host=member.profile.client_host,
            subscribed_topic_names=tuple(sorted(member.profile.topic_names)),
            subscribed_topic_regex=member.profile.regex,
            assignment=named([*member.progress.assigned, *member.progress.revoking]),
            target_assignment=named(member.target),
            member_type=int(member.profile.classic is None),
        )
        for member in group.members.values()
    ]
    return messages.DescribedConsumerGroup(
        error_code=0,
        error_message=None,
        group_id=group.group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.assignment_epoch,
        assignor_name=group.assignor,
        members=tuple(members),
    )
