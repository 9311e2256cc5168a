"""The members of a share group, and the partitions that are assigned to them.

Several members may read the same partition, so no member waits for another to give one up. Each
heartbeat returns the assignment that is computed from the current members and topics.
`__consumer_offsets` stores members and subscriptions, but no assignments.

Source: KIP-932, Kafka `GroupMetadataManager.shareGroupHeartbeat`.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final
from zlib import crc32

from duolog_protocol.broker.fields import MAX_STRING_BYTES
from duolog_protocol.broker.group_messages import OffsetCommitPartition, OffsetCommitRequest
from duolog_protocol.broker.share_messages import (
    FINAL_EPOCH,
    FIRST_EPOCH,
    AssignedTopic,
    DescribedShareAssignment,
    DescribedShareGroup,
    DescribedShareMember,
    DescribedShareTopic,
    ShareAssignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError

from ....coordinator.pure.timers import Timer
from ....settings.pure.share_settings import ShareSettings
from ..classic.members import ClientIdentity
from ..context import GroupContext
from ..group_store import GroupStore
from ..offsets_topic_records import KindKey
from ..protocol import GroupProtocol
from .progress import GroupProgress
from .records import (
    GROUP_KEY,
    MEMBER_KEY,
    StoredShareMember,
    decode_subscriber,
    encode_epoch,
    encode_subscriber,
    reader_of,
)

MAX_MEMBER_ID_LENGTH: Final = 36
MAX_SUBSCRIPTION_BYTES: Final = 256 * 1024
MAX_EPOCH: Final = 2**31 - 1
_UNSUBSCRIBED: Final = StoredShareMember("", "", rack_id=None, topics=())


def partitions_of(rank: int, members_count: int, partitions_count: int) -> tuple[int, ...]:
    """Return the partitions of one subscriber. It shares them only if they are fewer."""
    return tuple(range(rank % partitions_count, partitions_count, members_count))


def check_heartbeat(request: ShareGroupHeartbeatRequest, client: ClientIdentity) -> None:
    """Raise InvalidRequestError for a heartbeat that no group can accept."""
    group_id, member_id, epoch, rack_id, topics = request
    check_member(group_id, member_id)
    if rack_id is not None and not rack_id.strip():
        raise InvalidRequestError("the rack id is empty: specify a name, or null")
    if epoch < FINAL_EPOCH:
        raise InvalidRequestError(f"the member epoch must be at least -1, not {epoch}")
    if epoch == FIRST_EPOCH and not topics:
        raise InvalidRequestError("the first heartbeat must name the subscribed topics")

    names = (client.client_id, rack_id or "", *(topics or ()))
    sizes = [len(name.encode()) for name in names]
    if max(sizes) > MAX_STRING_BYTES or sum(sizes) + 2 * len(sizes) > MAX_SUBSCRIPTION_BYTES:
        raise InvalidRequestError(
            f"the names in the heartbeat total {sum(sizes)} bytes; the limits are "
            f"{MAX_STRING_BYTES} per name and {MAX_SUBSCRIPTION_BYTES} in total"
        )


def check_member(group_id: str, member_id: str) -> None:
    """Raise InvalidRequestError unless a share group and its member can have these ids."""
    if not group_id.strip() or len(group_id.encode()) > MAX_STRING_BYTES:
        raise InvalidRequestError(f"the group id must be 1 to {MAX_STRING_BYTES} bytes long")
    if not member_id.strip() or len(member_id) > MAX_MEMBER_ID_LENGTH:
        raise InvalidRequestError(
            f"the member id {member_id[:50]!r} must be 1 to {MAX_MEMBER_ID_LENGTH} characters long"
        )


class ShareMember:
    """One member, with the result of its last heartbeat."""

    __slots__ = ("assignment", "epoch", "previous_epoch", "seen_topics", "subscriber", "timer")

    def __init__(self, timer: Timer) -> None:
        self.timer = timer
        self.subscriber = _UNSUBSCRIBED
        self.epoch = FIRST_EPOCH
        self.previous_epoch = FIRST_EPOCH
        self.assignment: tuple[DescribedShareTopic, ...] = ()
        self.seen_topics: object = None
        """The topics of the image from which `assignment` was computed; None after a replay."""


class ShareGroup(GroupProtocol):
    """One share group. `GroupProtocol` documents the shared methods."""

    group_type = "share"
    members: dict[str, ShareMember]

    def __init__(self, group_id: str, context: GroupContext, store: GroupStore) -> None:
        super().__init__(group_id, context)
        self.store = store
        self.epoch = 0
        self.members = {}
        self.progress = GroupProgress(group_id, store, context.new_uuid, context.log)
        self._subscribers: dict[str, list[str]] = {}
        """The sorted member ids, by topic."""
        self._context = context

    @property
    def state(self) -> str:
        return "Stable" if self.members else "Empty"

    @property
    def can_expire(self) -> bool:
        """Never, because the group's own records hold its progress."""
        return False

    def client_ids(self) -> dict[str, str]:
        members = self.members.items()
        return {member_id: member.subscriber.client_id for member_id, member in members}

    def subscribed_topics(self) -> frozenset[str]:
        return frozenset(self._subscribers)

    # ---- A share group has neither classic members nor committed offsets. ----------------------

    def check_join(self, member_id: str) -> KafkaErrorCode:
        return KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL

    def check_commit(
        self,
        request: OffsetCommitRequest,
        partitions: Sequence[OffsetCommitPartition],
        is_transactional: bool,
    ) -> KafkaErrorCode:
        return KafkaErrorCode.GROUP_ID_NOT_FOUND

    def check_offset_deletion(self) -> KafkaErrorCode:
        return KafkaErrorCode.GROUP_ID_NOT_FOUND

    def offset_expiry(self) -> None:
        return None

    # ---- lifecycle -----------------------------------------------------------------------------

    def restore(self, key: KindKey, value: bytes) -> None:
        """Replay one record; they come in any order. Raises UnreadableRecordError."""
        reader = reader_of(value)
        if key.version == GROUP_KEY:
            self.epoch = reader.i32()
        elif key.version == MEMBER_KEY:
            self._subscribe(key.name or "", decode_subscriber(reader))
        else:
            self.progress.restore(key.version, key.name or "", reader)

    def start(self) -> None:
        self.progress.start(self._context.image())
        for member_id, member in self.members.items():
            member.epoch = self.epoch
            member.assignment = self._assignment_of(member_id)
            self._extend_session(member)

    def clean_up(self) -> None:
        self.progress.clean_up(self._context.image())

    def abandon(self, code: KafkaErrorCode) -> None:
        for member in self.members.values():
            self._context.timers.discard(member.timer)

    def stored_keys(self) -> Iterator[bytes]:
        yield from self.progress.stored_keys()
        yield from map(self._member_key, self.members)
        yield KindKey(GROUP_KEY, self.group_id).encode()

    # ---- members -------------------------------------------------------------------------------

    def heartbeat(
        self, request: ShareGroupHeartbeatRequest, client: ClientIdentity
    ) -> ShareGroupHeartbeatResponse:
        """Apply a heartbeat that `check_heartbeat` has accepted. Raises BrokerError."""
        _, member_id, epoch, rack_id, topics = request
        member = self._checked_member(member_id, epoch)
        if epoch == FINAL_EPOCH:
            self._remove(member_id, "left")
            return ShareGroupHeartbeatResponse(0, None, member_id, FINAL_EPOCH)

        # A heartbeat omits the fields that have not changed.
        old = _UNSUBSCRIBED if member is None else member.subscriber
        names = old.topics if topics is None else tuple(sorted(set(topics)))
        subscriber = StoredShareMember(*client, rack_id or old.rack_id, names)
        if member is None or subscriber != old:
            member = self._subscribe(member_id, subscriber)
            self.store.add([(self._member_key(member_id), encode_subscriber(subscriber))])
            if names != old.topics:
                self.raise_epoch()

        # After a lost response or a replay, we can't tell which assignment the client has.
        is_unknown = epoch != member.epoch or member.seen_topics is None
        is_changed = self._reconcile(member_id, member)
        if epoch not in {FIRST_EPOCH, member.epoch}:
            member.previous_epoch = epoch  # stays valid in case this response is lost
        self._extend_session(member)

        assignment = None
        if is_changed or is_unknown:
            assigned = [
                AssignedTopic(topic.topic_id, topic.partitions) for topic in member.assignment
            ]
            assignment = ShareAssignment(tuple(assigned))
        interval_ms = self._settings().heartbeat_interval_ms
        return ShareGroupHeartbeatResponse(
            0, None, member_id, member.epoch, interval_ms, assignment
        )

    def describe(self) -> DescribedShareGroup:
        """Describe the group with its members."""
        members = [
            DescribedShareMember(
                member_id,
                member.subscriber.rack_id,
                member.epoch,
                *member.subscriber[:2],
                member.subscriber.topics,
                DescribedShareAssignment(member.assignment),
            )
            for member_id, member in self.members.items()
        ]
        return DescribedShareGroup(
            error_code=0,
            error_message=None,
            group_id=self.group_id,
            state=self.state,
            group_epoch=self.epoch,
            assignment_epoch=self.epoch,
            assignor="simple",
            members=tuple(members),
        )

    def begin_rebalance(self, reason: str) -> None:
        self.raise_epoch()

    def raise_epoch(self) -> None:
        """Store the next epoch, in which each member gets a new assignment."""
        self.epoch = self.epoch % MAX_EPOCH + 1
        self.store.add([(KindKey(GROUP_KEY, self.group_id).encode(), encode_epoch(self.epoch))])

    def _checked_member(self, member_id: str, epoch: int) -> ShareMember | None:
        member = self.members.get(member_id)
        limit = self._context.settings.shares.max_size
        if member is None and epoch != FIRST_EPOCH:
            text = f"{member_id!r} is not a member of the group: rejoin with epoch 0"
            raise BrokerError(text, KafkaErrorCode.UNKNOWN_MEMBER_ID)
        if member is None and len(self.members) >= limit:
            text = (
                f"the share group is full ({limit} members): stop a member, or raise "
                "group.share.max.size"
            )
            raise BrokerError(text, KafkaErrorCode.GROUP_MAX_SIZE_REACHED)
        if member is None or epoch in {FINAL_EPOCH, FIRST_EPOCH, member.epoch}:
            return member

        # The member may have missed a response. After a replay, its previous epoch is unknown.
        may_be_previous = member.seen_topics is None or epoch == member.previous_epoch
        if epoch > member.epoch or not may_be_previous:
            text = (
                f"member epoch {epoch} does not match the current epoch {member.epoch}: rejoin "
                "with epoch 0"
            )
            raise BrokerError(text, KafkaErrorCode.FENCED_MEMBER_EPOCH)
        return member

    def _reconcile(self, member_id: str, member: ShareMember) -> bool:
        """Give a member the epoch of the group. Returns whether its assignment has changed."""
        topics = self._context.image().topics
        if member.epoch == self.epoch and member.seen_topics is topics:
            return False
        assignment = self._assignment_of(member_id)
        is_changed = assignment != member.assignment
        if is_changed and member.epoch == self.epoch:
            self.raise_epoch()

        for assigned in assignment:
            self.progress.add_topic(topics[assigned.topic])
        member.epoch = self.epoch
        member.assignment = assignment
        member.seen_topics = topics
        return is_changed

    def _assignment_of(self, member_id: str) -> tuple[DescribedShareTopic, ...]:
        topics = self._context.image().topics
        assignment = []
        for name in self.members[member_id].subscriber.topics:
            if (topic := topics.get(name)) is not None and topic.partitions:
                members = self._subscribers[name]
                # The hash gives the surplus partitions of different topics to different members.
                rank = (bisect_left(members, member_id) + crc32(name.encode())) % len(members)
                partitions = partitions_of(rank, len(members), len(topic.partitions))
                assignment.append(DescribedShareTopic(topic.topic_id, name, partitions))
        return tuple(assignment)

    def _subscribe(self, member_id: str, subscriber: StoredShareMember) -> ShareMember:
        member = self.members.get(member_id)
        if member is None:
            timer = Timer(partial(self._remove, member_id, "expired"))
            member = ShareMember(timer)
            self.members[member_id] = member

        for name in member.subscriber.topics:
            self._subscribers[name].remove(member_id)
            if not self._subscribers[name]:
                del self._subscribers[name]
        for name in subscriber.topics:
            insort(self._subscribers.setdefault(name, []), member_id)
        member.subscriber = subscriber
        return member

    def evict(self, member_ids: Sequence[str], reason: str) -> None:
        for member_id in member_ids:
            if member_id in self.members:
                self._remove(member_id, "expired")

    def _remove(self, member_id: str, reason: str) -> None:
        self._subscribe(member_id, _UNSUBSCRIBED)
        self._context.timers.discard(self.members.pop(member_id).timer)
        self.store.add([(self._member_key(member_id), None)])
        self.raise_epoch()
        self._context.log.info(f"share_member_{reason}", group=self.group_id, member=member_id)

    def _extend_session(self, member: ShareMember) -> None:
        self._context.timers.arm(member.timer, self._settings().session_timeout_ms)

    def _settings(self) -> ShareSettings:
        configs = self._context.image().group_configs.get(self.group_id, {})
        return self._context.settings.shares.of_group(configs)

    def _member_key(self, member_id: str) -> bytes:
        return KindKey(MEMBER_KEY, self.group_id, member_id).encode()
