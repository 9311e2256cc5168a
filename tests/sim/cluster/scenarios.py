"""Written histories of the simulated cluster: the situations of known bugs of Kafka.

python -m tests.sim.cluster.scenarios NAME      print the journal of a scenario

Each scenario has one partition. Broker 1 is the controller, and broker 2 the first leader. All
invariants of the random histories apply, and the recovery after the last line is checked too.
"""

import sys
from collections.abc import Awaitable, Callable
from typing import Final
from unittest import mock

from duolog import NewTopic, TopicPartition
from duolog_cluster.sim import SimMachine
from kbroker.replication.pure.partition import Partition
from tests.sim.violation import Violation

from .ledger import Ledger
from .stage import Stage

KEY: Final = TopicPartition("t", 0)
MOMENT_SECONDS: Final = 0.05
"""Long enough for a request and its replication, and shorter than every timeout."""


class Scene(Stage):
    """A stage with one partition, a consumer, and producers with acks=all and acks=1."""

    def __init__(self, seed: int = 0, zk_count: int = 3) -> None:
        super().__init__(seed, zk_count)
        self.cluster.broker_settings["zookeeper_session_timeout_ms"] = 4_000
        self.zk = [each.machine for each in self.cluster.zk_servers]

    async def begin(self, *replicas: int, durability: str = "fsync", min_isr: int = 1) -> None:
        """Create the partition and commit two records."""
        configs = {"durability": durability, "min.insync.replicas": min_isr}
        await self.create(NewTopic(KEY.topic, -1, -1, {0: list(replicas)}, configs))
        await self.clients.add_producer("all")
        await self.clients.add_producer("one", acks=1)
        await self.clients.add_consumer(is_member=False)
        await self.write(count=2)

    @property
    def ledger(self) -> Ledger:
        return self.observer.current[KEY]

    def machines(self, *broker_ids: int) -> list[SimMachine]:
        return [self.brokers[each].machine for each in broker_ids]

    def state_on(self, broker_id: int) -> Partition:
        replica = self.replica(broker_id, KEY)
        assert replica is not None, broker_id
        return replica.state

    async def write(self, producer: str = "all", count: int = 1) -> None:
        """Send records one at a time, and wait for all acknowledgements."""
        for _ in range(count):
            self.clients.send(producer, KEY)
            await self.until("ClientsRecover", lambda: self.clients.unanswered)

    async def attempt(self, producer: str = "all") -> None:
        """Send a record that may have to wait."""
        self.clients.send(producer, KEY)
        await self.world.sleep(MOMENT_SECONDS)

    async def until_isr(self, leader_id: int, *followers: int) -> None:
        def problem() -> str | None:
            state = self.ledger.state
            is_reached = state.leader_id == leader_id and {*state.isr} == {leader_id, *followers}
            return None if is_reached else f"{state} instead of {leader_id} and {followers}"

        await self.until("ClusterRecovers", problem)

    async def at_change(self, holds: Callable[[], object]) -> None:
        """Return immediately when a new state, or a leader's new decision, meets a condition."""
        while not holds():
            self.observer.changed.clear()
            await self.observer.changed.wait()

    async def restart(self, broker_id: int) -> None:
        self.start(self.brokers[broker_id])
        await self.cluster.until_registered(self.brokers[broker_id])
        await self.world.sleep(MOMENT_SECONDS)

    async def reassign(self, *replicas: int) -> None:
        await self.admin.alter_partition_reassignments({KEY: list(replicas)})


async def restore_metadata(stage: Stage) -> None:
    """Let a producer use new ids, restore the last copies of the zkservers, and start another."""

    async def produce(name: str) -> None:
        await stage.clients.add_producer(name)
        for key in stage.keys:
            stage.clients.send(name, key)
        await stage.until("ClientsRecover", lambda: stage.clients.unanswered)

    for member in stage.cluster.brokers:
        stage.kill(member)
    await stage.recover()
    await produce("before")
    stage.disks.restore_metadata()
    await stage.recover()
    await produce("after")


Scenario = Callable[[Scene], Awaitable[None]]
SCENARIOS: Final[dict[str, Scenario]] = {}


def scenario(history: Scenario) -> Scenario:
    SCENARIOS[history.__name__] = history
    return history


@scenario
async def blackout(scene: Scene) -> None:
    """All machines lose power after records that each replica once was the last to sync."""
    await scene.begin(2, 3)
    for slow, fast in (2, 3), (3, 2):
        scene.brokers[slow].pace.mean_work_us = 50_000
        scene.brokers[fast].pace.mean_work_us = 100
        await scene.write(count=2)
    for member in (*scene.cluster.brokers, *scene.cluster.zk_servers):
        scene.lose_power(member)


