"""Written histories of share groups, for orders of events that random seeds rarely reach."""

from duolog import NewTopic, ShareConsumer, TopicPartition
from duolog_cluster.sim import SimCluster, SimWorld
from duolog_cluster.sim.cluster import SimMember

from .request_world import BROKER_SETTINGS
from .transaction_ledger import require

GROUP = "workers"


def deposed_leader_is_asked() -> None:
    """A member fetches from a deposed leader, whose successor has finished the only record."""
    with SimWorld(1) as world:
        world.run(_deposed_leader_is_asked(world), limit_s=120)


def member_hangs() -> None:
    """A member keeps its connection, and never acknowledges its record."""
    with SimWorld(1) as world:
        world.run(_member_hangs(world), limit_s=120)


def replica_is_added() -> None:
    """A reassignment raises the leader epoch while a member holds a lock."""
    with SimWorld(1) as world:
        world.run(_replica_is_added(world), limit_s=120)


async def _member(cluster: SimCluster, first: SimMember) -> ShareConsumer:
    member = cluster.share_consumer(
        "jobs",
        group_id=GROUP,
        share_acknowledgement_mode="explicit",
        bootstrap_servers=first.address,
    )
    await member.start()
    return member


async def _settle(member: ShareConsumer, outcome: str) -> None:
    records = await member.poll(10_000)
    require(len(records) == 1, "NotReached", f"{records} instead of one record to {outcome}")
    member.acknowledge(records[0], outcome)
    require(await member.commit() == {}, "NotReached", f"the {outcome} has failed")


async def _deposed_leader_is_asked(world: SimWorld) -> None:
    cluster = SimCluster(world, zk=1, brokers=3, broker_settings=BROKER_SETTINGS)
    brokers = dict(enumerate(cluster.brokers, 1))
    for broker_id, broker in brokers.items():
        broker.settings["broker_id"] = broker_id
    async with cluster, cluster.admin() as admin:
        await world.sleep(0.1)
        await admin.list_share_group_offsets(GROUP)  # creates the topic of the coordinator
        busy = {brokers[1].server.control.image.controller_id}
        for broker_id, broker in brokers.items():
            replica = broker.server.replicas.get(TopicPartition("__consumer_offsets", 0))
            if replica and replica.state.is_leader:
                busy.add(broker_id)
        leader_id = min(brokers.keys() - busy)
        others = sorted(brokers.keys() - {leader_id})
        await admin.create_topics([NewTopic("jobs", -1, -1, {0: [leader_id, *others]})])
        await world.sleep(0.1)  # until the coordinator knows the topic
        await admin.alter_share_group_offsets(GROUP, {TopicPartition("jobs", 0): 0})
        async with cluster.producer() as producer:
            await producer.send_and_wait("jobs", b"job")
        stale = await _member(cluster, brokers[leader_id])
        await _settle(stale, "release")
        address = brokers[leader_id].machine.address
        world.network.stall(cluster.zk_servers[0].machine.address, address, 5_000)
        for each in others:
            world.network.stall(address, brokers[each].machine.address, 5_000)
        await world.sleep(2)
        await _settle(await _member(cluster, brokers[others[0]]), "accept")
        again = await stale.poll(8_000)
        require(not again, "NoReturn", again)


async def _member_hangs(world: SimWorld) -> None:
    settings = {**BROKER_SETTINGS, "group_share_record_lock_duration_ms": 1_000}
    cluster = SimCluster(world, zk=1, brokers=1, broker_settings=settings)
    async with cluster, cluster.admin() as admin:
        await admin.create_topics([NewTopic("jobs", 1, 1)])
        await admin.alter_group_configs({GROUP: {"share.auto.offset.reset": "earliest"}})
        async with cluster.producer() as producer:
            await producer.send_and_wait("jobs", b"job")
        hanging = await _member(cluster, cluster.brokers[0])
        require(len(await hanging.poll(10_000)) == 1, "NotReached", "no record to keep")
        again = await (await _member(cluster, cluster.brokers[0])).poll(10_000)
        require([each.delivery_count for each in again] == [2], "LockExpires", again)


async def _replica_is_added(world: SimWorld) -> None:
    cluster = SimCluster(world, zk=1, brokers=2, broker_settings=BROKER_SETTINGS)
    for broker_id, broker in enumerate(cluster.brokers, 1):
        broker.settings["broker_id"] = broker_id
    async with cluster, cluster.admin() as admin:
        await admin.create_topics([NewTopic("jobs", -1, -1, {0: [1]})])
        await admin.alter_group_configs({GROUP: {"share.auto.offset.reset": "earliest"}})
        async with cluster.producer() as producer:
            await producer.send_and_wait("jobs", b"job")
        member = await _member(cluster, cluster.brokers[0])
        (record,) = await member.poll(10_000)

        await admin.alter_partition_reassignments({TopicPartition("jobs", 0): [1, 2]})
        await world.sleep(2)
        member.acknowledge(record, "accept")
        failed = await member.commit()
        require(not failed, "LocksKept", failed)
