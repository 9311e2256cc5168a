"""The addresses of the other servers of an ensemble.

A server can have two addresses: the one in the list of members, and the one that it reports when it
connects. The list of members may be old, from before the server joined or moved. So after a failed
connection attempt the other address is used. Source: ZooKeeper's `QuorumCnxManager`, whose first
message contains the sender's addresses.
"""

from collections.abc import Mapping

Address = tuple[str, int]
"""(host, port)"""


class PeerAddresses:
    """The addresses of all servers, at most two per server."""

    def __init__(self, members: Mapping[int, Address]) -> None:
        self._members = dict(members)
        self._reported: dict[int, Address] = {}
        self._prefers_reported: set[int] = set()
        """Servers to connect to at their reported address, because the other one has failed."""

    def __contains__(self, server_id: int) -> bool:
        """Return whether the server is or was in the list of members."""
        return server_id in self._members

    def of(self, server_id: int) -> Address | None:
        """Return the address for the next connection attempt, or None if it is unknown."""
        member = self._members.get(server_id)
        reported = self._reported.get(server_id)
        if server_id in self._prefers_reported:
            return reported or member
        return member or reported

    def set_members(self, members: Mapping[int, Address]) -> set[int]:
        """Update the addresses of the members and keep those of other servers. Returns the servers
        whose address has changed."""
        changed = {each for each, address in members.items() if self._members.get(each) != address}
        self._members |= members
        self._prefers_reported -= changed
        return changed

    def add_reported(self, server_id: int, address: Address) -> None:
        """Store the address that a server has reported."""
        self._reported[server_id] = address

    def failed(self, server_id: int, address: Address) -> None:
        """A connection attempt has failed. The next one uses the other address, if there is one."""
        if self.of(server_id) == address and server_id in self._reported:
            self._prefers_reported ^= {server_id}
