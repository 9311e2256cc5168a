"""The cluster of the tests that also run on Apache Kafka."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any, ClassVar

import pytest

from duolog import Admin, NewTopic, read_client_config
from duolog_cluster.cli.servers import registry
from duolog_cluster.testing.blocking import BlockingCluster
from duolog_cluster.testing.servers.server_thread import ServerThread

KAFKA_VARIABLE = "DUOLOG_TEST_KAFKA"
"""Names a client's properties file for a running cluster, whose topics tests may delete."""
LACKS_VARIABLE = "DUOLOG_TEST_KAFKA_LACKS"
"""Names the features that this cluster lacks, separated by commas."""
GIVEN = os.environ.get(KAFKA_VARIABLE)
OWN_SETTINGS = {
    "group_initial_rebalance_delay_ms": 0,
    "group_min_session_timeout_ms": 1000,
    "group_consumer_heartbeat_interval_ms": 500,
    "group_consumer_min_heartbeat_interval_ms": 500,
    "offsets_topic_num_partitions": 3,
    "transaction_state_log_num_partitions": 3,
}


@contextlib.contextmanager
def kafka_arguments() -> Iterator[dict[str, Any]]:
    """Yield the arguments of a client that speaks Kafka's protocol."""
    if GIVEN:
        yield read_client_config(GIVEN)
        return
    with BlockingCluster(brokers=3, broker_settings=OWN_SETTINGS) as cluster:
        yield {"bootstrap_servers": cluster.bootstrap_servers, "wire_protocol": "kafka"}


class GivenCluster:
    """The part of `BlockingCluster` that the console's tests use, for the running cluster."""

    zookeeper = ""
    environment: ClassVar[dict[str, str]] = {}

    def __init__(self, stack: contextlib.ExitStack, topics: dict[str, int]) -> None:
        self.bootstrap_servers = read_client_config(GIVEN)["bootstrap_servers"]
        thread = stack.enter_context(contextlib.closing(ServerThread("registry")))
        thread.call(self._replace_all(topics))
        servers = contextlib.AsyncExitStack()
        stack.callback(lambda: thread.call(servers.aclose()))
        options = registry.options_of(["-b", self.bootstrap_servers, "--port=0"])
        server = registry.server_of(options)
        self.schema_registry_url = thread.call(servers.enter_async_context(server))

    async def _replace_all(self, topics: dict[str, int]) -> None:
        async with Admin(bootstrap_servers=self.bootstrap_servers) as admin:
            await admin.delete_topics([x for x in await admin.list_topics() if x[:2] != "__"])
            await admin.create_topics([NewTopic(*each) for each in topics.items()])

    def confluent_settings(self) -> dict[str, str]:
        return {"bootstrap.servers": self.bootstrap_servers}


@contextlib.contextmanager
def cluster_with(topics: dict[str, int]) -> Iterator[Any]:
    """Yield a new cluster, or the running one after deleting all its topics."""
    with contextlib.ExitStack() as stack:
        own = None if GIVEN else stack.enter_context(BlockingCluster(topics=topics))
        yield own or GivenCluster(stack, topics)


def lacks(feature: str) -> bool:
    return feature in os.environ.get(LACKS_VARIABLE, "" if GIVEN else "SASL_SSL").split(",")


def needs(feature: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(lacks(feature), reason=f"the cluster lacks {feature}")
