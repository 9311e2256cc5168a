"""Kafka and ZooKeeper servers for users' tests: `Cluster`, `BlockingCluster`, faults and fixtures.

The names are imported on first use, because every run of pytest imports this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from .blocking import BlockingCluster
    from .chaos.plan import Injected
    from .cluster import Cluster
    from .faults.exchange import SeenRequest
    from .faults.request_faults import RequestFault
    from .member import Member
    from .observation.remedies import Finding
    from .observation.znodes import ZkSession

__all__ = [
    "BlockingCluster",
    "Cluster",
    "Finding",
    "Injected",
    "Member",
    "RequestFault",
    "SeenRequest",
    "ZkSession",
]
_MODULES: Final = {
    "BlockingCluster": "blocking",
    "Cluster": "cluster",
    "Finding": "observation.remedies",
    "Injected": "chaos.plan",
    "Member": "member",
    "RequestFault": "faults.request_faults",
    "SeenRequest": "faults.exchange",
    "ZkSession": "observation.znodes",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
