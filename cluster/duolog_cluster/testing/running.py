"""The list of the test clusters that run in this process. The pytest plugin finds them here.

A cluster registers itself when it has started, and the pytest plugin is notified. This module
imports no server code.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

ISOLATION_HINT: Final = (
    "The servers run in the test's process. If its mocks or patches disturb them, pass "
    "isolated=True to the mark duolog or to the cluster."
)


class RunningCluster(NamedTuple):
    """A `Cluster` or a `BlockingCluster` between its start and its stop."""

    owner: object
    call: Callable[..., Any]
    """Calls a method of `Cluster` by its name, from any thread."""
    is_blocking: bool
    """Whether `call` also waits for coroutines. Otherwise, their loop may not be running."""
    is_isolated: bool


class Listener(Protocol):
    """The methods run on the thread that starts or stops the cluster."""

    def on_start(self, cluster: RunningCluster) -> None:
        """Take note of a cluster that serves now."""

    def on_stop(self, cluster: RunningCluster) -> None:
        """Take note of a cluster that still serves, and stops next."""


clusters: Final[dict[object, RunningCluster]] = {}
listeners: Final[list[Listener]] = []
"""Only the last one is called: pytester nests runs of pytest."""


def register(
    owner: object, call: Callable[..., Any], *, is_blocking: bool, is_isolated: bool = False
) -> None:
    """Add a cluster that has started."""
    cluster = clusters[owner] = RunningCluster(owner, call, is_blocking, is_isolated)
    for each in listeners[-1:]:
        each.on_start(cluster)


def unregister(owner: object) -> None:
    """Remove a cluster before it stops. Idempotent."""
    if (cluster := clusters.pop(owner, None)) is not None:
        for each in listeners[-1:]:
            each.on_stop(cluster)
