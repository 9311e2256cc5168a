"""Finds free ports on loopback, and asks what listens on a port."""

from __future__ import annotations

import contextlib
import random
import socket
from typing import Final

_WORD_S: Final = 2.0
"""Timeout for a suspended server, which accepts connections but does not answer."""

PORTS: Final = range(10_000, 32_768)
"""Range of the ports of servers, below the ports that the system assigns to connections."""


def free_ports(count: int) -> list[int]:
    """Return different free ports. Raises OSError.

    They are outside the range that the system assigns to outgoing connections. While a server is
    down, a connection attempt to its port could otherwise occupy that port, or connect to itself.
    """
    return _search(count, 1)


def free_prefixes(count: int) -> list[str]:
    """Return different numbers that give a free port with each last digit from 0 to 4."""
    return [str(port // 10) for port in _search(count, 5, step=10)]


def _search(count: int, length: int, step: int = 1) -> list[int]:
    """Return the first ports of `count` rows of `length` free ports."""
    found: list[int] = []
    rng = random.SystemRandom()
    with contextlib.ExitStack() as held:
        # Keep all ports open until the last one is chosen, so that they differ.
        for _ in range(100 * count + 1):
            if len(found) == count:
                return found
            first = rng.choice(PORTS[::step])
            with contextlib.suppress(OSError):
                for port in range(first, first + length):
                    held.enter_context(socket.socket()).bind(("127.0.0.1", port))
                found.append(first)
    raise OSError(f"found no {count} free ports")


def accepts(port: int) -> bool:
    """Whether a process listens on `port`."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 0.5):
        return True
    return False


def ask(port: int, word: str, timeout_s: float = _WORD_S) -> str:
    """Return the answer to a four-letter word; empty if there is none."""
    answer = bytearray()
    try:
        with socket.create_connection(("127.0.0.1", port), timeout_s) as connection:
            connection.sendall(word.encode())
            while piece := connection.recv(65536):
                answer += piece
    except OSError:
        return ""
    return answer.decode(errors="replace")
