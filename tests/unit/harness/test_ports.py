"""The ports that the harness selects for servers."""

from __future__ import annotations

from tests.harness.ports import PORTS, free_ports, free_prefixes


def test_ports_chosen_together_differ() -> None:
    found = free_ports(100)
    assert len(set(found)) == 100
    assert all(port in PORTS for port in found)
    assert free_ports(0) == []


def test_a_prefix_with_a_digit_is_a_port() -> None:
    found = free_prefixes(20)
    assert len(set(found)) == 20
    assert all(int(f"{prefix}{digit}") in PORTS for prefix in found for digit in range(5))
