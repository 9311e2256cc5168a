"""The cluster of a check, which runs programs and reads what they have stored."""

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from duolog import Admin, ConsumerRecord, Producer, RequestTimeoutError, TopicPartition
from duolog_cluster.testing import Cluster
from duolog_cluster.testing.faults.exchange import Exchange
from kbroker.coordinator.pure.hashing import partition_of
from tests.harness.waits import until

from .clients import Client, Event, Host
from .known import OBSTACLES, KnownBug, known_bug
from .outcomes import Harm, StoredRecord, Violation, judge
from .programs import HEARTBEAT_INTERVAL_MS, SESSION_TIMEOUT_MS

PATIENCE_SECONDS: Final = 45
"""Time without progress after which a program hangs. Most clients time a request out after 30 s."""
_KNOWN_HANG_SECONDS: Final = 12
"""The same, if the trace shows the cause of a known hang."""
_MAX_REPETITIONS: Final = 200
_TICK_SECONDS: Final = 0.25
_ELECTION_SECONDS: Final = 8
_RECOVERY_SECONDS: Final = 120
_BROKER_SETTINGS: Final = {
    "auto_create_topics_enable": False,
    "group_initial_rebalance_delay_ms": 0,
    "group_consumer_session_timeout_ms": SESSION_TIMEOUT_MS,
    "group_consumer_min_session_timeout_ms": SESSION_TIMEOUT_MS,
    "group_consumer_heartbeat_interval_ms": HEARTBEAT_INTERVAL_MS,
    "group_consumer_min_heartbeat_interval_ms": HEARTBEAT_INTERVAL_MS,
}


class Output:
    """A topic that one program at a time writes to."""

    def __init__(self, topic: str, partitions_count: int) -> None:
        self.topic = topic
        self.partitions = [TopicPartition(topic, number) for number in range(partitions_count)]
        self.positions: dict[TopicPartition, int] = {}
        """The offsets up to which the records have been read."""


class Run:
    """One run of a program."""

    def __init__(
        self, client: Client, program: str, name: str, source: str, output: Output
    ) -> None:
        self.client = client
        self.program = program
        self.name = name
        self.source = source
        self.output = output
        self.events: list[Event] = []
        self.stored: list[StoredRecord] = []
        self.trace: list[str] = []
        self.is_paused = False
        self.find_obstacles: Callable[[], set[str]] = set
        """Returns the requests that keep the program from continuing."""
        self._hangs: list[Violation] = []
        self._host: Host | None = None
        self._has_stopped = asyncio.Event()
        self._idle_seconds = 0.0
        self._started_s = time.monotonic()

    @property
    def is_transactional(self) -> bool:
        return self.program in ("transact", "transform")

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self.trace.append(f"{time.monotonic() - self._started_s:7.3f} {text}")

    def note_progress(self) -> None:
        """Start the wait for a hang over."""
        self._idle_seconds = 0.0

    def violations(self) -> list[Violation]:
        """Judge the events and the stored records."""
        return self._hangs + judge(self.program, self.events, self.stored)

    def known_bug(self, violation: Violation) -> KnownBug | None:
        """Return the bug of the client that explains a violation."""
        return known_bug(self.client.library, violation, self.trace)

    async def start(self, host: Host, servers: str) -> None:
        """Run the program until it pauses, ends or hangs."""
        self._host = host
        protocol = self.client.group_protocol
        arguments = [self.program, servers, self.source, self.output.topic, protocol]
        host.run(self.name, arguments, self._on_event)
        await self._until_stopped()

    async def resume(self) -> None:
        """Run the program to its end, if it has paused."""
        if self.is_paused:
            self.is_paused = False
            self._has_stopped.clear()
            self._host.tell(self.name, "continue")
            await self._until_stopped()

    def _on_event(self, event: Event) -> None:
        # A program that repeats itself makes no progress.
        repetitions_count = self.events.count(event)
        if repetitions_count == 0:
            self.note_progress()
        elif repetitions_count > _MAX_REPETITIONS:
            self._idle_seconds = PATIENCE_SECONDS
            return
        self.events.append(event)
        self.note(f"program: {event.kind} {event.text}")

        if event.kind in ("paused", "end"):
            self.is_paused = event.kind == "paused"
            self._has_stopped.set()

    async def _until_stopped(self) -> None:
        while not (self._has_stopped.is_set() or self._is_hanging()):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_stopped.wait(), _TICK_SECONDS)

            # A busy machine stretches the ticks as it does the work, unlike the clock.
            self._idle_seconds += _TICK_SECONDS

        has_stopped = self._has_stopped.is_set()
        if not has_stopped:
            self._hangs.append(self._hang())
        if not self.is_paused:
            await self._host.release(self.name, has_ended=has_stopped)

    def _is_hanging(self) -> bool:
        if self._idle_seconds == _KNOWN_HANG_SECONDS:
            return self.known_bug(self._hang()) is not None
        return self._idle_seconds >= PATIENCE_SECONDS

    def _hang(self) -> Violation:
        self.note(" ".join([OBSTACLES, *sorted(self.find_obstacles())]))
        last = " ".join(self.events[-1]) if self.events else "its start"
        return Violation(Harm.HUNG, f"no progress; the last event: {last}")


