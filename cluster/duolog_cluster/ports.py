"""Chooses free ports for servers that must know their ports before they start."""

import random
import socket
from collections.abc import Collection
from typing import Final

from duolog_protocol.errors import Error

PORTS: Final = (10_000, 32_768)
"""Range of the ports that `free_ports` chooses from; the end is exclusive."""


def free_ports(count: int, reserved: Collection[int] = ()) -> list[int]:
    """Return different loopback ports that are free now and not `reserved`. Raises Error.

    The ports are below the ephemeral range of the system. While a server is down, its peers keep
    connecting to its port, and an outgoing connection with that same local port would occupy it, or
    even connect to itself. See `claim` for the time until the server listens.
    """
    ports: list[int] = []
    rng = random.SystemRandom()
    for _ in range(100 * count + 1):
        if len(ports) == count:
            return ports
        port = rng.randrange(*PORTS)
        if port not in reserved and port not in ports and claim(port):
            ports.append(port)
    raise Error(
        f"found only {len(ports)} of {count} free ports between {PORTS[0]} and {PORTS[1] - 1}"
    )


def claim(port: int) -> bool:
    """Return whether a loopback port is free, and keep all processes from claiming it again.

    A closed connection stays on the port in the state TIME_WAIT, on Linux for 60 s. Meanwhile, only
    a socket with SO_REUSEADDR can bind the port. Servers set that option; this function binds
    without it.
    """
    address = ("127.0.0.1", port)
    with socket.socket() as probe:
        try:
            probe.bind(address)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.listen()
            with socket.create_connection(address, timeout=1):
                probe.accept()[0].close()  # the side that closes first gets TIME_WAIT
        except OSError:
            return False
    return True


def is_free(port: int) -> bool:
    """Return whether a server could listen on a loopback port."""
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True
