"""What the tests of consumer groups share: a coordinator with a log and a clock of its own."""

import itertools

from duolog_protocol.broker.group_messages import (
    HeartbeatRequest,
    JoinGroupProtocol,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeavingMember,
    OffsetCommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchGroup,
    SyncGroupAssignment,
    SyncGroupRequest,
    SyncGroupResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from kbroker.coordinator.pure.replay import Replay
from kbroker.coordinator.pure.timers import Timers
from kbroker.groups.pure.classic.members import ClientIdentity
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.groups.pure.offsets_topic_records import decode_record
from kbroker.metadata.metadata_image import EMPTY_IMAGE, MetadataImage
from kbroker.settings.pure.group_settings import GroupSettings

OK = KafkaErrorCode.NONE
SESSION_MS = 10_000
REBALANCE_MS = 60_000


class Reply[T]:
    """Receives an answer."""

    def __init__(self) -> None:
        self.messages: list[T] = []

    def __call__(self, message: T) -> None:
        self.messages.append(message)

    @property
    def has_come(self) -> bool:
        return bool(self.messages)

    @property
    def message(self) -> T:
        assert len(self.messages) == 1, self.messages
        return self.messages[0]


def subscription(*topics: str) -> bytes:
    """`ConsumerProtocolSubscription` version 0."""
    names = [len(name).to_bytes(2, "big") + name.encode() for name in topics]
    return b"\0\0" + len(topics).to_bytes(4, "big") + b"".join(names) + b"\xff\xff\xff\xff"


class Groups:
    """One coordinator. Its log acknowledges at once while `is_writing`, else in `write`."""

    def __init__(
        self,
        log: bytes = b"",
        *,
        group_id: str = "g",
        first_number: int = 1,
        image: MetadataImage = EMPTY_IMAGE,
        **settings: int,
    ) -> None:
        """`first_number` is the number in the id of the first new member."""
        self.group_id = group_id
        self.settings = GroupSettings(**settings)
        self.clock = ManualClock()
        self.timers = Timers(self.clock, lambda: None)
        self.events = RecordingLogger()
        self.is_writing = True
        self.log = log
        numbers = itertools.count(first_number)
        self.coordinator = PartitionCoordinator(
            self.settings,
            self.timers,
            self.clock,
            new_uuid=lambda: str(next(numbers)),
            log=self.events,
            on_decided=lambda: None,
            image=lambda: image,
        )
        replay = Replay(self.coordinator.apply, decode_record)
        replay.add(log)
        while not replay.apply_some(10):
            pass
        list(self.coordinator.start())

    def restarted(self) -> Groups:
        """Another broker that has read the log."""
        return Groups(self.log, group_id=self.group_id)

    def write(self, error_code: KafkaErrorCode = OK) -> None:
        """Append what was decided."""
        writer = self.coordinator.writer
        while (batch := writer.take_batch(self.clock.wall_ms())) is not None:
            if error_code is OK:
                self.log += batch.encoded
            writer.on_appended(batch, error_code)

    def settle(self) -> None:
        """Do what is due."""
        self.timers.expire()
        if self.is_writing:
            self.write()

    def wait(self, elapsed_ms: int) -> None:
        """Let time pass, and call the timers when they are due."""
        end_ms = self.clock.now_ms() + elapsed_ms
        while (due_ms := self.timers.deadline_ms()) is not None and due_ms <= end_ms:
            self.clock.advance(max(due_ms - self.clock.now_ms(), 0))
            self.settle()
        self.clock.advance(end_ms - self.clock.now_ms())

    # ---- requests ------------------------------------------------------------------------------

    def join(
        self,
        member_id: str = "",
        *,
        instance_id: str | None = None,
        protocols: dict[str, bytes] | None = None,
        protocol_type: str = "consumer",
        session_ms: int = SESSION_MS,
        rebalance_ms: int = REBALANCE_MS,
        is_member_id_required: bool = False,
        can_skip_assignment: bool = True,
        client_id: str = "c",
    ) -> Reply[JoinGroupResponse]:
        if protocols is None:
            protocols = {"range": subscription("a")}
        request = JoinGroupRequest(
            self.group_id,
            session_ms,
            rebalance_ms,
            member_id,
            instance_id,
            protocol_type,
            tuple(JoinGroupProtocol(*each) for each in protocols.items()),
            None,
            is_member_id_required,
            can_skip_assignment,
        )
        reply = Reply[JoinGroupResponse]()
        self.coordinator.join(request, ClientIdentity(client_id, "/127.0.0.1"), reply)
        self.settle()
        return reply

    def sync(
        self,
        member_id: str,
        generation_id: int,
        *,
        instance_id: str | None = None,
        protocol_name: str | None = None,
        **assignments: bytes,
    ) -> Reply[SyncGroupResponse]:
        """Assignments are named by member ids with `_` for `-`."""
        request = SyncGroupRequest(
            self.group_id,
            generation_id,
            member_id,
            instance_id,
            None,
            protocol_name,
            tuple(
                SyncGroupAssignment(name.replace("_", "-"), each)
                for name, each in assignments.items()
            ),
        )
        reply = Reply[SyncGroupResponse]()
        self.coordinator.sync(request, reply)
        self.settle()
        return reply

    def heartbeat(
        self, member_id: str, generation_id: int, *, instance_id: str | None = None
    ) -> KafkaErrorCode:
        request = HeartbeatRequest(self.group_id, generation_id, member_id, instance_id)
        return self.coordinator.heartbeat(request)

    def leave(self, *member_ids: str, instance_id: str | None = None) -> list[int]:
        members = tuple(LeavingMember(each, instance_id, None) for each in member_ids)
        response = self.coordinator.leave(LeaveGroupRequest(self.group_id, members))
        self.settle()
        return [each.error_code for each in response.members]

    def commit(
        self,
        member_id: str = "",
        generation_id: int = -1,
        *,
        instance_id: str | None = None,
        retention_ms: int = -1,
        **offsets: int,
    ) -> Reply[OffsetCommitResponse]:
        """`a0=5` is offset 5 of partition 0 of topic a."""
        partitions = tuple(
            OffsetCommitPartition(name[0], int(name[1:]), offset, -1, None)
            for name, offset in offsets.items()
        )
        request = OffsetCommitRequest(
            self.group_id, generation_id, member_id, instance_id, retention_ms, partitions
        )
        reply = Reply[OffsetCommitResponse]()
        self.coordinator.commit_offsets(request, reply)
        self.settle()
        return reply

    def offsets(self, *, require_stable: bool = False) -> dict[str, int]:
        request = OffsetFetchGroup(self.group_id, None, -1, None)
        found = self.coordinator.fetch_offsets(request, require_stable=require_stable)
        return {f"{each.topic}{each.partition}": each.offset for each in found.partitions}

    def state(self) -> str:
        return self.coordinator.describe_group(self.group_id).state

    # ---- whole rebalances ----------------------------------------------------------------------

    def stable(self, count: int = 1) -> list[str]:
        """A stable group with so many members; returns their ids, the leader's first."""
        members = [self.join().message.member_id]
        for _ in range(count - 1):
            new = self.join()
            for each in members:
                self.join(each)
            members.append(new.message.member_id)
        self.sync_all(members)
        return members

    def sync_all(self, members: list[str]) -> None:
        generation_id = self.coordinator.groups[self.group_id].protocol.generation_id
        assignments = {each.replace("-", "_"): each.encode() for each in members}
        for each in reversed(members):  # the leader last
            self.sync(each, generation_id, **assignments)
        assert self.state() == "Stable", self.state()
