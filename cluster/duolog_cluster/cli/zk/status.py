"""`duolog zk status` and `duolog zk reconfig`: show and change the members of an ensemble.

`duolog zk status` sends four-letter words to the servers that the user has named and to the other
members of their ensemble, all at the same time. A server that hangs or is down still gets a row in
the printed table. The command learns the members from the four-letter word `conf`. A server may
refuse `conf`, as Apache ZooKeeper does by default. The command then reads the members from the
znode `/zookeeper/config`.

Source: ZooKeeper `org.apache.zookeeper.server.command`.
"""

import argparse
import asyncio
import contextlib
import json
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from duolog import ZkClient
from duolog.zk.pure.session import parse_hosts
from duolog_protocol.errors import NoAuthError
from duolog_protocol.problem_kinds import Kind
from duolog_protocol.remedies import ManualPage
from duolog_runtime.settings.problems import UsageError
from zkserver.zab.members import Member

from ...operations.health.diagnosis import ClusterFinding, diagnose, lines_of
from ...operations.health.zkservers import observe_zkserver
from ...operations.zk_ensembles import (
    Address,
    EnsembleMembers,
    find_separation,
    locate_members,
)
from ...operations.zk_verification import Verification, verify_trees
from ...operations.zk_words import (
    WORD_SECONDS,
    Reach,
    ServerState,
    state_of,
)
from ..common import sentence, table
from ..common.notices import explain, notice
from ..common.times import seconds
from ..remedies import CONTEXT
from .verbs import not_negative, show

_PAUSE_SECONDS: Final = 0.2
"""Interval between two queries with `--wait`."""
_VOTING_ROLES: Final = ("leader", "follower")


class Server(NamedTuple):
    """One server and its state."""

    state: ServerState
    member: Member | None
    """None if the server is not a known member."""


class Ensemble:
    """The states of all servers that were queried."""

    def __init__(self, servers: Sequence[Server], members: EnsembleMembers | None) -> None:
        self.servers = servers
        self.members = members
        """None if no server reported the members."""
        leaders = [each for each in servers if each.state.role in ("leader", "standalone")]
        self.leader = max(leaders, key=lambda each: each.state.epoch, default=None)

    @property
    def voters(self) -> int:
        """Number of voting members; 0 if the members are unknown."""
        return 0 if self.members is None else sum(each.is_voter for each in self.members.members)

    @property
    def voters_serving(self) -> int:
        """Number of voting members that serve."""
        if not self.voters:
            return sum(each.state.role in (*_VOTING_ROLES, "standalone") for each in self.servers)
        return sum(each.state.role in _VOTING_ROLES for each in self.servers if each.member)

    @property
    def is_reached(self) -> bool:
        """Whether any server has reported its state."""
        unknown = (Reach.UNREACHABLE, Reach.SILENT)
        return any(each.state.reach not in unknown for each in self.servers)

    @property
    def serves(self) -> bool:
        """Whether a quorum serves. If the members are unknown, one serving server proves it."""
        if not self.voters:
            return any(each.state.reach is Reach.SERVING for each in self.servers)
        return self.leader is not None and self.voters_serving > self.voters // 2

    @property
    def all_serve(self) -> bool:
        """Whether every member serves; if they are unknown, every server that was queried."""
        members = [each for each in self.servers if each.member is not None or self.members is None]
        return self.serves and all(each.state.reach is Reach.SERVING for each in members)

    def findings(self) -> list[ClusterFinding]:
        """Return the causes of the servers' problems."""
        facts = [fact for server in self.servers for fact in observe_zkserver(server.state)]
        is_serving = any(server.state.reach is Reach.SERVING for server in self.servers)
        return diagnose(facts, is_zk_serving=is_serving)

    def lag(self, server: Server) -> int | None:
        """Return how many transactions the server is behind the leader; None if unknown."""
        if self.leader is None or server.state.reach is not Reach.SERVING:
            return None
        leader_zxid, zxid = self.leader.state.zxid, server.state.zxid
        if leader_zxid >> 32 != zxid >> 32:
            return None  # it has no transaction of the leader's epoch: the distance is unknown
        # The server may have answered a moment after the leader, with a newer zxid.
        return max(0, leader_zxid - zxid)


