"""Waits until a member's own name resolves. In Kubernetes, a pod can start before it has a name."""

from __future__ import annotations

import asyncio
from typing import Final

from duolog_runtime.logs import Logger
from duolog_runtime.name_lookup import addresses_of, is_malformed

WAIT_SECONDS: Final = 60.0
PAUSE_SECONDS: Final = 1.0
_HINT: Final = "correct this server's entry in servers, or set peer_listen_on_all"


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
