"""Coordinates the groups that are stored in one partition of `__consumer_offsets`.

Handling a request produces records and a response. Once the log has acknowledged the records,
`apply` changes the state of the groups (see `coordinator.pure.record_writer`). The same method
rebuilds that state from the log after a restart, or when the partition moves to this broker.

Whatever depends on a group's type is left to its `GroupProtocol`. This module does no I/O, and the
caller provides the clock.

Source: Kafka `GroupCoordinator`, `GroupMetadataManager`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from struct import error as StructError
from typing import Final

from duolog_protocol.batches.markers import Marker
from duolog_protocol.broker.consumer_group_messages import (
    JOIN_EPOCH,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from duolog_protocol.broker.group_messages import (
    DescribedGroup,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    LeaveGroupResponse,
    ListedGroup,
    OffsetCommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchGroup,
    OffsetFetchGroupResponse,
    PartitionResult,
    SyncGroupRequest,
    UnknownGroupCommit,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

from ...coordinator.pure.append_errors import commit_error
from ...coordinator.pure.event_log import EventLog
from ...coordinator.pure.hashing import utf16_length
from ...coordinator.pure.pending_values import PendingValues
from ...coordinator.pure.record_writer import InTransaction, RecordWriter
from ...coordinator.pure.timers import Clock, Timers
from ...metadata.metadata_image import EMPTY_IMAGE, MetadataImage
from ...metadata.setting_types import INT32_MAX
from ...settings.pure.group_settings import GroupSettings
from .classic.arrivals import Arrivals
from .classic.errors import join_error
from .classic.group import ClassicGroup
from .classic.members import ClientIdentity, JoinReply, SyncReply
from .classic.requests import NO_CLASSIC_MEMBERS, ClassicRequests
from .commits import Commit, prepare_commit
from .committed_offsets import is_orphan, no_offset
from .consumers import heartbeats
from .consumers.group import ConsumerGroup
from .context import GroupContext
from .group import PROTOCOL_BY_KEY_VERSION, Group
from .offset_memory import CommitSource
from .offsets_topic_records import (
    NO_TIMESTAMP,
    NO_TOPIC_ID,
    GroupValue,
    KindKey,
    OffsetKey,
    OffsetValue,
    Record,
    encode_record,
)
from .partition_names import PartitionName, TopicIds
from .protocol import dead_group
from .repeated_commit import RepeatedCommit
from .shares.group import ShareGroup

MAX_NAME_BYTES: Final = 0x7FFF
"""Maximum size of a name that a client chooses, which must fit into a record's string field."""
_MEMBER_SUFFIX_BYTES: Final = 37
"""A member id consists of such a name, a hyphen and a UUID."""
TOMBSTONES_AT_ONCE: Final = 30
"""Maximum number of tombstones in one decision. With the longest names, they fit into 1 MiB."""

OK: Final = KafkaErrorCode.NONE


