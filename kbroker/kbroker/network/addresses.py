"""Chooses the host and port that a broker advertises, in responses and in ZooKeeper.

A client gets the addresses of the listener to which it is connected.
"""

import re
from typing import NamedTuple

from duolog_runtime.net.own_name import canonical_name
from duolog_runtime.system import host_name

from ..metadata.listeners import ALL_INTERFACES, NamedListener
from ..metadata.membership import ClusterMember
from ..metadata.metadata_image import NO_LEADER, BrokerInfo, MetadataImage
from ..settings.broker_config import BrokerConfig
from .requests import Address, RequestContext


def listeners_without_host(config: BrokerConfig) -> set[str]:
    """Return the names of the listeners for which the broker registers this machine's name."""
    listeners = config.opened_listeners() | config.advertised(own_name=ALL_INTERFACES[0])
    return {name for name, each in listeners.items() if each.host in ALL_INTERFACES}


def possible_hosts(config: BrokerConfig, listener: str) -> tuple[str, ...]:
    """Return the hosts that the broker may register for a listener, the best one first."""
    if listener in listeners_without_host(config):
        return canonical_name(), host_name()
    return ((config.opened_listeners() | config.advertised())[listener].host,)


class Addresses:
    """Returns the address of a broker that a client can reach.

    A client gets the addresses of the listener to which it is connected. If this listener has no
    advertised address, the client gets the address of its connection for this broker, because a
    broker that listens on all interfaces has no single address that every client can reach. It
    registers the name of its machine then.
    """

    __slots__ = ("_advertised", "_ipv4_wildcards", "broker_id", "listeners")

    def __init__(self) -> None:
        self.broker_id = -1
        """Id of this broker; -1 until it is known."""
        self.listeners: dict[int, NamedListener] = {}
        """Listeners as they are registered, by the port on which they are open."""
        self._advertised: set[int] = set()
        """Ports of the listeners that have an advertised address."""
        self._ipv4_wildcards: set[int] = set()
        """Ports of the listeners on 0.0.0.0."""

    def add(self, opened: NamedListener, advertised: NamedListener | None, host: str = "") -> None:
        """Add a listener. The advertised port 0 means the port on which it is open.

        `host` is the one to register, if that differs from the host of these addresses.
        """
        host = host or (advertised or opened).host
        self.listeners[opened.port] = opened._replace(host=host)
        if opened.host == "0.0.0.0":
            self._ipv4_wildcards.add(opened.port)
        if not re.fullmatch(r"[\d.]+|.*:.*", opened.host):  # a certificate may have only the name
            advertised = advertised or opened
        if advertised is not None:
            port = advertised.port or opened.port
            self.listeners[opened.port] = advertised._replace(host=host, port=port)
            self._advertised.add(opened.port)

    def of[R: NamedTuple](
        self, broker: BrokerInfo | ClusterMember, context: RequestContext[R]
    ) -> Address:
        """Return the address of a broker for the client that sent a request."""
        local = context.local_address
        if local is not None:
            if broker.broker_id == self.broker_id and local.port not in self._advertised:
                if local.host == "::1" and local.port in self._ipv4_wildcards:
                    # `localhost` can lead to ::1, but certificates and ACLs often lack it.
                    return Address("127.0.0.1", local.port)
                return local
            used = self.listeners.get(local.port)
            for each in broker.listeners:
                if used is not None and each.name == used.name:
                    return Address(each.host, each.port)
        return Address(broker.host, broker.port)

    def controller_for[R: NamedTuple](
        self, image: MetadataImage, context: RequestContext[R]
    ) -> int:
        """Return the id of the broker to which a client shall send administrative requests.

        Each broker forwards those of Kafka's clients. librdkafka does not ask again after -1, and
        kafka-python retries only once, so neither is sent to a controller that is stopping.
        """
        controller = image.brokers.get(image.live_controller_id)
        if not context.speaks_kafka or (controller is not None and not controller.is_stopping):
            return image.live_controller_id

        live = image.live_brokers
        staying = [key for key, broker in live.items() if not broker.is_stopping]
        candidates = staying or list(live)
        if self.broker_id in candidates:
            return self.broker_id
        return min(candidates, default=NO_LEADER)
