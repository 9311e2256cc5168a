"""Start and stop listening on a TCP port.

uvloop silently closes a listening socket if `listen` fails or the protocol factory raises an error.
The server would then look ready and never answer, so this module reports both cases.

asyncio accepts a connection in one iteration of the event loop and creates its transport in the
next one. If the server is closed between the two, the second step fails and the connection stays
open without an owner: the client waits until the garbage collector closes it. `stop_accepting` and
`close_servers` prevent this for asyncio's event loops; uvloop does not have the problem. The
problem matters only if the process keeps running after it has closed the server.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from duolog_protocol.errors import ConfigError

from ..settings.problems import ListenError
from ..supervision import report_failure, spawn
from ..system import refuse_shared_port
from .name_lookup import (
    addresses_of,
    is_address,
    is_local_address,
    is_simulated,
    require_well_formed,
)

_WILDCARDS: Final = ("0.0.0.0", "::")
_FREE_PORT_ATTEMPTS: Final = 5
_GROUP_COUNT: Final = 100


class _GroupAcceptor:
    """Accepts the connections that wait behind the one that uvloop has accepted (libuv#3696).

    On a busy server, each of them would otherwise wait for one more long turn of the loop.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, factory: Callable[[], asyncio.BaseProtocol]
    ) -> None:
        self._loop = loop
        self._factory = factory
        self.server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def new_protocol(self) -> asyncio.BaseProtocol:
        """The protocol factory of the server."""
        for each in () if self.server is None else self.server.sockets:
            # Usually no connection is left. The event loop meets any other error itself.
            with suppress(OSError), each.dup() as listener:
                listener.setblocking(False)
                for _ in range(_GROUP_COUNT):
                    task = spawn(self._connect(listener.accept()[0]), name="accept")
                    self._tasks.add(task)
                    task.add_done_callback(self._tasks.discard)
        return self._factory()

    async def _connect(self, accepted: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._factory, accepted)
        except OSError:
            accepted.close()


async def listen(
    loop: asyncio.AbstractEventLoop,
    factory: Callable[[], asyncio.BaseProtocol],
    host: str,
    port: int,
    field: str,
    *,
    in_groups: bool = False,
    hint: str = "",
    **options: Any,
) -> asyncio.Server:
    """Listen on a port; 0 selects a free one.

    As in Java, 0.0.0.0 and :: both mean all addresses of IPv4 and IPv6. If the port is not
    available in the other family, only the named family is served.

    `field` is the name of the setting that contains the port. `options` are those of
    `create_server`. Raises ConfigError, whose message ends with `hint`.

    With `in_groups`, uvloop too accepts several connections in each turn. That is for daemons: it
    creates sockets in Python, which the mocks of a test could refuse.
    """
    assert not (in_groups and "ssl" in options), "a group's connections would be without TLS"
    if in_groups and not isinstance(loop, asyncio.BaseEventLoop) and not is_simulated():
        acceptor = _GroupAcceptor(loop, factory)
        acceptor.server = await listen(
            loop, acceptor.new_protocol, host, port, field, hint=hint, **options
        )
        return acceptor.server
    if host in _WILDCARDS and not is_simulated():
        # Each family has its own socket, so that IPv4 clients keep their plain addresses.
        with suppress(OSError):
            return await _open(loop, factory, _WILDCARDS, port, options)
    try:
        return await listen_on_host(loop, factory, host, port, **options)
    except OSError as error:
        raise ListenError(field, port, host, error, hint) from error


async def listen_on_host(
    loop: asyncio.AbstractEventLoop,
    factory: Callable[[], asyncio.BaseProtocol],
    host: str,
    port: int,
    **options: Any,
) -> asyncio.Server:
    """Listen on those addresses of a host that this machine has, all with the same port.

    Raises OSError if it has none, or if the port is taken on one of them.
    """
    require_well_formed(host)
    addresses = [host]
    if host and not is_address(host) and not is_simulated():
        resolved, _ = await addresses_of(host)
        # Without a local address, the attempt on the first one produces the error.
        addresses = _distinct([each for each in resolved if is_local_address(each)]) or resolved[:1]

    for address in addresses:
        refuse_shared_port(address, port)
    return await _open(loop, factory, addresses, port, options)


