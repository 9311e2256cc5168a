"""The console's API that kills, pauses, resumes and restarts servers."""

from typing import Final

from aiohttp import web

from duolog_cluster.operations.server_controls import VERBS, ServerControls, Verb
from duolog_registry.schemas import Json

WRITES: Final = {f"server/{verb}": verb for verb in VERBS}


class Faults:
    """Gives each server one order at a time."""

    def __init__(self, controls: ServerControls) -> None:
        self._controls = controls
        self._pending: dict[str, Verb] = {}

    def servers(self) -> list[Json]:
        """Return what the buttons of the servers' cards need."""
        return [
            {
                "name": server.name,
                "address": server.address,
                "brokerId": server.broker_id,
                "isPaused": server.is_paused,
                "isRestarting": self._pending.get(server.name) == "restart",
                "verbs": () if server.name in self._pending else server.verbs,
            }
            for server in self._controls.servers()
        ]

    async def order(self, verb: Verb, name: str) -> None:
        """Return when an order is in effect. Raises Error or an HTTP error."""
        verbs = {server.name: server.verbs for server in self._controls.servers()}
        if name not in verbs:
            raise web.HTTPNotFound(text=f"There is no server {name[:80]!r}: use {', '.join(verbs)}")
        if name in self._pending:
            raise web.HTTPConflict(
                text=f"Another action ({self._pending[name]}) is still in progress on {name}. "
                "Wait for it to finish."
            )
        if verb not in verbs[name]:
            raise web.HTTPConflict(
                text=f"Cannot {verb} {name} in its current state; you can only "
                f"{' or '.join(verbs[name])} it"
            )

        self._pending[name] = verb
        try:
            await self._controls.order(verb, name)
        finally:
            del self._pending[name]
