"""The scenarios with confluent-kafka, which is librdkafka's client for Python."""

import functools
import sys
import time
from typing import Any

import confluent_kafka
from confluent_groups import add_group_scenarios
from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    ConsumerGroupTopicPartitions,
    ElectionType,
    KafkaError,
    KafkaException,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)
from confluent_shares import add_scenarios
from harness import RECORDS, Broker, Login, Member, Scenarios, same, unique, until, until_owned

scenario = Scenarios()


def connection(broker: Broker) -> dict[str, Any]:
    """Settings of every client; the second one only shortens the wait after a restart."""
    return {"bootstrap.servers": broker.bootstrap_servers, "reconnect.backoff.max.ms": 200}


def producer(broker: Broker, **settings: Any) -> Producer:
    return Producer({**connection(broker), "linger.ms": 5, **settings})


def consumer(broker: Broker, group: str | None = None, **settings: Any) -> Consumer:
    is_classic = "group.protocol" not in settings
    return Consumer(
        {
            **connection(broker),
            "group.id": group or unique("group"),
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            **({"heartbeat.interval.ms": 200} if is_classic else {}),
            **settings,
        }
    )


@functools.cache
def admin(broker: Broker) -> AdminClient:
    """Return a shared admin client. It must be kept, because a deleted client cancels its calls."""
    return AdminClient(connection(broker))


def results(futures: dict[Any, Any]) -> list[Any]:
    return [future.result(10) for future in futures.values()]


def new_topic(broker: Broker, partitions: int = 1, **configs: str) -> str:
    name = unique("topic")
    settings = {key.replace("_", "."): value for key, value in configs.items()}
    results(admin(broker).create_topics([NewTopic(name, partitions, 1, config=settings)]))
    return name


def send(
    broker: Broker,
    topic: str,
    count: int = RECORDS,
    sender: Producer | None = None,
    **settings: Any,
) -> list[int]:
    """Produce records with values `0`, `1`, ... and return their offsets."""
    offsets: list[int] = []

    def on_delivery(error: KafkaError | None, message: Any) -> None:
        if error is None:
            offsets.append(message.offset())
        else:
            errors.append(error)

    errors: list[KafkaError] = []
    sender = sender or producer(broker, **settings)
    for number in range(count):
        sender.produce(topic, f"{number}".encode(), partition=0, on_delivery=on_delivery)
    sender.flush(20)
    same(errors, [], "errors of the producer")
    return offsets


def receive(reader: Consumer, count: int) -> list[Any]:
    """Return the next `count` records."""
    found: list[Any] = []

    def poll() -> bool:
        message = reader.poll(0.1)
        if message is not None:
            if message.error():
                raise KafkaException(message.error())
            found.append(message)
        return len(found) == count

    until(poll, f"{count} records")
    return found


def values(messages: list[Any]) -> list[int]:
    return [int(message.value()) for message in messages]


def code_of(call: Any) -> str:
    """Return the name of the error that a call raises."""
    try:
        call()
    except KafkaException as error:
        return str(error.args[0].name())
    return "no error"


def round_trip(broker: Broker, **settings: Any) -> None:
    topic = new_topic(broker, 1)
    same(send(broker, topic, **settings), list(range(RECORDS)), "offsets")
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    same(values(receive(reader, RECORDS)), list(range(RECORDS)), "records")
    reader.close()


@scenario
def produce_none(broker: Broker) -> None:
    round_trip(broker)


@scenario
def produce_gzip(broker: Broker) -> None:
    round_trip(broker, **{"compression.type": "gzip"})


@scenario
def produce_snappy(broker: Broker) -> None:
    round_trip(broker, **{"compression.type": "snappy"})


@scenario
def produce_lz4(broker: Broker) -> None:
    round_trip(broker, **{"compression.type": "lz4"})


@scenario
def produce_zstd(broker: Broker) -> None:
    round_trip(broker, **{"compression.type": "zstd"})


@scenario
def idempotent_producer(broker: Broker) -> None:
    round_trip(broker, **{"enable.idempotence": True, "batch.num.messages": 7})


@scenario
def headers(broker: Broker) -> None:
    topic = new_topic(broker)
    sender = producer(broker)
    sent = [("a", b"1"), ("a", b""), ("b", None), ("ü", b"\xff")]
    sender.produce(topic, b"x", headers=sent)
    sender.flush(10)
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    same(receive(reader, 1)[0].headers(), sent, "headers")
    reader.close()