class PartitionCoordinator:
    """Coordinates the groups of one partition of `__consumer_offsets`."""

    def __init__(
        self,
        settings: GroupSettings,
        timers: Timers,
        clock: Clock,
        *,
        new_uuid: Callable[[], str],
        log: EventLog,
        on_decided: Callable[[], None],
        id_of: TopicIds = lambda _topic: NO_TOPIC_ID,
        image: Callable[[], MetadataImage] = lambda: EMPTY_IMAGE,
    ) -> None:
        """`on_decided` is called when `writer` has records to append."""
        self.groups: dict[str, Group] = {}
        self.writer = RecordWriter(self.apply, on_decided, encode_record)
        self._in_transactions: PendingValues[OffsetKey, OffsetValue] = PendingValues()
        self._transaction_sources: dict[int, dict[str, CommitSource]] = {}
        """Who sent the pending offsets, by producer id and group. Unknown after a replay."""
        self.arrivals = Arrivals(clock)
        self._context = GroupContext(
            settings, self.writer, timers, clock, new_uuid, self.arrivals, log, image
        )
        self._id_of = id_of
        self._restored_topics: set[tuple[str, bytes]] = set()
        """Name and id of each topic for which the replay found offsets."""
        self._is_abandoned = False
        self._is_started = False
        self._restored: dict[str, Group] = {}
        """The replayed groups that `start` has yet to start."""

    # ---- records -------------------------------------------------------------------------------

    def apply(
        self, record: Record | tuple[KindKey, bytes] | Commit | InTransaction | Marker
    ) -> None:
        """Apply one record of the offsets topic, after its append or while the log is replayed.

        A `Commit` has all offsets of one request, and its `layout` names their group and
        partitions. An offset `InTransaction` stays pending until the `Marker` that ends its
        transaction. Any other record is a key and a value, where None is a tombstone.
        """
        # An append can complete after this broker has stopped being the coordinator.
        if self._is_abandoned:
            return

        if isinstance(record, Commit):
            layout = record.layout
            self.groups[layout.group_id].offsets.update(record)
            # An open transaction wrote its offsets earlier, so it must not overwrite these.
            if self._in_transactions:
                for partition in layout.names:
                    self._in_transactions.supersede(OffsetKey(layout.group_id, *partition))
            return
        if isinstance(record, InTransaction):
            self._apply_pending(record.producer_id, *record.record)
            return
        if isinstance(record, Marker):
            self._apply_marker(record)
            return

        key, value = record
        if isinstance(key, KindKey):
            # This is the state of a consumer group (KIP-848) or a share group. Only the replay gets
            # here, because those groups update their own state while they run.
            assert isinstance(value, bytes)
            self._restore(key, value)
        elif isinstance(key, OffsetKey):
            assert value is None or isinstance(value, OffsetValue)
            self._apply_offset(key, value)
        else:
            assert value is None or isinstance(value, GroupValue)
            self._apply_classic(key.group_id, value)

    def _restore(self, key: KindKey, value: bytes) -> None:
        if key.version in PROTOCOL_BY_KEY_VERSION:
            group = self._get_or_create(key.group_id)
            self._restored[key.group_id] = group
            group.restore(key, value)

    def _apply_offset(self, key: OffsetKey, value: OffsetValue | None) -> None:
        partition = (key.topic, key.partition)
        self._in_transactions.supersede(key)

        if value is not None:
            self._restored_topics.add((key.topic, value.topic_id))
            self._get_or_create(key.group_id).offsets.apply(partition, value)
        elif (group := self.groups.get(key.group_id)) is not None:
            # A tombstone also deletes the offsets that open transactions have written.
            group.offsets.apply(partition, None)
            pending_count = self._in_transactions.delete(key)
            group.offsets.remove_pending([partition] * pending_count)

    def _apply_classic(self, group_id: str, value: GroupValue | None) -> None:
        if value is None and group_id not in self.groups:
            return

        group = self._get_or_create(group_id)
        group.apply_classic(value)
        if not self._is_started:
            self._restored[group_id] = group

    def _apply_pending(self, producer_id: int, key: OffsetKey, value: OffsetValue) -> None:
        if not self._is_started:
            self._restored_topics.add((key.topic, value.topic_id))
        if self._in_transactions.add(producer_id, key, value):
            group = self._get_or_create(key.group_id)
            group.offsets.add_pending([(key.topic, key.partition)])

    def _apply_marker(self, marker: Marker) -> None:
        """End a transaction. If it committed, its offsets take effect unless superseded."""
        keys, committed = self._in_transactions.end(marker.producer_id, marker.is_committed)
        sources = self._transaction_sources.pop(marker.producer_id, {})
        now_ms = self._context.clock.wall_ms()

        for key in keys:
            group = self.groups[key.group_id]
            partition = (key.topic, key.partition)
            if key in committed:
                if source := sources.get(key.group_id):
                    group.offsets.note_transactional(partition, committed[key], source, now_ms)
                group.offsets.apply(partition, committed[key])
            group.offsets.remove_pending([partition])

    def _get_or_create(self, group_id: str) -> Group:
        group = self.groups.get(group_id)
        if group is None:
            group = Group(group_id, self._context)
            self.groups[group_id] = group
        return group

    @property
    def has_restored_orphans(self) -> bool:
        """Whether the replay found offsets for topics that appear to have been deleted."""
        return any(is_orphan(stored, self._id_of(name)) for name, stored in self._restored_topics)

    def start(self) -> Iterator[int]:
        """Start the restored groups one by one after the replay, yielding the cost of each."""
        self._is_started = True
        self._restored_topics.clear()
        while self._restored and not self._is_abandoned:
            _, group = self._restored.popitem()
            group.start()
            yield len(group.protocol.members)

    def abandon(self) -> None:
        """Refuse all waiting requests with NOT_COORDINATOR and stop all timers."""
        self._is_abandoned = True
        for group in self.groups.values():
            if group.may_have_timers:  # the other groups can wait for `release`
                group.abandon()
        self.writer.refuse(KafkaErrorCode.NOT_COORDINATOR)

    def release(self) -> Iterator[int]:
        """Free the groups one by one after `abandon`, yielding the cost of each."""
        self._restored.clear()
        while self.groups:
            _, group = self.groups.popitem()
            group.abandon()
            yield group.offsets.count
        self.groups.clear()

    # ---- members -------------------------------------------------------------------------------

    def create_share_group(self, group_id: str) -> ShareGroup | None:
        """Create a share group, or return None if the id is already in use."""
        group = self._get_or_create(group_id)
        return group.become_share_group() if group.is_unused else None

    def consumer_heartbeat(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client: ClientIdentity,
        reply: Callable[[ConsumerGroupHeartbeatResponse], None],
        commit_wait_ms: int = 0,
    ) -> None:
        """Serve a validated ConsumerGroupHeartbeat (KIP-848). The first one creates the group.

        The group changes in memory at once, and queues its records for the offsets topic.
        `when_stored` calls back once the queued records are acknowledged, or with an error code.
        """

        def refuse(code: KafkaErrorCode) -> None:
            reply(ConsumerGroupHeartbeatResponse(int(code), error_message=None))

        def retry(code: KafkaErrorCode) -> None:
            if code:
                refuse(code)
            else:
                self.consumer_heartbeat(request, client, reply, commit_wait_ms)

        # While appends fail, the member can't be told its new epoch. Handling more heartbeats
        # could move it so far past the epoch it knows that it would be fenced.
        group = self.groups.get(request.group_id)
        if group is not None and group.has_failed_append:
            group.when_stored(retry)
            return

        try:
            is_joining = request.member_epoch == JOIN_EPOCH
            consumers = self._consumer_group(request.group_id, may_create=is_joining)
            response = heartbeats.heartbeat(consumers, request, client, commit_wait_ms)
        except BrokerError as error:
            reply(ConsumerGroupHeartbeatResponse(int(error.code), str(error)))
            return

        # The member must not act on an assignment that a crash could still undo.
        consumers.store.when_stored(lambda code: refuse(code) if code else reply(response))

    def _consumer_group(self, group_id: str, *, may_create: bool) -> ConsumerGroup:
        """Return a consumer group, or raise BrokerError. `may_create` also allows a migration."""
        group = self.groups.get(group_id)
        if group is not None and isinstance(group.protocol, ConsumerGroup):
            return group.protocol

        if group is None or isinstance(group.protocol, ClassicGroup):
            heartbeats.check_feature(self._context.image())
            if may_create:
                return self._get_or_create(group_id).become_consumer_group()

        problem = "does not exist" if group is None else f"is a {group.protocol.group_type} group"
        raise BrokerError(f"group {group_id[:200]!r} {problem}", KafkaErrorCode.GROUP_ID_NOT_FOUND)

    def join(self, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply) -> None:
        """Add a member that uses the classic protocol. The first member creates the group."""

        def retry(code: KafkaErrorCode) -> None:
            if code:
                reply(join_error(code, request.member_id))
            else:
                self.join(request, client, reply)

        problem = self._check_join(request, client)
        if problem is not OK:
            reply(join_error(problem, request.member_id))
            return

        # An empty group adopts the protocol of its first member.
        group = self._get_or_create(request.group_id)
        if group.is_empty:
            group.become_classic_group()

        # Records that the group has queued, such as those of a change of protocol, must reach the
        # log first. If their append were retried later, it could overwrite the record of the
        # generation that this request starts.
        if group.is_becoming_classic or group.has_failed_append:
            group.when_stored(retry)
        else:
            group.classic_requests.join(request, client, reply)

    def _check_join(self, request: JoinGroupRequest, client: ClientIdentity) -> KafkaErrorCode:
        min_timeout_ms = self._context.settings.group_min_session_timeout_ms
        max_timeout_ms = self._context.settings.group_max_session_timeout_ms
        if not min_timeout_ms <= request.session_timeout_ms <= max_timeout_ms:
            return KafkaErrorCode.INVALID_SESSION_TIMEOUT
        if not _fits_into_records(request, client):
            return KafkaErrorCode.INVALID_REQUEST

        # The coordinator issues member ids, so a group's first member can't have one yet.
        group = self.groups.get(request.group_id)
        if group is None:
            return KafkaErrorCode.UNKNOWN_MEMBER_ID if request.member_id else OK

        problem = group.protocol.check_join(request.member_id)
        if problem is OK and len(request.member_id.encode()) > MAX_NAME_BYTES:
            return KafkaErrorCode.UNKNOWN_MEMBER_ID
        return problem

    def sync(self, request: SyncGroupRequest, reply: SyncReply) -> None:
        """Reply with a member's assignment once it is stored."""
        self._classic_requests(request.group_id).sync(request, reply)

    def heartbeat(self, request: HeartbeatRequest) -> KafkaErrorCode:
        """Extend a member's session."""
        return self._classic_requests(request.group_id).heartbeat(request)

    def leave(self, request: LeaveGroupRequest) -> LeaveGroupResponse:
        """Remove members from a group, which starts a rebalance."""
        return self._classic_requests(request.group_id).leave(request)

    def _classic_requests(self, group_id: str) -> ClassicRequests:
        group = self.groups.get(group_id)
        return NO_CLASSIC_MEMBERS if group is None else group.classic_requests

    # ---- offsets -------------------------------------------------------------------------------

    def commit_offsets(
        self,
        request: OffsetCommitRequest,
        reply: Callable[[OffsetCommitResponse], None],
        producer: tuple[int, int] | None = None,
        source: CommitSource | None = None,
    ) -> None:
        """Commit offsets, and reply once the log has acknowledged them.

        If `producer` gives a producer id and epoch, the offsets take effect when that producer's
        transaction commits. `source` identifies the client for the group's commit history, which is
        kept in memory to help explain why records were skipped or read twice.
        """
        # Oversized metadata fails only its own partition. A `RepeatedCommit` needs no such check:
        # it is a connection's earlier request with new offsets and no metadata. Its `repetition`
        # caches the `layout`, which is what all commits for the same partitions have in common.
        accepted: Sequence[OffsetCommitPartition] = request.partitions
        repetition = request.repetition if type(request) is RepeatedCommit else None
        if repetition is None and any(map(attrgetter("metadata"), accepted)):
            accepted = list(filter(self._has_valid_metadata, accepted))

        group = self.groups.get(request.group_id)
        if group is not None:
            problem = group.protocol.check_commit(request, accepted, producer is not None)
        elif request.generation_id < 0:
            # A client that assigns its own partitions uses the group only to store offsets.
            group = self._get_or_create(request.group_id)
            problem = OK
        else:
            # A member is committing to an unknown group. Version 9 and later have their own error
            # code for that, which the encoder substitutes when it sees this class.
            refusal = self._commit_response(request, KafkaErrorCode.ILLEGAL_GENERATION)
            reply(UnknownGroupCommit(*refusal))
            return
        if problem is not OK or not accepted:
            reply(self._commit_response(request, problem))
            return

        now_ms = self._context.clock.wall_ms()
        expire_ms = NO_TIMESTAMP if request.retention_ms < 0 else now_ms + request.retention_ms
        offsets = group.offsets

        def on_written(error_code: KafkaErrorCode) -> None:
            if error_code is OK:
                offsets.remove_pending(commit.layout.distinct_names)
            else:
                end_pending = partial(offsets.remove_pending, commit.layout.distinct_names)
                self.writer.when_settled(error_code, end_pending)

            # The history records a transactional commit only when its marker arrives.
            if producer is not None and source is not None and error_code is OK:
                self._transaction_sources.setdefault(producer[0], {})[request.group_id] = source

            if error_code is OK and len(accepted) == len(request.partitions):
                reply(commit.layout.response)  # prebuilt for the usual case
            else:
                reply(self._commit_response(request, commit_error(error_code)))

        # `commit.ends()` is the encoded records. After a successful append, the writer passes
        # `changes` to `apply` before it calls `on_written`.
        try:
            commit = prepare_commit(
                group.group_id, accepted, self._id_of, now_ms, expire_ms, repetition, source
            )
            changes: Sequence[Commit | InTransaction] = [commit]
            if producer is not None:
                changes = [
                    InTransaction(producer[0], (OffsetKey(group.group_id, *partition), value))
                    for partition, value in commit.values().items()
                ]
            self.writer.write_encoded(commit.ends(), changes, on_written, producer)
        except StructError:  # a number does not fit into its field
            reply(self._commit_response(request, KafkaErrorCode.INVALID_REQUEST))
            self._forget_if_unused(group)
        else:
            # Until their batch is settled, these offsets are pending: they keep the group from
            # being dropped, and an OffsetFetch with `require_stable` waits for them.
            offsets.add_pending(commit.layout.distinct_names)

    def _has_valid_metadata(self, partition: OffsetCommitPartition) -> bool:
        limit = self._context.settings.offset_metadata_max_bytes
        metadata = partition.metadata
        # Kafka counts UTF-16 units. A character has at most two, so short strings need no count.
        return not metadata or 2 * len(metadata) <= limit or utf16_length(metadata) <= limit

    def _commit_response(
        self, request: OffsetCommitRequest, error_code: KafkaErrorCode
    ) -> OffsetCommitResponse:
        results = []
        for partition in request.partitions:
            code = error_code
            if not code and not self._has_valid_metadata(partition):
                code = KafkaErrorCode.OFFSET_METADATA_TOO_LARGE
            results.append(PartitionResult(partition.topic, partition.partition, int(code)))
        return OffsetCommitResponse(tuple(results))

    def after_pending_commits(self, request: OffsetFetchGroup, then: Callable[[], None]) -> None:
        """Call back once the commits now being written for these partitions have a result.

        A fetch of stable offsets waits for that, so a partition's new owner sees the last commit
        of the previous one. The appends time out after `offsets.commit.timeout.ms`.
        """
        group = self.groups.get(request.group_id)
        if group is not None and group.offsets.has_pending(request.partitions):
            self.writer.when_finished(then)
        else:
            then()

    def fetch_offsets(
        self, request: OffsetFetchGroup, *, require_stable: bool
    ) -> OffsetFetchGroupResponse:
        """Return a group's committed offsets. An unknown group simply has none.

        `require_stable` refuses the offsets of open transactions; see `after_pending_commits` too.
        """

        def is_unstable(topic: str, number: int) -> bool:
            if not (require_stable and self._in_transactions):
                return False
            return self._in_transactions.is_open(OffsetKey(request.group_id, topic, number))

        group = self.groups.get(request.group_id)
        if group is None:
            offsets = tuple([no_offset(*partition) for partition in request.partitions or ()])
            return OffsetFetchGroupResponse(request.group_id, int(OK), offsets)

        problem = group.protocol.check_fetch(request.member_id, request.member_epoch)
        if problem is not OK:
            return OffsetFetchGroupResponse(request.group_id, int(problem), partitions=())

        offsets = group.offsets.fetch(request.partitions, self._id_of, is_unstable)
        return OffsetFetchGroupResponse(request.group_id, int(OK), offsets)

    # ---- administration ------------------------------------------------------------------------

    def describe_group(self, group_id: str) -> DescribedGroup:
        """Describe a classic group and its members. Any other id is reported as `Dead`."""
        group = self.groups.get(group_id)
        return dead_group(group_id) if group is None else group.protocol.describe_as_classic()

    def list_groups(self) -> Iterable[ListedGroup]:
        """Return the entries of ListGroups."""
        return [group.as_listed() for group in self.groups.values()]

    def delete_group(self, group_id: str, reply: Callable[[KafkaErrorCode], None]) -> None:
        """Delete an empty group and its offsets."""
        group = self.groups.get(group_id)
        if group is None:
            reply(KafkaErrorCode.GROUP_ID_NOT_FOUND)
            return
        if not group.is_empty:
            reply(KafkaErrorCode.NON_EMPTY_GROUP)
            return

        # Converting a consumer or share group queues tombstones for the records of its type. Once
        # those are stored, `delete_rest` can treat every group as a classic one.
        group.become_classic_group()
        classic = group.protocol

        def delete_rest(code: KafkaErrorCode) -> None:
            if code:
                reply(code)
            elif group.protocol is not classic or not group.is_empty:
                reply(KafkaErrorCode.NON_EMPTY_GROUP)  # a member joined in the meantime
            else:
                # Pending members have been given an id, but have not joined with it yet.
                classic.forget_pending_members()
                self._delete_offsets(group, group.offsets.partitions(), reply, with_group=True)

        group.when_stored(delete_rest)

    def delete_offsets(
        self, request: OffsetDeleteRequest, reply: Callable[[OffsetDeleteResponse], None]
    ) -> None:
        """Delete committed offsets, except those of topics that a member subscribes to."""
        results: list[PartitionResult] = []

        def respond(error_code: KafkaErrorCode) -> None:
            reply(OffsetDeleteResponse(int(error_code), () if error_code else tuple(results)))

        group = self.groups.get(request.group_id)
        if group is None:
            respond(KafkaErrorCode.GROUP_ID_NOT_FOUND)
            return
        if problem := group.protocol.check_offset_deletion():
            respond(problem)
            return

        # If the subscriptions are unknown, any topic may be in use.
        subscribed = group.protocol.subscribed_topics()
        deletable = []
        for topic, number in request.partitions:
            if subscribed is None or topic in subscribed:
                code = KafkaErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
            else:
                code = OK
                deletable.append((topic, number))
            results.append(PartitionResult(topic, number, int(code)))

        self._delete_offsets(group, deletable, respond, with_group=False)

    def clean_up(
        self,
        group_id: str,
        deleted_topics: frozenset[str] = frozenset(),
        *,
        may_expire: bool = True,
    ) -> None:
        """Delete a group's expired offsets, and its offsets for deleted topics.

        The server calls this periodically for every group, and that call also deletes a group with
        neither members nor offsets. A call with `deleted_topics` keeps such a group, as Kafka does.
        Those names are needed to recognize offsets that were stored without a topic id.

        `may_expire` is false while the broker's clock seems wrong, so that no offset expires early.
        """
        group = self.groups.get(group_id)
        if group is None or self._is_abandoned:
            return

        is_periodic = not deleted_topics
        if is_periodic:
            # A group's type can have obsolete state of its own, such as a share group's progress.
            group.protocol.clean_up()
            if group.protocol.can_expire and not group.offsets:
                self._expire(group)
                return

        expired = []
        if may_expire:
            retention_ms = self._context.settings.offsets_retention_ms
            expired = group.expired_partitions(self._context.clock.wall_ms(), retention_ms)

        # Orphans are offsets whose topic is gone. They are logged in case an operator needs them.
        orphaned = self._report_orphans(group, deleted_topics)

        # A failure needs no handling, because the next periodic call tries again.
        if partitions := list(dict.fromkeys(expired + orphaned)):
            self._delete_offsets(group, partitions, lambda _: None, with_group=is_periodic)

    def _expire(self, group: Group) -> None:
        """Delete an empty group, but unlike `delete_group`, keep offsets committed meanwhile."""
        group.become_classic_group()
        self._delete_offsets(group, partitions=(), reply=lambda _: None, with_group=True)
        group.when_stored(lambda _: self._forget_if_unused(group))

    def _report_orphans(self, group: Group, deleted_topics: frozenset[str]) -> list[PartitionName]:
        """Log the group's offsets whose topics no longer exist, and return their partitions."""

        def is_gone(topic: str, value: OffsetValue) -> bool:
            if not value.topic_id and topic in deleted_topics:
                return True
            return is_orphan(value.topic_id, self._id_of(topic))

        partitions = group.offsets.select(is_gone)
        if not partitions:
            return []

        # If the topic merely lost its znode, the operator will need these values to restore them.
        offsets = {}
        for topic, number in partitions:
            if value := group.offsets.get((topic, number)):
                offsets[f"{topic}-{number}"] = value.offset
        self._context.log.info("offsets_of_missing_topic", group=group.group_id, offsets=offsets)
        return partitions

    def _delete_offsets(
        self,
        group: Group,
        partitions: Sequence[PartitionName],
        reply: Callable[[KafkaErrorCode], None],
        *,
        with_group: bool,
    ) -> None:
        """Write tombstones for offsets. `with_group` also deletes a group with nothing left."""
        earlier_results: list[KafkaErrorCode] = []

        def on_last_written(error_code: KafkaErrorCode) -> None:
            if with_group:
                self.writer.when_settled(error_code, partial(self._forget_if_unused, group))
            first_error = next(filter(None, earlier_results), error_code)
            reply(commit_error(first_error))

        records = group.tombstones(partitions, with_group=with_group)
        if not records:
            on_last_written(OK)
            return

        # A single batch might exceed the log's size limit. Results arrive in order, so the last
        # chunk can reply for all of them.
        for start in range(0, len(records), TOMBSTONES_AT_ONCE):
            end = start + TOMBSTONES_AT_ONCE
            on_written = earlier_results.append if end < len(records) else on_last_written
            self.writer.write(records[start:end], on_written)

    def _forget_if_unused(self, group: Group) -> None:
        if group.is_unused and self.groups.get(group.group_id) is group:
            self.groups.pop(group.group_id).abandon()


def _fits_into_records(request: JoinGroupRequest, client: ClientIdentity) -> bool:
    """Return whether a joining member's values fit into the fields of the stored records."""
    if request.rebalance_timeout_ms > INT32_MAX:
        return False

    names = (
        client.client_id,
        request.group_instance_id or "",
        request.protocol_type,
        *[protocol.name for protocol in request.protocols],
    )
    return max(len(name.encode()) for name in names) <= MAX_NAME_BYTES - _MEMBER_SUFFIX_BYTES
