"""The scenarios about share groups with confluent-kafka. Each group has the name of its topic."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from harness import Broker, Scenarios, same

ACCEPT, RELEASE, REJECT = AcknowledgeType


def member(broker: Broker, topic: str, max_records: int) -> Any:
    settings = {"share.acknowledgement.mode": "explicit", "max.poll.records": max_records}
    found = ShareConsumer(
        {"bootstrap.servers": broker.bootstrap_servers, "group.id": topic} | settings
    )
    found.subscribe([topic])
    return closing(found)


def take(consumer: ShareConsumer, count: int, *types: AcknowledgeType) -> str:
    """Acknowledge records with the types in turn. Returns their values and delivery counts."""
    found: list[str] = []
    while len(found) < count:
        for each in consumer.poll(0.1):
            consumer.acknowledge(each, types[len(found) % len(types)])
            found.append(f"{each.value().decode()}:{each.delivery_count()}")
        same([each for each in consumer.commit_sync(10).values() if each], [], "errors")
    return " ".join(found)


def add_scenarios(
    scenario: Scenarios, admin: Callable[[Broker], AdminClient], new_topic: Callable[[Broker], str]
) -> None:
    def queue(broker: Broker, *batches: str, level: str = "read_uncommitted") -> str:
        """Return a topic with one batch for each text, and one record for each character."""
        topic = new_topic(broker)
        values = {"auto.offset.reset": "earliest", "delivery.count.limit": "2"}
        entries = [
            ConfigEntry(f"share.{name}", value, incremental_operation=AlterConfigOpType.SET)
            for name, value in (values | {"isolation.level": level}).items()
        ]
        group = ConfigResource("group", topic, incremental_configs=entries)
        admin(broker).incremental_alter_configs([group])[group].result(10)
        sender = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 1000})
        sender.list_topics(topic, 10)
        for batch in batches:
            for each in batch:
                sender.produce(topic, each, partition=0)
            sender.flush(10)
        return topic

    @scenario
    def share_members(broker: Broker) -> None:
        topic = queue(broker, "01", "23")
        with member(broker, topic, 2) as one, member(broker, topic, 2) as two:
            same(take(one, 2, ACCEPT), "0:1 1:1", "records of the first")
            same(take(two, 2, ACCEPT), "2:1 3:1", "records of the second")

    @scenario
    def share_outcomes(broker: Broker) -> None:
        topic = queue(broker, "012")
        with member(broker, topic, 3) as consumer:
            same(take(consumer, 3, RELEASE, ACCEPT, REJECT), "0:1 1:1 2:1", "records")
        broker.restart()
        with member(broker, topic, 3) as consumer:
            same(take(consumer, 1, ACCEPT), "0:2", "records after the restart")

    @scenario
    def share_delivery_limit(broker: Broker) -> None:
        with member(broker, queue(broker, "0", "1"), 1) as consumer:
            same(take(consumer, 3, RELEASE), "0:1 0:2 1:1", "records")

    @scenario
    def share_read_committed(broker: Broker) -> None:
        topic = queue(broker, level="read_committed")
        sender = Producer(
            {"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic}
        )
        sender.init_transactions(20)
        for value in "012":
            sender.begin_transaction()
            sender.produce(topic, value)
            sender.flush(10)
            (sender.abort_transaction if value == "1" else sender.commit_transaction)(10)
        with member(broker, topic, 10) as consumer:
            same(take(consumer, 2, ACCEPT), "0:1 2:1", "records")

    scenario.absent("cannot renew locks", "share-renew")
