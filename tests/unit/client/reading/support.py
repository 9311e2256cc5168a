"""The settings with which `read`, `Table` and `Processor` reach a simulated cluster."""


def connection(scene):
    return scene.cluster._kafka_client_settings()


async def store(scene, topic, *records, **fields):
    """Store (key, value) pairs of texts or None."""
    async with scene.cluster.producer(key_serializer=str, value_serializer=str) as producer:
        for key, value in records:
            await producer.send(topic, value, key, **fields)
