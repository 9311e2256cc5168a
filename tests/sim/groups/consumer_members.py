"""Processes that take part in a simulated group, with the consumer or the classic protocol.

A process reads its partitions until it gives them up, or until its lease ends: the session timeout
after it sent its last successful request. Before that, no other process may get them.
"""

from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker import classic_subscriptions as formats
from duolog_protocol.broker import consumer_group_messages as cm
from duolog_protocol.broker import group_messages as gm
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.types import TopicPartition
from kbroker.groups.pure.classic.members import ClientIdentity
from kbroker.groups.pure.consumers.member import Partition, by_topic

if TYPE_CHECKING:
    from .consumer_world import ConsumerGroupWorld

GROUP: Final = "g"
SESSION_MS: Final = 10_000
REBALANCE_MS: Final = 15_000
CLIENT: Final = ClientIdentity("c", "/10.0.0.1")


class Process:
    """A member with the consumer protocol."""

    def __init__(self, world: ConsumerGroupWorld, name: str, instance_id: str | None) -> None:
        self.world, self.member_id, self.instance_id = world, name, instance_id
        self.names, self.regex = world.new_subscription()
        self.epoch = 0
        self.owned: set[Partition] = set()
        self.assigned: set[Partition] = set()
        self.past: list[tuple[int, Partition]] = []
        """Partitions that it has given up, each with the epoch in which it owned them."""
        self.lease_ms = 0
        self.sent_ms: int | None = None
        """Time of the request in flight."""
        self.is_stuck = False
        """It sends heartbeats, but gives up no partition."""
        self.is_known = False
        """The coordinator has the subscription, and the process has the assignment."""

    def lose(self) -> None:
        """Give up all partitions, and join again."""
        self.epoch, self.owned, self.assigned, self.past = 0, set(), set(), []
        self.is_known = self.is_stuck = False

    def on_lost_response(self) -> None:
        self.is_known = False

    def act(self) -> None:
        surplus = self.owned - self.assigned
        if surplus and not self.is_stuck and self.world.rng.random() < 0.5:
            self.past += [(self.epoch, each) for each in sorted(surplus)]
            self.owned -= surplus
            self.is_known = False
        request = cm.ConsumerGroupHeartbeatRequest(
            GROUP, self.member_id, self.epoch, self.instance_id
        )
        if not self.is_known:
            request = request._replace(
                rebalance_timeout_ms=REBALANCE_MS,
                subscribed_topic_names=self.names,
                subscribed_topic_regex=self.regex,
                server_assignor=self.world.assignor,
                topic_partitions=tuple(by_topic(self.owned).items()),
            )
        reply = self.world.reply_to(self, self._on_heartbeat)
        self.world.coordinator.consumer_heartbeat(request, CLIENT, reply)

    def _on_heartbeat(self, response: Any, sent_ms: int) -> None:
        self.is_known = not response.error_code
        if response.error_code in _REMOVED:
            self.world.mark(Code(response.error_code).name)
            self.lose()
        elif not response.error_code:
            self.epoch, self.lease_ms = response.member_epoch, sent_ms + SESSION_MS
            if response.assignment is not None:
                topics = response.assignment.topic_partitions
                self.assigned = {(x, each) for x, numbers in topics for each in numbers}
                self.world.take(self, self.assigned)

    def leave(self) -> None:
        epoch = -2 if self.instance_id and self.world.rng.random() < 0.7 else -1
        request = cm.ConsumerGroupHeartbeatRequest(GROUP, self.member_id, epoch, self.instance_id)
        self.world.coordinator.consumer_heartbeat(request, CLIENT, lambda _response: None)


_REMOVED: Final = {Code.UNKNOWN_MEMBER_ID, Code.FENCED_MEMBER_EPOCH, Code.GROUP_ID_NOT_FOUND}


class ClassicProcess(Process):
    """A member with the classic protocol, eager or cooperative."""

    def __init__(self, world: ConsumerGroupWorld, instance_id: str | None) -> None:
        super().__init__(world, "", instance_id)
        self.names, self.regex = self.names or ("a",), ""
        self._joined: Any = None

    def on_lost_response(self) -> None:
        self.is_known, self._joined = False, None

    def lose(self) -> None:
        super().lose()
        self._joined = None

    def act(self) -> None:
        world, member = self.world, (self.member_id, self.instance_id)
        if self._joined is not None:
            request = gm.SyncGroupRequest(GROUP, self.epoch, *member, None, None, self._assign())
            self._joined = None
            world.coordinator.sync(request, world.reply_to(self, self._on_synced))
        elif self.is_known and (self.owned <= self.assigned or world.rng.random() < 0.5):
            code = world.coordinator.heartbeat(gm.HeartbeatRequest(GROUP, self.epoch, *member))
            if code in (Code.NONE, Code.REBALANCE_IN_PROGRESS):
                self.lease_ms = world.clock.now_ms() + SESSION_MS
            self._on_code(code)
        else:
            self.owned &= self.assigned if world.is_cooperative else set()
            owned = tuple([TopicPartition(x[0].lower(), n) for x, n in sorted(self.owned)])
            subscription = formats.encode_subscription(
                formats.Subscription(self.names, None, owned)
            )
            join = gm.JoinGroupRequest(
                GROUP,
                SESSION_MS,
                10**7,
                *member,
                "consumer",
                (gm.JoinGroupProtocol("p", subscription),),
                None,
                True,
                False,
            )
            world.coordinator.join(join, CLIENT, world.reply_to(self, self._on_joined))

    def _on_code(self, code: int) -> None:
        self.is_known = not code
        if code in (Code.UNKNOWN_MEMBER_ID, Code.ILLEGAL_GENERATION, Code.FENCED_INSTANCE_ID):
            self.lose()
            self.member_id = self.member_id if code == Code.ILLEGAL_GENERATION else ""

    def _on_joined(self, response: Any, _sent_ms: int) -> None:
        self._on_code(response.error_code)
        self.is_known = False
        if response.error_code in (Code.NONE, Code.MEMBER_ID_REQUIRED):
            self.member_id = response.member_id
        if not response.error_code:
            self.epoch, self._joined = response.generation_id, response

    def _assign(self) -> tuple[gm.SyncGroupAssignment, ...]:
        """As the leader, distribute the partitions; one that changes its owner gets none yet."""
        wishes = {
            x.member_id: formats.decode_subscription(x.metadata) for x in self._joined.members
        }
        result: dict[str, list[TopicPartition]] = {each: [] for each in wishes}
        for name, topic in self.world.image.topics.items():
            readers = sorted([each for each in wishes if name in wishes[each].topics])
            for number in topic.partitions if readers else ():
                tp, reader = TopicPartition(name, number), readers[number % len(readers)]
                if not any(tp in x.owned for other, x in wishes.items() if other != reader):
                    result[reader].append(tp)
        return tuple(
            gm.SyncGroupAssignment(
                each, formats.encode_assignment(formats.Assignment(tuple(found)))
            )
            for each, found in result.items()
        )

    def _on_synced(self, response: Any, sent_ms: int) -> None:
        self._on_code(response.error_code)
        if not response.error_code:
            topics = self.world.image.topics
            found = formats.decode_assignment(response.assignment).partitions
            self.assigned = {(topics[name].topic_id, number) for name, number in found}
            self.lease_ms = sent_ms + SESSION_MS
            self.world.take(self, self.assigned)

    def leave(self) -> None:
        leaving = gm.LeavingMember(self.member_id, self.instance_id, None)
        self.world.coordinator.leave(gm.LeaveGroupRequest(GROUP, (leaving,)))
