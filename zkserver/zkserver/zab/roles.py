"""Definitions that the roles of an ensemble member (looking, leader, follower) share."""

from typing import Any, Final

from duolog_protocol.errors import RemoteProtocolError

MAX_PENDING_LINKS_PER_SERVER: Final = 4
"""Maximum number of links, per other server, that wait for the end of an election or have not sent
a first message."""

MAX_NON_MEMBERS: Final = 8
"""Maximum number of learners that are not members: servers about to join or just removed."""


class RoleFailed(Exception):
    """A role cannot continue, so the server must look for a leader again."""


class LeaderUnfit(RoleFailed):
    """The leader's own network seems to be at fault, so another server should lead."""


def expect(condition: bool, what: str, *values: Any) -> None:
    """Raise RemoteProtocolError with `what` and `values` if a check on a peer's message fails."""
    if not condition:
        details = ", ".join(
            f"{value:#x}" if type(value) is int else repr(value) for value in values
        )
        raise RemoteProtocolError(f"{what}: {details}")
