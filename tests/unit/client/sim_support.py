"""Runs a test of the client against whole brokers, in virtual time."""

from collections.abc import Awaitable, Callable
from typing import Any

from duolog import Admin, Consumer, NewTopic, Producer, TopicPartition
from duolog_cluster.sim import SimCluster, SimWorld
from tests.sim.cluster.transaction_wire import Fate, Request, Wire

T0 = TopicPartition("t", 0)


class Scene:
    """A cluster with the topics t and u. Broker 1 leads both; broker N is in the rack rN."""

    admin: Admin

    def __init__(self, world: SimWorld, brokers: int, settings: dict[str, Any]) -> None:
        self.world, self.wire = world, Wire()
        few = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
        self.cluster = SimCluster(
            world,
            zk=1,
            brokers=brokers,
            zk_settings={"preallocate_bytes": 4096},
            broker_settings=few | settings,
        )
        for number, each in enumerate(self.cluster.brokers, 1):
            each.settings.update(broker_id=number, rack=f"r{number}")

    async def play(self, story: Callable[[Scene], Awaitable[None]]) -> None:
        async with self.cluster, self.cluster.admin() as self.admin:
            replicas = {0: list(range(1, len(self.cluster.brokers) + 1))}
            await self.world.sleep(0.1)
            await self.admin.create_topics([NewTopic(each, -1, -1, replicas) for each in "tu"])
            await story(self)

    async def producer(self, transactional_id: str | None = None, **settings: Any) -> Producer:
        producer = self.cluster.producer(transactional_id=transactional_id, **settings)
        await producer.start()
        return producer

    async def consumer(self, topic: str = "t", **settings: Any) -> Consumer:
        usual = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
        consumer = self.cluster.consumer(enable_auto_commit=False, **usual | settings)
        consumer.subscribe(topic)
        await consumer.start()
        return consumer

    async def write(self, letters: str) -> None:
        """Store one record for each letter in t, without a transaction."""
        async with self.cluster.producer() as producer:
            for each in letters:
                await producer.send_and_wait("t", each.encode())

    async def read(self, topic: str = "t", **settings: Any) -> str:
        consumer = await self.consumer(topic, **settings)
        found = await drain(consumer)
        await consumer.stop()
        return found

    def hit_next(self, api_name: str, fate: Fate) -> None:
        fates = {api_name: fate}

        def decide(request: Request) -> Fate:
            return fates.pop(request.api.name, Fate.DELIVERED)

        self.wire.decide = decide


async def drain(consumer: Consumer, quiet_ms: int = 600) -> str:
    """Return the joined values of the records that arrive until there is a pause."""
    found = ""
    while batches := await consumer.getmany(timeout_ms=quiet_ms):
        found += "".join(each.value.decode() for part in batches.values() for each in part)
    return found


def simulated(
    brokers: int = 1, limit_s: int = 120, **settings: Any
) -> Callable[..., Callable[[], None]]:
    """Make a test of a coroutine function that takes a Scene. `settings` are those of brokers."""

    def decorate(story: Callable[[Scene], Awaitable[None]]) -> Callable[[], None]:
        def test() -> None:
            with SimWorld(seed=1) as world:
                scene = Scene(world, brokers, settings)
                with scene.wire.installed():
                    world.run(scene.play(story), limit_s=limit_s)

        return test

    return decorate
