"""The name under which other machines reach this one, such as `kafka-0.kafka.shop.svc`.

Kafka advertises the canonical name for a listener without a host, because the short name of a pod
resolves only inside that pod. A process looks the name up once, so all its listeners agree on it.
"""

import asyncio
import socket
import threading
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from ..system import host_name
from .name_lookup import is_simulated

LOOKUP_SECONDS: Final = 0.8
"""Maximum wait for the resolver. After that, the process keeps the short name."""

_canonical_names: dict[str, str] = {}
"""The result for each name that this machine has had."""


def canonical_name() -> str:
    """Return the full name of this machine, or its host name if it has no usable one.

    The first call can block for LOOKUP_SECONDS, so call `look_up_own_name` first on an event loop.
    """
    name = host_name()
    if "." in name:
        return name
    if name not in _canonical_names:
        answers: list[str] = []

        # A lookup cannot be cancelled, so its thread must not keep the process alive.
        lookup = threading.Thread(target=lambda: answers.append(_full_name(name)), daemon=True)
        lookup.start()
        lookup.join(LOOKUP_SECONDS)
        _canonical_names.setdefault(name, answers[0] if answers else name)
    return _canonical_names[name]


async def look_up_own_name() -> None:
    """Wait until `canonical_name` answers without blocking."""
    if not is_simulated():
        await asyncio.to_thread(canonical_name)


def _full_name(name: str) -> str:
    """Return what `hostname --fqdn` prints, unless that is less useful to others than `name`."""
    with suppress(OSError, ValueError):
        answers = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
        full_name = answers[0][3]

        # A name on a loopback line of /etc/hosts, such as `localhost.localdomain`, is private.
        is_reachable = any(not ip_address(each[4][0]).is_loopback for each in answers)
        if is_reachable and "." in full_name and not full_name.startswith("localhost."):
            return full_name
    return name