def _patient_settings(cluster: Cluster) -> dict[str, Any]:
    """Return the arguments of a client that neither the faults nor a busy machine disturb."""
    return cluster._own_settings() | {"request_timeout_ms": 100_000}


class Stage:
    """The brokers, and a client that no fault affects."""

    def __init__(self, cluster: Cluster, admin: Admin, coordinators_count: int) -> None:
        self.cluster = cluster
        self.admin = admin
        self._coordinators_count = coordinators_count
        self._unmoved: set[TopicPartition] = set()
        self._moving = asyncio.Lock()

    async def create_coordinators(self) -> None:
        """Create the internal topics, so that a first run has the same requests as later ones."""
        await self.admin.list_consumer_group_offsets("first")
        async with Producer(**_patient_settings(self.cluster), transactional_id="first"):
            await self.until_in_sync()

    def coordinator_partition(self, name: str) -> int:
        """Return the partition of a group, which is also that of the same transactional id."""
        # No broker is asked, because any one may be restarting while the others' hooks call this.
        return partition_of(name, self._coordinators_count)

    async def collect(self, run: Run) -> list[Violation]:
        """Add the new committed records to a run. Returns a violation if a transaction is stuck."""
        if run.program == "consume":
            return []
        violations = []
        if run.is_transactional and not await self._end_transaction(run):
            violations.append(Violation(Harm.OPEN_TRANSACTION, "it blocks the readers"))

        await self._read(run)
        return violations

    async def read_round(self, run: Run, count: int) -> None:
        """Add the records of a paused program to its run. Their markers may still be under way."""
        await self.cluster.records(run.output.topic, count)
        await self._read(run)

    async def _read(self, run: Run) -> None:
        records: list[ConsumerRecord] = []
        output = run.output
        await self.cluster._questions._read(output.partitions, output.positions, records, True)
        run.stored += [StoredRecord(int(x.value), x.offset, x.partition) for x in records]

    async def _end_transaction(self, run: Run) -> bool:
        """Return whether the output has no open transaction, once the markers are written."""
        # A new instance aborts what the program has left open, and waits for the markers.
        async with Producer(**_patient_settings(self.cluster), transactional_id=run.name):
            producers = await self.admin.describe_producers(run.output.partitions)
        states = [state for partition in run.output.partitions for state in producers[partition]]
        return all(state.transaction_start_offset is None for state in states)

    async def move_leaders(self, partitions: Iterable[TopicPartition]) -> None:
        """Give partitions other leaders. Callers share the requests, unlike with `move_leader`."""
        wanted = set(partitions)
        self._unmoved |= wanted
        async with self._moving:
            if self._unmoved.isdisjoint(wanted):
                return
            image = self.cluster.images()[0]
            orders = {}
            for partition in self._unmoved:
                state = image.partition(*partition)
                followers = [replica for replica in state.replicas if replica != state.leader_id]
                orders[partition] = [*followers, state.leader_id]
            self._unmoved = set()

            await self.admin.alter_partition_reassignments(orders)
            await self._until(orders, lambda state, new: state.replicas[0] == new in state.isr)
            await self._elect(list(orders))
            await self._until(orders, lambda state, new: state.leader_id == new)

    async def _elect(self, partitions: list[TopicPartition]) -> None:
        """Ask repeatedly, because a handover backs off for 30 s if followers are slow twice."""
        async with asyncio.timeout(_RECOVERY_SECONDS):
            while True:
                with suppress(RequestTimeoutError):
                    await self.admin.elect_leaders(partitions, timeout=_ELECTION_SECONDS)
                    return

    async def _until(self, orders: dict[TopicPartition, list[int]], holds) -> None:
        """Wait until all brokers see a condition of each partition and its new leader."""

        def holds_everywhere() -> bool:
            pairs = itertools.product(self.cluster.images(), orders.items())
            return all(holds(image.partition(*key), order[0]) for image, (key, order) in pairs)

        await until(holds_everywhere, _RECOVERY_SECONDS, pause_s=0.1)

    async def until_in_sync(self) -> None:
        """Wait until all replicas of all topics are in sync."""
        for topic in list(self.cluster.images()[0].topics):
            await self.cluster.wait_isr(topic, timeout=_RECOVERY_SECONDS)


@asynccontextmanager
async def new_stage(
    topics: dict[str, Any],
    coordinators_count: int,
    *watchers: Callable[[Exchange], None],
    brokers_count: int = 3,
) -> AsyncIterator[Stage]:
    """Start a cluster. The watchers see each request of a program before its handler does."""
    settings = _BROKER_SETTINGS | {
        "default_replication_factor": brokers_count,
        "min_insync_replicas": min(brokers_count, 2),
        "offsets_topic_num_partitions": coordinators_count,
        "transaction_state_log_num_partitions": coordinators_count,
    }
    cluster = Cluster(brokers=brokers_count, broker_settings=settings, topics=topics)

    # The public faults cannot select the nth request.
    observers = cluster._observers
    cluster._observers = observers._replace(watchers=(*observers.watchers, *watchers))
    async with cluster, Admin(**_patient_settings(cluster)) as admin:
        try:
            yield Stage(cluster, admin, coordinators_count)
        except Exception as error:
            error.add_note(cluster.describe())
            raise
