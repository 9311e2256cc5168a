"""Proxies between all zkservers and brokers of a cluster; see `proxies`. Needs Linux.

A server has one address for all other servers of its kind, so its proxy looks up the process that
owns a connection. This proxy listens only while its server runs, because brokers recognize a killed
broker by a refused connection. Clients use another listener, without a proxy.
"""

import threading
from collections.abc import Sequence
from functools import partial
from itertools import permutations, product
from pathlib import Path
from typing import Final

from tests.harness.ensembles import Ensemble, Maker
from tests.harness.servers import Place, Server

from .proxies import Network, Way

_POLL_S: Final = 0.02


class ClusterNetwork(Network):
    """A server listens for other servers on its peer port, and its proxy on the election port."""

    def __init__(self, zkservers: Sequence[Place], brokers: Sequence[Place]) -> None:
        super().__init__(zkservers, reserved=brokers)
        self.servers: Sequence[Server] = ()
        """Must be set before the proxies start."""
        self._broker_ids = [each.server_id for each in brokers]
        self._client_ports = {
            way: self._free_port() for way in product(self._broker_ids, self._places)
        }
        self._has_ended = threading.Event()
        self._watcher = threading.Thread(target=self._watch_servers, name="proxies", daemon=True)

    def __exit__(self, *error: object) -> None:
        self._has_ended.set()
        self._watcher.join()
        super().__exit__(*error)

    def store_members(self, make: Maker, directory: Path) -> None:
        """Run the zkservers once on the ports of their proxies, before the proxies start.

        A zkserver listens on the port in its settings, but connects to the members in its log.
        """
        places = [_proxy_of(each) for each in self._places.values()]
        with Ensemble(make, directory, places) as ensemble:
            for each in ensemble.servers:
                each.wait_for(partial(_has_members, each))
            ensemble.stop()

    def seen_by(self, server_id: int) -> list[Place]:
        """Return the zkservers as a zkserver or a broker must see them."""
        if server_id in self._places:
            return [
                place if place.server_id == server_id else _proxy_of(place)
                for place in self._places.values()
            ]
        return [
            place._replace(client_port=self._client_ports[server_id, place.server_id])
            for place in self._places.values()
        ]

    def ways(self) -> list[Way]:
        """Return all directions."""
        return list(permutations([*self._places, *self._broker_ids], 2))

    def _start_proxies(self) -> None:
        for way, port in self._client_ports.items():
            self._call("listen", *way, port, self._places[way[1]].client_port)
        self._watcher.start()

    def _watch_servers(self) -> None:
        """Tell the proxies whenever a server starts or ends."""
        pids: dict[Server, int | None] = {}
        while not self._has_ended.wait(_POLL_S):
            for server in self.servers:
                pid = server.pid if server.is_running else None
                if pid != pids.get(server):
                    pids[server] = pid
                    place = server.place
                    self._call(
                        "set_pid", place.server_id, pid, place.election_port, place.peer_port
                    )


def _proxy_of(place: Place) -> Place:
    return place._replace(peer_port=place.election_port)


def _has_members(server: Server) -> bool:
    """Whether a zkserver has applied the first transaction, which contains the members."""
    return server.glance().zxid & 0xFFFF_FFFF > 0


def listener_flags(place: Place) -> list[str]:
    """Return the flags with which other brokers reach a broker through its proxy."""
    both = f"CLIENTS://127.0.0.1:{place.client_port},BROKERS://127.0.0.1"
    return [
        "--listeners",
        f"{both}:{place.peer_port}",
        "--advertised-listeners",
        f"{both}:{place.election_port}",
        "--inter-broker-listener-name",
        "BROKERS",
    ]
