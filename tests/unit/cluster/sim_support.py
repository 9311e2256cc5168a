"""A story with every kind of fault, for tests of the simulator."""

import asyncio

from duolog import ZkClient
from duolog_cluster.sim import SimCluster, SimWorld
from duolog_protocol.errors import ConnectionClosedError, Error


async def count_up(zk: ZkClient, acknowledged: list[int]) -> None:
    """Write increasing numbers until cancelled. A write without a reply is not acknowledged."""
    number = 0
    while True:
        number += 1
        try:
            await zk.set("/count", b"%d" % number, timeout=5.0)
        except ConnectionClosedError:
            return
        except Error:
            continue
        acknowledged.append(number)


async def trouble(world: SimWorld) -> None:
    """Inject one fault after the other into the leader while a client writes."""
    rng = world.rng
    async with SimCluster(world, zk=3) as cluster, cluster.zk_client() as zk:
        await zk.create("/count", b"0")
        acknowledged: list[int] = []
        writer = asyncio.create_task(count_up(zk, acknowledged))
        for what in rng.sample(("kill", "power", "pause", "isolate", "disk"), 3):
            await world.sleep(rng.uniform(0, 0.2))
            leader = await cluster.until_zk_leader()
            before = len(acknowledged)
            match what:
                case "kill":
                    cluster.kill(leader)
                case "power":
                    cluster.lose_power(leader, lose_unsynced=rng.random() < 0.5)
                case "pause":
                    cluster.pause(leader)
                case "isolate":
                    cluster.isolate(leader)
                case "disk":
                    cluster.fill_disk(leader)
            await world.sleep(rng.uniform(0, 3))
            cluster.heal()
            cluster.resume(leader)
            cluster.free_disk(leader)
            if not leader.is_running:
                cluster.start(leader)
            await cluster.until_zk_serves()
            await cluster.until(lambda before=before: len(acknowledged) > before)
        writer.cancel()
        await zk.sync("/")
        data, stat = await zk.get("/count")
        assert int(data) >= acknowledged[-1] and stat.version >= len(acknowledged)
