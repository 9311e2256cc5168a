"""Answers `--bootstrap-controller` for health checks. A controller is a zkserver, not KRaft."""

import asyncio
import os
from typing import Final

from duolog_protocol.addresses import join_address, split_address
from duolog_protocol.errors import Error
from duolog_runtime.daemon.config import require
from kbroker.settings.kafka_listeners import KafkaListeners, protocol_of

from ...cli.common import run_async
from ...launch.voters import CLIENT_PORT_DISTANCE, address_for_brokers, roles_of, voters_of
from ...operations.zk_words import Reach, state_of
from ..settings import kafka_settings

_FLAG: Final = "--bootstrap-controller"


def broker_or_report(addresses: str) -> str:
    """Return the broker that answers for a node with both roles. Raises Error.

    For another controller, print its state and return an empty text.
    """
    host, port = split_address(addresses.partition(",")[0].rpartition("://")[2])
    require(port.isdecimal() and int(port) < 65_536, _FLAG, addresses, "must be HOST:PORT")
    given = kafka_settings(os.environ, {})
    listeners = KafkaListeners(given)
    of_brokers = listeners.of_brokers(listeners.opened)
    is_own = any(x.address.endswith(f":{port}") for x in listeners.opened if x not in of_brokers)

    if is_own and roles_of(given) != {"controller"} and of_brokers:
        plain = [x for x in of_brokers if protocol_of(x.name, listeners.protocols) == "PLAINTEXT"]
        bound, port = split_address((plain or of_brokers)[0].address)
        return join_address(host if bound in ("", "0.0.0.0", "::") else bound, port)

    # One of several voters answers on its client port. Without its settings, try both ports.
    ports = [int(port), min(int(port) + CLIENT_PORT_DISTANCE, 65_535)]
    node_id = given.get("node.id") or given.get("broker.id", "")
    if is_own and node_id in map(str, voters_of(given)):
        ports = [int(address_for_brokers(given, os.environ, int(node_id)).get("port", port))]
    run_async(_report(host, ports))
    return ""


async def _report(host: str, ports: list[int]) -> None:
    states = await asyncio.gather(*[state_of(host, port) for port in ports])
    state = next((x for x in states if x.reach is not Reach.UNREACHABLE), states[0])
    if state.reach is not Reach.SERVING:
        reason = state.problem or "a majority of the voters must be running"
        raise Error(f"the controller at {state.address} is {state.reach.value}: {reason}")
    print(f"{'Controller:':24}{state.address}\n{'Status:':24}{state.role}")
    print(f"{'LeaderEpoch:':24}{state.epoch}\n{'HighWatermark:':24}{state.zxid}")
