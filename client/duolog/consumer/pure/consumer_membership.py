"""The state machine of a group member with `group_protocol="consumer"` (KIP-848).

In this protocol, the broker assigns the partitions. The module does no I/O. It has the same
methods, phases and returned actions as the module `group_membership`, which implements the classic
protocol.

Each row of the table has the old phases, the cause of the change in the arrow, the new phase, and
what happens in the new phase. The listener is the program's rebalance listener.

    OUTSIDE, IDLE --subscribe or poll-->  JOINING     the member sends heartbeats with epoch 0
    JOINING, STABLE --fewer partitions--> GIVING_UP   the listener handles the revoked partitions,
                                                      then the member reports them as released
    JOINING, STABLE --more partitions-->  TAKING      the listener handles the new partitions
    GIVING_UP, TAKING --listener done-->  STABLE
    any --broker removed the member-->    GIVING_UP   all partitions are lost; JOINING follows

Source: KIP-848.
"""

from collections.abc import Callable, Mapping
from typing import Final

from duolog_protocol.broker.classic_subscriptions import NO_GENERATION
from duolog_protocol.broker.consumer_group_messages import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import Error, broker_error
from duolog_protocol.types import TopicPartition

from ...backoff import Backoff
from ...brokers.pure.group_settings import GroupSettings
from .group_membership import (
    COORDINATOR_MOVED,
    NEVER_MS,
    Effect,
    Fail,
    FindCoordinator,
    GiveUp,
    GroupResponse,
    LookUpTopics,
    Partitions,
    Phase,
    Send,
    Take,
    idle_reason,
)

_REMOVED: Final = frozenset(
    {Code.UNKNOWN_MEMBER_ID, Code.FENCED_MEMBER_EPOCH, Code.GROUP_ID_NOT_FOUND}
)
_RESTING: Final = frozenset({Phase.OUTSIDE, Phase.IDLE, Phase.FAILED})
_ById = frozenset[tuple[str, int]]
"""Partitions with the ids of their topics."""


