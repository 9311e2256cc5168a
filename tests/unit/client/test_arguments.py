"""Arguments that are collections: one value counts as a list of one, anything else is refused."""

import inspect
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

import duolog
from duolog import (
    Admin,
    Consumer,
    NewTopic,
    Producer,
    SetPartitioner,
    TopicPartition,
    ZkClient,
    delivery_errors,
    errors,
    make_acl,
)
from duolog.zk.pure.session import parse_hosts
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol import errors as protocol_errors

J = TopicPartition("j", 0)
J2 = TopicPartition("j2", 0)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(broker_settings={"auto_create_topics_enable": False}) as found:
        yield found


async def test_one_topic_name_is_not_read_as_its_letters(cluster: Cluster) -> None:
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        await admin.create_topics(["j", NewTopic("2")])
        await admin.create_topics("j2")
        await admin.create_topics(NewTopic("other"))
        assert [each.name for each in await admin.describe_topics("j2")] == ["j2"]
        assert [*await admin.describe_configs("j2")] == ["j2"]
        assert await admin.elect_leaders(J2) == set()
        await admin.delete_topics("j2")
        assert await admin.list_topics() == ["2", "j", "other"]
        await admin.delete_topics({"j", "2"})
        assert await admin.list_topics() == ["other"]


async def test_one_group_id_is_not_read_as_its_letters(cluster: Cluster) -> None:
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        await admin.create_topics("j")
        for group in ("g", "g2"):
            await admin.alter_consumer_group_offsets(group, {J: 0})
        assert [each.group_id for each in await admin.describe_consumer_groups("g2")] == ["g2"]
        assert [*await admin.list_consumer_group_offsets("g2", J)] == [J]
        assert len(await admin.list_consumer_groups(states="Empty")) == 2
        await admin.delete_consumer_group_offsets("g2", J)
        await admin.alter_consumer_group_offsets("g2", {J: 0})
        await admin.delete_consumer_groups("g2")
        assert [each.group_id for each in await admin.list_consumer_groups()] == ["g"]


async def test_a_consumer_takes_one_topic_or_a_list(cluster: Cluster) -> None:
    servers = cluster.bootstrap_servers
    async with Admin(bootstrap_servers=servers) as admin:
        await admin.create_topics(["j", "j2"])
    async with Consumer(["j", "j2"], bootstrap_servers=servers) as consumer:
        assert consumer.assignment() == {J, J2}
        consumer.subscribe("j2")
        assert consumer.subscription() == {"j2"}
        consumer.unsubscribe()
        consumer.assign(J2)
        assert consumer.assignment() == {J2}
        assert await consumer.end_offsets(J2) == {J2: 0} == await consumer.beginning_offsets([J2])
        consumer.pause([J2])
        assert consumer.paused() == {J2}
        consumer.resume(J2)
        await consumer.seek_to_end([J2])
        await consumer.seek_to_beginning([J2])


@pytest.mark.parametrize(
    "given",
    [{"a": b"1", "b": "é", "c": None}, [("a", b"1"), ("b", "é"), ("c", None)]],
)
async def test_headers_are_a_dict_or_pairs_with_text_or_bytes(cluster: Cluster, given: Any) -> None:
    servers = cluster.bootstrap_servers
    async with Admin(bootstrap_servers=servers) as admin:
        await admin.create_topics("j")
    async with Producer(bootstrap_servers=servers) as producer:
        await producer.send_and_wait("j", b"v", headers=given)
    async with Consumer("j", bootstrap_servers=servers, auto_offset_reset="earliest") as consumer:
        record = await consumer.getone()
    assert record.headers == (("a", b"1"), ("b", "é".encode()), ("c", None))


async def test_wrong_types_are_named(cluster: Cluster) -> None:
    servers = cluster.bootstrap_servers
    wrong: Any = b"t"
    with pytest.raises(TypeError, match=r"topics must be str, .*got bytes b't'"):
        Consumer(wrong)
    with pytest.raises(TypeError, match="got a list with int 1"):
        Consumer(["t", 1])  # type: ignore[list-item]
    async with Producer(bootstrap_servers=servers) as producer:
        for call in (lambda: producer.send(wrong, b"v"), lambda: producer.partitions_for(wrong)):
            with pytest.raises(TypeError, match="topic must be str, got bytes b't'"):
                await call()
        headers: Any
        for headers, problem in (
            ({"a": 1}, "value of header 'a' must be bytes, str or None, got int 1"),
            ("a", "a dict or a list of .* got str 'a'"),
            ([("a",)], "a dict or a list of .* got tuple"),
        ):
            with pytest.raises(TypeError, match=problem):
                await producer.send("t", b"v", headers=headers)
    async with Admin(bootstrap_servers=servers) as admin:
        refused: list[Callable[[], Any]] = [
            lambda: admin.delete_topics(wrong),
            lambda: admin.create_topics(wrong),
            lambda: admin.describe_topics(None),  # type: ignore[arg-type]
            lambda: admin.delete_consumer_groups(wrong),
            lambda: admin.describe_log_dirs("1001"),  # type: ignore[arg-type]
            lambda: admin.elect_leaders("t"),  # type: ignore[arg-type]
        ]
        for call in refused:
            with pytest.raises(TypeError, match="must be"):
                await call()


