"""Checks a member's own name, and waits until it resolves.

In Kubernetes, a pod can start before it has a name. On Debian, a host's name resolves to 127.0.1.1.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from duolog_protocol.remedies import Setting
from duolog_runtime.daemon.config import is_loopback
from duolog_runtime.logs import Logger
from duolog_runtime.net.name_lookup import addresses_of, is_malformed

WAIT_SECONDS: Final = 60.0
PAUSE_SECONDS: Final = 1.0
_LISTEN_ON_ALL: Final = Setting(
    "peer_listen_on_all", "true", risk="this opens the peer port on every interface"
)
_HINT: Final = f"correct this server's entry in `servers`, or set {_LISTEN_ON_ALL}"


def loopback_advice(host: str, bound: Sequence[str]) -> str:
    """Return advice if a name that other machines dial was bound only to loopback addresses."""
    if is_loopback(host) or not bound or not all(map(is_loopback, bound)):
        return ""
    return (
        f"this server's name {host} resolves to {bound[0]} here, so members on other machines "
        f"cannot reach it: correct /etc/hosts and restart, or set {_LISTEN_ON_ALL}"
    )


async def wait_for_name(host: str, stop: asyncio.Event, log: Logger) -> None:
    """Return once the name resolves, `stop` is set, or the time is up, also during a lookup."""
    if is_malformed(host):
        return  # the attempt to listen reports the name
    waits = [asyncio.create_task(_until_resolved(host, log)), asyncio.create_task(stop.wait())]
    try:
        ended, _ = await asyncio.wait(
            waits, timeout=WAIT_SECONDS, return_when=asyncio.FIRST_COMPLETED
        )
    finally:
        for each in waits:
            each.cancel()
    for each in ended:
        each.result()


async def _until_resolved(host: str, log: Logger) -> None:
    has_warned = False
    while True:
        try:
            await addresses_of(host)
        except OSError as error:
            if not has_warned:
                log.warning("own_name_unresolved", host=host, reason=str(error), hint=_HINT)
                has_warned = True
        else:
            return
        await asyncio.sleep(PAUSE_SECONDS)
