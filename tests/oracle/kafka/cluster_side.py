"""Run a program on a cluster of three brokers, some of which are stopped.

Broker 1 always runs, and gets each request that needs no coordinator. It leads the partitions to
which random programs write.
"""

import asyncio
from functools import partial
from typing import Any

from tests.harness.servers import ServerGroup

from .servers import BROKER_ID
from .side import Side, repeat, wait_for
from .steps import START, STOP, Step
from .wire import Link

OFFSETS, TRANSACTIONS = "__consumer_offsets", "__transaction_state"
GROUP_APIS = {
    "JoinGroup",
    "SyncGroup",
    "Heartbeat",
    "LeaveGroup",
    "DescribeGroups",
    "ListGroups",
    "DeleteGroups",
    "OffsetCommit",
    "OffsetFetch",
    "OffsetDelete",
    "TxnOffsetCommit",
    "ConsumerGroupHeartbeat",
    "ConsumerGroupDescribe",
}
TRANSACTION_APIS = {
    "InitProducerId",
    "AddPartitionsToTxn",
    "AddOffsetsToTxn",
    "EndTxn",
    "DescribeTransactions",
    "ListTransactions",
}
INTERNAL_TOPICS = dict.fromkeys(GROUP_APIS, OFFSETS) | dict.fromkeys(TRANSACTION_APIS, TRANSACTIONS)
"""The topic whose leader serves an API. Each has one partition."""
SETTLE_SECONDS = 80
STOP_SECONDS = 300


class ClusterSide(Side):
    """Three brokers on which programs run concurrently, unless they stop or start brokers."""

    def __init__(self, brokers: ServerGroup, *, is_kafka: bool) -> None:
        super().__init__(brokers.server(BROKER_ID).port, is_kafka=is_kafka, is_secure=False)
        self.ports = {broker.server_id: broker.port for broker in brokers.servers}
        self._brokers = brokers
        self._leaders: dict[str, int] = {}
        """Of the internal topics."""

    async def prepare(self) -> None:
        """Wait for all brokers. The first program creates the internal topics."""
        self._link = await self.connect()
        await self._on_brokers_changed()
        await self._create_own_topic()

    def close(self) -> None:
        super().close()
        for link in self._lagging_links:
            link.close()

    def broker_for(self, api: str) -> int:
        return self._leaders.get(INTERNAL_TOPICS.get(api), BROKER_ID)

    async def operate(self, step: Step) -> None:
        broker = self._brokers.server(step.broker_id)
        actions = {START: broker.run, STOP: partial(broker.terminate, STOP_SECONDS)}
        await asyncio.to_thread(actions[step.api])
        await self._on_brokers_changed()
        await self.replicate("")

    async def _on_brokers_changed(self) -> None:
        running = self._brokers.running_ids
        for link in self._lagging_links:
            link.close()
        self._lagging_links = [await self.connect(broker_id=each) for each in running]
        # kbroker lists a stopped broker a little longer, beside the topics with its replicas.
        own = {"topics": [{"name": self._name}], "allow_auto_topic_creation": False}
        for link in self._lagging_links:
            await wait_for(
                partial(link.ask, "Metadata", 4, **own),
                lambda response: {each.node_id for each in response.brokers} == running,
                SETTLE_SECONDS,
            )

    async def commit(self, link: Link) -> Any:
        """Omit the commit where too few brokers run for it."""
        return await super().commit(link) if len(self._brokers.running_ids) > 1 else None

    async def replicate(self, prefix: str) -> None:
        await self.apply_metadata()
        await repeat(partial(self._is_replicated, prefix), bool, SETTLE_SECONDS)
        await self.apply_metadata()

    async def _is_replicated(self, prefix: str) -> bool:
        running = self._brokers.running_ids
        wanted = (prefix, OFFSETS, TRANSACTIONS)
        for topic in (await self._link.ask("Metadata", 1, topics=None)).topics:
            for each in topic.partitions if topic.name.startswith(wanted) else ():
                if topic.is_internal:
                    self._leaders[topic.name] = each.leader_id
                if each.leader_id >= 0 and set(each.isr_nodes) != running & set(each.replica_nodes):
                    return False
        for topic in (await self._link.ask("ListPartitionReassignments", 0, topics=None)).topics:
            for each in topic.partitions if topic.name.startswith(wanted) else ():
                if set(each.replicas) - set(each.removing_replicas) <= running:
                    return False
        return True
