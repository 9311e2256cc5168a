"""The scenarios with kafka-python 2 and 3."""

import functools
import time
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from typing import Any

import kafka
from harness import (
    CONSUMER_PROTOCOL,
    RECORDS,
    SHARE_SCENARIOS,
    Absent,
    Broker,
    Login,
    Member,
    Scenarios,
    same,
    unique,
    until,
    until_owned,
)
from kafka import (
    ConsumerRebalanceListener,
    KafkaConsumer,
    KafkaProducer,
    OffsetAndMetadata,
    TopicPartition,
)
from kafka.codec import has_lz4, has_snappy, has_zstd
from kafka.errors import CommitFailedError, MessageSizeTooLargeError, UnknownMemberIdError
from kafka_python_admin import IS_VERSION_3, new_admin

scenario = Scenarios()


@functools.cache
def admin(broker: Broker) -> Any:
    return new_admin(broker.bootstrap_servers)


def producer(broker: Broker, **settings: Any) -> KafkaProducer:
    return KafkaProducer(bootstrap_servers=broker.bootstrap_servers, **settings)


def consumer(broker: Broker, *topics: str, **settings: Any) -> KafkaConsumer:
    defaults = {
        "auto_offset_reset": "earliest",
        "enable_auto_commit": False,
        "heartbeat_interval_ms": 200,
    }
    return KafkaConsumer(
        *topics, bootstrap_servers=broker.bootstrap_servers, **{**defaults, **settings}
    )


def reading(broker: Broker, topic: str, *partitions: int) -> KafkaConsumer:
    """Read assigned partitions, partition 0 by default, from their beginning."""
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, each) for each in partitions or (0,)])
    return reader


def new_topic(broker: Broker, partitions: int = 1, **configs: str) -> str:
    name = unique("topic")
    settings = {key.replace("_", "."): value for key, value in configs.items()}
    admin(broker).create_topic(name, partitions, settings)
    return name


def send(broker: Broker, topic: str, count: int = RECORDS, **settings: Any) -> None:
    sender = producer(broker, **settings)
    send_with(sender, topic, count)
    sender.close()


def send_with(sender: KafkaProducer, topic: str, count: int) -> None:
    """Produce records with values `0`, `1`, ..."""
    sent = [sender.send(topic, b"%d" % each, partition=0) for each in range(count)]
    for each in sent:
        each.get(timeout=20)


def receive(reader: KafkaConsumer, count: int) -> list[Any]:
    """Return the next `count` records.

    Version 3.0.12 can lose its assignment if `poll` times out while the consumer joins a group, so
    the timeout is long.
    """
    found: list[Any] = []

    def poll() -> bool:
        for some in reader.poll(1000, max_records=count - len(found)).values():
            found.extend(some)
        return len(found) == count

    until(poll, f"{count} records")
    return found


def values(records: list[Any]) -> list[int]:
    return [int(each.value) for each in records]


def error_of(call: Callable[[], Any]) -> str:
    """Return the name of the error that a call raises."""
    try:
        call()
    except Exception as error:
        return type(error).__name__
    return "no error"


def round_trip(broker: Broker, **settings: Any) -> None:
    topic = new_topic(broker)
    send(broker, topic, **settings)
    reader = reading(broker, topic)
    records = receive(reader, RECORDS)
    same(values(records), list(range(RECORDS)), "records")
    same([each.offset for each in records], list(range(RECORDS)), "offsets")
    reader.close()


def with_codec(broker: Broker, codec: str, library: str, is_installed: bool) -> None:
    if not is_installed:
        raise Absent(f"needs the package {library}")
    round_trip(broker, compression_type=codec)


@scenario
def produce_none(broker: Broker) -> None:
    round_trip(broker)


@scenario
def produce_gzip(broker: Broker) -> None:
    round_trip(broker, compression_type="gzip")


@scenario
def produce_snappy(broker: Broker) -> None:
    with_codec(broker, "snappy", "python-snappy", has_snappy())


@scenario
def produce_lz4(broker: Broker) -> None:
    with_codec(broker, "lz4", "lz4", has_lz4())


