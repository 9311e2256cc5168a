"""A partition with twelve records in four segments, for tests that tell its further history."""

from duolog import NewTopic
from duolog_cluster.operations.cluster_state import read_state

from .clients import CONNECTION
from .disaster_world import TOPIC, DisasterStage

DIRECTORY = f"/data/{TOPIC}-0"
ALL = (1, 2, 3)


class Story(DisasterStage):
    def __init__(self, replicas=ALL, **configs):
        super().__init__(seed=0)
        self.cluster.broker_settings.update(
            log_flush_offset_checkpoint_interval_ms=300, memory_tail_bytes=0
        )
        configs = {"segment.bytes": 300, "min.insync.replicas": 2} | configs
        self._topic = NewTopic(TOPIC, -1, -1, {0: list(replicas)}, configs)

    def tell(self, history):
        async def prepare():
            await self.begin(self._topic)
            await self.world.sleep(1)

        with self.opened():
            self.run_steps(prepare, history)

    async def stop_all(self, order=(3, 2, 1)):
        for each in order:
            await self.stop_and_wait(self.brokers[each])

    def harm(self, harm, places):
        with self.custody.fault():
            for each, place in places.items():
                harm(self.brokers[each].machine.disk, DIRECTORY, place)

    async def start_all(self, order=ALL, seconds=1.0):
        for each in order:
            self.start(self.brokers[each])
        await self.world.sleep(seconds)

    async def health(self):
        """Return the problems and the warnings as one text."""
        async with self.cluster.admin(**CONNECTION) as admin:
            state = await read_state(admin, 2)
        return "; ".join([*state.problems(), *state.warnings()])

    async def next_offset(self, **fields):
        async with self.cluster.producer(**CONNECTION) as producer:
            return (await producer.send_and_wait(TOPIC, b"next", **fields)).offset

    async def outcome(self):
        """Return the numbers of served records and of saved ones that are not, and the remedies."""
        assert await self.operate()
        async with self.cluster.admin(**CONNECTION) as admin:
            served = await self.read_all(admin)
        remedies = {x.removeprefix("remedy: ") for x in self.marks if x.startswith("remedy: ")}
        return len(served), len(self.saved - served), remedies
