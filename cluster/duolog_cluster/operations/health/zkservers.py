"""Tests whether a zkserver or ZooKeeper server serves clients and accepts writes.

To test writes, the module opens a session. A quorum must log a new session like any other write,
but the client needs no permission and changes no znode.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from duolog import Error, ZkClient
from duolog.zk.pure.session import parse_hosts
from duolog_protocol.errors import AuthFailedError, NoNodeError, SaslAuthRequiredError
from duolog_protocol.problem_kinds import Kind
from duolog_protocol.remedies import Report
from duolog_protocol.zk.zk_messages import COMMAND_CLIENT_NAME

from ..phrases import reason_of
from ..zk_ensembles import Address, find_separation
from ..zk_words import Reach, ServerState, state_of
from .diagnosis import Observation
from .state import ClusterState, zk_addresses


class ZkHealth(NamedTuple):
    """The lines that `health` prints about one server."""

    observations: list[Observation]
    warnings: list[str]
    unknown: list[str]
    is_serving: bool = False

    @property
    def problems(self) -> list[str]:
        """The texts of the observations."""
        return [fact.text for fact in self.observations]


def observe_zkserver(state: ServerState, name: str = "") -> list[Observation]:
    """Return the problems that a server's own state shows."""
    name = name or f"zkserver {state.address}"
    notes = state.foreign_history_notes()
    facts = [Observation(Kind.FOREIGN_HISTORY, Report(f"{name} {note}"), name) for note in notes]

    if state.reach not in (Reach.SERVING, Reach.SILENT):
        kind = Kind.ZK_DOWN if state.reach is Reach.UNREACHABLE else Kind.ZK_WAITING
        reason = "it is not in sync with a leader"
        if state.reach is not Reach.NOT_SERVING:
            reason = state.reach.value
        text = f"{name} is not serving: {state.problem or reason}"
        facts.append(
            Observation(kind, Report(text), name, zk_addresses=zk_addresses(state.address))
        )
    elif state.reach is Reach.SERVING and state.problem:
        facts.append(Observation(Kind.ZK_PROBLEM, Report(f"{name}: {state.problem}"), name))
    return facts


async def check_zkservers(addresses: Sequence[Address], timeout: float) -> list[ZkHealth]:
    """Check each server, and that all of them belong to one ensemble."""
    states = await asyncio.gather(*(state_of(*address, timeout) for address in addresses))
    results = await asyncio.gather(*(check_state(state, timeout) for state in states))
    if separation := await find_separation(states, timeout, {}):
        results.append(
            ZkHealth(
                [Observation(Kind.TWO_ENSEMBLES, Report(f"the zkservers {separation}"))], [], []
            )
        )
    return results


async def are_foreign(
    hosts: str, servers: Sequence[ZkHealth], state: ClusterState, timeout: float
) -> bool:
    """Return whether the checked servers at `hosts` evidently belong to other brokers.

    Addresses alone can't prove that, because a container's host knows its servers by other ones.
    """
    settings = [response.zookeeper for response in state.responses.values() if response.zookeeper]
    is_listed = any(zk_addresses(setting) & zk_addresses(hosts) for setting in settings)
    if is_listed or not settings or not state.has_zk_session:
        return False
    if not any(server.is_serving for server in servers):
        return True

    stored_id = await _stored_cluster_id(hosts, parse_hosts(settings[0]).chroot, timeout)
    return stored_id not in (None, state.cluster.cluster_id)


async def missing_metadata(hosts: str, timeout: float) -> str:
    """Return why the brokers may be silent, if these zkservers have no cluster.

    A secured broker can't say that itself, because its users and ACLs are part of the metadata.
    """
    if await _stored_cluster_id(hosts, parse_hosts(hosts).chroot, timeout) != "":
        return ""
    return (
        f"zkserver has no cluster's metadata at {hosts}. If the brokers log metadata_lost, check "
        "their setting `zookeeper`, including its chroot, and that zkserver's volume is mounted"
    )


async def _stored_cluster_id(hosts: str, chroot: str, timeout: float) -> str | None:
    """Return the id of the cluster below a chroot; empty if there is none, None if unreadable."""
    from kbroker.metadata import znodes  # would slow down every health check

    client = ZkClient(hosts.partition("/")[0], client_name=COMMAND_CLIENT_NAME)
    try:
        async with asyncio.timeout(timeout):
            await client.start(timeout)
            data, _ = await client.get(chroot + znodes.CLUSTER_ID)
        return znodes.decode_cluster_id(data)
    except NoNodeError:
        return ""
    except Error, TimeoutError:
        return None
    finally:
        await client.close()


async def check_state(state: ServerState, timeout: float) -> ZkHealth:
    """Judge a server by its state, and by opening a session within `timeout` seconds."""
    name = f"zkserver {state.address}"
    warnings = [f"{name} {text}" for text in state.warnings]
    found = ZkHealth(observe_zkserver(state), warnings, [], state.reach is Reach.SERVING)
    if state.reach is Reach.SILENT:
        found.unknown.append(f"the role of {name} ({state.problem})")
    elif state.problem or not found.is_serving:
        return found

    client = ZkClient(state.address, client_name=COMMAND_CLIENT_NAME)
    try:
        await client.start(timeout)
    except (AuthFailedError, SaslAuthRequiredError) as error:
        found.unknown.append(f"whether {name} accepts writes ({error})")
    except Error as error:
        text = (
            f"{name} is not accepting new sessions, so it may be rejecting all writes: "
            f"{reason_of(error)}"
        )
        found.observations.append(Observation(Kind.ZK_PROBLEM, Report(text), name))
    else:
        found = found._replace(is_serving=True)
    finally:
        await client.close()
    return found
