"""Parses and formats the members of an ensemble, for the settings and `/zookeeper/config`.

Each member is written in this form, in which brackets enclose optional parts:

    ID=HOST:PEER_PORT[:ELECTION_PORT][:participant|:observer][;[CLIENT_HOST:]CLIENT_PORT]

This is ZooKeeper's `server.ID=...`. Servers connect only to `PEER_PORT`. Existing programs parse
`/zookeeper/config` and refuse a line whose two ports are missing or equal, so the lines that this
module writes there always have an election port. An IPv6 address must be in brackets. Source:
ZooKeeper `QuorumPeer.QuorumServer`.
"""

import re
from collections.abc import Iterable
from typing import Final

from duolog_protocol.addresses import join_address, split_address
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import MAX_HOST_BYTES, PORT_LAST, SERVER_ID_LAST

MAX_MEMBERS: Final = 32
_ANY_HOST: Final = ("", "0.0.0.0", "::")
"""Client hosts that mean all addresses of the server."""
_LOOPBACK: Final = re.compile(r"localhost|127\.[\d.]+|::1")
_HOST: Final = r"\[[0-9A-Fa-f:.%]+\]|[^\s:;,\[\]=]+"
_MEMBER: Final = re.compile(
    rf"(?:server\.)?(?P<id>\d{{1,9}})=(?P<host>{_HOST}):(?P<port>\d{{1,5}})(?::(?P<election>\d{{1,5}}))?"
    rf"(?::(?P<role>participant|observer))?(?:;(?:(?P<client_host>{_HOST}):)?(?P<client>\d{{1,5}}))?"
)


class Member(NamedTuple):
    """One server of an ensemble."""

    server_id: int
    host: str
    peer_port: int
    is_voter: bool = True
    client_host: str = ""
    """Host for client connections; empty if it is `host`."""
    client_port: int = 0
    """0 if unknown."""
    election_port: int = 0
    """Only shown in `/zookeeper/config`, because elections use the peer port. 0 means the default,
    such as 3888 for 2888."""

    @property
    def client_address(self) -> tuple[str, int]:
        """(host, port) for client connections. The port is 0 if unknown."""
        host = self.host if self.client_host in _ANY_HOST else self.client_host
        return host, self.client_port

    def shown_addresses(self) -> tuple[str, str, str]:
        """Return `HOST:PORT` for peers, elections and clients. The last is empty if unknown."""
        election_port = self.election_port or _derived_port(self.peer_port, self.client_port)
        client_host = self.client_host or self.host
        client = join_address(client_host, self.client_port) if self.client_port else ""
        return (
            join_address(self.host, self.peer_port),
            join_address(self.host, election_port),
            client,
        )

    def __str__(self) -> str:
        """Return the line for `/zookeeper/config`."""
        peer, election, client = self.shown_addresses()
        role = "participant" if self.is_voter else "observer"
        text = f"server.{self.server_id}={peer}:{split_address(election).port}:{role}"
        return f"{text};{client}" if client else text


def own_id(zookeeper_id: int) -> int:
    """Map a ZooKeeper server id to ours: 0 becomes 255, because 0 here means no server."""
    return zookeeper_id or SERVER_ID_LAST


def parse_member(text: str) -> Member:
    """Parse an ensemble member in ZooKeeper's `server.ID=...` syntax. Raises ValueError.

    A missing port becomes 0, and an IPv6 address loses its brackets.
    """
    fields = _MEMBER.fullmatch(text.strip())
    if fields is None:
        raise ValueError(
            f"{text!r} must be "
            "ID=HOST:PEER_PORT[:ELECTION_PORT][:participant|:observer][;[HOST:]CLIENT_PORT]"
        )

    server_id = int(fields["id"])
    peer_port = int(fields["port"])
    client_port = int(fields["client"] or 0)
    if not 1 <= peer_port <= PORT_LAST or client_port > PORT_LAST:
        raise ValueError(f"{text!r}: a port must be from 1 to {PORT_LAST}")
    is_voter = fields["role"] != "observer"
    client_host = (fields["client_host"] or "").strip("[]")

    election_port = int(fields["election"] or 0)
    if election_port > PORT_LAST:
        raise ValueError(f"{text!r}: a port must be from 1 to {PORT_LAST}")

    # Elections use the peer port, so the election port is only shown to clients. Its default, such
    # as 3888 for 2888, is stored as 0. Earlier releases wrote the peer port to mean the default.
    if election_port in (peer_port, _derived_port(peer_port, client_port)):
        election_port = 0

    host = fields["host"].strip("[]")
    if len(host.encode()) > MAX_HOST_BYTES:
        raise ValueError(f"a host name must be at most {MAX_HOST_BYTES} bytes long: {host[:50]}...")
    return Member(server_id, host, peer_port, is_voter, client_host, client_port, election_port)


def parse_members(texts: Iterable[str]) -> tuple[Member, ...]:
    """Parse the descriptions of all members and sort them by id. Raises ValueError."""
    members = sorted(map(parse_member, texts))

    ids = [member.server_id for member in members]
    if len(set(ids)) != len(ids):
        raise ValueError(f"two members have the same server id: {ids}")
    addresses = [(member.host, member.peer_port) for member in members]
    if len(set(addresses)) != len(addresses):
        raise ValueError("two members have the same address")

    if len(members) > MAX_MEMBERS:
        raise ValueError(f"too many members ({len(members)}): the maximum is {MAX_MEMBERS}")
    if members and not any(member.is_voter for member in members):
        raise ValueError("at least one member must be a participant")
    return tuple(members)


def require_possible(members: Iterable[Member]) -> None:
    """Raise ValueError if an id is out of range, or if two members share a client address."""
    owners: dict[tuple[str, str, int], int] = {}
    for member in members:
        if not 1 <= member.server_id <= SERVER_ID_LAST:
            raise ValueError(f"{str(member)!r}: the id must be from 1 to {SERVER_ID_LAST}")

        # Each machine has its own loopback interface, so such addresses clash only on one host.
        host, port = member.client_address
        is_private = _LOOPBACK.fullmatch(host) and not _LOOPBACK.fullmatch(member.host)
        address = (member.host if is_private else "", host, port)
        if port and owners.setdefault(address, member.server_id) != member.server_id:
            text = f"servers {owners[address]} and {member.server_id} have the same client address"
            raise ValueError(f"{text}: {join_address(host, port)}")


def config_data(members: Iterable[Member], version: int) -> bytes:
    """Return the content of `/zookeeper/config`. `version` is the zxid of the reconfig, or 0."""
    lines = [*map(str, members), f"version={version:x}"]
    return "\n".join(lines).encode()


def parse_config(data: bytes) -> tuple[tuple[Member, ...], int]:
    """Parse the content of `/zookeeper/config` into members and version. Raises ValueError."""
    *lines, last = data.decode().split("\n")
    name, equals, version = last.partition("=")
    if name != "version" or not equals:
        raise ValueError(f"the last line must be version=..., not {last!r}")
    return parse_members(lines), int(version, 16)


def _derived_port(peer_port: int, client_port: int) -> int:
    """Return a default election port by the usual convention, such as 3888 for 2888."""
    step = 1_000 if peer_port + 1_001 <= PORT_LAST else -1_000
    port = peer_port + step
    return port if port != client_port else port + 1