@scenario
def skipped_offsets(broker: Broker) -> None:
    reader = consumer(broker)
    reader.assign([TopicPartition("skipped-offsets", 0, OFFSET_BEGINNING)])
    same(values(receive(reader, 3)), [0, 1, 2], "records")
    reader.close()


@scenario
def tombstones(broker: Broker) -> None:
    topic = new_topic(broker)
    sender = producer(broker)
    sender.produce(topic, key=b"k", value=None)
    sender.produce(topic, key=None, value=b"v")
    sender.produce(topic, key=b"", value=b"")
    sender.flush(10)
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    found = [(each.key(), each.value()) for each in receive(reader, 3)]
    same(found, [(b"k", None), (None, b"v"), (b"", b"")], "records")
    reader.close()


@scenario
def assign(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    sender = producer(broker)
    for partition in (0, 1):
        sender.produce(topic, f"{partition}".encode(), partition=partition)
    sender.flush(10)
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, each, OFFSET_BEGINNING) for each in (0, 1)])
    same(sorted(values(receive(reader, 2))), [0, 1], "records")
    reader.close()


@scenario
def seek(broker: Broker) -> None:
    topic = new_topic(broker)
    sender = producer(broker)
    send(broker, topic, sender=sender)
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    receive(reader, 10)
    for offset, expected in ((70, 70), (OFFSET_BEGINNING, 0)):
        reader.seek(TopicPartition(topic, 0, offset))
        same(values(receive(reader, 1)), [expected], "record")
    reader.seek(TopicPartition(topic, 0, OFFSET_END))

    def poll() -> Any:
        send(broker, topic, 1, sender=sender)
        return reader.poll(0.1)

    same(until(poll, "a new record").offset() >= RECORDS, True, "whether the record is a new one")
    reader.close()


@scenario
def offsets_for_times(broker: Broker) -> None:
    topic = new_topic(broker)
    start = int(time.time() * 1000) - 1000
    sender = producer(broker)
    for number in range(10):
        sender.produce(topic, b"x", timestamp=start + number * 10)
    sender.flush(10)
    reader = consumer(broker)
    for milliseconds, offset in ((0, 0), (45, 5), (90, 9), (91, OFFSET_END)):
        asked = TopicPartition(topic, 0, start + milliseconds)
        same(reader.offsets_for_times([asked], 10)[0].offset, offset, f"{milliseconds} ms")
    same(reader.get_watermark_offsets(TopicPartition(topic, 0), 10), (0, 10), "watermarks")
    reader.close()


class Joined(Member):
    """A member that notes which partitions it had to give up."""

    def __init__(self, broker: Broker, group: str, topic: str, **settings: Any) -> None:
        self.revoked: list[int] = []
        reader = consumer(broker, group, **settings)

        def on_revoke(_reader: Consumer, partitions: list[TopicPartition]) -> None:
            self.revoked += [each.partition for each in partitions]

        reader.subscribe([topic], on_revoke=on_revoke)
        super().__init__(
            lambda: reader.poll(0.05),
            lambda: [each.partition for each in reader.assignment()],
            reader.close,
        )


def rebalance(broker: Broker, **settings: Any) -> list[int]:
    """Let a second member join and leave; return what the first one gave up for it."""
    topic, group = new_topic(broker, 4), unique("group")
    first = Joined(broker, group, topic, **settings)
    until_owned(first, each=4, of=4)
    second = Joined(broker, group, topic, **settings)
    until_owned(first, second, each=2, of=4)
    revoked = list(first.revoked)
    second.leave()
    until_owned(first, each=4, of=4)
    first.leave()
    return revoked


@scenario
def group_rebalance(broker: Broker) -> None:
    same(sorted(rebalance(broker)), [0, 1, 2, 3], "revoked partitions")


@scenario
def cooperative_rebalance(broker: Broker) -> None:
    revoked = rebalance(broker, **{"partition.assignment.strategy": "cooperative-sticky"})
    same(len(revoked), 2, "number of revoked partitions")