@scenario
async def former_leader_returns(scene: Scene) -> None:
    """The former leader has records at offsets at which its successor has others (KIP-101)."""
    await scene.begin(2, 3)
    scene.cut(scene.machines(2), scene.machines(3))
    await scene.write("one")
    await scene.attempt()
    scene.kill(scene.brokers[2])
    await scene.write(count=3)


@scenario
async def leaders_alternate(scene: Scene) -> None:
    """Each of two replicas has records of a leader epoch that the other lacks (KIP-279)."""
    await leader_without_records(scene)
    await scene.write("one")


@scenario
async def leader_without_records(scene: Scene) -> None:
    """The follower's last record has a newer epoch than that of the leader (KAFKA-7415)."""
    await scene.begin(2, 3, min_isr=2)
    scene.cut(scene.machines(2), scene.machines(3))
    await scene.write("one", 2)
    scene.pause(scene.brokers[2])  # after a kill, it would wait for the log of broker 3
    await scene.until_isr(3)
    await scene.write("one")
    scene.kill(scene.brokers[3])
    scene.resume(scene.brokers[2])
    await scene.until_isr(2)


@scenario
async def follower_misses_its_removal(scene: Scene) -> None:
    """A follower is removed and added again, and fetches before it deletes its log (KIP-320)."""
    scene.brokers[2].settings["replica_lag_time_max_ms"] = 30_000
    scene.kill(scene.brokers[2])
    await scene.restart(2)
    # A broker closes up to 100 logs at a time, so it deletes these before it closes that of `t`.
    assignments = {number: [3] for number in range(100)}
    await scene.admin.create_topics(NewTopic("other", replica_assignments=assignments))
    await scene.begin(2, 3)
    scene.pause(scene.brokers[3])
    await scene.admin.delete_topics("other")
    await scene.reassign(2)
    await scene.until_isr(2)
    scene.brokers[3].pace.mean_work_us = 2_000_000  # the deletion delays the removal
    scene.resume(scene.brokers[3])
    await scene.world.sleep(MOMENT_SECONDS)
    scene.brokers[3].pace.heal()
    await scene.reassign(2, 3)


@scenario
async def new_leader_lags(scene: Scene) -> None:
    """A follower has reached the old high watermark that the new leader knows (KAFKA-7128)."""
    await scene.begin(2, 1, 3, min_isr=2)
    scene.kill(scene.brokers[3])
    await scene.until_isr(2, 1)
    scene.cut(scene.machines(3), scene.machines(2))
    await scene.restart(3)
    await scene.write()
    scene.brokers[3].pace.mean_work_us = 300_000
    scene.kill(scene.brokers[2])
    await scene.until_isr(1, 3)
    scene.brokers[3].pace.heal()


@scenario
async def last_member_loses_tail(scene: Scene) -> None:
    """The last member of the ISR loses unsynced records, and returns first (KIP-966)."""
    await scene.begin(2, 3, durability="replicated", min_isr=2)
    scene.kill(scene.brokers[3])
    await scene.until_isr(2)
    await scene.write("one")
    await scene.attempt()
    scene.lose_power(scene.brokers[2])
    await scene.restart(2)


@scenario
async def last_member_loses_disk(scene: Scene) -> None:
    """The last member of the ISR returns first, with an empty disk."""
    await scene.begin(2, 3, min_isr=2)
    scene.kill(scene.brokers[3])
    await scene.until_isr(2)
    scene.replace_disk(scene.brokers[2])
    await scene.restart(2)


@scenario
async def only_stale_replica_runs(scene: Scene) -> None:
    """The leader removes an unreachable follower from the ISR, commits a record, and dies."""
    await scene.begin(2, 3)
    scene.cut(scene.machines(2), scene.machines(3))
    await scene.write()
    scene.kill(scene.brokers[2])
    await scene.until("ClusterRecovers", lambda: scene.ledger.state.leader_id == 2)
    await scene.world.sleep(0.5)  # the stale replica reports its log end


@scenario
async def leader_restarts_unnoticed(scene: Scene) -> None:
    """The leader loses its tail and registers again while the controller is paused."""
    await scene.begin(2, 3, durability="replicated")
    scene.pause(scene.brokers[1])
    scene.lose_power(scene.brokers[2])
    await scene.restart(2)


@scenario
async def expansion_is_delayed(scene: Scene) -> None:
    """A follower falls behind while its addition to the ISR is being written (KIP-497)."""
    await _delay_expansion(scene)
    scene.cut(scene.machines(2), scene.machines(3))
    await scene.write()
    await scene.world.sleep(0.5)  # the write of the ISR arrives before the faults end


