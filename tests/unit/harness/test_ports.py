"""The ports that the harness selects for servers."""

import socket

import pytest

from duolog_cluster.ports import PORTS, claim
from tests.harness.ports import accepts, free_ports, free_prefixes


def test_ports_chosen_together_differ() -> None:
    found = free_ports(100)
    assert len(set(found)) == 100
    assert all(port in range(*PORTS) for port in found)
    assert free_ports(0) == []


def test_a_prefix_with_a_digit_is_a_port() -> None:
    found = free_prefixes(20)
    assert len(set(found)) == 20
    assert all(int(f"{prefix}{digit}") in range(*PORTS) for prefix in found for digit in range(5))


@pytest.mark.linux("its rules for ports in TIME_WAIT")
def test_a_chosen_port_is_kept_for_its_server() -> None:
    (port,) = free_ports(1)
    assert not claim(port) and not accepts(port)
    with socket.create_server(("127.0.0.1", port)):
        assert accepts(port)
    assert not claim(port)  # the server can restart
