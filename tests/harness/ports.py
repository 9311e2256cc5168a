"""Finds free ports on loopback, and asks what listens on a port."""

import contextlib
import random
import socket
from typing import Final

from duolog_cluster.ports import PORTS, claim, free_ports

__all__ = ["accepts", "ask", "free_ports", "free_prefixes"]

_WORD_S: Final = 2.0
"""Timeout for a suspended server, which accepts connections but does not answer."""


def free_prefixes(count: int) -> list[str]:
    """Return different numbers that give a claimed port with each last digit from 0 to 4."""
    firsts = list(range(*PORTS, 10))
    random.SystemRandom().shuffle(firsts)
    free = (each for each in firsts if all(map(claim, range(each, each + 5))))
    return [str(next(free) // 10) for _ in range(count)]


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
