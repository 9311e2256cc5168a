"""The HTTP listener that the registry and the console share.

It refuses requests that a web page of another origin has caused, and answers errors in JSON.
"""

import asyncio
import ipaddress
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from typing import Final, NamedTuple

from aiohttp import web
from aiohttp.typedefs import Middleware

from duolog import AuthenticationFailedError, AuthorizationError, GroupIdNotFoundError
from duolog_protocol import errors
from duolog_protocol.addresses import join_address, split_address
from duolog_runtime.net.listening import listen_on_host, listen_on_ipv6_loopback, port_of
from duolog_runtime.system.python_child import ChildStartError

from ..child_process import ChildFailedError
from ..errors import RegistryError
from .requests import Next

MAX_BODY_BYTES: Final = 4 << 20
_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
}


class Listener(NamedTuple):
    """The address of a server."""

    host: str = "127.0.0.1"
    port: int = 0
    allowed_hosts: Sequence[str] = ()
    """Names that `Host` may have, besides localhost and IP addresses."""
    tls: ssl.SSLContext | None = None
    ipv6_loopback: bool = False
    """Whether to add ::1 to 127.0.0.1, because `localhost` can lead to either."""


@asynccontextmanager
async def listening(
    listener: Listener, routes: Sequence[web.AbstractRouteDef], *middlewares: Middleware
) -> AsyncIterator[str]:
    """Serve routes, and yield the URL. Raises OSError."""
    names = {each.lower() for each in ("localhost", listener.host, *listener.allowed_hosts)}

    @web.middleware
    async def guard(request: web.Request, handler: Next) -> web.StreamResponse:
        try:
            _check_sender(request, names)
            return await handler(request)
        except web.HTTPError as error:
            return error_response(error.status, error.text or error.reason)
        except errors.Error as error:
            return error_response(_code_of(error), str(error) or type(error).__name__)

    async def add_headers(_request: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(_HEADERS)
        is_file = isinstance(response, web.FileResponse)
        response.headers["Cache-Control"] = "no-cache" if is_file else "no-store"

    app = web.Application(middlewares=[guard, *middlewares], client_max_size=MAX_BODY_BYTES)
    app.add_routes(routes)
    app.on_response_prepare.append(add_headers)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.5)
    await runner.setup()
    try:
        assert runner.server is not None
        loop = asyncio.get_running_loop()
        server = await listen_on_host(
            loop, runner.server, listener.host, listener.port, ssl=listener.tls, backlog=128
        )
        with closing(server), ExitStack() as stack:
            if listener.ipv6_loopback:
                for further in await listen_on_ipv6_loopback(
                    loop, runner.server, listener.host, server, ssl=listener.tls, backlog=128
                ):
                    stack.callback(further.close)
            address = join_address(listener.host, port_of(server))
            yield f"{'https' if listener.tls else 'http'}://{address}"
    finally:
        await runner.cleanup()


def error_response(code: int, message: str) -> web.Response:
    """Return an error. The first three digits of its code are the status."""
    return web.json_response({"error_code": code, "message": message}, status=int(str(code)[:3]))


def _check_sender(request: web.Request, names: set[str]) -> None:
    """Refuse DNS rebinding, which needs a name, and requests that other sites have caused."""
    host = request.host.lower()
    name = split_address(host).host
    if name not in names and "*" not in names:
        try:
            ipaddress.ip_address(name)
        except ValueError:
            text = f"The host name {name!r} is not allowed; add it with --allow-host"
            raise web.HTTPForbidden(text=text) from None
    origin = request.headers.get("Origin")
    if origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}"):
        raise web.HTTPForbidden(text=f"Pages from {origin!r} may not send requests to this server")


def _code_of(error: errors.Error) -> int:
    match error:
        case RegistryError():
            return error.error_code
        case ChildStartError() | ChildFailedError():
            return 500
        case AuthenticationFailedError():
            return 401
        case AuthorizationError() | errors.NoAuthError() | errors.AuthFailedError():
            return 40301
        case errors.UnknownTopicOrPartitionError() | errors.NoNodeError() | GroupIdNotFoundError():
            return 404
    return 503 if error.retriable or isinstance(error, errors.TransportError) else 400
