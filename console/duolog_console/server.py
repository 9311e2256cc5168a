"""The console's HTTP server: static files, and the calls of its pages below `/api`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from aiohttp import web

from duolog import AuthenticationFailedError
from duolog_cluster.operations.cluster_state import reason_of
from duolog_registry.brokers import Brokers
from duolog_registry.rest import Api
from duolog_registry.schemas import Json
from duolog_registry.serde import Serde
from duolog_registry.state import State
from duolog_registry.web.logins import Credentials, Logins
from duolog_registry.web.requests import BROKERS, Next, body_of
from duolog_registry.web.site import Listener, listening
from duolog_registry.worker import Worker

from . import groups, overview, topics, users, znodes
from .calls import Arguments, Call
from .visitors import Coordination, Visitor, Visitors

_STATIC: Final = Path(__file__).parent / "static"
_PAGES: Final = "broker|topics?|groups?|transactions|schemas?|security|znodes"
_REGISTRY: Final = "/api/registry"
_READS: Final = topics.READS | groups.READS | users.READS
WRITES: Final = topics.WRITES | groups.WRITES | users.WRITES
_OBSERVATIONS: Final = {"overview": overview.overview, "health": overview.health}
"""These calls also work while no broker answers."""


@asynccontextmanager
async def serving(
    client: Json,
    listener: Listener,
    zk_client: Json,
    read_zkservers: Callable[[], Awaitable[list[Json]]],
    *,
    is_read_only: bool,
) -> AsyncIterator[str]:
    """Run a console, and yield its URL. The dictionaries have arguments of the two clients."""
    async with (
        aclosing(Logins({**client, "client_id": "duolog-console"})) as logins,
        aclosing(Worker()) as worker,
        aclosing(Visitors(logins, Coordination(zk_client, read_zkservers))) as visitors,
    ):
        console = _Console(logins, worker, visitors, is_read_only)
        async with listening(listener, console.routes(), console.authenticate) as url:
            yield url


class _Schemas:
    """The schemas as one request sees them. Reading them can raise AuthorizationError."""

    def __init__(self, registry: Api, brokers: Brokers) -> None:
        self._registry, self._brokers = registry, brokers
        self._known: State | None = None

    async def _state(self) -> State:
        self._known = self._known or await self._registry.state(self._brokers)
        return self._known

    async def with_id(self, schema_id: int) -> Json:
        return (await self._state()).with_id(schema_id)[0]

    async def version(self, subject: str, number: int) -> Json:
        return (await self._state()).version(subject, number, deleted=number != -1)


class _Console:
    def __init__(
        self, logins: Logins, worker: Worker, visitors: Visitors, is_read_only: bool
    ) -> None:
        self._logins, self._worker, self._visitors = logins, worker, visitors
        self._is_read_only = is_read_only
        self._registry = Api(worker)

    def routes(self) -> list[web.AbstractRouteDef]:
        async def page(_request: web.Request) -> web.StreamResponse:
            return web.FileResponse(_STATIC / "index.html")

        async def call(request: web.Request) -> web.StreamResponse:
            return web.json_response(await self._call(request))

        return [
            *self._registry.routes(_REGISTRY),
            web.post("/api/{name:[a-z/]+}", call),
            web.static("/static", _STATIC),
            web.get("/", page),
            web.get(f"/{{page:{_PAGES}}}", page),
        ]

    @web.middleware
    async def authenticate(self, request: web.Request, handler: Next) -> web.StreamResponse:
        try:
            if request.path == "/ready":
                return web.json_response({})
            if not request.path.startswith(_REGISTRY):
                return await handler(request)
            visitor = self._visitor(request, is_change=request.method != "GET")
            async with visitor.connect() as request[BROKERS]:
                return await handler(request)
        except AuthenticationFailedError:
            self._visitors.log_out(_token(request))
            raise

    def _visitor(self, request: web.Request, *, is_change: bool) -> Visitor:
        visitor = self._visitors.find(_token(request))
        if visitor is None or isinstance(visitor.monitor.failure, AuthenticationFailedError):
            raise AuthenticationFailedError("log in first")
        if is_change and self._is_read_only:
            raise web.HTTPForbidden(text="This console is read-only.")
        return visitor

    async def _call(self, request: web.Request) -> Any:
        name, given = request.match_info["name"], Arguments(await body_of(request))
        if name == "login" and self._logins.is_required:
            credentials = Credentials(given.text("user"), given.text("password"))
            return {"token": await self._visitors.log_in(credentials)}
        if name == "logout":
            return self._visitors.log_out(_token(request))
        visitor = self._visitor(request, is_change=name in WRITES or name in znodes.WRITES)
        monitor = visitor.monitor
        if name == "session":
            return {"user": visitor.credentials.user, "isReadOnly": self._is_read_only}
        if on_tree := znodes.READS.get(name) or znodes.WRITES.get(name):
            return await on_tree(await visitor.tree(given.get("identity", str)), given)
        await monitor.is_ready.wait()
        if name in _OBSERVATIONS:
            return _OBSERVATIONS[name](monitor)
        handler = _READS.get(name) or WRITES.get(name)
        if handler is None:
            raise web.HTTPNotFound
        if monitor.failure is not None:
            raise web.HTTPServiceUnavailable(
                text=f"No broker answers: {reason_of(monitor.failure)}"
            )
        async with visitor.connect() as brokers:
            serde = Serde(_Schemas(self._registry, brokers), self._worker)
            client = self._logins.arguments(visitor.credentials)
            result = await handler(Call(given.values, brokers, monitor, serde, client))
        if name in WRITES:
            await monitor.refresh()
        return result


def _token(request: web.Request) -> str:
    return request.headers.get("X-Session", "")
