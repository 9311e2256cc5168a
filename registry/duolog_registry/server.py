"""The registry's HTTP server.

If the brokers require SASL, each HTTP request must carry its user's credentials for the brokers.
"""

import base64
import hmac
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, NamedTuple

from aiohttp import web
from aiohttp.typedefs import Middleware

from .rest import Api
from .web.bodies import limited_bodies
from .web.logins import Credentials, Logins
from .web.requests import BROKERS, Next
from .web.site import Listener, error_response, listening
from .worker import Worker


class PathLogin(NamedTuple):
    """The login of the requests below a secret path that have no login of their own.

    A URL with `USER:PASSWORD@` cannot replace it: Confluent's client refuses another login then.
    """

    secret: str
    credentials: Credentials

    @property
    def path(self) -> str:
        """The path below which the registry serves its routes again."""
        return f"/login-{self.secret}"


@asynccontextmanager
async def serving(
    client: Mapping[str, Any],
    listener: Listener,
    middlewares: Sequence[Middleware] = (),
    *,
    compatibility: str = "BACKWARD",
    is_anonymous: bool = False,
    path_login: PathLogin | None = None,
) -> AsyncIterator[str]:
    """Run a registry, and yield its URL. `client` has arguments of `Admin`.

    Each request passes the `middlewares` before its login. With `is_anonymous`, all requests use
    the login in `client`.
    """
    logins = Logins({**client, "client_id": "duolog-registry"}, is_anonymous=is_anonymous)
    worker = Worker()

    @web.middleware
    async def authenticate(request: web.Request, handler: Next) -> web.StreamResponse:
        path, default = request.path, None
        if path_login and hmac.compare_digest(
            path[: len(path_login.path)].encode(errors="replace"), path_login.path.encode()
        ):
            path, default = path.removeprefix(path_login.path) or "/", path_login.credentials
        if path in ("/", "/ready"):
            return web.json_response({})
        credentials = _credentials(request, default) if logins.is_required else Credentials()
        if credentials is None:
            response = error_response(401, "Send your user name and password for the brokers")
            response.headers["WWW-Authenticate"] = 'Basic realm="duolog", charset="UTF-8"'
            return response
        async with logins.use(credentials) as request[BROKERS]:
            return await handler(request)

    api = Api(worker, compatibility)
    routes = api.routes() + (api.routes("/login-{secret}") if path_login else [])
    async with (
        aclosing(logins),
        aclosing(worker),
        listening(listener, routes, *middlewares, authenticate, limited_bodies()) as url,
    ):
        yield url


def _credentials(request: web.Request, default: Credentials | None) -> Credentials | None:
    if "Authorization" not in request.headers:
        return default
    scheme, _, value = request.headers["Authorization"].partition(" ")
    if scheme.lower() == "bearer" and value:
        return Credentials("token", value)
    with suppress(ValueError):
        user, _, password = base64.b64decode(value).decode().partition(":")
        if scheme.lower() == "basic" and user and password:
            return Credentials(user, password)
    return None
