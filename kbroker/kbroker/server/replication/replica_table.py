"""The open replicas of this broker, with the metadata and the registration that they follow.

`replica_roles` changes the table; the other modules only read it.
"""

from __future__ import annotations

from ...controller.metadata_image import EMPTY_IMAGE
from ...partitions.throttle import Throttle
from .replica import Replica


class ReplicaTable:
    """The state that all parts of replication share."""

    def __init__(self) -> None:
        self.replicas: dict[tuple[str, int], Replica] = {}
        self.image = EMPTY_IMAGE
        """The newest image; it may not be applied completely yet."""
        self.broker_id = -1
        self.broker_epoch = -1
        self.fenced: str | None = "the broker has not registered yet"
        """Reason to refuse produce requests; None while the broker is registered or detached."""
        self.is_detached = False
        """The broker has no session with zkserver, and keeps the roles that it had."""
        self.leader_throttle = Throttle()
        self.follower_throttle = Throttle()
