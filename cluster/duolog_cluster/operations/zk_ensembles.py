"""Finds out which ensemble a ZooKeeper server belongs to, and whether several belong together.

Clients whose addresses lead to separate servers see different trees, and can hold the same lock at
the same time. The evidence comes from four-letter words and `/zookeeper/config`, so it also works
for Apache ZooKeeper.
"""

import asyncio
import contextlib
import itertools
import socket
from collections.abc import Sequence
from ssl import SSLContext
from typing import Any, Final, NamedTuple

from duolog import ZkClient
from duolog.zk.pure.session import parse_hosts
from duolog_protocol.addresses import join_address
from duolog_protocol.errors import Error
from duolog_protocol.zk.zk_messages import COMMAND_CLIENT_NAME
from duolog_runtime.net.name_lookup import require_well_formed
from zkserver.storage.file_header import GROWTH_GUIDE
from zkserver.zab.members import Member, parse_config

from .zk_words import Reach, ServerState, ask, fields_of, state_of

CONFIG_PATH: Final = "/zookeeper/config"
Address = tuple[str, int]


class EnsembleMembers(NamedTuple):
    """The members of an ensemble. `version` is the zxid of the change that set them."""

    members: tuple[Member, ...]
    version: int


class _Affiliation(NamedTuple):
    """What one serving address reveals about its server. Empty fields are unknown."""

    state: ServerState
    aliases: set[tuple[Any, ...]]
    """Two addresses with a common alias lead to the same server."""
    is_identified: bool
    """Whether the server has described itself, so that its other addresses share an alias."""
    ensemble_id: str
    peers: set[tuple[int, str, int]]


async def find_separation(
    states: Sequence[ServerState], timeout: float, client: dict[str, Any]
) -> str:
    """Return why the serving servers are not one ensemble; empty if nothing shows that."""
    serving = [state for state in states if state.reach is Reach.SERVING]
    if len(serving) < 2:
        return ""

    servers = await asyncio.gather(*(_affiliation(state, timeout, client) for state in serving))
    conflicts = itertools.starmap(_conflict, itertools.combinations(servers, 2))
    return next(filter(None, conflicts), "")


def _conflict(one: _Affiliation, other: _Affiliation) -> str:
    if one.aliases & other.aliases:
        return ""

    both = f"{one.state.address} and {other.state.address}"
    for state in (one.state, other.state):
        if state.role == "standalone":
            return (
                f"{both} serve separate trees, because {state.address} is standalone: use only "
                f"one of them, or form an ensemble as in {GROWTH_GUIDE}"
            )

    # The lists of one ensemble can differ during a change, but they always overlap.
    has_other_peers = one.peers and other.peers and not one.peers & other.peers
    if has_other_peers or len({one.ensemble_id, other.ensemble_id} - {"", "0"}) > 1:
        return f"{both} belong to different ensembles: use only the addresses of one"

    # Without the words conf and envi, a leader's second address looks like another leader.
    are_identified = one.is_identified and other.is_identified
    are_distinct = are_identified or one.state.epoch != other.state.epoch
    if are_distinct and one.state.role == other.state.role == "leader":
        return f"{both} both lead: unless an election is under way, they are in different ensembles"
    return ""


async def _affiliation(state: ServerState, timeout: float, client: dict[str, Any]) -> _Affiliation:
    (address,) = parse_hosts(state.address).addresses
    facts: dict[str, str] = {}
    with contextlib.suppress(OSError):
        for word in ("conf", "envi"):
            facts |= fields_of(
                await ask(*address, word, timeout, tls=client.get("ssl_context")), "="
            )

    # A server can have several addresses, for example behind a forwarded port.
    aliases = await resolve(address)
    place = tuple(facts.get(name) for name in ("host.name", "user.dir", "dataDir", "clientPort"))
    if all(place):
        aliases.add(place)

    listed = None
    if state.role != "standalone":
        listed = await read_members(address, timeout, client)
    members = listed.members if listed else ()
    peers = {(member.server_id, member.host, member.peer_port) for member in members}
    return _Affiliation(state, aliases, all(place), facts.get("ensemble_id", ""), peers)


async def resolve(address: Address) -> set[tuple[Any, ...]]:
    """Resolve an address, so that different names of one server compare equal."""
    host, port = address
    with contextlib.suppress(OSError):
        require_well_formed(host)
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return {(each[4][0], port) for each in found}
    return {address}


