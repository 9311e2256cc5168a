"""Members of the group g in a simulated cluster."""

QUICK = {"group_initial_rebalance_delay_ms": 0}


def member(scene, topic="t", listener=None, **settings):
    consumer = scene.cluster.consumer(
        **{"group_id": "g", "auto_offset_reset": "earliest"} | settings
    )
    consumer.subscribe(topic, listener=listener)
    return consumer


async def committed(scene):
    return {tp: x.offset for tp, x in (await scene.admin.list_consumer_group_offsets("g")).items()}


async def fill(scene, topic, count, value=b"1", partition=0):
    async with scene.cluster.producer() as producer:
        for _ in range(count):
            await producer.send(topic, value, partition=partition)
