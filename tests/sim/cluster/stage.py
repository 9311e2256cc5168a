"""Three brokers, three zkservers and their clients, with the faults that a history can inject.

`world` draws histories at random, `scenarios` has written ones. After each history
all faults end, and these invariants are checked:

    ServersSurvive    no server ends by itself, or logs an error
    ClusterRecovers   all replicas return to the ISR, without new records
    ClientsRecover    each partition accepts a record, and the consumers read all records
    ReplicasAgree     the logs are equal, also after an unclean election
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import cycle, product
from typing import Any, Final, Self

from duolog import Admin, Error, NewTopic, TopicPartition
from duolog_cluster.sim import SimCluster, SimMachine
from duolog_cluster.sim.cluster import SimMember
from kbroker.replication.replica import Replica

from .clients import CONNECTION, Clients
from .disks import Disks
from .history import BrokerLog, History
from .ledger import Ledger, batches_of, is_intact
from .observer import Observer

IDS: Final = (1, 2, 3)
ZK_SETTINGS: Final = {"tick_ms": 200, "preallocate_bytes": 4096}
BROKER_SETTINGS: Final = {
    "auto_create_topics_enable": False,  # the clients go on using a topic that a history deletes
    "broker_session_timeout_ms": 1_200,
    "group_min_session_timeout_ms": 1_000,
    "offsets_commit_timeout_ms": 1_000,
    "offsets_topic_num_partitions": 1,
    "replica_fetch_backoff_ms": 300,
    "replica_fetch_wait_max_ms": 400,
    "replica_lag_time_max_ms": 500,
    "zookeeper_session_timeout_ms": 2_000,
}
"""Timeouts are short, because the heartbeats during a long fault cost CPU time."""
MARKED_EVENTS: Final = {
    "broker_dead",
    "controller_resigned",
    "directory_outdated",
    "disk_full",
    "handover_abandoned",
    "handover_skipped",
    "isr_not_changed",
    "leaderships_not_handed_over",
    "records_not_replicated",
    "replica_repaired",
    "leaderships_handed_over",
    "replica_restarted",
    "replica_truncated",
    "session_expired",
    "topic_deleted",
}


class Stage(History):
    """A simulated cluster that a scenario controls. Brokers are named by their ids."""

    marked_events = MARKED_EVENTS

    def __init__(self, seed: int, zk_count: int = 3, brokers_count: int = len(IDS)) -> None:
        super().__init__(seed)
        self.cluster = SimCluster(
            self.world,
            zk=zk_count,
            brokers=brokers_count,
            zk_settings=ZK_SETTINGS,
            broker_settings=BROKER_SETTINGS,
        )
        self.brokers = dict(enumerate(self.cluster.brokers, 1))
        for broker_id, member in self.brokers.items():
            member.settings["broker_id"] = broker_id
            member.log = BrokerLog(self, member)
        self.topics: dict[str, NewTopic] = {}
        self.keys: list[TopicPartition] = []
        self.observer = Observer(self.cluster, self.note)
        self.clients = Clients(self)
        self.disks = Disks(self)
        self.to_replace: set[SimMember] = set()
        """Brokers that keep records which the cluster has given up."""
        self.admin: Admin
        self._offline_ms: dict[object, int] = {}
        self._requests: list[asyncio.Task[None]] = []

    def explains_error(self, member: SimMember, event: str, values: dict[str, Any]) -> bool:
        return self.disks.explains_error(member, event, values)

    def explains_end(self, member: SimMember, error: BaseException | None) -> bool:
        return self.disks.explains_end(member, error)

    def play(self, history: Callable[[Self], Awaitable[None]]) -> None:
        """Start the cluster, run a history, and check the recovery. Raises the first violation."""
        with self.opened():
            self.run_steps(self.boot, partial(history, self), self.recover)

    async def boot(self) -> None:
        for member in self.cluster.zk_servers:
            self.start(member)
        await self.cluster.until_zk_serves()
        for member in self.cluster.brokers:  # broker 1 becomes the controller
            self.start(member)
            await self.cluster.until_registered(member)
        await self.until("ClusterRecovers", self._cluster_problem)
        self.admin = self.cluster.admin(**CONNECTION)
        await self.admin.start()

    def replica(self, broker_id: int, key: TopicPartition) -> Replica | None:
        server = self.brokers[broker_id].server
        replicas = server.replicas.replicas if server else ()
        return next((each for each in replicas if each.key == key), None)

    # ---- administration -------------------------------------------------------------------------

    async def create(self, *topics: NewTopic) -> None:
        for topic in topics:
            self.note("topic", topic)
            self.topics[topic.name] = topic
            self.keys += [TopicPartition(topic.name, each) for each in topic.replica_assignments]
        await self.admin.create_topics(topics)
        await self.until("ClusterRecovers", self._cluster_problem)

    def request(self, mark: str, call: Callable[..., Awaitable[object]], *arguments: Any) -> None:
        """Make an administrative request in the background. Faults may let it fail."""

        async def attempt() -> None:
            try:
                await call(*arguments)
            except Error as error:
                self.note("request failed", mark, repr(error))

        self.note(mark, *arguments)
        self._requests.append(self.spawn(attempt()))

    async def create_again(self, topic: NewTopic) -> None:
        await self.admin.delete_topics(topic.name)
        await self.admin.create_topics(topic)

    async def delete_records(self, key: TopicPartition, offset: int) -> None:
        for ledger in self.observer.history_of(key):
            ledger.deleted_below = max(ledger.deleted_below, offset)
        await self.admin.delete_records({key: offset})

    async def elect_unclean(self, key: TopicPartition) -> None:
        self.observer.history_of(key)[-1].allows_unclean = True
        await self.admin.elect_leaders([key], unclean=True)

    # ---- faults ---------------------------------------------------------------------------------

    def start(self, member: SimMember) -> None:
        """Start a server unless it runs."""

        def on_ended(task: asyncio.Task[None]) -> None:
            if task is not member.task:
                return
            has_failed = task.exception() or not member.stopping.is_set()
            if has_failed and not self.explains_end(member, task.exception()):
                self._fail_server(f"{member.name} has ended", task.exception())
            self.cluster.kill(member)

        if not member.is_running:
            self.note("start", member.name)
            self.cluster.start(member)
            assert member.task is not None
            member.task.add_done_callback(on_ended)

    def kill(self, member: SimMember) -> None:
        self.note("kill", member.name)
        self.cluster.kill(member)

    def stop(self, member: SimMember) -> None:
        """Begin a controlled shutdown."""
        self.note("stop", member.name)
        member.stopping.set()

    def lose_power(self, member: SimMember, *, lose_unsynced: bool = True) -> None:
        self.note("power loss", member.name)
        self.cluster.lose_power(member, lose_unsynced=lose_unsynced)
        if member in self.cluster.brokers:
            self.observer.on_data_lost(member.settings["broker_id"], also_synced=False)

    def replace_disk(self, broker: SimMember) -> None:
        self.note("empty disk", broker.name)
        self.to_replace.discard(broker)
        self.cluster.replace_disk(broker)
        self.observer.on_data_lost(broker.settings["broker_id"], also_synced=True)

    def pause(self, member: SimMember) -> None:
        if member.is_running:
            self.note("pause", member.name)
            self.cluster.pause(member)

    def resume(self, member: SimMember) -> None:
        self.note("resume", member.name)
        self.cluster.resume(member)

    def cut(self, sources: list[SimMachine], targets: list[SimMachine]) -> None:
        """Lose the messages of one direction, until `heal`."""
        self.note("cut", [each.name for each in sources], [each.name for each in targets])
        for source, target in product(sources, targets):
            self.world.cut(source, target)

    def stall(self, sources: list[SimMachine], targets: list[SimMachine], seconds: float) -> None:
        """Delay the messages of one direction."""
        self.note("stall", [e.name for e in sources], [e.name for e in targets], seconds)
        for source, target in product(sources, targets):
            self.world.network.stall(source.address, target.address, int(seconds * 1000))

    def heal(self) -> None:
        self.note("heal")
        self.cluster.heal()

    async def expire_session(self, broker_id: int) -> None:
        """End the zkserver session of a broker now: take it over and close it."""
        server = self.brokers[broker_id].server
        client_id = server and server.control and server.control.link.zk.client_id
        if client_id:
            zk = self.cluster.zk_client(client_id=client_id, session_timeout=2.0)
            await zk.start(timeout=1.0)
            await zk.close()

    # ---- recovery -------------------------------------------------------------------------------

    async def recover(self) -> None:
        """End all faults, and check that the cluster and the clients recover."""
        self.heal()
        for member in sorted(self.disks.full, key=lambda each: each.name):
            self.disks.free(member)
        for member in (*self.cluster.zk_servers, *self.cluster.brokers):
            self.cluster.resume(member)
        await self.until("ClusterRecovers", self._repair)
        self.note("recovered")
        for key, name in zip(self.keys, cycle(self.clients.producers)):
            self.clients.send(name, key)
        await self.until("ClientsRecover", lambda: self._repair() or self.clients.problem())
        for ledger in self.observer.current.values():
            self._compare_logs(ledger)
        await self.clients.check_commits()

    def _repair(self) -> str | None:
        """Do the work of an operator, and return what is still wrong."""
        while self.to_replace:
            self.replace_disk(min(self.to_replace, key=lambda each: each.name))
        for member in (*self.cluster.zk_servers, *self.cluster.brokers):
            self.start(member)
        if not all(each.done() for each in self._requests):
            return f"a request has no answer; {self._cluster_problem()}"
        now_ms = self.world.elapsed_ms
        if self._broker_problem() is not None:
            self._offline_ms.clear()
        else:
            for name, topic in self.topics.items():
                if (name, 0) not in self.observer.current:
                    self.request("create", self.admin.create_topics, topic)
            for key, ledger in self.observer.current.items():
                # An operator takes a while, in which the brokers report their logs.
                since_ms = self._offline_ms.setdefault((key, *ledger.state[:2]), now_ms)
                is_offline = ledger.state.leader_id < 0 and now_ms > since_ms + 500
                if is_offline and ledger.may_stay_offline:
                    self.request("unclean election", self.elect_unclean, key)
        return self._cluster_problem()

    def _broker_problem(self) -> str | None:
        for member in self.cluster.brokers:
            control = member.server and member.server.control
            if not control or not control.registered.is_set() or member.stopping.is_set():
                return f"{member.name} is not registered, or stops"
            image = control.image
            epochs = {each.broker_id: each.epoch for each in image.brokers.values()}
            if image.controller_id != self.observer.controller_id or epochs != self._epochs():
                return f"{member.name} knows controller {image.controller_id} and brokers {epochs}"
        return None

    def _epochs(self) -> dict[int, int]:
        return {
            broker_id: member.server.replicas.broker_epoch if member.server else -1
            for broker_id, member in self.brokers.items()
        }

    def _cluster_problem(self) -> str | None:
        if missing := [key for key in self.keys if key not in self.observer.current]:
            return f"{missing} do not exist"
        problems = map(self._partition_problem, self.observer.current.values())
        return self._broker_problem() or next(filter(None, problems), None)

    def _partition_problem(self, ledger: Ledger) -> str | None:
        state, epochs = ledger.state, self._epochs()
        if state.leader_id < 0 or state.isr != {each: epochs[each] for each in ledger.replicas}:
            return f"{ledger.key} on {ledger.replicas} has {state}, damaged {list(ledger.damaged)}"
        if ledger.target:
            return f"the reassignment of {ledger.key} is not complete"
        replicas = {
            each: found for each in self.brokers if (found := self.replica(each, ledger.key))
        }
        leader = replicas.get(state.leader_id)
        end_offset = leader.state.high_watermark if leader else None
        wanted = ledger.topic_id, state.leader_epoch, end_offset
        positions = {
            each: (replica.topic_id, replica.state.leader_epoch, replica.log.log_end_offset)
            for each, replica in replicas.items()
        }
        if positions != dict.fromkeys(ledger.replicas, wanted):
            return f"{ledger.key} on {ledger.replicas} has {positions} instead of {wanted}"
        return None

    def _compare_logs(self, ledger: Ledger) -> None:
        logs = [found.log for each in self.brokers if (found := self.replica(each, ledger.key))]
        start = max(log.log_start_offset for log in logs)
        copies = {tuple(batches_of(log, start, log.log_end_offset)) for log in logs}
        damaged = {each for each in copies if not all(is_intact(*batch) for batch in each)}
        if len(copies - damaged) != 1 or len(damaged) > len(ledger.flipped):
            raise ledger.violation("ReplicasAgree", "the logs differ after the recovery")
        if start > ledger.deleted_below and len(self.observer.history_of(ledger.key)) == 1:
            raise ledger.violation("ReplicasAgree", f"a log begins at {start}")
