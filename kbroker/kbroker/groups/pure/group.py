"""One group id: its committed offsets, and the protocol that its members currently use.

The offsets outlive the protocol. A group starts out as an empty classic group, which needs no
record, and every change of type leads to or from that type:

    classic --- a member joins with the consumer protocol ------------------> consumer
    classic --- a share request names the id, which is still unused --------> share
    consumer -- only classic members remain, or one joins the empty group --> classic
    consumer, share -- the group is being deleted --------------------------> classic

Only these migrations and the replay deal with two types at once. Everything else goes through the
interface `GroupProtocol`.

Source: Kafka `GroupMetadata`, KIP-211 (expiry of offsets), KIP-848 (online migration).
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from duolog_protocol.broker.activity_messages import CommitAge, GroupActivity, OffsetHistory
from duolog_protocol.broker.group_messages import ListedGroup
from duolog_protocol.error_codes import KafkaErrorCode

from ...coordinator.pure.record_fields import UnreadableRecordError
from .classic.group import ClassicGroup
from .classic.requests import NO_CLASSIC_MEMBERS, ClassicRequests
from .committed_offsets import CommittedOffsets
from .consumers import migration
from .consumers.classic_members import ClassicMembers
from .consumers.group import ConsumerGroup
from .consumers.records import Key as ConsumerKey
from .context import GroupContext
from .group_store import GroupStore, OnStored
from .offsets_topic_records import NO_TIMESTAMP, GroupValue, KindKey, OffsetKey, OffsetValue, Record
from .partition_names import PartitionName
from .protocol import GroupProtocol
from .shares.group import ShareGroup
from .shares.records import KEY_VERSIONS as SHARE_KEYS

GROUP_TYPES: Final = (ClassicGroup.group_type, ConsumerGroup.group_type, ShareGroup.group_type)
PROTOCOL_BY_KEY_VERSION: Final[dict[int, type[ConsumerGroup | ShareGroup]]] = {
    **dict.fromkeys(ConsumerKey, ConsumerGroup),
    **dict.fromkeys(SHARE_KEYS, ShareGroup),
}
"""The type of group that writes each version of a `KindKey`."""


class Group:
    """The committed offsets and the members that belong to one group id."""

    __slots__ = (
        "_context",
        "_restored",
        "_store",
        "classic_requests",
        "group_id",
        "offsets",
        "protocol",
    )

    def __init__(self, group_id: str, context: GroupContext) -> None:
        classic = ClassicGroup(group_id, context)
        self.group_id = group_id
        self.offsets = CommittedOffsets()
        self.protocol: GroupProtocol = classic
        self.classic_requests: ClassicRequests = classic
        self._context = context
        self._store: GroupStore | None = None
        """Created by the first migration and then kept, so that all records stay in order."""
        self._restored: ConsumerGroup | ShareGroup | None = None
        """The consumer or share group that the replay is rebuilding, until `start`."""

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members. It may still have offsets."""
        return self.protocol.is_empty

    @property
    def is_unused(self) -> bool:
        """Whether the log has no record of the group and no client is waiting for it."""
        if self.offsets or self.protocol.has_clients or self.is_storing:
            return False
        return not any(self.protocol.stored_keys())

    @property
    def may_have_timers(self) -> bool:
        """Whether `abandon` may find timers to stop, or waiting requests to fail."""
        return self.protocol.has_clients or self._store is not None

    def abandon(self) -> None:
        """Fail the waiting requests with NOT_COORDINATOR, and stop all timers."""
        self.protocol.abandon(KafkaErrorCode.NOT_COORDINATOR)
        if self._restored is not None:
            self._restored.abandon(KafkaErrorCode.NOT_COORDINATOR)
        if self._store is not None:
            self._store.abandon()

    # ---- records -------------------------------------------------------------------------------

    @property
    def is_storing(self) -> bool:
        """Whether the group's `GroupStore` holds records that the log has not acknowledged."""
        return self._store is not None and self._store.is_busy

    @property
    def has_failed_append(self) -> bool:
        """Whether the group's `GroupStore` is retrying an append."""
        return self._store is not None and bool(self._store.error)

    def when_stored(self, on_stored: OnStored) -> None:
        """Call `on_stored` once the records queued in the `GroupStore` are stored, or fail."""
        if self._store is None:
            on_stored(KafkaErrorCode.NONE)
        else:
            self._store.when_stored(on_stored)

    def _ensure_store(self) -> GroupStore:
        if self._store is None:
            self._store = GroupStore(self._context)
        return self._store

    def tombstones(self, partitions: Sequence[PartitionName], *, with_group: bool) -> list[Record]:
        """Return the records that delete the offsets of `partitions`.

        With `with_group`, they also delete a classic group that has nothing else left.
        """
        records: list[Record] = [
            (OffsetKey(self.group_id, *partition), None)
            for partition in partitions
            if partition in self.offsets
        ]
        if with_group and self.is_empty and self.offsets.are_all_among(partitions):
            records += self.protocol.final_tombstones()
        return records

    def expired_partitions(self, now_ms: int, retention_ms: int) -> list[PartitionName]:
        """Return the partitions whose offsets have expired.

        The retention time starts with the commit or when the last member leaves, whichever is
        later. The offsets of topics that a member subscribes to don't expire.
        """
        expiry = self.protocol.offset_expiry()
        if expiry is None:
            return []
        exempt_topics, start_ms = expiry

        def is_expired(topic: str, value: OffsetValue) -> bool:
            if topic in exempt_topics:
                return False
            # Old versions of OffsetCommit let the client choose the retention time.
            if value.expire_timestamp_ms != NO_TIMESTAMP:
                return now_ms >= value.expire_timestamp_ms
            since_ms = max(value.commit_timestamp_ms, start_ms)
            return now_ms - since_ms >= retention_ms

        return self.offsets.select(is_expired)

    # ---- descriptions --------------------------------------------------------------------------

    def position(self, topic: str, topic_id: str, partition: int) -> int:
        """Return the committed offset, or a share group's start offset; -1 if there is none."""
        if isinstance(self.protocol, ShareGroup):
            return self.protocol.progress.state_of(topic_id, partition).progress.start_offset
        committed = self.offsets.get((topic, partition))
        return -1 if committed is None else committed.offset

    def activity(self) -> GroupActivity:
        """Return the DescribeActivity entry about the members and their progress."""
        now_ms = self._context.clock.wall_ms()
        commits = [
            CommitAge(*partition, max(now_ms - time_ms, 0))
            for partition, time_ms in self.offsets.change_times().items()
        ]

        history = self.protocol.history
        awaited = self.protocol.awaited_members()
        return GroupActivity(
            self.group_id, history.known_ms, history.changes(), tuple(commits), tuple(awaited)
        )

    def offset_history(self) -> OffsetHistory:
        """Return the DescribeActivity entry about commits and deleted records."""
        return self.offsets.history(self.group_id, self._context.clock.wall_ms())

    def as_listed(self) -> ListedGroup:
        """Return the ListGroups entry."""
        protocol = self.protocol
        return ListedGroup(
            self.group_id, protocol.protocol_type or "", str(protocol.state), protocol.group_type
        )

    # ---- migration -----------------------------------------------------------------------------

    def become_consumer_group(self) -> ConsumerGroup:
        """Convert a classic group and its members. Raises BrokerError, and then changes nothing."""
        classic = self.protocol
        assert isinstance(classic, ClassicGroup), classic.group_type
        migrants = []
        if not classic.is_empty:
            migrants = migration.migrants_of(classic, self._context.settings)

        consumers = ConsumerGroup(self.group_id, self._context, self._ensure_store())
        if not classic.is_empty:
            migration.upgrade(consumers, migrants, classic.generation_id)
            self._context.log.info("group_converted", group_id=self.group_id, group_type="consumer")
        self._switch_to(consumers)
        return consumers

    def become_share_group(self) -> ShareGroup:
        """Turn an unused group into a share group, and queue its first record."""
        assert self.is_unused, self.group_id
        shares = ShareGroup(self.group_id, self._context, self._ensure_store())
        self._switch_to(shares)
        shares.raise_epoch()
        return shares

    def become_classic_group(self) -> None:
        """Turn an empty group into a classic one, unless it already is. The offsets stay."""
        assert self.is_empty, self.group_id
        if not isinstance(self.protocol, ClassicGroup):
            self._switch_to(ClassicGroup(self.group_id, self._context))

    @property
    def is_becoming_classic(self) -> bool:
        """Whether a migration to the classic protocol has yet to reach the log."""
        return self.is_storing and isinstance(self.protocol, ClassicGroup)

    def _downgrade_if_possible(self, consumers: ConsumerGroup) -> None:
        if migration.can_downgrade(consumers):
            classic = ClassicGroup(self.group_id, self._context)
            migration.downgrade(consumers, classic)
            self._switch_to(classic)
            self._context.log.info("group_converted", group_id=self.group_id, group_type="classic")

    def _switch_to(self, protocol: GroupProtocol) -> None:
        """Replace the protocol, and delete the old one's records.

        The caller must have queued the records of any members that move to the new protocol, so
        that the log holds a complete group wherever a crash cuts it off.
        """
        previous = self.protocol
        self.protocol = protocol

        if isinstance(protocol, ClassicGroup):
            self.classic_requests = protocol
        elif isinstance(protocol, ConsumerGroup):
            self.classic_requests = ClassicMembers(protocol)
            protocol.on_removed = partial(self._downgrade_if_possible, protocol)
        else:
            self.classic_requests = NO_CLASSIC_MEMBERS

        self._discard(previous)

    def _discard(self, protocol: GroupProtocol) -> None:
        self._ensure_store().add([(key, None) for key in protocol.stored_keys()])
        # This error makes the waiting members rejoin, and so reach the new protocol.
        protocol.abandon(KafkaErrorCode.REBALANCE_IN_PROGRESS)

    # ---- replay --------------------------------------------------------------------------------

    def apply_classic(self, value: GroupValue | None) -> None:
        """Apply a classic group's record, unless the group has migrated since it was written."""
        if isinstance(self.protocol, ClassicGroup) and not self.is_storing:
            self.protocol.apply(value)

    def restore(self, key: KindKey, value: bytes) -> None:
        """Replay a record of a consumer group or share group. Raises UnreadableRecordError.

        The replay delivers only the last value of each key, and in any order, so the group's type
        isn't settled until `start`.
        """
        protocol_class = PROTOCOL_BY_KEY_VERSION[key.version]
        if self._restored is None:
            self._restored = protocol_class(self.group_id, self._context, self._ensure_store())
        elif self._restored.group_type != protocol_class.group_type:
            raise UnreadableRecordError(
                f"group {key.group_id} has records for two different group types"
            )
        self._restored.restore(key, value)

    def start(self) -> None:
        """Settle the group's type after the replay, and start the sessions of its members."""
        if self._restored is not None:
            has_classic_record = any(self.protocol.stored_keys())
            if has_classic_record:
                # A crash interrupted a migration. In either direction, the other records may be
                # incomplete, whereas the single classic record describes the whole group.
                self._discard(self._restored)
            else:
                self._switch_to(self._restored)
            self._restored = None

        self.protocol.start()
