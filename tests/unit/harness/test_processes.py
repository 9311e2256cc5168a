"""The ports that the benchmarks select for their processes."""

from __future__ import annotations

from tests.harness.processes import PORTS, free_ports


def test_ports_chosen_together_differ() -> None:
    found = free_ports(100)
    assert len(set(found)) == 100
    assert all(port in PORTS for port in found)
    assert free_ports(0) == []
