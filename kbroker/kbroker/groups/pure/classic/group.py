"""The state machine of a group with the classic protocol: joins, rebalances and generations.

Each line below is a transition: the group's old state, the event on the arrow, and the new state.
"The leader" is the member that computes the assignment. "The partition" is the partition of
`__consumer_offsets` that stores the group.

    Empty ---- a member joins ----------------------------> PreparingRebalance
    PreparingRebalance -- all members joined, or time up --> CompletingRebalance
    PreparingRebalance -- no member is left ---------------> Empty
    CompletingRebalance - the leader's assignment is stored > Stable
    CompletingRebalance, Stable - members come, go, change -> PreparingRebalance
    any -- the partition moves to another broker ----------> Dead

The coordinator writes a record to `__consumer_offsets` for each generation with its assignments,
and when the group becomes empty. The assignments that the group's leader sends take effect once
their record is acknowledged. Waiting requests, sessions and unfinished rebalances are not stored:
after a restart, the members join again.

Source: Kafka `GroupCoordinator`, KIP-62, KIP-345 (static members), KIP-394 (MEMBER_ID_REQUIRED),
KIP-814 (`skip_assignment`).
"""

from collections.abc import Callable, Sequence
from enum import StrEnum
from functools import partial
from typing import Final

from duolog_protocol.broker.activity_messages import STATIC_RESTART
from duolog_protocol.broker.group_messages import (
    DescribedGroup,
    HeartbeatRequest,
    JoinGroupProtocol,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeavingMember,
    LeftMember,
    OffsetCommitPartition,
    OffsetCommitRequest,
    SyncGroupRequest,
    SyncGroupResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode

from ....coordinator.pure.append_errors import store_error
from ....coordinator.pure.timers import Timer
from ..context import GroupContext
from ..offsets_topic_records import GroupKey, GroupValue, Record, encode_group_key
from ..protocol import GroupProtocol, OffsetExpiry, is_anonymous
from .errors import join_error, sync_error
from .initial_delay import InitialDelay
from .members import ClientIdentity, JoinReply, Member, Members, SyncReply
from .subscriptions import CONSUMER_PROTOCOL_TYPE, subscribed_topics

NEW_MEMBER_JOIN_TIMEOUT_MS: Final = 5 * 60_000
"""Maximum wait of a new member's JoinGroup request. The member sends no heartbeats yet, so only
this limit removes a client that has given up."""
MIN_REPEATED_JOIN_MS: Final = 1_000
"""Minimum wait after a rebalance in which no member joined."""

OK: Final = KafkaErrorCode.NONE


class GroupState(StrEnum):
    """States of a group, with Kafka's names."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


class ClassicGroup(GroupProtocol):
    """The members and generations of one group. `GroupProtocol` documents the shared methods."""

    __slots__ = (
        "_context",
        "_initial_delay",
        "_is_storing",
        "_phase_timer",
        "_subscribed_topics",
        "_unapplied_count",
        "_unsynced",
        "generation_id",
        "members",
        "protocol_name",
        "protocol_type",
        "state",
        "state_timestamp_ms",
    )

    group_type = "classic"
    members: Members
    state: GroupState
    protocol_type: str | None

    def __init__(self, group_id: str, context: GroupContext) -> None:
        super().__init__(group_id, context)
        self.members = Members()
        self.state = GroupState.EMPTY
        self.state_timestamp_ms = context.clock.wall_ms()
        """Time when the group entered its state; -1: unknown."""
        self.generation_id = 0
        self.protocol_type = None
        """None for a group that never had members."""
        self.protocol_name: str | None = None
        self._subscribed_topics: frozenset[str] | None = None
        """Topics of the current generation; None if they are unknown."""
        self._context = context
        self._phase_timer = Timer(self._on_phase_expired)
        """Ends the wait for JoinGroup requests, and later for SyncGroup requests."""
        self._initial_delay: InitialDelay | None = None
        self._unsynced: set[str] = set()
        """Members that have not sent SyncGroup in this generation."""
        self._is_storing = False
        """The assignments of this generation are being written."""
        self._unapplied_count = 0
        """Number of generations whose record is not acknowledged yet."""

    @property
    def is_empty(self) -> bool:
        return self.state is GroupState.EMPTY

    @property
    def has_clients(self) -> bool:
        return self.state is not GroupState.EMPTY or bool(self.members.pending)

    def client_ids(self) -> dict[str, str]:
        return {member.member_id: member.client.client_id for member in self.members.by_id.values()}

    def awaited_members(self) -> list[str]:
        members = self.members
        if self.state is GroupState.PREPARING:
            return [member.member_id for member in members.by_id.values() if not member.join_reply]
        if self.state is GroupState.COMPLETING:
            return [members.leader or ""]
        return []

    def describe_as_classic(self) -> DescribedGroup:
        """Describe the group. Only a stable group reports its protocol and subscriptions."""
        protocol_name = (self.protocol_name or "") if self.state is GroupState.STABLE else None
        members = [member.describe(protocol_name) for member in self.members.by_id.values()]
        return DescribedGroup(
            error_code=0,
            error_message=None,
            group_id=self.group_id,
            state=self.state.value,
            protocol_type=self.protocol_type or "",
            protocol_name=protocol_name or "",
            members=tuple(members),
        )

    # ---- join ----------------------------------------------------------------------------------

    def join(self, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply) -> None:
        """Add a member to the next generation. Reply when that generation begins."""
        member_id = request.member_id
        if not self._has_room_for(member_id):
            self._remove(member_id)
            reply(join_error(KafkaErrorCode.GROUP_MAX_SIZE_REACHED))
        elif not self._supports(request.protocol_type, request.protocols):
            reply(join_error(KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL, member_id))
        elif not member_id:
            self._join_as_new(request, client, reply)
        elif member_id in self.members.pending:
            if request.group_instance_id is not None:
                reply(join_error(KafkaErrorCode.INVALID_REQUEST, member_id))
            else:
                self._add(member_id, request, client, reply)
        else:
            self._join_again(request, reply)

        # This may have been the last member that the rebalance was waiting for.
        if self.state is GroupState.PREPARING:
            self._try_complete_join()

    def _has_room_for(self, member_id: str) -> bool:
        members = self.members
        max_size = self._context.settings.group_max_size
        known = members.by_id.get(member_id)
        if self.state is GroupState.EMPTY:
            return True
        if self.state is GroupState.PREPARING:
            # Counts the members that joined, so that an oversized group shrinks in a rebalance.
            has_joined = known is not None and known.join_reply is not None
            return has_joined or members.joined_count < max_size
        return known is not None or len(members) < max_size

    def _supports(self, protocol_type: str, protocols: tuple[JoinGroupProtocol, ...]) -> bool:
        if self.state is GroupState.EMPTY:
            return bool(protocol_type and protocols)
        return self.protocol_type == protocol_type and self.members.is_any_common(protocols)

    def _join_as_new(
        self, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply
    ) -> None:
        instance_id = request.group_instance_id
        new_id = f"{client.client_id if instance_id is None else instance_id}-"
        new_id += self._context.new_uuid()

        if instance_id is not None and instance_id in self.members.static_ids:
            self._replace_static(instance_id, new_id, request, reply)
        elif instance_id is None and request.is_member_id_required:
            # The client must ask again with its id. Otherwise, each retry of a request that timed
            # out would add another member (KIP-394).
            if len(self.members.pending) >= self._context.settings.group_max_pending_members:
                reply(join_error(KafkaErrorCode.GROUP_MAX_SIZE_REACHED))
                return
            timer = Timer(partial(self._on_pending_expired, new_id))
            self.members.pending[new_id] = timer
            self._context.timers.arm(timer, request.session_timeout_ms)
            reply(join_error(KafkaErrorCode.MEMBER_ID_REQUIRED, new_id))
        else:
            self._add(new_id, request, client, reply)

    def _add(
        self, member_id: str, request: JoinGroupRequest, client: ClientIdentity, reply: JoinReply
    ) -> None:
        member = Member(
            member_id,
            request.group_instance_id,
            client,
            request.protocols,
            rebalance_timeout_ms=_rebalance_timeout_ms(request),
            session_timeout_ms=request.session_timeout_ms,
            on_session_expired=self._on_session_expired,
        )
        member.is_new = True
        if self._initial_delay is not None and self.generation_id == 0:
            self._initial_delay.has_new_member = True

        members = self.members
        self._forget_pending(member_id)
        if not members.by_id:
            self.protocol_type = request.protocol_type
        members.add(member)
        members.set_join_reply(member, reply)
        self._context.timers.arm(member.session_timer, NEW_MEMBER_JOIN_TIMEOUT_MS)

        self._note("joined", "it joined", member)
        self._rebalance_if_possible(f"member {member_id} joined")

    def _join_again(self, request: JoinGroupRequest, reply: JoinReply) -> None:
        member_id = request.member_id
        problem = self._member_problem(member_id, request.group_instance_id)
        if problem is not OK:
            reply(join_error(problem, member_id))
            return

        member = self.members.by_id[member_id]
        is_leader = self.members.leader == member_id
        is_unchanged = member.protocols == request.protocols
        if self.state is GroupState.COMPLETING and is_unchanged:
            # The client may have lost the response to its first request.
            reply(self._joined(member_id, with_members=is_leader))
        elif self.state is GroupState.STABLE and is_unchanged and not is_leader:
            reply(self._joined(member_id, with_members=False))
        else:
            # Even an unchanged leader starts a rebalance: its topics may have new partitions.
            if self.state is not GroupState.PREPARING:
                self._note("rejoined", request.reason or "it asked for a rebalance", member)
            self._update(member, request, reply)
            self._rebalance_if_possible(f"member {member_id} joined again")

    def _update(self, member: Member, request: JoinGroupRequest, reply: JoinReply) -> None:
        self.members.set_protocols(member, request.protocols)
        member.rebalance_timeout_ms = _rebalance_timeout_ms(request)
        member.session_timeout_ms = request.session_timeout_ms
        # The client no longer waits for the response to its previous request.
        self._answer_join(
            member, join_error(KafkaErrorCode.REBALANCE_IN_PROGRESS, member.member_id)
        )
        self.members.set_join_reply(member, reply)

    def _joined(self, member_id: str, *, with_members: bool) -> JoinGroupResponse:
        assert self.protocol_name is not None, self.state
        return JoinGroupResponse(
            int(OK),
            self.generation_id,
            self.protocol_type,
            self.protocol_name,
            self.members.leader or "",
            skip_assignment=False,
            member_id=member_id,
            members=self.members.as_leader_sees_them(self.protocol_name) if with_members else (),
        )

    # ---- static members ------------------------------------------------------------------------

    def _replace_static(
        self, instance_id: str, new_id: str, request: JoinGroupRequest, reply: JoinReply
    ) -> None:
        """Replace the process of a static member, if possible without a rebalance."""
        members = self.members
        old_id = members.static_ids[instance_id]
        old_leader = members.leader
        member = members.by_id[old_id]

        # Fence the old process, and let the new one take its place.
        self._answer_join(member, join_error(KafkaErrorCode.FENCED_INSTANCE_ID, old_id))
        member.answer_sync(sync_error(KafkaErrorCode.FENCED_INSTANCE_ID))
        members.rename_static(instance_id, new_id)
        self._note("joined", f"{STATIC_RESTART} {instance_id}", member)
        if old_id in self._unsynced:
            self._unsynced.remove(old_id)
            self._unsynced.add(new_id)

        # The old values are needed for a rollback if the record can't be stored.
        old_protocols = member.protocols
        old_timeouts = member.rebalance_timeout_ms, member.session_timeout_ms
        self._update(member, request, reply)
        self._touch(member)

        if self.state is GroupState.COMPLETING:
            # The leader may already be assigning partitions to the old member id.
            self._prepare_rebalance(f"static member {instance_id} was replaced")
            return
        if self.state is not GroupState.STABLE:
            return
        if members.select_protocol() != self.protocol_name:
            self._prepare_rebalance(f"static member {instance_id} changed its protocols")
            return

        # No rebalance is needed, but the new id must be stored before the member learns it.
        # Otherwise, the next coordinator would fence the new process.
        generation_id = self.generation_id

        def on_written(error_code: KafkaErrorCode) -> None:
            if self.state is not GroupState.STABLE or self.generation_id != generation_id:
                return  # a rebalance has begun, and its end answers the request
            if members.static_ids.get(instance_id) != new_id:
                return  # the member was replaced again or removed, which answered its request

            if error_code is not OK:
                members.rename_static(instance_id, old_id)
                members.set_protocols(member, old_protocols)
                member.rebalance_timeout_ms, member.session_timeout_ms = old_timeouts
                self._answer_join(member, join_error(store_error(error_code)))
                return

            joined = self._joined(new_id, with_members=False)
            if request.can_skip_assignment:
                if members.leader == new_id:
                    joined = self._joined(new_id, with_members=True)._replace(skip_assignment=True)
            else:
                # An older client that knows it is the leader would compute assignments, although a
                # stable group ignores them. So the response has the former member id of the leader.
                joined = joined._replace(leader=old_leader or "")
            self._answer_join(member, joined)

        assignments = {member.member_id: member.assignment for member in members.by_id.values()}
        self._store(assignments, on_written)

    # ---- rebalance -----------------------------------------------------------------------------

    def _note(self, kind: str, reason: str, member: Member) -> None:
        self.history.add(kind, reason, member.member_id, member.client.client_id)

    def _rebalance_if_possible(self, reason: str) -> None:
        if self.state is not GroupState.PREPARING:
            self._prepare_rebalance(reason)

    def begin_rebalance(self, reason: str) -> None:
        """Begin a rebalance without a change of members, unless one is being prepared."""
        if self.state is not GroupState.PREPARING:
            self.history.add("other", reason)
            self._prepare_rebalance(reason)

    def _prepare_rebalance(self, reason: str) -> None:
        """Ask all members to rejoin, in response to their next heartbeat or waiting request."""
        context = self._context
        members = self.members
        if self.state is GroupState.COMPLETING:
            self._propagate_assignments(KafkaErrorCode.REBALANCE_IN_PROGRESS)
        self._unsynced.clear()

        # An empty group can't know who else will join, so it waits for a fixed delay instead.
        wait_ms = members.rebalance_timeout_ms
        if self.state is GroupState.EMPTY:
            self._initial_delay = InitialDelay(context, wait_ms)
            wait_ms = context.settings.group_initial_rebalance_delay_ms

        self._enter(GroupState.PREPARING)
        self.last_rebalance = (reason[:1000], self.state_timestamp_ms)
        context.timers.arm(self._phase_timer, wait_ms)
        context.log.info(
            "group_rebalancing",
            group_id=self.group_id,
            generation_id=self.generation_id,
            reason=reason,
        )
        self._try_complete_join()

    def _try_complete_join(self) -> None:
        if self._initial_delay is None:
            if self.members.have_all_joined:
                self._complete_join()
        elif wait_ms := self._initial_delay.arrivals_wait_ms(self.group_id, self.members):
            self._context.timers.arm(self._phase_timer, wait_ms)
        elif wait_ms is not None:
            self._complete_join()

    def _complete_join(self) -> None:
        """Begin the next generation with the members that joined, and all static members."""
        context = self._context
        members = self.members
        for member in list(members.by_id.values()):
            if member.join_reply is None and member.group_instance_id is None:
                self._note("removed", "it did not join within its rebalance timeout", member)
                self._remove(member.member_id)

        if members.by_id and not members.elect_leader():
            # Only static members are left: wait until they join or their sessions expire.
            wait_ms = max(members.rebalance_timeout_ms, MIN_REPEATED_JOIN_MS)
            context.timers.arm(self._phase_timer, wait_ms)
            return

        context.timers.cancel(self._phase_timer)
        context.arrivals.clear(self.group_id)
        self._initial_delay = None
        self._is_storing = False
        self.generation_id += 1
        if not members.by_id:
            self._become_empty()
            return

        self.protocol_name = members.select_protocol()
        self._subscribed_topics = self._find_subscribed_topics()
        self._enter(GroupState.COMPLETING)
        context.log.info(
            "group_generation_started",
            group_id=self.group_id,
            generation_id=self.generation_id,
            members_count=len(members),
        )

        # Every member must now send SyncGroup in time. Only the leader gets the list of members,
        # from which it computes the assignment.
        self._unsynced = set(members.by_id)
        context.timers.arm(self._phase_timer, members.rebalance_timeout_ms)
        for member in members.by_id.values():
            member.is_new = False
            self._touch(member)
            is_leader = member.member_id == members.leader
            if member.join_reply is not None:
                self._answer_join(member, self._joined(member.member_id, with_members=is_leader))

    def _become_empty(self) -> None:
        self.protocol_name = None
        self._subscribed_topics = self._find_subscribed_topics()
        self._enter(GroupState.EMPTY)
        # If this record is lost, a restart restores the last members, whose sessions then expire.
        self._store({}, lambda _error_code: None)

    def _find_subscribed_topics(self) -> frozenset[str] | None:
        if self.protocol_type != CONSUMER_PROTOCOL_TYPE:
            return None
        name = self.protocol_name
        if name is None:
            return frozenset()
        return subscribed_topics([member.metadata(name) for member in self.members.by_id.values()])

    def _enter(self, state: GroupState) -> None:
        self.state = state
        self.state_timestamp_ms = self._context.clock.wall_ms()

    # ---- assignments ---------------------------------------------------------------------------

    def sync(self, request: SyncGroupRequest, reply: SyncReply) -> None:
        """Reply with the member's assignment once the assignments of the leader are stored."""
        problem = self._sync_problem(request)
        if problem is not OK:
            reply(sync_error(problem))
            return

        member = self.members.by_id[request.member_id]
        self._unsynced.discard(member.member_id)
        if not self._unsynced:
            self._context.timers.cancel(self._phase_timer)

        if self.state is GroupState.STABLE:
            self._touch(member)
            reply(self._synced(member))
            return

        # This request has to wait, and replaces any earlier one from the same member.
        member.answer_sync(sync_error(KafkaErrorCode.REBALANCE_IN_PROGRESS))
        member.sync_reply = reply

        if member.member_id == self.members.leader and not self._is_storing:
            sent = {entry.member_id: entry.assignment for entry in request.assignments}
            assignments = {member_id: sent.get(member_id, b"") for member_id in self.members.by_id}
            self._is_storing = True
            self._store(assignments, partial(self._on_assignments_written, self.generation_id))

    def _sync_problem(self, request: SyncGroupRequest) -> KafkaErrorCode:
        problem = self._member_problem(request.member_id, request.group_instance_id)
        if problem is not OK:
            return problem
        if request.generation_id != self.generation_id:
            return KafkaErrorCode.ILLEGAL_GENERATION
        if request.protocol_type not in {None, self.protocol_type}:
            return KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if request.protocol_name not in {None, self.protocol_name}:
            return KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self.state is GroupState.PREPARING:
            return KafkaErrorCode.REBALANCE_IN_PROGRESS
        return OK

    def _synced(self, member: Member) -> SyncGroupResponse:
        return SyncGroupResponse(int(OK), self.protocol_type, self.protocol_name, member.assignment)

    def _store(
        self, assignments: dict[str, bytes], on_written: Callable[[KafkaErrorCode], None]
    ) -> None:
        """Append this generation to the log."""
        name = self.protocol_name
        members = [
            member.as_stored(name, assignments[member.member_id])
            for member in self.members.by_id.values()
        ]
        value = GroupValue(
            self.protocol_type or "",
            self.generation_id,
            name,
            self.members.leader,
            self.state_timestamp_ms,
            tuple(members),
        )

        def on_settled() -> None:
            self._unapplied_count -= 1

        def on_result(error_code: KafkaErrorCode) -> None:
            self._context.writer.when_settled(error_code, on_settled)
            on_written(error_code)

        self._context.writer.write([(GroupKey(self.group_id), value)], on_result)
        self._unapplied_count += 1

    def _on_assignments_written(self, generation_id: int, error_code: KafkaErrorCode) -> None:
        if generation_id != self.generation_id:
            return
        if error_code is OK:
            if self.state is GroupState.STABLE:  # set by `apply`, unless a rebalance has begun
                self._propagate_assignments(OK)
        elif self.state is GroupState.COMPLETING:
            self._is_storing = False
            self._propagate_assignments(store_error(error_code))
            self.begin_rebalance(f"the assignments were not stored: {error_code.name}")

    def _propagate_assignments(self, error_code: KafkaErrorCode) -> None:
        for member in self.members.by_id.values():
            if error_code is not OK:
                member.assignment = b""
            if member.sync_reply is not None:
                # The session did not expire while the request waited, so it needs a new deadline.
                self._touch(member)
                response = self._synced(member) if error_code is OK else sync_error(error_code)
                member.answer_sync(response)

    # ---- sessions ------------------------------------------------------------------------------

    def heartbeat(self, request: HeartbeatRequest) -> KafkaErrorCode:
        """Extend the session of a member."""
        problem = self._generation_problem(
            request.generation_id, request.member_id, request.group_instance_id
        )
        if problem is not OK:
            return problem
        self._touch(self.members.by_id[request.member_id])
        return KafkaErrorCode.REBALANCE_IN_PROGRESS if self.state is GroupState.PREPARING else OK

    def _generation_problem(
        self, generation_id: int, member_id: str, group_instance_id: str | None
    ) -> KafkaErrorCode:
        problem = self._member_problem(member_id, group_instance_id)
        if problem is OK and generation_id != self.generation_id:
            return KafkaErrorCode.ILLEGAL_GENERATION
        return problem

    def _member_problem(self, member_id: str, group_instance_id: str | None) -> KafkaErrorCode:
        members = self.members
        if group_instance_id is not None:
            current_id = members.static_ids.get(group_instance_id)
            if current_id is not None and current_id != member_id:
                return KafkaErrorCode.FENCED_INSTANCE_ID
            if current_id is None:
                return KafkaErrorCode.UNKNOWN_MEMBER_ID
        if member_id in members.by_id:
            return OK
        self.history.on_returned(member_id, ("removed",))
        return KafkaErrorCode.UNKNOWN_MEMBER_ID

    def _touch(self, member: Member) -> None:
        self._context.timers.arm(member.session_timer, member.session_timeout_ms)

    def _on_session_expired(self, member: Member) -> None:
        is_waiting = member.join_reply is not None or member.sync_reply is not None
        if member.is_new or not is_waiting:
            self._note("removed", "its session expired", member)
            self._drop(member, "its session expired")
            self._on_removed(f"member {member.member_id} was removed: its session expired")

    def _on_pending_expired(self, member_id: str) -> None:
        self._forget_pending(member_id)
        if self.state is GroupState.PREPARING:
            self._try_complete_join()

    def _on_phase_expired(self) -> None:
        if self.state is GroupState.PREPARING:
            if self._initial_delay is None:
                self._complete_join()
            elif extension_ms := self._initial_delay.extend():
                self._context.timers.arm(self._phase_timer, extension_ms)
            else:
                self._try_complete_join()
        elif self._unsynced:
            for member_id in self._unsynced.copy():
                if member := self.members.by_id.get(member_id):
                    self._note("removed", "it did not ask for its assignment", member)
                self._remove(member_id)
            self._prepare_rebalance("members did not ask for their assignment")

    # ---- committed offsets ---------------------------------------------------------------------

    def check_commit(
        self,
        request: OffsetCommitRequest,
        partitions: Sequence[OffsetCommitPartition],
        is_transactional: bool,
    ) -> KafkaErrorCode:
        """Accept commits from the current generation. Such a commit also extends the session."""
        if is_transactional and is_anonymous(request):
            return OK

        # Other non-members, such as admin tools, may commit only while the group is empty.
        generation_id = request.generation_id
        member_id = request.member_id
        if generation_id < 0:
            if self.state is GroupState.EMPTY:
                return OK
            if not member_id and request.group_instance_id is None:
                return KafkaErrorCode.UNKNOWN_MEMBER_ID

        problem = self._generation_problem(generation_id, member_id, request.group_instance_id)
        if problem is not OK:
            return problem

        # The member has no assignment yet, but its producer needn't wait for one (KIP-447).
        if self.state is GroupState.COMPLETING:
            return OK if is_transactional else KafkaErrorCode.REBALANCE_IN_PROGRESS

        self._touch(self.members.by_id[member_id])
        return OK

    def check_offset_deletion(self) -> KafkaErrorCode:
        # Only consumers have subscriptions that show which offsets are still in use.
        if self.is_empty or self.protocol_type == CONSUMER_PROTOCOL_TYPE:
            return OK
        return KafkaErrorCode.NON_EMPTY_GROUP

    def subscribed_topics(self) -> frozenset[str] | None:
        return frozenset() if self.is_empty else self._subscribed_topics

    def offset_expiry(self) -> OffsetExpiry | None:
        if self.protocol_type is None:  # the group never had members
            return OffsetExpiry()
        if self.is_empty:
            return OffsetExpiry(start_ms=self.state_timestamp_ms)

        # During a rebalance, the subscriptions may be out of date (KAFKA-13636).
        if self.state is GroupState.STABLE and self._subscribed_topics is not None:
            return OffsetExpiry(exempt_topics=self._subscribed_topics)
        return None

    # ---- leave ---------------------------------------------------------------------------------

    def leave(self, request: LeaveGroupRequest) -> LeaveGroupResponse:
        """Remove members, which starts a rebalance."""
        results = [
            LeftMember(leaving.member_id, leaving.group_instance_id, int(self._leave(leaving)))
            for leaving in request.members
        ]
        if not all(result.error_code for result in results):
            self._on_removed("members left")
        return LeaveGroupResponse(int(OK), tuple(results))

    def evict(self, member_ids: Sequence[str], reason: str) -> None:
        leaving = [LeavingMember(member_id, None, reason) for member_id in member_ids]
        self.leave(LeaveGroupRequest(self.group_id, tuple(leaving)))

    def _leave(self, leaving: LeavingMember) -> KafkaErrorCode:
        member_id = leaving.member_id
        instance_id = leaving.group_instance_id
        if not member_id and instance_id is not None:  # sent by an administrator
            member_id = self.members.static_ids.get(instance_id, "")
        if member_id in self.members.pending:
            self._forget_pending(member_id)
            return OK

        problem = self._member_problem(member_id, instance_id)
        if problem is OK:
            member = self.members.by_id[member_id]
            self._note(
                "left", f"it left: {leaving.reason}" if leaving.reason else "it left", member
            )
            self._drop(member, leaving.reason or "it left")
        return problem

    def _drop(self, member: Member, reason: str) -> None:
        self._answer_join(member, join_error(KafkaErrorCode.UNKNOWN_MEMBER_ID))
        self._remove(member.member_id)
        self._context.log.info(
            "group_member_removed",
            group_id=self.group_id,
            member_id=member.member_id,
            reason=reason,
        )

    def _on_removed(self, reason: str) -> None:
        if self.state is GroupState.PREPARING:
            self._try_complete_join()
        elif self.state is not GroupState.EMPTY:
            self._prepare_rebalance(reason)

    def _remove(self, member_id: str) -> None:
        member = self.members.remove(member_id)
        self._unsynced.discard(member_id)
        self._forget_pending(member_id)
        if member is not None:
            member.answer_sync(sync_error(KafkaErrorCode.UNKNOWN_MEMBER_ID))
            self._context.timers.discard(member.session_timer)

    def forget_pending_members(self) -> None:
        for member_id in list(self.members.pending):
            self._forget_pending(member_id)

    def _forget_pending(self, member_id: str) -> None:
        timer = self.members.pending.pop(member_id, None)
        if timer is not None:
            self._context.timers.cancel(timer)

    def _answer_join(self, member: Member, response: JoinGroupResponse) -> None:
        """Answer the waiting JoinGroup request of a member, if there is one."""
        reply = member.join_reply
        if reply is not None:
            self.members.set_join_reply(member, None)
            reply(response)

    # ---- records -------------------------------------------------------------------------------

    def apply(self, value: GroupValue | None) -> None:
        """Apply a stored generation, or the group's deletion if `value` is None.

        A replay restores the members from the record. In a live group, the record of the current
        generation puts the assignments in force, unless another rebalance has begun.
        """
        if value is None:
            # If members have joined since the deletion was decided, the group continues.
            if self.state is GroupState.EMPTY and not self._unapplied_count:
                self.generation_id = 0
                self.protocol_type = None
                self.protocol_name = None
                self._subscribed_topics = None
        elif value.generation_id > self.generation_id:
            self._restore(value)
        elif value.generation_id == self.generation_id and self.state is GroupState.COMPLETING:
            for stored in value.members:
                self.members.by_id[stored.member_id].assignment = stored.assignment
            self._is_storing = False
            self._enter(GroupState.STABLE)

    def _restore(self, value: GroupValue) -> None:
        assert not self.members.by_id, (self.group_id, self.generation_id, value.generation_id)
        self.generation_id = value.generation_id
        self.protocol_type = value.protocol_type or None
        self.protocol_name = value.protocol_name

        # The record holds only the chosen protocol. Members list the others when they rejoin.
        for stored in value.members:
            member = Member(
                stored.member_id,
                stored.group_instance_id,
                ClientIdentity(stored.client_id, stored.client_host),
                (JoinGroupProtocol(value.protocol_name or "", stored.subscription),),
                rebalance_timeout_ms=stored.rebalance_timeout_ms,
                session_timeout_ms=stored.session_timeout_ms,
                on_session_expired=self._on_session_expired,
            )
            member.assignment = stored.assignment
            self.members.add(member)
        if value.leader in self.members.by_id:
            self.members.leader = value.leader

        self.state = GroupState.STABLE if value.members else GroupState.EMPTY
        self.state_timestamp_ms = value.state_timestamp_ms
        self._subscribed_topics = self._find_subscribed_topics()

    def stored_keys(self) -> list[bytes]:
        # The first generation writes the group's only record.
        return [encode_group_key(self.group_id)] if self.generation_id else []

    def final_tombstones(self) -> list[Record]:
        return [(GroupKey(self.group_id), None)] if self.generation_id else []

    def start(self) -> None:
        for member in self.members.by_id.values():
            self._touch(member)
        if len(self.members) > self._context.settings.group_max_size:
            self._prepare_rebalance("the group has more members than group.max.size")

    def abandon(self, code: KafkaErrorCode) -> None:
        for member in self.members.by_id.values():
            self._context.timers.discard(member.session_timer)
            self._answer_join(member, join_error(code, member.member_id))
            member.answer_sync(sync_error(code))
        self.forget_pending_members()
        self._context.timers.discard(self._phase_timer)
        self.state = GroupState.DEAD


def _rebalance_timeout_ms(request: JoinGroupRequest) -> int:
    timeout_ms = request.rebalance_timeout_ms
    return request.session_timeout_ms if timeout_ms < 0 else timeout_ms
