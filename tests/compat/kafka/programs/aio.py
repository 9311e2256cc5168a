"""The scenarios with aiokafka."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import aiokafka
from aiokafka import (
    AIOKafkaConsumer,
    AIOKafkaProducer,
    ConsumerRebalanceListener,
    OffsetAndMetadata,
    TopicPartition,
)
from aiokafka.abc import AbstractTokenProvider
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import MessageSizeTooLargeError, UnknownMemberIdError, for_code
from harness import (
    CONSUMER_PROTOCOL,
    RECORDS,
    SHARE_SCENARIOS,
    Broker,
    Login,
    Scenarios,
    same,
    unique,
)

scenario = Scenarios()


def producer(broker: Broker, **settings: Any) -> AIOKafkaProducer:
    return AIOKafkaProducer(bootstrap_servers=broker.bootstrap_servers, **settings)


def consumer(
    broker: Broker, *topics: str, group: str | None = None, **settings: Any
) -> AIOKafkaConsumer:
    return AIOKafkaConsumer(
        *topics,
        bootstrap_servers=broker.bootstrap_servers,
        group_id=group,
        auto_offset_reset="earliest",
        **{"enable_auto_commit": False, "heartbeat_interval_ms": 200, **settings},
    )


@asynccontextmanager
async def admin(broker: Broker) -> AsyncIterator[AIOKafkaAdminClient]:
    client = AIOKafkaAdminClient(bootstrap_servers=broker.bootstrap_servers)
    await client.start()
    try:
        yield client
    finally:
        await client.close()


@asynccontextmanager
async def reading(broker: Broker, topic: str, *partitions: int) -> AsyncIterator[AIOKafkaConsumer]:
    """Read assigned partitions, partition 0 by default, from their beginning."""
    async with consumer(broker) as reader:
        reader.assign([TopicPartition(topic, each) for each in partitions or (0,)])
        yield reader


async def create(broker: Broker, topic: str, partitions: int = 1, **configs: str) -> str:
    """Create a topic and return the name of the error."""
    settings = {key.replace("_", "."): value for key, value in configs.items()}
    async with admin(broker) as client:
        made = await client.create_topics([NewTopic(topic, partitions, 1, topic_configs=settings)])
    return name_of(made.topic_errors[0][1])


async def new_topic(broker: Broker, partitions: int = 1, **configs: str) -> str:
    name = unique("topic")
    same(await create(broker, name, partitions, **configs), "NoError", "error of the creation")
    return name


def name_of(code: int) -> str:
    return str(for_code(code).__name__)


async def send(broker: Broker, topic: str, count: int = RECORDS, **settings: Any) -> None:
    async with producer(broker, **settings) as sender:
        await send_with(sender, topic, count)


async def send_with(sender: AIOKafkaProducer, topic: str, count: int) -> None:
    """Produce records with values `0`, `1`, ..."""
    sent = [await sender.send(topic, b"%d" % each, partition=0) for each in range(count)]
    await asyncio.gather(*sent)


async def receive(reader: AIOKafkaConsumer, count: int) -> list[Any]:
    """Return the next `count` records."""
    async with asyncio.timeout(20):
        return [await reader.getone() for _ in range(count)]


def values(records: list[Any]) -> list[int]:
    return [int(each.value) for each in records]


async def round_trip(broker: Broker, **settings: Any) -> None:
    topic = await new_topic(broker)
    await send(broker, topic, **settings)
    async with reading(broker, topic) as reader:
        records = await receive(reader, RECORDS)
    same(values(records), list(range(RECORDS)), "records")
    same([each.offset for each in records], list(range(RECORDS)), "offsets")


async def until(condition: Callable[[], Any], what: str) -> None:
    """Wait until `condition`, which may be a coroutine function, returns something true."""
    end = time.monotonic() + 20
    while True:
        found = condition()
        if await found if asyncio.iscoroutine(found) else found:
            return
        if time.monotonic() > end:
            raise AssertionError(f"{what}: not within 20 s")
        await asyncio.sleep(0)


@scenario
async def produce_none(broker: Broker) -> None:
    await round_trip(broker)


@scenario
async def produce_gzip(broker: Broker) -> None:
    await round_trip(broker, compression_type="gzip")


@scenario
async def produce_snappy(broker: Broker) -> None:
    await round_trip(broker, compression_type="snappy")


@scenario
async def produce_lz4(broker: Broker) -> None:
    await round_trip(broker, compression_type="lz4")


@scenario
async def produce_zstd(broker: Broker) -> None:
    await round_trip(broker, compression_type="zstd")


@scenario
async def idempotent_producer(broker: Broker) -> None:
    await round_trip(broker, enable_idempotence=True, max_batch_size=100)


@scenario
async def headers(broker: Broker) -> None:
    topic = await new_topic(broker)
    sent = [("a", b"1"), ("a", b""), ("b", None), ("ü", b"\xff")]
    async with producer(broker) as sender:
        await sender.send_and_wait(topic, b"x", headers=sent)
    async with reading(broker, topic) as reader:
        same(list((await receive(reader, 1))[0].headers), sent, "headers")


@scenario
async def skipped_offsets(broker: Broker) -> None:
    async with reading(broker, "skipped-offsets") as reader:
        same(values(await receive(reader, 3)), [0, 1, 2], "records")


@scenario
async def tombstones(broker: Broker) -> None:
    topic = await new_topic(broker)
    sent = [(b"k", None), (None, b"v"), (b"", b"")]
    async with producer(broker) as sender:
        for key, value in sent:
            await sender.send_and_wait(topic, key=key, value=value)
    async with reading(broker, topic) as reader:
        same([(each.key, each.value) for each in await receive(reader, 3)], sent, "records")


@scenario
async def assign(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with producer(broker) as sender:
        for partition in (0, 1):
            await sender.send_and_wait(topic, b"%d" % partition, partition=partition)
    async with reading(broker, topic, 0, 1) as reader:
        same(sorted(values(await receive(reader, 2))), [0, 1], "records")


@scenario
async def seek(broker: Broker) -> None:
    topic = await new_topic(broker)
    await send(broker, topic)
    async with reading(broker, topic) as reader:
        await receive(reader, 10)
        reader.seek(TopicPartition(topic, 0), 70)
        same(values(await receive(reader, 1)), [70], "record")
        await reader.seek_to_beginning()
        same(values(await receive(reader, 1)), [0], "record")
        await reader.seek_to_end()
        await send(broker, topic, 1)
        same((await receive(reader, 1))[0].offset, RECORDS, "offset at the end")


@scenario
async def offsets_for_times(broker: Broker) -> None:
    topic = await new_topic(broker)
    start = int(time.time() * 1000) - 1000
    async with producer(broker) as sender:
        for number in range(10):
            await sender.send_and_wait(topic, b"x", timestamp_ms=start + number * 10)
    partition = TopicPartition(topic, 0)
    async with consumer(broker) as reader:
        for milliseconds, offset in ((0, 0), (45, 5), (90, 9), (91, None)):
            found = (await reader.offsets_for_times({partition: start + milliseconds}))[partition]
            same(found and found.offset, offset, f"{milliseconds} ms")
        same(await reader.end_offsets([partition]), {partition: 10}, "end")


class Member(ConsumerRebalanceListener):
    """A member of a group, which notes which partitions it had to give up."""

    def __init__(self, broker: Broker, group: str, topic: str, **settings: Any) -> None:
        self.revoked: list[int] = []
        self._reader = consumer(broker, group=group, **settings)
        self._reader.subscribe([topic], listener=self)

    async def __aenter__(self) -> Member:
        await self._reader.start()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self._reader.stop()

    @property
    def partitions(self) -> frozenset[int]:
        return frozenset(each.partition for each in self._reader.assignment())

    def on_partitions_revoked(self, revoked: Any) -> None:
        self.revoked += [each.partition for each in revoked]

    def on_partitions_assigned(self, assigned: Any) -> None:
        pass


async def until_owned(*members: Member, each: int, of: int) -> None:
    def is_owned() -> bool:
        owned = [member.partitions for member in members]
        return {len(one) for one in owned} == {each} and len(frozenset().union(*owned)) == of

    await until(is_owned, f"{len(members)} members own {each} partitions each")


@scenario
async def group_rebalance(broker: Broker) -> None:
    topic, group = await new_topic(broker, 4), unique("group")
    async with Member(broker, group, topic) as first:
        await until_owned(first, each=4, of=4)
        async with Member(broker, group, topic) as second:
            await until_owned(first, second, each=2, of=4)
            same(sorted(first.revoked), [0, 1, 2, 3], "revoked partitions")
        await until_owned(first, each=4, of=4)


@scenario
async def static_membership(broker: Broker) -> None:
    topic, group = await new_topic(broker, 4), unique("group")
    async with Member(broker, group, topic, group_instance_id="one") as one:
        async with Member(broker, group, topic, group_instance_id="two") as two:
            await until_owned(one, two, each=2, of=4)
            owned = two.partitions
            one.revoked.clear()
        async with Member(broker, group, topic, group_instance_id="two") as two:
            await until_owned(one, two, each=2, of=4)
            same(two.partitions, owned, "partitions after the restart")
        same(one.revoked, [], "partitions revoked from the other member")


async def restart(broker: Broker, **settings: Any) -> None:
    """Commit ten of twenty records, restart the broker, and read on."""
    topic, group = await new_topic(broker), unique("group")
    partition = TopicPartition(topic, 0)
    async with producer(broker) as sender:
        await send_with(sender, topic, 20)
        async with consumer(broker, topic, group=group, **settings) as reader:
            await receive(reader, 10)
            if not settings:
                await reader.commit()

            async def is_committed() -> bool:
                return await reader.committed(partition) == 10

            await until(is_committed, "the committed offset")
        await asyncio.to_thread(broker.restart)
        await send_with(sender, topic, 1)
    async with consumer(broker, topic, group=group) as reader:
        same(values(await receive(reader, 11)), [*range(10, 20), 0], "records after the restart")


@scenario
async def manual_commit(broker: Broker) -> None:
    await restart(broker)


@scenario
async def auto_commit(broker: Broker) -> None:
    await restart(broker, enable_auto_commit=True, auto_commit_interval_ms=100)


@scenario
async def create_topic(broker: Broker) -> None:
    topic = await new_topic(broker, 3, retention_ms="12345")
    same(len((await describe(broker, topic))["partitions"]), 3, "partitions")
    same((await settings_of(broker, topic))["retention.ms"], "12345", "retention.ms")


async def describe(broker: Broker, topic: str) -> dict[str, Any]:
    async with admin(broker) as client:
        (found,) = await client.describe_topics([topic])
    return dict(found)


async def settings_of(
    broker: Broker, name: str, kind: ConfigResourceType = ConfigResourceType.TOPIC
) -> dict[str, str]:
    async with admin(broker) as client:
        (found,) = await client.describe_configs([ConfigResource(kind, name)])
    ((code, _message, _kind, _name, entries),) = found.resources
    same(name_of(code), "NoError", "error")
    return {entry[0]: entry[1] for entry in entries}


@scenario
async def describe_topic(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with admin(broker) as client:
        same(topic in await client.list_topics(), True, "whether it is listed")
    partitions = (await describe(broker, topic))["partitions"]
    same([len(each["isr"]) for each in partitions], [1, 1], "sizes of the ISR")


@scenario
async def create_partitions(broker: Broker) -> None:
    topic = await new_topic(broker)
    async with admin(broker) as client:
        await client.create_partitions({topic: NewPartitions(3)})
    same(len((await describe(broker, topic))["partitions"]), 3, "partitions")


@scenario
async def delete_topic(broker: Broker) -> None:
    topic = await new_topic(broker)
    async with admin(broker) as client:
        same((await client.delete_topics([topic])).topic_error_codes, [(topic, 0)], "result")

        async def is_gone() -> bool:
            return topic not in await client.list_topics()

        await until(is_gone, "the deletion of the topic")


@scenario
async def describe_configs(broker: Broker) -> None:
    async with admin(broker) as client:
        node = (await client.describe_cluster())["brokers"][0]["node_id"]
    found = await settings_of(broker, str(node), ConfigResourceType.BROKER)
    same(found["num.partitions"], "1", "num.partitions")
    found = await settings_of(broker, await new_topic(broker))
    same(found["cleanup.policy"], "delete", "cleanup.policy")


@scenario
async def alter_configs(broker: Broker) -> None:
    topic = await new_topic(broker, retention_ms="1000")
    change = ConfigResource(ConfigResourceType.TOPIC, topic, {"cleanup.policy": "compact"})
    async with admin(broker) as client:
        await client.alter_configs([change])
    found = await settings_of(broker, topic)
    same(found["cleanup.policy"], "compact", "cleanup.policy")
    same(found["retention.ms"], "604800000", "retention.ms, which the call resets")


@scenario
async def delete_records(broker: Broker) -> None:
    topic = await new_topic(broker)
    await send(broker, topic)
    partition = TopicPartition(topic, 0)
    async with admin(broker) as client:
        same(await client.delete_records({partition: RecordsToDelete(60)}), {partition: 60})
    async with reading(broker, topic) as reader:
        same(values(await receive(reader, 1)), [60], "first record")


async def committed_group(broker: Broker) -> tuple[str, str]:
    """Return a group without members that has committed offset 10 of a topic, and the topic."""
    topic, group = await new_topic(broker), unique("group")
    await send(broker, topic)
    async with consumer(broker, topic, group=group) as reader:
        await receive(reader, 10)
        await reader.commit()
    return group, topic


@scenario
async def list_groups(broker: Broker) -> None:
    group, _ = await committed_group(broker)
    async with admin(broker) as client:
        found = await client.list_consumer_groups()
    same((group, "consumer") in found, True, "whether it is listed")


@scenario
async def describe_group(broker: Broker) -> None:
    topic, group = await new_topic(broker, 2), unique("group")
    async with admin(broker) as client:
        async with Member(broker, group, topic, client_id="a-client") as member:
            await until_owned(member, each=2, of=2)
            (response,) = await client.describe_consumer_groups([group])
            _code, _group, state, kind, _assignor, members, *_ = response.groups[0]
            same((state, kind), ("Stable", "consumer"), "state")
            same([each[1] for each in members], ["a-client"], "client ids")
        (response,) = await client.describe_consumer_groups([group])
        same((response.groups[0][2], response.groups[0][5]), ("Empty", []), "state and members")


@scenario
async def list_group_offsets(broker: Broker) -> None:
    group, topic = await committed_group(broker)
    async with admin(broker) as client:
        found = await client.list_consumer_group_offsets(group)
    same(found, {TopicPartition(topic, 0): OffsetAndMetadata(10, "")}, "offsets")


@scenario
async def describe_cluster(broker: Broker) -> None:
    async with admin(broker) as client:
        found = await client.describe_cluster()
    same([each["node_id"] for each in found["brokers"]], [found["controller_id"]], "brokers")


@scenario
async def unknown_topic(broker: Broker) -> None:
    async with admin(broker) as client:
        found = await client.delete_topics([unique("unknown")])
    same(name_of(found.topic_error_codes[0][1]), "UnknownTopicOrPartitionError", "error")


@scenario
async def topic_exists(broker: Broker) -> None:
    topic = await new_topic(broker)
    same(await create(broker, topic), "TopicAlreadyExistsError", "error")


@scenario
async def invalid_config(broker: Broker) -> None:
    error = await create(broker, unique("topic"), retention_ms="soon")
    same(error, "InvalidConfigurationError", "error")


@scenario
async def message_too_large(broker: Broker) -> None:
    topic = await new_topic(broker, max_message_bytes="1000")
    async with producer(broker) as sender:
        try:
            await sender.send_and_wait(topic, b"x" * 5000)
        except MessageSizeTooLargeError:
            return
    raise AssertionError("the record was accepted")


@scenario
async def unknown_member(broker: Broker) -> None:
    topic, group = await new_topic(broker), unique("group")
    partition = TopicPartition(topic, 0)
    async with Member(broker, group, topic) as member:
        await until_owned(member, each=1, of=1)
        async with consumer(broker, group=group) as stranger:
            stranger.assign([partition])
            try:
                await stranger.commit({partition: 1})
            except UnknownMemberIdError:
                return
            except aiokafka.errors.CommitFailedError:  # how the client reports the same code
                return
    raise AssertionError("the commit was accepted")


async def begin(sender: AIOKafkaProducer, topic: str, value: int) -> None:
    """Begin a transaction, and store a record in partitions 0 and 1."""
    await sender.begin_transaction()
    for partition in (0, 1):
        await sender.send_and_wait(topic, b"%d" % value, partition=partition)


async def expect(
    broker: Broker, topic: str, expected: list[int], level: str = "read_committed"
) -> None:
    """Check the first values of partitions 0 and 1."""
    async with consumer(broker, isolation_level=level) as reader:
        reader.assign([TopicPartition(topic, each) for each in (0, 1)])
        found = sorted(await receive(reader, 2 * len(expected)), key=lambda each: each.partition)
    same(values(found), expected * 2, f"records with {level}")


@scenario
async def transaction_abort(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with producer(broker, transactional_id=topic) as sender:
        for value in range(3):
            await begin(sender, topic, value)
            await (sender.abort_transaction() if value == 1 else sender.commit_transaction())
    await expect(broker, topic, [0, 2])
    await expect(broker, topic, [0, 1, 2], "read_uncommitted")


@scenario
async def transaction_restart(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with producer(broker, transactional_id=topic) as sender:
        await begin(sender, topic, 0)
        await sender.abort_transaction()
        await begin(sender, topic, 1)
        await asyncio.to_thread(broker.restart)
        await sender.commit_transaction()
    await expect(broker, topic, [1])


@scenario
async def transaction_offsets(broker: Broker) -> None:
    topic, group = await new_topic(broker), unique("group")
    partition = TopicPartition(topic, 0)
    await send(broker, topic)
    async with (
        producer(broker, transactional_id=topic) as sender,
        consumer(broker, topic, group=group) as reader,
    ):
        await receive(reader, 20)
        for offset, end in ((10, sender.commit_transaction), (20, sender.abort_transaction)):
            await sender.begin_transaction()
            await sender.send_offsets_to_transaction({partition: offset}, group)
            await end()
        # aiokafka does not wait for stable offsets; the next transaction waits for the markers.
        async with sender.transaction():
            await send_with(sender, topic, 1)
        same(await reader.committed(partition), 10, "committed offset")


@scenario
async def transaction_fencing(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with producer(broker, transactional_id=topic) as old:
        await begin(old, topic, 0)
        async with producer(broker, transactional_id=topic) as new:
            await begin(new, topic, 1)
            (error,) = await asyncio.gather(old.commit_transaction(), return_exceptions=True)
            same(type(error).__name__, "ProducerFenced", "error")
            await new.commit_transaction()
    await expect(broker, topic, [1])


@scenario
async def transaction_timeout(broker: Broker) -> None:
    topic = await new_topic(broker, 2)
    async with (
        producer(broker, transactional_id=unique("slow"), transaction_timeout_ms=2000) as slow,
        producer(broker, transactional_id=topic) as other,
    ):
        await begin(slow, topic, 0)
        await begin(other, topic, 1)
        await other.commit_transaction()
        await expect(broker, topic, [1])


@scenario.secured
async def secured(login: Login) -> None:
    class Tokens(AbstractTokenProvider):
        async def token(self) -> str:
            return login.token

    settings = login.arguments(Tokens())
    await send(login, login.topic, 3, **settings)
    async with consumer(login, login.topic, group=login.topic, **settings) as reader:
        same(values(await receive(reader, 3)), [0, 1, 2], "records")


scenario.absent("no cooperative assignor", "cooperative-rebalance")
scenario.absent(
    "no such call",
    "alter-group-offsets",
    "delete-group-offsets",
    "delete-group",
    "elect-leaders",
    "describe-log-dirs",
    "transaction-admin",
)
scenario.absent("only the classic protocol", *CONSUMER_PROTOCOL)
scenario.absent("no share consumer", *SHARE_SCENARIOS)
scenario.absent("only version 1 of transactions", "transaction-epochs", "transaction-recovery")

if __name__ == "__main__":
    scenario.main(aiokafka.__version__, asyncio.run)
