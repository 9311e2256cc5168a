"""Waits until a member's own name resolves. In Kubernetes, a pod can start before it has a name."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from duolog_runtime.logs import Logger
from duolog_runtime.name_lookup import addresses_of

ATTEMPT_COUNT: Final = 60
PAUSE_SECONDS: Final = 1.0
_HINT: Final = "correct this server's entry in servers, or set peer_listen_on_all"


async def wait_for_name(host: str, stop: asyncio.Event, log: Logger) -> None:
    """Return once the name resolves, `stop` is set, or the attempts are used up."""
    for attempt in range(ATTEMPT_COUNT):
        try:
            await addresses_of(host)
        except OSError as error:
            if attempt == 0:
                log.warning("own_name_unresolved", host=host, reason=str(error), hint=_HINT)
        else:
            return
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), PAUSE_SECONDS)
            return
