"""Declares the methods of a test cluster that chaos mode calls to inject faults.

The class `Cluster` implements this interface.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from kbroker.metadata.metadata_image import MetadataImage

from ..faults.zk_interceptor import ZkCaller
from ..member import Member


class ChaosTarget(Protocol):
    """The cluster into which faults are injected. `Cluster` describes the methods."""

    brokers: list[Member]
    zk_servers: list[Member]

    def _own_settings(self) -> dict[str, Any]: ...
    def _zk_callers(self) -> Sequence[ZkCaller]: ...
    def images(self) -> list[MetadataImage]: ...
    async def restart(self, member: Member) -> None: ...
    async def move_leader(self, topic: str, partition: int, *, timeout: float) -> Member: ...
    async def wait_isr(self, topic: str, *, timeout: float) -> None: ...
    async def evict(self, group: str, member: str) -> str: ...
    async def expire_session(self, client_id: int) -> None: ...
    async def move_zk_leader(self) -> Member: ...
