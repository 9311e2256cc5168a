"""Gives a partition the skipped offsets that the loss of its only replica causes."""

from duolog import TopicPartition
from duolog_protocol.broker.offset_gaps import CEILING_STEP
from tests.harness.waits import until


async def skip_offsets(cluster, topic, gaps_count=1):
    """Restart the only broker of a `Cluster`, so that partition 0 continues at a later ceiling."""
    (member,) = cluster.brokers
    key = TopicPartition(topic, 0)
    replica = member.broker.replicas.get(key)
    end = (replica.log.log_end_offset // CEILING_STEP + gaps_count) * CEILING_STEP
    member.broker.logs.lost_offsets.note(replica.topic_id, 0, end)
    member.broker.logs.save_lost_offsets()

    await cluster.restart(member)
    await until(lambda: member.broker.replicas.get(key).ceiling > end)