class ConsumerMembership:
    """State machine of one member; its states are listed at the top of the module."""

    def __init__(
        self,
        settings: GroupSettings,
        backoff: Backoff,
        member_id: str,
        id_of: Callable[[str], str | None],
    ) -> None:
        """`id_of` returns the id of a topic, if the metadata has it."""
        self._settings = settings
        self._backoff = backoff
        self._id_of = id_of
        self.member_id = member_id
        self.phase = Phase.OUTSIDE
        self.generation_id = NO_GENERATION
        """The member epoch; NO_GENERATION if the coordinator does not know this member."""
        self.lost_reason = ""
        self.polled_ms: int | None = None
        self.group_partitions: dict[str, int] = {}
        """Always empty: the broker watches the topics."""
        self._topics: frozenset[str] | None = None
        self._held: dict[TopicPartition, str] = {}
        """The topic id of each owned partition."""
        self._assigned: _ById = frozenset()
        self._confirmed: tuple[frozenset[str] | None, _ById] | None = None
        """The topics and partitions that the coordinator knows; None after an error."""
        self._sent: tuple[frozenset[str] | None, _ById] | None = None
        """The same for the heartbeat that has no response yet."""
        self._attempt = 0
        """Number of the membership. Responses from earlier ones are ignored."""
        self._may_be_member = self._has_failed = False
        self._is_coordinator_known = self._is_finding = False
        self._is_looking_up = False
        self._failures = self._heartbeat_at_ms = self._look_up_at_ms = 0

    @property
    def owned(self) -> Partitions:
        """Partitions that this member may read, or is about to give up."""
        return frozenset(self._held)

    @property
    def is_settled(self) -> bool:
        """True if the coordinator has answered a heartbeat with the current topics."""
        is_known = self._confirmed is not None and self._confirmed[0] == self._topics
        is_waiting = self._sent is not None or self._is_looking_up
        return self.phase is Phase.STABLE and is_known and not is_waiting

    # ---- what the program wants ----------------------------------------------------------------

    def subscribe(self, topics: frozenset[str] | None, now_ms: int) -> list[Effect]:
        """Change the topics; None leaves the group."""
        self._topics, self._has_failed = topics, False
        if self.phase in _RESTING:
            self.phase = Phase.JOINING
        return self._continue(now_ms)

    def on_asked(self, now_ms: int | None) -> None:
        """Record when the program has last asked for records; None while it waits for them."""
        self.polled_ms = now_ms

    def on_poll(self, now_ms: int) -> list[Effect]:
        """Join again if the member has left because the program did not ask for records."""
        return self.subscribe(self._topics, now_ms) if self.phase is Phase.IDLE else []

    def stop(self) -> list[Effect]:
        """Leave the group permanently. A static member keeps its partitions for its restart."""
        self.phase, self._topics, self._held = Phase.OUTSIDE, None, {}
        return self._leave(may_return=True)

    def _leave(self, *, may_return: bool) -> list[Effect]:
        was_member, instance_id = self._may_be_member, self._settings.group_instance_id
        self._reset()
        epoch = STATIC_LEAVE_EPOCH if may_return and instance_id is not None else LEAVE_EPOCH
        request = ConsumerGroupHeartbeatRequest(
            self._settings.group_id, self.member_id, epoch, instance_id
        )
        return [Send(request, -1)] if was_member else []

    def _reset(self) -> None:
        self.generation_id, self._assigned = NO_GENERATION, frozenset()
        self._confirmed = self._sent = None
        self._may_be_member = False
        self._attempt += 1

    # ---- the next step -------------------------------------------------------------------------

    def deadline_ms(self) -> int:
        """Return when to call `on_time` if nothing else happens."""
        idle_ms = NEVER_MS
        if self.phase is Phase.STABLE and self.polled_ms is not None:
            idle_ms = self.polled_ms + self._settings.max_poll_interval_ms
        return min(self._heartbeat_at_ms if self._may_beat else NEVER_MS, idle_ms)

    def on_time(self, now_ms: int) -> list[Effect]:
        """Continue after a deadline."""
        return self._continue(now_ms)

    def _continue(self, now_ms: int) -> list[Effect]:
        is_free = self.phase in (Phase.JOINING, Phase.STABLE)
        return [*(self._reconcile(now_ms) if is_free else ()), *self._beat(now_ms)]

    def _reconcile(self, now_ms: int) -> list[Effect]:
        effects: list[Effect] = []
        limit_ms = self._settings.max_poll_interval_ms
        is_idle = self.polled_ms is not None and now_ms - self.polled_ms >= limit_ms
        if is_idle and self._may_be_member:
            self.lost_reason = idle_reason(self._settings)
            effects += self._leave(may_return=False)

        # Giving up comes first, because the broker passes a partition on only after that.
        is_member = self.generation_id != NO_GENERATION
        names = {self._id_of(name): name for name in self._topics or ()}
        surplus = [
            tp
            for tp, topic_id in self._held.items()
            if (topic_id, tp.partition) not in self._assigned
            or tp.topic not in (self._topics or ())
        ]
        if surplus:
            self.phase = Phase.GIVING_UP
            return [*effects, GiveUp(frozenset(surplus), not is_member)]

        if self._has_failed or self._topics is None or is_idle:
            resting = Phase.OUTSIDE if self._topics is None else Phase.IDLE
            self.phase = Phase.FAILED if self._has_failed else resting
            return [*effects, *self._leave(may_return=False)]
        if not is_member:
            self.phase = Phase.JOINING
            return effects

        # The broker assigns topic ids, whose names our metadata may still lack.
        missing = self._assigned - self._held_by_id()
        added = {TopicPartition(names[x], number): x for x, number in missing if x in names}
        added = {tp: x for tp, x in added.items() if tp not in self._held}
        if len(added) < len(missing):
            if not self._is_looking_up and now_ms >= self._look_up_at_ms:
                self._is_looking_up = True
                effects.append(LookUpTopics(self._topics))
            if not added:
                return effects

        if added or self.phase is Phase.JOINING:
            self._held |= added
            self.lost_reason, self.phase = "", Phase.TAKING
            effects.append(Take(frozenset(added)))
        return effects

    def _held_by_id(self) -> _ById:
        return frozenset([(topic_id, tp.partition) for tp, topic_id in self._held.items()])

    @property
    def _may_beat(self) -> bool:
        is_active = self.generation_id != NO_GENERATION or self.phase is Phase.JOINING
        return is_active and self._sent is None and not self._is_finding

    def _beat(self, now_ms: int) -> list[Effect]:
        if not self._may_beat:
            return []
        # Assigned partitions count as owned before they are taken, so that none is given away.
        state = self._topics, self._assigned | self._held_by_id()
        is_news = self._confirmed not in (None, state)
        if now_ms < self._heartbeat_at_ms and not is_news:
            return []
        if not self._is_coordinator_known:
            self._is_finding = True
            return [FindCoordinator()]
        settings = self._settings
        epoch = max(self.generation_id, JOIN_EPOCH)
        request = ConsumerGroupHeartbeatRequest(
            settings.group_id, self.member_id, epoch, settings.group_instance_id
        )
        if state != self._confirmed:
            numbers: dict[str, list[int]] = {}
            for topic_id, number in sorted(state[1]):
                numbers.setdefault(topic_id, []).append(number)
            request = request._replace(
                rebalance_timeout_ms=settings.announced_timeout_ms,
                subscribed_topic_names=tuple(sorted(self._topics or ())),
                server_assignor=settings.remote_assignor,
                topic_partitions=tuple([TopicPartitions(x, tuple(n)) for x, n in numbers.items()]),
            )
        self._sent, self._may_be_member = state, True
        return [Send(request, self._attempt)]

    def _delay(self, now_ms: int) -> None:
        self._failures += 1
        self._heartbeat_at_ms = now_ms + self._backoff.delay_ms(self._failures)

    # ---- results -------------------------------------------------------------------------------

    def on_coordinator(self, is_found: bool, now_ms: int) -> list[Effect]:
        """Continue when the coordinator was found, or could not be found."""
        self._is_finding, self._is_coordinator_known = False, is_found
        if not is_found:
            self._delay(now_ms)
        return self._continue(now_ms)

    def on_refused(self, error: Error, now_ms: int) -> list[Effect]:
        """Give up, because the cluster does not serve this member."""
        self._is_finding, self._has_failed, self.lost_reason = False, True, str(error)
        return [Fail(error), *self._leave(may_return=False), *self._continue(now_ms)]

    def on_answer(self, sent: Send, response: GroupResponse | None, now_ms: int) -> list[Effect]:
        """Continue after the response to a heartbeat; None if the request failed without one."""
        if sent.attempt != self._attempt:
            return []

        assert response is None or isinstance(response, ConsumerGroupHeartbeatResponse), response
        self._confirmed, self._sent = self._sent, None
        code = Code.NOT_COORDINATOR if response is None else response.error_code
        if response is not None and not code:
            self._failures, self.generation_id = 0, response.member_epoch
            self._heartbeat_at_ms = now_ms + response.heartbeat_interval_ms
            if response.assignment is not None:
                topics = response.assignment.topic_partitions
                self._assigned = frozenset([(x, each) for x, numbers in topics for each in numbers])
            return self._continue(now_ms)

        # We can't know what the coordinator has kept, so the next heartbeat repeats everything.
        self._confirmed = None
        self._delay(now_ms)
        if response is None or code in COORDINATOR_MOVED:
            self._is_coordinator_known = False
        elif code in _REMOVED and self.generation_id != NO_GENERATION:
            self.lost_reason = (
                f"group {self._settings.group_id!r} has continued without this consumer, which did "
                "not answer in time: keep the event loop free, or increase rebalance_timeout_ms "
                "and the group's consumer.session.timeout.ms"
            )
            self._reset()
        elif not (error := broker_error(code, response.error_message or "")).retriable:
            return self.on_refused(error, now_ms)
        return self._continue(now_ms)

    def on_member_error(self, _code: int, _generation_id: int, now_ms: int) -> list[Effect]:
        """Send a heartbeat now, because the coordinator has refused offsets of this member."""
        self._heartbeat_at_ms = now_ms
        return self._continue(now_ms)

    def on_topics(self, _partitions: Mapping[str, int], now_ms: int) -> list[Effect]:
        """Continue when the metadata for LookUpTopics has arrived."""
        self._is_looking_up, self._look_up_at_ms = False, now_ms + self._backoff.delay_ms(1)
        return self._continue(now_ms)

    def on_metadata(self, _partitions: Mapping[str, int], now_ms: int) -> list[Effect]:
        """Continue with new metadata, which may have the id of an assigned topic."""
        return self._continue(now_ms)

    def on_taken(self, now_ms: int) -> list[Effect]:
        """Continue when the program has prepared its new partitions."""
        if self.phase is not Phase.TAKING:
            return []
        self.phase = Phase.STABLE
        return self._continue(now_ms)

    def on_given_up(self, partitions: Partitions, now_ms: int) -> list[Effect]:
        """Continue when the program has given up partitions."""
        if self.phase is not Phase.GIVING_UP:
            return []
        self._held = {tp: x for tp, x in self._held.items() if tp not in partitions}
        self.phase = Phase.STABLE
        return self._continue(now_ms)