@scenario
def static_membership(broker: Broker, **settings: Any) -> None:
    topic, group = new_topic(broker, 4), unique("group")
    one = Joined(broker, group, topic, **{"group.instance.id": "one"}, **settings)
    two = Joined(broker, group, topic, **{"group.instance.id": "two"}, **settings)
    until_owned(one, two, each=2, of=4)
    owned = two.partitions
    one.revoked.clear()
    two.leave()
    two = Joined(broker, group, topic, **{"group.instance.id": "two"}, **settings)
    until_owned(one, two, each=2, of=4)
    same(two.partitions, owned, "partitions after the restart")
    same(one.revoked, [], "partitions revoked from the other member")
    two.leave()
    one.leave()


def restart(broker: Broker, **settings: Any) -> None:
    """Commit ten of twenty records, restart the broker, and read on."""
    topic, group = new_topic(broker), unique("group")
    sender = producer(broker)
    send(broker, topic, 20, sender)
    reader = consumer(broker, group, **settings)
    reader.subscribe([topic])
    receive(reader, 10)
    if "enable.auto.commit" not in settings:
        reader.commit(asynchronous=False)
    partition = TopicPartition(topic, 0)
    until(lambda: reader.committed([partition], 10)[0].offset == 10, "the committed offset")
    reader.close()
    broker.restart()
    send(broker, topic, 1, sender)
    reader = consumer(broker, group)
    reader.subscribe([topic])
    same(values(receive(reader, 11)), [*range(10, 20), 0], "records after the restart")
    reader.close()


@scenario
def manual_commit(broker: Broker) -> None:
    restart(broker)


@scenario
def auto_commit(broker: Broker) -> None:
    restart(broker, **{"enable.auto.commit": True, "auto.commit.interval.ms": 100})


@scenario
def create_topic(broker: Broker) -> None:
    topic = new_topic(broker, 3, retention_ms="12345")
    same(len(admin(broker).list_topics(topic, 10).topics[topic].partitions), 3, "partitions")
    same(setting(broker, ConfigResource.Type.TOPIC, topic, "retention.ms"), "12345", "retention.ms")


@scenario
def describe_topic(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    same(topic in admin(broker).list_topics(timeout=10).topics, True, "whether it is listed")
    (found,) = results(admin(broker).describe_topics(TopicCollection([topic])))
    same([len(each.isr) for each in found.partitions], [1, 1], "sizes of the ISR")


@scenario
def create_partitions(broker: Broker) -> None:
    topic = new_topic(broker, 1)
    results(admin(broker).create_partitions([NewPartitions(topic, 3)]))
    same(len(admin(broker).list_topics(topic, 10).topics[topic].partitions), 3, "partitions")


@scenario
def delete_topic(broker: Broker) -> None:
    topic = new_topic(broker)
    client = admin(broker)
    results(client.delete_topics([topic]))
    until(lambda: topic not in client.list_topics(timeout=10).topics, "the deletion of the topic")


def setting(broker: Broker, kind: Any, name: str, key: str) -> str | None:
    (found,) = results(admin(broker).describe_configs([ConfigResource(kind, name)]))
    value: str | None = found[key].value
    return value


@scenario
def describe_configs(broker: Broker) -> None:
    node = str(next(iter(admin(broker).list_topics(timeout=10).brokers)))
    same(setting(broker, ConfigResource.Type.BROKER, node, "num.partitions"), "1", "num.partitions")
    topic = new_topic(broker)
    found = setting(broker, ConfigResource.Type.TOPIC, topic, "cleanup.policy")
    same(found, "delete", "cleanup.policy")


@scenario
def alter_configs(broker: Broker) -> None:
    topic = new_topic(broker, retention_ms="1000")
    change = ConfigEntry(
        "cleanup.policy", "compact", incremental_operation=AlterConfigOpType.APPEND
    )
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[change])
    results(admin(broker).incremental_alter_configs([resource]))
    for key, value in (("cleanup.policy", "delete,compact"), ("retention.ms", "1000")):
        same(setting(broker, ConfigResource.Type.TOPIC, topic, key), value, key)


@scenario
def delete_records(broker: Broker) -> None:
    topic = new_topic(broker)
    send(broker, topic)
    (found,) = results(admin(broker).delete_records([TopicPartition(topic, 0, 60)]))
    same(found.low_watermark, 60, "low watermark")
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    same(values(receive(reader, 1)), [60], "first record")
    reader.close()