@scenario
async def joining_follower_loses_tail(scene: Scene) -> None:
    """A follower loses records while its addition to the ISR is being written (KIP-903)."""
    await _delay_expansion(scene)
    scene.cut(scene.machines(2), scene.machines(3))
    scene.lose_power(scene.brokers[3])
    await scene.restart(3)
    scene.pause(scene.brokers[1])
    await scene.at_change(lambda: 3 in scene.ledger.state.isr)
    scene.kill(scene.brokers[2])
    scene.resume(scene.brokers[1])
    await scene.world.sleep(MOMENT_SECONDS)


@scenario
async def controller_overtakes_leader(scene: Scene) -> None:
    """The controller begins a leader epoch while the leader writes an ISR (KAFKA-12686)."""
    await _delay_expansion(scene)
    await scene.reassign(2, 1)


async def _delay_expansion(scene: Scene) -> None:
    await scene.begin(2, 3, durability="replicated")
    scene.kill(scene.brokers[3])
    await scene.write()
    scene.start(scene.brokers[3])
    await scene.at_change(lambda: scene.state_on(2).pending_change)
    scene.stall(scene.machines(2), scene.zk, 0.4)


@scenario
async def former_controller_writes(scene: Scene) -> None:
    """A controller's new leader epoch reaches zkserver after its replacement (KAFKA-6082)."""
    await scene.begin(2, 3)
    await scene.reassign(3, 2)
    scene.stall(scene.machines(1), scene.machines(2, 3), 1.8)
    await scene.world.sleep(0.8)
    scene.stall(scene.machines(1), scene.zk, 1.0)

    # This keeps the leader. Moving it would need a handover, which the stall prevents.
    scene.request("reassignment", scene.reassign, 2, 3)
    await scene.world.sleep(1.0)


@scenario
async def idle_follower_loses_session(scene: Scene) -> None:
    """A follower registers again without a restart, and no record moves its position."""
    await scene.begin(2, 3)
    await scene.expire_session(3)
    await scene.world.sleep(MOMENT_SECONDS)


@scenario
async def leader_loses_zkserver(scene: Scene) -> None:
    """The leader cannot reach zkserver, but its clients can reach the leader."""
    await scene.begin(2, 3)
    scene.cut(scene.machines(2), scene.zk)
    await scene.until_isr(3)
    await scene.until("ExpiredIsFenced", lambda: not scene.marks["session_expired"])
    await scene.attempt("one")
    if scene.state_on(2).stored_end_offset > 2:
        raise Violation("ExpiredIsFenced: broker 2 has accepted a record without a session")


@scenario
async def leader_stops(scene: Scene) -> None:
    """The leader hands over its partition, and follows its successor until it ends."""
    await scene.begin(2, 3)
    scene.stop(scene.brokers[2])
    await scene.until("ClusterRecovers", lambda: scene.brokers[2].is_running)
    if not scene.marks["leaderships_handed_over"]:
        raise Violation(f"StoppingHandsOver: broker 2 has ended in {scene.ledger.state}")
    await scene.write()


@scenario
async def acknowledgement_is_lost(scene: Scene) -> None:
    """The producer sends a committed record again, to the next leader."""
    await scene.begin(2, 3)
    scene.world.network.faults.silent_rate = 1.0
    scene.cut(scene.machines(2), [scene.world.home])
    await scene.attempt()
    scene.kill(scene.brokers[2])


@scenario
async def log_starts_inside_batch(scene: Scene) -> None:
    """The leader's log begins after the follower's end, inside a batch (KAFKA-6975)."""
    await scene.begin(2, 3)
    scene.kill(scene.brokers[3])
    await scene.write()
    for _ in range(3):
        scene.clients.send("all", KEY)
    await scene.write()
    await scene.delete_records(KEY, 6)


@scenario
async def topic_is_created_again(scene: Scene) -> None:
    """One broker is stopped during the deletion, and the leader learns of it late (KIP-516)."""
    await scene.begin(2, 3, 1)
    scene.stall(scene.zk, scene.machines(2), 0.3)
    scene.pause(scene.brokers[3])
    with mock.patch("duolog.admin.calls.NATIVE_AGREEMENT_MS", 0):  # do not wait for late brokers
        await scene.create_again(scene.topics[KEY.topic])
    await scene.world.sleep(MOMENT_SECONDS)
    scene.kill(scene.brokers[3])
    await scene.world.sleep(0.4)
    await scene.write(count=3)


@scenario
async def controller_dies_in_reassignment(scene: Scene) -> None:
    """The next controller completes a reassignment that removes the leader."""
    await scene.begin(2, 1)
    scene.stall(scene.machines(2), scene.machines(3), 0.2)
    await scene.reassign(3, 1)
    await scene.world.sleep(MOMENT_SECONDS)
    scene.kill(scene.brokers[1])
    await scene.write()
    await scene.restart(1)
    await scene.until_isr(3, 1)


if __name__ == "__main__":
    shown = Scene()
    try:
        shown.play(SCENARIOS[sys.argv[1]])
    finally:
        shown.print_journal()
