"""Scenarios in which a follower truncates or repairs its log, in a whole simulated cluster.

All invariants of `tests.sim.cluster.stage` apply. Only the follower's disk fails, and that broker
is started again if it stops.
"""

import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from duolog_cluster.sim.call_faults import CallFault
from tests.sim.cluster import by_hand
from tests.sim.cluster.scenarios import Scene

from .sweep import Scenario

FOLLOWER: Final = 2
FAULT_SECONDS: Final = 1.0


async def truncation(scene: Scene, fault: CallFault) -> None:
    """A former leader has records in several segments that its successor lacks."""
    await scene.begin(FOLLOWER, 3)
    scene.cut(scene.machines(FOLLOWER), scene.machines(3))
    await scene.write("one", 6)
    scene.pause(scene.brokers[FOLLOWER])
    await scene.until_isr(3)
    await scene.write(count=2)

    scene.disks.fail_calls(scene.brokers[FOLLOWER], fault)
    scene.heal()
    scene.resume(scene.brokers[FOLLOWER])


async def patch(scene: Scene, fault: CallFault) -> None:
    """A consumer finds a flipped bit, and the replica overwrites that batch with a good one."""
    await scene.begin(FOLLOWER, 3)
    scene.disks.flip(scene.brokers[FOLLOWER], random.Random(1))

    scene.disks.fail_calls(scene.brokers[FOLLOWER], fault)
    await scene.clients.add_consumer(is_member=False)


async def new_copy(scene: Scene, fault: CallFault) -> None:
    """A stopped follower loses a segment, so it sets the later ones aside and fetches them."""
    follower = scene.brokers[FOLLOWER]
    await scene.begin(3, FOLLOWER)
    await scene.write(count=8)
    await scene.cluster.stop(follower)
    by_hand.remove_any(follower.machine.disk, "/data/t-0", 0.5)
    scene.observer.on_data_lost(FOLLOWER, also_synced=True)
    scene.disks.has_flipped = True  # explains the error `log_damaged`

    scene.disks.fail_calls(follower, fault)
    scene.start(follower)


def _play(history: Callable[[Scene, CallFault], Awaitable[None]], fault: CallFault) -> None:
    async def with_fault(scene: Scene) -> None:
        await history(scene, fault)
        await scene.world.sleep(FAULT_SECONDS)
        scene.disks.free(scene.brokers[FOLLOWER])

        # What the follower has recovered must also be on its disk.
        await scene.recover()
        scene.lose_power(scene.brokers[FOLLOWER])

    scene = Scene(zk_count=1)
    scene.cluster.broker_settings["log_segment_bytes"] = 200
    scene.play(with_fault)


SCENARIOS: Final[dict[str, Scenario]] = {
    "follower-truncation": partial(_play, truncation),
    "follower-patch": partial(_play, patch),
    "follower-copy": partial(_play, new_copy),
}