def committed_group(broker: Broker) -> tuple[str, str]:
    """Return a group without members that has committed offset 10 of a topic, and the topic."""
    topic, group = new_topic(broker), unique("group")
    send(broker, topic)
    reader = consumer(broker, group)
    reader.subscribe([topic])
    receive(reader, 10)
    reader.commit(asynchronous=False)
    reader.close()
    return group, topic


@scenario
def list_groups(broker: Broker) -> None:
    group, _ = committed_group(broker)
    found = admin(broker).list_consumer_groups().result(10)
    same(found.errors, [], "errors")
    same(group in [each.group_id for each in found.valid], True, "whether it is listed")


@scenario
def describe_group(broker: Broker) -> None:
    topic, group = new_topic(broker, 2), unique("group")
    member = Joined(broker, group, topic, **{"client.id": "a-client"})
    until_owned(member, each=2, of=2)
    (found,) = results(admin(broker).describe_consumer_groups([group]))
    same(found.state.name, "STABLE", "state")
    (one,) = found.members
    same(one.client_id, "a-client", "client id")
    same(len(one.assignment.topic_partitions), 2, "assigned partitions")
    member.leave()
    (found,) = results(admin(broker).describe_consumer_groups([group]))
    same((found.state.name, found.members), ("EMPTY", []), "state and members")


def offset_of(broker: Broker, group: str, topic: str) -> int:
    asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0)])
    (found,) = results(admin(broker).list_consumer_group_offsets([asked]))
    offset: int = found.topic_partitions[0].offset
    return offset


@scenario
def list_group_offsets(broker: Broker) -> None:
    group, topic = committed_group(broker)
    same(offset_of(broker, group, topic), 10, "offset")


def alter_offset(broker: Broker, group: str, topic: str, offset: int) -> int | str:
    """Return the new offset or the name of the error."""
    asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, offset)])
    (found,) = results(admin(broker).alter_consumer_group_offsets([asked]))
    one = found.topic_partitions[0]
    return str(one.error.name()) if one.error else one.offset


@scenario
def alter_group_offsets(broker: Broker) -> None:
    group, topic = committed_group(broker)
    same(alter_offset(broker, group, topic, 42), 42, "altered offset")
    same(offset_of(broker, group, topic), 42, "offset")


@scenario
def delete_group(broker: Broker) -> None:
    group, _ = committed_group(broker)
    results(admin(broker).delete_consumer_groups([group]))
    listed = admin(broker).list_consumer_groups().result(10).valid
    same(group in [each.group_id for each in listed], False, "whether it is listed")
    again = admin(broker).delete_consumer_groups([group])
    same(code_of(lambda: results(again)), "GROUP_ID_NOT_FOUND", "error of the second call")


@scenario
def describe_cluster(broker: Broker) -> None:
    found = admin(broker).describe_cluster().result(10)
    same(len(found.nodes), 1, "brokers")
    same(found.controller.id, found.nodes[0].id, "controller")
    same(bool(found.cluster_id), True, "whether there is a cluster id")


@scenario
def elect_leaders(broker: Broker) -> None:
    partition = TopicPartition(new_topic(broker), 0)
    found = admin(broker).elect_leaders(ElectionType.PREFERRED, [partition]).result(10)
    same([error.name() for error in found.values()], ["ELECTION_NOT_NEEDED"], "outcomes")


@scenario
def unknown_topic(broker: Broker) -> None:
    found = admin(broker).delete_topics([unique("unknown")])
    same(code_of(lambda: results(found)), "UNKNOWN_TOPIC_OR_PART", "error")


@scenario
def topic_exists(broker: Broker) -> None:
    found = admin(broker).create_topics([NewTopic(new_topic(broker), 1, 1)])
    same(code_of(lambda: results(found)), "TOPIC_ALREADY_EXISTS", "error")


@scenario
def invalid_config(broker: Broker) -> None:
    same(code_of(lambda: new_topic(broker, retention_ms="soon")), "INVALID_CONFIG", "error")


@scenario
def message_too_large(broker: Broker) -> None:
    topic = new_topic(broker, max_message_bytes="1000")
    errors: list[str] = []
    sender = producer(broker)
    sender.produce(topic, b"x" * 5000, on_delivery=lambda error, _: errors.append(error.name()))
    sender.flush(10)
    same(errors, ["MSG_SIZE_TOO_LARGE"], "errors")


