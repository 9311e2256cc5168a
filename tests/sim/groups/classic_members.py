"""Simulated members of consumer groups, and what they must observe.

A member sends one request at a time to the real request handlers. It handles the response at its
next turn. `GroupRecord` collects the responses of all members of a group, and checks:

    OneOwner        two members of one generation never own the same partition
    OldGeneration   a member of an old generation cannot commit or extend its session
    OwnAssignment   a member gets the assignment that the leader made for this member
"""

import random
from collections.abc import Callable
from typing import Any, Final, Protocol

from duolog_protocol.apis import AnyApi
from duolog_protocol.broker import group_messages as gm
from duolog_protocol.error_codes import KafkaErrorCode as Code
from kbroker.network.requests import Address

TOPIC: Final = "records"
PARTITIONS: Final = 4
SESSION_MS: Final = (6_000, 10_000)
STATIC_SESSION_MS: Final = (10_000, 50_000, 50_000)
"""With the longer one, a static member stays in its group through a whole rebalance."""
REBALANCE_MS: Final = 10_000
REJOIN: Final = {Code.UNKNOWN_MEMBER_ID, Code.ILLEGAL_GENERATION, Code.REBALANCE_IN_PROGRESS}


class Request:
    """A request in flight. The handler uses it as its `RequestContext`."""

    def __init__(self, peer: str, on_answer: Callable[[Any], None]) -> None:
        self.peer = peer
        self.client_id = "simulated"
        self.local_address: Address | None = None
        self.attachments: dict[type, Any] = {}
        self.speaks_kafka = False
        self.forget: Callable[[], None] = lambda: None
        self._on_answer = on_answer
        self._is_answered = False

    def answer(self, message: Any) -> None:
        """Pass the response to the member."""
        assert not self._is_answered, message
        self._is_answered = True
        self._on_answer(message)

    def on_gone(self, forget: Callable[[], None]) -> None:
        """Remember what to call when the connection ends."""
        self.forget = forget

    def close(self, reason: str) -> None:
        """Group requests never close a connection."""
        raise AssertionError(reason)


class GroupRecord:
    """What the clients of one group know."""

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.era = 0
        """Grows when generation numbers start again: the group was deleted, or records lost."""
        self.owners: dict[int, dict[int, str]] = {}
        """Generation -> partition -> member, from the responses of SyncGroup."""
        self.floors: dict[int, int] = {}
        """The highest acknowledged offset of each partition. Each commit sends a higher one."""
        self.deleted: dict[int, int] = {}
        """For each partition, the highest offset that was sent before a deletion."""
        self.sent: dict[int, set[int]] = {number: set() for number in range(PARTITIONS)}
        self.active_ms = 0
        """Wall time of the last response that proves a commit or a member with an assignment."""

    @property
    def newest_generation(self) -> int:
        """The newest generation that a member takes part in."""
        return max(self.owners, default=0)

    def begin_era(self) -> None:
        """Forget the generations and offsets, which the broker may have forgotten as well."""
        self.era += 1
        self.owners.clear()
        self.floors.clear()


class Service(Protocol):
    """The broker, as its clients see it."""

    rng: random.Random

    def send(self, member: Member, api: AnyApi, request: Any) -> None:
        """Send a request. `member.on_answer` gets the response, unless the connection ends."""
        ...

    def is_loading(self, group_id: str) -> bool:
        """Whether the coordinator is still loading a group."""
        ...

    def next_offset(self) -> int:
        """Return a higher offset than all earlier ones."""
        ...

    def wall_ms(self) -> int:
        """Return the time of day."""
        ...

    def report(self, violation: str) -> None:
        """Record a violation."""
        ...


