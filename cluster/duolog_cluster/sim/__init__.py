"""Simulated clusters in virtual time, driven by one seed; see docs/test/simulation.md."""

from .cluster import SimCluster, SimMember
from .loop import NothingHappensError, NotSimulatedError
from .network import NetworkFaults
from .process import SimMachine
from .world import SimWorld

__all__ = [
    "NetworkFaults",
    "NotSimulatedError",
    "NothingHappensError",
    "SimCluster",
    "SimMachine",
    "SimMember",
    "SimWorld",
]