@scenario
def produce_zstd(broker: Broker) -> None:
    with_codec(broker, "zstd", "zstandard", has_zstd())


@scenario
def idempotent_producer(broker: Broker) -> None:
    round_trip(broker, enable_idempotence=True, batch_size=100)


@scenario
def headers(broker: Broker) -> None:
    topic = new_topic(broker)
    sent = [("a", b"1"), ("a", b""), ("ü", b"\xff")]
    producer(broker).send(topic, b"x", headers=sent).get(timeout=10)
    reader = reading(broker, topic)
    same(list(receive(reader, 1)[0].headers), sent, "headers")
    reader.close()


@scenario
def skipped_offsets(broker: Broker) -> None:
    reader = reading(broker, "skipped-offsets")
    same(values(receive(reader, 3)), [0, 1, 2], "records")
    reader.close()


@scenario
def tombstones(broker: Broker) -> None:
    topic = new_topic(broker)
    sent = [(b"k", None), (None, b"v"), (b"", b"")]
    sender = producer(broker)
    for key, value in sent:
        sender.send(topic, key=key, value=value).get(timeout=10)
    reader = reading(broker, topic)
    same([(each.key, each.value) for each in receive(reader, 3)], sent, "records")
    reader.close()


@scenario
def assign(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    sender = producer(broker)
    for partition in (0, 1):
        sender.send(topic, b"%d" % partition, partition=partition).get(timeout=10)
    reader = reading(broker, topic, 0, 1)
    same(sorted(values(receive(reader, 2))), [0, 1], "records")
    reader.close()


@scenario
def seek(broker: Broker) -> None:
    topic = new_topic(broker)
    send(broker, topic)
    reader = reading(broker, topic)
    receive(reader, 10)
    reader.seek(TopicPartition(topic, 0), 70)
    same(values(receive(reader, 1)), [70], "record")
    reader.seek_to_beginning()
    same(values(receive(reader, 1)), [0], "record")
    reader.seek_to_end()
    same(reader.position(TopicPartition(topic, 0)), RECORDS, "position at the end")
    send(broker, topic, 1)
    same(receive(reader, 1)[0].offset, RECORDS, "offset at the end")
    reader.close()


@scenario
def offsets_for_times(broker: Broker) -> None:
    topic = new_topic(broker)
    start = int(time.time() * 1000) - 1000
    sender = producer(broker)
    for number in range(10):
        sender.send(topic, b"x", timestamp_ms=start + number * 10).get(timeout=10)
    partition = TopicPartition(topic, 0)
    reader = consumer(broker)
    for milliseconds, offset in ((0, 0), (45, 5), (90, 9), (91, None)):
        found = reader.offsets_for_times({partition: start + milliseconds})[partition]
        same(found and found.offset, offset, f"{milliseconds} ms")
    same(reader.end_offsets([partition]), {partition: 10}, "end")
    reader.close()


class Joined(Member, ConsumerRebalanceListener):
    """A member that notes which partitions it had to give up."""

    def __init__(self, broker: Broker, group: str, topic: str, **settings: Any) -> None:
        self.revoked: list[int] = []
        reader = consumer(broker, group_id=group, **settings)
        reader.subscribe([topic], listener=self)
        super().__init__(
            lambda: reader.poll(500),
            lambda: [each.partition for each in reader.assignment()],
            reader.close,
        )

    def on_partitions_revoked(self, revoked: Any) -> None:
        self.revoked += [each.partition for each in revoked]

    def on_partitions_assigned(self, assigned: Any) -> None:
        pass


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
    if not IS_VERSION_3:
        raise Absent("no cooperative assignor")
    from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

    revoked = rebalance(broker, partition_assignment_strategy=[CooperativeStickyAssignor])
    same(len(revoked), 2, "number of revoked partitions")


@scenario
def static_membership(broker: Broker) -> None:
    topic, group = new_topic(broker, 4), unique("group")
    one = Joined(broker, group, topic, group_instance_id="one")
    two = Joined(broker, group, topic, group_instance_id="two")
    until_owned(one, two, each=2, of=4)
    owned = two.partitions
    one.revoked.clear()
    two.leave()
    two = Joined(broker, group, topic, group_instance_id="two")
    until_owned(one, two, each=2, of=4)
    same(two.partitions, owned, "partitions after the restart")
    same(one.revoked, [], "partitions revoked from the other member")
    two.leave()
    one.leave()


def restart(broker: Broker, **settings: Any) -> None:
    """Commit ten of twenty records, restart the broker, and read on."""
    topic, group = new_topic(broker), unique("group")
    sender = producer(broker)
    send_with(sender, topic, 20)
    reader = consumer(broker, topic, group_id=group, **settings)
    receive(reader, 10)
    if not settings:
        reader.commit()
    partition = TopicPartition(topic, 0)

    reader.pause(partition)

    def is_committed() -> bool:
        reader.poll(10)  # commits automatically
        return reader.committed(partition) == 10

    until(is_committed, "the committed offset")
    reader.close(autocommit=False)
    broker.restart()
    admin.cache_clear()  # version 2 fails once where its connection has ended
    send_with(sender, topic, 1)
    reader = consumer(broker, topic, group_id=group)
    same(values(receive(reader, 11)), [*range(10, 20), 0], "records after the restart")
    reader.close()


@scenario
def manual_commit(broker: Broker) -> None:
    restart(broker)


@scenario
def auto_commit(broker: Broker) -> None:
    restart(broker, enable_auto_commit=True, auto_commit_interval_ms=100)


@scenario
def create_topic(broker: Broker) -> None:
    topic = new_topic(broker, 3, retention_ms="12345")
    same(len(admin(broker).isr_sizes(topic)), 3, "partitions")
    same(admin(broker).settings("TOPIC", topic)["retention.ms"], "12345", "retention.ms")


@scenario
def describe_topic(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    same(topic in admin(broker).topics(), True, "whether it is listed")
    same(admin(broker).isr_sizes(topic), [1, 1], "sizes of the ISR")


@scenario
def create_partitions(broker: Broker) -> None:
    topic = new_topic(broker)
    admin(broker).create_partitions(topic, 3)
    same(len(admin(broker).isr_sizes(topic)), 3, "partitions")


@scenario
def delete_topic(broker: Broker) -> None:
    topic = new_topic(broker)
    admin(broker).delete_topic(topic)
    until(lambda: topic not in admin(broker).topics(), "the deletion of the topic")


@scenario
def describe_configs(broker: Broker) -> None:
    node, _ = admin(broker).brokers()
    found = admin(broker).settings("BROKER", str(node))
    same(found["num.partitions"], "1", "num.partitions")
    found = admin(broker).settings("TOPIC", new_topic(broker))
    same(found["cleanup.policy"], "delete", "cleanup.policy")


@scenario
def alter_configs(broker: Broker) -> None:
    topic = new_topic(broker)
    admin(broker).alter_topic(topic, "cleanup.policy", "compact")
    same(admin(broker).settings("TOPIC", topic)["cleanup.policy"], "compact", "cleanup.policy")


@scenario
def delete_records(broker: Broker) -> None:
    topic = new_topic(broker)
    send(broker, topic)
    same(admin(broker).delete_records(TopicPartition(topic, 0), 60), 60, "low watermark")
    reader = reading(broker, topic)
    same(values(receive(reader, 1)), [60], "first record")
    reader.close()


def committed_group(broker: Broker) -> tuple[str, TopicPartition]:
    """Return a group without members that has committed offset 10, and the partition."""
    topic, group = new_topic(broker), unique("group")
    send(broker, topic)
    reader = consumer(broker, topic, group_id=group)
    receive(reader, 10)
    reader.commit()
    reader.close()
    return group, TopicPartition(topic, 0)


@scenario
def list_groups(broker: Broker) -> None:
    group, _ = committed_group(broker)
    same(group in admin(broker).groups(), True, "whether it is listed")


@scenario
def describe_group(broker: Broker) -> None:
    topic, group = new_topic(broker, 2), unique("group")
    member = Joined(broker, group, topic, client_id="a-client")
    until_owned(member, each=2, of=2)
    same(admin(broker).describe_group(group), ("Stable", ["a-client"]), "state and members")
    member.leave()
    same(admin(broker).describe_group(group), ("Empty", []), "state and members")


@scenario
def list_group_offsets(broker: Broker) -> None:
    group, partition = committed_group(broker)
    same(admin(broker).offsets(group), {partition: 10}, "offsets")


@scenario
def alter_group_offsets(broker: Broker) -> None:
    group, partition = committed_group(broker)
    same(admin(broker).alter_offset(group, partition, 42), "NoError", "error")
    same(admin(broker).offsets(group), {partition: 42}, "offsets")


@scenario
def delete_group_offsets(broker: Broker) -> None:
    group, partition = committed_group(broker)
    same(admin(broker).delete_offset(group, partition), "NoError", "error")
    same(admin(broker).offsets(group), {}, "offsets")


@scenario
def delete_group(broker: Broker) -> None:
    group, _ = committed_group(broker)
    same(admin(broker).delete_group(group), "NoError", "error")
    same(group in admin(broker).groups(), False, "whether it is listed")
    same(admin(broker).delete_group(group), "GroupIdNotFoundError", "error of the second call")


@scenario
def describe_cluster(broker: Broker) -> None:
    controller, brokers = admin(broker).brokers()
    same(brokers, [controller], "brokers")


@scenario
def elect_leaders(broker: Broker) -> None:
    partition = TopicPartition(new_topic(broker), 0)
    same(admin(broker).elect_leader(partition), "ElectionNotNeededError", "outcome")


@scenario
def describe_log_dirs(broker: Broker) -> None:
    topic = new_topic(broker)
    same((topic, 0) in admin(broker).partitions_in_log_dirs(), True, "whether it is described")


@scenario
def unknown_topic(broker: Broker) -> None:
    error = error_of(lambda: admin(broker).delete_topic(unique("unknown")))
    same(error, "UnknownTopicOrPartitionError", "error")


@scenario
def topic_exists(broker: Broker) -> None:
    topic = new_topic(broker)
    error = error_of(lambda: admin(broker).create_topic(topic, 1, {}))
    same(error, "TopicAlreadyExistsError", "error")


@scenario
def invalid_config(broker: Broker) -> None:
    error = error_of(lambda: new_topic(broker, retention_ms="soon"))
    same(error, "InvalidConfigurationError", "error")


@scenario
def message_too_large(broker: Broker) -> None:
    topic = new_topic(broker, max_message_bytes="1000")
    sending = producer(broker).send(topic, b"x" * 5000)
    error = error_of(lambda: sending.get(timeout=10))
    same(error, MessageSizeTooLargeError.__name__, "error")


@scenario
def unknown_member(broker: Broker) -> None:
    topic, group = new_topic(broker), unique("group")
    partition = TopicPartition(topic, 0)
    member = Joined(broker, group, topic)
    until_owned(member, each=1, of=1)
    stranger = consumer(broker, group_id=group)
    stranger.assign([partition])
    error = error_of(lambda: stranger.commit({partition: OffsetAndMetadata(1, "", -1)}))
    same(error in (CommitFailedError.__name__, UnknownMemberIdError.__name__), True, error)
    stranger.close()
    member.leave()


def transactional(broker: Broker, name: str, **settings: Any) -> KafkaProducer:
    sender = producer(broker, transactional_id=name, **settings)
    sender.init_transactions()
    return sender


def begin(sender: KafkaProducer, topic: str, value: int) -> None:
    """Begin a transaction, and store a record in partitions 0 and 1."""
    sender.begin_transaction()
    for partition in (0, 1):
        sender.send(topic, b"%d" % value, partition=partition).get(timeout=20)


def expect(broker: Broker, topic: str, expected: list[int], level: str = "read_committed") -> None:
    """Check the first values of partitions 0 and 1."""
    reader = consumer(broker, isolation_level=level)
    reader.assign([TopicPartition(topic, each) for each in (0, 1)])
    found = sorted(receive(reader, 2 * len(expected)), key=lambda each: each.partition)
    same(values(found), expected * 2, f"records with {level}")
    reader.close()


@scenario
def transaction_abort(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    with closing(transactional(broker, topic)) as sender:
        for value in range(3):
            begin(sender, topic, value)
            (sender.abort_transaction if value == 1 else sender.commit_transaction)()
    expect(broker, topic, [0, 2])
    expect(broker, topic, [0, 1, 2], "read_uncommitted")


@scenario
def transaction_restart(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    with closing(transactional(broker, topic)) as sender:
        begin(sender, topic, 0)
        sender.abort_transaction()
        begin(sender, topic, 1)
        broker.restart()
        admin.cache_clear()
        sender.commit_transaction()
    expect(broker, topic, [1])


@scenario
def transaction_offsets(broker: Broker) -> None:
    topic, group = new_topic(broker), unique("group")
    partition = TopicPartition(topic, 0)
    send(broker, topic)
    with (
        closing(transactional(broker, topic)) as sender,
        closing(consumer(broker, topic, group_id=group)) as reader,
    ):
        receive(reader, 20)
        for offset, end in ((10, sender.commit_transaction), (20, sender.abort_transaction)):
            sender.begin_transaction()
            sender.send_offsets_to_transaction(
                {partition: OffsetAndMetadata(offset, "", -1)},
                reader.group_metadata() if IS_VERSION_3 else group,
            )
            end()
        # Version 2 does not wait for stable offsets; the next transaction waits for the markers.
        sender.begin_transaction()
        send_with(sender, topic, 1)
        sender.commit_transaction()
    same(admin(broker).offsets(group), {partition: 10}, "committed offsets")


@scenario
def transaction_fencing(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    with closing(transactional(broker, topic)) as old:
        begin(old, topic, 0)
        with closing(transactional(broker, topic)) as new:
            begin(new, topic, 1)
            error = error_of(old.commit_transaction)
            same(error in ("ProducerFencedError", "InvalidProducerEpochError"), True, error)
            new.commit_transaction()
    expect(broker, topic, [1])


@scenario
def transaction_timeout(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    with (
        closing(transactional(broker, unique("slow"), transaction_timeout_ms=2000)) as slow,
        closing(transactional(broker, topic)) as other,
    ):
        begin(slow, topic, 0)
        begin(other, topic, 1)
        other.commit_transaction()
        expect(broker, topic, [1])


@scenario
def transaction_admin(broker: Broker) -> None:
    if not IS_VERSION_3:
        raise Absent("no such call")
    topic = new_topic(broker, 2)
    first, second = TopicPartition(topic, 0), TopicPartition(topic, 1)
    with (
        closing(kafka.KafkaAdminClient(bootstrap_servers=broker.bootstrap_servers)) as client,
        closing(transactional(broker, topic)) as sender,
    ):
        begin(sender, topic, 0)
        found = client.describe_transactions([topic])[topic]
        same((found.state, found.topic_partitions), ("Ongoing", {first, second}), "transaction")
        (listed,) = client.list_transactions(producer_id_filters=[found.producer_id]).values()
        same([each.transactional_id for each in listed], [topic], "listed ids")
        (state,) = client.describe_producers([first])[first].active_producers
        same(state.producer_id, found.producer_id, "producer id")
        same(state.current_transaction_start_offset, 0, "start of the transaction")
        sender.commit_transaction()


@scenario.secured
def secured(login: Login) -> None:
    oauth = import_module("kafka.net.sasl.oauth" if IS_VERSION_3 else "kafka.sasl.oauth")

    class Tokens(oauth.AbstractTokenProvider):
        def token(self) -> str:
            return login.token

    settings = login.arguments(Tokens())
    send(login, login.topic, 3, **settings)
    with closing(consumer(login, login.topic, group_id=login.topic, **settings)) as reader:
        same(values(receive(reader, 3)), [0, 1, 2], "records")


scenario.absent("only the classic protocol", *CONSUMER_PROTOCOL)
scenario.absent("no share consumer", *SHARE_SCENARIOS)
scenario.absent("only version 1 of transactions", "transaction-epochs", "transaction-recovery")

if __name__ == "__main__":
    scenario.main(kafka.__version__)
