"""Brokers with several listeners."""

import pytest

from duolog import Admin
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.errors import ConfigError
from kbroker.settings.broker_config import BrokerConfig


async def test_a_client_gets_the_addresses_of_its_own_listener():
    settings = {
        "listeners": "IN://127.0.0.1:0, out://127.0.0.1:0",
        "advertised_listeners": "OUT://localhost:0",
    }
    async with Cluster(brokers=2, broker_settings=settings) as cluster:
        registered = cluster.brokers[1].server.control.image.brokers.values()
        assert [each.port for each in registered] == [each.port for each in cluster.brokers]
        for index, host in enumerate(["127.0.0.1", "localhost"]):
            ports = [each.listeners[index].port for each in registered]
            async with Admin(bootstrap_servers=f"127.0.0.1:{ports[1]}") as admin:
                found = (await admin.describe_cluster()).brokers
            assert [(each.host, each.port) for each in found] == [(host, port) for port in ports]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"listeners": "localhost:9092"}, "NAME://HOST:PORT"),
        ({"listeners": "A://:9092"}, "--insecure"),
        ({"listeners": "SSL://localhost:9092"}, "ssl_keystore_location"),
        ({"listeners": "A://localhost:1,a://localhost:2"}, "A is listed twice"),
        ({"listeners": "A://localhost:1,B://[::1]:1"}, "different ports"),
        ({"advertised_listeners": "B://localhost:1"}, "name of a listener: PLAINTEXT"),
        ({"advertised_listeners": "PLAINTEXT://0.0.0.0:1"}, "clients can connect"),
        ({"inter_broker_listener_name": "B"}, "name of a listener"),
    ],
)
def test_invalid_listeners_are_refused(settings, problem):
    with pytest.raises(ConfigError, match=problem):
        BrokerConfig(data="/data", **settings)
