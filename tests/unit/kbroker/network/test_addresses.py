"""The address that a broker gives to a client for itself."""

from types import SimpleNamespace

import pytest

from kbroker.metadata.listeners import NamedListener
from kbroker.metadata.metadata_image import EMPTY_IMAGE, BrokerInfo
from kbroker.network.addresses import Addresses
from kbroker.network.requests import Address


@pytest.mark.parametrize(
    ("opened", "reached", "expected"),
    [
        ("0.0.0.0", "::1", "127.0.0.1"),
        ("0.0.0.0", "fd00::1", "fd00::1"),
        ("::", "::1", "::1"),
        ("::1", "::1", "::1"),
    ],
)
def test_a_listener_on_the_ipv4_wildcard_keeps_its_loopback_address(opened, reached, expected):
    addresses = Addresses()
    addresses.broker_id = 1
    addresses.add(NamedListener("SSL", opened, 9092), None)
    context = SimpleNamespace(local_address=Address(reached, 9092))
    assert addresses.of(SimpleNamespace(broker_id=1), context) == (expected, 9092)


@pytest.mark.parametrize(
    ("speaks_kafka", "stopping", "expected"),
    [(True, (), 1), (True, (1,), 2), (True, (1, 2), 1), (False, (1,), 1)],
)
def test_kafkas_clients_are_sent_away_from_a_stopping_controller(speaks_kafka, stopping, expected):
    brokers = {x: BrokerInfo(x, "host", x, None, 1, is_stopping=x in stopping) for x in (1, 2)}
    image = EMPTY_IMAGE._replace(brokers=brokers, controller_id=1)
    addresses = Addresses()
    addresses.broker_id = 1
    assert addresses.controller_for(image, SimpleNamespace(speaks_kafka=speaks_kafka)) == expected
