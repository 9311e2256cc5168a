"""Histories in which the network, the disk or the login of one machine has a fault that stays.

Machine N runs broker N, and the first three machines also run a zkserver. In some histories, the
zkservers have machines of their own. The servers have their default timeouts. These invariants
hold while the fault lasts and after its end, beside those of `stage`:

    MajorityStaysRegistered   each other broker keeps its registration
    ControllerStays           a controller on another machine keeps its role
    WritesContinue            each partition acknowledges each record within a bound
    IsrKeepsTwo               no ISR shrinks to one replica, except by the removal of its leader
    NoUncleanElection         each leader comes from the ISR, although the topic allows others
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import product
from typing import Any, Final
from unittest.mock import patch

from duolog import Error, NewTopic, Producer, TopicPartition
from duolog_cluster.sim import SimMachine
from duolog_cluster.sim.cluster import SimMember
from duolog_protocol.errors import AuthenticationFailedError
from kbroker.network.dialer import Dialer
from tests.sim.violation import Violation

from .stage import Stage
from .world import FAMILY_SIZE

TOPIC: Final = "orders"
PACKET_BYTES: Final = 1_400
WAIT_S: Final = 10.0
LONG_WAIT_S: Final = 15.0
_AFTERMATH_S: Final = 4.0

Direction = tuple[SimMachine, SimMachine]


class MachineStage(Stage):
    """A cluster under a steady load, with one partition for each broker."""

    marked_events = frozenset(
        {"broker_dead", "controller_elected", "roles_given_up", "disk_stalled"}
    )

    def __init__(self, seed: int, brokers_count: int = 3, *, shares_machines: bool = True) -> None:
        super().__init__(seed, brokers_count=brokers_count)
        self.cluster.zk_settings = {"preallocate_bytes": 4096}
        self.cluster.broker_settings = {"zookeeper_session_timeout_ms": 18_000}
        self._shares_machines = shares_machines
        self.producer: Producer
        self.idle_partitions_count = 10
        self.max_wait_s = WAIT_S
        self.longest_wait_s = 0.0
        self._records_count = 0
        # As with TCP, only a timeout shows that packets are lost.
        self.world.network.faults.silent_rate = 1.0
        self.world.network.faults.dial_limit_ms = 127_000

    async def begin(self, configs: dict[str, object] | None = None) -> None:
        """Start the servers, create the topic, and write one record to each partition."""
        await self.boot()
        ids = [*self.brokers] * 2
        replicas = {number: ids[number : number + 3] for number in range(len(self.brokers))}
        configs = {"min.insync.replicas": 2} | (configs or {})
        await self.create(NewTopic(TOPIC, replica_assignments=replicas, topic_configs=configs))
        # With these partitions, the controller's writes need more than one packet.
        await self.admin.create_topics(NewTopic("idle", self.idle_partitions_count, 3))
        self.producer = self.cluster.producer(linger_ms=0)
        await self.producer.start()
        for key in self.keys:
            await self.write(key)
        await self.world.sleep(1)

    # ---- faults ---------------------------------------------------------------------------------

    def servers(self, number: int) -> list[SimMember]:
        """Return the broker of a machine, and its zkserver if it has one."""
        members = [self.brokers[number]]
        if self._shares_machines:
            members += self.cluster.zk_servers[number - 1 : number]
        return members

    def hosts(self, number: int) -> list[SimMachine]:
        """Return the simulated machines that stand for one real machine."""
        return [each.machine for each in self.servers(number)]

    def peers(self, number: int) -> list[list[SimMachine]]:
        """Return the hosts of each other machine that has a server."""
        peers = [self.hosts(each) for each in self.brokers if each != number]
        if not self._shares_machines:
            peers += [[each.machine] for each in self.cluster.zk_servers]
        return peers

    def links(self, number: int, others: Iterable[int] = ()) -> list[list[Direction]]:
        """Return both directions between a machine and others; by default, all others."""
        own, links = self.hosts(number), []
        for peer in [self.hosts(each) for each in others] or self.peers(number):
            links += [[*product(own, peer)], [*product(peer, own)]]
        return links

    def drop_all(self, links: list[list[Direction]], seconds: float) -> None:
        """Lose all packets for a time, after which TCP repeats them."""
        for link in links:
            for source, target in link:
                self.stall([source], [target], seconds)

    def drop_large(self, links: list[list[Direction]]) -> None:
        self.max_wait_s = LONG_WAIT_S
        for link in links:
            for source, target in link:
                self.note("only small messages", source.name, target.name)
                self.world.network.limit_size(source.address, target.address, PACKET_BYTES)

    def between_brokers(self, links: list[list[Direction]]) -> list[list[Direction]]:
        """Return the links without the directions from and to zkservers."""
        hosts = {each.machine for each in self.cluster.brokers}
        return [[each for each in link if hosts.issuperset(each)] for link in links]

    def reset(self, links: list[list[Direction]]) -> None:
        """Answer the connections that are opened in these directions with resets."""
        self.max_wait_s = LONG_WAIT_S
        for link in links:
            for source, target in link:
                self.note("refuse", source.name, target.name)
                self.world.network.refuse(source.address, target.address)

    async def hang_disks(self, members: list[SimMember], seconds: float) -> None:
        self.max_wait_s = max(self.max_wait_s, LONG_WAIT_S)
        for each in members:
            self.cluster.stall_disk(each)
        await self.world.sleep(seconds)
        for each in members:
            self.cluster.free_disk(each)

    @contextmanager
    def failing_logins(self, links: list[list[Direction]]) -> Iterator[None]:
        """End the connections between brokers in these directions, and reject each new login."""
        self.max_wait_s = LONG_WAIT_S
        ways = [each for link in self.between_brokers(links) for each in link]
        hosts = {id(each.server._parts.dialer): each.machine for each in self.cluster.brokers}
        connect, network = Dialer.open, self.world.network

        async def connect_and_fail(dialer: Dialer, broker: Any, *arguments: Any) -> Any:
            link = await connect(dialer, broker, *arguments)
            if (hosts[id(dialer)], self.brokers[broker.broker_id].machine) in ways:
                link.abort()
                raise AuthenticationFailedError("the password is wrong")
            return link

        network.faults.silent_rate = 0.0
        for source, target in ways:
            network.cut(source.address, target.address)
        network.heal_all()
        network.faults.silent_rate = 1.0
        with patch.object(Dialer, "open", connect_and_fail):
            yield

    def explains_error(self, member: SimMember, event: str, values: dict[str, Any]) -> bool:
        return values.get("error") == "the password is wrong"

    async def use_new_topic(self, after_s: float, partitions_per_broker: int = 1) -> None:
        """Create a topic of which each broker should lead partitions, and write to all of them."""
        await self.world.sleep(after_s)
        assignments = [*self.topics[TOPIC].replica_assignments.values()]
        replicas = dict(enumerate(assignments * partitions_per_broker))
        keys = [TopicPartition("new", each) for each in replicas]
        topic = NewTopic(
            "new", replica_assignments=replicas, topic_configs={"min.insync.replicas": 2}
        )
        while keys[0] not in self.observer.current:
            with suppress(Error):
                await self.admin.create_topics(topic, timeout=3)
            await self.world.sleep(0.1)
        self.note("new topic")
        await asyncio.gather(*map(self.write, keys))

    # ---- load and invariants --------------------------------------------------------------------

    async def write(self, key: TopicPartition) -> None:
        self._records_count += 1
        value = (b"load %d" % self._records_count).ljust(PACKET_BYTES)
        ledger, began_ms = self.observer.current[key], self.world.elapsed_ms
        try:
            async with asyncio.timeout(self.max_wait_s):
                stored = await self.producer.send_and_wait(
                    key.topic, value, partition=key.partition
                )
        except TimeoutError:
            text = f"the record of {began_ms} ms has waited for {self.max_wait_s} s"
            raise ledger.violation("WritesContinue", text) from None
        self.longest_wait_s = max(self.longest_wait_s, (self.world.elapsed_ms - began_ms) / 1000)
        if ledger.is_void:
            raise ledger.violation("NoUncleanElection", "a leader may lack records")
        if ledger.values[stored.offset : stored.offset + 1] != [value]:
            raise ledger.violation("AckedIsCommitted", f"offset {stored.offset} has another record")

    async def endure(self, victim: int | None, fault: Callable[[], Awaitable[None]]) -> None:
        """Check the invariants during a fault of one machine, and until all has recovered."""
        checks = [self.spawn(self._keep_writing(key)) for key in self.keys]
        checks.append(self.spawn(self._keep_checking(victim)))
        await self.world.sleep(self.world.rng.random())
        await fault()
        self.heal()
        await self.world.sleep(_AFTERMATH_S)
        await self.recover()
        for each in checks:
            each.cancel()

    async def _keep_writing(self, key: TopicPartition) -> None:
        while True:
            await self.write(key)
            await self.world.sleep(self.world.rng.uniform(0, 2))

    async def _keep_checking(self, victim: int | None) -> None:
        epochs, controller_id = self._epochs(), self.observer.controller_id
        leader_ids = {}
        while True:
            for broker_id, epoch in self._epochs().items():
                if broker_id != victim and epoch != epochs[broker_id]:
                    raise Violation(f"MajorityStaysRegistered: broker {broker_id} registered again")
            if controller_id not in (victim, self.observer.controller_id):
                raise Violation(f"ControllerStays: broker {controller_id} was replaced")
            controller_id = self.observer.controller_id
            for ledger in self.observer.current.values():
                if len(ledger.state.isr) >= 2:
                    leader_ids[ledger] = ledger.state.leader_id
                elif ledger.state.leader_id == leader_ids.get(ledger):
                    raise ledger.violation("IsrKeepsTwo", "one replica is left")
            await self.world.sleep(0.1)


class MachineWorld:
    """One seeded history. Families of seeds have three and five brokers in turn."""

    def __init__(self, seed: int, *, only_loses_packets: bool = False) -> None:
        self.seed = seed
        self._only_loses_packets = only_loses_packets
        family = seed // FAMILY_SIZE
        self.rng = random.Random(f"{family} start")
        self.stage = MachineStage(family, (3, 5)[family % 2], shares_machines=family % 5 < 4)
        self.marks = self.stage.marks
        self.print_journal = self.stage.print_journal
        self.scheduler = self.stage.world.scheduler

    async def run(self) -> None:
        """Simulate in another thread, because the simulation has its own event loop."""
        await asyncio.to_thread(self.simulate)

    def simulate(self) -> None:
        """Run the history. Raises Violation."""
        with self.stage.opened():
            self.start()
            self.finish(self.seed)

    def start(self) -> None:
        configs = {
            "min.insync.replicas": self.rng.choice([1, 2]),
            "unclean.leader.election.enable": self.rng.random() < 0.7,
        }
        self.stage.run_steps(lambda: self.stage.begin(configs))

    def finish(self, seed: int) -> None:
        stage = self.stage
        stage.world.rng.seed(f"{seed} load")
        self.rng = random.Random(f"{seed} history")
        zk_leader = 1 + stage.cluster.zk_servers.index(stage.cluster.zk_leader)
        victim = self.rng.choice([stage.observer.controller_id, zk_leader, *stage.brokers])
        stage.run_steps(lambda: stage.endure(victim, lambda: self._fault(victim)))

    async def _fault(self, victim: int) -> None:
        rng, stage = self.rng, self.stage
        links = stage.links(victim)
        if rng.random() < 0.6:
            links = rng.sample(links, rng.randint(1, len(links)))
        seconds = rng.choice([rng.uniform(1, 6), 14, 14, 14, 33])
        kind = rng.choice(["lasting cut", "lasting cut", "flapping", "small packets"])
        if not self._only_loses_packets:
            kind = rng.choice([kind, kind, "resets", "hung disk", "failed logins"])
        stage.note(kind, victim, seconds)
        work = [self._inject(kind, victim, links, seconds)]
        if rng.random() < 0.4 and not self._only_loses_packets:
            work.append(stage.use_new_topic(rng.uniform(0, min(seconds, 10))))
        await asyncio.gather(*work)

    async def _inject(
        self, kind: str, victim: int, links: list[list[Direction]], seconds: float
    ) -> None:
        rng, stage = self.rng, self.stage
        if kind == "resets":
            stage.reset(rng.choice([links, stage.between_brokers(links)]))
            await stage.world.sleep(seconds + 5)
        elif kind == "hung disk":
            servers = stage.servers(victim)
            await stage.hang_disks(rng.choice([servers, servers, servers[:1]]), seconds + 5)
        elif kind == "failed logins":
            with stage.failing_logins(links):
                await stage.world.sleep(seconds + 5)
        elif kind == "flapping":
            outage_s = rng.uniform(1, 7)
            for _ in range(3):
                stage.drop_all(links, outage_s)
                await stage.world.sleep(outage_s + rng.uniform(0.1, 5))
        elif kind == "small packets":
            stage.drop_large(links)
            await stage.world.sleep(seconds + 5)
        else:
            stage.drop_all(links, seconds)
            await stage.world.sleep(seconds)
        stage.heal()
