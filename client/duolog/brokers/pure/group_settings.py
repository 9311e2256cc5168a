"""The settings of a group member, which a consumer checks before it loads the group protocols."""

from typing import NamedTuple


class GroupSettings(NamedTuple):
    """The consumer's settings for its group, with Kafka's names."""

    group_id: str
    """Empty if the consumer has no group."""
    group_instance_id: str | None
    assignors: tuple[str, ...]
    """The preferred one first."""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    heartbeat_interval_ms: int
    max_poll_interval_ms: int
    protocol: str = "classic"
    remote_assignor: str | None = None
    handler_wait_ms: int = 0
    """Maximum time for which a rebalance waits for the running handlers of `run`."""

    @property
    def announced_timeout_ms(self) -> int:
        """The rebalance timeout for the coordinator, with time for a commit after the handlers."""
        needed_ms = min(self.handler_wait_ms + self.rebalance_timeout_ms // 2, 2**31 - 1)
        return max(self.rebalance_timeout_ms, needed_ms)