@scenario
def unknown_member(broker: Broker) -> None:
    topic, group = new_topic(broker), unique("group")
    member = Joined(broker, group, topic)
    until_owned(member, each=1, of=1)
    same(alter_offset(broker, group, topic, 1), "UNKNOWN_MEMBER_ID", "error")
    member.leave()


def transactional(broker: Broker, name: str, **settings: Any) -> Producer:
    sender = producer(broker, **{"transactional.id": name}, **settings)
    sender.init_transactions(20)
    return sender


def begin(sender: Producer, topic: str, value: int) -> None:
    """Begin a transaction, and store a record in partitions 0 and 1."""
    sender.list_topics(topic, 20)  # otherwise librdkafka looks the topic up a second later
    sender.begin_transaction()
    for partition in (0, 1):
        sender.produce(topic, b"%d" % value, partition=partition)
    same(sender.flush(20), 0, "number of unsent records")


def expect(broker: Broker, topic: str, expected: list[int], level: str = "read_committed") -> None:
    """Check the first values of partitions 0 and 1."""
    reader = consumer(broker, **{"isolation.level": level, "fetch.wait.max.ms": 50})
    reader.assign([TopicPartition(topic, each, OFFSET_BEGINNING) for each in (0, 1)])
    found = sorted(receive(reader, 2 * len(expected)), key=lambda each: each.partition())
    same(values(found), expected * 2, f"records with {level}")
    reader.close()


@scenario
def transaction_abort(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    sender = transactional(broker, topic)
    for value in range(3):
        begin(sender, topic, value)
        (sender.abort_transaction if value == 1 else sender.commit_transaction)(20)
    expect(broker, topic, [0, 2])
    expect(broker, topic, [0, 1, 2], "read_uncommitted")


@scenario
def transaction_restart(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    sender = transactional(broker, topic)
    begin(sender, topic, 0)
    sender.abort_transaction(20)
    begin(sender, topic, 1)
    broker.restart()
    sender.commit_transaction(20)
    expect(broker, topic, [1])


@scenario
def transaction_offsets(broker: Broker) -> None:
    topic = new_topic(broker)
    send(broker, topic)
    sender, reader = transactional(broker, topic), consumer(broker)
    reader.subscribe([topic])
    receive(reader, 20)
    for offset, end in ((10, sender.commit_transaction), (20, sender.abort_transaction)):
        sender.begin_transaction()
        offsets = [TopicPartition(topic, 0, offset)]
        sender.send_offsets_to_transaction(offsets, reader.consumer_group_metadata(), 20)
        end(20)
        same(reader.committed([TopicPartition(topic, 0)], 20)[0].offset, 10, "committed offset")
    reader.close()


@scenario
def transaction_fencing(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    old = transactional(broker, topic)
    begin(old, topic, 0)
    new = transactional(broker, topic)
    begin(new, topic, 1)
    same(code_of(lambda: old.commit_transaction(20)), "_FENCED", "error")
    new.commit_transaction(20)
    expect(broker, topic, [1])


@scenario
def transaction_timeout(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    slow = transactional(broker, unique("slow"), **{"transaction.timeout.ms": 2000})
    other = transactional(broker, topic)
    begin(slow, topic, 0)
    begin(other, topic, 1)
    other.commit_transaction(20)
    expect(broker, topic, [1])


@scenario.secured
def secured(login: Login) -> None:
    settings = dict(login.settings)
    if settings.get("sasl.mechanism") == "OAUTHBEARER":
        settings["oauth_cb"] = lambda _config: (login.token, time.time() + 600)
    send(login, login.topic, 3, **settings)
    reader = consumer(login, login.topic, **settings)
    reader.subscribe([login.topic])
    same(values(receive(reader, 3)), [0, 1, 2], "records")
    reader.close()


add_group_scenarios(sys.modules[__name__])
scenario.absent("no such call", "delete-group-offsets", "describe-log-dirs", "transaction-admin")
add_scenarios(scenario, admin, new_topic)
scenario.absent("only version 1 of transactions", "transaction-epochs", "transaction-recovery")

if __name__ == "__main__":
    library = confluent_kafka.libversion()[0]
    scenario.main(f"{confluent_kafka.__version__} (librdkafka {library})")
