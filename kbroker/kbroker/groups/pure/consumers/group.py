"""The state of a consumer group: its members, epochs, target assignment and owners of partitions.

A change of the members, their subscriptions or their topics raises the group epoch. The assignor
then computes the target assignment of that epoch, and each member moves towards its target with its
own heartbeats (see the module `member`). A partition has at most one owner.

Each change creates records, which the class `GroupStore` queues and appends to
`__consumer_offsets`. A crash can lose the last of these records. The records are ordered so that no
partition has two owners even after such a loss.

Source: KIP-848, KIP-1251.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Final

from duolog_protocol.broker.activity_messages import STATIC_RESTART
from duolog_protocol.broker.group_messages import OffsetCommitPartition, OffsetCommitRequest
from duolog_protocol.error_codes import KafkaErrorCode

from ....metadata.group_config import number
from ..context import GroupContext
from ..group_store import GroupStore
from ..offsets_topic_records import KindKey
from ..protocol import GroupProtocol, OffsetExpiry, is_anonymous
from . import records
from .assignors import ASSIGNORS, Subscriber
from .member import (
    Consumer,
    Partition,
    Profile,
    Progress,
    next_progress,
    without_other_topics,
)
from .records import Key
from .steps import Steps
from .topics import SubscribedTopics

STATES: Final = ("Empty", "Assigning", "Reconciling", "Stable")
_MEMBER_KEYS: Final = (Key.PROGRESS, Key.TARGET, Key.PROFILE)


class ConsumerGroup(GroupProtocol):
    """One consumer group. `GroupProtocol` documents the shared methods."""

    group_type = "consumer"
    members: dict[str, Consumer]

    def __init__(self, group_id: str, context: GroupContext, store: GroupStore) -> None:
        super().__init__(group_id, context)
        self.context = context
        self.store = store
        self.members = {}
        self.static: dict[str, Consumer] = {}
        """Members by instance id."""
        self.owners: dict[Partition, Consumer] = {}
        """The member that has a partition, or has not confirmed its revocation."""
        self.topics = SubscribedTopics(group_id, context, store)
        self.epoch = 1
        self.assignment_epoch = 1
        self.assigned_at_ms = 0
        """Time of the last assignment; in an empty group, the time when the last member left."""
        self.metadata_hash = 0
        self.is_abandoned = False
        self.classic_count = 0
        self.classic_protocols: Counter[str] = Counter()
        self.on_removed: Callable[[], None] = lambda: None
        """Called after members were removed; it may convert the group to a classic one."""
        self._votes: Counter[str | None] = Counter()
        self._assigning = Steps(context.timers)
        store.on_too_large = self._on_too_large

    @property
    def state(self) -> str:
        """One of `STATES`."""
        if not self.members:
            return "Empty"
        if self.epoch > self.assignment_epoch:
            return "Assigning"
        is_stable = all(member.is_reconciled(self.epoch) for member in self.members.values())
        return "Stable" if is_stable else "Reconciling"

    @property
    def assignor(self) -> str:
        """The assignor that most members ask for, or the broker's first if none has a vote."""
        return max(self.context.settings.consumer_assignors, key=self._votes.__getitem__)

    @property
    def session_timeout_ms(self) -> int:
        """The session timeout of members with the consumer protocol."""
        default_ms = self.context.settings.group_consumer_session_timeout_ms
        return self.setting("consumer.session.timeout.ms", default_ms)

    def setting(self, name: str, default: int) -> int:
        """Return a setting of this group, or the broker's `default`."""
        return number(self.context.image(), self.group_id, name, default)

    # ---- members -------------------------------------------------------------------------------

    def client_ids(self) -> dict[str, str]:
        return {member.member_id: member.profile.client_id for member in self.members.values()}

    def awaited_members(self) -> list[str]:
        return [member.member_id for member in self.members.values() if member.progress.revoking]

    def check_join(self, member_id: str) -> KafkaErrorCode:
        # An empty group would become a new classic group, which knows no member ids.
        if member_id and self.is_empty:
            return KafkaErrorCode.UNKNOWN_MEMBER_ID
        return KafkaErrorCode.NONE

    def add(self, member_id: str) -> Consumer:
        """Add a member without a record; `set_profile` writes the first one."""
        member = Consumer(member_id)
        self.members[member_id] = member
        member.session_timer.on_expired = partial(self._expel, member, "its session expired")
        member.rebalance_timer.on_expired = partial(
            self._expel, member, "it did not rebalance within its rebalance timeout"
        )
        self._count(member, member.profile, 1)
        return member

    def set_profile(self, member: Consumer, profile: Profile) -> None:
        """Replace and store the subscription and the settings of a member."""
        if profile != member.profile:
            self._write(Key.PROFILE, member.member_id, records.encode_profile(profile))
            self._replace_profile(member, profile)

    def _replace_profile(self, member: Consumer, profile: Profile) -> None:
        old = member.profile
        member.profile = profile
        self._count(member, profile, 1)
        self._count(member, old, -1)
        if profile.instance_id is not None:
            self.static[profile.instance_id] = member

    def _count(self, member: Consumer, profile: Profile, change: int) -> None:
        """Add a profile to the group's totals (`change` is 1), or subtract it (-1)."""
        if change > 0:
            self.topics.add(profile)
        else:
            self.topics.remove(profile)

        self._votes[profile.assignor] += change
        if profile.classic is not None:
            self.classic_count += change
            names = Counter({protocol.name: change for protocol in profile.classic.protocols})
            self.classic_protocols += names
        if change < 0 and self.static.get(profile.instance_id or "") is member:
            del self.static[profile.instance_id or ""]

    def set_progress(self, member: Consumer, progress: Progress) -> None:
        """Replace and store the current assignment of a member."""
        if progress != member.progress:
            self._write(Key.PROGRESS, member.member_id, records.encode_progress(progress))
            self._release(member)
            self._own(member, progress)

    def _own(self, member: Consumer, progress: Progress) -> None:
        member.progress = progress
        self.owners.update(dict.fromkeys([*progress.assigned, *progress.revoking], member))

    def _release(self, member: Consumer) -> None:
        for partition in (*member.progress.assigned, *member.progress.revoking):
            self.owners.pop(partition, None)

    def set_target(self, member: Consumer, target: frozenset[Partition]) -> None:
        """Replace and store the target of a member."""
        member.target = target
        self._write(Key.TARGET, member.member_id, records.encode_target(target))

    def rename(self, member: Consumer, member_id: str) -> None:
        """Pass the partitions of a static member to its next process."""
        self._forget(member)
        member.member_id = member_id
        self.members[member_id] = member
        reason = f"{STATIC_RESTART} {member.profile.instance_id}"
        self.history.add("joined", reason, member_id, member.profile.client_id)
        self._write(Key.PROFILE, member_id, records.encode_profile(member.profile))
        self.set_target(member, member.target)
        member.progress = member.progress._replace(epoch=0, previous_epoch=0)
        self._write(Key.PROGRESS, member_id, records.encode_progress(member.progress))

    def _forget(self, member: Consumer) -> None:
        del self.members[member.member_id]
        for key in _MEMBER_KEYS:
            self._write(key, member.member_id, None)

    def remove(self, members: list[Consumer], reason: str, kind: str = "left") -> None:
        """Remove members. Their partitions are free at once."""
        context = self.context
        self._announce_epoch()

        for member in members:
            self._forget(member)
            self._release(member)
            self._count(member, member.profile, -1)
            self._stop_timers(member)
            self.history.add(kind, reason, member.member_id, member.profile.client_id)
            context.log.info(
                "group_member_removed",
                group_id=self.group_id,
                member_id=member.member_id,
                reason=reason,
            )

        self.raise_epoch(f"member {members[0].member_id} was removed: {reason}")
        if not self.members:  # no heartbeat will come to start the assignment
            self.set_assignment_epoch(self.epoch)
        self.on_removed()

    def evict(self, member_ids: Sequence[str], reason: str) -> None:
        members = [self.members[member_id] for member_id in member_ids if member_id in self.members]
        if members:
            self.remove(members, f"it left: {reason}")

    def _expel(self, member: Consumer, reason: str) -> None:
        self.remove([member], reason, "removed")

    def _on_too_large(self, key: KindKey) -> None:
        if key.version in _MEMBER_KEYS and (member := self.members.get(key.name or "")):
            self._expel(member, "its record exceeds max.message.bytes of __consumer_offsets")

    def touch(self, member: Consumer) -> None:
        """Extend the session of a member."""
        timeout_ms = (member.profile.classic or self).session_timeout_ms
        self.context.timers.arm(member.session_timer, timeout_ms)

    def await_rebalance(self, member: Consumer) -> None:
        """Start the rebalance timeout of a member, unless it is already running."""
        if member.rebalance_timer.deadline_ms is None:
            self.context.timers.arm(member.rebalance_timer, member.profile.rebalance_timeout_ms)

    def _stop_timers(self, member: Consumer) -> None:
        self.context.timers.discard(member.session_timer)
        self.context.timers.discard(member.rebalance_timer)

    # ---- assignments ---------------------------------------------------------------------------

    def update(
        self,
        member: Consumer,
        profile: Profile,
        owned: Container[Partition] | None,
        may_describe: Callable[[str], bool] | None = None,
    ) -> None:
        """Apply a member's request, and move the member towards its target."""
        old = member.profile
        old_assignor = self.assignor
        is_changed = (old.topic_names, old.regex) != (profile.topic_names, profile.regex)
        if is_changed:
            self._announce_epoch()
        self.set_profile(member, profile)
        if profile.regex:
            self.topics.resolve(profile.regex, may_describe)

        # A new subscription or assignor makes the current targets obsolete.
        if is_changed or old_assignor != self.assignor:
            action = "changed its subscription" if member.progress.epoch else "joined"
            kind = "rejoined" if member.progress.epoch else "joined"
            self.history.add(kind, f"it {action}", member.member_id, profile.client_id)
            self.raise_epoch(f"member {member.member_id} {action}")
        self.refresh()

        if not member.is_reconciled(self.assignment_epoch):
            step = next_progress(member, self.assignment_epoch, member.target, self.owners, owned)
            if step is not member.progress:
                self.context.timers.cancel(member.rebalance_timer)
            elif is_changed:
                # The member can't advance yet, but must give up the topics it unsubscribed from.
                topics = self.context.image().topics
                ids = {topics[name].topic_id for name in self.topics.of(profile) & topics.keys()}
                step = without_other_topics(step, ids)
            self.set_progress(member, step)

        if member.progress.revoking:
            self.await_rebalance(member)
        self.touch(member)

    def refresh(self) -> None:
        """Notice changes of the topics, and compute the targets of the group epoch."""
        if self.topics.metadata_hash() != self.metadata_hash or self.topics.has_new_matches:
            self.begin_rebalance("the topics or their partitions have changed")
        if self.epoch > self.assignment_epoch and not self._assigning.is_running:
            self._assigning.run(self._assign())

    def _announce_epoch(self) -> None:
        """Store the next epoch before its cause, so that a crash can't leave only the cause."""
        self._write(Key.GROUP_EPOCH, None, records.encode_epoch(self.epoch + 1, 0))

    def raise_epoch(self, reason: str) -> None:
        """Begin the next group epoch. The next request of a member starts its assignment."""
        self.last_rebalance = (reason[:1000], self.context.clock.wall_ms())
        self.context.log.info(
            "group_rebalancing", group_id=self.group_id, generation_id=self.epoch, reason=reason
        )
        self.set_epoch(self.epoch + 1)

    def begin_rebalance(self, reason: str) -> None:
        self.history.add("other", reason)
        self.raise_epoch(reason)

    def revoke_all(self, reason: str) -> None:
        """Begin a group epoch in which no member has partitions, until `raise_epoch`."""
        self.begin_rebalance(reason)
        # Without the hash of the topics in the log, a new coordinator assigns the partitions again.
        self._write(Key.GROUP_EPOCH, None, records.encode_epoch(self.epoch, 0))
        for member in self.members.values():
            self.set_target(member, frozenset())
        self.set_assignment_epoch(self.epoch)

    def set_epoch(self, epoch: int) -> None:
        """Replace and store the group epoch, for the topics as they are now."""
        self.epoch = epoch
        self.metadata_hash = self.topics.metadata_hash()
        self.topics.has_new_matches = False
        self._write(Key.GROUP_EPOCH, None, records.encode_epoch(epoch, self.metadata_hash))

    def set_assignment_epoch(self, epoch: int) -> None:
        """Replace and store the epoch of the targets."""
        self.assignment_epoch = epoch
        self.assigned_at_ms = self.context.clock.wall_ms()
        self._write(Key.ASSIGNMENT_EPOCH, None, records.encode_epoch(epoch, self.assigned_at_ms))

    def _assign(self) -> Iterator[int]:
        """Compute the targets of the current epoch, yielding the cost of each step."""
        # Members may come and go between the steps, so work on a snapshot.
        epoch = self.epoch
        members = list(self.members.values())
        topics = self.context.image().topics
        assign = ASSIGNORS[self.assignor]

        # Members usually share a subscription, so resolve each distinct one only once.
        partition_counts: dict[str, int] = {}
        resolved: dict[tuple[frozenset[str], str], frozenset[str]] = {}
        subscribers = []
        for member in members:
            profile = member.profile
            subscription = (profile.topic_names, profile.regex)
            topic_ids = resolved.get(subscription)
            if topic_ids is None:
                existing = [topics[name] for name in self.topics.of(profile) if name in topics]
                counts = {topic.topic_id: len(topic.partitions) for topic in existing}
                partition_counts |= counts
                topic_ids = frozenset(counts)
                resolved[subscription] = topic_ids
                yield len(existing)
            subscribers.append(
                Subscriber(member.member_id, profile.instance_id, topic_ids, member.target)
            )
            yield 1

        assignments = yield from assign(subscribers, partition_counts)
        changes = []
        for member, partitions in zip(members, assignments, strict=True):
            if (target := frozenset(partitions)) != member.target:
                changes.append((member, target, records.encode_target(target)))
                yield 5 + len(partitions) // 2
            yield 1 + len(partitions) // 8

        # Install all targets in one step, unless a later epoch already has its assignment, as
        # happens when the group becomes empty.
        if epoch > self.assignment_epoch:
            for member, target, value in changes:
                if self.members.get(member.member_id) is member:
                    member.target = target
                    self._write(Key.TARGET, member.member_id, value)
            self.set_assignment_epoch(epoch)

    # ---- committed offsets ---------------------------------------------------------------------

    def check_commit(
        self,
        request: OffsetCommitRequest,
        partitions: Sequence[OffsetCommitPartition],
        is_transactional: bool,
    ) -> KafkaErrorCode:
        # Non-members, such as admin tools, may commit while the group is empty.
        epoch = request.generation_id
        if epoch < 0 and not self.members:
            return KafkaErrorCode.NONE
        if is_transactional and is_anonymous(request):
            return KafkaErrorCode.NONE

        member = self.members.get(request.member_id)
        if member is None:
            return KafkaErrorCode.UNKNOWN_MEMBER_ID
        if epoch == member.progress.epoch:
            return KafkaErrorCode.NONE

        # A heartbeat may have raised the epoch while this commit was in flight. That is harmless
        # as long as none of the partitions has changed hands since (KIP-1251).
        if epoch < member.progress.epoch and self._has_owned_since(member, partitions, epoch):
            return KafkaErrorCode.NONE
        return _stale_epoch_error(member)

    def _has_owned_since(
        self, member: Consumer, partitions: Sequence[OffsetCommitPartition], epoch: int
    ) -> bool:
        topics = self.context.image().topics
        for partition in partitions:
            topic = topics.get(partition.topic)
            if topic is None:
                return False
            key = (topic.topic_id, partition.partition)
            assigned_epoch = member.progress.assigned.get(key, member.progress.revoking.get(key))
            if assigned_epoch is None or assigned_epoch > epoch:
                return False
        return True

    def check_fetch(self, member_id: str | None, member_epoch: int) -> KafkaErrorCode:
        if member_id is None and member_epoch < 0:
            return KafkaErrorCode.NONE

        member = self.members.get(member_id or "")
        if member is None:
            return KafkaErrorCode.UNKNOWN_MEMBER_ID
        if member_epoch != member.progress.epoch:
            return _stale_epoch_error(member)
        return KafkaErrorCode.NONE

    def subscribed_topics(self) -> frozenset[str]:
        return self.topics.names()

    def offset_expiry(self) -> OffsetExpiry:
        if self.is_empty and self.assigned_at_ms:
            return OffsetExpiry(self.subscribed_topics(), start_ms=self.assigned_at_ms)
        return OffsetExpiry(self.subscribed_topics())

    # ---- records -------------------------------------------------------------------------------

    def _write(self, key: Key, name: str | None, value: bytes | None) -> None:
        self.store.add([(KindKey(key, self.group_id, name).encode(), value)])

    def restore(self, key: KindKey, value: bytes) -> None:
        """Replay one record; they come in any order. Raises UnreadableRecordError."""
        name = key.name or ""
        if key.version == Key.GROUP_EPOCH:
            self.epoch, self.metadata_hash = records.decode_epoch(value)
        elif key.version == Key.ASSIGNMENT_EPOCH:
            self.assignment_epoch, self.assigned_at_ms = records.decode_epoch(value)
        elif key.version == Key.REGEX:
            self.topics.matches[name] = records.decode_matches(value)
        else:
            member = self.members.get(name) or self.add(name)
            if key.version == Key.PROFILE:
                self._replace_profile(member, records.decode_profile(value))
            elif key.version == Key.TARGET:
                member.target = records.decode_target(value)
            else:
                self._own(member, records.decode_progress(value))

    def start(self) -> None:
        for member in self.members.values():
            self.touch(member)
            if member.progress.revoking:
                self.await_rebalance(member)

    def abandon(self, code: KafkaErrorCode) -> None:
        self.is_abandoned = True
        for member in self.members.values():
            self._stop_timers(member)
        self._assigning.abandon()
        self.topics.steps.abandon()
        self.on_removed = lambda: None  # ends a cycle: see `duolog_runtime.daemon.heap`
        self.store.on_too_large = None

    def stored_keys(self) -> list[bytes]:
        keys: list[tuple[Key, str | None]] = [
            *[(key, member_id) for member_id in self.members for key in _MEMBER_KEYS],
            *[(Key.REGEX, regex) for regex in self.topics.matches],
            (Key.ASSIGNMENT_EPOCH, None),
            (Key.GROUP_EPOCH, None),
        ]
        return [KindKey(key, self.group_id, name).encode() for key, name in keys]


def _stale_epoch_error(member: Consumer) -> KafkaErrorCode:
    if member.profile.classic is None:
        return KafkaErrorCode.STALE_MEMBER_EPOCH
    return KafkaErrorCode.ILLEGAL_GENERATION
