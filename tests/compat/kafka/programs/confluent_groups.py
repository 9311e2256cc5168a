"""The scenarios about the consumer protocol (KIP-848) with confluent-kafka."""

from typing import Any

from confluent_kafka.admin import NewTopic
from harness import Broker, same, until, until_owned

NEW = {"group.protocol": "consumer"}


def add_group_scenarios(program: Any) -> None:
    """`program` is the module with the other scenarios."""

    def kind(broker: Broker, group: str) -> str:
        (found,) = program.results(program.admin(broker).describe_consumer_groups([group]))
        return found.type.name

    def join(broker: Broker, kind_after: str, settings: dict[str, str]) -> None:
        topic = program.new_topic(broker, 4)
        first = program.Joined(broker, topic, topic, **settings)
        until_owned(first, each=4, of=4)
        second = program.Joined(broker, topic, topic, **NEW)
        until_owned(first, second, each=2, of=4)
        same((len(first.revoked), kind(broker, topic)), (2, "CONSUMER"), "revoked, kind")
        second.leave()
        until_owned(first, each=4, of=4)
        same(kind(broker, topic), kind_after, "kind of the group")
        first.leave()

    @program.scenario
    def consumer_rebalance(broker: Broker) -> None:
        join(broker, "CONSUMER", NEW)

    @program.scenario
    def consumer_migration(broker: Broker) -> None:
        join(broker, "CLASSIC", {"partition.assignment.strategy": "cooperative-sticky"})

    @program.scenario
    def consumer_static(broker: Broker) -> None:
        program.static_membership(broker, **NEW)

    @program.scenario
    def consumer_commit(broker: Broker) -> None:
        program.restart(broker, **NEW)

    @program.scenario
    def consumer_pattern(broker: Broker) -> None:
        topic = program.new_topic(broker)
        member = program.Joined(broker, topic, f"^{topic}(-later)?", **NEW)
        until_owned(member, each=1, of=1)
        program.results(program.admin(broker).create_topics([NewTopic(f"{topic}-later", 2, 1)]))
        until(lambda: member.partitions == {0, 1}, "the partitions of the new topic")
        member.leave()
