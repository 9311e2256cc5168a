"""A group with the consumer protocol, and classic members, whose coordinator fails and moves.

The real coordinator and replay run on a log in memory, so that a seed takes few milliseconds; the
world `groups` covers the storage. Appends fail with and without effect, a new coordinator lacks
some unacknowledged batches, responses are lost, members come, stall and go, and topics change.

    OneOwner      no process gets a partition that another process still reads
    StaleCommit   a commit with an old epoch fails for a partition that has moved to another member
    NoRebalance   a failover of a settled group changes no epoch and no assignment
    Progress      without faults, every subscribed partition gets an owner that subscribes to it
    NoStarvation  then each owner learns where to read, even while commits keep arriving
"""

import random
import re
from collections import Counter
from collections.abc import Callable
from typing import Any, Final
from unittest import mock

from duolog_protocol.broker import group_messages as gm
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_runtime.clocks import ManualClock
from kbroker.coordinator.pure.record_writer import Batch
from kbroker.coordinator.pure.replay import Replay
from kbroker.coordinator.pure.timers import Timers
from kbroker.groups.pure import group_store
from kbroker.groups.pure.consumers import steps
from kbroker.groups.pure.consumers.member import Partition
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.groups.pure.offsets_topic_records import decode_record
from kbroker.metadata.features import SUPPORTED
from kbroker.metadata.metadata_image import EMPTY_IMAGE, PartitionImage, TopicImage
from kbroker.settings.pure.group_settings import GroupSettings
from tests.sim.violation import Violation

from .consumer_members import GROUP, SESSION_MS, ClassicProcess, Process

STEPS: Final = 300
CALM_ROUNDS: Final = 120
SETTINGS: Final = GroupSettings(group_consumer_session_timeout_ms=SESSION_MS)
_STATE: Final = PartitionImage((1,), 1, 0, (1,), 0, 0, 0)


