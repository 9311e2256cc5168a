"""Keeps the delivery state of each share group in each partition that this broker leads.

One task for each pair of group and partition loads the state from the group's coordinator, and
thereby becomes the only writer of that state. After each change, the task sends a snapshot to the
coordinator, one at a time. The state in memory (see the module `pure.window`) changes at once;
only the responses to acknowledgements and fetches wait until the coordinator has stored the
snapshot.

The task ends when the partition has no member, no acquired record and no unstored change, or when
the coordinator refuses this leader.

Source: KIP-932, Kafka `SharePartitionManager`.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from itertools import starmap
from typing import Final

from duolog_protocol.broker.broker_messages import (
    EARLIEST_TIMESTAMP,
    LATEST_TIMESTAMP,
    ListOffsetsPartition,
)
from duolog_protocol.broker.share_messages import (
    LeaderEpochStart,
    ShareProgress,
    StoreShareStateRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.steps import run_steps
from duolog_runtime.logs import Logger

from ..metadata.group_config import duration_ms
from ..replication.pure.purgatory import Purgatory
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..settings.pure.share_settings import ShareSettings
from .pure.sessions import PartitionId
from .pure.window import Window, WindowLimits
from .share_states import RETRY_SECONDS, UNAVAILABLE, ShareStates

_TRANSIENT: Final = {UNAVAILABLE, KafkaErrorCode.OFFSET_NOT_AVAILABLE}
MOVED: Final = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
MAX_EPOCH_STARTS: Final = 1_000
"""Maximum number of leader epochs in a claim. A compacted log can keep any number of them."""


class SharePartition:
    """One partition of one group, for as long as this broker leads it without interruption."""

    def __init__(self, host: SharePartitions, group_id: str, replica: Replica) -> None:
        self.group_id = group_id
        self.replica = replica
        self.window: Window | None = None
        """None until the state is claimed."""
        self.refusal = 0
        """The error of a claim that the coordinator has refused."""
        self.is_closed = False
        self.wake_key = (group_id, replica.topic_id, replica.key.partition)
        """The key of the purgatory for changes of the window."""
        self._members: dict[str, int] = {}
        """The members that fetch, each with the version that must be stored before it may."""
        self._host = host
        self._tenure = replica.state.tenure
        self._leader_epoch = replica.state.leader_epoch
        self._claim = 0
        self._stored_version = 0
        self.sent_version = 0
        """Version of the last snapshot that was sent to the coordinator."""
        self._waiting: deque[tuple[int, Callable[[int], None]]] = deque()
        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0

    def is_of(self, replica: Replica) -> bool:
        """Return whether this object can serve the current leadership of a replica.

        A new leader epoch alone, as in a reassignment, keeps the locks. If another leader claimed
        the state in an epoch that this broker missed, the coordinator refuses the next snapshot.
        """
        return replica is self.replica and replica.state.tenure is self._tenure

    def window_for(self, member_id: str) -> Window | None:
        """Add a member. Returns the window once the member may acquire records.

        A new member waits for one snapshot, which shows that no reset has ended the claim.
        """
        window, version = self.window, self._members.get(member_id)
        if version is None:
            if window is not None:
                window.version += 1
                self._changed.set()
            version = self._members[member_id] = 0 if window is None else window.version
        return window if version <= self._stored_version else None

    def remove(self, member_id: str, *, releases: bool) -> None:
        """Remove a member. Without `releases`, it keeps its locks."""
        self._members.pop(member_id, None)
        if releases and self.window is not None:
            self.window.release_all(member_id)
        self.on_changed()
        self._changed.set()

    def on_changed(self, *, wakes: bool = True) -> None:
        """Store the changes of the window, and time its locks. `wakes` retries waiting fetches."""
        window = self.window
        if window is None or self.is_closed:
            return
        if window.version > self._stored_version:
            self._note_leader_epoch()
            self._changed.set()
        deadline_ms = window.deadline_ms()
        if deadline_ms is not None and (self._timer is None or deadline_ms < self._timer_ms):
            if self._timer is not None:
                self._timer.cancel()
            delay_ms = max(deadline_ms - self._host.clock.now_ms(), 0)
            self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._on_time)
            self._timer_ms = deadline_ms
        if wakes:
            self._host.purgatory.on_changed(self.wake_key)

    def when_stored(self, on_stored: Callable[[int], None]) -> None:
        """Call `on_stored` with 0 once the present window is durable, or with an error."""
        assert self.window is not None
        if self.window.version > self._stored_version:
            self._waiting.append((self.window.version, on_stored))
        else:
            on_stored(0)

    def has_stored_after(self, sent_version: int) -> bool:
        """Return whether the coordinator has stored a snapshot that was sent after that one."""
        return self._stored_version > sent_version

    def confirm(self, sent_version: int, on_stored: Callable[[int], None]) -> None:
        """Call `on_stored` as `when_stored` does, for a snapshot after `sent_version`."""
        assert self.window is not None
        self.window.version = max(self.window.version, sent_version + 1)
        self._changed.set()
        self.when_stored(on_stored)

    def close(self, error_code: int) -> None:
        """Forget the window, and refuse the waiting acknowledgements. Idempotent."""
        if not self.is_closed:
            self.is_closed = True
            self._host.forget(self)
            if self._timer is not None:
                self._timer.cancel()
            self._changed.set()
            self._report(error_code)

    async def run(self) -> None:
        """Claim the state, then store its changes."""
        try:
            await self._claim_state()
            while not self.is_closed and not self._is_unused():
                await self._changed.wait()
                self._changed.clear()
                await self._store()
        finally:
            self.close(MOVED)
        self._host.purgatory.on_changed(self.wake_key)

    def _is_unused(self) -> bool:
        window = self.window
        return not self._members and (
            window is None
            or (window.version == self._stored_version and window.deadline_ms() is None)
        )

    async def _claim_state(self) -> None:
        host, first = self._host, ShareProgress(-1)
        while self._members and not self.is_closed:
            if first.start_offset < 0:  # a later `latest` would skip the records since this fetch
                first = ShareProgress(await host.first_offset(self.group_id, self.replica))
            epochs = self.replica.log.epochs.entries[-MAX_EPOCH_STARTS:]
            epoch_starts = tuple(starmap(LeaderEpochStart, epochs))
            request = self._request(0, first)._replace(epoch_starts=epoch_starts)
            code, self._claim, progress = await host.states.store(request)
            if code not in _TRANSIENT:
                if progress is not None:
                    self.window = Window(progress, host.limits_of(self.group_id), host.events)
                self.refusal = code
                host.purgatory.on_changed(self.wake_key)
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def _store(self) -> None:
        window, host = self.window, self._host
        if window is None or self.is_closed or window.version == self._stored_version:
            return
        version = self.sent_version = window.version
        code, _, _ = await host.states.store(self._request(version, window.snapshot()))
        if not code:
            previous, self._stored_version = self._stored_version, version
            self._report(0)
            if any(each > previous for each in self._members.values()):
                host.purgatory.on_changed(self.wake_key)
            return
        host.log.warning(
            "share_state_refused", group=self.group_id, partition=self.replica.key, error=int(code)
        )
        if code != UNAVAILABLE:
            self.close(MOVED)
        elif self._members:
            self._report(code)
            self._changed.set()
        else:
            self.close(code)

    def _note_leader_epoch(self) -> None:
        """Raise the epoch of the next snapshot, which must not be older than any of its records."""
        # A former leader knows its successor's epoch, but must not claim the state with it.
        if self.is_of(self.replica):
            self._leader_epoch = self.replica.state.leader_epoch

    def _request(self, sequence: int, progress: ShareProgress) -> StoreShareStateRequest:
        self._note_leader_epoch()
        return StoreShareStateRequest(
            *self.wake_key, self._leader_epoch, self._claim, sequence, progress
        )

    def _report(self, error_code: int) -> None:
        waiting = self._waiting
        while waiting and (error_code or waiting[0][0] <= self._stored_version):
            waiting.popleft()[1](int(error_code))

    def _on_time(self) -> None:
        assert self.window is not None
        self._timer = None
        self.window.expire(self._host.clock.now_ms())
        self.on_changed()


class SharePartitions:
    """The share partitions of this broker, and the objects that they share."""

    def __init__(
        self,
        replicas: ReplicaManager,
        states: ShareStates,
        purgatory: Purgatory,
        settings: ShareSettings,
        *,
        clock: Clock,
        log: Logger,
    ) -> None:
        self.states = states
        self.purgatory = purgatory
        self.clock = clock
        self.log = log
        self.events: Counter[str] = Counter()
        """Number of records, by what happened to them."""
        self.by_group: dict[str, dict[PartitionId, SharePartition]] = {}
        self.is_stopped = False
        self._replicas = replicas
        self._settings = settings
        self._new: asyncio.Queue[SharePartition] = asyncio.Queue()

    async def run(self) -> None:
        """Run the tasks of the partitions, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    tasks.create_task((await self._new.get()).run(), name="share-partition")
        finally:
            self.is_stopped = True

    def find(self, group_id: str, replica: Replica) -> SharePartition | None:
        """Return the partition of a group for a replica that this broker leads, if it is open."""
        found = self.by_group.get(group_id, {}).get((replica.topic_id, replica.key.partition))
        if found is not None and not found.is_of(replica):
            found.close(MOVED)
            return self.find(group_id, replica)  # a fetch that was waiting may have opened it again
        return found

    def open(self, group_id: str, replica: Replica) -> SharePartition:
        """Return the partition of a group for a replica that this broker leads."""
        found = self.find(group_id, replica)
        if found is None:
            found = SharePartition(self, group_id, replica)
            self.by_group.setdefault(group_id, {})[found.wake_key[1:]] = found
            self._new.put_nowait(found)
        return found

    def forget(self, partition: SharePartition) -> None:
        """Remove a partition that was closed."""
        del self.by_group[partition.group_id][partition.wake_key[1:]]
        if not self.by_group[partition.group_id]:
            del self.by_group[partition.group_id]

    def limits_of(self, group_id: str) -> WindowLimits:
        """Return the current settings of a group."""
        configs = self._replicas.image.group_configs.get(group_id, {})
        own = self._settings.of_group(configs)
        return WindowLimits(
            own.record_lock_duration_ms, own.delivery_count_limit, own.partition_max_record_locks
        )

    def text_of(self, group_id: str, name: str) -> str:
        """Return a setting of a group; empty if the group has the default."""
        return self._replicas.image.group_configs.get(group_id, {}).get(name, "")

    async def first_offset(self, group_id: str, replica: Replica) -> int:
        """Return the offset at which a new group starts, or -1 if it is not known now."""
        reset = self.text_of(group_id, "share.auto.offset.reset")
        times = [EARLIEST_TIMESTAMP if reset == "earliest" else LATEST_TIMESTAMP]
        if (age_ms := duration_ms(reset)) is not None:
            times.insert(0, max(self.clock.wall_ms() - age_ms, 0))
        for time_ms in times:
            steps = self._replicas.list_offset(ListOffsetsPartition(*replica.key, -1, time_ms))
            found = await run_steps(steps, self._replicas.search_worker)
            if found.error_code or found.offset >= 0:
                return found.offset
        return -1