async def status(options: argparse.Namespace) -> int:
    """Print the state of the ensemble, and return 0 if it serves, else 1.

    With `--all`, every member must serve. With `--verify`, their trees must also be equal.
    Raises ConfigError.
    """
    hosts = parse_hosts(options.zookeeper)
    if hosts.chroot:
        raise UsageError(
            "zookeeper",
            options.zookeeper,
            f"this command does not accept a chroot: remove it from {options.zookeeper!r}",
        )
    loop = asyncio.get_running_loop()
    end = loop.time() + options.wait
    client = options.connection.zk_arguments() | {"session_timeout": options.session_timeout}
    text = (
        f"waiting for the zkservers at {options.zookeeper}; omit --wait to see their current state"
    )
    with notice(text, as_json=options.json) if options.wait else contextlib.nullcontext():
        while True:
            ensemble = await look(hosts.addresses, options.timeout, client)
            states = [each.state for each in ensemble.servers]
            separation = await find_separation(states, options.timeout, client)
            is_whole = ensemble.all_serve and not separation
            good = is_whole if options.all or options.verify else ensemble.serves

            is_late = loop.time() >= end
            verification = None
            if options.verify and (good or is_late):
                verification = await _verify(ensemble, separation, options.timeout, client)

            is_interrupted = verification is not None and verification.is_interrupted
            if is_late or (good and not is_interrupted):
                break
            await asyncio.sleep(_PAUSE_SECONDS)

    if verification is not None:
        good = good and verification.agrees

    if options.json:
        print(json.dumps(_json(ensemble, separation, verification)))
    else:
        # A foreign history is among the warnings below the table.
        causes = [each for each in ensemble.findings() if each.kind is not Kind.FOREIGN_HISTORY]
        for line in lines_of(causes, CONTEXT.get()):
            explain(line)
        print(_text(ensemble, separation, verification))
    return 0 if good else 1


async def _verify(
    ensemble: Ensemble, separation: str, timeout: float, client: dict[str, Any]
) -> Verification:
    serving = [each.state for each in ensemble.servers if each.state.reach is Reach.SERVING]
    if separation or not ensemble.serves:
        return Verification({}, "that needs one ensemble with a quorum")
    if len(serving) == 1 and not ensemble.members and serving[0].role != "standalone":
        return Verification({}, "that needs the addresses of the other members")
    return await verify_trees([state.address for state in serving], timeout, client)


async def reconfig(zk: ZkClient, options: argparse.Namespace) -> None:
    """Change the members and print the new configuration. Raises ConfigError."""
    if not (options.add or options.remove or options.members):
        raise UsageError("reconfig", "", "reconfig requires --add, --remove or --members")
    try:
        data, _ = await zk.reconfig(
            ",".join(options.add or ()) or None,
            ",".join(options.remove or ()) or None,
            options.members,
            -1 if options.version is None else options.version,
        )
    except NoAuthError as error:
        guide = ManualPage("operate/zkserver-members.md#create-a-super-user")
        error.add_note(
            "log in as a super user with --auth or --digest-file. Servers have none by default; "
            f"to create one, see {guide}"
        )
        raise
    show(options.json, data.decode().splitlines(), data.decode())


async def look(given: Sequence[Address], timeout: float, client: dict[str, Any]) -> Ensemble:
    """Query the given servers, find the other members, then query all of them concurrently.

    The second query makes their zxids comparable. `client` has arguments of `ZkClient`.
    """
    first, found, wanted = await locate_members(given, timeout, client)
    if not wanted:  # a second query could find a quorum whose members were never read
        return Ensemble([Server(state, None) for state in first], None)
    tls = client.get("ssl_context")
    states = await asyncio.gather(*(state_of(*each, timeout, tls) for each, _ in wanted))
    servers = [Server(state, member) for state, (_, member) in zip(states, wanted, strict=True)]
    return Ensemble(servers, found)


def _text(ensemble: Ensemble, separation: str, verification: Verification | None) -> str:
    rows: list[list[object]] = []
    for each in ensemble.servers:
        state, member = each.state, each.member
        row: list[object] = [member.server_id if member else "-", state.address]
        if state.role:
            lag = ensemble.lag(each)
            progress: list[object] = [state.epoch, f"{state.zxid:#x}", "?" if lag is None else lag]
            row += [state.role, *progress, state.clients]
        else:
            row += [state.reach.value, "", "", "", ""]
        rows.append([*row, state.problem])
    heads = ["server", "address", "role", "epoch", "zxid", "lag", "clients", ""]

    lines = [table(heads, rows)]
    for each in ensemble.servers:
        notes = [*each.state.foreign_history_notes(), *each.state.warnings]
        lines += [f"warning: {_name(each)} {note}" for note in notes]
    lines.append(separation or _verdict(ensemble))
    if verification is not None:
        lines += _verification_lines(ensemble, verification)
    return "\n".join(lines)


def _name(server: Server) -> str:
    address = server.state.address
    return f"server {server.member.server_id} ({address})" if server.member else address


def _verification_lines(ensemble: Ensemble, verification: Verification) -> list[str]:
    if verification.problem:
        return [f"the trees were not compared: {verification.problem}"]

    names = {each.state.address: _name(each) for each in ensemble.servers}
    digests = verification.digests
    absent = [name for address, name in names.items() if address not in digests]
    lines = [f"{name} was not compared, because it is not serving" for name in absent]
    zxid, znodes, _ = next(iter(digests.values()))
    if len(digests) == 1:
        return [*lines, "there is only one tree, so there is nothing to compare"]
    if verification.agrees:
        return [*lines, f"{len(digests)} servers have the same {znodes} znodes at zxid {zxid:#x}"]

    for address, tree in digests.items():
        lines.append(f"{names[address]} has {tree.znodes} znodes with the digest {tree.digest}")
    differing = " and ".join(names[address] for address in verification.differing)
    guide = "docs/operate/zkserver-ensemble.md#verify-that-the-members-agree"
    return [*lines, f"the tree differs on {differing} at zxid {zxid:#x}: see {guide}"]


