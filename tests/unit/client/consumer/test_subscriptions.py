"""A member gets the partitions of its topics, although a broker first gives other answers."""

import pytest

from duolog import BrokerNotAvailableError

from ..sim_support import Scene, simulated


@simulated()
async def test_a_static_member_restarts_with_another_topic(scene: Scene) -> None:
    await scene.admin.create_topics("v")
    await scene.consumer("v", group_id="g")  # leads the group
    await (await scene.consumer("u", group_id="g", group_instance_id="one")).stop()
    await scene.write("a")
    consumer = await scene.consumer("t", group_id="g", group_instance_id="one")
    assert (await consumer.getone()).value == b"a"
    assert consumer.assignment() == {("t", 0)}


@simulated()
async def test_a_topic_that_appears_just_after_the_assignment_is_assigned(scene: Scene) -> None:
    consumer = await scene.consumer("v", group_id="g")
    await scene.admin.create_topics("v")
    await (await scene.producer()).send("v", b"a")
    assert (await consumer.getone()).value == b"a"


@simulated()
async def test_a_broker_that_is_not_registered_does_not_hide_the_topics(scene: Scene) -> None:
    cluster = scene.cluster
    cluster.pause(cluster.zk_servers[0])
    cluster.kill(cluster.brokers[0])
    cluster.start(cluster.brokers[0])
    await scene.world.sleep(1)
    with pytest.raises(BrokerNotAvailableError, match="not registered"):
        await scene.admin.list_topics()
