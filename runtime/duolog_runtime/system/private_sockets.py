"""Sockets that only processes with access to a private directory can use.

On POSIX, these are Unix sockets. Python has none on Windows, and their paths must be short. In both
cases, the path is a file with a port of loopback and two secrets. The caller proves itself with the
first one, and the server with the second one, because another user's program can take the port of a
server that has ended.

The calling side imports little, and uses no function that a test is likely to mock.
"""

import _socket
import errno
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from io import FileIO
from stat import S_ISSOCK
from typing import TYPE_CHECKING, Final

from . import unpatched_os

if TYPE_CHECKING:
    from asyncio import Server, StreamReader, StreamWriter

_SECRET_BYTES: Final = 16
_MAX_PATH_BYTES: Final = 103
"""Maximum length of the path of a Unix socket on macOS. Linux allows 107 bytes."""


async def serve_privately(
    answer: Callable[[StreamReader, StreamWriter], Awaitable[None]], path: str
) -> Server:
    """Listen at `path`, and call `answer` for each connection."""
    import asyncio

    if sys.platform != "win32" and len(os.fsencode(path)) <= _MAX_PATH_BYTES:
        return await asyncio.start_unix_server(answer, path)
    from hmac import compare_digest

    of_caller, of_server = os.urandom(_SECRET_BYTES), os.urandom(_SECRET_BYTES)

    async def check(reader: StreamReader, writer: StreamWriter) -> None:
        try:
            given = await reader.readexactly(_SECRET_BYTES)
        except EOFError, ConnectionError:
            given = b""
        if not compare_digest(given, of_caller):
            writer.close()
            return
        writer.write(of_server)
        await answer(reader, writer)

    server = await asyncio.start_server(check, "127.0.0.1", 0)
    port: int = server.sockets[0].getsockname()[1]
    with open(path, "wb", opener=partial(os.open, mode=0o600)) as file:  # noqa: ASYNC230 - 34 bytes
        file.write(of_caller + of_server + port.to_bytes(2))
    return server


def connect_privately(path: str) -> _socket.socket:
    """Return a blocking socket that is connected to the server at `path`. Raises OSError."""
    family = _socket.AF_INET
    if sys.platform != "win32" and S_ISSOCK(unpatched_os.stat(path).st_mode):
        family = _socket.AF_UNIX
    link = _socket.socket(family)
    try:
        link.settimeout(None)  # the program may have set a default
        if family == _socket.AF_INET:
            _connect_with_secrets(link, path)
        else:
            link.connect(path)
    except BaseException:
        link.close()
        raise
    return link


def _connect_with_secrets(link: _socket.socket, path: str) -> None:
    with FileIO(path) as file:
        of_caller = file.read(_SECRET_BYTES)
        of_server = file.read(_SECRET_BYTES)
        port = int.from_bytes(file.read(2))
    link.connect(("127.0.0.1", port))
    link.sendall(of_caller)
    given = b""
    while len(given) < _SECRET_BYTES and (piece := link.recv(_SECRET_BYTES - len(given))):
        given += piece
    if given != of_server:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "another program is using the port")
