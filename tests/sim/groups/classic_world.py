"""Consumer groups of a broker that crashes, restarts, and compacts `__consumer_offsets`.

The real request handlers, group coordinator and storage run on a simulated disk and clock, with the
faults of `broker.lives`. Members join, commit, send heartbeats, leave, or disappear. Groups and
offsets expire or are deleted, and the coordinator moves away and back. `classic_members`
checks the responses that the members get. These invariants are checked here:

    OffsetsKept       an acknowledged offset never goes back, and is deleted only if it has expired
    NoAckedWriteLost  with durability=fsync, acknowledged records survive a power loss
    LatestValueKept   compaction keeps the last value of each key
    ReplayedState     the loaded groups are those that the records describe
    MemoryIsReplay    once all appends have a result, the offsets are those of the records too
    SameState         if the log lost nothing, the loaded groups are the same as before
    LoadEnds          groups are loaded in limited time
    Progress          without faults, the members share all partitions in one generation, and the
                      coordinator describes exactly these members
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from unittest import mock

from duolog_cluster.sim.disk import PowerLoss
from duolog_protocol.apis import AnyApi
from duolog_protocol.broker.group_messages import OffsetFetchGroup, TopicPartitionName
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerNotAvailableError, DiskFullError, StorageError
from duolog_protocol.types import TopicPartition
from kbroker.apis.group_apis import GroupApis
from kbroker.coordinator.internal_topic import InternalTopic
from kbroker.coordinator.pure.record_writer import TIMEOUT_ERRORS
from kbroker.groups.group_coordinator import GroupCoordinator
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.metadata.metadata_image import MetadataImage, PartitionImage, TopicImage
from kbroker.metadata.topic_rules.topic_names import CONSUMER_OFFSETS
from kbroker.network.addresses import Addresses
from kbroker.settings.pure.group_settings import GroupSettings
from tests.sim.broker.lives import BROKER_ID, BrokerLives, Topic
from tests.sim.violation import Violation

from .classic_members import PARTITIONS, TOPIC, GroupRecord, Member, Request
from .journal import Journal, state_of

STEPS: Final = 160
MAX_MEMBERS: Final = 5
COMMIT_TIMEOUT_MS: Final = 5_000
LOAD_TURNS: Final = 4_000
"""80 s, because a fault can fail 40 reads in a row, and a failed load is repeated after 1 s."""
CALM_ROUNDS: Final = 300
REFUSALS: Final = (KafkaErrorCode.NOT_ENOUGH_REPLICAS, KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
DAY_MS: Final = 86_400_000


class _Control(NamedTuple):
    """The metadata for the group coordinator, and the creation of topics."""

    image: MetadataImage

    async def ensure_internal_topic(self, name: str) -> None:
        """Refuse: the topic exists, but its leader may be unavailable."""
        raise BrokerNotAvailableError(f"{name} has no leader")


class _RecordedTopic(InternalTopic):
    """`__consumer_offsets`, with a journal of each partition."""

    world: GroupWorld

    def append(
        self, partition: int, batch: bytes, on_acknowledged: Callable[[KafkaErrorCode], None]
    ) -> KafkaErrorCode | None:
        """Append a batch and record it, or refuse it as a partition with other replicas can."""
        journal = self.world.journals[partition]
        if self.world.rng.random() < self.world.refusal_rate:
            journal.is_uncertain = True
            self.world.mark("append refused")
            return self.world.rng.choice(REFUSALS)

        log = self.world.logs.logs.get(TopicPartition(CONSUMER_OFFSETS, partition))
        before = end = 0 if log is None else log.log_end_offset
        journal.unanswered_count += 1

        def note(code: KafkaErrorCode) -> None:
            if code in TIMEOUT_ERRORS:  # the final result follows
                self.world.mark(f"append failed {code.name}")
                return

            journal.unanswered_count -= 1
            if code is KafkaErrorCode.NONE:
                journal.acknowledged_end = max(journal.acknowledged_end, end)
            else:
                journal.is_uncertain = True

        def acknowledged(code: KafkaErrorCode) -> None:
            note(code)
            on_acknowledged(code)

        result = super().append(partition, batch, acknowledged)
        if log is not None and log.log_end_offset > before:
            end = log.log_end_offset
            self.world.on_appended(journal.append(batch, before, end))
        if result is not None:
            note(result)
        return result

    async def read(self, partition: int, offset: int, max_bytes: int) -> bytes:
        """Read less at once than the coordinator asks for."""
        return await super().read(partition, offset, min(max_bytes, self.world.read_bytes))


class GroupWorld(BrokerLives):
    """One seeded history of consumer groups with random faults."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        rng = self.faults_rng
        self.durability = rng.choice(["fsync", "fsync", "replicated"])
        configs = {
            "cleanup.policy": "compact",
            "durability": self.durability,
            "segment.bytes": str(rng.choice([1_000, 3_000, 100_000])),
            "min.cleanable.dirty.ratio": str(rng.choice([0.0, 0.3])),
            "delete.retention.ms": str(rng.choice([0, 20_000])),
            "file.delete.delay.ms": "1000",
        }
        self.read_bytes = rng.choice([1, 700, 100_000])
        self.retention_ms = rng.choice([60_000, 7 * DAY_MS])
        self.epoch += 1
        partitions_count = rng.choice([1, 2])
        self.topics[CONSUMER_OFFSETS] = Topic(
            "AAAAAAAAAAAAAAAAAAAAAA", partitions_count, configs, self.epoch
        )
        fsync = self.durability == "fsync"
        self.journals = {number: Journal(fsync) for number in range(partitions_count)}
        self.records = {name: GroupRecord(name) for name in ("g", "h")[: rng.choice([1, 2])]}
        self.refusal_rate = rng.choice([0, 0.2])
        self.members: list[Member] = []
        self.deleting: Counter[str] = Counter()
        """Number of unanswered requests to delete each group."""
        self.last_offset = 0
        self.violations: list[str] = []
        self.power_is_off = False
        self.life = 0
        self.checked: set[PartitionCoordinator] = set()
        self.groups: GroupCoordinator
        self.running: asyncio.Task[None] | None = None

    # ---- the history ---------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the history of the seed in virtual time. Raises Violation."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_loop_error)
        with mock.patch.object(loop, "time", lambda: self.clock.now_ms() / 1000):
            try:
                await super().run()
                await self.live()
                await self._calm_down()
            finally:
                await self._end_coordinator()
                loop.set_exception_handler(None)

    def _on_loop_error(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, PowerLoss):
            self.power_is_off = True
        else:
            self.report(f"CoordinatorFails: {context['message']}: {error!r}")

    async def turn(self) -> None:
        """Let the event loop run what is ready. Raises Violation, PowerLoss."""
        loop: Any = asyncio.get_running_loop()
        for _ in range(3):
            timers = loop._scheduled
            if not loop._ready and (not timers or timers[0].when() > loop.time()):
                break  # an iteration without work would only take time
            await asyncio.sleep(0)
        if self.power_is_off:
            raise PowerLoss
        if self.violations:
            raise Violation(self.violations[0])
        if self.running is not None and self.running.done() and not self.halted:
            raise Violation(f"CoordinatorFails: {self.running.exception()!r}")

    def on_created(self) -> None:
        """Create the coordinator of this run."""
        self.power_is_off = False
        self.life += 1
        control: Any = _Control(self._image_for_clients())
        topic = _RecordedTopic(
            self.replicas,
            control,
            control,
            self.purgatory,
            self.work,
            arm_timer=lambda: None,
            clock=self.clock,
            new_partitions=len(self.journals),
            commit_timeout_ms=COMMIT_TIMEOUT_MS,
        )
        topic.world = self
        self.groups = GroupCoordinator(
            topic,
            GroupSettings(offsets_retention_ms=self.retention_ms),
            clock=self.clock,
            rng=random.Random(f"{self.seed} coordinator {self.life}"),
            log=self.log,
            check_interval_ms=20_000,
        )
        addresses = Addresses()
        self.handlers = GroupApis(self.groups, control, addresses).handlers
        self.replicas.roles.listen(CONSUMER_OFFSETS, self.groups)
        self.running = asyncio.ensure_future(self.groups.run())

    def _image_for_clients(self) -> MetadataImage:
        image = self.image()
        state = PartitionImage((BROKER_ID,), BROKER_ID, 1, (BROKER_ID,), 1, 1, 1)
        topic = TopicImage(TOPIC, "", dict.fromkeys(range(PARTITIONS), state), {})
        return image._replace(topics={**image.topics, TOPIC: topic})

    async def _boot(self) -> None:
        await super()._boot()
        if self.power_was_cut:
            self.power_was_cut = False
            for journal in self.journals.values():
                journal.power_was_cut = True
        if not self.halted:
            await self._until_loaded()

    async def _until_loaded(self) -> None:
        """Run the coordinator until it has loaded all groups. Members already send requests."""
        for _ in range(LOAD_TURNS):
            await self.turn()
            if self.halted:
                return
            self._check_loaded()
            if not self.groups.is_loading:
                return
            if self.rng.random() < 0.2:
                self._act()
            if not self.work.deliver() and not self.work.run_work():
                self.clock.advance(20)
        raise Violation(f"LoadEnds: the groups are not loaded after {LOAD_TURNS} turns")

    async def _die(self) -> None:
        await self._end_coordinator()
        await super()._die()

    async def _end_coordinator(self) -> None:
        """End the coordinator without a response to any member."""
        if self.running is None:
            return
        self.life += 1
        for coordinator in self.groups.coordinators:
            self._remember(coordinator)
        for member in self.members:
            member.on_disconnected()
        self.deleting.clear()
        self.groups.stop()
        running, self.running = self.running, None
        running.cancel()
        await asyncio.wait({running})
        self.checked.clear()

    # ---- one run of the broker -------------------------------------------------------------------

    async def live(self) -> None:
        rng = self.rng
        for _ in range(rng.randrange(STEPS)):
            chance = rng.random()
            if chance < 0.55:
                self._act()
            elif chance < 0.75:
                self.step_disk()
            elif chance < 0.82:
                self.step_cleaner()
            elif chance < 0.94:
                await self._wait(rng.choice([1, 100, 1_000, 1_000, 3_000, 12_000]))
            else:
                await self._do_rare_things()
            await self.turn()
            if self.halted:
                self.mark("halted")
                return
            self._check_offsets()
            self._check_memory()

    async def _do_rare_things(self) -> None:
        chance = self.rng.random()
        if chance < 0.15 and self.members:
            member = self.rng.choice(self.members)
            member.suspended_until_ms = self.clock.wall_ms() + self.rng.choice([5_000, 30_000])
            self.mark("member suspended")
        elif chance < 0.35:
            self._leave()
        elif chance < 0.55:
            self._compact()
        elif chance < 0.65:
            self._delete_group()
        elif chance < 0.8:
            await self._move()
        elif chance < 0.9:
            self.mark("broker suspended")
            self.clock.advance(self.rng.choice([700, 8_000]))
        elif self.rng.random() < 0.3:
            for member in self.members:
                member.on_disconnected()
            self.members.clear()
            await self._wait(3 * self.retention_ms if self.retention_ms < DAY_MS else 100_000)

    def _act(self) -> None:
        """Let one member do something, often a new one."""
        members = self.members
        if len(members) < MAX_MEMBERS and self.rng.random() < 0.08:
            record = self.rng.choice(list(self.records.values()))
            instance_id = self.rng.choice([None, None, "x", "y"])
            members.append(Member(self, record, instance_id))
        elif members:
            self.rng.choice(members).act()

    def _leave(self) -> None:
        """Remove a member, with or without a LeaveGroup request."""
        if self.members:
            member = self.members.pop(self.rng.randrange(len(self.members)))
            if self.rng.random() < 0.5:
                member.leave()
            member.on_disconnected()

    async def _wait(self, elapsed_ms: int) -> None:
        """Let time pass, and call all timers when they are due. A halted broker has none."""
        if self.rng.random() < 0.8:
            self.work.run_pending()
        end_ms = self.clock.now_ms() + elapsed_ms
        while (now_ms := self.clock.now_ms()) < end_ms and not self.halted:
            found = self.groups._timers.deadline_ms(), self.purgatory.deadline_ms()
            due_ms = min([end_ms, *[each for each in found if each is not None]])
            self.clock.advance(max(due_ms - now_ms, 1))
            self.purgatory.expire(self.clock.now_ms())
            await self.turn()

    def _compact(self) -> None:
        for log in self.logs.logs.values():
            if log.offline is None and self.rng.random() < 0.7:
                try:
                    log.roll(self.clock.wall_ms())
                except DiskFullError:
                    self.mark("disk full")
                except StorageError as error:
                    self.logs.failures.halt(error)  # as after a roll by an append or by retention
                    return
        self.cleaner.start()

    def _delete_group(self) -> None:
        group_id = self.rng.choice(list(self.records))
        coordinator = self.groups.find(group_id)
        if not isinstance(coordinator, KafkaErrorCode):
            self.deleting[group_id] += 1
            coordinator.delete_group(group_id, lambda _code: self.deleting.subtract([group_id]))

    async def _move(self) -> None:
        """Let another broker lead the partitions for some time."""
        topic = self.topics[CONSUMER_OFFSETS]
        for leader_id in self.rng.choice([(2, BROKER_ID), (BROKER_ID,)]):
            self.epoch += 1
            topic.leader_epoch, topic.leader_id = self.epoch, leader_id
            for coordinator in self.groups.coordinators:
                self._remember(coordinator)
            self.begin_change()
            try:
                await self.finish_change()
            except (StorageError, OSError) as error:
                self.on_halt(StorageError(str(error)))
                return
            await self.turn()
            if leader_id != BROKER_ID:
                for _ in range(self.rng.randrange(10)):
                    self._act()
                    await self.turn()
        self.mark("moved")
        await self._until_loaded()

    def settle(self) -> None:
        """The coordinator reports each acknowledgement itself."""

    def before_slice(self) -> None:
        """Count the compactions."""
        if "log_compacted" in self.log.events:
            self.marks["compacted"] = self.marks.get("compacted", 0) + 1

    def forget_unanswered(self) -> None:
        """The members have lost their connections already."""

    # ---- the service of the members --------------------------------------------------------------

    def send(self, member: Member, api: AnyApi, request: Any) -> None:
        """Pass a request to its handler."""
        life = self.life

        def on_answer(message: Any) -> None:
            if life == self.life and member.request is sent and not self.power_is_off:
                member.on_answer(message)

        sent = member.request = Request("10.0.0.1:50000", on_answer)
        waiting = self.handlers[api.key](sent, request)
        if waiting is not None:
            task = asyncio.ensure_future(waiting)
            sent.forget = lambda: task.cancel() and None

    def is_loading(self, group_id: str) -> bool:
        """Whether the coordinator is still loading a group."""
        return self.groups.find(group_id) is KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    def next_offset(self) -> int:
        """Return a higher offset than all earlier ones."""
        self.last_offset += 1
        return self.last_offset

    def wall_ms(self) -> int:
        """Return the time of day."""
        return self.clock.wall_ms()

    def report(self, violation: str) -> None:
        """Record a violation, which `turn` raises."""
        self.violations.append(violation)

    # ---- invariants ----------------------------------------------------------------------------

    def on_appended(self, deleted: list[tuple[str, int | None]]) -> None:
        """Check the deletions in a batch: (group, partition of the offset or None)."""
        for group_id, number in deleted:
            record = self.records[group_id]
            idle_ms = self.clock.wall_ms() - record.active_ms
            joining = [each for each in self.members if each.group is record and each.is_joining]
            is_early = idle_ms < self.retention_ms or bool(joining)
            if not self.deleting[group_id] and is_early and number in record.floors:
                self.report(
                    f"OffsetsKept: {group_id} partition {number} was deleted, although the group "
                    f"was used {idle_ms} ms ago, and {len(joining)} members are joining"
                )
            if number is None:
                record.begin_era()
                self.mark("group deleted")
            else:
                record.floors.pop(number, None)
                record.deleted[number] = self.last_offset
                self.mark("offset deleted")

    def _check_offsets(self) -> None:
        for group_id, record in self.records.items():
            coordinator = self.groups.find(group_id)
            if isinstance(coordinator, KafkaErrorCode) or not record.floors:
                continue

            names = tuple(TopicPartitionName(TOPIC, number) for number in record.floors)
            request = OffsetFetchGroup(group_id, None, -1, names)
            fetched = coordinator.fetch_offsets(request, require_stable=False).partitions
            for (number, floor), value in zip(record.floors.items(), fetched, strict=True):
                if value.offset < floor or value.offset not in record.sent[number]:
                    raise Violation(
                        f"OffsetsKept: {group_id}: partition {number} has {value}, acknowledged "
                        f"was {floor}"
                    )

    def _check_memory(self) -> None:
        for number, led in self.groups._led.items():
            journal = self.journals[number]
            if led.coordinator in self.checked and not journal.unanswered_count:
                journal.check_offsets(led.coordinator.groups)

    def _remember(self, coordinator: PartitionCoordinator) -> None:
        """Note the state of groups whose records are all acknowledged, for `SameState`."""
        for group_id, group in coordinator.groups.items():
            journal = self.journals[self.groups.partition_of(group_id)]
            is_certain = not (
                journal.unanswered_count or journal.is_uncertain or coordinator.writer.has_decisions
            )
            is_stored = group.protocol.generation_id > 0 or bool(group.offsets)
            if is_certain and is_stored and group.protocol.state in {"Stable", "Empty"}:
                journal.states[group_id] = state_of(group)

    def check_after_start(self) -> None:
        """`_until_loaded` has checked each partition, before a member could change its groups."""

    def _check_loaded(self) -> None:
        """Check the partitions that were loaded since the last call."""
        for number, led in self.groups._led.items():
            journal, coordinator = self.journals[number], led.coordinator
            if coordinator in self.checked or not led.loaded.is_set():
                continue
            self.checked.add(coordinator)
            log = self.logs.logs[TopicPartition(CONSUMER_OFFSETS, number)]
            with self.disk.without_call_faults():
                has_lost_records = journal.check_log(log)
            if has_lost_records:
                self.mark("acknowledged records lost")
                for group_id, record in self.records.items():
                    if self.groups.partition_of(group_id) == number:
                        record.begin_era()
            journal.check_state(coordinator.groups)
            if coordinator.groups:
                self.mark("groups loaded")
        self._check_offsets()

    async def _calm_down(self) -> None:
        """Let the members work until they share all partitions.

        The only fault is that the first new leader of a group ends before its SyncGroup request.
        """
        self.refusal_rate = 0
        has_lost_leader = False
        self.members = [each for each in self.members if not each.is_fenced]
        for _ in range(CALM_ROUNDS):
            for member in self.members * 3:
                if member.owes_assignments and not has_lost_leader:
                    has_lost_leader = True
                    self.members.remove(member)
                    member.on_disconnected()
                    break
                member.act()
                self.work.run_pending()
                await self.turn()
            self.members = [each for each in self.members if not each.is_fenced]
            if all(self._is_settled(record) for record in self.records.values()):
                self._check_offsets()
                return
            await self._wait(500)
        found = [(each.name, each.generation_id, each.is_synced) for each in self.members]
        raise Violation(f"Progress: the members do not agree on a generation: {found}")

    def _is_settled(self, record: GroupRecord) -> bool:
        members = [each for each in self.members if each.group is record]
        coordinator = self.groups.find(record.group_id)
        if isinstance(coordinator, KafkaErrorCode):
            return False

        described = coordinator.describe_group(record.group_id)
        described_ids = sorted(member.member_id for member in described.members)
        if described_ids != sorted(member.member_id for member in members):
            return False
        if not members:
            return described.state in {"Empty", "Dead"}

        owned = sorted(number for member in members for number in member.partitions)
        return (
            described.state == "Stable"
            and all(member.is_synced for member in members)
            and len({member.generation_id for member in members}) == 1
            and owned == list(range(PARTITIONS))
        )