async def locate_members(
    given: Sequence[Address], timeout: float, client: dict[str, Any]
) -> tuple[list[ServerState], EnsembleMembers | None, list[tuple[Address, Member | None]]]:
    """Return the states of the given servers, their ensemble's members, and all addresses.

    There are no addresses unless a given server serves in an ensemble.
    """
    tls = client.get("ssl_context")
    found, given = None, list(dict.fromkeys(given))
    first = await asyncio.gather(*(state_of(*each, timeout, tls) for each in given))
    sources = [
        address
        for address, state in zip(given, first, strict=True)
        if state.role not in ("", "standalone")
    ]
    if not sources:
        return first, None, []
    for address in sources:
        if found is None:
            found = await read_members(address, timeout, client)
    if found is not None and not any(each.client_address[1] for each in found.members):
        down = [each for each, state in zip(given, first, strict=True) if not state.role]
        found = await _with_client_addresses(found, sources, down, timeout, tls)
    unmatched = {each: await resolve(each) for each in given}
    wanted: list[tuple[Address, Member | None]] = []
    for member in found.members if found is not None else ():
        address = member.client_address
        resolved = await resolve(address)
        known = [each for each in unmatched if resolved & unmatched[each]]
        for each in known:
            del unmatched[each]
        wanted.append((known[0] if known else address, member))
    wanted += [(each, None) for each in unmatched]
    return first, found, wanted


async def _with_client_addresses(
    listed: EnsembleMembers,
    serving: Sequence[Address],
    down: Sequence[Address],
    timeout: float,
    tls: SSLContext | None,
) -> EnsembleMembers | None:
    """Locate members that are listed without client ports; None if a running one may be missed.

    `serving` and `down` are the addresses that the user has given.
    """
    addresses: dict[int, Address] = {}
    port = 0
    for address in serving:
        if identity := await _identity(address, timeout, tls):
            server_id, port = identity
            addresses[server_id] = address
    if not addresses:
        return None
    missing = [each for each in listed.members if each.server_id not in addresses]
    if len(missing) == len(down) == 1:
        addresses[missing[0].server_id] = down[0]
    elif missing and await _use_one_port(listed.members, port, timeout, tls):
        addresses |= {each.server_id: (each.host, port) for each in missing}
    elif len(missing) > len(down):
        return None
    members = []
    for each in listed.members:
        host, port = addresses.get(each.server_id, each.client_address)
        members.append(each._replace(client_host=host, client_port=port))
    return listed._replace(members=tuple(members))


async def _use_one_port(
    members: Sequence[Member], port: int, timeout: float, tls: SSLContext | None
) -> bool:
    """Return whether most members answer at this port of their own host."""
    found = await asyncio.gather(*(_identity((each.host, port), timeout, tls) for each in members))
    matches = [x == (each.server_id, port) for each, x in zip(members, found, strict=True)]
    return sum(matches) > len(members) // 2


async def _identity(
    address: Address, timeout: float, tls: SSLContext | None
) -> tuple[int, int] | None:
    """Return the id of a server and the port on which it listens, if it reports them."""
    with contextlib.suppress(OSError, KeyError, ValueError):
        settings = fields_of(await ask(*address, "conf", timeout, tls=tls), "=")
        return int(settings["serverId"]), int(settings["clientPort"])
    return None


async def read_members(
    address: Address, timeout: float, client: dict[str, Any]
) -> EnsembleMembers | None:
    """Read the members from a server; None if it does not report them."""
    host, port = address
    with contextlib.suppress(OSError):
        answer = await ask(host, port, "conf", timeout, tls=client.get("ssl_context"))
        if text := answer.partition("membership: \n")[2]:
            return _parsed(text.strip().encode())

    # A server without a quorum neither opens nor closes a session.
    client = {"client_name": COMMAND_CLIENT_NAME} | client
    zk = ZkClient(join_address(host, port), **client)
    with contextlib.suppress(Error, TimeoutError):
        try:
            async with asyncio.timeout(timeout), zk:
                return _parsed((await zk.get(CONFIG_PATH))[0] or b"")
        finally:
            zk.abandon()
    return None


def _parsed(data: bytes) -> EnsembleMembers | None:
    try:
        return EnsembleMembers(*parse_config(data))
    except ValueError:
        return None
