"""`ZkClient`, with its session, transactions and watches."""

from .client import (
    DEFAULT_HOSTS,
    MultiRead,
    SessionState,
    Transaction,
    WatchedEvent,
    WatchStream,
    ZkClient,
)

__all__ = [
    "DEFAULT_HOSTS",
    "MultiRead",
    "SessionState",
    "Transaction",
    "WatchStream",
    "WatchedEvent",
    "ZkClient",
]