def _distinct(addresses: Sequence[str]) -> list[str]:
    """Return the addresses without those that another one covers, whose ports would collide."""
    plain = [each.removeprefix("::ffff:") if "." in each else each for each in addresses]
    distinct = []
    for address in dict.fromkeys(plain):
        wildcard = "::" if ":" in address else "0.0.0.0"
        if address == wildcard or wildcard not in plain:
            distinct.append(address)
    return distinct


async def _open(
    loop: asyncio.AbstractEventLoop,
    factory: Callable[[], asyncio.BaseProtocol],
    addresses: Sequence[str],
    port: int,
    options: dict[str, Any],
) -> asyncio.Server:
    """Open one port on all of the addresses. Raises OSError."""

    def new_protocol() -> asyncio.BaseProtocol:
        try:
            return factory()
        except Exception as error:
            report_failure(loop, f"accepting a connection at {addresses[0]}", error)
            raise

    async def create(hosts: str | Sequence[str], number: int) -> asyncio.Server:
        server = await loop.create_server(new_protocol, hosts, number, **options)
        _require_sockets(server)
        return server

    if len(addresses) == 1:
        return await create(addresses[0], port)

    # A port that is free on one address can be taken on another.
    for _ in range(0 if port else _FREE_PORT_ATTEMPTS - 1):
        with suppress(OSError):
            return await create(addresses, _free_port())
    return await create(addresses, port or _free_port())


async def start_serving(server: asyncio.Server, field: str) -> None:
    """Accept connections on a server that has only bound its port. Raises ConfigError.

    Another process can bind the same port in the meantime. The first one to get here keeps it.
    """
    host, port = server.sockets[0].getsockname()[:2]
    try:
        await server.start_serving()
        _require_sockets(server)
    except OSError as error:
        raise ListenError(field, port, host, error) from error


def _require_sockets(server: asyncio.Server) -> None:
    """Close the server and raise OSError if uvloop has dropped a socket, or asyncio all of them."""
    if is_simulated():
        return
    if not server.sockets:
        server.close()
        raise OSError(errno.EADDRNOTAVAIL, "this machine does not have the address")
    sockets: Sequence[Any] = server.sockets
    if any(each is None or each.fileno() < 0 for each in sockets):
        server.close()
        raise OSError(errno.EADDRINUSE, "address already in use")


def _free_port() -> int:
    """With the port 0, `create_server` would choose another port for each family."""
    with socket.socket() as probe:
        probe.bind(("", 0))
        port: int = probe.getsockname()[1]
    return port


async def listen_on_ipv6_loopback(
    loop: asyncio.AbstractEventLoop,
    factory: Callable[[], asyncio.BaseProtocol],
    host: str,
    server: asyncio.Server,
    **options: Any,
) -> list[asyncio.Server]:
    """Add ::1 to the port that `server` has opened on `host`, if that is 127.0.0.1.

    Returns no server if ::1 is unavailable, as in most containers, or if `host` includes it.
    """
    has_it = any(each.getsockname()[0] == "::1" for each in server.sockets)
    if has_it or host not in ("127.0.0.1", "localhost"):
        return []
    try:
        return [await listen(loop, factory, "::1", port_of(server), "", **options)]
    except ConfigError:
        return []


def port_of(server: asyncio.Server) -> int:
    """Return the port of a server."""
    port: int = server.sockets[0].getsockname()[1]
    return port


def stop_accepting(loop: asyncio.AbstractEventLoop, servers: Iterable[asyncio.Server]) -> None:
    """Accept no more connections. Call this before `close_servers`.

    Connections accepted in this iteration of the event loop still reach the protocol factory, which
    must close them.
    """
    for server in servers:
        if not isinstance(loop, asyncio.SelectorEventLoop):
            server.close()
            continue
        for each in server.sockets:
            loop.remove_reader(each.fileno())


async def close_servers(servers: Iterable[asyncio.Server]) -> None:
    """Close the servers, one iteration of the event loop after `stop_accepting`."""
    await asyncio.sleep(0)
    for server in servers:
        server.close()