class Member:
    """A consumer."""

    def __init__(self, service: Service, group: GroupRecord, instance_id: str | None) -> None:
        self.service = service
        self.group = group
        self.instance_id = instance_id
        self.session_ms = service.rng.choice(SESSION_MS if not instance_id else STATIC_SESSION_MS)
        self.member_id = ""
        self.generation_id = -1
        self.era = -1
        self.partitions: list[int] = []
        self.is_synced = False
        self.owes_assignments = False
        self.is_fenced = False
        self.suspended_until_ms = 0
        self.request: Request | None = None
        self._is_in_rebalance = False
        """The last request was JoinGroup or SyncGroup."""
        self._sent_ms = 0
        self.next: Callable[[], None] = self.find
        self._handle: Callable[[Any], None]
        self._observe: Callable[[Any], None] | None = None

    @property
    def name(self) -> str:
        """Name that stays the same when a static member restarts."""
        return self.instance_id or self.member_id

    @property
    def is_joining(self) -> bool:
        """Whether a JoinGroup or SyncGroup request has waited for some time."""
        is_waiting = self.request is not None and self._is_in_rebalance
        return is_waiting and self._sent_ms < self.service.wall_ms()

    def act(self) -> None:
        """Handle the last response, or send the next request."""
        is_suspended = self.service.wall_ms() < self.suspended_until_ms
        if self.request is None and not self.is_fenced and not is_suspended:
            self.next()

    def send(
        self,
        api: AnyApi,
        request: Any,
        handle: Callable[[Any], None],
        observe: Callable[[Any], None] | None = None,
    ) -> None:
        """Send a request.

        `observe` records the response at once; `handle` gets it at the member's next turn.
        """
        self._handle, self._observe = handle, observe
        self.owes_assignments = False
        self._is_in_rebalance = api in {gm.JOIN_GROUP, gm.SYNC_GROUP}
        self._sent_ms = self.service.wall_ms()
        self.service.send(self, api, request)

    def on_answer(self, message: Any) -> None:
        """Handle the response at the next turn."""
        self.request = None
        if self._observe is not None:
            self._observe(message)
        handle = self._handle
        self.next = lambda: handle(message)

    def on_disconnected(self) -> None:
        """Find the coordinator again. Without a rebalance, the member keeps its generation."""
        if self.request is not None:
            self.request.forget()
            self.request = None
        self.next = self.find

    # ---- requests ------------------------------------------------------------------------------

    def find(self) -> None:
        """Find the coordinator, then join or go on."""
        request = gm.FindCoordinatorRequest(gm.GROUP_KEY_TYPE, (self.group.group_id,))
        self.send(gm.FIND_COORDINATOR, request, lambda _found: self._continue())

    def _continue(self) -> None:
        self.next = self.beat if self.is_synced else self.join
        self.next()

    def join(self) -> None:
        """Join the next generation."""
        self.is_synced = False
        protocols = (gm.JoinGroupProtocol("range", b"\0\0\0\0\0\1\0\7" + TOPIC.encode()),)
        request = gm.JoinGroupRequest(
            self.group.group_id,
            self.session_ms,
            REBALANCE_MS,
            self.member_id,
            self.instance_id,
            "consumer",
            protocols,
            None,
            True,
            True,
        )
        self.send(gm.JOIN_GROUP, request, self._on_joined)

    def _on_joined(self, joined: gm.JoinGroupResponse) -> None:
        self.next = self.join
        if joined.error_code == Code.MEMBER_ID_REQUIRED:
            self.member_id = joined.member_id
        elif joined.error_code:
            self._on_refused(joined.error_code)
            self.next = self.join
        else:
            self.member_id, self.generation_id = joined.member_id, joined.generation_id
            assignments: list[gm.SyncGroupAssignment] = []
            if joined.members and not joined.skip_assignment:
                assignments = self._assign(joined.members)
                self.owes_assignments = True
            self.next = lambda: self._sync(tuple(assignments))

    def _assign(self, members: tuple[gm.JoinGroupMember, ...]) -> list[gm.SyncGroupAssignment]:
        first = self.service.rng.randrange(len(members))
        assignments = []
        for place, each in enumerate(members, first):
            numbers = range(place % len(members), PARTITIONS, len(members))
            text = f"{each.group_instance_id or each.member_id} {' '.join(map(str, numbers))}"
            assignments.append(gm.SyncGroupAssignment(each.member_id, text.encode()))
        return assignments

    def _sync(self, assignments: tuple[gm.SyncGroupAssignment, ...]) -> None:
        request = gm.SyncGroupRequest(
            self.group.group_id,
            self.generation_id,
            self.member_id,
            self.instance_id,
            "consumer",
            "range",
            assignments,
        )
        self.send(gm.SYNC_GROUP, request, self._on_synced, self._observe_assignment)

    def _on_synced(self, synced: gm.SyncGroupResponse) -> None:
        self._on_refused(synced.error_code)
        if synced.error_code:
            self.next = self.join

    def _observe_assignment(self, synced: gm.SyncGroupResponse) -> None:
        if synced.error_code:
            return
        group = self.group
        name, *numbers = synced.assignment.decode().split(" ")
        if name != self.name:
            self.service.report(f"OwnAssignment: {self.name} got the assignment of {name!r}")
            return
        self.partitions = [int(each) for each in numbers if each]
        owners = group.owners.setdefault(self.generation_id, {})
        for number in self.partitions:
            owner = owners.setdefault(number, name)
            if owner != name:
                self.service.report(
                    f"OneOwner: {group.group_id} generation {self.generation_id}: partition "
                    f"{number} belongs to {owner} and {name}"
                )
        group.active_ms = self.service.wall_ms()
        self.is_synced, self.era = True, group.era

    def beat(self) -> None:
        """Extend the session with a heartbeat or a commit."""
        if self.partitions and self.service.rng.random() < 0.5:
            self._commit()
            return

        # Like Kafka, a coordinator accepts every heartbeat until it has loaded the group.
        is_loading = self.service.is_loading(self.group.group_id)
        newest = 0 if is_loading else self.group.newest_generation
        request = gm.HeartbeatRequest(
            self.group.group_id, self.generation_id, self.member_id, self.instance_id
        )

        def observe(answer: gm.HeartbeatResponse) -> None:
            if not answer.error_code:
                self._check_generation("heartbeat", newest)

        self.send(
            gm.HEARTBEAT, request, lambda answer: self._on_refused(answer.error_code), observe
        )

    def _commit(self) -> None:
        group = self.group
        number, offset = self.service.rng.choice(self.partitions), self.service.next_offset()
        newest = group.newest_generation
        group.sent[number].add(offset)
        request = gm.OffsetCommitRequest(
            group.group_id,
            self.generation_id,
            self.member_id,
            self.instance_id,
            -1,
            (gm.OffsetCommitPartition(TOPIC, number, offset, -1, None),),
        )

        def observe(response: gm.OffsetCommitResponse) -> None:
            if response.partitions[0].error_code or not self._check_generation("commit", newest):
                return
            if offset > group.deleted.get(number, 0):
                group.floors[number] = max(offset, group.floors.get(number, 0))

        self.send(
            gm.OFFSET_COMMIT,
            request,
            lambda response: self._on_refused(response.partitions[0].error_code),
            observe,
        )

    def _check_generation(self, what: str, newest: int) -> bool:
        """Check an accepted request. Returns false if the broker has forgotten generations."""
        if self.era != self.group.era:
            return False
        self.group.active_ms = self.service.wall_ms()
        if self.generation_id < newest:
            self.service.report(
                f"OldGeneration: {what} of {self.name} with generation {self.generation_id} was "
                f"accepted, the newest was {newest}"
            )
        return True

    def _on_refused(self, code: int) -> None:
        self.next = self.beat
        if code == Code.FENCED_INSTANCE_ID:
            self.is_fenced = True
        elif code in {Code.NOT_COORDINATOR, Code.COORDINATOR_NOT_AVAILABLE}:
            self.next = self.find
        elif code in REJOIN:
            if code == Code.UNKNOWN_MEMBER_ID:
                self.member_id = ""
            self.next = self.join

    def leave(self) -> None:
        """Leave the group. The member does not wait for the response."""
        if self.member_id:
            leaving = gm.LeavingMember(self.member_id, self.instance_id, None)
            request = gm.LeaveGroupRequest(self.group.group_id, (leaving,))
            self.send(gm.LEAVE_GROUP, request, lambda _response: None)
