"""`min.insync.replicas` on the leader."""

from duolog_protocol.broker.broker_messages import ProducePartition
from duolog_protocol.error_codes import KafkaErrorCode

from .replica_support import ReplicaHost, encode, image


async def test_acks_all_is_refused_with_too_few_replicas_in_sync(tmp_path) -> None:
    world = ReplicaHost(tmp_path)
    await world.lead(0)
    assert await world.replicas.roles.apply_image(image(0, min_insync_replicas="2"))
    assert world.produce(b"one replica is all that the partition has").error_code == 0
    two = image(1, min_insync_replicas="2")
    two.topics["t"].partitions[0] = two.partition("t", 0)._replace(replicas=(1, 2))
    assert await world.replicas.roles.apply_image(two)
    refused = world.produce(b"x")
    assert refused.error_code == KafkaErrorCode.NOT_ENOUGH_REPLICAS
    assert "min.insync.replicas is 2" in (refused.message or "")
    accepted = world.replicas.append(ProducePartition("t", 0, encode(b"x")), acks=1)
    assert accepted.error_code == 0
