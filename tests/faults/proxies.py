"""A TCP proxy for each pair of servers, so that a test can cut their connections.

A `Way` is the direction from one server to another. A cut direction delivers neither data nor the
end of a connection, and reports no error, as if a cable was unplugged. Data that was sent meanwhile
arrives after `heal`, as with TCP retransmissions.

The proxies run in their own process (`proxy_process`). In that of the test, busy clients would
delay every link, until the sessions of all servers expire.
"""

import json
import subprocess
import sys
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Self

from tests.harness.ports import free_ports
from tests.harness.servers import Place

Way = tuple[int, int]
"""Ids of the sending and the receiving server."""
_PROGRAM: Final = Path(__file__).with_name("proxy_process.py")


class Network:
    """All directions between the servers; initially none is cut."""

    def __init__(self, places: Sequence[Place], reserved: Sequence[Place] = ()) -> None:
        """`reserved` contains other servers, whose ports the proxies must not use."""
        self._places = {each.server_id: each for each in places}
        pairs = [(a, b) for a in self._places for b in self._places if a != b]
        self._taken = {port for each in (*places, *reserved) for port in each[1:4]}
        self._peer_ports = {pair: self._free_port() for pair in pairs}
        self._election_ports = {pair: self._free_port() for pair in pairs}
        self._process: subprocess.Popen[str]
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        # In its own session, the process outlives a Ctrl-C until the servers have stopped.
        self._process = subprocess.Popen(
            [sys.executable, "-I", _PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._start_proxies()
        return self

    def __exit__(self, *_error: object) -> None:
        self._process.kill()
        self._process.communicate()

    def _call(self, method: str, *arguments: object) -> None:
        """Call a method of `proxy_process.Proxies`, and wait for its end."""
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        with self._lock:
            print(json.dumps([method, *arguments]), file=process.stdin, flush=True)
            confirmation = process.stdout.readline()
        assert confirmation, f"the process of the proxies has exited during {method}{arguments}"

    def _start_proxies(self) -> None:
        for way, port in self._peer_ports.items():
            target = self._places[way[1]]
            self._call("listen", *way, port, target.peer_port)
            self._call("listen", *way, self._election_ports[way], target.election_port)

    def _free_port(self) -> int:
        """Return a port that is also not reserved for a server or a proxy."""
        while (port := free_ports(1)[0]) in self._taken:
            pass
        self._taken.add(port)
        return port

    def seen_by(self, server_id: int) -> list[Place]:
        """Return the members as a server must see them: the others at the addresses of proxies."""
        return [
            place
            if place.server_id == server_id
            else place._replace(
                peer_port=self._peer_ports[server_id, place.server_id],
                election_port=self._election_ports[server_id, place.server_id],
            )
            for place in self._places.values()
        ]

    def ways(self) -> list[Way]:
        """Return all directions."""
        return list(self._peer_ports)

    def cut(self, ways: Iterable[Way]) -> None:
        """Stop delivering anything in these directions."""
        self._call("cut", list(ways))

    def heal(self, ways: Iterable[Way]) -> None:
        """Deliver everything again, including data that was sent meanwhile."""
        self._call("heal", list(ways))
