"""Written histories with disks that lie, and without zkserver; `scenarios` describes the scene."""

import random

from tests.sim.violation import Violation

from .scenarios import Scene, restore_metadata, scenario


def _expect(scene: Scene, mark: str) -> None:
    if not scene.marks[mark]:
        raise Violation(f"ClusterRecovers: no broker has logged {mark}")


async def _stop(scene: Scene, *broker_ids: int) -> None:
    for each in broker_ids:
        scene.stop(scene.brokers[each])
        await scene.until("ClusterRecovers", lambda each=each: scene.brokers[each].is_running)


@scenario
async def backup_of_last_leader(scene: Scene) -> None:
    """The broker that stops last returns with a copy from an earlier stop."""
    await scene.begin(2, 3, 1, min_isr=2)
    await _stop(scene, 1)
    scene.disks.back_up(scene.brokers[1])
    await scene.restart(1)
    await scene.until_isr(2, 3, 1)
    await scene.write(count=2)
    await _stop(scene, 3, 2, 1)
    scene.disks.restore(scene.brokers[1])
    await scene.restart(1)


@scenario
async def copy_of_running_leader(scene: Scene) -> None:
    """All brokers are killed, and the first to return has a copy with the last generation."""
    await scene.begin(2, 3, 1, min_isr=2)
    await scene.world.sleep(1)
    scene.disks.back_up(scene.brokers[2])
    await scene.write(count=2)
    for member in scene.cluster.brokers:
        scene.kill(member)
    scene.disks.restore(scene.brokers[2])
    await scene.restart(2)
    await scene.world.sleep(5)  # the sessions of the others expire


@scenario
async def older_metadata(scene: Scene) -> None:
    """zkserver is restored from a copy that lacks elections and blocks of producer ids."""
    await scene.begin(2, 3)
    for member in scene.cluster.zk_servers:
        scene.disks.back_up(member)
    for leader, follower in [(3, 2), (2, 3)] * 2:
        await scene.reassign(leader, follower)
        await scene.admin.elect_leaders()
    await restore_metadata(scene)


@scenario
async def leader_disk_is_full(scene: Scene) -> None:
    """Replicas with room take over."""
    await scene.begin(2, 3, 1, min_isr=2)
    scene.disks.fill(scene.brokers[2])
    await scene.attempt()
    await scene.until_isr(3, 1)
    await scene.write()


@scenario
async def leader_has_flipped_bit(scene: Scene) -> None:
    """A new consumer reads a damaged batch of the leader."""
    await scene.begin(2, 3)
    scene.disks.flip(scene.brokers[2], random.Random(1))
    await scene.clients.add_consumer(is_member=False)
    await scene.recover()
    await scene.world.sleep(1)
    _expect(scene, "replica_repaired")


@scenario
async def zkservers_are_away(scene: Scene) -> None:
    """Records are stored and read while no zkserver runs, for longer than the session timeout."""
    await scene.begin(2, 3)
    for member in scene.cluster.zk_servers:
        scene.kill(member)
    await scene.world.sleep(8)
    _expect(scene, "session_expired")
    await scene.clients.add_producer("late")
    await scene.write("late")
    scene.brokers[3].pace.mean_work_us = 100_000
    await scene.write("one")
    if len(scene.ledger.values) != 4:
        raise scene.ledger.violation("AckedIsCommitted", "acks=1 has not waited for the follower")
    await scene.until("ClientsRecover", scene.clients.problem)
