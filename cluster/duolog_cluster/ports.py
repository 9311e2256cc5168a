"""Chooses free ports for servers that must know their ports before they start."""

from __future__ import annotations

import contextlib
import random
import socket
from collections.abc import Collection
from contextlib import ExitStack
from typing import Final

from duolog_protocol.errors import Error

PORTS: Final = (10_000, 32_768)
"""Range of the ports that `free_ports` chooses from; the end is exclusive."""


def free_ports(count: int, reserved: Collection[int] = ()) -> list[int]:
    """Return different loopback ports that are free now and not `reserved`. Raises Error.

    The ports are below the ephemeral range of the system. While a server is down, its peers keep
    connecting to its port, and an outgoing connection with that same local port would occupy it, or
    even connect to itself.
    """
    found: list[int] = []
    rng = random.SystemRandom()
    with ExitStack() as stack:
        for _ in range(100 * count):
            if len(found) == count:
                return found
            port = rng.randrange(*PORTS)
            if port in reserved:
                continue
            probe = stack.enter_context(socket.socket())
            with contextlib.suppress(OSError):
                probe.bind(("127.0.0.1", port))
                found.append(port)
    raise Error(
        f"found only {len(found)} of {count} free ports between {PORTS[0]} and {PORTS[1] - 1}"
    )
