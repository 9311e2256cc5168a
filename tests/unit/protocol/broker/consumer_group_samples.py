"""One request and one response of each API of the consumer protocol."""

from duolog_protocol.broker import consumer_group_messages as m

TOPIC_ID = "AAECAwQFBgcICQoLDA0ODw"
OWNED = (m.TopicPartitions(TOPIC_ID, (0, 2)),)
NAMED = m.DescribedAssignment((m.NamedPartitions(TOPIC_ID, "orders", (0, 2)),))
MEMBER = m.DescribedConsumer("m", None, "r", 3, "c", "/10.0.0.7", ("orders",), "", NAMED, NAMED, 1)

CONSUMER_GROUP_REQUESTS = {
    m.CONSUMER_GROUP_HEARTBEAT.key: [
        m.ConsumerGroupHeartbeatRequest(
            "billing", "m", 3, None, "r", 60_000, ("orders",), "audit-.*", "range", OWNED
        )
    ],
    m.CONSUMER_GROUP_DESCRIBE.key: [m.ConsumerGroupDescribeRequest(("billing",), False)],
}
CONSUMER_GROUP_RESPONSES = {
    m.CONSUMER_GROUP_HEARTBEAT.key: [
        m.ConsumerGroupHeartbeatResponse(0, None, "m", 3, 1000, m.MemberAssignment(OWNED))
    ],
    m.CONSUMER_GROUP_DESCRIBE.key: [
        m.ConsumerGroupDescribeResponse(
            (m.DescribedConsumerGroup(0, None, "billing", "Stable", 3, 3, "range", (MEMBER,)),)
        )
    ],
}