class ConsumerGroupWorld:
    """One seeded history."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(f"consumer groups {seed}")
        self.marks: Counter[str] = Counter()
        self.clock = ManualClock()
        self.image = EMPTY_IMAGE._replace(features=SUPPORTED)
        self.assignor = rng.choice([None, "uniform", "range"])
        self.is_cooperative = rng.random() < 0.5
        self.classic_share = rng.choice([0, 0, 0.5, 0.7])
        self.processes: list[Process] = []
        self._is_calm = False
        self._count = 0
        self._log: list[bytes] = []
        self._acknowledged_count = 0
        self._appended: list[tuple[Batch, int | None]] = []
        """Batches without a result, each with the length of the log if it is in the log."""
        self._set_topic("a", rng.randint(1, 6))
        self._set_topic("b", 2)

    async def run(self) -> None:
        """Run the history of the seed. Raises Violation."""
        with (
            mock.patch.object(steps, "PORTION", self.rng.choice([5, steps.PORTION])),
            mock.patch.object(group_store, "APPEND_BYTES", self.rng.choice([1, 200, 10**5, 10**5])),
        ):
            self._start_coordinator()
            for _ in range(STEPS):
                self._step()
            self._calm_down()

    def mark(self, name: str) -> None:
        self.marks[name] += 1

    def info(self, event: str, /, **values: Any) -> None:
        """The coordinator's log. The rebalance timeout ends the claims of a member."""
        if event == "group_converted":
            self.mark(f"converted to {values['group_type']}")
        elif event == "group_member_removed" and "rebalance timeout" in values["reason"]:
            self.mark("rebalance timeout")
            for each in self.processes:
                if each.member_id == values["member_id"]:
                    each.lose()

    def _new_name(self) -> str:
        self._count += 1
        return f"{self.rng.randrange(100)}-{self._count}"

    # ---- the coordinator and its log -----------------------------------------------------------

    def _start_coordinator(self) -> None:
        self._timers = Timers(self.clock, lambda: None)
        self.coordinator = PartitionCoordinator(
            SETTINGS,
            self._timers,
            self.clock,
            new_uuid=self._new_name,
            log=self,
            on_decided=lambda: None,
            image=lambda: self.image,
        )
        replay = Replay(self.coordinator.apply, decode_record)
        replay.add(b"".join(self._log))
        while not replay.apply_some(100):
            pass
        if replay.unreadable_count:
            raise Violation(f"Replay: {replay.first_problem}")
        list(self.coordinator.start())

    def _fail_over(self) -> None:
        self.mark("failover")
        del self._log[self.rng.randint(self._acknowledged_count, len(self._log)) :]
        self._acknowledged_count, self._appended = len(self._log), []
        for each in self.processes:
            if each.sent_ms is not None:
                each.sent_ms = None
                each.on_lost_response()
        self._start_coordinator()

    def _write(self) -> None:
        """Append the decided batches, and report the results of the appends."""
        writer, rng = self.coordinator.writer, self.rng
        while (batch := writer.take_batch(self.clock.wall_ms())) is not None:
            is_refused = not self._is_calm and rng.random() < 0.05
            self._log += [] if is_refused else [batch.encoded]
            self._appended.append((batch, None if is_refused else len(self._log)))
        while self._appended and (self._is_calm or rng.random() < 0.8):
            batch, end = self._appended.pop(0)
            code = Code.NOT_ENOUGH_REPLICAS if end is None else Code.NONE
            if end is not None and not self._is_calm and rng.random() < 0.03:
                code = Code.REQUEST_TIMED_OUT
                self._appended.insert(0, (batch, end))  # it stays in the log, and commits later
            elif end is not None:
                self._acknowledged_count = end
            self.mark(f"append {code.name}")
            writer.on_appended(batch, code)

    def _wait(self, elapsed_ms: int) -> None:
        self.clock.advance(elapsed_ms)
        for each in self.processes:
            if each.lease_ms <= self.clock.now_ms() and (each.owned or each.assigned):
                self.mark("lease ended")
                each.lose()
        while not self._timers.expire():
            pass

    # ---- the service of the processes ----------------------------------------------------------

    def new_subscription(self) -> tuple[tuple[str, ...], str]:
        return self.rng.choice([(("a",), ""), (("a", "b"), ""), (("b", "c"), ""), ((), "[ac]")])

    def reply_to(self, process: Process, handle: Callable[[Any, int], None]) -> Callable:
        """Note a request of a process, and return the function that takes its response."""
        sent_ms = process.sent_ms = self.clock.now_ms()
        epoch = process.epoch

        def reply(response: Any) -> None:
            process.sent_ms = None
            is_late = self.clock.now_ms() >= sent_ms + SESSION_MS or process.epoch != epoch
            if is_late or (not self._is_calm and self.rng.random() < 0.05):
                self.mark("response lost")
                process.on_lost_response()
            elif process in self.processes:
                handle(response, sent_ms)

        return reply

    def take(self, process: Process, partitions: set[Partition]) -> None:
        for other in self.processes:
            if other is not process and (both := other.owned & partitions):
                names = f"{process.member_id} and {other.member_id}"
                raise Violation(f"OneOwner: {names} both own {sorted(both)}")
        process.owned |= partitions

    # ---- the history ---------------------------------------------------------------------------

    def _step(self) -> None:
        rng, processes = self.rng, self.processes
        chance = rng.random()
        process = rng.choice(processes) if processes else None
        if process is None or (chance < 0.04 and len(processes) < 5):
            self._add_process()
        elif chance < 0.78:
            if process.sent_ms is None:
                process.act()
        elif chance < 0.9:
            self._wait(rng.choice([1, 1, 1, 300, 1_000, 3_000]))
        elif chance < 0.92:
            processes.remove(process)
            if rng.random() < 0.8:
                process.leave()
        elif chance < 0.935:
            self._fail_over()
        elif chance < 0.945:
            self._change_topics()
        elif type(process) is not Process:
            self.coordinator.clean_up(GROUP)
        elif chance < 0.955 and process.sent_ms is None:
            (process.names, process.regex), process.is_known = self.new_subscription(), False
        elif chance < 0.96:
            process.is_stuck = True
        else:
            self._commit_late(process)
        self._write()

    def _add_process(self) -> None:
        instance_id = self.rng.choice([None, None, "x", "y"])
        if any(each.instance_id == instance_id for each in self.processes):
            instance_id = None
        if self.rng.random() < self.classic_share:
            self.processes.append(ClassicProcess(self, instance_id))
        else:
            self.processes.append(Process(self, self._new_name(), instance_id))

    def _set_topic(self, name: str, count: int, *, is_new: bool = True) -> None:
        """The id of a topic begins with its name."""
        self._count += 1
        topic_id = f"{name.upper()}{self._count:020}A" if is_new else self.image.topics[name][1]
        topic = TopicImage(name, topic_id, dict.fromkeys(range(count), _STATE), {})
        self.image = self.image._replace(topics={**self.image.topics, name: topic})

    def _change_topics(self) -> None:
        name = self.rng.choice("abc")
        known = self.image.topics.get(name)
        if known is None or (not self.classic_share and self.rng.random() < 0.4):
            self._set_topic(name, 3)
        else:
            self._set_topic(name, len(known.partitions) + 1, is_new=False)
        self.mark("topics changed")

    def _commit_late(self, process: Process) -> None:
        """Send a commit that the process has prepared before it gave up the partition."""
        for epoch, partition in process.past[-3:]:
            name = partition[0][0].lower()
            is_moved = any(partition in x.owned for x in self.processes if x is not process)
            if epoch < process.epoch and is_moved and self.image.topics[name][1] == partition[0]:
                offset = gm.OffsetCommitPartition(name, partition[1], 1, -1, None)
                request = gm.OffsetCommitRequest(
                    GROUP, epoch, process.member_id, None, -1, (offset,)
                )
                responses: list[Any] = []
                self.coordinator.commit_offsets(request, responses.append)
                if not (responses and responses[0].partitions[0].error_code):
                    raise Violation(f"StaleCommit: {request} was accepted")
                self.mark("stale commit refused")

    def _calm_down(self) -> None:
        self._is_calm = True
        for number in range(CALM_ROUNDS):
            for each in self.processes:
                if number % 30 == 0 and isinstance(each, ClassicProcess):
                    each.is_known = False  # as after a refresh of its metadata
            self._round()
            if self._is_settled():
                break
        else:
            found = [(each.member_id, each.epoch, each.owned) for each in self.processes]
            raise Violation(f"Progress: the processes have {found}")
        group = self.coordinator.groups.get(GROUP)
        protocol = group and group.protocol
        if protocol and (protocol.group_type, protocol.state) == ("consumer", "Stable"):
            before = [(each.epoch, set(each.owned)) for each in self.processes]
            self._fail_over()
            self._round()
            if before != (after := [(each.epoch, each.owned) for each in self.processes]):
                raise Violation(f"NoRebalance: {before} became {after}")
            self.mark("settled failover")

        for process in self.processes:
            for partition in sorted(process.owned):
                self._check_position(process, partition)

    def _check_position(self, owner: Process, partition: Partition) -> None:
        """Fetch a stable offset between two commits, neither of which is written yet."""
        coordinator = self.coordinator
        name = gm.TopicPartitionName(partition[0][0].lower(), partition[1])
        wanted = gm.OffsetFetchGroup(GROUP, None, -1, (name,))
        fetched: list[gm.CommittedOffset] = []

        def commit(offset: int) -> None:
            offsets = (gm.OffsetCommitPartition(*name, offset, -1, None),)
            request = gm.OffsetCommitRequest(GROUP, owner.epoch, owner.member_id, None, -1, offsets)
            coordinator.commit_offsets(request, lambda _: None)

        def fetch() -> None:
            fetched.extend(coordinator.fetch_offsets(wanted, require_stable=True).partitions)

        commit(7)
        coordinator.after_pending_commits(wanted, fetch)
        commit(8)
        self._write()
        if [result.offset for result in fetched] != [7]:
            raise Violation(f"NoStarvation: {owner.member_id} got {fetched} instead of offset 7")

    def _round(self) -> None:
        self._wait(500)
        self._write()
        for each in self.processes:
            each.is_stuck = False
            if each.sent_ms is None:
                each.act()
            self._write()
            while self.coordinator.writer.has_decisions:
                self._write()
            for _ in range(20):
                self._wait(1)

    def _is_settled(self) -> bool:
        wanted, group = set(), self.coordinator.groups.get(GROUP)
        for each in self.processes:
            own = {
                (topic.topic_id, number)
                for name, topic in self.image.topics.items()
                if name in each.names or re.fullmatch(each.regex, name)
                for number in topic.partitions
            }
            if not (each.is_known and each.owned == each.assigned <= own):
                return False
            wanted |= own
        is_quiet = group is None or (
            not group.is_storing
            and len(group.protocol.members) == len(self.processes)
            and group.protocol.state in ("Stable", "Empty")
        )
        return is_quiet and wanted == {tp for each in self.processes for tp in each.owned}