async def test_a_wrong_argument_does_not_end_the_producer(cluster: Cluster) -> None:
    servers = cluster.bootstrap_servers
    async with Admin(bootstrap_servers=servers) as admin:
        await admin.create_topics(NewTopic("j", topic_configs={"retention.ms": -1}))
    async with Producer(bootstrap_servers=servers) as producer:
        wrong: Any
        for _ in range(2):  # the second time, the topic is known
            for wrong, problem in (
                ({"timestamp_ms": "1"}, "timestamp_ms must be ms since 1970.*, got str '1'"),
                ({"partition": "0"}, "partition must be int or None, got str '0'"),
            ):
                with pytest.raises(TypeError, match=problem):
                    await producer.send("j", b"v", **wrong)
            future = await producer.send("j", b"v", timestamp_ms=1_700_000_000_000.9)
            await producer.flush()
            assert (await future).timestamp == 1_700_000_000_000


async def test_a_topic_is_no_partition(cluster: Cluster) -> None:
    wrong: Any = "orders"
    async with Consumer(bootstrap_servers=cluster.bootstrap_servers, group_id="g") as consumer:
        for call in consumer.committed(wrong), consumer.commit({wrong: 1}):
            with pytest.raises(TypeError, match=r"\(topic, number\), got str 'orders'"):
                await call


async def test_a_list_is_no_mapping(cluster: Cluster) -> None:
    wrong: Any = [J]
    async with Admin(bootstrap_servers=cluster.bootstrap_servers) as admin:
        calls: list[Callable[[], Any]] = [
            lambda: admin.alter_configs(wrong),
            lambda: admin.create_partitions(wrong),
            lambda: admin.list_offsets(wrong),
            lambda: admin.delete_records(wrong),
            lambda: admin.alter_consumer_group_offsets("g", wrong),
        ]
        for call in calls:
            with pytest.raises(TypeError, match="must be a dict, got list"):
                await call()


async def test_the_zookeeper_client_takes_one_value_or_a_list(cluster: Cluster) -> None:
    entry = make_acl("world", "anyone", all=True)
    async with ZkClient([cluster.zookeeper], auth_data=("digest", "user:secret")) as zk:
        assert [each.scheme for each in await zk.whoami()] == ["ip", "digest"]
        await zk.create("/a", acl=entry)
        await zk.set_acls("/a", entry)
        assert (await zk.get_acls("/a"))[0] == (entry,)
        assert SetPartitioner(zk, "/p", "q1")._items == ["q1"]
    wrong: Any = 5
    with pytest.raises(duolog.ConfigError, match="a text or a list of texts"):
        ZkClient(wrong)
    with pytest.raises(duolog.ConfigError, match="bootstrap_servers must be str"):
        Producer(bootstrap_servers=wrong)


def test_hosts_can_be_a_list_with_a_chroot() -> None:
    expected = parse_hosts("a:1,b:2/c")
    assert parse_hosts(["a:1", "b:2/c"]) == parse_hosts(["a:1", "b:2", "/c"]) == expected


def test_every_exception_of_the_client_is_importable_from_the_package() -> None:
    found = {
        name: each
        for module in (protocol_errors, errors, delivery_errors)
        for name, each in vars(module).items()
        if inspect.isclass(each) and issubclass(each, duolog.Error)
    }
    only_servers = (protocol_errors.StorageError, protocol_errors.PeerRefusedError)
    missing = [
        name
        for name, each in found.items()
        if not issubclass(each, only_servers) and getattr(duolog, name, None) is not each
    ]
    assert len(found) > 100 and missing == []
    assert {"NoNodeError", "CommitFailedError", "BufferFullError"} <= {*duolog.__all__}


def test_an_address_may_name_a_listener_but_not_another_protocol() -> None:
    assert Producer(bootstrap_servers="PLAINTEXT_HOST://a:1")._parts.core.addresses == [("a", 1)]
    with pytest.raises(duolog.ConfigError, match="security_protocol"):
        Producer(bootstrap_servers="SSL://a:1")


def test_a_timeout_as_text_is_named() -> None:
    with pytest.raises(duolog.ConfigError, match="request_timeout_ms"):
        Producer(request_timeout_ms="5000")


def test_completion_finds_the_names_that_are_loaded_later() -> None:
    assert set(dir(duolog)) >= set(duolog.__all__)


@pytest.mark.parametrize("hosts", ["a:1/app,b:2/app", "a/app,b/app", ["a/app", "b/app"]])
def test_a_chroot_after_each_host_is_refused(hosts) -> None:
    assert duolog.ZkClient("a:1,b:2/app,v2").chroot == "/app,v2"
    with pytest.raises(duolog.ConfigError, match="the chroot only once"):
        duolog.ZkClient(hosts)
