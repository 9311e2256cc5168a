"""The interface through which the console injects faults into the servers that run beside it."""

from collections.abc import Sequence
from typing import Final, Literal, NamedTuple, Protocol

Verb = Literal["kill", "pause", "resume", "restart"]
VERBS: Final[tuple[Verb, ...]] = ("kill", "pause", "resume", "restart")
"""Each means the same as the subcommand of `duolog fault`."""


class ControlledServer(NamedTuple):
    """A broker or zkserver, as the program that has started it sees it."""

    name: str
    """A name such as broker-1 or zk-1."""
    address: str
    broker_id: int | None
    is_running: bool
    is_paused: bool
    can_pause: bool = True

    @property
    def verbs(self) -> tuple[Verb, ...]:
        """The orders that the server can take now."""
        if not self.is_running:
            return ("restart",)
        if self.is_paused:
            return ("kill", "resume", "restart")
        return ("kill", "pause", "restart") if self.can_pause else ("kill", "restart")


class ServerControls(Protocol):
    """The servers of the demo, or of a cluster with `--faults`."""

    def servers(self) -> Sequence[ControlledServer]:
        """Return the current state of each server."""

    async def order(self, verb: Verb, name: str) -> None:
        """Apply one of the `verbs` of a server, and return when it is in effect. Raises Error."""
