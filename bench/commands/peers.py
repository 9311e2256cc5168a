"""The scripts that a user would write with confluent-kafka and kazoo, instead of a command.

    python peers.py FUNCTION ADDRESS [ARGUMENT ...]

Each imports only what it needs, because its start-up is part of its time.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

IN_FLIGHT = 500


def _admin(brokers: str) -> Any:
    from confluent_kafka.admin import AdminClient

    return AdminClient({"bootstrap.servers": brokers, "log_level": 3})


def _awaited(futures: dict[Any, Any]) -> dict[Any, Any]:
    return {key: future.result() for key, future in futures.items()}


def _offsets(admin: Any, spec: str) -> dict[str, int]:
    from confluent_kafka import TopicPartition
    from confluent_kafka.admin import OffsetSpec  # type: ignore[attr-defined]

    topics = [name for name in admin.list_topics().topics if name.startswith("topic-")]
    wanted = {TopicPartition(name, 0): getattr(OffsetSpec, spec)() for name in topics}
    return {key.topic: info.offset for key, info in _awaited(admin.list_offsets(wanted)).items()}


def list_topics(brokers: str) -> None:
    """Print the names of the topics."""
    print("\n".join(_admin(brokers).list_topics().topics))


def count_topics(brokers: str) -> None:
    """Print each topic with its number of records."""
    admin = _admin(brokers)
    starts = _offsets(admin, "earliest")
    for topic, end in _offsets(admin, "latest").items():
        print(topic, end - starts[topic])


def create_topics(brokers: str, *names: str) -> None:
    """Create topics with one partition."""
    from confluent_kafka.admin import NewTopic  # type: ignore[attr-defined]

    admin = _admin(brokers)
    _awaited(admin.create_topics([NewTopic(name, 1) for name in names]))


def delete_topics(brokers: str, *names: str) -> None:
    """Delete topics."""
    admin = _admin(brokers)
    _awaited(admin.delete_topics(list(names)))


def describe_groups(brokers: str, *groups: str) -> None:
    """Print the state of each group, and its lag in each partition."""
    from confluent_kafka import ConsumerGroupTopicPartitions as Group

    admin = _admin(brokers)
    ends = _offsets(admin, "latest")
    descriptions = _awaited(admin.describe_consumer_groups(list(groups)))
    commits = {name: admin.list_consumer_group_offsets([Group(name)])[name] for name in groups}
    for name, group in _awaited(commits).items():
        print(name, descriptions[name].state)
        for commit in group.topic_partitions:
            print(commit.topic, commit.offset, ends[commit.topic] - commit.offset)


def reset_offsets(brokers: str, group: str) -> None:
    """Move a group to the end of each topic."""
    from confluent_kafka import ConsumerGroupTopicPartitions as Group
    from confluent_kafka import TopicPartition

    admin = _admin(brokers)
    ends = [TopicPartition(topic, 0, end) for topic, end in _offsets(admin, "latest").items()]
    _awaited(admin.alter_consumer_group_offsets([Group(group, ends)]))


def produce_encoded(brokers: str, url: str, topic: str, kind: str, codec: str) -> None:
    """Send each JSON line of stdin with the topic's Avro or Protobuf schema."""
    import json

    from confluent_kafka import Producer
    from confluent_kafka.schema_registry import SchemaRegistryClient
    from confluent_kafka.serialization import MessageField, SerializationContext

    registry: Any = SchemaRegistryClient({"url": url})
    if kind == "PROTOBUF":
        from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
        from google.protobuf.json_format import Parse
        from order_pb2 import Order  # type: ignore[import-not-found]

        encode: Any = ProtobufSerializer(Order, registry)
    else:
        from confluent_kafka.schema_registry.avro import AvroSerializer

        schema = registry.get_latest_version(f"{topic}-value").schema
        encode = AvroSerializer(registry, schema.schema_str)

    producer = Producer({"bootstrap.servers": brokers, "compression.type": codec})
    context = SerializationContext(topic, MessageField.VALUE)
    for line in sys.stdin:
        order = Parse(line, Order()) if kind == "PROTOBUF" else json.loads(line)
        producer.produce(topic, encode(order, context))
        producer.poll(0)
    producer.flush()


def _pipelined(call: Callable[[Any], Any], arguments: list[Any]) -> list[Any]:
    replies = []
    for start in range(0, len(arguments), IN_FLIGHT):
        pending = [call(argument) for argument in arguments[start : start + IN_FLIGHT]]
        replies += [request.get() for request in pending]
    return replies


def change_tree(zookeeper: str, root: str, target: str = "") -> None:
    """Copy a tree of znodes with its ACLs. Without a target, delete it."""
    from kazoo.client import KazooClient

    zk = KazooClient(zookeeper, timeout=60)
    zk.start()
    paths, level = [], [root]
    while level:
        paths += level
        children = dict(zip(level, _pipelined(zk.get_children_async, level), strict=True))
        level = [f"{parent}/{name}" for parent, names in children.items() for name in names]

    if target:
        copies = [target + path.removeprefix(root) for path in paths]
        data = [reply[0] for reply in _pipelined(zk.get_async, paths)]
        acls = [reply[0] for reply in _pipelined(zk.get_acls_async, paths)]
        znodes = list(zip(copies, data, acls, strict=True))
        _pipelined(lambda znode: zk.create_async(*znode), znodes)
    else:
        _pipelined(zk.delete_async, paths[::-1])
    zk.stop()


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