def _verdict(ensemble: Ensemble) -> str:
    leader = ensemble.leader
    if not ensemble.is_reached:
        return (
            "no server reported its state, so it is unknown whether a quorum serves: check the "
            "address, or add those of the other members. A port with TLS needs --ssl-cafile, and "
            "may need --ssl-certfile"
        )

    # Servers that we can't reach, or don't know of, may have a quorum among themselves.
    verdict = "a quorum serves" if ensemble.serves else "no quorum serves among those that answered"
    if leader is not None and leader.state.role == "standalone":
        return "the server is standalone and serves clients"
    if ensemble.voters:
        verdict += f": {ensemble.voters_serving} of {ensemble.voters} voters"
    elif ensemble.serves:
        verdict += "; the other members are unknown, so add their addresses if any are missing"
    return verdict


def _verification_json(verification: Verification) -> dict[str, Any]:
    return {
        "agrees": None if verification.problem else verification.agrees,
        "problem": verification.problem or None,
        "differing": verification.differing,
        "trees": {address: tree._asdict() for address, tree in verification.digests.items()},
    }


def _json(ensemble: Ensemble, separation: str, verification: Verification | None) -> dict[str, Any]:
    leader = ensemble.leader
    return {
        "serves": ensemble.serves,
        "findings": [finding.as_json(CONTEXT.get()) for finding in ensemble.findings()],
        "reached": ensemble.is_reached,
        "separation": separation or None,
        "verification": verification and _verification_json(verification),
        "leader_id": leader.member.server_id if leader is not None and leader.member else None,
        "voters": ensemble.voters or None,
        "voters_serving": ensemble.voters_serving,
        "config_version": ensemble.members.version if ensemble.members else None,
        "servers": [
            {
                "server_id": each.member.server_id if each.member else None,
                "voter": each.member.is_voter if each.member else None,
                "lag": ensemble.lag(each),
                **each.state._asdict(),
                "reach": each.state.reach.value,
            }
            for each in ensemble.servers
        ],
    }


def add_reconfig(verb: Callable[..., argparse.ArgumentParser]) -> None:
    """Add the subcommand `reconfig`."""
    members = "ID=HOST:PEER_PORT[:ELECTION_PORT][:participant|:observer][;[HOST:]CLIENT_PORT]"
    changing = verb("reconfig", "change the members of the ensemble", reconfig, path=False)
    changing.add_argument(
        "--add",
        action="append",
        metavar="MEMBER",
        help=f"member to add, as {members}; replaces the member with the same id",
    )
    changing.add_argument(
        "--remove", action="append", metavar="ID", help="id of a member to remove"
    )
    changing.add_argument(
        "--members",
        metavar="MEMBER[,...]",
        help="complete new list of members, instead of --add and --remove",
    )
    changing.add_argument(
        "-v",
        "--version",
        type=_version,
        metavar="HEX",
        help="fail unless the configuration has this version",
    )


def _version(text: str) -> int:
    """Parse a configuration version: hexadecimal, with or without 0x, as in zkCli."""
    return not_negative(text, 16, "must be a configuration version, in hexadecimal")


def add_status(verbs: argparse._SubParsersAction[Any], common: argparse.ArgumentParser) -> None:
    """Add the subcommand `status`. It gets no client, because it must work without a quorum."""
    text = "print the role, epoch, lag and client count of every server in the ensemble"
    ends = "The exit status is 0 if a quorum is serving clients, otherwise 1."
    description = f"{sentence(text)} {ends}"
    each = verbs.add_parser("status", help=text, description=description, parents=[common])
    each.add_argument(
        "--server",
        dest="zookeeper",
        default=argparse.SUPPRESS,
        metavar="HOST:PORT[,...]",
        help="servers to query; other members are discovered where possible. Same as --zookeeper",
    )
    each.add_argument(
        "--timeout",
        type=seconds,
        default=WORD_SECONDS,
        metavar="SECONDS",
        help="how long to wait for each server to respond (default %(default)g)",
    )
    each.add_argument(
        "--all",
        action="store_true",
        help="exit with status 0 only if every member is serving clients, and all addresses "
        "belong to one ensemble",
    )
    each.add_argument(
        "--verify",
        action="store_true",
        help="like --all, and also compare the members' trees at one zxid; the servers must "
        "allow the four-letter word vrfy",
    )
    each.add_argument(
        "--wait",
        type=seconds,
        default=0.0,
        metavar="SECONDS",
        help="keep retrying for up to this long until the check succeeds",
    )
    each.set_defaults(action=status, verb="status")
