"""A program for each administrative request that makes a broker write to zkserver.

The faults hit the broker that executes it. Each program compares what its `Admin` was told with the
final state: a success has happened, and an error that is marked `definite` has not.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from duolog import AclBinding, Error, NewTopic, QuotaEntity, TopicPartition
from duolog_cluster.sim import SimCluster
from duolog_protocol.broker import cluster_messages
from duolog_protocol.errors import broker_error

from .injection import WRITES, Injector

BROKER_SETTINGS: Final = {
    "default_replication_factor": 2,
    "authorizer_class_name": "AclAuthorizer",
    "super_users": "User:ANONYMOUS",
    "auto_feature_upgrade_enable": False,
    "auto_leader_rebalance_enable": False,
}
_READ_FAULTS: Final = ("before expire",)
_WRITE_FAULTS: Final = (
    "before cut", "after cut", "after expire", "answered expire", "after kill", "after pause",
    "after leader",
)  # fmt: skip
_HANG_SECONDS: Final = 200
_FIRST: Final = TopicPartition("old", 0)


class AdminStage:
    """Three brokers with the topic `old`, whose one partition is on the brokers 1 and 2.

    Broker 3 is the controller, so its failure doesn't change that partition.
    """

    def __init__(self, cluster: SimCluster, injector: Injector, wire_protocol: str) -> None:
        self.cluster = cluster
        self.check = injector.check
        self.admin = cluster.admin(wire_protocol=wire_protocol)
        self._injector = injector
        self._read_paths: set[str] = set()
        self._error: Error | None = None

    async def run(self, program: Callable[[AdminStage], Awaitable[None]]) -> None:
        async with asyncio.timeout(_HANG_SECONDS), self.admin:
            while (controller_id := (await self.settle()).controller_id) != 3:
                await self.cluster.stop(self.cluster.brokers[controller_id - 1])
                await self.settle()
                self.cluster.start(self.cluster.brokers[controller_id - 1])
            await self.admin.create_topics([NewTopic("old", replica_assignments={0: [1, 2]})])
            await program(self)

    async def ask(self, request: Awaitable[object], *, is_for_any_broker: bool = False) -> Any:
        """Make the request that gets the faults, and return the metadata once it has settled."""
        await self.settle()
        for broker in self.cluster.brokers:
            if broker.is_running and (is_for_any_broker or broker.server.control.is_controller):
                self._injector.attach(broker.server.control.link.zk, self._faults_for, broker)
        self._injector.is_armed = True
        try:
            await request
        except Error as error:
            self._error = error
        self._injector.is_armed = False
        self.check(self._injector.fault or not self._error, f"{self._error!r} without a fault")
        return await self.settle()

    def _faults_for(self, api_name: str, path: str) -> Sequence[str]:
        if api_name in WRITES:
            return _WRITE_FAULTS
        is_repeated = path in self._read_paths
        self._read_paths.add(path)
        return () if is_repeated else _READ_FAULTS

    def judge(self, has_happened: bool) -> None:
        """Compare the final state with the answer to `ask`."""
        if self._error is None:
            self.check(has_happened, "success, but nothing has changed")
        elif self._error.definite:
            self.check(
                not has_happened, f"the change was made despite the definite {self._error!r}"
            )

    async def settle(self) -> Any:
        """Wait until the running brokers have the same healthy metadata, and return it."""

        def images() -> list[Any]:
            running = [broker.server for broker in self.cluster.brokers if broker.is_running]
            return [server and server.control and server.control.image for server in running]

        def is_settled() -> bool:
            if not all(images()):
                return False
            first = images()[0]
            states = [x for topic in first.topics.values() for x in topic.partitions.values()]
            is_in_sync = all(sorted(state.replicas) == sorted(state.isr) for state in states)
            is_complete = first.controller_id > 0 and len(first.brokers) == len(images())
            views = [(image.controller_id, image.topics) for image in images()]
            return is_in_sync and is_complete and views.count(views[0]) == len(views)

        await self._injector.until_calm()
        for _ in range(2):  # a new controller may need a moment to continue the change
            await self.cluster.world.sleep(0.5)
            try:
                await self.cluster.until(is_settled, look_s=0.1)
            except Error as error:
                raise AssertionError(f"the metadata has not settled: {images()}") from error
        return images()[0]

    async def ask_any_broker(self, request: Awaitable[object]) -> Any:
        """Like `ask`, for a request that a broker executes without the controller."""
        return await self.ask(request, is_for_any_broker=True)

    async def send(self, api: Any, request: Any) -> None:
        """Send a request for which `Admin` has no method."""
        response = await self.admin._calls.controller(api, request, 30_000)
        if response.error_code:
            raise broker_error(response.error_code)


async def create_topic(stage):
    settings = {"retention.ms": "7777777"}
    image = await stage.ask(stage.admin.create_topics(NewTopic("new", 2, topic_configs=settings)))
    stage.judge("new" in image.topics)
    if topic := image.topics.get("new"):
        stage.check(topic.configs == settings and len(topic.partitions) == 2, f"only {topic}")


async def delete_topic(stage):
    def has_log():
        names = [name for x in stage.cluster.brokers for name in x.machine.disk.list("/data")]
        return any(name.startswith("old-0") for name in names)

    async with stage.cluster.producer(acks="all") as producer:
        await producer.send_and_wait("old", b"record")
    stage.check(has_log(), "the topic has no log")
    image = await stage.ask(stage.admin.delete_topics(["old"]))
    stage.judge("old" not in image.topics)
    await stage.cluster.until(lambda: has_log() == ("old" in image.topics), look_s=1)


async def create_partitions(stage):
    image = await stage.ask(stage.admin.create_partitions({"old": 3}))
    stage.judge(len(image.topics["old"].partitions) == 3)


async def reassign(stage):
    image = await stage.ask(stage.admin.alter_partition_reassignments({_FIRST: [3, 2]}))
    stage.judge(image.partition(*_FIRST).replicas != (1, 2))


async def elect_leader(stage):
    await stage.admin.alter_partition_reassignments({_FIRST: [2, 1]})
    image = await stage.ask(stage.admin.elect_leaders([_FIRST]))
    stage.judge(image.partition(*_FIRST).leader_id == 2)


async def topic_settings(stage):
    image = await stage.ask_any_broker(
        stage.admin.alter_configs({"old": {"retention.ms": "7777777"}})
    )
    stage.judge("retention.ms" in image.topics["old"].configs)


async def group_settings(stage):
    change = {"group": {"share.auto.offset.reset": "earliest"}}
    image = await stage.ask_any_broker(stage.admin.alter_group_configs(change))
    stage.judge("group" in image.group_configs)


async def broker_settings(stage):
    await stage.ask_any_broker(
        stage.admin.alter_broker_configs({None: {"message.max.bytes": "555555"}})
    )
    for settings in (await stage.admin.describe_broker_configs([1, 2, 3])).values():
        stage.judge(settings["message.max.bytes"].value == "555555")


async def acls(stage, *, is_deletion):
    binding = AclBinding("User:alice", "READ", "TOPIC", "old")
    if is_deletion:
        await stage.admin.create_acls(binding)
    await stage.ask_any_broker(
        (stage.admin.delete_acls if is_deletion else stage.admin.create_acls)(binding)
    )
    for broker_id in (1, 2, 3):
        stage.judge(bool(await stage.admin.describe_acls(broker_id=broker_id)) != is_deletion)


async def set_password(stage):
    await stage.ask_any_broker(stage.admin.set_password("alice", "secret"))
    stage.judge("alice" in await stage.admin.describe_users())


async def delete_user(stage):
    await stage.admin.set_password("alice", "secret")
    await stage.ask_any_broker(stage.admin.delete_user("alice"))
    stage.judge(len((await stage.admin.describe_users()).get("alice", ())) < 2)


async def quotas(stage):
    await stage.ask_any_broker(
        stage.admin.alter_client_quotas(QuotaEntity("a"), {"producer_byte_rate": 1e6})
    )
    stage.judge(bool(await stage.admin.describe_client_quotas()))


async def update_features(stage):
    update = cluster_messages.FeatureUpdate("share.version", 1, False, 1)
    request = cluster_messages.UpdateFeaturesRequest(30_000, (update,), False)
    stage.check(not (await stage.settle()).features.share_version, "the level is raised already")
    image = await stage.ask(stage.send(cluster_messages.UPDATE_FEATURES, request))
    stage.judge(image.features.share_version == 1)


async def unregister_broker(stage):
    await stage.admin.delete_topics(["old"])
    await stage.cluster.stop(stage.cluster.brokers[1])
    request = cluster_messages.UnregisterBrokerRequest(2)
    await stage.ask(stage.send(cluster_messages.UNREGISTER_BROKER, request))
    members = await stage.cluster.brokers[0].server.control.members()
    stage.judge(2 not in members.racks)


PROGRAMS = {
    "create_topic": create_topic,
    "delete_topic": delete_topic,
    "create_partitions": create_partitions,
    "reassign": reassign,
    "elect_leader": elect_leader,
    "topic_settings": topic_settings,
    "group_settings": group_settings,
    "broker_settings": broker_settings,
    "create_acls": partial(acls, is_deletion=False),
    "delete_acls": partial(acls, is_deletion=True),
    "set_password": set_password,
    "delete_user": delete_user,
    "quotas": quotas,
    "update_features": update_features,
    "unregister_broker": unregister_broker,
}
